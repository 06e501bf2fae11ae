//! What the presets that consist of several runs have in common.

use std::fmt::Display;

use serde::Serialize;

use super::{RunResults, Settings};
use crate::args::RunArgs;
use crate::results::Phase;
use crate::stats::fraction_of_baseline;

/// Explains the columns of appends, above the table.
pub(super) const LEGEND: &str = "append includes the final sync, and burst does not";

/// The result of one run of a series: a line of its table, and an element of its JSON.
pub(crate) trait SeriesRow: Display + Serialize {
    /// The settings of every run, on a machine with `cpus` CPUs. Never empty.
    fn run_settings(args: &RunArgs, cpus: usize) -> Result<Vec<Settings>, String>;

    /// The text above the table.
    fn heading(first: &Settings) -> String;

    fn new(settings: &Settings, outcome: &RunResults) -> Self;
}

/// A phase's throughput and that of the raw I/O baseline. What was not measured is NaN.
#[derive(Clone, Serialize)]
pub(super) struct PhaseThroughput {
    pub(super) mb_per_s: f64,
    pub(super) ceiling_mb_per_s: f64,
    /// The quotient of the two, which the table shows.
    pub(super) share: f64,
    /// The median of the rounds' ratios.
    of_ceiling: f64,
    /// The same figures including the final sync. Only appends have them.
    #[serde(skip_serializing_if = "Option::is_none")]
    with_sync: Option<Box<PhaseThroughput>>,
}

impl PhaseThroughput {
    pub(super) fn from_results(outcome: &RunResults, phase: &str) -> PhaseThroughput {
        let [mb_per_s, ceiling_mb_per_s, of_ceiling] =
            [Phase::engine_median, Phase::baseline_median, Phase::ratio]
                .map(|value| outcome.phase(phase).and_then(value).unwrap_or(f64::NAN));
        let synced = outcome.phase(phase).and_then(Phase::synced_throughput);
        let with_sync = synced
            .map(|it| Box::new(PhaseThroughput::new(it.mb_per_s, it.ceiling_mb_per_s, it.ratio)));
        PhaseThroughput {
            with_sync,
            ..PhaseThroughput::new(mb_per_s, ceiling_mb_per_s, of_ceiling)
        }
    }

    fn new(mb_per_s: f64, ceiling_mb_per_s: f64, of_ceiling: f64) -> PhaseThroughput {
        let share = fraction_of_baseline(mb_per_s, ceiling_mb_per_s, false);
        PhaseThroughput { mb_per_s, ceiling_mb_per_s, share, of_ceiling, with_sync: None }
    }

    /// The figures including the final sync.
    pub(super) fn including_final_sync(&self) -> PhaseThroughput {
        self.with_sync.as_deref().cloned().unwrap_or(PhaseThroughput::new(
            f64::NAN,
            f64::NAN,
            f64::NAN,
        ))
    }
}
