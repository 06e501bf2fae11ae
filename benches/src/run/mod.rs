//! Runs the rounds of a benchmark, alternating each engine phase with its raw I/O baseline.
//!
//! A round's ratio compares two measurements that are adjacent in time (see `paired_runs`), and the
//! run's ratio is the median of the rounds' ratios. Gradual changes in the device's speed therefore
//! cancel out. `preset` and `settings` define what a round does, and `round` executes it.

mod disk_fit;
mod disk_space;
pub(crate) mod kept_rounds;
pub(crate) mod preset;
mod round;
pub(crate) mod scale;
pub(crate) mod series;
mod settings;
pub(crate) mod sweep;

use std::io::ErrorKind;
use std::time::{Duration, Instant};

use schemars::JsonSchema;
use serde::Serialize;

pub(crate) use self::disk_fit::shrink_run_to_fit_disk;
use self::preset::RoundStep;
use self::round::RoundRunner;
pub(crate) use self::settings::{Rate, Settings};
use crate::content::Content;
use crate::engine_adapter::EngineOpener;
use crate::interrupt::Interrupt;
use crate::live_throughput::LiveCounters;
use crate::phases::plan::AppendPlan;
use crate::raw_io::{Granted, Iops, RawIo, Synced, WorkloadMatchedBaseline};
use crate::results::Phase;
use crate::run_error::RunError;
use crate::work_dir::WorkDir;

/// Part of the note that is reported when a round measured no appends.
pub(crate) const NO_APPENDS_MEASURED_NOTE: &str = "no append was acknowledged after the warm-up";

/// The payload size of the single message in each batch of the durable phases.
pub(crate) const DURABLE_PHASE_PAYLOAD_BYTES: usize = 100;

/// The default duration of the durable phases with many producers, and of their baselines.
const DEFAULT_DURABLE_PHASE_TIME: Duration = Duration::from_secs(1);

/// With `--duration`, the maximum number of bytes that the baseline transfers before a phase, and
/// again after it.
const BASELINE_BYTES_MAX: u64 = 1_000_000_000;

/// With `--duration`, the minimum number of bytes that the baseline transfers, if the disk has
/// space.
const BASELINE_BYTES_MIN: u64 = 64_000_000;

/// The number of bytes that the baseline transfers per second of `--duration`. This keeps a short
/// run from spending most of its time on the baseline.
const BASELINE_BYTES_PER_RUN_SECOND: f64 = 250e6;

/// All measurements of a run.
#[derive(Debug, Default)]
pub(crate) struct RunResults {
    /// The workload's phases, in order. A phase that was never reached has no rounds.
    pub(crate) phases: Vec<Phase>,
    pub(crate) synced_write_latencies: Synced,
    pub(crate) granted_io_features: Option<Granted>,
    /// The number of files used by the matched baseline, which spreads its raw I/O over several
    /// files as the engine does. None if that baseline did not run.
    pub(crate) matched_baseline_file_count: Option<usize>,
    /// The device's measured IOPS. None if the probe was skipped, as in an interrupted or very
    /// short run.
    pub(crate) device_iops: Option<Iops>,
    pub(crate) mean_batch_bytes: u64,
    pub(crate) completed_rounds: u32,
    pub(crate) end_reason: RunEndReason,
    /// Notes that help to interpret the results.
    pub(crate) notes: Vec<String>,
}

/// The reason why a run ended.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub(crate) enum RunEndReason {
    /// All rounds were completed, except for optional ones.
    #[default]
    Complete,
    /// The next round would have exceeded the time limit.
    TimeLimit,
    /// The user interrupted the run. The measurements up to that point are still reported.
    Interrupted,
}

impl RunResults {
    /// Returns the phase with this name, or None if the workload does not have it.
    pub(crate) fn phase(&self, name: &str) -> Option<&Phase> {
        self.phases.iter().find(|phase| phase.name == name)
    }

    /// Whether nothing at all was measured.
    pub(crate) fn is_empty(&self) -> bool {
        self.phases.iter().all(|phase| phase.rounds.is_empty())
    }
}

/// A step that is about to start.
#[derive(Debug, Clone, Copy)]
pub(crate) struct StepStart<'a> {
    /// The round's number, from 0.
    pub(crate) round: u32,
    /// The number of rounds that the run will have at its present pace.
    pub(crate) expected_rounds: u32,
    /// The step's number within the round, from 0.
    pub(crate) step: usize,
    pub(crate) name: &'a str,
}

/// Runs all rounds, and reports the progress of all transfers to `live`. Calls `on_step` at the
/// start of each step.
pub(crate) fn run<O: EngineOpener>(
    opener: &O,
    settings: &Settings,
    work_dir: &WorkDir,
    interrupt: &Interrupt,
    live: &LiveCounters,
    on_step: &mut dyn FnMut(StepStart<'_>),
) -> Result<RunResults, RunError> {
    let content = Content::of(settings.seed, &settings.batch_sizes)?;
    let durable_content = Content::new(settings.seed, 1, DURABLE_PHASE_PAYLOAD_BYTES)?;
    let batches_per_s = settings.rate.map(|rate| rate.batches_per_s(&content));
    if let Some((per_s, duration)) = batches_per_s.zip(settings.duration) {
        let interval_s = per_s.recip();
        if interval_s > duration.as_secs_f64() {
            return Err(RunError::RateTooLow { interval_s });
        }
    }
    let RoundSize { plan, baseline_bytes, has_space_for_matched_baseline: has_space_for_matched } =
        choose_round_size(settings, work_dir, &content)?;
    // The `scale` and `sweep` presets print one table row per run. They skip the measurements that
    // only the full report shows: `WorkloadMatchedBaseline` and the IOPS probe.
    let is_detailed = !settings.preset.has_multiple_runs();
    let matched_baseline =
        (is_detailed && settings.has_step(RoundStep::Append) && has_space_for_matched).then(|| {
            WorkloadMatchedBaseline::new(
                baseline_bytes,
                settings.partitions,
                settings.baseline_shape,
            )
        });
    let mut results = RunResults {
        phases: settings.phases(batches_per_s),
        matched_baseline_file_count: matched_baseline
            .map(|matched_baseline| matched_baseline.file_count),
        mean_batch_bytes: content.batch_len_mean(),
        ..RunResults::default()
    };
    if !has_space_for_matched {
        let note = "The matched baseline was skipped: free some disk space to measure it.";
        results.notes.push(note.to_owned());
    }
    if work_dir.lacks_fallocate() {
        let note = "The file system lacks fallocate: the engine reserves space by writing zeros, \
                    and the baselines do not preallocate. Point --dir at ext4 or XFS.";
        results.notes.push(note.to_owned());
    }
    let run_start = Instant::now();
    let baseline = RawIo::new(work_dir.raw_io_dir()?, interrupt.clone()).with_live_counters(live);
    let runner = RoundRunner {
        opener,
        settings,
        work_dir,
        interrupt,
        live,
        content,
        durable_phase_content: durable_content,
        plan,
        target_batches_per_s: batches_per_s,
        baseline,
        baseline_bytes,
        matched_baseline,
        run_start,
    };
    for round in 0..settings.rounds {
        let expected_rounds = rounds_within_time_limit(settings, round, run_start.elapsed());
        if round == expected_rounds {
            if round < settings.required_rounds() {
                results.end_reason = RunEndReason::TimeLimit;
            }
            break;
        }
        let mut on_step =
            |step, name: &str| on_step(StepStart { round, expected_rounds, step, name });
        match runner.run_round(round, &mut results, &mut on_step) {
            Ok(()) => results.completed_rounds += 1,
            Err(error) if error.is_interrupt() => {
                results.end_reason = RunEndReason::Interrupted;
                break;
            }
            Err(error) => return Err(error),
        }
    }
    if is_detailed
        && !interrupt.is_raised()
        && results.phases.iter().any(Phase::is_long_enough_to_analyse)
    {
        work_dir.settle()?;
        match Iops::measure(&runner.baseline, settings.baseline_shape.rings).map_err(RunError::from)
        {
            Err(error) if error.is_interrupt() => results.end_reason = RunEndReason::Interrupted,
            Err(RunError::Baseline(error)) if error.source.kind() == ErrorKind::StorageFull => {
                let note = "The IOPS probe was skipped: free some disk space to measure it.";
                results.notes.push(note.to_owned());
            }
            iops => results.device_iops = Some(iops?),
        }
    }
    Ok(results)
}

/// Returns how many rounds end within the time limit, if the first `completed` of them took `spent`.
fn rounds_within_time_limit(settings: &Settings, completed: u32, spent: Duration) -> u32 {
    match settings.time_limit {
        Some(limit) if completed > 0 => {
            let fitting = limit.div_duration_f64(spent / completed) as u32;
            fitting.clamp(completed, settings.rounds)
        }
        _ => settings.rounds,
    }
}

/// The amount of data that the engine and the baselines transfer in a round.
struct RoundSize {
    plan: AppendPlan,
    baseline_bytes: u64,
    has_space_for_matched_baseline: bool,
}

/// Decides how much data a round transfers. Fails if the disk has too little free space.
fn choose_round_size(
    settings: &Settings,
    work_dir: &WorkDir,
    content: &Content,
) -> Result<RoundSize, RunError> {
    let batch_bytes = content.batch_len_mean();
    let kept_rounds = if work_dir.keeps() { u64::from(settings.rounds) } else { 1 };
    let fixed = settings.fixed_overhead_bytes(kept_rounds);
    let Settings { producers, partitions, seed, .. } = *settings;
    let plan = |batches| match settings.shuffle_partitions {
        false => AppendPlan::new(producers, partitions, batches),
        true => AppendPlan::shuffled(producers, partitions, batches, seed),
    };
    if !settings.has_step(RoundStep::Append) {
        work_dir.need_space(fixed, None)?;
        return Ok(RoundSize {
            plan: plan(1),
            baseline_bytes: BASELINE_BYTES_MAX,
            has_space_for_matched_baseline: true,
        });
    }
    // Catch-up consumers read data that is written before the phase, which doubles the data of both
    // the engine and the baseline.
    let backlog_factor = if settings.catch_up_consumers > 0 { 2 } else { 1 };
    // The `recovery` preset starts and kills a child process, which appends up to the same amount
    // of data again.
    let log_copies = backlog_factor + u64::from(settings.has_step(RoundStep::Startup));
    let free = work_dir.available()?.saturating_sub(fixed);
    if let Some(duration) = settings.duration {
        let scaled = (duration.as_secs_f64() * BASELINE_BYTES_PER_RUN_SECOND) as u64;
        let fitting = (free / (4 * backlog_factor)).max(settings.baseline_shape.block as u64);
        let baseline_bytes = scaled.clamp(BASELINE_BYTES_MIN, BASELINE_BYTES_MAX).min(fitting);
        // Plan as many batches as fit on the disk. With size-based retention there is no limit,
        // because old segments are deleted.
        let space = free.saturating_sub(backlog_factor * baseline_bytes);
        let has_space_for_matched = space >= 2 * baseline_bytes + settings.headroom_bytes_for(0);
        let space = if has_space_for_matched { space - baseline_bytes } else { space };
        let batches = match settings.log.max_topic_size {
            Some(_) => u64::from(u32::MAX),
            None => settings.data_bytes_that_fit(space) / (kept_rounds * log_copies) / batch_bytes,
        };
        let plan = plan(batches);
        work_dir.need_space(
            fixed
                + backlog_factor * baseline_bytes
                + plan.producer_partition_pair_count() * batch_bytes,
            None,
        )?;
        return Ok(RoundSize {
            plan,
            baseline_bytes,
            has_space_for_matched_baseline: has_space_for_matched,
        });
    }
    let plan = plan(settings.round_bytes().div_ceil(batch_bytes));
    let bytes = plan.total_batches() * batch_bytes;
    let baseline_bytes = plan.batches_after_warm_up() * batch_bytes;
    // The engine's data of all kept rounds, plus the baseline's files of one round.
    let data = bytes.saturating_mul(kept_rounds).saturating_add(baseline_bytes);
    work_dir
        .need_space(data.saturating_mul(backlog_factor).saturating_add(fixed), Some("--total"))?;
    let has_space_for_matched = free.saturating_sub(data.saturating_mul(log_copies))
        >= settings
            .headroom_bytes_for(bytes.saturating_mul(log_copies))
            .saturating_add(baseline_bytes);
    Ok(RoundSize { plan, baseline_bytes, has_space_for_matched_baseline: has_space_for_matched })
}

#[cfg(test)]
mod tests;
