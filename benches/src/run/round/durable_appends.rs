//! The durable append phases, with one or many producers. Their baseline is raw synced writes.

use std::time::Duration;

use super::{RoundRunner, RoundState, RunResults, none_if_interrupted};
use crate::engine_adapter::EngineOpener;
use crate::phases::durable_producers;
use crate::phases::plan::AppendPlan;
use crate::raw_io::paired_runs::run_baseline_and_engine;
use crate::raw_io::{BLOCK_BYTES, Layout, Many, RawIoError};
use crate::run::DEFAULT_DURABLE_PHASE_TIME;
use crate::run_error::RunError;

/// The time limit per round for the single producer's durable appends, and for their baseline.
const SINGLE_PRODUCER_TIME_LIMIT: Duration = Duration::from_secs(1);

impl<O: EngineOpener> RoundRunner<'_, O> {
    pub(super) fn run_durable_single_producer_phase(
        &self,
        state: &mut RoundState<O::Engine>,
        results: &mut RunResults,
    ) -> Result<(), RunError> {
        let samples = self.settings.durable_append_samples;
        let context = self.round_context(state.number, &self.durable_phase_content);
        let number = state.number;
        let engine = self.ensure_engine_open(state)?;
        let (synced, durable) = run_baseline_and_engine(
            self.work_dir,
            number,
            || none_if_interrupted(self.baseline.synced_once(samples, SINGLE_PRODUCER_TIME_LIMIT)),
            || {
                self.measure_usage(Some(engine), |start_accounting| {
                    durable_producers::run_single_producer(
                        engine,
                        context,
                        samples,
                        SINGLE_PRODUCER_TIME_LIMIT,
                        start_accounting,
                    )
                })
            },
        )?;
        let ((stats, sent), used) = durable;
        durable_producers::read_back_and_verify(engine, context, 0, &sent)?;
        let baseline_p50_us = synced.as_ref().map(|synced| synced.best().1.percentile_us(50.0));
        self.record_phase(results, "durable", (stats, used), baseline_p50_us);
        results.synced_write_latencies.merge(&synced.unwrap_or_default());
        Ok(())
    }

    pub(super) fn run_durable_shared_partition_phase(
        &self,
        state: &mut RoundState<O::Engine>,
        results: &mut RunResults,
    ) -> Result<(), RunError> {
        let plan =
            AppendPlan::new(self.settings.durable_phase_producers, 1, 1).without_batch_limit();
        self.run_durable_producers(state, results, "durable_shared", 1, &plan)
    }

    pub(super) fn run_durable_separate_partitions_phase(
        &self,
        state: &mut RoundState<O::Engine>,
        results: &mut RunResults,
    ) -> Result<(), RunError> {
        let producers = self.settings.durable_phase_producers;
        let plan = AppendPlan::new(producers, u32::from(producers), 1).without_batch_limit();
        let first = self.settings.first_partition_of_durable_spread_phase();
        self.run_durable_producers(state, results, "durable_spread", first, &plan)
    }

    /// Runs many producers on the partitions from `first_partition` onwards.
    fn run_durable_producers(
        &self,
        state: &mut RoundState<O::Engine>,
        results: &mut RunResults,
        name: &str,
        first_partition: u32,
        plan: &AppendPlan,
    ) -> Result<(), RunError> {
        let context = self.round_context(state.number, &self.durable_phase_content);
        let number = state.number;
        let engine = self.ensure_engine_open(state)?;
        let whole = self.settings.durable_phase_time.unwrap_or(DEFAULT_DURABLE_PHASE_TIME);
        let raw_baseline = || none_if_interrupted(self.fastest_raw_durable_appends_per_s(whole));
        let (baseline_rate, ((stats, sent), used)) =
            run_baseline_and_engine(self.work_dir, number, raw_baseline, || {
                self.measure_usage(Some(engine), |start_accounting| {
                    durable_producers::run_concurrent_producers(
                        engine,
                        context,
                        first_partition,
                        plan,
                        whole,
                        start_accounting,
                    )
                })
            })?;
        durable_producers::read_back_and_verify(engine, context, first_partition, &sent)?;
        self.record_phase(results, name, (stats, used), baseline_rate);
        Ok(())
    }

    /// Tries one synced write for all producers, and one for each, to one file or to a file each.
    fn fastest_raw_durable_appends_per_s(&self, total_time: Duration) -> Result<f64, RawIoError> {
        let depth = usize::from(self.settings.durable_phase_producers);
        let append_bytes = self.durable_phase_content.batch_len_max();
        let method = self.baseline.sync_methods()[0];
        let time = total_time / 3;
        let mut fastest = self.baseline.group_commit(depth, append_bytes, time)?;
        for layout in [Layout::Files, Layout::Regions] {
            let many = Many { layout, method, block: BLOCK_BYTES, depth };
            fastest = fastest.max(self.baseline.synced_many(many, time)?.per_s);
        }
        Ok(fastest)
    }
}
