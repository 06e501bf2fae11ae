//! Runs one round: all steps of the workload, in a new data directory.

mod appends;
mod durable_appends;
mod startup;

use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::time::Instant;

use super::preset::RoundStep;
use super::{RunResults, Settings};
use crate::content::Content;
use crate::engine_adapter::{Engine, EngineOpener, EngineRequirements};
use crate::interrupt::Interrupt;
use crate::live_throughput::LiveCounters;
use crate::phases::phase_stats::PhaseStats;
use crate::phases::plan::{AppendPlan, SentBatchCounts};
use crate::phases::segment_verification::{self, TopicToVerify, topic_dir};
use crate::phases::{RoundContext, poll};
use crate::raw_io::paired_runs::{self, run_baseline_and_engine};
use crate::raw_io::{RawIo, RawIoError, WorkloadMatchedBaseline};
use crate::results::PhaseRound;
use crate::run::kept_rounds::KeptRoundRecord;
use crate::run_error::RunError;
use crate::stats::{mb_per_s, overall_rate};
use crate::usage::{ResourceUsage, UsageMeter};
use crate::work_dir::WorkDir;

/// The report warns if the baseline rates before and after a phase differ by more than this
/// fraction of the larger rate.
const BASELINE_DRIFT_WARNING_FRACTION: f64 = 0.3;

/// Runs rounds, and holds the state that all rounds share.
pub(super) struct RoundRunner<'a, O> {
    pub(super) opener: &'a O,
    pub(super) settings: &'a Settings,
    pub(super) work_dir: &'a WorkDir,
    pub(super) interrupt: &'a Interrupt,
    pub(super) live: &'a LiveCounters,
    pub(super) content: Content,
    pub(super) durable_phase_content: Content,
    pub(super) plan: AppendPlan,
    /// The scheduled rate; None in a closed loop.
    pub(super) target_batches_per_s: Option<f64>,
    pub(super) baseline: RawIo,
    /// The number of bytes that the raw I/O baseline of the append and poll phases transfers.
    pub(super) baseline_bytes: u64,
    pub(super) matched_baseline: Option<WorkloadMatchedBaseline>,
    pub(super) run_start: Instant,
}

/// The state that is passed from one step of a round to the next.
struct RoundState<E> {
    number: u32,
    dir: PathBuf,
    /// None while the engine is closed.
    engine: Option<E>,
    sent: SentBatchCounts,
}

/// A callback that a phase calls once, after its warm-up, to start the resource accounting.
type StartUsageMeterFn<'a> = &'a (dyn Fn() + Sync);

impl<O: EngineOpener> RoundRunner<'_, O> {
    /// Runs a round. Calls `on_step` at the start of each step, with the step's zero-based index
    /// and its name.
    pub(super) fn run_round(
        &self,
        number: u32,
        results: &mut RunResults,
        on_step: &mut dyn FnMut(usize, &str),
    ) -> Result<(), RunError> {
        let mut state = RoundState {
            number,
            dir: self.work_dir.round_dir(number),
            engine: None,
            sent: SentBatchCounts::empty(self.settings.producers, self.settings.partitions),
        };
        for (step_index, step) in self.settings.steps.iter().enumerate() {
            on_step(step_index, step.name());
            match step {
                RoundStep::Append => self.run_append_phase(&mut state, results)?,
                RoundStep::Poll => self.run_poll_phase(&mut state, results)?,
                RoundStep::DurableSingleProducer => {
                    self.run_durable_single_producer_phase(&mut state, results)?
                }
                RoundStep::DurableSharedPartition => {
                    self.run_durable_shared_partition_phase(&mut state, results)?
                }
                RoundStep::DurableSeparatePartitions => {
                    self.run_durable_separate_partitions_phase(&mut state, results)?
                }
                RoundStep::Startup => self.run_startup_phases(&mut state, results)?,
                RoundStep::Verify => self.run_verify_phase(&mut state, results)?,
            }
            self.interrupt.check()?;
        }
        self.close_engine(&mut state)?;
        self.baseline.remove_files(self.settings.baseline_shape.rings)?;
        if let Some(matched) = self.matched_baseline {
            matched.remove_files(&self.baseline)?;
        }
        if self.work_dir.keeps() && self.settings.has_step(RoundStep::Append) {
            KeptRoundRecord::new(self.settings, number, state.sent).save(self.work_dir)?;
        }
        Ok(self.work_dir.remove_round(number)?)
    }

    /// Runs the cold poll phase. The engine is reopened first, so that the data comes from the disk
    /// rather than from memory. Closing also drains the journal.
    fn run_poll_phase(
        &self,
        state: &mut RoundState<O::Engine>,
        results: &mut RunResults,
    ) -> Result<(), RunError> {
        self.close_engine(state)?;
        let settings = self.settings;
        let context = self.round_context(state.number, &self.content);
        self.ensure_engine_open(state)?;
        let RoundState { number, engine, sent, .. } = state;
        let engine = engine.as_ref().expect("opened before");
        let (read, matched, polled) = self.run_with_raw_and_matched_baselines(
            *number,
            WorkloadMatchedBaseline::measure_read_mb_per_s,
            || self.measure_baseline_read_mb_per_s(),
            || {
                self.measure_usage(Some(engine), |start_accounting| {
                    start_accounting();
                    let partitions = settings.partitions;
                    let consumers = settings.poll_phase_consumers;
                    let has_retention = settings.log.has_retention();
                    poll::poll_and_verify_partitions(
                        engine,
                        context,
                        sent,
                        partitions,
                        consumers,
                        has_retention,
                    )
                })
            },
        )?;
        let baseline_rate = combine_baseline_rates("poll", &read, &mut results.notes);
        if let Some(round) = self.record_phase(results, "poll", polled, baseline_rate) {
            round.workload_matched_baseline_mb_per_s = matched;
            round.use_fastest_baselines();
        }
        Ok(())
    }

    /// Runs the verify phase, which reads the segment files without the engine.
    fn run_verify_phase(
        &self,
        state: &mut RoundState<O::Engine>,
        results: &mut RunResults,
    ) -> Result<(), RunError> {
        self.close_engine(state)?;
        let settings = self.settings;
        let context = self.round_context(state.number, &self.content);
        let topic = TopicToVerify {
            dir: &topic_dir(&state.dir, 0, 0),
            partitions: settings.partitions,
            reader_threads: settings.baseline_shape.rings as u32,
            sent: Some(&state.sent),
            producers: settings.producers,
            has_retention: settings.log.has_retention(),
        };
        let (read, verified) = self.run_with_baseline(
            state.number,
            || self.measure_baseline_read_mb_per_s(),
            || {
                self.measure_usage(None, |start_accounting| {
                    start_accounting();
                    segment_verification::verify_segment_files(context, topic)
                })
            },
        )?;
        let baseline_rate = combine_baseline_rates("verify", &read, &mut results.notes);
        self.record_phase(results, "verify", verified, baseline_rate);
        Ok(())
    }

    /// Runs a throughput phase of the engine and its raw I/O baseline, in an order that alternates
    /// between rounds.
    ///
    /// With `--duration`, the baseline cannot transfer as much as the engine. It then runs both
    /// before and after the phase, so that a disk that slows down or is throttled affects both
    /// results. Returns the results of the baseline runs that were not interrupted, and the
    /// engine's result.
    fn run_with_baseline<C, E>(
        &self,
        round: u32,
        raw_baseline: impl Fn() -> Result<Option<C>, RunError>,
        engine: impl FnOnce() -> Result<E, RunError>,
    ) -> Result<(Vec<C>, E), RunError> {
        let (baseline_results, measured) = match self.settings.duration {
            None => {
                let (one, measured) =
                    run_baseline_and_engine(self.work_dir, round, raw_baseline, engine)?;
                ([one, None], measured)
            }
            Some(_) => {
                paired_runs::run_baseline_before_and_after(self.work_dir, raw_baseline, engine)?
            }
        };
        Ok((baseline_results.into_iter().flatten().collect(), measured))
    }

    /// Like `run_with_baseline`, but also runs the matched baseline. The engine runs between the
    /// two baselines, so that both are adjacent to it in time.
    fn run_with_raw_and_matched_baselines<C, E>(
        &self,
        round: u32,
        transfer: fn(WorkloadMatchedBaseline, &RawIo) -> Result<f64, RawIoError>,
        raw_baseline: impl Fn() -> Result<Option<C>, RunError>,
        engine: impl FnOnce() -> Result<E, RunError>,
    ) -> Result<(Vec<C>, Option<f64>, E), RunError> {
        let others = || self.run_with_baseline(round, raw_baseline, engine);
        let (matched, (raw, measured)) = match self.matched_baseline {
            Some(matched) => {
                let baseline = || none_if_interrupted(transfer(matched, &self.baseline));
                run_baseline_and_engine(self.work_dir, round + 1, baseline, others)?
            }
            None => (None, others()?),
        };
        Ok((raw, matched, measured))
    }

    /// Measures the MB/s at which the raw I/O baseline reads its own files. Returns None if
    /// interrupted.
    fn measure_baseline_read_mb_per_s(&self) -> Result<Option<f64>, RunError> {
        let read = none_if_interrupted(
            self.baseline.read_once(self.baseline_bytes, self.settings.baseline_shape),
        )?;
        Ok(read.map(|read| mb_per_s(read.bytes, read.elapsed)))
    }

    /// Runs `phase` and measures its resource usage, starting when the phase calls the callback
    /// that it is given. Like the byte counts, the usage therefore excludes the warm-up. `engine`
    /// is the engine that the phase uses, if any.
    fn measure_usage<T>(
        &self,
        engine: Option<&O::Engine>,
        phase: impl FnOnce(StartUsageMeterFn<'_>) -> Result<T, RunError>,
    ) -> Result<(T, ResourceUsage), RunError> {
        let begun = OnceLock::new();
        let dir = self.work_dir.path();
        let syncs = || engine.and_then(Engine::sync_count);
        let journal = || engine.and_then(Engine::journal_usage);
        let start_accounting = || {
            begun.get_or_init(|| (syncs(), journal(), UsageMeter::start(dir)));
        };
        let measured = phase(&start_accounting)?;
        let used = begun.get().map(|(synced, journaled, meter): &(_, _, UsageMeter)| {
            let used = meter.stop();
            let journal = journal().zip(*journaled).map(|(after, before)| after.since(before));
            let engine_syncs =
                syncs().zip(*synced).map(|(after, before)| after.saturating_sub(before));
            ResourceUsage { journal, engine_syncs, ..used }
        });
        Ok((measured, used.unwrap_or_default()))
    }

    fn round_context<'b>(&'b self, round: u32, content: &'b Content) -> RoundContext<'b> {
        let poll_bytes = self.settings.poll_bytes_max;
        RoundContext {
            content,
            round,
            poll_bytes_max: poll_bytes,
            interrupt: self.interrupt,
            live_counters: self.live,
        }
    }

    /// Returns the round's engine, opening it first if it is closed.
    fn ensure_engine_open<'b>(
        &self,
        state: &'b mut RoundState<O::Engine>,
    ) -> Result<&'b O::Engine, RunError> {
        if state.engine.is_none() {
            state.engine = Some(self.open_engine(&state.dir, false)?);
        }
        Ok(state.engine.as_ref().expect("opened above"))
    }

    fn open_engine(&self, dir: &Path, after_kill: bool) -> Result<O::Engine, RunError> {
        let requirements = EngineRequirements {
            allows_crash_recovery: after_kill,
            ..self.settings.engine_requirements(&self.content, self.in_flight_limit())
        };
        self.opener
            .open(dir, requirements, self.interrupt)
            .map_err(|source| RunError::open_failed(dir, source))
    }

    /// Closes the engine if it is open.
    fn close_engine(&self, state: &mut RoundState<O::Engine>) -> Result<(), RunError> {
        let Some(engine) = state.engine.take() else { return Ok(()) };
        let doing = || "closing the engine".to_owned();
        engine.close().map_err(|source| RunError::Engine { operation: doing(), source })
    }

    /// Records this round's measurements of the phase `name`. Returns None and records nothing if
    /// no operation completed.
    fn record_phase<'b>(
        &self,
        results: &'b mut RunResults,
        name: &str,
        (stats, usage): (PhaseStats, ResourceUsage),
        baseline_value: Option<f64>,
    ) -> Option<&'b mut PhaseRound> {
        let mut phases = results.phases.iter_mut();
        let phase = phases.find(|phase| phase.name == name).expect("the workload has the phase");
        if stats.service_time.count() == 0 {
            return None;
        }
        let started_after = stats.start().saturating_duration_since(self.run_start);
        phase.rounds.push(PhaseRound::new(started_after, stats, usage, baseline_value));
        phase.rounds.last_mut()
    }
}

/// Combines the baseline rates from before and after a phase into one. Adds a note if they differ
/// too much.
fn combine_baseline_rates(phase: &str, rates: &[f64], notes: &mut Vec<String>) -> Option<f64> {
    if let [before, after] = rates
        && (before - after).abs() > BASELINE_DRIFT_WARNING_FRACTION * before.max(*after)
    {
        notes.push(format!(
            "The raw I/O baseline was {before:.0} MB/s before {phase} and {after:.0} MB/s after \
             it: the disk's speed changed, so the percentage of raw is unreliable. Measure when \
             the disk is idle, or raise --rounds."
        ));
    }
    overall_rate(rates)
}

/// Converts an interruption of the baseline into None, so that the engine's measurement is still
/// reported.
fn none_if_interrupted<C>(measured: Result<C, RawIoError>) -> Result<Option<C>, RunError> {
    match measured.map_err(RunError::from) {
        Err(error) if error.is_interrupt() => Ok(None),
        measured => measured.map(Some),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn baseline_rates_before_and_after_a_phase_are_averaged_with_a_note_if_far_apart() {
        let mut notes = Vec::new();
        assert_eq!(combine_baseline_rates("append", &[], &mut notes), None);
        assert_eq!(combine_baseline_rates("append", &[500.0], &mut notes), Some(500.0));
        assert_eq!(combine_baseline_rates("append", &[900.0, 900.0], &mut notes), Some(900.0));
        assert!(notes.is_empty());
        // Transferring 1 GB at each rate takes 1 s and 9 s, so the overall rate is 200 MB/s.
        let rate = combine_baseline_rates("append", &[1000.0, 1000.0 / 9.0], &mut notes).unwrap();
        assert!((rate - 200.0).abs() < 1e-9, "{rate}");
        assert!(notes[0].contains("1000 MB/s before append and 111 MB/s after"), "{notes:?}");
    }
}
