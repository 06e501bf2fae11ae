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
mod store;
mod unread;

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
pub(crate) use file::{Found, Listed, Table, load};
pub(crate) use store::{Owner, StoresOffsets};
pub(crate) use unread::RereadsOffsets;
use unread::Unread;

/// The stored offsets of one partition.
pub(crate) struct Consumers {
    state: RefCell<State>,
    /// Raised when somebody waits for the next store.
    hurry: Rc<Signal>,
    /// Raised when no task stores any more.
    idle: Rc<Signal>,
}

#[derive(Default)]
struct State {
    offsets: BTreeMap<ConsumerKey, u64>,
    /// The task that stores borrows it, through [`store::Storing`].
    table: Table,
    /// Why stored offsets cannot be used: nobody knows them.
    unread: Option<Unread>,
    /// Where the log ended when it was opened: what is above was stored for messages that are gone.
    end: u64,
    groups: Groups,
    /// [`CONSUMERS_PARTIAL`] exists.
    is_marked_partial: bool,
    /// Number of the last change, and of the last one that is durable.
    changed: u64,
    stored: u64,
    /// Number of the last change that the file has, durably or not.
    in_file: u64,
    /// The lowest offset that a crash leaves; `None` where it leaves none.
    lowest_stored: Option<u64>,
    waiting: Vec<(u64, Promise<Result<(), OffsetError>>)>,
    /// A task stores, or waits for its time.
    storing: bool,
    ended: bool,
}

impl Consumers {
    /// Takes what startup has found for a log whose messages end at `end`. Also returns whether that must be
    /// stored before the log is used.
    pub(crate) fn new(found: Found, table: Table, listed: Listed, end: u64) -> (Self, bool) {
        // The lowest durable offset is unknown so far.
        let mut state = State { table, end, lowest_stored: Some(0), ..State::default() };
        state.is_marked_partial = listed.partial;
        let must = state.take_over(found) == Some(true);
        let state = RefCell::new(state);
        (Consumers { state, hurry: Rc::default(), idle: Rc::default() }, must)
    }

    /// The lowest offset that is in force: what lies above it must not be deleted. 0 where nobody
    /// knows.
    pub(crate) fn lowest(&self) -> Option<u64> {
        let state = self.state.borrow();
        match state.unread {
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
        self.state.borrow().offsets.iter().map(|(who, offset)| (*who, *offset)).collect()
    }

    pub(crate) fn group_ids(&self) -> Vec<u32> {
        let keys = self.all().into_iter().map(|(who, _)| who);
        keys.filter(|who| who.kind == ConsumerKind::ConsumerGroup).map(|who| who.id).collect()
    }

    /// The lowest offset that is in force now, or would be again after a crash.
    pub(crate) fn lowest_for_good(&self) -> Option<u64> {
        let stored = self.state.borrow().lowest_stored;
        [self.lowest(), stored].into_iter().flatten().min()
    }

    pub(crate) fn get(&self, who: ConsumerKey) -> Result<Option<u64>, Arc<IoError>> {
        self.unread().map_or_else(|| Ok(self.state.borrow().offsets.get(&who).copied()), Err)
    }
}

/// What a partition knows of its topic's consumer groups, whose ids are never used again.
#[derive(Default)]
struct Groups {
    /// `None` until they are told.
    alive: Option<Arc<[u32]>>,
    /// A group with this id or a higher one may be there, without having been heard of so far.
    next: u32,
}

impl Groups {
    fn is_gone(&self, id: u32) -> bool {
        id < self.next && self.alive.as_ref().is_none_or(|alive| !alive.contains(&id))
    }
}

impl State {
    /// True if every change is durable.
    fn is_stored(&self) -> bool {
        self.changed == self.stored
    }

    fn check(&self) -> Result<(), OffsetError> {
        if self.ended {
            return Err(OffsetError::Closed);
        }
        match &self.unread {
            Some(unread) => Err(OffsetError::Unreadable(Arc::clone(&unread.why))),
            None => Ok(()),
        }
    }

    /// Takes what was found, none of it above the end; says whether it has to be stored before
    /// anything is appended, or `None` where nobody knows what there is.
    fn take_over(&mut self, found: Found) -> Option<bool> {
        // What a killed process has stored last may not be durable yet.
        let settled = !matches!(found, Found::Stored(_));
        let again = !matches!(found, Found::Newer(_));
        let (entries, mut must) = match found {
            Found::Nothing => {
                self.lowest_stored = None;
                (Vec::new(), false)
            }
            Found::Stored(entries) => (entries, false),
            Found::Adopted(entries) => (entries, true),
            Found::Unread(error) | Found::Newer(error) => {
                self.unread = Some(Unread { why: Arc::new(error), again });
                return None;
            }
        };
        self.offsets.clear();
        for OffsetEntry { kind, id, offset } in entries {
            // In an empty log there is nothing that could have been consumed.
            if let Some(last) = self.end.checked_sub(1) {
                self.offsets.insert(ConsumerKey { kind, id }, offset.min(last));
            }
            must |= offset >= self.end;
        }
        self.changed = self.stored + u64::from(must || !settled);
        self.in_file = if must { self.stored } else { self.changed };
        Some(must)
    }

    /// Forgets what groups have stored that are gone; true where there was something.
    fn drop_groups(&mut self) -> bool {
        let Some(alive) = self.groups.alive.clone() else { return false };
        let before = self.offsets.len();
        self.offsets.retain(|who, _| who.kind == ConsumerKind::Consumer || alive.contains(&who.id));
        let is_changed = self.offsets.len() < before;
        self.changed += u64::from(is_changed);
        is_changed
    }
}

impl Consumers {
    /// What `who` has stored, unless the offsets are unknown or closed.
    pub(crate) fn offset(&self, who: ConsumerKey) -> Result<Option<u64>, OffsetError> {
        let state = self.state.borrow();
        state.check()?;
        Ok(state.offsets.get(&who).copied())
    }

    /// Forgets what `who` has stored, and returns the number of the change.
    pub(crate) fn remove(&self, who: ConsumerKey) -> Result<u64, OffsetError> {
        let mut state = self.state.borrow_mut();
        state.check()?;
        state.offsets.remove(&who).ok_or(OffsetError::NothingStored)?;
        state.changed += 1;
        Ok(state.changed)
    }

    /// Forgets the offsets of groups that are not `alive`. True if there were any.
    pub(crate) fn keep_groups(&self, alive: &Arc<[u32]>, next: u32) -> bool {
        let mut state = self.state.borrow_mut();
        state.groups = Groups { alive: Some(Arc::clone(alive)), next };
        // Offsets that are not read yet are filtered when they are.
        state.check().is_ok() && state.drop_groups()
    }
}
