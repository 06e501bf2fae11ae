//! Arguments of `diff`.

use std::path::PathBuf;

use clap::Args;

/// Compare two segments or partitions byte by byte and report the first difference.
///
/// A partition is compared as the concatenation of its segments, so segment boundaries do not
/// matter. Zeros after the last batch are ignored. Exits with 1 if the logs differ.
///
/// Example: corelog-dump diff a/streams/0/topics/0/partitions/0 b/streams/0/topics/0/partitions/0
#[derive(Debug, Args)]
pub(crate) struct DiffArgs {
    /// A segment file or partition directory.
    #[arg(value_name = "A")]
    pub(crate) a: PathBuf,
    /// The segment file or partition directory to compare it with.
    #[arg(value_name = "B")]
    pub(crate) b: PathBuf,
    /// Print one JSON document instead of text.
    #[arg(long)]
    pub(crate) json: bool,
}
