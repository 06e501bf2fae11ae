//! Writes changed offsets to their file, in groups, from one task at a time.

use std::rc::Rc;
use std::time::Duration;

use corelog_format::{ConsumerKind, OffsetEntry, OffsetTable};
use corelog_io::{Clock, IoError, Platform};

use super::{CONSUMERS_PARTIAL, Consumers, OffsetError, State, Table};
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
    /// Reports that offsets which were unreadable have turned out to be damaged.
    fn set_lost(&self);
    /// True while lost offsets have yet to be restored from the bucket.
    fn awaits_offsets(&self) -> bool;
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

    /// Requests a store even if no offset has changed, so that it removes [`CONSUMERS_PARTIAL`].
    fn offsets_restored(self: &Rc<Self>) {
        self.consumers().state.borrow_mut().changed += 1;
        self.store_offsets_soon();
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
        if !state.offsets.contains_key(&who) {
            if who.kind == ConsumerKind::ConsumerGroup && state.groups.is_gone(who.id) {
                return Err(OffsetError::GroupIsGone { id: who.id });
            }
            if state.offsets.len() >= max {
                return Err(OffsetError::TooMany { max });
            }
        }
        state.offsets.insert(who, offset);
        state.changed += 1;
        Ok(state.changed)
    }

    /// The answer to a change, when `ack` is reached.
    fn answer_offset(
        self: &Rc<Self>,
        changed: Result<u64, OffsetError>,
        ack: Ack,
    ) -> impl Future<Output = Result<(), OffsetError>> + use<Self> {
        let is_durable = ack > Ack::Appended || self.has_durable_offsets();
        let waits = changed.map(|change| {
            self.store_offsets_soon();
            (is_durable && !canary::is(Canary::EarlyOffset))
                .then(|| self.consumers().stored(change))
        });
        async move {
            match waits? {
                None => Ok(()),
                Some(done) => done.await.unwrap_or(Err(OffsetError::Closed)),
            }
        }
    }

    /// Sees that a task stores what has changed.
    fn store_offsets_soon(self: &Rc<Self>) {
        let state = self.consumers().state.borrow();
        if state.storing || state.is_stored() || state.ended {
            return;
        }
        drop(state);
        let mut storing = Storing::begin(self);
        self.spawn_guarded(async move {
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
                if state.ended || state.is_stored() {
                    break;
                }
            }
        });
    }

    /// Stores what an opening has found to need it.
    async fn store_offsets_now(self: &Rc<Self>) -> Result<(), IoError> {
        Storing::begin(self).store().await
    }

    /// Ends when what is in force now is durable, or cannot be made so now.
    async fn offsets_stored(self: &Rc<Self>) {
        let state = &self.consumers().state;
        if state.borrow().check().is_ok() && !state.borrow().is_stored() {
            let change = state.borrow().changed;
            self.store_offsets_soon();
            self.consumers().stored(change).await;
        }
    }

    /// Replaces the file if it is damaged or missing, unless it is being written. True if it did.
    async fn scrub_offsets(self: &Rc<Self>) -> Result<bool, IoError> {
        self.offsets_stored().await;
        let state = &self.consumers().state;
        let (stored, must_exist) = (state.borrow().stored, !state.borrow().offsets.is_empty());
        let disk = self.dir().shared.platform().disk();
        let bytes = super::file::read_own(disk, &self.dir().place.dir, false).await?;
        let is_damaged = bytes.map_or(must_exist, |bytes| !OffsetTable::is_sound(&bytes));
        {
            let mut state = state.borrow_mut();
            if !is_damaged || state.check().is_err() || state.changed != stored {
                return Ok(false);
            }
            state.table.abandon_file();
            state.changed += 1;
        }
        self.offsets_stored().await;
        Ok(state.borrow().stored > stored)
    }

    /// The partition closes: takes no more changes, and stores what is not stored.
    async fn close_offsets(self: &Rc<Self>) -> Result<(), IoError> {
        let Consumers { state, hurry, idle } = self.consumers();
        state.borrow_mut().ended = true;
        while state.borrow().storing {
            let idle = idle.wait();
            hurry.raise();
            idle.await;
        }
        let is_stored = state.borrow().is_stored() || state.borrow().unread.is_some();
        if is_stored { Ok(()) } else { self.store_offsets_now().await }
    }
}

impl<O: Owner> StoresOffsets for O {}

impl Consumers {
    /// Requests an immediate store. The future ends when `change` is durable, or the attempt has failed.
    fn stored(&self, change: u64) -> impl Future<Output = Option<Result<(), OffsetError>>> + use<> {
        let (promise, done) = Promise::new();
        self.state.borrow_mut().waiting.push((change, promise));
        self.hurry.raise();
        done
    }
}

/// The one who stores. Dropped, by a panic too, it lets the next one, and whoever waits for it is
/// not left waiting.
pub(super) struct Storing<O: Owner> {
    inner: Rc<O>,
    pub(super) table: Table,
}

impl<O: Owner> Storing<O> {
    pub(super) fn begin(owner: &Rc<O>) -> Self {
        let mut state = owner.consumers().state.borrow_mut();
        state.storing = true;
        Storing { inner: Rc::clone(owner), table: std::mem::take(&mut state.table) }
    }

    /// Writes `entries`. A new file removes the evidence that offsets were lost, so a marker replaces that
    /// evidence until the file is complete again.
    async fn write(&mut self, entries: Vec<OffsetEntry>) -> Result<(), IoError> {
        let (dir, state) = (self.inner.dir(), &self.inner.consumers().state);
        let (is_partial, is_marked) =
            (self.inner.awaits_offsets(), state.borrow().is_marked_partial);
        if is_partial && !is_marked {
            Box::pin(dir.record(CONSUMERS_PARTIAL)).await?;
            state.borrow_mut().is_marked_partial = true;
        }
        self.table.store(dir, entries).await?;
        if is_marked && !is_partial {
            dir.remove(CONSUMERS_PARTIAL).await?;
            dir.sync().await?;
            state.borrow_mut().is_marked_partial = false;
        }
        Ok(())
    }

    /// Stores all current offsets durably, and responds to the requests that wait for that.
    pub(super) async fn store(&mut self) -> Result<(), IoError> {
        let inner = Rc::clone(&self.inner);
        let (state, entries) = (&inner.consumers().state, inner.consumers().entries());
        let State { changed: change, in_file, .. } = *state.borrow();
        let lowest = entries.iter().map(|entry| entry.offset).min();
        let result = match change == in_file {
            true => self.table.settle(self.inner.dir()).await,
            false => self.write(entries).await,
        };
        let mut state = state.borrow_mut();
        if result.is_ok() {
            (state.stored, state.lowest_stored) = (change, lowest);
        }
        state.in_file = state.stored;
        let answered: Vec<_> = state.waiting.extract_if(.., |(it, _)| *it <= change).collect();
        drop(state);
        for (_, promise) in answered {
            promise.give(result.as_ref().copied().map_err(|it| OffsetError::Io(it.duplicate())));
        }
        result
    }
}

impl<O: Owner> Drop for Storing<O> {
    fn drop(&mut self) {
        let mut state = self.inner.consumers().state.borrow_mut();
        (state.storing, state.table) = (false, std::mem::take(&mut self.table));
        // After a panic no task would respond to these requests, so they fail.
        let abandoned = (!state.is_stored()).then(|| std::mem::take(&mut state.waiting));
        drop(state);
        drop(abandoned);
        self.inner.consumers().idle.raise();
    }
}
