//! A round runs an engine on a device that records a trace of its I/O, simulates power cuts at many
//! positions of the trace, and checks each resulting disk image. The checker's I/O is recorded too,
//! so that a further power cut can be simulated during recovery.

use std::fmt;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use corelog_io::sim::Rng;

use super::cut::{LOSS_PATTERNS, PowerCut, WriteLossPattern};
use super::device::{FileSystem, RecordedLoopDevice};
use super::image::DiskImage;
use super::machine::HarnessError;
use super::plan::WorkloadPlan;
use super::stats::{PowerCutStats, parse_check_stats};
use super::supervisor::{ChildProcessLimits, ProcessOutput, ProcessResult, supervise};
use super::trace::DeviceTrace;
use crate::checker::CheckStats;
use crate::history::LOST_ACK_REPORT_PHRASE;
use crate::ledger::{Event, Ledger};
use crate::runtime;

/// A child process that runs for this long is considered hung.
pub(super) const PROCESS_TIMEOUT: Duration = Duration::from_secs(120);
/// A recording ends once this many bytes have been written.
const MAX_RECORDED_BYTES: u64 = 48 << 20;
/// The maximum number of consecutive power cuts. The first interrupts the workload, and each
/// further one interrupts the recovery from the previous one.
const MAX_CONSECUTIVE_POWER_CUTS: usize = 3;

/// The suffix of the rerun command and of a saved failure's `about` file, if journals are used.
const JOURNAL_FLAG_SUFFIX: &str = " --journal";

/// The configuration shared by all rounds on one file system.
#[derive(Debug)]
pub struct Harness {
    /// This program, which also runs as [`super::writer`] and [`super::verify`].
    pub program: PathBuf,
    /// The directory for temporary files.
    pub work_dir: PathBuf,
    /// The directory in which the image and ledger of a failure are saved.
    pub saved_failures_dir: PathBuf,
    /// The file system on the device.
    pub fs: FileSystem,
    /// The image of a device with a newly created file system.
    pub empty_fs_image: DiskImage,
    /// The number of power cuts per recording.
    pub power_cuts_per_recorded_run: usize,
    /// For the harness's self-test: the number of flushes before each cut that have no effect.
    pub flushes_ignored_before_cut: usize,
    /// Whether the engine uses journals.
    pub uses_journal: bool,
}

/// Why a round ended early.
#[derive(Debug)]
pub enum RoundError {
    /// The harness or the file system failed. This says nothing about the engine.
    Harness(HarnessError),
    /// The engine violated a guarantee.
    Violation {
        /// A description of the violation and of how to reproduce it.
        report: String,
    },
}

impl From<HarnessError> for RoundError {
    fn from(trouble: HarnessError) -> Self {
        RoundError::Harness(trouble)
    }
}

/// A process's recorded run: the initial image, the device's trace and the process's output.
struct RecordedRun {
    initial_image: DiskImage,
    trace: DeviceTrace,
    output: ProcessOutput,
    /// The cuts that led to `initial_image`, for reports.
    earlier_power_cuts: Vec<PowerCut>,
    /// The ledger that `initial_image` was checked against.
    initial_ledger: Ledger,
}

impl Harness {
    /// Runs the round of `seed` and adds its counts to `stats`.
    ///
    /// # Errors
    /// A violated guarantee, or a failure of the harness.
    pub fn run_round(&self, seed: u64, stats: &mut PowerCutStats) -> Result<(), RoundError> {
        let plan = WorkloadPlan::generate(seed, self.uses_journal);
        let recorded = self.record_workload(seed, &plan)?;
        stats.recorded_workloads += 1;
        stats.acks += recorded.output.ack_trace_positions().len() as u64;
        for entry in &recorded.output.ledger_entries {
            if let Event::JournalStatsDelta(used) = entry.event {
                stats.journal += used;
            }
        }
        let mut random = Rng::from_words(&[seed, 3]);
        for _ in 0..self.power_cuts_per_recorded_run {
            self.cut_power_and_check(seed, &plan, &recorded, &mut random, stats)?;
        }
        Ok(())
    }

    /// Runs the engine on a fresh file system.
    fn record_workload(&self, seed: u64, plan: &WorkloadPlan) -> Result<RecordedRun, RoundError> {
        let mut device =
            RecordedLoopDevice::attach(self.empty_fs_image.clone(), &self.work_dir, seed)?;
        let point = device.mount(self.fs)?;
        let recording = device.recording();
        let lasts = plan.run_durations[0];
        let time_after_open =
            (plan.run_durations.len() == 1 && !plan.ends_cleanly).then_some(lasts);
        let limits = ChildProcessLimits {
            timeout: PROCESS_TIMEOUT,
            max_time_after_open: time_after_open,
            max_bytes_written: MAX_RECORDED_BYTES,
        };
        let mut command = Command::new(&self.program);
        command
            .arg(runtime::command_line_flag())
            .arg("write")
            .arg(seed.to_string())
            .arg(point.join("data"));
        command.args(self.journal_flag());
        let result = supervise(&mut command, &recording, limits)
            .map_err(|error| HarnessError::new("run", &self.program, &error))?;
        if result.hung || result.status.is_some_and(|status| !status.success()) {
            let report = self.failure_report(seed, &[], "the recorded engine", &result);
            return Err(RoundError::Violation { report });
        }
        device.detach()?;
        Ok(RecordedRun {
            initial_image: self.empty_fs_image.clone(),
            trace: recording.trace(),
            output: result.output,
            earlier_power_cuts: Vec::new(),
            initial_ledger: Ledger::default(),
        })
    }

    /// Cuts the power once in `recorded` and checks the image. Sometimes it cuts the power again
    /// during that check.
    fn cut_power_and_check(
        &self,
        seed: u64,
        plan: &WorkloadPlan,
        recorded: &RecordedRun,
        random: &mut Rng,
        stats: &mut PowerCutStats,
    ) -> Result<(), RoundError> {
        let cut = self.random_cut(recorded, random);
        let nested = !recorded.earlier_power_cuts.is_empty();
        let ledger = match nested {
            false => recorded.output.ledger_for_power_cut_at(cut.trace_position),
            true => recorded
                .output
                .checker_ledger_for_power_cut_at(cut.trace_position, &recorded.initial_ledger),
        };
        let fs = self.fs;
        let image = cut.build_image(&recorded.initial_image, &recorded.trace, |at, b| {
            fs.tolerates_torn_write(at, b)
        });
        let mut cuts = recorded.earlier_power_cuts.clone();
        cuts.push(cut);
        let case = ImageToCheck { seed, cuts: &cuts, image: &image, ledger: &ledger };
        let (trace, output, check_stats) = match self.check_image(plan, &case) {
            Ok(checked) => checked,
            // The harness's self-test ignores flushes to show that the loss of an acknowledged
            // append is detected. Ignoring them can also cause other failures, such as a corrupt
            // file. Skip those.
            Err(RoundError::Violation { report })
                if self.flushes_ignored_before_cut > 0
                    && !report.contains(LOST_ACK_REPORT_PHRASE) =>
            {
                return Ok(());
            }
            Err(failed) => {
                self.save_failure(&case)?;
                return Err(self.add_image_path_to_error(failed, &case));
            }
        };
        stats.images_checked += 1;
        stats.power_cuts_during_recovery += u64::from(nested);
        stats.unflushed_writes +=
            recorded.trace.count_unflushed_before(cut.trace_position, cut.ignored_flushes) as u64;
        stats.add(&check_stats);
        if cuts.len() < MAX_CONSECUTIVE_POWER_CUTS && random.once_in(3) {
            let next = RecordedRun {
                initial_image: image,
                trace,
                output,
                earlier_power_cuts: cuts,
                initial_ledger: ledger,
            };
            self.cut_power_and_check(seed, plan, &next, random, stats)?;
        }
        Ok(())
    }

    /// Picks a random cut. Most are placed right after an acknowledgement, next to a flush, or
    /// where many writes are unflushed, because bugs are most likely to show there.
    fn random_cut(&self, recorded: &RecordedRun, random: &mut Rng) -> PowerCut {
        let end = recorded.trace.entries().len();
        let ack_positions = recorded.output.ack_trace_positions();
        let flushes: Vec<usize> = recorded.trace.flushes_before(end).collect();
        let anywhere = |random: &mut Rng| random.below(end as u64 + 1) as usize;
        let position = match random.below(8) {
            0..=3 if !ack_positions.is_empty() => random.pick(&ack_positions),
            4 if !flushes.is_empty() => random.pick(&flushes) + random.below(2) as usize,
            5 => anywhere(random),
            _ => {
                let some: Vec<usize> = (0..6).map(|_| anywhere(random)).collect();
                let unflushed = |position: &usize| {
                    recorded
                        .trace
                        .count_unflushed_before(*position, self.flushes_ignored_before_cut)
                };
                some.into_iter().max_by_key(unflushed).unwrap_or(end)
            }
        };
        let pattern = match random.once_in(4) {
            true => WriteLossPattern::KeepNone,
            false => random.pick(&LOSS_PATTERNS).0,
        };
        PowerCut {
            trace_position: position.min(end),
            pattern,
            seed: random.next_u64(),
            ignored_flushes: self.flushes_ignored_before_cut,
        }
    }

    /// Mounts the image, and runs the checker process on it with the case's ledger.
    fn check_image(
        &self,
        plan: &WorkloadPlan,
        case: &ImageToCheck<'_>,
    ) -> Result<(DeviceTrace, ProcessOutput, CheckStats), RoundError> {
        let mut device = RecordedLoopDevice::attach(case.image.clone(), &self.work_dir, case.seed)?;
        let point = device.mount(self.fs)?;
        let recording = device.recording();
        let ledger = tempfile::NamedTempFile::new_in(&self.work_dir)
            .and_then(|file| write_ledger(case.ledger, file.path()).map(|()| file))
            .map_err(|error| HarnessError::new("write a ledger in", &self.work_dir, &error))?;
        let mut command = Command::new(&self.program);
        command
            .arg(runtime::command_line_flag())
            .arg("verify")
            .arg(plan.generator.seed().to_string());
        command.arg(point.join("data")).arg(ledger.path()).args(self.journal_flag());
        let limits = ChildProcessLimits {
            timeout: PROCESS_TIMEOUT,
            max_time_after_open: None,
            max_bytes_written: u64::MAX,
        };
        let result = supervise(&mut command, &recording, limits)
            .map_err(|error| HarnessError::new("run", &self.program, &error))?;
        let check_stats =
            result.output.non_ledger_lines.iter().find_map(|line| parse_check_stats(line));
        match check_stats {
            Some(check_stats) if result.status.is_some_and(|status| status.success()) => {
                device.detach()?;
                Ok((recording.trace(), result.output, check_stats))
            }
            _ => {
                let report =
                    self.failure_report(case.seed, case.cuts, "the engine after the cut", &result);
                Err(RoundError::Violation { report })
            }
        }
    }

    /// Adds the saved image's path to a harness error. If the file system rejects an image, the bug
    /// is in the harness or the file system, and needs investigating too.
    fn add_image_path_to_error(&self, failed: RoundError, case: &ImageToCheck<'_>) -> RoundError {
        match failed {
            RoundError::Harness(HarnessError { action: doing, reason: what }) => {
                let seed = case.seed;
                let kept = self.failure_dir(case.seed);
                let what = format!("{what}\n  seed {seed}; the image is in {}", kept.display());
                RoundError::Harness(HarnessError { action: doing, reason: what })
            }
            engine => engine,
        }
    }

    /// Saves the image, ledger and parameters needed to repeat the check.
    fn save_failure(&self, case: &ImageToCheck<'_>) -> Result<(), HarnessError> {
        let dir = self.failure_dir(case.seed);
        let about = format!("{} {}{}\n", self.fs.name(), case.seed, self.journal_flag_suffix());
        let kept = fs::create_dir_all(&dir)
            .and_then(|()| case.image.save(&dir.join("image")))
            .and_then(|()| write_ledger(case.ledger, &dir.join("ledger")))
            .and_then(|()| fs::write(dir.join("about"), about));
        kept.map_err(|error| HarnessError::new("keep a failure in", &dir, &error))
    }

    fn journal_flag(&self) -> Option<&'static str> {
        self.uses_journal.then_some("--journal")
    }

    fn journal_flag_suffix(&self) -> &'static str {
        if self.uses_journal { JOURNAL_FLAG_SUFFIX } else { "" }
    }

    fn failure_dir(&self, seed: u64) -> PathBuf {
        self.saved_failures_dir.join(format!("{}-{seed}", self.fs.name()))
    }

    fn failure_report(
        &self,
        seed: u64,
        cuts: &[PowerCut],
        subject: &str,
        result: &ProcessResult,
    ) -> String {
        let how = match result.status {
            _ if result.hung => format!("did not end within {} s", PROCESS_TIMEOUT.as_secs()),
            Some(status) => format!("ended with {status}"),
            None => "was killed".to_owned(),
        };
        let cuts: Vec<String> = cuts.iter().map(PowerCut::to_string).collect();
        let mut report = format!(
            "seed {seed} on {}: {subject} {how}\n{}",
            self.fs.name(),
            result.stderr.trim_end()
        );
        if !cuts.is_empty() {
            report += &format!(
                "\n  cut at (place:shape:seed) {}\n  replay this image: corelog-powercut replay \
                 {}",
                cuts.join(", then "),
                self.failure_dir(seed).display()
            );
        }
        report += &format!(
            "\n  rerun this seed (timing will differ): corelog-powercut run --fs {} --seed \
             {seed} --rounds 1 --cuts {}{}\n  (add {} to either command)",
            self.fs.name(),
            self.power_cuts_per_recorded_run,
            self.journal_flag_suffix(),
            runtime::command_line_flag()
        );
        report
    }
}

/// An image after a power cut, and the ledger to check it against.
struct ImageToCheck<'a> {
    seed: u64,
    cuts: &'a [PowerCut],
    image: &'a DiskImage,
    ledger: &'a Ledger,
}

/// Repeats the check of the failure saved in `dir`.
///
/// # Errors
/// A violated guarantee, or a failure of the harness.
pub fn replay_saved_failure(program: &Path, work: &Path, dir: &Path) -> Result<(), RoundError> {
    let unreadable =
        |error: &dyn fmt::Display| HarnessError::new("read what was kept in", dir, error);
    let about = fs::read_to_string(dir.join("about")).map_err(|error| unreadable(&error))?;
    let journal = about.trim().ends_with(JOURNAL_FLAG_SUFFIX);
    let words = about.trim().trim_end_matches(JOURNAL_FLAG_SUFFIX);
    let (fs, seed) = words.split_once(' ').ok_or_else(|| unreadable(&about))?;
    let fs = [FileSystem::Ext4, FileSystem::Xfs].into_iter().find(|known| known.name() == fs);
    let fs = fs.ok_or_else(|| unreadable(&about))?;
    let seed: u64 = seed.parse().map_err(|_| unreadable(&about))?;
    let image = DiskImage::load(&dir.join("image")).map_err(|error| unreadable(&error))?;
    let text = fs::read_to_string(dir.join("ledger")).map_err(|error| unreadable(&error))?;
    let ledger = Ledger::parse(&text).map_err(|error| unreadable(&error))?;
    let harness = Harness {
        program: program.to_owned(),
        work_dir: work.to_owned(),
        saved_failures_dir: dir.to_owned(),
        fs,
        empty_fs_image: image.clone(),
        power_cuts_per_recorded_run: 1,
        flushes_ignored_before_cut: 0,
        uses_journal: journal,
    };
    let case = ImageToCheck { seed, cuts: &[], image: &image, ledger: &ledger };
    harness.check_image(&WorkloadPlan::generate(seed, journal), &case).map(drop)
}

fn write_ledger(ledger: &Ledger, path: &Path) -> std::io::Result<()> {
    let lines = ledger.entries.iter().map(|entry| format!("{entry}\n"));
    fs::write(path, lines.collect::<String>())
}
