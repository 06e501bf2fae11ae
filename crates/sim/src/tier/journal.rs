//! A node's journal, and where its batches are.

use std::path::{Path, PathBuf};

use corelog_format::journal_file_name;
use corelog_io::sim::Event;

use super::ledger::Ledger;
use crate::features::Backlog;

pub(super) fn path(ledger: &Ledger) -> PathBuf {
    Path::new("/").join(journal_file_name(ledger.number as u32))
}

/// Where the journaled batches are after `event`.
pub(super) fn backlog_after(backlog: Backlog, ledger: &Ledger, event: &Event) -> Backlog {
    backlog.after(event, &path(ledger), ledger.segment_at(&event.path).is_some())
}
