//! Types shared by `scale` and `sweep`, the presets that consist of a series of runs.

use serde::Serialize;

use super::{RunResults, Settings};
use crate::args::RunArgs;
use crate::report::{Detail, MetadataJson};
use crate::results::{PhaseRound, median_over};

/// Returns the note above the table that explains the append columns.
pub(super) fn legend(detail: Detail) -> &'static str {
    match detail {
        Detail::Brief => "append includes the final sync",
        Detail::Full => "append includes the final sync, and burst does not",
    }
}

/// Returns `columns` if the table is shown in full.
pub(super) fn only_in_full(detail: Detail, columns: &str) -> &str {
    if detail == Detail::Full { columns } else { "" }
}

/// The result of one run of a series: a row of the printed table, and an element of the JSON array.
pub(crate) trait SeriesRow: Serialize {
    /// Returns the settings of every run, for a machine with `cpus` CPUs. The list is never empty.
    fn settings_of_all_runs(args: &RunArgs, cpus: usize) -> Result<Vec<Settings>, String>;

    /// The text above the table.
    fn heading(first: &Settings, detail: Detail) -> String;

    /// The row's line in the table.
    fn line(&self, detail: Detail) -> String;

    fn new(settings: &Settings, results: &RunResults) -> Self;
}

/// An element of the JSON array.
#[derive(Serialize)]
pub(crate) struct SeriesPoint<R> {
    #[serde(flatten)]
    pub(crate) row: R,
    #[serde(flatten)]
    pub(crate) metadata: MetadataJson,
}

/// A phase's throughput and that of the raw I/O baseline. Unmeasured values are NaN.
#[derive(Clone, Serialize)]
pub(super) struct PhaseThroughput {
    pub(super) mb_per_s: f64,
    #[serde(rename = "ceiling_mb_per_s")]
    pub(super) raw_io_mb_per_s: f64,
    /// `mb_per_s` divided by `raw_io_mb_per_s`. The table shows this value.
    pub(super) share: f64,
    /// The same metrics without the final sync. Only the append phase has them.
    #[serde(skip_serializing_if = "Option::is_none")]
    burst: Option<Box<PhaseThroughput>>,
}

impl PhaseThroughput {
    pub(super) fn from_results(results: &RunResults, phase: &str) -> PhaseThroughput {
        let rounds = results.phase(phase).map_or(&[][..], |phase| &phase.rounds);
        let burst = median_over(rounds, PhaseRound::burst_mb_per_s).map(|rate| {
            PhaseThroughput::new(Some(rate), median_over(rounds, |it| it.burst_baseline_mb_per_s))
        });
        let rate = median_over(rounds, |it| Some(it.mb_per_s()));
        let raw = median_over(rounds, |it| it.baseline_metric_value);
        PhaseThroughput { burst: burst.map(Box::new), ..PhaseThroughput::new(rate, raw) }
    }

    fn new(engine: Option<f64>, raw: Option<f64>) -> PhaseThroughput {
        let [mb_per_s, raw_io_mb_per_s] = [engine, raw].map(|rate| rate.unwrap_or(f64::NAN));
        PhaseThroughput {
            mb_per_s,
            raw_io_mb_per_s,
            share: mb_per_s / raw_io_mb_per_s,
            burst: None,
        }
    }

    /// Returns the metrics without the final sync, or NaNs if there are none.
    pub(super) fn burst(&self) -> PhaseThroughput {
        self.burst.as_deref().cloned().unwrap_or(PhaseThroughput::new(None, None))
    }
}
