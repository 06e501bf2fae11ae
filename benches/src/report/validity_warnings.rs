//! Warnings about conditions that make a run's results unreliable.

use std::time::Duration;

use corelog_cli::units::HumanBytes;

use super::Report;
use super::headline::has_meaningful_share;
use crate::results::{IntervalTotals, MEANINGFUL_PHASE_DURATION_MIN, Pacing, Phase, PhaseMetric};
use crate::run::RunEndReason;
use crate::stats::{mb_per_s, median};
use crate::units::{format_number, format_time};
use crate::usage::STEADY_LAPS;

/// A warning is given if the raw I/O baseline varies between rounds by more than this fraction. The
/// variation is the median absolute deviation divided by the median.
const BASELINE_RELATIVE_DEVIATION_MAX: f64 = 0.3;

/// The minimum number of rounds for checking the spread of the baseline.
const BASELINE_DEVIATION_CHECK_ROUNDS_MIN: usize = 4;

/// The minimum length of a round for comparing its throughput at the start and at the end.
const THROUGHPUT_DRIFT_CHECK_DURATION_MIN: Duration = Duration::from_secs(3);

/// The largest difference in throughput between the first and last third of a steady round, as a
/// fraction of the larger value.
const THROUGHPUT_DRIFT_MAX: f64 = 0.25;

/// The fraction of the scheduled operations that a phase must complete to count as on schedule.
const MIN_FRACTION_OF_SCHEDULED_RATE: f64 = 0.95;

/// Traffic of other programs below this many bytes per second causes no warning.
const OTHER_TRAFFIC_BYTES_PER_S_MIN: f64 = 20e6;

/// What a file system may write for one operation without charging it to the process.
const FILE_SYSTEM_BYTES_PER_OPERATION: u64 = 16 << 10;

impl Report<'_> {
    /// Returns one message per problem found.
    pub(crate) fn validity_warnings(&self) -> Vec<String> {
        let mut warnings = self.machine.warnings();
        warnings.extend(self.results.phases.iter().find_map(other_traffic_warning));
        warnings.extend(self.more_shards_than_cpus_warning());
        // `--total` is divided among the rounds, so raising only `--rounds` makes each round
        // shorter.
        let (length_setting, more_rounds) = match self.settings.duration {
            Some(duration) if self.did_disk_space_end_appends_early(duration) => {
                ("the free space", "--rounds")
            }
            Some(_) => ("--duration", "--rounds"),
            None if self.phase("append").is_none() => ("--durable-time", "--rounds"),
            None => ("--total", "--rounds together with --total"),
        };
        warnings.extend(self.short_round_warning(length_setting));
        let unsteady = |phase| unsteady_baseline_warning(phase, more_rounds);
        warnings.extend(self.results.phases.iter().filter_map(unsteady));
        warnings.extend(
            self.results
                .phases
                .iter()
                .filter_map(|phase| unsteady_throughput_warning(phase, length_setting)),
        );
        warnings.extend(self.results.phases.iter().filter_map(behind_schedule_warning));
        warnings.extend(self.missing_device_flush_warning());
        warnings.extend(
            self.results
                .phases
                .iter()
                .filter_map(|phase| few_journal_wraparounds_warning(phase, length_setting)),
        );
        warnings.extend(self.unused_journal_warning());
        warnings
    }

    fn more_shards_than_cpus_warning(&self) -> Option<String> {
        let shards = self.settings.shards;
        let cpus = self.machine.cpu.usable_cpu_count?;
        (u64::from(shards) > cpus).then(|| {
            format!(
                "There are more shards ({shards}) than CPUs ({cpus}), so shards wait for each \
                 other. Lower --shards."
            )
        })
    }

    fn did_disk_space_end_appends_early(&self, duration: Duration) -> bool {
        let is_short =
            |phase: &Phase| phase.rounds.iter().any(|round| round.stats.elapsed() < duration);
        self.results.end_reason != RunEndReason::Interrupted
            && self.phase("append").is_some_and(is_short)
    }

    fn unused_journal_warning(&self) -> Option<String> {
        let journals = self.results.phases.iter().filter_map(Phase::journal_usage);
        (journals.map(|journal| journal.batches).max()? == 0).then(|| {
            "No batch went through the journal. It takes durable batches below 64 KiB. It takes \
             others below 16 KiB (8 KiB with --ack appended) \
             while more than 8 partitions of a shard receive them, each less than 64 KiB in 5 ms. \
             Raise --partitions or lower --batch-messages."
                .to_owned()
        })
    }

    /// Warns if a round was too short to measure throughput. `length_setting` names what the user
    /// should raise to make a round longer.
    fn short_round_warning(&self, length_setting: &str) -> Option<String> {
        let throughput =
            self.results.phases.iter().filter(|phase| phase.metric == PhaseMetric::MbPerS);
        let rounds = throughput
            .flat_map(|phase| phase.rounds.iter().map(|round| (round.stats.elapsed(), phase.name)));
        let (shortest, name) = rounds.min()?;
        (shortest < MEANINGFUL_PHASE_DURATION_MIN).then(|| {
            format!(
                "A round of {name} took {}: too short for reliable MB/s. Raise {length_setting}.",
                format_time(shortest.as_nanos() as f64 / 1e3),
            )
        })
    }

    /// Warns if durable appends were acknowledged although the device's write-back cache was never
    /// flushed. A lower layer is then ignoring syncs.
    fn missing_device_flush_warning(&self) -> Option<String> {
        let device = self.machine.device.as_ref()?;
        let needs_flush = device.write_cache.as_deref() == Some("write back")
            && device.fua_support_flag.is_some_and(|fua| fua == 0);
        let phase = self.phase("durable").filter(|_| needs_flush)?;
        let flushes = phase.usage().device_flushes?;
        (flushes == 0 && phase.messages() > 0).then(|| {
            format!(
                "The durable phase completed without flushing the device's write-back cache, so \
                 its data was not durable. Check the mount options ({}).",
                self.machine.file_system.as_ref().map_or("unknown", |mount| &mount.options),
            )
        })
    }
}

/// Warns if the device moved more than twice the bytes that this process can account for.
fn other_traffic_warning(phase: &Phase) -> Option<String> {
    let usage = phase.usage();
    let device = usage.device_bytes()?;
    let own = usage.process_read_bytes? + usage.process_written_bytes?;
    let syncs_max = phase.service_time().count().min(usage.device_writes?);
    let others = device.checked_sub(own + syncs_max * FILE_SYSTEM_BYTES_PER_OPERATION)?;
    let is_notable = others > own && others as f64 >= OTHER_TRAFFIC_BYTES_PER_S_MIN * usage.wall_s;
    (is_notable && phase.is_long_enough_to_analyse()).then(|| {
        format!(
            "The device moved {} during {}, and this run only {}: another program is probably \
             using the disk. Measure when the disk is idle.",
            HumanBytes(device),
            phase.name,
            HumanBytes(own),
        )
    })
}

/// Warns if the journal wrapped around too few times. The journal can absorb a short burst and
/// drain it after the measurement has ended, which inflates the result. `length_setting` names what
/// the user should raise to make the append phase longer.
fn few_journal_wraparounds_warning(phase: &Phase, length_setting: &str) -> Option<String> {
    let journal = phase.journal_usage().filter(|journal| journal.batches > 0)?;
    let length_setting = if phase.name == "append" { length_setting } else { "--durable-time" };
    (journal.laps < STEADY_LAPS).then(|| {
        format!(
            "A round of {} made {} laps of the journal: with fewer than {STEADY_LAPS}, the \
             result omits much of the cost of draining. Raise {length_setting} or lower --journal-bytes.",
            phase.name,
            format_number(journal.laps),
        )
    })
}

/// Warns if the throughput changed during a round, which makes its average unrepresentative.
fn unsteady_throughput_warning(phase: &Phase, length_setting: &str) -> Option<String> {
    let longest =
        phase.rounds.iter().map(|round| &round.stats).max_by_key(|stats| stats.elapsed())?;
    // In an open loop the schedule determines the throughput; see `behind_schedule_warning`.
    if phase.is_open_loop()
        || phase.metric != PhaseMetric::MbPerS
        || longest.elapsed() < THROUGHPUT_DRIFT_CHECK_DURATION_MIN
    {
        return None;
    }
    let third = longest.elapsed() / 3;
    let slots: Vec<_> = longest.throughput_series.intervals(longest.elapsed()).collect();
    let rate = |slots: &[(Duration, Duration, IntervalTotals)]| {
        let bytes = slots.iter().map(|(.., slot)| slot.bytes).sum();
        mb_per_s(bytes, slots.iter().map(|(_, len, _)| *len).sum())
    };
    let in_first = slots.partition_point(|(begin, ..)| *begin < third);
    let before_last = slots.partition_point(|(begin, ..)| *begin < 2 * third);
    let first = rate(&slots[..in_first]);
    let last = rate(&slots[before_last..]);

    ((first - last).abs() > THROUGHPUT_DRIFT_MAX * first.max(last)).then(|| {
        format!(
            "{} was not steady: {first:.0} MB/s in the first third of its longest round, \
             {last:.0} in the last. Raise {length_setting}.",
            phase.name,
        )
    })
}

/// Warns if an open loop fell behind its schedule, because latencies then grow with the length of
/// the run.
fn behind_schedule_warning(phase: &Phase) -> Option<String> {
    let Pacing::OpenLoop { operations_per_s } = phase.pacing else { return None };
    let elapsed = phase.elapsed().as_secs_f64();
    if elapsed == 0.0 {
        return None;
    }
    let due = operations_per_s * elapsed;
    let count = phase.service_time().count() as f64;
    // The second term keeps a few missing operations in a short phase from causing a warning.
    let is_behind = count < MIN_FRACTION_OF_SCHEDULED_RATE * due - 3.0 * due.sqrt();
    let acked_per_s = count / elapsed;
    is_behind.then(|| {
        format!(
            "{} fell behind its schedule: {operations_per_s:.0} operations per second were \
             scheduled and {acked_per_s:.0} acknowledged, so latencies grow with the length of the \
             run. Lower --rate.",
            phase.name,
        )
    })
}

/// Warns if the raw I/O baseline varied so much between rounds that ratios to it are unreliable.
fn unsteady_baseline_warning(phase: &Phase, more_rounds: &str) -> Option<String> {
    let baselines: Vec<f64> =
        phase.rounds.iter().filter_map(|round| round.baseline_metric_value).collect();
    if baselines.len() < BASELINE_DEVIATION_CHECK_ROUNDS_MIN || !has_meaningful_share(phase.name) {
        return None;
    }
    let middle = median(&baselines).filter(|middle| *middle > 0.0)?;
    let off: Vec<f64> = baselines.iter().map(|one| (one / middle - 1.0).abs()).collect();
    let spread = median(&off)?;
    (spread > BASELINE_RELATIVE_DEVIATION_MAX).then(|| {
        format!(
            "The raw I/O baseline of {} varied by {:.0} % between rounds ({}): the disk may be \
             shared or throttled. Measure when the disk is idle, or raise {more_rounds}.",
            phase.name,
            spread * 100.0,
            phase.baseline_name,
        )
    })
}
