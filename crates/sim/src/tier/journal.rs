//! A node's journal, and where its batches are.

use std::path::{Path, PathBuf};

use corelog_format::journal_file_name;
use corelog_io::sim::Event;

use super::ledger::NodeLedger;
use crate::feature_setup::BacklogState;

pub(super) fn path(ledger: &NodeLedger) -> PathBuf {
    Path::new("/").join(journal_file_name(ledger.number as u32))
}

/// Where the journaled batches are after `event`.
pub(super) fn backlog_after(
    backlog: BacklogState,
    ledger: &NodeLedger,
    event: &Event,
) -> BacklogState {
    backlog.after(event, &path(ledger), ledger.segment_at(&event.path).is_some())
}
