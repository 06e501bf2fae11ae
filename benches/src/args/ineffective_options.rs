//! Detects options that have no effect in combination with the other options.
//!
//! Released command lines must keep working, so such an option causes a warning and not an error.
//! A command with such options has a table that lists all of its options, so a new option must be classified.

use corelog_cli::ignored_options::{GivenOptions, Rule};

use super::{MicroBenchCompareArgs, RawIoBaselineArgs, RunArgs};
use crate::raw_io::sweep::measurement_bytes;
use crate::run::Settings;
use crate::run::preset::RoundStep;

/// Returns a rule for options that never cause a warning: they always take effect or are rejected.
const fn always_effective(options: &str) -> Rule<'_> {
    (options, false, "")
}

const COMMON_OPTIONS: Rule<'_> = always_effective("dir keep quiet json");

const APPEND_PHASE_OPTIONS: &str = "partitions batch-messages message-size ack producers in-flight \
                                    segment-size retention-* verify total consumers tail catch-up \
                                    ceiling-*";

/// The options on the command line.
#[derive(Debug)]
pub(crate) struct ExplicitOptions<'a>(pub(crate) GivenOptions<'a>);

impl ExplicitOptions<'_> {
    /// Returns the warnings for the `run` command. `runs` holds the settings of each run that the
    /// command performs, and `is_quiet` is true if it prints no text report.
    pub(crate) fn run_warnings(
        &self,
        args: &RunArgs,
        runs: &[Settings],
        is_quiet: bool,
    ) -> Vec<String> {
        let any = |holds: &dyn Fn(&Settings) -> bool| runs.iter().any(holds);
        let exceeds_partitions = |count| any(&|run| count > Some(run.partitions));
        let run = &runs[0];
        let no_append = "no effect, because this preset has no append phase; use another preset";
        let idle = "each partition is read by one consumer, so the others are idle; raise \
                    --partitions";
        self.warnings(&[
            COMMON_OPTIONS,
            always_effective("runtime shards seed journal* hdr csv html rounds duration rate"),
(APPEND_PHASE_OPTIONS, !run.has_step(RoundStep::Append), no_append),
            (
                "durable-samples",
                !run.has_step(RoundStep::DurableSingleProducer) && run.durable_append_samples > 0,
                "no effect, because this preset has no durable phase; use standard or fsync",
            ),
            (
                "durable-producers durable-time",
                !run.has_step(RoundStep::DurableSharedPartition),
                "no effect without concurrent durable appends; use the fsync preset",
            ),
            (
                "consumers",
                !run.has_step(RoundStep::Poll),
                "no effect, because this preset has no poll phase; use another preset",
            ),
            ("consumers", exceeds_partitions(args.consumers), idle),
            ("tail", exceeds_partitions(args.tail), idle),
            ("catch-up", exceeds_partitions(args.catch_up), idle),
            (
                "in-flight",
                run.rate.is_some(),
                "with --rate, the schedule decides how many appends are in flight, and this can \
                 only raise their limit; omit --rate for a closed loop",
            ),
            (
                "retention-size retention-time",
                run.has_step(RoundStep::Startup),
                "no effect, because this preset verifies that all data survives; use another preset",
            ),
            (
                "retention-size",
                runs.iter().all(run_seals_no_segment),
                "no effect, because no partition fills a segment in a round; lower \
                 --segment-size or raise --total",
            ),
            (
                "percentiles",
                args.preset.has_multiple_runs(),
                "no effect, because this preset reports no latencies; use another preset",
            ),
            (
                "percentiles",
                is_quiet,
                "no effect without the text report; use --hdr to get any percentile from a file",
            ),
            ("verbose", is_quiet, "no effect without the text report; the JSON is always complete"),
        ])
    }

    pub(crate) fn raw_io_baseline_warnings(&self, args: &RawIoBaselineArgs) -> Vec<String> {
        let total = args.total.0;
        self.warnings(&[
            COMMON_OPTIONS,
            always_effective("blocks depths rings rounds synced-samples synced-time"),
            (
                "total",
                args.block_and_depth_combinations()
                    .into_iter()
                    .all(|shape| measurement_bytes(shape, total) < total),
                "not reached, because a measurement ends after 16,384 requests per ring; raise \
                 --blocks or --rounds",
            ),
        ])
    }

    pub(crate) fn micro_bench_compare_warnings(&self, args: &MicroBenchCompareArgs) -> Vec<String> {
        let is_invalid = args.least.is_nan() || args.least < 0.0;
        let least = ("least", is_invalid, "no effect; use a percentage of at least 0");
        self.warnings(&[always_effective("confidence json"), least])
    }

    /// Returns one warning per rule that applies to an option on the command line. Each option
    /// appears in at most one warning.
    fn warnings(&self, rules: &[Rule<'_>]) -> Vec<String> {
        let ignored = self.0.ignored(rules);
        ignored.iter().map(|(flags, why)| format!("{}: {why}", flags.join(", "))).collect()
    }
}

/// Whether even the busiest partition stays within its first segment, which retention by size
/// never deletes.
fn run_seals_no_segment(run: &Settings) -> bool {
    let is_even = u32::from(run.producers) <= run.partitions;
    let shares = u64::from(run.rounds) * if is_even { u64::from(run.partitions) } else { 1 };
    let segment = run.log.segment_bytes.unwrap_or(corelog::TopicConfig::default().segment_bytes);
    run.duration.is_none() && run.log.message_expiry.is_none() && run.total_bytes / shares < segment
}
