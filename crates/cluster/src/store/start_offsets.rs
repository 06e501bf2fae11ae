//! The partitions' start offsets, which are replicated state.
//!
//! Every node serves a partition from the same start offset, and deletes the segments that are
//! wholly below it. Segment boundaries can differ between nodes. Feature level 1 does not store the
//! start offsets.

use std::collections::HashMap;
use std::io;

use corelog::internal::PlannedStart;
use futures_util::future::try_join_all;
use openraft::EntryPayload;

use super::Store;
use super::engine_calls::{PendingCalls, partition_error, retry};
use super::state::StoreState;
use crate::entry::{Command, Consumer, FeatureLevel, PartitionIncarnation, StartOffsets};
use crate::net::peers::StoredOffsetRange;

impl Store {
    /// Converts `plans`, the proposed new start offsets of partitions, into the command to append
    /// to the Raft log. It omits plans that an earlier entry has invalidated, such as a change of
    /// the catalog or of a consumer offset. Every node applies the same entries before this one, so
    /// a single check on the leader holds for all nodes.
    pub(super) fn command_for_still_valid_deletions(
        &self,
        state: &mut StoreState,
        planned_at: u64,
        mut plans: Vec<(PartitionIncarnation, PlannedStart)>,
    ) -> Command {
        if state.index_after_last_catalog_change > planned_at {
            return Command::Dropped;
        }
        let mut unapplied: HashMap<PartitionIncarnation, Vec<u64>> = HashMap::new();
        for (_, slot) in state.entries_by_index.range(state.next_to_apply()..) {
            if let EntryPayload::Normal(Command::Offsets(offsets)) = &slot.entry.payload {
                offsets.iter().for_each(|(partition, _, offset)| {
                    unapplied.entry(*partition).or_default().extend(offset)
                });
            }
        }
        plans.retain(|(partition, plan)| {
            let progress = state.partition_state_mut(*partition);
            let stored = progress
                .consumer_offsets
                .iter()
                .filter(|(consumer, _)| self.consumer_exists(*partition, **consumer));
            let mut offsets = stored
                .map(|(_, offset)| offset)
                .chain(unapplied.get(partition).into_iter().flatten());
            (progress.start_offset + 1..=progress.applied_end.offset).contains(&plan.offset)
                && (!plan.spares_unread || offsets.all(|offset| *offset >= plan.offset - 1))
        });
        match (state.level, &plans[..]) {
            (_, []) => Command::Dropped,
            (FeatureLevel::One, [(partition, plan), ..]) => Command::Trim(*partition, plan.offset),
            (FeatureLevel::Two | FeatureLevel::Three, _) => Command::Starts(
                plans.iter().map(|(partition, plan)| (*partition, plan.offset)).collect(),
            ),
        }
    }

    /// Returns false for a consumer group that was deleted. Individual consumers always exist.
    pub(super) fn consumer_exists(
        &self,
        partition: PartitionIncarnation,
        consumer: Consumer,
    ) -> bool {
        let Consumer::Group(id) = consumer else { return true };
        self.catalog.group(partition.id().stream, partition.id().topic, id).is_some()
    }

    /// Applies committed start offsets. The engine deletes the segments below them in the
    /// background.
    pub(super) async fn raise_start_offsets(
        &self,
        starts: &[(PartitionIncarnation, u64)],
        pending: &mut PendingCalls,
    ) -> io::Result<()> {
        for &(partition, start) in starts {
            let Some(log) = self.partition_log(partition) else { continue };
            let start = self.with_partition_state(partition, |progress| {
                progress.start_offset =
                    progress.start_offset.max(start.min(progress.applied_end.offset));
                progress.start_offset
            });
            pending.submit(Some(partition), || log.set_start(start)).await;
            pending.wait_for_all_if_full(self).await?;
        }
        Ok(())
    }

    /// Returns the stored range of each partition that has ever had messages.
    pub(crate) async fn stored_offset_ranges(&self) -> io::Result<Vec<StoredOffsetRange>> {
        let find = async |&partition: &PartitionIncarnation| {
            let Some(log) = self.partition_log(partition) else { return Ok(None) };
            let bounds = match retry(|| log.bounds()).await {
                Err(_) if !self.is_current_incarnation(partition) => return Ok(None),
                bounds => bounds.map_err(partition_error(partition))?,
            };
            let committed_start =
                self.with_partition_state(partition, |progress| progress.start_offset);
            io::Result::Ok(Some(StoredOffsetRange {
                partition,
                committed_start,
                stored: bounds.start..bounds.end,
            }))
        };
        let mut ranges = Vec::new();
        let mut partitions = self.partitions();
        partitions.retain(|partition| {
            self.with_partition_state(*partition, |progress| progress.stored_end_offset > 0)
        });
        for partitions in partitions.chunks(256) {
            ranges.extend(try_join_all(partitions.iter().map(&find)).await?.into_iter().flatten());
        }
        Ok(ranges)
    }

    /// Returns the start offsets to commit when the cluster enters feature level 2, the first level
    /// that stores them. `others` are the ranges that the peers store. Messages that some nodes
    /// have deleted locally stay in the partition if another node still holds them.
    pub(crate) async fn start_offsets_for_level_upgrade(
        &self,
        others: &[StoredOffsetRange],
    ) -> io::Result<StartOffsets> {
        let mut all: HashMap<PartitionIncarnation, StoredOffsetRange> =
            self.stored_offset_ranges().await?.into_iter().map(|it| (it.partition, it)).collect();
        for other in others {
            let Some(own) = all.get_mut(&other.partition) else { continue };
            own.committed_start = own.committed_start.max(other.committed_start);
            if other.stored.end >= own.stored.start {
                own.stored.start = own.stored.start.min(other.stored.start);
            }
        }
        let starts =
            all.into_values().map(|it| (it.partition, it.committed_start.max(it.stored.start)));
        Ok(starts.filter(|(_, start)| *start > 0).collect())
    }

    /// Makes the engine repair the partitions whose first stored offset is above their committed
    /// start offset. It does nothing until the entries that may have trimmed them are applied.
    pub(crate) async fn request_repair_of_missing_prefixes(&self) -> io::Result<()> {
        let is_due = |state: &StoreState| {
            state.may_lack_oldest_messages
                && state.level >= FeatureLevel::Two
                && state.resync_consumer_offsets_at_index.is_none()
                && !state.hard_state.is_suspect
        };
        if !is_due(&self.state()) || self.is_receiving_snapshot() {
            return Ok(());
        }
        let _write_guard = self.write_lock.lock().await;
        for StoredOffsetRange { partition, committed_start, stored } in
            self.stored_offset_ranges().await?
        {
            if stored.start > committed_start {
                self.mark_missing(partition, committed_start..stored.start).await?;
            }
        }
        self.state().may_lack_oldest_messages = false;
        Ok(())
    }
}
