//! Arguments of `ls`.

use std::path::PathBuf;

use clap::Args;

use crate::commands::topic_args::TopicArgs;

/// List segments with their offsets, times, sizes, counts and index state. Reads only headers.
///
/// A segment is sealed if its partition has a later one, and active otherwise. An asterisk marks a
/// segment that a process has locked. A row in state "journal" sums up the batches of the partition
/// above it that are only in a journal. A "pending" index is normal: the engine writes the index of
/// the active segment later.
///
/// Example: corelog-dump ls /var/lib/corelog
#[derive(Debug, Args)]
pub(crate) struct LsArgs {
    /// Data directories, topics, partitions or .log files.
    #[arg(required = true, value_name = "PATH")]
    pub(crate) paths: Vec<PathBuf>,
    #[command(flatten)]
    pub(crate) topics: TopicArgs,
    /// Print one JSON document instead of a table.
    #[arg(long)]
    pub(crate) json: bool,
}
