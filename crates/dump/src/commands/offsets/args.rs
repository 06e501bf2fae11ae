//! Arguments of `offsets`.

use std::path::PathBuf;

use clap::Args;

use crate::commands::topic_args::TopicArgs;

/// Print the stored offsets of consumers and consumer groups, with their lag.
///
/// STORED is the last offset that was consumed, and NEXT the one that the next appended message
/// gets. LAG counts the retained offsets between them, including those in a journal or a bucket. A
/// running broker may have newer offsets in memory.
///
/// A group is listed with every partition of its topic. Where it has stored nothing, all retained
/// messages count as its lag. A consumer is listed only where it has stored an offset. Its name is
/// stored as a hash, which is its id; pass --consumer NAME to find it.
///
/// Example: corelog-dump offsets --topic orders --group billing /var/lib/corelog
#[derive(Debug, Args)]
pub(crate) struct OffsetsArgs {
    /// Data directories, topics or partitions.
    #[arg(required = true, value_name = "PATH")]
    pub(crate) paths: Vec<PathBuf>,
    #[command(flatten)]
    pub(crate) topics: TopicArgs,
    /// Select the consumer with this name or id.
    #[arg(long, value_name = "NAME|ID")]
    pub(crate) consumer: Option<String>,
    /// Select consumer groups with this name or id.
    #[arg(long, value_name = "NAME|ID")]
    pub(crate) group: Option<String>,
    /// Print one JSON document instead of a table.
    #[arg(long)]
    pub(crate) json: bool,
}
