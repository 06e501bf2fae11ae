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
/// MSG BYTES are the stored messages with their headers. PREALLOC is the rest of the file: zeros
/// that are reserved for further messages. If the file is damaged, that column shows where.
///
/// Example: corelog-dump ls --summary /var/lib/corelog
#[derive(Debug, Args)]
pub(crate) struct LsArgs {
    /// Data directories, topics, partitions or .log files.
    #[arg(required = true, value_name = "PATH")]
    pub(crate) paths: Vec<PathBuf>,
    #[command(flatten)]
    pub(crate) topics: TopicArgs,
    /// Print one row per topic instead of one per segment, largest on disk first, and the total.
    ///
    /// PARTS and SEGS count partitions and segments. ON DISK is the space of all files in the
    /// topic's partitions. JOURNALED is the part of MSG BYTES that is only in a journal. EVICTED
    /// bytes are only in the bucket, and count in no other column. A column of zeros is omitted.
    /// --wide prints exact numbers and paths. With --json, the summary follows the segments.
    #[arg(long)]
    pub(crate) summary: bool,
    /// Print one JSON document instead of a table.
    #[arg(long)]
    pub(crate) json: bool,
}
