//! The stored offsets of consumers and consumer groups. Each is the offset of the last message that
//! was processed.
//!
//! Offsets are kept in memory and written to their file together: immediately if a request waits
//! for that, and otherwise within a second. One task writes at a time, and changes that arrive
//! meanwhile are part of its next write. Every write is durable when it returns.
//!
//! An offset is never beyond the end of the log. If a crash has lost the messages that an offset
//! refers to, startup durably lowers it to the last message before anything is appended. Otherwise
//! new messages would get offsets that count as consumed. If the offsets cannot be read at startup,
//! appends are refused until a retry succeeds (see `reread`).

mod file;
mod lookup;
mod reread;
mod store;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use corelog_format::{ConsumerKind, OffsetEntry};

use crate::consumer_group::GroupSettings;
use crate::consumer_key::ConsumerKey;
use crate::signal::{Promise, Signal};

pub use crate::offset_error::OffsetError;
pub(crate) use file::{CONSUMERS_FILE, INCOMPLETE_OFFSETS_MARKER};
pub(crate) use file::{
    LoadedOffsets, OffsetFilePresence, OffsetsFileState, OffsetsLoad, load_offsets,
};
use lookup::UndoableCommit;
use reread::OffsetsReadFailure;
pub(crate) use reread::RereadsOffsets;
pub(crate) use store::{PartitionWithOffsets, StoresOffsets};

/// Whether the log may be appended to with the offsets that were just loaded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum OffsetsReadiness {
    Ready,
    /// They were lowered or imported, and must be stored before anything is appended.
    MustStore,
    Unreadable,
}

/// The progress of lowering offsets that are beyond the end of the log.
///
/// A later process cannot tell lowered offsets from durable ones, and after a failed sync no other sync
/// proves anything. So a marker file exists from before their store until it has succeeded. The marker
/// needs no sync: after a power cut, whatever is readable is durable.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Lowering {
    #[default]
    NotNeeded,
    Needed,
    /// The marker exists. Only a new file makes the offsets durable.
    Begun,
}

/// Whether an operation has changed any offset.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum OffsetsChange {
    Changed,
    Unchanged,
}

/// The stored offsets of one partition.
pub(crate) struct ConsumerOffsets {
    state: RefCell<OffsetsState>,
    /// Raised when a request waits for the next write of the offsets.
    store_requested: Rc<Signal>,
    /// Raised when the task that writes the offsets has ended.
    writer_finished: Rc<Signal>,
}

#[derive(Default)]
struct OffsetsState {
    /// An id has either one key without a name, or only keys with names.
    offsets: BTreeMap<ConsumerKey, u64>,
    /// The offsets whose last change was a provisional commit.
    undoable_commits: BTreeMap<ConsumerKey, UndoableCommit>,
    /// The state of the offsets file. [`store::OffsetWriter`] moves it out while it writes, and
    /// puts it back afterwards.
    file: OffsetsFileState,
    /// Set while the stored offsets are unknown, because their file could not be read.
    read_failure: Option<OffsetsReadFailure>,
    /// The end of the log when it was opened. Stored offsets at or above it refer to lost messages.
    log_end_offset_at_open: u64,
    groups: KnownGroups,
    /// Whether the marker file [`INCOMPLETE_OFFSETS_MARKER`] exists.
    has_incomplete_offsets_marker: bool,
    lowering: Lowering,
    /// The sequence numbers of the last change and of the last durable change.
    last_change_sequence: u64,
    last_durable_sequence: u64,
    /// The sequence number of the last change that is in the file, whether or not it is durable.
    last_written_sequence: u64,
    /// The lowest offset that would be recovered after a crash, or `None` if no offset would be.
    lowest_durable_offset: Option<u64>,
    sync_waiters_by_change_sequence: Vec<(u64, Promise<Result<(), OffsetError>>)>,
    /// Whether a task is writing the offsets, or is waiting for its timer to do so.
    has_writer_task: bool,
    is_closed: bool,
}

impl ConsumerOffsets {
    /// Creates the offsets from those loaded at startup, for a log that ends at `initial_log_end`.
    pub(crate) fn new(
        loaded: LoadedOffsets,
        file: OffsetsFileState,
        listed: OffsetFilePresence,
        initial_log_end: u64,
    ) -> (Self, OffsetsReadiness) {
        // The lowest durable offset is not known yet, so assume 0, which protects every message.
        let mut state = OffsetsState {
            file,
            log_end_offset_at_open: initial_log_end,
            lowest_durable_offset: Some(0),
            ..OffsetsState::default()
        };
        state.has_incomplete_offsets_marker = listed.has_incomplete_offsets_marker;
        if listed.has_lowering_marker {
            state.lowering = Lowering::Begun;
        }
        let readiness = state.apply_loaded(loaded);
        let state = RefCell::new(state);
        (
            ConsumerOffsets {
                state,
                store_requested: Rc::default(),
                writer_finished: Rc::default(),
            },
            readiness,
        )
    }

    /// The first offset that some consumer or group of `partition` still needs. Returns 0 while the
    /// offsets are unreadable, and `u64::MAX` if nothing holds retention.
    pub(crate) fn first_needed_offset(&self, partition: u32) -> u64 {
        let state = self.state.borrow();
        if state.read_failure.is_some() {
            return 0;
        }
        let lowest = state.retention_holders(partition).map(|(_, offset)| offset).min();
        lowest.map_or(u64::MAX, offset_after)
    }

    /// The first offset that would be needed after a crash, by the offsets that are durable.
    pub(crate) fn first_needed_offset_after_crash(&self) -> u64 {
        self.state
            .borrow()
            .lowest_durable_offset
            .map_or(u64::MAX, |lowest| lowest.saturating_add(1))
    }

    /// Each consumer and group that holds retention in `partition`, with the last offset that it no
    /// longer needs, if any.
    pub(crate) fn retention_holders(&self, partition: u32) -> Vec<(ConsumerKey, Option<u64>)> {
        self.state.borrow().retention_holders(partition).collect()
    }

    /// The offsets that may outlive this process, in the order of their file. That excludes
    /// unconfirmed commits, because a crash breaks their connections.
    pub(crate) fn entries(&self) -> Vec<OffsetEntry> {
        let entry = |(ConsumerKey { kind, id, name_hash }, offset)| OffsetEntry {
            kind,
            id,
            name_hash,
            offset,
        };
        let state = self.state.borrow();
        let confirmed = state.confirmed_offsets().filter_map(|(key, offset)| Some((key, offset?)));
        confirmed.map(entry).collect()
    }

    /// Every consumer and group with its stored offset.
    pub(crate) fn stored_offsets(&self) -> Vec<(ConsumerKey, u64)> {
        self.state.borrow().offsets.iter().map(|(key, offset)| (*key, *offset)).collect()
    }

    pub(crate) fn group_ids(&self) -> Vec<u32> {
        let keys = self.stored_offsets().into_iter().map(|(key, _)| key);
        keys.filter(|key| key.kind == ConsumerKind::ConsumerGroup).map(|key| key.id).collect()
    }

    /// The name of `key`, if it is a group's.
    pub(crate) fn group_name(&self, key: ConsumerKey) -> Option<Arc<str>> {
        let state = self.state.borrow();
        let group = state.groups.settings.iter().find(|it| ConsumerKey::group(it.id) == key)?;
        Some(Arc::clone(&group.name))
    }

    pub(crate) fn set_group_settings(&self, settings: &Arc<[GroupSettings]>) {
        self.state.borrow_mut().groups.settings = Arc::clone(settings);
    }

    /// Copies the knowledge of the topic's groups from the instance that this one replaces.
    pub(crate) fn inherit_groups(&self, old: &ConsumerOffsets) {
        self.state.borrow_mut().groups = old.state.borrow().groups.clone();
    }
}

/// The offset of the message after `last`, or 0.
pub(crate) fn offset_after(last: Option<u64>) -> u64 {
    last.map_or(0, |last| last.saturating_add(1))
}

/// The consumer groups of the partition's topic, as far as the partition knows them. Group ids are
/// never reused.
#[derive(Clone, Default)]
struct KnownGroups {
    /// The ids of the existing groups; `None` until they are reported to the partition.
    existing_ids: Option<Arc<[u32]>>,
    /// Groups with this id or a higher one may exist without having been reported yet.
    next_id: u32,
    settings: Arc<[GroupSettings]>,
}

impl KnownGroups {
    fn is_deleted(&self, id: u32) -> bool {
        id < self.next_id
            && self.existing_ids.as_ref().is_none_or(|existing_ids| !existing_ids.contains(&id))
    }
}

impl OffsetsState {
    /// True if every change is durable.
    fn is_durable(&self) -> bool {
        self.last_change_sequence == self.last_durable_sequence
    }

    fn check_usable(&self) -> Result<(), OffsetError> {
        if self.is_closed {
            return Err(OffsetError::Closed);
        }
        match &self.read_failure {
            Some(failure) => Err(OffsetError::Unreadable(Arc::clone(&failure.error))),
            None => Ok(()),
        }
    }

    /// Adopts the loaded offsets, lowering any that are beyond the end of the log.
    fn apply_loaded(&mut self, loaded: LoadedOffsets) -> OffsetsReadiness {
        // The last offsets that a killed process wrote may not be durable yet.
        let is_known_durable = !matches!(loaded, LoadedOffsets::Stored(_));
        let is_retryable = !matches!(loaded, LoadedOffsets::NewerFormat(_));
        let mut needs_write = false;
        let (entries, mut must_store) = match loaded {
            LoadedOffsets::Absent => {
                self.lowest_durable_offset = None;
                (Vec::new(), false)
            }
            LoadedOffsets::Stored(entries) => (entries, self.lowering == Lowering::Begun),
            LoadedOffsets::Inherited(entries) => {
                if !self.file.has_unreadable_part {
                    // The file is damaged, so a crash would recover no offset.
                    self.lowest_durable_offset = None;
                }
                needs_write = true;
                (entries, self.lowering == Lowering::Begun)
            }
            LoadedOffsets::ImportedFromIggy(entries) => (entries, true),
            LoadedOffsets::Unreadable(error) | LoadedOffsets::NewerFormat(error) => {
                self.read_failure =
                    Some(OffsetsReadFailure { error: Arc::new(error), is_retryable });
                return OffsetsReadiness::Unreadable;
            }
        };
        self.offsets.clear();
        let mut may_exceed_log_end = self.file.has_unreadable_part;
        for entry in entries {
            // An empty log has no messages that could have been consumed, so its offsets are
            // dropped.
            if let Some(last) = self.log_end_offset_at_open.checked_sub(1) {
                self.offsets.insert(ConsumerKey::from(&entry), entry.offset.min(last));
            }
            may_exceed_log_end |= entry.offset >= self.log_end_offset_at_open;
        }
        if may_exceed_log_end {
            must_store = true;
            self.lowering = self.lowering.max(Lowering::Needed);
        }
        needs_write |= must_store;
        self.last_change_sequence =
            self.last_durable_sequence + u64::from(needs_write || !is_known_durable);
        self.last_written_sequence =
            if needs_write { self.last_durable_sequence } else { self.last_change_sequence };
        if must_store { OffsetsReadiness::MustStore } else { OffsetsReadiness::Ready }
    }

    /// Removes the offsets of deleted groups. Returns whether there were any.
    fn remove_deleted_groups_if_any(&mut self) -> bool {
        let Some(existing_ids) = self.groups.existing_ids.clone() else { return false };
        let before = self.offsets.len();
        self.offsets
            .retain(|key, _| key.kind == ConsumerKind::Consumer || existing_ids.contains(&key.id));
        self.undoable_commits.retain(|key, _| self.offsets.contains_key(key));
        let is_changed = self.offsets.len() < before;
        self.last_change_sequence += u64::from(is_changed);
        is_changed
    }
}

impl ConsumerOffsets {
    /// Fails if the offsets are unreadable or the partition is closed.
    pub(crate) fn check_usable(&self) -> Result<(), OffsetError> {
        self.state.borrow().check_usable()
    }

    /// Removes the stored offset of `key`, and returns the sequence number of the change.
    pub(crate) fn remove(&self, key: ConsumerKey) -> Result<u64, OffsetError> {
        let mut state = self.state.borrow_mut();
        state.check_usable()?;
        let key = state.resolve(key);
        state.undoable_commits.remove(&key);
        state.offsets.remove(&key).ok_or(OffsetError::NothingStored)?;
        state.last_change_sequence += 1;
        Ok(state.last_change_sequence)
    }

    /// Removes the offsets of the groups that are not in `existing_ids`.
    pub(crate) fn retain_groups(&self, existing_ids: &Arc<[u32]>, next_id: u32) -> OffsetsChange {
        let mut state = self.state.borrow_mut();
        state.groups.existing_ids = Some(Arc::clone(existing_ids));
        state.groups.next_id = next_id;
        // If the offsets are unreadable now, they are filtered once they have been read.
        match state.check_usable().is_ok() && state.remove_deleted_groups_if_any() {
            true => OffsetsChange::Changed,
            false => OffsetsChange::Unchanged,
        }
    }
}
