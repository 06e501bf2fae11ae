//! Writes changed offsets to their file. One task writes at a time, and each write covers all
//! changes so far.

use std::ops::RangeInclusive;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use corelog_format::names::LOWERING_OFFSETS_FILE;
use corelog_format::{ConsumerKind, OffsetEntry, OffsetTable};
use corelog_io::task::boxed;
use corelog_io::{Clock, IoError, Platform};

use super::file::{OnUnreadable, read_offsets_file};
use super::lookup::UndoableCommit;
use super::{
    ConsumerOffsets, INCOMPLETE_OFFSETS_MARKER, Lowering, OffsetError, OffsetsFileState,
    OffsetsState,
};
use crate::batch::Ack;
use crate::canary::{self, Canary};
use crate::consumer_key::ConsumerKey;
use crate::dir::PartitionDir;
use crate::provisional_commit::ProvisionalCommit;
use crate::resources::PartitionResources;
use crate::signal::{Promise, wait_for_either};

/// An offset change that no request waits for becomes durable within this time.
const STORE_DELAY_MAX: Duration = Duration::from_secs(1);

/// The interface that consumer offsets need from their partition.
pub(crate) trait PartitionWithOffsets: Sized + 'static {
    type Platform: Platform;

    fn consumer_offsets(&self) -> &ConsumerOffsets;
    /// The offset at which polls end.
    fn readable_end_offset(&self) -> u64;
    /// True if every offset is durable before it is acknowledged.
    fn requires_durable_offsets(&self) -> bool;
    /// Runs a task whose panic poisons the partition.
    fn spawn_with_panic_guard(self: &Rc<Self>, task: impl Future<Output = ()> + 'static);
    /// Reports whether the stored offsets are unreadable.
    fn set_offsets_unreadable(&self, is_unreadable: bool);
    /// Reports that the stored offsets have turned out to be lost, so that they are restored from
    /// the bucket.
    fn report_offsets_lost(&self);
    /// True while lost offsets have yet to be restored from the bucket.
    fn awaits_offset_restore(&self) -> bool;
    fn dir(&self) -> &PartitionDir<Self::Platform>;
    fn resources(&self) -> &PartitionResources<Self::Platform>;
}

/// Changes offsets and writes them to their file, on behalf of an [`PartitionWithOffsets`].
pub(crate) trait StoresOffsets: PartitionWithOffsets {
    /// The stored offset of `key`, also if the partition is closed.
    fn stored_offset(self: &Rc<Self>, key: ConsumerKey) -> Result<Option<u64>, Arc<IoError>> {
        if let Some(error) = self.consumer_offsets().read_error() {
            return Err(error);
        }
        Ok(update_and_store(self, |state| {
            let key = state.resolve(key);
            state.offsets.get(&key).copied()
        }))
    }

    /// Every consumer and group with its stored offset.
    fn all_stored_offsets(self: &Rc<Self>) -> Vec<(ConsumerKey, u64)> {
        update_and_store(self, OffsetsState::settle_commits);
        self.consumer_offsets().stored_offsets()
    }

    /// Stores `offset` unless a higher one is stored, and does not wait for durability.
    fn raise_offset(self: &Rc<Self>, key: ConsumerKey, offset: u64) -> Result<(), OffsetError> {
        if self.stored_offset(key).map_err(OffsetError::Unreadable)? < Some(offset) {
            self.set_offset_in_memory(key, offset)?;
            self.store_offsets_soon();
        }
        Ok(())
    }

    /// Like [`StoresOffsets::raise_offset`] to the last of the `polled` messages, but undoably.
    /// Returns `None` if the offset is that high already.
    fn raise_offset_provisionally(
        self: &Rc<Self>,
        key: ConsumerKey,
        polled: RangeInclusive<u64>,
    ) -> Result<Option<ProvisionalCommit>, OffsetError> {
        let previous = self.stored_offset(key).map_err(OffsetError::Unreadable)?;
        if previous >= Some(*polled.end()) {
            return Ok(None);
        }
        self.raise_offset(key, *polled.end())?;
        let commit = ProvisionalCommit::default();
        // A consumer without an offset returns to the first of these messages, not of the log.
        let previous = previous.or(polled.start().checked_sub(1));
        let mut state = self.consumer_offsets().state.borrow_mut();
        let key = state.resolve(key);
        state.undoable_commits.insert(key, UndoableCommit { commit: commit.clone(), previous });
        Ok(Some(commit))
    }

    /// Requests a write even if no offset has changed, so that the write removes the marker
    /// [`INCOMPLETE_OFFSETS_MARKER`].
    fn on_offsets_restored(self: &Rc<Self>) {
        self.consumer_offsets().state.borrow_mut().last_change_sequence += 1;
        self.store_offsets_soon();
    }

    /// Sets an offset in memory, and returns the sequence number of the change.
    fn set_offset_in_memory(&self, key: ConsumerKey, offset: u64) -> Result<u64, OffsetError> {
        let end = self.readable_end_offset();
        let max = self.dir().shared.limits().consumers;
        let mut state = self.consumer_offsets().state.borrow_mut();
        state.check_usable()?;
        if offset >= end {
            return Err(OffsetError::OutOfRange { offset, last: end.checked_sub(1) });
        }
        let key = state.resolve(key);
        if !state.offsets.contains_key(&key) {
            if key.kind == ConsumerKind::ConsumerGroup && state.groups.is_deleted(key.id) {
                return Err(OffsetError::GroupIsGone { id: key.id });
            }
            if state.offsets.len() >= max {
                return Err(OffsetError::TooMany { max });
            }
        }
        state.offsets.insert(key, offset);
        state.undoable_commits.remove(&key);
        state.last_change_sequence += 1;
        Ok(state.last_change_sequence)
    }

    /// Returns a future that yields the result of a change once the change has reached `ack`.
    fn acknowledge_offset_change(
        self: &Rc<Self>,
        changed: Result<u64, OffsetError>,
        ack: Ack,
    ) -> impl Future<Output = Result<(), OffsetError>> + use<Self> {
        let is_durable = ack > Ack::Appended || self.requires_durable_offsets();
        let waits = changed.map(|change| {
            self.store_offsets_soon();
            (is_durable && !canary::is_active(Canary::EarlyOffset))
                .then(|| self.consumer_offsets().wait_until_durable(change))
        });
        async move {
            match waits? {
                None => Ok(()),
                Some(done) => done.await.unwrap_or(Err(OffsetError::Closed)),
            }
        }
    }

    /// Starts a task that writes the changed offsets, unless one is already running.
    fn store_offsets_soon(self: &Rc<Self>) {
        let state = self.consumer_offsets().state.borrow();
        if state.has_writer_task || state.is_durable() || state.is_closed {
            return;
        }
        drop(state);
        let mut writer = OffsetWriter::begin(self);
        self.spawn_with_panic_guard(async move {
            let inner = Rc::clone(&writer.owner);
            loop {
                let offsets = inner.consumer_offsets();
                let shared = &inner.dir().shared;
                let is_awaited = || {
                    let state = offsets.state.borrow();
                    state.is_closed || !state.sync_waiters_by_change_sequence.is_empty()
                };
                let store_requested = offsets.store_requested.wait();
                if !is_awaited() {
                    let sleep = shared.platform().clock().sleep(STORE_DELAY_MAX);
                    wait_for_either(sleep, store_requested).await;
                }
                // A confirmation wakes nobody, so this task runs until every commit is settled.
                offsets.state.borrow_mut().settle_commits();
                if is_awaited() || !offsets.state.borrow().is_durable() {
                    // After a failure, the next iteration of the loop retries.
                    let store =
                        boxed(async { _ = writer.store_offsets_and_notify_waiters().await });
                    let awaited = boxed(async {
                        while !is_awaited() {
                            offsets.store_requested.wait().await;
                        }
                    });
                    shared.run_background_store(store, awaited).await;
                }
                let state = inner.consumer_offsets().state.borrow();
                if state.is_closed || (state.is_durable() && state.undoable_commits.is_empty()) {
                    break;
                }
            }
        });
    }

    /// Stores the offsets immediately, at startup or at a close.
    async fn store_offsets_now(self: &Rc<Self>) -> Result<(), IoError> {
        OffsetWriter::begin(self).store_offsets_and_notify_waiters().await
    }

    /// Waits until the current offsets are durable, or an attempt to store them has failed.
    async fn flush_offset_changes(self: &Rc<Self>) {
        let state = &self.consumer_offsets().state;
        if state.borrow().check_usable().is_ok() && !state.borrow().is_durable() {
            let change = state.borrow().last_change_sequence;
            self.store_offsets_soon();
            self.consumer_offsets().wait_until_durable(change).await;
        }
    }

    /// Rewrites the offsets file if it is damaged or missing, unless a write is already in
    /// progress. Returns whether it did.
    async fn rewrite_offsets_file_if_damaged(self: &Rc<Self>) -> Result<bool, IoError> {
        self.flush_offset_changes().await;
        let state = &self.consumer_offsets().state;
        let stored = state.borrow().last_durable_sequence;
        let must_exist = !state.borrow().offsets.is_empty();
        let disk = self.dir().shared.platform().disk();
        let file =
            read_offsets_file(disk, &self.dir().location.dir, OnUnreadable::CountAsDamage).await?;
        let is_damaged = file.map_or(must_exist, |file| !OffsetTable::is_sound(&file.bytes));
        {
            let mut state = state.borrow_mut();
            if !is_damaged || state.check_usable().is_err() || state.last_change_sequence != stored
            {
                return Ok(false);
            }
            state.file.recreate_on_next_store();
            state.last_change_sequence += 1;
        }
        self.flush_offset_changes().await;
        Ok(state.borrow().last_durable_sequence > stored)
    }

    /// Refuses further changes and stores the remaining ones, because the partition is closing.
    async fn close_offsets(self: &Rc<Self>) -> Result<(), IoError> {
        let ConsumerOffsets { state, store_requested, writer_finished } = self.consumer_offsets();
        state.borrow_mut().settle_commits();
        state.borrow_mut().is_closed = true;
        while state.borrow().has_writer_task {
            let writer_finished = writer_finished.wait();
            store_requested.raise();
            writer_finished.await;
        }
        let is_stored = state.borrow().is_durable() || state.borrow().read_failure.is_some();
        if is_stored { Ok(()) } else { self.store_offsets_now().await }
    }
}

impl<O: PartitionWithOffsets> StoresOffsets for O {}

/// Runs `update`, and schedules a write if it has changed an offset.
fn update_and_store<T>(
    owner: &Rc<impl PartitionWithOffsets>,
    update: impl FnOnce(&mut OffsetsState) -> T,
) -> T {
    let state = &owner.consumer_offsets().state;
    let before = state.borrow().last_change_sequence;
    let result = update(&mut state.borrow_mut());
    if state.borrow().last_change_sequence != before {
        owner.store_offsets_soon();
    }
    result
}

impl ConsumerOffsets {
    /// Requests an immediate write of the offsets. The future completes when `change` is durable,
    /// or the attempt has failed.
    fn wait_until_durable(
        &self,
        change: u64,
    ) -> impl Future<Output = Option<Result<(), OffsetError>>> + use<> {
        let (promise, done) = Promise::new();
        self.state.borrow_mut().sync_waiters_by_change_sequence.push((change, promise));
        self.store_requested.raise();
        done
    }
}

/// The exclusive right to write the offsets file. Dropping it, even by a panic, lets the next
/// writer start and fails the requests that still wait.
pub(super) struct OffsetWriter<O: PartitionWithOffsets> {
    owner: Rc<O>,
    pub(super) file: OffsetsFileState,
}

impl<O: PartitionWithOffsets> OffsetWriter<O> {
    pub(super) fn begin(owner: &Rc<O>) -> Self {
        let mut state = owner.consumer_offsets().state.borrow_mut();
        state.has_writer_task = true;
        OffsetWriter { owner: Rc::clone(owner), file: std::mem::take(&mut state.file) }
    }

    /// Writes `entries`. While lost offsets have yet to be restored from the bucket, the new file
    /// would look complete to the next startup, so a marker file records that it is not.
    async fn write_entries(&mut self, entries: Vec<OffsetEntry>) -> Result<(), IoError> {
        let dir = self.owner.dir();
        let state = &self.owner.consumer_offsets().state;
        let is_partial = self.owner.awaits_offset_restore();
        let is_marked = state.borrow().has_incomplete_offsets_marker;
        if is_partial && !is_marked {
            boxed(dir.create_marker_file(INCOMPLETE_OFFSETS_MARKER)).await?;
            state.borrow_mut().has_incomplete_offsets_marker = true;
        }
        let lowering = state.borrow().lowering;
        match lowering {
            Lowering::NotNeeded => {}
            Lowering::Needed => {
                boxed(dir.touch(LOWERING_OFFSETS_FILE)).await?;
                state.borrow_mut().lowering = Lowering::Begun;
            }
            Lowering::Begun => self.file.recreate_on_next_store(),
        }
        let is_awaited = !state.borrow().sync_waiters_by_change_sequence.is_empty();
        self.file.store(dir, is_awaited.then(|| self.owner.resources()), entries).await?;
        if lowering != Lowering::NotNeeded {
            boxed(dir.remove_incomplete_file(LOWERING_OFFSETS_FILE)).await;
            state.borrow_mut().lowering = Lowering::NotNeeded;
        }
        if is_marked && !is_partial {
            dir.remove(INCOMPLETE_OFFSETS_MARKER).await?;
            dir.sync().await?;
            state.borrow_mut().has_incomplete_offsets_marker = false;
        }
        Ok(())
    }

    /// Stores all current offsets durably, and responds to the requests that wait for that.
    pub(super) async fn store_offsets_and_notify_waiters(&mut self) -> Result<(), IoError> {
        let inner = Rc::clone(&self.owner);
        let state = &inner.consumer_offsets().state;
        let entries = inner.consumer_offsets().entries();
        let OffsetsState {
            last_change_sequence: change,
            last_written_sequence: last_written_change,
            ..
        } = *state.borrow();
        let lowest = entries.iter().map(|entry| entry.offset).min();
        let result = match change == last_written_change {
            true => boxed(self.file.sync_after_startup(self.owner.dir())).await,
            false => self.write_entries(entries).await,
        };
        let mut state = state.borrow_mut();
        if result.is_ok() {
            (state.last_durable_sequence, state.lowest_durable_offset) = (change, lowest);
        }
        state.last_written_sequence = state.last_durable_sequence;
        let completed: Vec<_> =
            state.sync_waiters_by_change_sequence.extract_if(.., |(it, _)| *it <= change).collect();
        drop(state);
        for (_, promise) in completed {
            promise.resolve(result.as_ref().copied().map_err(|it| OffsetError::Io(it.duplicate())));
        }
        result
    }
}

impl<O: PartitionWithOffsets> Drop for OffsetWriter<O> {
    fn drop(&mut self) {
        let mut state = self.owner.consumer_offsets().state.borrow_mut();
        (state.has_writer_task, state.file) = (false, std::mem::take(&mut self.file));
        // After a panic no task would respond to these requests, so they fail.
        let abandoned = (!state.is_durable())
            .then(|| std::mem::take(&mut state.sync_waiters_by_change_sequence));
        drop(state);
        drop(abandoned);
        self.owner.consumer_offsets().writer_finished.raise();
    }
}
