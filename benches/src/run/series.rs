//! Types shared by `scale` and `sweep`, the presets that consist of a series of runs.

use serde::Serialize;

use super::{RunResults, Settings};
use crate::args::RunArgs;
use crate::report::Detail;
use crate::results::Phase;
use crate::stats::fraction_of_baseline_speed;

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

/// A phase's throughput and that of the raw I/O baseline. Unmeasured values are NaN.
#[derive(Clone, Serialize)]
pub(super) struct PhaseThroughput {
    pub(super) mb_per_s: f64,
    #[serde(rename = "ceiling_mb_per_s")]
    pub(super) raw_io_mb_per_s: f64,
    /// `mb_per_s` divided by `raw_io_mb_per_s`. The table shows this value.
    pub(super) share: f64,
    /// The same metrics including the final sync. Only the append phase has them.
    #[serde(skip_serializing_if = "Option::is_none")]
    with_sync: Option<Box<PhaseThroughput>>,
}

impl PhaseThroughput {
    pub(super) fn from_results(results: &RunResults, phase: &str) -> PhaseThroughput {
        let [mb_per_s, raw_io_mb_per_s] = [Phase::engine_median, Phase::baseline_median]
            .map(|value| results.phase(phase).and_then(value).unwrap_or(f64::NAN));
        let synced = results.phase(phase).and_then(Phase::throughput_with_final_sync);
        let with_sync =
            synced.map(|it| Box::new(PhaseThroughput::new(it.mb_per_s, it.raw_io_mb_per_s)));
        PhaseThroughput { with_sync, ..PhaseThroughput::new(mb_per_s, raw_io_mb_per_s) }
    }

    fn new(mb_per_s: f64, raw_io_mb_per_s: f64) -> PhaseThroughput {
        let share = fraction_of_baseline_speed(mb_per_s, raw_io_mb_per_s, false);
        PhaseThroughput { mb_per_s, raw_io_mb_per_s, share, with_sync: None }
    }

    /// Returns the metrics that include the final sync, or NaNs if there are none.
    pub(super) fn including_final_sync(&self) -> PhaseThroughput {
        self.with_sync.as_deref().cloned().unwrap_or(PhaseThroughput::new(f64::NAN, f64::NAN))
    }
}
