//! The partition's interface to consumer offsets.

use std::rc::Rc;
use std::sync::Arc;

use corelog_io::Platform;

use super::{Inner, Partition};
use crate::batch::{Ack, AppendResponder};
use crate::condition::Condition;
use crate::consumer_group::GroupSettings;
use crate::consumer_key::ConsumerKey;
use crate::consumers::{
    ConsumerOffsets, OffsetError, OffsetsChange, PartitionWithOffsets, StoresOffsets,
};
use crate::dir::PartitionDir;
use crate::resources::PartitionResources;

impl<P: Platform, A: AppendResponder> Partition<P, A> {
    /// Returns every consumer and group with its stored offset.
    pub fn consumer_offsets(&self) -> Vec<(ConsumerKey, u64)> {
        self.inner.all_stored_offsets()
    }

    /// Like [`Partition::consumer_offsets`], but fails if the offsets file could not be read.
    pub fn known_consumer_offsets(&self) -> Result<Vec<(ConsumerKey, u64)>, OffsetError> {
        self.inner.consumer_offsets.check_usable().map(|()| self.consumer_offsets())
    }

    /// Returns the offset stored for a consumer or group, or `None` if there is none.
    pub fn consumer_offset(&self, consumer: ConsumerKey) -> Result<Option<u64>, OffsetError> {
        self.inner.consumer_offsets.check_usable()?;
        self.inner.stored_offset(consumer).map_err(OffsetError::Unreadable)
    }

    /// Stores `offset`, the offset of the last message that `consumer` has processed. It may be
    /// lower than the previous one. The offset takes effect as soon as this function returns.
    ///
    /// With [`Ack::Appended`] the future completes at once, and the offset becomes durable within a
    /// second. With the other levels it completes when the offset is durable. Dropping the future
    /// does not undo the change.
    ///
    /// # Errors
    /// Fails without any change if `offset` is at or above the visible end of the log, or if the
    /// shard's limit on consumers would be exceeded. After [`OffsetError::Io`] the offset is in
    /// effect but not durable, and the write is retried.
    pub fn store_offset(
        &self,
        consumer: ConsumerKey,
        offset: u64,
        ack: Ack,
    ) -> impl Future<Output = Result<(), OffsetError>> + use<P, A> {
        let changed = self.inner.set_offset_in_memory(consumer, offset);
        self.inner.acknowledge_offset_change(changed, ack)
    }

    /// Deletes the offset stored for `consumer`, with the same guarantees as
    /// [`Partition::store_offset`].
    ///
    /// # Errors
    /// The I/O errors of `store_offset`, or [`OffsetError::NothingStored`] if no offset was stored.
    pub fn delete_offset(
        &self,
        consumer: ConsumerKey,
        ack: Ack,
    ) -> impl Future<Output = Result<(), OffsetError>> + use<P, A> {
        let changed = self.inner.consumer_offsets.remove(consumer);
        self.inner.acknowledge_offset_change(changed, ack)
    }

    /// Sets the names of the topic's groups, and where they hold retention before they commit.
    pub fn set_group_settings(&self, groups: &Arc<[GroupSettings]>) {
        self.inner.consumer_offsets.set_group_settings(groups);
        self.inner.reset_append_refusal();
    }

    /// Deletes the offsets of the consumer groups that are not in `existing_ids`. Group ids below
    /// `next_id` are never reused, so no further offsets are stored for such deleted groups. The
    /// change becomes durable within a second.
    pub fn keep_groups(&self, existing_ids: &Arc<[u32]>, next_id: u32) {
        let change = self.inner.consumer_offsets.retain_groups(existing_ids, next_id);
        if change == OffsetsChange::Changed {
            self.inner.store_offsets_soon();
        }
    }
}

impl<P: Platform, A: AppendResponder> PartitionWithOffsets for Inner<P, A> {
    type Platform = P;

    fn consumer_offsets(&self) -> &ConsumerOffsets {
        &self.consumer_offsets
    }

    fn readable_end_offset(&self) -> u64 {
        self.view.visible_end()
    }

    fn requires_durable_offsets(&self) -> bool {
        self.config.enforce_fsync || self.policy.get().durable_offsets
    }

    fn spawn_with_panic_guard(self: &Rc<Self>, task: impl Future<Output = ()> + 'static) {
        self.spawn(task);
    }

    fn set_offsets_unreadable(&self, is_unreadable: bool) {
        self.set_condition(Condition::OffsetsUnread, is_unreadable);
    }

    fn report_offsets_lost(&self) {
        self.tiering.iter().for_each(|tiering| tiering.request_consumer_offset_restore());
    }

    fn awaits_offset_restore(&self) -> bool {
        self.files.awaits_consumer_offset_restore.get()
    }

    fn dir(&self) -> &PartitionDir<P> {
        &self.files.dir
    }

    fn resources(&self) -> &PartitionResources<P> {
        &self.view.partition_resources
    }
}
