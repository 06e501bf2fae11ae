//! A round runs an engine on a device that records a trace of its I/O, simulates power cuts at many
//! positions of the trace, and checks each resulting disk image. The checker's I/O is recorded too,
//! so that a further power cut can be simulated during recovery.

use std::ffi::OsStr;
use std::path::PathBuf;

use corelog_io::sim::Rng;

use super::cut::{LOSS_PATTERNS, PowerCut, WriteLossPattern};
use super::device::FileSystem;
use super::image::DiskImage;
use super::image_check::{ImageCheck, Progress};
use super::plan::WorkloadPlan;
use super::stats::PowerCutStats;
use super::supervisor::{ChildProcessLimits, ProcessOutput, run_on_image};
use super::trace::DeviceTrace;
use crate::campaign::Failure;
use crate::checker::CheckStats;
use crate::history::LOST_ACK_REPORT_PHRASE;
use crate::ledger::{Event, Ledger};

/// A recording ends once this many bytes have been written.
const MAX_RECORDED_BYTES: u64 = 48 << 20;
/// The maximum number of consecutive power cuts. The first interrupts the workload, and each
/// further one interrupts the recovery from the previous one.
const MAX_CONSECUTIVE_POWER_CUTS: usize = 3;

/// The configuration shared by all rounds on one file system.
#[derive(Debug)]
pub struct Harness {
    /// The directory for temporary files.
    pub work_dir: PathBuf,
    /// The directory in which the image and the check of a failure are saved.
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
    pub fn run_round(&self, seed: u64, stats: &mut PowerCutStats) -> Result<(), Failure> {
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
            self.cut_power_and_check(seed, &recorded, &mut random, stats)?;
        }
        Ok(())
    }

    /// Runs the engine on a fresh file system.
    fn record_workload(&self, seed: u64, plan: &WorkloadPlan) -> Result<RecordedRun, Failure> {
        let is_killed = plan.run_durations.len() == 1 && !plan.ends_cleanly;
        let limits = ChildProcessLimits {
            max_time_after_open: is_killed.then_some(plan.run_durations[0]),
            max_bytes_written: MAX_RECORDED_BYTES,
        };
        let seed_text = seed.to_string();
        let mut args = vec!["write".as_ref(), seed_text.as_ref()];
        args.extend(self.uses_journal.then_some(OsStr::new("--journal")));
        let (trace, output) =
            run_on_image(&self.empty_fs_image, self.fs, seed, &self.work_dir, &args, limits)?;
        Ok(RecordedRun {
            initial_image: self.empty_fs_image.clone(),
            trace,
            output,
            earlier_power_cuts: Vec::new(),
            initial_ledger: Ledger::default(),
        })
    }

    /// Cuts the power once in `recorded` and checks the image. Sometimes it cuts the power again
    /// during that check.
    fn cut_power_and_check(
        &self,
        seed: u64,
        recorded: &RecordedRun,
        random: &mut Rng,
        stats: &mut PowerCutStats,
    ) -> Result<(), Failure> {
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
        let progress =
            Progress::Appends { uses_journal: self.uses_journal, ledger: ledger.clone() };
        let check = ImageCheck { fs, seed, progress };
        let (trace, output) = match check.run(&image, &self.work_dir) {
            Ok(checked) => checked,
            // The harness's self-test ignores flushes to show that the loss of an acknowledged
            // append is detected. Ignoring them can also cause other failures, such as a corrupt
            // file. Skip those.
            Err(Failure::Violation(report))
                if self.flushes_ignored_before_cut > 0
                    && !report.contains(LOST_ACK_REPORT_PHRASE) =>
            {
                return Ok(());
            }
            Err(failure) => return Err(self.save_failure(failure, &check, &image, &cuts)),
        };
        let mut lines = output.non_ledger_lines.iter();
        let Some(check_stats) = lines.find_map(|it| serde_json::from_str::<CheckStats>(it).ok())
        else {
            let failure = Failure::Violation(format!("seed {seed}: the check gave no verdict"));
            return Err(self.save_failure(failure, &check, &image, &cuts));
        };
        stats.images_checked += 1;
        stats.power_cuts_during_recovery += u64::from(nested);
        stats.unflushed_writes +=
            recorded.trace.count_unflushed_before(cut.trace_position, cut.ignored_flushes) as u64;
        stats.checks += check_stats;
        stats.journal.replayed_batches += check_stats.replayed_batches;
        if cuts.len() < MAX_CONSECUTIVE_POWER_CUTS && random.once_in(3) {
            let next = RecordedRun {
                initial_image: image,
                trace,
                output,
                earlier_power_cuts: cuts,
                initial_ledger: ledger,
            };
            self.cut_power_and_check(seed, &next, random, stats)?;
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

    /// Saves the image whose check has failed, and adds to the report how to replay it. If the file system
    /// rejects an image, the bug is in the harness or the file system, and needs investigating too.
    pub(super) fn save_failure(
        &self,
        failure: Failure,
        check: &ImageCheck,
        image: &DiskImage,
        cuts: &[PowerCut],
    ) -> Failure {
        let kind = if matches!(check.progress, Progress::Replica { .. }) { "-replica" } else { "" };
        let dir = self.saved_failures_dir.join(format!("{}{kind}-{}", self.fs.name(), check.seed));
        let cuts: Vec<String> = cuts.iter().map(PowerCut::to_string).collect();
        failure
            .with_note(format!("cut at (place:shape:seed) {}", cuts.join(", then ")))
            .with_note(check.save(image, &dir))
    }
}
