//! Arguments of `diff`.

use std::path::PathBuf;

use clap::Args;

/// Compare two segments, partitions or data directories. Exits with 1 if the logs differ.
///
/// Segments and partitions are compared byte by byte up to the first difference. Segment boundaries
/// and zeros after the last batch are ignored.
///
/// Data directories, streams and topics are compared partition by partition, including journals.
/// The output lists the offsets that differ or are on one side only. Settings, users, consumer
/// offsets and messages that either side has only in its bucket are not compared.
///
/// After retention or new appends, a log differs from its backup. Use --shared to check only that
/// the messages which both still have are the same. The broker may keep running. A partition that
/// was purged, or whose id now belongs to another topic, is listed as not compared.
///
/// Example: corelog-dump diff /var/lib/corelog /srv/corelog/monday
#[derive(Debug, Args)]
pub(crate) struct DiffArgs {
    /// A segment file, or a partition, topic, stream or data directory.
    #[arg(value_name = "A")]
    pub(crate) a: PathBuf,
    /// What to compare it with.
    #[arg(value_name = "B")]
    pub(crate) b: PathBuf,
    /// Do not count offsets as a difference if they are before the start or after the end of the
    /// other log, or if their partition was created, purged or deleted. They are still listed.
    #[arg(long)]
    pub(crate) shared: bool,
    /// Print one JSON document instead of text.
    #[arg(long)]
    pub(crate) json: bool,
}
