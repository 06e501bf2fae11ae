//! Arguments of `stats`.

use std::path::PathBuf;

use clap::Args;

use crate::commands::select_args::SelectArgs;
use crate::commands::topic_args::TopicArgs;

/// Chart batch and message sizes, time between batches, producer-to-server delay and throughput.
///
/// A message's delay is its server timestamp minus its origin timestamp. Negative delays, caused by
/// clock skew, are counted separately. A message without an origin timestamp has no delay.
/// Percentiles are accurate to within 12.5%.
///
/// Example: corelog-dump stats --time -1h.. --svg ~/hour.svg streams/0/topics/0
#[derive(Debug, Args)]
pub(crate) struct StatsArgs {
    /// Data directories, topics, partitions or .log files.
    #[arg(required = true, value_name = "PATH")]
    pub(crate) paths: Vec<PathBuf>,
    #[command(flatten)]
    pub(crate) topics: TopicArgs,
    #[command(flatten)]
    pub(crate) select: SelectArgs,
    /// Write the charts to this SVG file, which must not exist. With -, print only the SVG.
    #[arg(long, value_name = "FILE")]
    pub(crate) svg: Option<PathBuf>,
    /// Print one JSON document instead of charts.
    #[arg(long)]
    pub(crate) json: bool,
}
