//! Records a replica's script, cuts the power during and after its steps, and checks each image.

use std::io::{self, BufRead, BufReader, Write};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::Stdio;

use corelog_io::sim::Rng;

use super::process::{COMPLETE_BACKUP_LINE, INCOMPLETE_BACKUP_LINE};
use super::script::{ReplicaStep, Script};
use crate::campaign::Failure;
use crate::power::cut::{LOSS_PATTERNS, PowerCut, WriteLossPattern};
use crate::power::device::RecordedLoopDevice;
use crate::power::image_check::{ImageCheck, Progress};
use crate::power::recording_device::DeviceRecording;
use crate::power::round::Harness;
use crate::power::supervisor::{PROCESS_TIMEOUT, child_command};
use crate::power::trace::DeviceTrace;

/// Counts of the images that were checked.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, derive_more::Display)]
#[display(
    "{images_checked} images, {power_cuts_during_truncation} during truncations, \
     {power_cuts_during_reset} during resets; {incomplete_backups} incomplete backups refused, \
     {complete_backups} complete backups verified"
)]
pub struct ReplicaStats {
    images_checked: u64,
    power_cuts_during_truncation: u64,
    power_cuts_during_reset: u64,
    incomplete_backups: u64,
    complete_backups: u64,
}

/// Runs the round of `seed` and adds its counts to `stats`.
///
/// # Errors
/// A violated guarantee, or a failure of the harness.
pub fn run_round(harness: &Harness, seed: u64, stats: &mut ReplicaStats) -> Result<(), Failure> {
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
        let steps_started = done + usize::from(is_running);
        let progress = Progress::Replica { steps_acked: done, steps_started };
        let check = ImageCheck { fs: harness.fs, seed, progress };
        let lines = match check.run(&image, &harness.work_dir) {
            Ok((_, output)) => output.non_ledger_lines,
            Err(failure) => return Err(harness.save_failure(failure, &check, &image, &[cut])),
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
) -> Result<(DeviceTrace, Vec<usize>), Failure> {
    let mut device =
        RecordedLoopDevice::attach(harness.empty_fs_image.clone(), &harness.work_dir, seed)?;
    let point = device.mount(harness.fs)?;
    let recording = device.recording();
    let result = run_and_record_trace_position_per_step(seed, &point, &recording);
    let (positions, error_output) =
        result.map_err(|error| Failure::io("run a process on", &point, error))?;
    if positions.len() != steps || !error_output.is_empty() {
        let fs = harness.fs.name();
        let done = positions.len();
        let report =
            format!("seed {seed} on {fs}: the replica failed after {done} steps\n{error_output}");
        return Err(Failure::Violation(report));
    }
    device.detach()?;
    Ok((recording.trace(), positions))
}

/// Runs the script of `seed` in a process, which prints a line after each step and waits for a reply. Notes the device's
/// trace position before each reply. Returns those positions, and the process's error output if it
/// fails.
fn run_and_record_trace_position_per_step(
    seed: u64,
    point: &Path,
    recording: &DeviceRecording,
) -> io::Result<(Vec<usize>, String)> {
    let mut command = child_command()?;
    command.args(["write-replica", &seed.to_string()]).arg(point);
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
