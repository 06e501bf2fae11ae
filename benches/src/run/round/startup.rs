//! Measures the engine's startup time, and checks that acknowledged batches survive a kill.

use std::time::Instant;

use super::{RoundRunner, RoundState, RunResults, none_if_interrupted};
use crate::crash::{self, WriterProcess};
use crate::engine_adapter::EngineOpener;
use crate::phases::phase_stats::PhaseStats;
use crate::run_error::RunError;
use crate::usage::UsageMeter;

impl<O: EngineOpener> RoundRunner<'_, O> {
    /// Measures startup after a clean close, and again after an appending child process was killed.
    pub(super) fn run_startup_phases(
        &self,
        state: &mut RoundState<O::Engine>,
        results: &mut RunResults,
    ) -> Result<(), RunError> {
        self.close_engine(state)?;
        self.measure_startup(state, results, "open_clean", false)?;
        self.close_engine(state)?;
        // Limit the child process to as many batches as this round has already sent. The plan alone
        // is no safe limit: with `--duration` it has enough batches to fill the disk.
        let batches = self.plan.batches_after_warm_up().min(state.sent.total());
        let appender = WriterProcess {
            settings: self.settings,
            data_dir: &state.dir,
            round: state.number,
            batches_to_send: batches,
            // Kill the process while it is still appending.
            kill_after_acks: batches.div_ceil(4),
        };
        let acked = appender.run_and_kill(&state.sent, self.interrupt)?;
        self.measure_startup(state, results, "open_killed", true)?;
        let context = self.round_context(state.number, &self.content);
        let engine = state.engine.as_ref().expect("opened before");
        let found =
            crash::verify_recovered_data(engine, context, &acked, self.settings.partitions)?;
        state.sent = found.batch_counts;
        Ok(())
    }

    fn measure_startup(
        &self,
        state: &mut RoundState<O::Engine>,
        results: &mut RunResults,
        name: &str,
        after_kill: bool,
    ) -> Result<(), RunError> {
        self.work_dir.settle()?;
        let meter = UsageMeter::start(self.work_dir.path());
        let start = Instant::now();
        state.engine = Some(self.open_engine(&state.dir, after_kill)?);
        let mut stats = PhaseStats::new(start);
        let opened_at = Instant::now();
        let used = meter.stop();
        let bytes = used.process_read_bytes.unwrap_or(0);
        stats.record_phase_as_one_operation(bytes, opened_at);
        self.work_dir.settle()?;
        let bytes = bytes.max(4096);
        let shape = self.settings.baseline_shape;
        let baseline_ms = self.baseline.write_once(bytes, shape).and_then(|_| {
            let read = self.baseline.read_once(bytes, shape)?;
            Ok(read.elapsed.as_secs_f64() * 1e3)
        });
        self.record_phase(results, name, (stats, used), none_if_interrupted(baseline_ms)?);
        Ok(())
    }
}
