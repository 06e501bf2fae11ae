//! Writes changed offsets to their file, in groups, from one task at a time.

use std::rc::Rc;
use std::time::Duration;

use corelog_format::ConsumerKind;
use corelog_io::{Clock, IoError, Platform};

use super::{Consumers, OffsetError, Table};
use crate::batch::Ack;
use crate::canary::{self, Canary};
use crate::consumer_key::ConsumerKey;
use crate::dir::PartitionDir;
use crate::signal::{Promise, first_of};

/// A stored offset that nobody waits for is durable within this time.
const STORE_WITHIN: Duration = Duration::from_secs(1);

/// What stored offsets need of their partition.
pub(crate) trait Owner: Sized + 'static {
    type Platform: Platform;

    fn consumers(&self) -> &Consumers;
    /// The offset at which polls end.
    fn end_offset(&self) -> u64;
    /// True if every offset is durable before it is acknowledged.
    fn has_durable_offsets(&self) -> bool;
    /// Runs a task whose panic poisons the partition.
    fn spawn_guarded(self: &Rc<Self>, task: impl Future<Output = ()> + 'static);
    /// Reports whether the stored offsets are unreadable.
    fn set_unread(&self, is_unread: bool);
    fn dir(&self) -> &PartitionDir<Self::Platform>;
}

/// Changes offsets and writes them to their file, on behalf of an [`Owner`].
pub(crate) trait StoresOffsets: Owner {
    /// As a poll with auto-commit does: never goes back, and nobody waits.
    fn commit_offset(self: &Rc<Self>, who: ConsumerKey, offset: u64) {
        let before = self.consumers().get(who);
        if before.is_ok_and(|before| before.is_none_or(|before| before < offset)) {
            // Too many consumers, or a log that closes: the next poll begins there again.
            if self.put_offset(who, offset).is_ok() {
                self.store_offsets_soon();
            }
        }
    }

    /// The number of the change.
    fn put_offset(&self, who: ConsumerKey, offset: u64) -> Result<u64, OffsetError> {
        let end = self.end_offset();
        let max = self.dir().shared.limits().consumers;
        let mut state = self.consumers().state.borrow_mut();
        state.check()?;
        if offset >= end {
            return Err(OffsetError::OutOfRange { offset, last: end.checked_sub(1) });
        }
        let (key, count) = (who.sort(), state.offsets.len());
        if !state.offsets.contains_key(&key) {
            if who.kind == ConsumerKind::ConsumerGroup && state.groups.is_gone(who.id) {
                return Err(OffsetError::GroupIsGone { id: who.id });
            }
            if count >= max {
                return Err(OffsetError::TooMany { max });
            }
        }
        state.offsets.insert(key, (who.kind, offset));
        state.changed += 1;
        Ok(state.changed)
    }

    /// The answer to a change, when `ack` is reached.
    fn answer_offset(
        self: &Rc<Self>,
        changed: Result<u64, OffsetError>,
        ack: Ack,
    ) -> impl Future<Output = Result<(), OffsetError>> + use<Self> {
        let always_durable = self.has_durable_offsets();
        let waits = match changed {
            Err(error) => Err(error),
            Ok(_) if ack == Ack::Appended && !always_durable || canary::is(Canary::EarlyOffset) => {
                self.store_offsets_soon();
                Ok(None)
            }
            Ok(change) => {
                let (promise, done) = Promise::new();
                self.consumers().state.borrow_mut().waiting.push((change, promise));
                self.store_offsets_soon();
                self.consumers().hurry.raise();
                Ok(Some(done))
            }
        };
        async move {
            match waits? {
                None => Ok(()),
                Some(done) => done.await.unwrap_or(Err(OffsetError::Closed)),
            }
        }
    }

    /// Sees that a task stores what has changed.
    fn store_offsets_soon(self: &Rc<Self>) {
        {
            let mut state = self.consumers().state.borrow_mut();
            if state.storing || state.changed == state.stored || state.ended {
                return;
            }
            state.storing = true;
        }
        let storing = Storing { inner: Rc::clone(self), table: None };
        self.spawn_guarded(async move {
            let mut storing = storing;
            let inner = Rc::clone(&storing.inner);
            loop {
                let hurry = inner.consumers().hurry.wait();
                if inner.consumers().state.borrow().waiting.is_empty() {
                    let sleep = inner.dir().shared.platform().clock().sleep(STORE_WITHIN);
                    first_of(sleep, hurry).await;
                }
                // After a failure it is tried again in its time.
                let _ = storing.store().await;
                let state = inner.consumers().state.borrow();
                if state.ended || state.changed == state.stored {
                    break;
                }
            }
        });
    }

    /// Stores what an opening has found to need it.
    async fn store_offsets_now(self: &Rc<Self>) -> Result<(), IoError> {
        self.consumers().state.borrow_mut().storing = true;
        let mut storing = Storing { inner: Rc::clone(self), table: None };
        storing.store().await
    }

    /// Ends when what is in force now is durable, or cannot be made so now.
    async fn offsets_stored(self: &Rc<Self>) {
        let done = {
            let mut state = self.consumers().state.borrow_mut();
            if state.check().is_err() || state.changed == state.stored {
                return;
            }
            let (promise, done) = Promise::new();
            let change = state.changed;
            state.waiting.push((change, promise));
            done
        };
        self.store_offsets_soon();
        self.consumers().hurry.raise();
        let _ = done.await;
    }

    /// Replaces the file if it is damaged or missing, unless it is being written. True if it did.
    async fn scrub_offsets(self: &Rc<Self>) -> Result<bool, IoError> {
        self.offsets_stored().await;
        let state = &self.consumers().state;
        let (stored, must_exist) = (state.borrow().stored, !state.borrow().offsets.is_empty());
        let disk = self.dir().shared.platform().disk();
        let is_damaged = super::file::is_damaged(disk, &self.dir().place.dir, must_exist).await?;
        {
            let mut state = state.borrow_mut();
            if !is_damaged || state.check().is_err() || state.changed != stored {
                return Ok(false);
            }
            state.table.iter_mut().for_each(Table::abandon_file);
            state.changed += 1;
        }
        self.offsets_stored().await;
        Ok(state.borrow().stored > stored)
    }

    /// The partition closes: takes no more changes, and stores what is not stored.
    async fn close_offsets(self: &Rc<Self>) -> Result<(), IoError> {
        self.consumers().state.borrow_mut().ended = true;
        loop {
            let idle = self.consumers().idle.wait();
            if !self.consumers().state.borrow().storing {
                break;
            }
            self.consumers().hurry.raise();
            idle.await;
        }
        let is_stored = {
            let state = self.consumers().state.borrow();
            state.changed == state.stored || state.unread.is_some()
        };
        if is_stored { Ok(()) } else { self.store_offsets_now().await }
    }
}

impl<O: Owner> StoresOffsets for O {}

/// The one who stores. Dropped, by a panic too, it lets the next one, and whoever waits for it is
/// not left waiting.
pub(super) struct Storing<O: Owner> {
    pub(super) inner: Rc<O>,
    pub(super) table: Option<Table>,
}

impl<O: Owner> Storing<O> {
    /// Stores all offsets as they are now, durably, and answers who waited for it.
    pub(super) async fn store(&mut self) -> Result<(), IoError> {
        let (change, in_file, entries) = {
            let mut state = self.inner.consumers().state.borrow_mut();
            self.table = state.table.take().or(self.table.take());
            (state.changed, state.in_file, state.entries())
        };
        let table = self.table.as_mut().expect("one task stores at a time");
        let lowest = entries.iter().map(|entry| entry.offset).min();
        let result = match change == in_file {
            true => table.settle(self.inner.dir()).await,
            false => table.store(self.inner.dir(), entries).await,
        };
        let answered: Vec<_> = {
            let mut state = self.inner.consumers().state.borrow_mut();
            match &result {
                Ok(()) => {
                    (state.stored, state.in_file, state.lowest_stored) = (change, change, lowest);
                }
                Err(_) => state.in_file = state.stored,
            }
            state.waiting.extract_if(.., |(waits_for, _)| *waits_for <= change).collect()
        };
        for (_, promise) in answered {
            promise.give(match &result {
                Ok(()) => Ok(()),
                Err(error) => Err(OffsetError::Io(error.duplicate())),
            });
        }
        result
    }
}

impl<O: Owner> Drop for Storing<O> {
    fn drop(&mut self) {
        let consumers = self.inner.consumers();
        let waiting = {
            let mut state = consumers.state.borrow_mut();
            state.storing = false;
            state.table = self.table.take().or(state.table.take());
            // Somebody came while this one ended by a panic: better no answer than none ever.
            if state.changed == state.stored {
                Vec::new()
            } else {
                std::mem::take(&mut state.waiting)
            }
        };
        drop(waiting);
        consumers.idle.raise();
    }
}
