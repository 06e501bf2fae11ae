//! The `sweep` preset: the same appends and cold polls over a grid of batch sizes, readers and
//! partitions, to reveal sudden drops in performance.

use serde::Serialize;

use super::series::{PhaseThroughput, SeriesRow, legend, only_in_full};
use super::{RunResults, Settings};
use crate::args::{RangeArg, RunArgs};
use crate::report::Detail;
use crate::units::{format_number, format_percent};

const MESSAGE_COUNTS_PER_BATCH: [u32; 3] = [10, 100, 1000];
const READER_COUNTS: [u32; 5] = [1, 4, 16, 64, 256];

/// Returns the settings of every run of the sweep. A dimension that the user sets with a flag is
/// not varied. There are never more readers than partitions.
fn grid_settings(args: &RunArgs, cpus: usize) -> Result<Vec<Settings>, String> {
    let swept = MESSAGE_COUNTS_PER_BATCH.map(|messages| RangeArg(messages..messages + 1)).to_vec();
    let batches = args.batch_messages.clone().map_or(swept, |given| vec![given]);
    let mut shapes = READER_COUNTS
        .map(|count| {
            let partitions = args.partitions.unwrap_or(count);
            (partitions, args.consumers.unwrap_or(count).min(partitions))
        })
        .to_vec();
    shapes.dedup();
    let mut grid = Vec::new();
    for batch in batches {
        for &(partitions, readers) in &shapes {
            let point = RunArgs {
                batch_messages: Some(batch.clone()),
                partitions: Some(partitions),
                consumers: Some(readers),
                rounds: args.rounds.or(Some(1)),
                ..args.clone()
            };
            grid.push(point.settings(cpus)?);
        }
    }
    Ok(grid)
}

/// The result of one run of the sweep. Unmeasured values are NaN.
#[derive(Serialize)]
pub(crate) struct SweepPoint {
    batch_messages: u32,
    partitions: u32,
    readers: u32,
    append: PhaseThroughput,
    poll: PhaseThroughput,
    read_amplification: f64,
    /// The number of times that the journal wrapped around in the append phase; None without a
    /// journal.
    #[serde(skip_serializing_if = "Option::is_none")]
    journal_laps: Option<f64>,
}

impl SeriesRow for SweepPoint {
    fn settings_of_all_runs(args: &RunArgs, cpus: usize) -> Result<Vec<Settings>, String> {
        grid_settings(args, cpus)
    }

    fn heading(first: &Settings, detail: Detail) -> String {
        format!(
            "runtime {}{}, shards {}; {}\n\
             batch partitions readers  append MB/s  of raw{}  poll MB/s  of raw  read per byte",
            first.runtime,
            first.journal_heading_suffix(),
            first.shards,
            legend(detail),
            only_in_full(detail, "  burst MB/s  of raw"),
        )
    }

    fn line(&self, detail: Detail) -> String {
        let columns = |speed: &PhaseThroughput, width: usize| {
            format!("{:>width$} {:>7}", format_number(speed.mb_per_s), format_percent(speed.share))
        };
        let laps = self.journal_laps.map(|laps| format!("  {} journal laps", format_number(laps)));
        format!(
            "{:5} {:10} {:7}{}{}{}{:>15}{}",
            self.batch_messages,
            self.partitions,
            self.readers,
            columns(&self.append, 13),
            only_in_full(detail, &columns(&self.append.burst(), 12)),
            columns(&self.poll, 11),
            format_number(self.read_amplification),
            only_in_full(detail, &laps.unwrap_or_default()),
        )
    }

    fn new(settings: &Settings, results: &RunResults) -> SweepPoint {
        let amplification =
            results.phase("poll").and_then(|phase| phase.usage().read_amplification(phase.bytes()));
        SweepPoint {
            batch_messages: settings.batch_sizes.messages.start,
            partitions: settings.partitions,
            readers: settings.poll_phase_consumers,
            append: PhaseThroughput::from_results(results, "append"),
            poll: PhaseThroughput::from_results(results, "poll"),
            read_amplification: amplification.unwrap_or(f64::NAN),
            journal_laps: results
                .phase("append")
                .and_then(|phase| Some(phase.journal_usage()?.laps)),
        }
    }
}
