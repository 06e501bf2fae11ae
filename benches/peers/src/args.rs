//! The command line.

use std::path::PathBuf;

use clap::{Args, Parser, Subcommand};

use crate::jobs::JobsArgs;
use crate::logs::LogKind;
use crate::workload::{WorkloadClass, WorkloadSize};

/// Compare Corelog with other embedded logs, using the same data and durability guarantee
#[derive(Debug, Parser)]
#[command(max_term_width = 100)]
pub(crate) struct Cli {
    #[command(subcommand)]
    pub(crate) command: Command,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Run the benchmark and print one Markdown table per class
    Run(RunArgs),
    /// Measure whole jobs on the handles and on SQLite, and print a Markdown table
    Jobs(JobsArgs),
    /// Measure one log once in a separate process and print JSON
    #[command(hide = true)]
    Child(ChildArgs),
}

#[derive(Debug, Clone, Args)]
pub(crate) struct RunArgs {
    /// New or empty directory on the disk to measure; its contents are removed afterwards
    #[arg(long, value_name = "DIR")]
    pub(crate) dir: PathBuf,

    /// Classes to run [default: durable-spread with --partitions, else all the others]
    #[arg(long = "class", value_name = "CLASS", value_delimiter = ',')]
    pub(crate) classes: Vec<WorkloadClass>,

    /// Logs to measure [default: all]
    #[arg(long = "log", value_name = "LOG", value_delimiter = ',')]
    pub(crate) logs: Vec<LogKind>,

    /// Number of rounds; each measures every log in rotating order, and results are medians
    #[arg(long, value_name = "N", default_value_t = 5)]
    pub(crate) rounds: u32,

    #[command(flatten)]
    pub(crate) size: WorkloadSize,

    /// Write the results of all rounds to FILE as JSON
    #[arg(long, value_name = "FILE")]
    pub(crate) json: Option<PathBuf>,
}

#[derive(Debug, Clone, Args)]
pub(crate) struct ChildArgs {
    #[arg(long)]
    pub(crate) log: LogKind,
    #[arg(long)]
    pub(crate) class: WorkloadClass,
    #[arg(long)]
    pub(crate) dir: PathBuf,
    #[command(flatten)]
    pub(crate) size: WorkloadSize,
    /// Skip reading back, so that system call counts cover only the appends
    #[arg(long)]
    pub(crate) append_only: bool,
}
