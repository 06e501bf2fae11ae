//! Records a replica's script, cuts the power during and after its steps, and checks each image.

use std::io::{self, BufRead, BufReader, Write};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::{Command, Stdio};
use std::{fmt, fs};

use clap::ValueEnum;
use corelog_io::sim::Rng;

use super::process::{COMPLETE_BACKUP_LINE, INCOMPLETE_BACKUP_LINE};
use super::script::{ReplicaStep, Script};
use crate::power::cut::{LOSS_PATTERNS, PowerCut, WriteLossPattern};
use crate::power::device::{FileSystem, RecordedLoopDevice};
use crate::power::image::DiskImage;
use crate::power::machine::HarnessError;
use crate::power::recording_device::DeviceRecording;
use crate::power::round::{Harness, PROCESS_TIMEOUT, RoundError};
use crate::power::supervisor::{ChildProcessLimits, supervise};
use crate::power::trace::DeviceTrace;
use crate::runtime;

/// The file that describes a saved image. It holds the fields of [`ImageCheckParams`].
const CHECK_PARAMS_FILE: &str = "replica";

/// Counts of the images that were checked.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ReplicaStats {
    images_checked: u64,
    power_cuts_during_truncation: u64,
    power_cuts_during_reset: u64,
    incomplete_backups: u64,
    complete_backups: u64,
}

impl fmt::Display for ReplicaStats {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ReplicaStats {
            images_checked: images,
            power_cuts_during_truncation: in_truncation,
            power_cuts_during_reset: in_reset,
            incomplete_backups,
            complete_backups,
        } = self;
        write!(
            f,
            "{images} images, {in_truncation} during truncations, {in_reset} during resets; \
             {incomplete_backups} incomplete backups refused, {complete_backups} complete backups \
             verified"
        )
    }
}

/// The parameters needed to check an image.
struct ImageCheckParams {
    fs: FileSystem,
    seed: u64,
    /// Steps that were acknowledged before the cut.
    steps_acked: usize,
    /// Steps that had started before the power cut: `steps_acked`, or one more.
    steps_started: usize,
}

/// Runs the round of `seed` and adds its counts to `stats`.
///
/// # Errors
/// A violated guarantee, or a failure of the harness.
pub fn run_round(harness: &Harness, seed: u64, stats: &mut ReplicaStats) -> Result<(), RoundError> {
    let steps: Vec<ReplicaStep> =
        Script::generate(seed).steps.iter().map(|(step, _)| *step).collect();
    let (trace, acknowledged) = record_trace_and_ack_positions(harness, seed, steps.len())?;
    let is_append = |number: &usize| matches!(steps[*number], ReplicaStep::Append(_));
    let (appends, others): (Vec<usize>, Vec<usize>) = (1..steps.len()).partition(is_append);
    let mut random = Rng::from_words(&[seed, 5]);
    // The power cuts cycle through the steps. One pass has two cuts, one during the step and one
    // after it, for each step that is not an append and for one random append.
    let per_pass = 2 * (others.len() + 1);
    for nth in 0..harness.power_cuts_per_recorded_run {
        let number =
            others.get(nth % per_pass / 2).copied().unwrap_or_else(|| random.pick(&appends));
        let from = acknowledged[number - 1];
        let to = acknowledged[number];
        let flushes: Vec<usize> = trace.flushes_before(to).filter(|at| *at >= from).collect();
        let (position, pattern) = match (nth % 2, nth / per_pass) {
            (1, 0) => (to, WriteLossPattern::KeepNone),
            (1, _) => (to, random.pick(&LOSS_PATTERNS).0),
            _ if flushes.is_empty() => (from.midpoint(to), random.pick(&LOSS_PATTERNS).0),
            (_, 0) => (flushes[flushes.len() / 2], random.pick(&LOSS_PATTERNS).0),
            _ => (random.pick(&flushes) + random.below(2) as usize, random.pick(&LOSS_PATTERNS).0),
        };
        let cut = PowerCut {
            trace_position: position,
            pattern,
            seed: random.next_u64(),
            ignored_flushes: harness.flushes_ignored_before_cut,
        };
        let image = cut.build_image(&harness.empty_fs_image, &trace, |at, b| {
            harness.fs.tolerates_torn_write(at, b)
        });
        let done = acknowledged.partition_point(|at| *at <= position);
        let is_running = done < steps.len() && acknowledged[done - 1] < position;
        let case = ImageCheckParams {
            fs: harness.fs,
            seed,
            steps_acked: done,
            steps_started: done + usize::from(is_running),
        };
        let lines = match case.check_image(&harness.program, &harness.work_dir, &image) {
            Ok(lines) => lines,
            Err(failed) => return Err(case.save_failure(harness, &image, cut, failed)),
        };
        stats.images_checked += 1;
        stats.power_cuts_during_truncation +=
            u64::from(is_running && matches!(steps[done], ReplicaStep::Truncate(_)));
        stats.power_cuts_during_reset +=
            u64::from(is_running && matches!(steps[done], ReplicaStep::Reset(_)));
        stats.incomplete_backups +=
            u64::from(lines.iter().any(|line| line == INCOMPLETE_BACKUP_LINE));
        stats.complete_backups += u64::from(lines.iter().any(|line| line == COMPLETE_BACKUP_LINE));
    }
    Ok(())
}

/// Records the script. Returns the device's trace, and the trace position of each step's
/// acknowledgement.
fn record_trace_and_ack_positions(
    harness: &Harness,
    seed: u64,
    steps: usize,
) -> Result<(DeviceTrace, Vec<usize>), RoundError> {
    let mut device =
        RecordedLoopDevice::attach(harness.empty_fs_image.clone(), &harness.work_dir, seed)?;
    let point = device.mount(harness.fs)?;
    let recording = device.recording();
    let mut command = Command::new(&harness.program);
    command.arg(runtime::command_line_flag()).arg("write-replica").arg(seed.to_string()).arg(point);
    let result = run_and_record_trace_position_per_step(command, &recording);
    let (positions, error_output) =
        result.map_err(|error| HarnessError::new("run", &harness.program, &error))?;
    if positions.len() != steps || !error_output.is_empty() {
        let fs = harness.fs.name();
        let done = positions.len();
        let report =
            format!("seed {seed} on {fs}: the replica failed after {done} steps\n{error_output}");
        return Err(RoundError::Violation { report });
    }
    device.detach()?;
    Ok((recording.trace(), positions))
}

/// Runs `command`, which prints a line after each step and waits for a reply. Notes the device's
/// trace position before each reply. Returns those positions, and the process's error output if it
/// fails.
fn run_and_record_trace_position_per_step(
    mut command: Command,
    recording: &DeviceRecording,
) -> io::Result<(Vec<usize>, String)> {
    // A socket, unlike a pipe, has a read timeout.
    let (ours, theirs) = UnixStream::pair()?;
    ours.set_read_timeout(Some(PROCESS_TIMEOUT))?;
    command.stdin(OwnedFd::from(theirs.try_clone()?)).stdout(OwnedFd::from(theirs));
    let mut child = command.stderr(Stdio::piped()).spawn()?;
    drop(command);
    let mut positions = Vec::new();
    for line in BufReader::new(&ours).lines() {
        let position = recording.trace_position();
        if line.and_then(|_| (&ours).write_all(b"\n")).is_err() {
            child.kill()?;
            break;
        }
        positions.push(position);
    }
    let ended = child.wait_with_output()?;
    let error_output = format!("{}{}", String::from_utf8_lossy(&ended.stderr), ended.status);
    Ok((positions, if ended.status.success() { String::new() } else { error_output }))
}

impl ImageCheckParams {
    /// Mounts `image` and runs the checker on it. Returns the lines that it printed.
    fn check_image(
        &self,
        program: &Path,
        work: &Path,
        image: &DiskImage,
    ) -> Result<Vec<String>, RoundError> {
        let ImageCheckParams { fs, seed, steps_acked: done, steps_started: begun } = *self;
        let mut device = RecordedLoopDevice::attach(image.clone(), work, seed)?;
        let mut command = Command::new(program);
        command.arg(runtime::command_line_flag()).arg("verify-replica").arg(seed.to_string());
        command.arg(device.mount(fs)?).args([done.to_string(), begun.to_string()]);
        let limits = ChildProcessLimits {
            timeout: PROCESS_TIMEOUT,
            max_time_after_open: None,
            max_bytes_written: u64::MAX,
        };
        let ended = supervise(&mut command, &device.recording(), limits)
            .map_err(|error| HarnessError::new("run", program, &error))?;
        if !ended.status.is_some_and(|status| status.success()) {
            let how = if ended.hung { "hung" } else { "failed" };
            let fs = fs.name();
            let error_output = ended.stderr.trim_end();
            let report = format!("seed {seed} on {fs}: the check {how}\n{error_output}");
            return Err(RoundError::Violation { report });
        }
        device.detach()?;
        Ok(ended.output.non_ledger_lines)
    }

    /// Saves the image whose check `failed`, and adds to the report how to replay it.
    fn save_failure(
        &self,
        harness: &Harness,
        image: &DiskImage,
        cut: PowerCut,
        mut failed: RoundError,
    ) -> RoundError {
        let ImageCheckParams { fs, seed, steps_acked: done, steps_started: begun } = *self;
        let dir = harness.saved_failures_dir.join(format!("{}-replica-{seed}", fs.name()));
        let kept = fs::create_dir_all(&dir).and_then(|()| {
            image.save(&dir.join("image"))?;
            fs::write(dir.join(CHECK_PARAMS_FILE), format!("{} {seed} {done} {begun}\n", fs.name()))
        });
        let (RoundError::Violation { report }
        | RoundError::Harness(HarnessError { reason: report, .. })) = &mut failed;
        *report += &format!(
            "\n  cut at (place:shape:seed) {cut}, with {}\n  ",
            runtime::command_line_flag()
        );
        *report += &match kept {
            Ok(()) => format!("replay this image: corelog-powercut replay {}", dir.display()),
            Err(error) => format!("cannot save the image in {}: {error}", dir.display()),
        };
        failed
    }

    fn parse(text: &str) -> Option<ImageCheckParams> {
        let words: Vec<&str> = text.split_whitespace().collect();
        let [fs, seed, done, begun] = words[..] else { return None };
        let fs = FileSystem::from_str(fs, false).ok()?;
        let seed = seed.parse().ok()?;
        let done = done.parse().ok()?;
        let begun = begun.parse().ok()?;
        let is_valid = 0 < done && done <= begun && begun <= Script::generate(seed).steps.len();
        is_valid.then_some(ImageCheckParams { fs, seed, steps_acked: done, steps_started: begun })
    }
}

/// Whether `dir` holds an image that a failed [`run_round`] has saved.
pub fn has_saved_image(dir: &Path) -> bool {
    dir.join(CHECK_PARAMS_FILE).exists()
}

/// Checks the image saved in `dir` again.
///
/// # Errors
/// The errors of [`run_round`].
pub fn replay_saved_failure(program: &Path, work: &Path, dir: &Path) -> Result<(), RoundError> {
    let unreadable =
        |error: &dyn fmt::Display| HarnessError::new("read what was kept in", dir, error);
    let text =
        fs::read_to_string(dir.join(CHECK_PARAMS_FILE)).map_err(|error| unreadable(&error))?;
    let case = ImageCheckParams::parse(&text)
        .ok_or_else(|| unreadable(&format!("invalid case {text:?}")))?;
    let image = DiskImage::load(&dir.join("image")).map_err(|error| unreadable(&error))?;
    case.check_image(program, work, &image).map(drop)
}
