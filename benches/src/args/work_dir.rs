//! The flags that select the working directory and the destination of the results.

use std::path::PathBuf;

use clap::Args;

/// The working directory and output options that `run`, `ceiling` and `crash` share.
#[derive(Debug, Clone, Args)]
pub(crate) struct WorkDirArgs {
    /// Working directory: new, empty, or left by an earlier run [default: a temporary directory in
    /// the current one]
    #[arg(long, value_name = "DIR")]
    pub(crate) dir: Option<PathBuf>,

    /// Keep the data files after the run
    #[arg(long)]
    pub(crate) keep: bool,

    /// Print only errors and ineffective options
    #[arg(short, long)]
    pub(crate) quiet: bool,

    /// Write the results as JSON to FILE; - prints JSON instead of the text report
    #[arg(long, value_name = "FILE")]
    pub(crate) json: Option<PathBuf>,
}
