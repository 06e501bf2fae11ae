//! The `scale` preset: appends and cold polls with 1, 2, 4 ... shards and the same load per shard.

use serde::Serialize;

use super::series::{PhaseThroughput, SeriesRow, legend, only_in_full};
use super::{RunResults, Settings};
use crate::args::RunArgs;
use crate::report::Detail;
use crate::units::{format_number, format_percent};

const DEFAULT_ROUNDS_MAX: u32 = 3;
/// The largest shard count that the engine supports.
const SHARDS_MAX: u16 = 1024;
const PRODUCERS_PER_SHARD: u16 = 2;

/// The result for one shard count. Unmeasured values are NaN.
#[derive(Serialize)]
pub(crate) struct ShardCountResult {
    shards: u16,
    partitions: u32,
    producers: u16,
    total_bytes: u64,
    append: ShardedThroughput,
    poll: ShardedThroughput,
}

/// A phase's throughput, and that of the raw I/O baseline with one ring per shard.
#[derive(Serialize)]
struct ShardedThroughput {
    #[serde(flatten)]
    total: PhaseThroughput,
    mb_per_s_per_shard: f64,
}

/// Returns the powers of two below `max`, followed by `max`.
fn shard_counts_to_measure(max: u16) -> impl Iterator<Item = u16> {
    (0..u16::BITS).map(|shift| 1 << shift).take_while(move |count| *count < max).chain([max])
}

impl SeriesRow for ShardCountResult {
    /// The numbers of partitions, clients and bytes grow with the shard count, unless a flag fixes
    /// them.
    fn settings_of_all_runs(args: &RunArgs, cpus: usize) -> Result<Vec<Settings>, String> {
        let per_shard = args.preset.workload();
        let run = |shards: u16| {
            let scaled = RunArgs {
                shards: Some(shards),
                partitions: args.partitions.or(Some(per_shard.partitions * u32::from(shards))),
                producers: args.producers.or(Some(PRODUCERS_PER_SHARD.saturating_mul(shards))),
                ..args.clone()
            };
            // `rounds` and `total_bytes` are set on the settings and not in `scaled`. There they
            // would count as the user's choice, and `shrink_run_to_fit_disk` would leave the run
            // unchanged.
            let mut settings = scaled.settings(cpus)?;
            settings.rounds = args.rounds.unwrap_or(settings.rounds.min(DEFAULT_ROUNDS_MAX));
            if args.total.is_none() {
                settings.total_bytes *= u64::from(shards);
            }
            Ok(settings)
        };
        shard_counts_to_measure(args.shards.unwrap_or(cpus.min(SHARDS_MAX.into()) as u16))
            .map(run)
            .collect()
    }

    fn heading(first: &Settings, detail: Detail) -> String {
        let raw = only_in_full(detail, "  raw MB/s");
        let columns = |phase| format!("{phase:>8} MB/s  per shard{raw}  of raw");
        format!(
            "runtime {}{}; {}\nshards{}{}{}",
            first.runtime,
            first.journal_heading_suffix(),
            legend(detail),
            columns("append"),
            only_in_full(detail, "  burst MB/s  of raw"),
            columns("poll"),
        )
    }

    fn line(&self, detail: Detail) -> String {
        let columns = |speed: &PhaseThroughput| {
            let per_shard = speed.mb_per_s / f64::from(self.shards);
            let [total, each, raw] =
                [speed.mb_per_s, per_shard, speed.raw_io_mb_per_s].map(format_number);
            let raw = format!("{raw:>10}");
            let share = format_percent(speed.share);
            format!("{total:>13}{each:>11}{} {share:>7}", only_in_full(detail, &raw))
        };
        let burst = self.append.total.burst();
        let burst =
            format!("{:>12} {:>7}", format_number(burst.mb_per_s), format_percent(burst.share));
        format!(
            "{:6}{}{}{}",
            self.shards,
            columns(&self.append.total),
            only_in_full(detail, &burst),
            columns(&self.poll.total),
        )
    }

    fn new(settings: &Settings, results: &RunResults) -> ShardCountResult {
        let Settings { shards, partitions, producers, total_bytes, .. } = *settings;
        let throughput = |name| {
            let total = PhaseThroughput::from_results(results, name);
            ShardedThroughput { mb_per_s_per_shard: total.mb_per_s / f64::from(shards), total }
        };
        let append = throughput("append");
        let poll = throughput("poll");
        ShardCountResult { shards, partitions, producers, total_bytes, append, poll }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_measured_shard_counts_double_until_they_reach_the_cpu_count() {
        assert!(shard_counts_to_measure(1).eq([1]));
        assert!(shard_counts_to_measure(8).eq([1, 2, 4, 8]));
        assert!(shard_counts_to_measure(24).eq([1, 2, 4, 8, 16, 24]));
    }
}
