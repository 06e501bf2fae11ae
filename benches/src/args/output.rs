//! The flags that select additional output formats for a run's results.

use std::path::PathBuf;

use clap::Args;

/// Output files other than `--json`.
#[derive(Debug, Clone, Default, Args)]
pub(crate) struct OutputArgs {
    /// Write the latency histograms to FILE, as an HdrHistogram log (V2)
    #[arg(long, value_name = "FILE", help_heading = "Results")]
    pub(crate) hdr: Option<PathBuf>,

    /// Write the time series to FILE, as CSV
    #[arg(long, value_name = "FILE", help_heading = "Results")]
    pub(crate) csv: Option<PathBuf>,

    /// Write a self-contained HTML report to FILE
    #[arg(long, value_name = "FILE", help_heading = "Results")]
    pub(crate) html: Option<PathBuf>,
}
