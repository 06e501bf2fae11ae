//! The flags of `verify`.

use std::path::PathBuf;

use clap::Args;

#[derive(Debug, Clone, Args)]
pub(crate) struct VerifyArgs {
    /// The --dir of `run --keep` or `crash --keep`
    #[arg(value_name = "DIR")]
    pub(crate) dir: PathBuf,

    /// Print only errors and ineffective options
    #[arg(short, long)]
    pub(crate) quiet: bool,

    /// Write the results as JSON to FILE; - prints JSON instead of the text report
    #[arg(long, value_name = "FILE")]
    pub(crate) json: Option<PathBuf>,
}
