//! The path of a node's journal, and the tracking of its backlog.

use std::path::{Path, PathBuf};

use corelog_format::journal_file_name;
use corelog_io::sim::Event;

use super::expected_state::ExpectedNodeState;
use crate::journal_tier_setup::BacklogState;

pub(super) fn path(node_state: &ExpectedNodeState) -> PathBuf {
    Path::new("/").join(journal_file_name(node_state.node_number as u32))
}

/// Returns the state of the journal's backlog after the disk operation `event`.
pub(super) fn backlog_after(
    backlog: BacklogState,
    node_state: &ExpectedNodeState,
    event: &Event,
) -> BacklogState {
    backlog.after_disk_event(
        event,
        &path(node_state),
        node_state.segment_offset_from_path(&event.path).is_some(),
    )
}
