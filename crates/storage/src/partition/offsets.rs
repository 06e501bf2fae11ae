//! The partition's interface to consumer offsets.

use std::rc::Rc;
use std::sync::Arc;

use corelog_io::Platform;

use super::{Inner, Partition};
use crate::batch::{Ack, Answer};
use crate::condition::Condition;
use crate::consumer_key::ConsumerKey;
use crate::consumers::{ConsumerOffsets, OffsetError, OffsetsOwner, StoresOffsets};
use crate::dir::PartitionDir;

impl<P: Platform, A: Answer> Partition<P, A> {
    /// Every consumer and group with its stored offset.
    pub fn consumer_offsets(&self) -> Vec<(ConsumerKey, u64)> {
        self.inner.consumers.all()
    }

    /// As [`Partition::consumer_offsets`], but fails where their file could not be read.
    pub fn known_consumer_offsets(&self) -> Result<Vec<(ConsumerKey, u64)>, OffsetError> {
        self.consumer_offset(ConsumerKey::group(0)).map(|_| self.consumer_offsets())
    }

    /// What `who` has stored; `None` where it has stored nothing.
    pub fn consumer_offset(&self, who: ConsumerKey) -> Result<Option<u64>, OffsetError> {
        self.inner.consumers.offset(who)
    }

    /// Stores `offset`, that of the last message `who` is done with; it may go back. In force when
    /// this returns. Ends at once with [`Ack::Appended`]: it is durable within a second then; with
    /// the others when it is durable. Dropping the future does not take it back.
    ///
    /// # Errors
    /// An offset at or above the end of what polls see, and one more consumer than the shard allows,
    /// change nothing. After [`OffsetError::Io`] the offset is in force and not durable; it is tried
    /// again.
    pub fn store_offset(
        &self,
        who: ConsumerKey,
        offset: u64,
        ack: Ack,
    ) -> impl Future<Output = Result<(), OffsetError>> + use<P, A> {
        let changed = self.inner.put_offset(who, offset);
        self.inner.acknowledge_offset_change(changed, ack)
    }

    /// Forgets what `who` has stored. As [`Partition::store_offset`].
    ///
    /// # Errors
    /// As there; [`OffsetError::NothingStored`] where there was nothing.
    pub fn delete_offset(
        &self,
        who: ConsumerKey,
        ack: Ack,
    ) -> impl Future<Output = Result<(), OffsetError>> + use<P, A> {
        let changed = self.inner.consumers.remove(who);
        self.inner.acknowledge_offset_change(changed, ack)
    }

    /// Forgets what consumer groups have stored that are none of `alive`: they are gone, and those
    /// with an id below `next` never come again, so nothing is stored for them any more. Durable
    /// within a second.
    pub fn keep_groups(&self, alive: &Arc<[u32]>, next: u32) {
        if self.inner.consumers.retain_groups(alive, next) {
            self.inner.store_offsets_soon();
        }
    }
}

impl<P: Platform, A: Answer> OffsetsOwner for Inner<P, A> {
    type Platform = P;

    fn consumers(&self) -> &ConsumerOffsets {
        &self.consumers
    }

    fn end_offset(&self) -> u64 {
        self.view.visible_end()
    }

    fn has_durable_offsets(&self) -> bool {
        self.config.enforce_fsync || self.policy.get().durable_offsets
    }

    fn spawn_guarded(self: &Rc<Self>, task: impl Future<Output = ()> + 'static) {
        self.spawn(task);
    }

    fn set_offsets_unreadable(&self, is_unread: bool) {
        self.set_condition(Condition::OffsetsUnread, is_unread);
    }

    fn report_offsets_lost(&self) {
        self.tiering.iter().for_each(|tiering| tiering.request_offsets());
    }

    fn awaits_offset_restore(&self) -> bool {
        self.files.awaits_offsets.get()
    }

    fn dir(&self) -> &PartitionDir<P> {
        &self.files.dir
    }
}
