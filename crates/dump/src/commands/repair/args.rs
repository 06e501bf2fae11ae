//! Arguments of `repair` and `index`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

/// Print a repair plan for damaged partitions or files, and carry it out with --apply.
///
/// Truncates torn tails, saves the readable batches around damage as separate segments and rebuilds
/// unusable indexes. The original file is always saved in the partition's quarantine directory
/// first. Exits with 3 if an engine has the data directory or a segment open, if the directory is
/// an incomplete backup, or if a single file is given whose directory also has a manifest or other
/// segments. Without --apply, exits with 1 if a repair is needed and 0 if not.
///
/// Example: corelog-dump repair /var/lib/corelog/streams/0/topics/1/partitions/2
#[derive(Debug, Args)]
pub(crate) struct RepairArgs {
    /// Data directories, topics, partitions, or .log files that make up a complete log.
    #[arg(required = true, value_name = "PATH")]
    pub(crate) paths: Vec<PathBuf>,
    /// Modify the files instead of only printing the plan.
    #[arg(long)]
    pub(crate) apply: bool,
    /// Print one JSON document instead of text.
    #[arg(long)]
    pub(crate) json: bool,
    /// Give up damaged messages even if tiered storage has uploaded them. Without this, such a
    /// partition is left for the broker to repair, and the exit code is 1.
    #[arg(long)]
    pub(crate) ignore_bucket: bool,
}

/// Check, rebuild or print segment indexes.
///
/// Example: corelog-dump index check /var/lib/corelog
#[derive(Debug, Args)]
pub(crate) struct IndexArgs {
    #[command(subcommand)]
    pub(crate) command: IndexCommand,
}

/// What to do with indexes.
#[derive(Debug, Subcommand)]
pub(crate) enum IndexCommand {
    /// Check each index against its log. Exits with 1 if any is missing, stale or invalid.
    ///
    /// A "pending" index is normal: the engine writes the index of the active segment later.
    ///
    /// Example: corelog-dump index check --json /var/lib/corelog
    Check(IndexCheckArgs),
    /// List missing, stale or invalid indexes, and rebuild them with --apply.
    ///
    /// With --apply, pending indexes are written too.
    ///
    /// Example: corelog-dump index rebuild --apply /var/lib/corelog/streams/0/topics/1/partitions/2
    Rebuild(IndexRebuildArgs),
    /// Print each index entry (position, offset and time) without validating it.
    ///
    /// Example: corelog-dump index show /var/lib/corelog/streams/0/topics/1/partitions/2
    Show(IndexShowArgs),
}

/// `index show`.
#[derive(Debug, Args)]
pub(crate) struct IndexShowArgs {
    /// Data directories, topics, partitions, .log or .index files, or - for standard input.
    #[arg(required = true, value_name = "PATH")]
    pub(crate) paths: Vec<PathBuf>,
    /// Print one JSON object per line instead of text.
    #[arg(long)]
    pub(crate) ndjson: bool,
    /// Print one JSON document instead of text.
    #[arg(long, conflicts_with = "ndjson")]
    pub(crate) json: bool,
}

/// `index check`.
#[derive(Debug, Args)]
pub(crate) struct IndexCheckArgs {
    /// Data directories, topics, partitions or .log files.
    #[arg(required = true, value_name = "PATH")]
    pub(crate) paths: Vec<PathBuf>,
    /// Print one JSON document instead of text.
    #[arg(long)]
    pub(crate) json: bool,
}

/// `index rebuild`.
#[derive(Debug, Args)]
pub(crate) struct IndexRebuildArgs {
    /// Data directories, topics, partitions or .log files.
    #[arg(required = true, value_name = "PATH")]
    pub(crate) paths: Vec<PathBuf>,
    /// Modify the files instead of only printing the plan.
    #[arg(long)]
    pub(crate) apply: bool,
    /// Print one JSON document instead of text.
    #[arg(long)]
    pub(crate) json: bool,
}
