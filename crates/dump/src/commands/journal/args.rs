//! Arguments of `journal`.

use std::path::PathBuf;

use clap::{ArgGroup, Args};

use crate::output::rows::PayloadEncoding;

/// List and verify the records in journals, and compare them with their partitions' segments.
///
/// The verdict is clean, torn_tail (an interrupted write, as left by a crash) or corrupt (damage in
/// what was synced, or a missing journal). A batch that is only in the journal reaches its segment
/// when the engine drains it, closes or next starts. To filter or export such batches, pass their
/// partition to show or extract.
///
/// Example: corelog-dump journal --records /var/lib/corelog
#[derive(Debug, Args)]
#[command(group = ArgGroup::new("rows").multiple(true))]
pub(crate) struct JournalArgs {
    /// Data directories, journal directories, journal files (plain or gzip), or - for standard
    /// input.
    #[arg(required = true, value_name = "PATH")]
    pub(crate) paths: Vec<PathBuf>,
    /// Also list every record.
    #[arg(long, conflicts_with = "messages")]
    pub(crate) records: bool,
    /// Print the messages of all intact records instead, partition by partition.
    #[arg(long, group = "rows")]
    messages: bool,
    /// List only the partition with this incarnation. The verdict still covers the whole journal.
    #[arg(long, value_name = "N")]
    pub(crate) incarnation: Option<u64>,
    /// Print payloads as text, hex, base64 or none. Implies --messages.
    #[arg(
        long,
        value_enum,
        value_name = "AS",
        hide_possible_values = true,
        group = "rows",
        conflicts_with = "records"
    )]
    pub(crate) payload: Option<PayloadEncoding>,
    /// Print one JSON document instead of text.
    #[arg(long, conflicts_with = "ndjson")]
    pub(crate) json: bool,
    /// Print one JSON object per message instead of text.
    #[arg(long, requires = "rows")]
    pub(crate) ndjson: bool,
}

impl JournalArgs {
    pub(crate) fn prints_messages(&self) -> bool {
        self.messages || self.payload.is_some()
    }
}
