//! What consumers and consumer groups have stored: one offset each, of the last message they are
//! done with.
//!
//! Offsets live in memory and follow to their file in groups, at once where somebody waits and
//! within a second otherwise: one task stores, what comes meanwhile goes with the next time. Every
//! store is durable when it has returned.
//!
//! An offset is never above the log's end. At an opening one that is, since a crash took what it
//! was stored for, is put down to the last message, durably, before anything is appended:
//! otherwise new messages would get offsets that count as consumed. Where the stored offsets cannot
//! be read at an opening, appends are refused until they are (`unread`).

mod error;
mod file;
mod reread;
mod store;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use corelog_format::{ConsumerKind, OffsetEntry};
use corelog_io::IoError;

use crate::consumer_key::ConsumerKey;
use crate::signal::{Promise, Signal};

pub use error::OffsetError;
pub(crate) use file::{CONSUMERS_FILE, CONSUMERS_PARTIAL, CONSUMERS_TEMPORARY, REFERENCE_DIR};
pub(crate) use file::{LoadedOffsets, OffsetFileListing, OffsetsFile, load};
use reread::OffsetsReadFailure;
pub(crate) use reread::RereadsOffsets;
pub(crate) use store::{OffsetsOwner, StoresOffsets};

/// The stored offsets of one partition.
pub(crate) struct ConsumerOffsets {
    state: RefCell<OffsetsState>,
    /// Raised when somebody waits for the next store.
    store_requested: Rc<Signal>,
    /// Raised when no task stores any more.
    writer_finished: Rc<Signal>,
}

#[derive(Default)]
struct OffsetsState {
    offsets: BTreeMap<ConsumerKey, u64>,
    /// The task that stores borrows it, through [`store::Storing`].
    file: OffsetsFile,
    /// Why stored offsets cannot be used: nobody knows them.
    read_failure: Option<OffsetsReadFailure>,
    /// Where the log ended when it was opened: what is above was stored for messages that are gone.
    initial_log_end: u64,
    groups: KnownGroups,
    /// [`CONSUMERS_PARTIAL`] exists.
    is_marked_partial: bool,
    /// Number of the last change, and of the last one that is durable.
    last_change: u64,
    last_durable_change: u64,
    /// Number of the last change that the file has, durably or not.
    last_written_change: u64,
    /// The lowest offset that a crash leaves; `None` where it leaves none.
    lowest_durable_offset: Option<u64>,
    waiters: Vec<(u64, Promise<Result<(), OffsetError>>)>,
    /// A task stores, or waits for its time.
    has_writer: bool,
    is_closed: bool,
}

impl ConsumerOffsets {
    /// Takes what startup has found for a log whose messages end at `end`. Also returns whether that must be
    /// stored before the log is used.
    pub(crate) fn new(
        loaded: LoadedOffsets,
        file: OffsetsFile,
        listed: OffsetFileListing,
        initial_log_end: u64,
    ) -> (Self, bool) {
        // The lowest durable offset is unknown so far.
        let mut state = OffsetsState {
            file,
            initial_log_end,
            lowest_durable_offset: Some(0),
            ..OffsetsState::default()
        };
        state.is_marked_partial = listed.has_partial_marker;
        let must_store = state.apply_loaded(loaded) == Some(true);
        let state = RefCell::new(state);
        (
            ConsumerOffsets {
                state,
                store_requested: Rc::default(),
                writer_finished: Rc::default(),
            },
            must_store,
        )
    }

    /// The lowest offset that is in force: what lies above it must not be deleted. 0 where nobody
    /// knows.
    pub(crate) fn lowest_offset(&self) -> Option<u64> {
        let state = self.state.borrow();
        match state.read_failure {
            Some(_) => Some(0),
            None => state.offsets.values().copied().min(),
        }
    }

    /// The stored offsets, in the order of their file.
    pub(crate) fn entries(&self) -> Vec<OffsetEntry> {
        let entry = |(ConsumerKey { kind, id }, offset)| OffsetEntry { kind, id, offset };
        self.all().into_iter().map(entry).collect()
    }

    /// Every consumer and group with its stored offset.
    pub(crate) fn all(&self) -> Vec<(ConsumerKey, u64)> {
        self.state.borrow().offsets.iter().map(|(key, offset)| (*key, *offset)).collect()
    }

    pub(crate) fn group_ids(&self) -> Vec<u32> {
        let keys = self.all().into_iter().map(|(key, _)| key);
        keys.filter(|key| key.kind == ConsumerKind::ConsumerGroup).map(|key| key.id).collect()
    }

    /// The lowest offset that is in force now, or would be again after a crash.
    pub(crate) fn lowest_current_or_durable_offset(&self) -> Option<u64> {
        let stored = self.state.borrow().lowest_durable_offset;
        [self.lowest_offset(), stored].into_iter().flatten().min()
    }

    pub(crate) fn get(&self, key: ConsumerKey) -> Result<Option<u64>, Arc<IoError>> {
        self.read_error().map_or_else(|| Ok(self.state.borrow().offsets.get(&key).copied()), Err)
    }
}

/// What a partition knows of its topic's consumer groups, whose ids are never used again.
#[derive(Default)]
struct KnownGroups {
    /// `None` until they are told.
    existing_ids: Option<Arc<[u32]>>,
    /// A group with this id or a higher one may be there, without having been heard of so far.
    next_id: u32,
}

impl KnownGroups {
    fn is_deleted(&self, id: u32) -> bool {
        id < self.next_id && self.existing_ids.as_ref().is_none_or(|alive| !alive.contains(&id))
    }
}

impl OffsetsState {
    /// True if every change is durable.
    fn is_durable(&self) -> bool {
        self.last_change == self.last_durable_change
    }

    fn check_usable(&self) -> Result<(), OffsetError> {
        if self.is_closed {
            return Err(OffsetError::Closed);
        }
        match &self.read_failure {
            Some(unread) => Err(OffsetError::Unreadable(Arc::clone(&unread.error))),
            None => Ok(()),
        }
    }

    /// Takes what was found, none of it above the end; says whether it has to be stored before
    /// anything is appended, or `None` where nobody knows what there is.
    fn apply_loaded(&mut self, loaded: LoadedOffsets) -> Option<bool> {
        // What a killed process has stored last may not be durable yet.
        let settled = !matches!(loaded, LoadedOffsets::Stored(_));
        let is_retryable = !matches!(loaded, LoadedOffsets::NewerFormat(_));
        let (entries, mut must_store) = match loaded {
            LoadedOffsets::Absent => {
                self.lowest_durable_offset = None;
                (Vec::new(), false)
            }
            LoadedOffsets::Stored(entries) => (entries, false),
            LoadedOffsets::Imported(entries) => (entries, true),
            LoadedOffsets::Unreadable(error) | LoadedOffsets::NewerFormat(error) => {
                self.read_failure =
                    Some(OffsetsReadFailure { error: Arc::new(error), is_retryable });
                return None;
            }
        };
        self.offsets.clear();
        for OffsetEntry { kind, id, offset } in entries {
            // In an empty log there is nothing that could have been consumed.
            if let Some(last) = self.initial_log_end.checked_sub(1) {
                self.offsets.insert(ConsumerKey { kind, id }, offset.min(last));
            }
            must_store |= offset >= self.initial_log_end;
        }
        self.last_change = self.last_durable_change + u64::from(must_store || !settled);
        self.last_written_change =
            if must_store { self.last_durable_change } else { self.last_change };
        Some(must_store)
    }

    /// Forgets what groups have stored that are gone; true where there was something.
    fn remove_deleted_groups(&mut self) -> bool {
        let Some(alive) = self.groups.existing_ids.clone() else { return false };
        let before = self.offsets.len();
        self.offsets.retain(|key, _| key.kind == ConsumerKind::Consumer || alive.contains(&key.id));
        let is_changed = self.offsets.len() < before;
        self.last_change += u64::from(is_changed);
        is_changed
    }
}

impl ConsumerOffsets {
    /// What `who` has stored, unless the offsets are unknown or closed.
    pub(crate) fn offset(&self, key: ConsumerKey) -> Result<Option<u64>, OffsetError> {
        let state = self.state.borrow();
        state.check_usable()?;
        Ok(state.offsets.get(&key).copied())
    }

    /// Forgets what `who` has stored, and returns the number of the change.
    pub(crate) fn remove(&self, key: ConsumerKey) -> Result<u64, OffsetError> {
        let mut state = self.state.borrow_mut();
        state.check_usable()?;
        state.offsets.remove(&key).ok_or(OffsetError::NothingStored)?;
        state.last_change += 1;
        Ok(state.last_change)
    }

    /// Forgets the offsets of groups that are not `alive`. True if there were any.
    pub(crate) fn retain_groups(&self, alive: &Arc<[u32]>, next_id: u32) -> bool {
        let mut state = self.state.borrow_mut();
        state.groups = KnownGroups { existing_ids: Some(Arc::clone(alive)), next_id };
        // Offsets that are not read yet are filtered when they are.
        state.check_usable().is_ok() && state.remove_deleted_groups()
    }
}
