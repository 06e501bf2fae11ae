//! Arguments of `follow`.

use std::path::PathBuf;

use clap::Args;

use crate::commands::follow::StartFrom;
use crate::commands::select_args::SelectArgs;
use crate::commands::show::args::RowFormatArgs;
use crate::commands::topic_args::TopicArgs;

/// Print new batches or messages as they are appended. Ctrl-C exits successfully.
///
/// Every batch is verified before it is printed. Files are read with O_DIRECT and are not locked.
/// Printed data has been written but may not be durable yet. Several partitions are read in turn,
/// and those that are created later are followed from their start. Batches that are read from a
/// journal are labelled "journal". Filters do not move the start: to apply --offset or --time to
/// stored messages, add --from start. The command ends when every existing partition has passed the
/// end of such a range.
///
/// Example: corelog-dump follow --messages --payload text --from 1200 streams/0/topics/0/partitions/0
#[derive(Debug, Args)]
pub(crate) struct FollowArgs {
    /// A partition, topic, stream or data directory.
    #[arg(required = true, value_name = "PATH")]
    pub(crate) path: PathBuf,
    /// Where to start in each partition: start, end or an offset.
    #[arg(long, value_name = "WHERE", default_value = "end", value_parser = StartFrom::parse)]
    pub(crate) from: StartFrom,
    #[command(flatten)]
    pub(crate) topics: TopicArgs,
    #[command(flatten)]
    pub(crate) select: SelectArgs,
    /// Begin with the last N selected messages of all partitions. Implies --messages.
    #[arg(long, value_name = "N", conflicts_with = "from")]
    pub(crate) tail: Option<u64>,
    #[command(flatten)]
    pub(crate) rows: RowFormatArgs,
    /// The same as --ndjson, because the output has no end.
    #[arg(long)]
    pub(crate) json: bool,
    /// Stop after N lines.
    #[arg(long, value_name = "N")]
    pub(crate) limit: Option<u64>,
}
