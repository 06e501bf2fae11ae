//! The interface through which tiering and repair change their partition.

use std::pin::Pin;
use std::rc::Rc;
use std::time::Duration;

use corelog_format::OffsetEntry;
use corelog_io::Platform;
use corelog_io::task::{boxed, then};

use super::driver::PoisonOnPanic;
use super::{Inner, Partition};
use crate::batch::AppendResponder;
use crate::condition::Condition;
use crate::consumer_key::ConsumerKey;
use crate::consumers::StoresOffsets;
use crate::tier::deletion_permit::DeletionReason;

pub(super) type BoxedTask = Pin<Box<dyn Future<Output = ()>>>;

/// The operations through which tiering and repair change a partition. The returned tasks report no
/// errors, so the caller must check their effect.
pub(super) trait PartitionControl {
    /// Sets whether each of the conditions holds.
    fn set_conditions(self: Rc<Self>, conditions: &[(Condition, bool)]);
    /// Wraps `task`, so that the partition stays alive while the task runs, and is poisoned if the
    /// task panics.
    fn with_panic_guard(self: Rc<Self>, task: BoxedTask) -> BoxedTask;
    /// Seals the active segment if its first batch is at least `age` old.
    fn seal_if_older(self: Rc<Self>, age: Duration) -> BoxedTask;
    /// Verifies the local `segment` in the background, and records any damage.
    fn verify_segment(&self, segment: u64);
    /// Stores the durable mark.
    fn checkpoint(self: Rc<Self>) -> BoxedTask;
    /// Stores the durable mark, or rolls back a failed commit, when the checkpoint timer expires.
    fn schedule_timed_checkpoint(self: Rc<Self>);
    /// Deletes the segments below `start`, to repeat a trim that the bucket's manifest has already
    /// recorded.
    fn trim(self: Rc<Self>, start: u64) -> BoxedTask;
    /// Deletes the segments below the visible start in the background, if there are any.
    fn delete_hidden_segments(self: Rc<Self>);
    /// Raises the log's start offset to `start`, which the manifest has recorded.
    fn raise_start_offset(&self, start: u64);
    /// Keeps new timestamps above that of a repaired batch.
    fn raise_timestamp_floor(&self, timestamp: u64);
    /// The consumer offsets, unless they are unreadable or have yet to be restored.
    fn consumer_offset_entries(&self) -> Option<Vec<OffsetEntry>>;
    /// Raises the consumer offsets to the bucket's `entries`, unless they are unreadable.
    fn restore_consumer_offsets(self: Rc<Self>, entries: &[OffsetEntry]);
}

impl<P: Platform, A: AppendResponder> PartitionControl for Inner<P, A> {
    fn set_conditions(self: Rc<Self>, conditions: &[(Condition, bool)]) {
        conditions.iter().for_each(|(condition, holds)| self.set_condition(*condition, *holds));
        PoisonOnPanic::new(self, |_| {}).inner.admit_delayed_requests();
    }

    fn with_panic_guard(self: Rc<Self>, task: BoxedTask) -> BoxedTask {
        let panic_guard = PoisonOnPanic::new(self, |_| {});
        boxed(then(task, move |()| panic_guard.disarm()))
    }

    fn seal_if_older(self: Rc<Self>, age: Duration) -> BoxedTask {
        boxed(async move { Partition { inner: self }.roll_if_expired(age).await })
    }

    fn verify_segment(&self, segment: u64) {
        self.repairer().verify_in_background(segment);
    }

    fn checkpoint(self: Rc<Self>) -> BoxedTask {
        boxed(async move { _ = boxed(self.checkpoint_with_index()).await })
    }

    fn schedule_timed_checkpoint(self: Rc<Self>) {
        self.spawn_checkpoint(false);
    }

    fn trim(self: Rc<Self>, start: u64) -> BoxedTask {
        boxed(then(
            Partition { inner: self }.begin_trim(start, DeletionReason::TrimAlreadyCommitted),
            drop,
        ))
    }

    fn delete_hidden_segments(self: Rc<Self>) {
        Partition { inner: self }.delete_hidden_segments_in_background();
    }

    fn raise_start_offset(&self, start: u64) {
        self.update_appender(|appender| appender.on_trimmed(start));
    }

    fn raise_timestamp_floor(&self, timestamp: u64) {
        self.update_appender(|appender| appender.raise_last_timestamp(timestamp));
    }

    fn consumer_offset_entries(&self) -> Option<Vec<OffsetEntry>> {
        let is_complete = self.consumer_offsets.read_error().is_none()
            && !self.files.awaits_consumer_offset_restore.get();
        is_complete.then(|| self.consumer_offsets.entries())
    }

    fn restore_consumer_offsets(self: Rc<Self>, entries: &[OffsetEntry]) {
        let last = self.view.visible_end().saturating_sub(1);
        for entry in entries {
            // An offset that is refused, such as that of a deleted group, is not restored.
            let _ = self.raise_offset(ConsumerKey::from(entry), entry.offset.min(last));
        }
        if self.consumer_offsets.read_error().is_none()
            && self.files.awaits_consumer_offset_restore.replace(false)
        {
            self.on_offsets_restored();
        }
    }
}
