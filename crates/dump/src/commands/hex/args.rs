//! Arguments of `hex`.

use std::path::PathBuf;

use clap::{ArgGroup, Args};

use crate::scan::offset_parsing;

/// Print an annotated hex dump of a batch and mark invalid fields.
///
/// Select a message with --offset, or the batch that contains a file position with --at. The batch
/// header and the selected frame are shown in full; other frames are summarised unless they are
/// invalid. A damaged batch is shown as far as it can be parsed. For an .index file or a manifest,
/// --at shows the record at that position.
///
/// Example: corelog-dump hex --offset 1207 streams/0/topics/0/partitions/0
#[derive(Debug, Args)]
#[command(group = ArgGroup::new("place").args(["offset", "at"]).required(true))]
pub(crate) struct HexArgs {
    /// A segment file, or a partition directory with --offset.
    #[arg(required = true, value_name = "FILE")]
    pub(crate) path: PathBuf,
    /// Show the message with this offset.
    #[arg(long, value_name = "N", value_parser = offset_parsing::parse_offset)]
    pub(crate) offset: Option<u64>,
    /// Show the batch or record that contains this byte position (256 or 0x100).
    #[arg(long, value_name = "POS", value_parser = offset_parsing::parse_position)]
    pub(crate) at: Option<u64>,
    /// Show every frame and complete payloads.
    #[arg(long)]
    pub(crate) all: bool,
    /// Print one JSON document instead of text.
    #[arg(long)]
    pub(crate) json: bool,
}
