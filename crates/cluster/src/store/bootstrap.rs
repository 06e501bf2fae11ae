//! Turns a node into a single-node cluster, for `init` and `force-init`.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

use corelog::error::PollError;
use corelog::error::storage::PollError::Corrupt;
use corelog::internal::LogBounds;
use corelog::replication::Log;
use corelog::{Ack, Poll};
use futures_util::future::try_join_all;
use openraft::type_config::alias::StoredMembershipOf;
use openraft::{Membership, RaftSnapshotBuilder};

use super::engine_calls::{partition_error, retry};
use super::state::HardState;
use super::state_machine::APPLY_CHUNK_ENTRIES;
use super::{Checkpoint, Store};
use crate::entry::{
    Addresses, FeatureLevel, LeaderId, LogId, PartitionIncarnation, PartitionLogEnd, SnapshotMeta,
    Types,
};
use crate::sync::random_bytes;
use crate::tasks::boxed;

impl Store {
    /// Bootstraps a single-node cluster from all data in this node's engine. That data becomes the
    /// first checkpoint. No Raft entries describe it, so every node that joins begins with a
    /// snapshot. The change takes effect when the store is next opened.
    pub(crate) async fn bootstrap(&self, addresses: Addresses) -> io::Result<()> {
        self.bootstrap_at_level(addresses, FeatureLevel::Three).await
    }

    async fn bootstrap_at_level(
        &self,
        addresses: Addresses,
        level: FeatureLevel,
    ) -> io::Result<()> {
        let describe = async |&(id, incarnation): &(_, u64)| {
            let partition = PartitionIncarnation::new(id, incarnation);
            let log = self.engine_client.log(id);
            retry(|| self.engine_client.flush(id, Ack::Durable))
                .await
                .map_err(partition_error(partition))?;
            let bounds = retry(|| log.bounds()).await.map_err(partition_error(partition))?;
            let start = match self.with_partition_state(partition, |it| it.start_offset) {
                committed if committed >= bounds.visible_start => committed,
                _ => start_of_first_visible_batch(&log, bounds)
                    .await
                    .map_err(partition_error(partition))?,
            };
            self.with_partition_state(partition, |it| {
                (it.start_offset, it.stored_end_offset) = (it.start_offset.max(start), bounds.end)
            });
            let offsets = retry(|| log.offsets()).await.map_err(partition_error(partition))?;
            let offsets =
                offsets.into_iter().map(|(consumer, offset)| (consumer.into(), offset)).collect();
            io::Result::Ok((
                partition,
                PartitionLogEnd { offset: bounds.end, timestamp: bounds.last_timestamp },
                offsets,
            ))
        };
        let mut partitions = Vec::new();
        for some in self.catalog.incarnations().chunks(256) {
            partitions.extend(try_join_all(some.iter().map(&describe)).await?);
        }
        partitions.retain(|(_, end, _)| end.offset > 0);
        let export = self.catalog.export();
        retry(|| self.catalog.import(export.clone())).await.map_err(io::Error::other)?;
        let id = self.state().hard_state.id;
        let first = LogId::new(LeaderId { term: 0, node_id: id }, 0);
        let last = self.state().applied_log_id_and_membership.last_log_id.unwrap_or(first);
        let index = last.index.max(self.catalog.applied().unwrap_or(0));
        let last = Some(LogId::new(last.leader_id, index));
        let checkpoint = Checkpoint {
            meta: single_node_snapshot_meta(id, addresses, last)?,
            catalog: (self.catalog.applied(), export.into()),
            record: (index, self.embedder_state.current().into()),
            partitions,
            starts: Some(self.start_offsets_for_level_upgrade(&[]).await?),
            has_level_three: level == FeatureLevel::Three,
        };
        boxed(self.save_checkpoint(Arc::new(checkpoint))).await?;
        self.assign_new_cluster_id().await
    }

    /// Leaves the cluster and forms a new single-node cluster, after applying every entry in the
    /// log. openraft must not be running. It takes effect in the node's next run, and can be
    /// repeated after an interruption.
    pub(crate) async fn force_new_cluster(&self, addresses: Addresses) -> io::Result<()> {
        // Change the cluster id first, so that the old cluster never sees entries that were applied
        // without its agreement.
        self.assign_new_cluster_id().await?;
        loop {
            let chunk: Vec<_> = {
                let state = self.state();
                let rest =
                    state.entries_by_index.range(state.next_to_apply()..).take(APPLY_CHUNK_ENTRIES);
                rest.map(|(_, slot)| (slot.entry.clone(), None)).collect()
            };
            if chunk.is_empty() {
                break;
            }
            self.apply_entries(chunk).await?;
        }
        if self.may_have_lost_entries() {
            // The engine may hold batches whose entries were lost, so bootstrap from the engine's
            // contents. Level 3 would prevent a rollback, so only `cluster upgrade` reaches it.
            let level = self.state().level;
            self.bootstrap_at_level(addresses, level).await?;
            let reset = |hard_state: &mut HardState| {
                (hard_state.is_suspect, hard_state.staging_until) = (false, None)
            };
            return self.save_hard_state(reset).await.map(drop);
        }
        {
            let mut state = self.state();
            state.applied_log_id_and_membership = single_node_snapshot_meta(
                state.hard_state.id,
                addresses,
                state.applied_log_id_and_membership.last_log_id,
            )?;
        }
        self.capture_checkpoint().await.build_snapshot().await.map(drop)
    }

    async fn assign_new_cluster_id(&self) -> io::Result<()> {
        let cluster = u128::from_le_bytes(random_bytes()?);
        self.save_hard_state(|hard_state| hard_state.cluster = Some(cluster)).await.map(drop)
    }
}

fn single_node_snapshot_meta(
    id: u64,
    addresses: Addresses,
    last: Option<LogId>,
) -> io::Result<SnapshotMeta> {
    let members = Membership::new(vec![BTreeSet::from([id])], BTreeMap::from([(id, addresses)]));
    let members = StoredMembershipOf::<Types>::new(last, members.map_err(io::Error::other)?);
    Ok(SnapshotMeta { last_log_id: last, last_membership: members })
}

/// Returns the start that the partition's files record, as those of a backup do, rounded down to a batch.
/// A cluster replicates whole batches. If that batch is corrupt, every stored message is kept.
pub(super) async fn start_of_first_visible_batch(
    log: &Log,
    bounds: LogBounds,
) -> Result<u64, PollError> {
    let start = bounds.visible_start;
    if start == bounds.start || start == bounds.end {
        return Ok(start);
    }
    let first = match retry(|| log.read_batches(Poll::offset(start).max_messages(1))).await {
        Ok(read) => read.batches().next().and_then(|it| Some(it.ok()?.header().base_offset)),
        Err(PollError::Storage(Corrupt { .. })) => None,
        Err(error) => return Err(error),
    };
    Ok(first.map_or(bounds.start, |first| first.min(start)))
}
