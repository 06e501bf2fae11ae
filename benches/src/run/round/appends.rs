//! The append phase: its producers, the concurrent consumers, and their raw I/O baselines.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use super::{
    RoundRunner, RoundState, RunResults, StartUsageMeterFn, combine_baseline_rates,
    none_if_interrupted,
};
use crate::engine_adapter::{BenchmarkTopic, Engine, EngineOpener};
use crate::phases::concurrent_consumers::{self, ConsumerSetup, StartPosition};
use crate::phases::phase_stats::PhaseStats;
use crate::phases::plan::SentBatchCounts;
use crate::phases::produce::{self, ProducerWorkload, SendTimes, StartBarrier};
use crate::phases::schedule::Schedule;
use crate::raw_io::{Measured, SyncPlan, WorkloadMatchedBaseline, WritesAndReads};
use crate::results::SameSyncRateBaseline;
use crate::run::NO_APPENDS_MEASURED_NOTE;
use crate::run_error::RunError;
use crate::stats::{mb_per_s, overall_rate};

/// How long producers that are behind schedule may keep sending after a timed phase has ended.
const OVERDUE_APPEND_GRACE_PERIOD: Duration = Duration::from_secs(10);

/// The maximum number of outstanding appends per producer in an open loop.
const OPEN_LOOP_IN_FLIGHT_APPENDS_MAX: usize = 1024;

/// The maximum total size of all producers' outstanding appends in an open loop.
const OPEN_LOOP_IN_FLIGHT_BYTES_MAX: usize = 256 << 20;

/// The measurements of the producers and of the concurrent consumers.
struct AppendMeasurements {
    append: PhaseStats,
    tail: Option<PhaseStats>,
    catch_up: Option<PhaseStats>,
}

impl<O: EngineOpener> RoundRunner<'_, O> {
    /// Runs the producers, any concurrent consumers, and their baselines.
    pub(super) fn run_append_phase(
        &self,
        state: &mut RoundState<O::Engine>,
        results: &mut RunResults,
    ) -> Result<(), RunError> {
        let settings = self.settings;
        if settings.catch_up_consumers > 0 {
            // Catch-up consumers must read from the disk, so write their data first, and reopen the
            // engine to empty its buffers.
            self.ensure_engine_open(state)?;
            // This load keeps the time limit of `--duration`. With that flag the plan has enough
            // batches to fill the disk, so only the time limit stops the producers.
            let load = ProducerWorkload { schedule: None, ..self.producer_load() };
            let context = self.round_context(state.number, &self.content);
            let engine = state.engine.as_ref().expect("opened above");
            produce::run_producers(
                engine,
                context,
                load,
                &StartBarrier::new(&load),
                None,
                &mut state.sent,
            )?;
            self.close_engine(state)?;
            self.interrupt.check()?;
        }
        self.ensure_engine_open(state)?;
        let shape = settings.baseline_shape;
        let (baseline_runs, matched, appended) = self.run_with_raw_and_matched_baselines(
            state.number,
            WorkloadMatchedBaseline::measure_write_mb_per_s,
            || {
                none_if_interrupted(match settings.catch_up_consumers {
                    0 => self
                        .baseline
                        .measure_write_without_and_with_sync(self.baseline_bytes, shape),
                    _ => self.baseline.measure_write_beside_read(self.baseline_bytes, shape),
                })
            },
            || {
                let RoundState { number, engine, sent, .. } = state;
                let engine = engine.as_ref().expect("opened before");
                let measured = self.measure_usage(Some(engine), |start_accounting| {
                    self.run_producers_and_consumers(engine, *number, sent, start_accounting)
                })?;
                let doing = "syncing".to_owned();
                engine
                    .sync(settings.partitions)
                    .map_err(|source| RunError::Engine { operation: doing, source })?;
                Ok((measured, Instant::now()))
            },
        )?;
        let ((measured, used), synced_at) = appended;
        let AppendMeasurements { append, tail, catch_up } = measured;
        if let Some(raw) = baseline_runs.first() {
            results.granted_io_features = Some(raw.writes.granted);
        }
        let rates = |of: fn(&WritesAndReads) -> Option<Measured>| -> Vec<f64> {
            baseline_runs
                .iter()
                .filter_map(of)
                .map(|one| mb_per_s(one.bytes, one.elapsed))
                .collect()
        };
        let written =
            combine_baseline_rates("append", &rates(|raw| Some(raw.writes)), &mut results.notes);
        let read = combine_baseline_rates(
            "catch_up",
            &rates(|raw| raw.concurrent_reads),
            &mut results.notes,
        );
        let synced = overall_rate(&rates(|raw| Some(raw.writes_with_final_sync)));
        let final_sync_time = synced_at.saturating_duration_since(append.end);
        let equal_syncs = match (synced, used.engine_syncs) {
            // That baseline does not read, so it is not comparable to appends during a catch-up.
            (Some(raw), Some(syncs)) if settings.catch_up_consumers == 0 => {
                self.run_baseline_at_engine_sync_rate(syncs, append.bytes, raw)?
            }
            _ => None,
        };
        let round = state.number + 1;
        if settings.duration.is_some() && append.sent_all_planned_batches {
            results.notes.push(format!(
                "In round {round}, producers stopped early so as not to fill the disk. Free \
                 some space or use another --dir."
            ));
        }
        if append.service_time.count() == 0 && !self.interrupt.is_raised() {
            let length = if settings.duration.is_some() { "--duration" } else { "--total" };
            results
                .notes
                .push(format!("In round {round}, {NO_APPENDS_MEASURED_NOTE}. Raise {length}."));
        }
        // The matched baseline writes without concurrent reads, so it is not comparable to appends
        // during a catch-up.
        let matched = matched.filter(|_| settings.catch_up_consumers == 0);
        if let Some(round) = self.record_phase(results, "append", (append, used.clone()), synced) {
            round.final_sync_time = Some(final_sync_time);
            round.burst_baseline_mb_per_s = written;
            round.workload_matched_baseline_mb_per_s = matched;
            round.same_sync_rate_baseline = equal_syncs;
            round.use_fastest_baselines();
        }
        for (name, stats, baseline_rate) in [("tail", tail, written), ("catch_up", catch_up, read)]
        {
            if let Some(stats) = stats {
                self.record_phase(results, name, (stats, used.clone()), baseline_rate);
            }
        }
        Ok(())
    }

    /// Repeats the raw I/O baseline with as many syncs per byte as the engine made. If that rounds
    /// to zero syncs, reuses `synced_once`, the baseline's MB/s with only a final sync.
    fn run_baseline_at_engine_sync_rate(
        &self,
        syncs: u64,
        engine_bytes: u64,
        synced_once: f64,
    ) -> Result<Option<SameSyncRateBaseline>, RunError> {
        let settings = self.settings;
        let raw_io_bytes = self.baseline_bytes;
        if engine_bytes == 0 || settings.preset.has_multiple_runs() || self.interrupt.is_raised() {
            return Ok(None);
        }
        let cadence = SyncPlan {
            sync_count: (syncs as f64 * raw_io_bytes as f64 / engine_bytes as f64).round() as u64,
            // Like the engine, allow one sync in flight per partition. This limit is per
            // io_uring instance, so the partitions are divided among the rings.
            in_flight_max: u64::from(settings.partitions)
                .div_ceil(settings.baseline_shape.rings as u64),
        };
        let result = |raw_io_mb_per_s, raw_io_syncs, raw_io_bytes| SameSyncRateBaseline {
            raw_io_mb_per_s,
            raw_io_syncs,
            raw_io_bytes,
            engine_syncs: syncs,
            engine_bytes,
            capped: raw_io_syncs < cadence.sync_count,
        };
        if cadence.sync_count == 0 {
            return Ok(Some(result(synced_once, 0, raw_io_bytes)));
        }
        self.baseline.remove_files(settings.baseline_shape.rings)?;
        self.work_dir.settle()?;
        let raw = none_if_interrupted(self.baseline.write_and_count_periodic_syncs(
            raw_io_bytes,
            settings.baseline_shape,
            cadence,
        ))?;
        Ok(raw.map(|(raw, syncs)| result(mb_per_s(raw.bytes, raw.elapsed), syncs, raw.bytes)))
    }

    fn run_producers_and_consumers(
        &self,
        engine: &O::Engine,
        round: u32,
        sent: &mut SentBatchCounts,
        start_accounting: StartUsageMeterFn<'_>,
    ) -> Result<AppendMeasurements, RunError> {
        let context = self.round_context(round, &self.content);
        let load = ProducerWorkload {
            on_measurement_start: Some(start_accounting),
            ..self.producer_load()
        };
        let barrier = StartBarrier::new(&load);
        let times = SendTimes::default();
        let is_over = AtomicBool::new(false);
        let before = sent.clone();
        let follow = |start_position, consumers| ConsumerSetup {
            start_position,
            consumers,
            partitions: self.settings.partitions,
            sent_before_phase: &before,
            start_barrier: &barrier,
            send_times: &times,
            producers_done: &is_over,
        };
        let tail = self.settings.tail_consumers;
        let catch_up = self.settings.catch_up_consumers;
        thread::scope(|scope| {
            let consumer_threads =
                [(StartPosition::LogTail, tail), (StartPosition::FirstMessage, catch_up)].map(
                    |(start_position, count)| {
                        let follow = follow(start_position, count);
                        (count > 0).then(|| {
                            scope.spawn(move || {
                                concurrent_consumers::run_consumers(engine, context, follow)
                            })
                        })
                    },
                );
            let recorded_times = (tail > 0).then_some(&times);
            let append =
                produce::run_producers(engine, context, load, &barrier, recorded_times, sent);
            is_over.store(true, Ordering::Release);
            let [tail, catch_up] = consumer_threads.map(|one| match one {
                Some(thread) => thread.join().expect("a consumer panicked"),
                None => Ok(None),
            });
            let append = append?;
            let mut tail = tail?;
            if let Some(tail) = &mut tail {
                tail.extend_end_to(append.start() + append.elapsed());
            }
            Ok(AppendMeasurements { append, tail, catch_up: catch_up? })
        })
    }

    fn producer_load(&self) -> ProducerWorkload<'_> {
        let settings = self.settings;
        let schedule = |appends_per_s| Schedule {
            appends_per_s,
            overdue_append_grace_period: OVERDUE_APPEND_GRACE_PERIOD,
        };
        ProducerWorkload {
            topic: BenchmarkTopic::Written,
            first_partition: 0,
            plan: &self.plan,
            in_flight_max_per_producer: self.in_flight_limit(),
            schedule: self.target_batches_per_s.map(schedule),
            duration: settings.duration,
            on_measurement_start: None,
            on_ack: None,
        }
    }

    /// Returns the maximum number of outstanding appends per producer. An open loop allows as many
    /// as its memory budget permits, so that late acknowledgements do not delay the schedule.
    pub(super) fn in_flight_limit(&self) -> usize {
        let given = usize::from(self.settings.in_flight_per_producer);
        if self.target_batches_per_s.is_none() {
            return given;
        }
        let each = OPEN_LOOP_IN_FLIGHT_BYTES_MAX / usize::from(self.settings.producers);
        (each / self.content.batch_len_max().max(1))
            .clamp(given, OPEN_LOOP_IN_FLIGHT_APPENDS_MAX.max(given))
    }
}
