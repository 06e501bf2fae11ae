//! Arguments of `show`, some shared with `follow`.

use std::path::PathBuf;

use clap::Args;

use crate::commands::select_args::SelectArgs;
use crate::commands::topic_args::TopicArgs;
use crate::output::rows::PayloadEncoding;

/// Print the batches or messages in segment files. Everything printed is verified first.
///
/// Offset ranges are looked up in the index. So are time ranges, if the manifest guarantees
/// increasing timestamps. Index entries are checked against the log, so a missing or invalid index
/// is slower but never hides data. Without --messages, a batch is printed if any of its messages is
/// selected. In text, --grep implies --messages, and shows the first match in each payload unless
/// --payload is given.
///
/// A partition in a data directory includes the batches that are only in its journal, labelled
/// "journal".
///
/// Example: corelog-dump show --messages --offset 1200..1300 --payload text streams/0/topics/0/partitions/0
#[derive(Debug, Args)]
pub(crate) struct ShowArgs {
    /// Segment files (plain or gzip), directories that contain them, or - for standard input.
    #[arg(required = true, value_name = "FILE")]
    pub(crate) paths: Vec<PathBuf>,
    #[command(flatten)]
    pub(crate) topics: TopicArgs,
    #[command(flatten)]
    pub(crate) select: SelectArgs,
    /// Print the last N selected messages of all partitions, oldest first. Implies --messages.
    #[arg(long, value_name = "N", conflicts_with = "reverse")]
    pub(crate) tail: Option<u64>,
    #[command(flatten)]
    pub(crate) rows: RowFormatArgs,
    /// Print one JSON document instead of text.
    #[arg(long, conflicts_with = "ndjson")]
    pub(crate) json: bool,
    /// Stop after N lines.
    #[arg(long, value_name = "N")]
    pub(crate) limit: Option<u64>,
    /// Skip the first N lines.
    #[arg(long, value_name = "N", default_value = "0", hide_default_value = true)]
    pub(crate) skip: u64,
    /// Print the newest first, merging partitions by timestamp.
    #[arg(long)]
    pub(crate) reverse: bool,
}

/// What a line looks like.
#[derive(Debug, Args)]
pub(crate) struct RowFormatArgs {
    /// Print one line per message instead of one per batch. Add --payload text for its content.
    #[arg(long)]
    pub(crate) messages: bool,
    /// Print one JSON object per line instead of text.
    #[arg(long)]
    pub(crate) ndjson: bool,
    /// Print payloads as text, hex, base64 or none. Implies --messages.
    #[arg(long, value_enum, value_name = "AS", hide_possible_values = true)]
    pub(crate) payload: Option<PayloadEncoding>,
}
