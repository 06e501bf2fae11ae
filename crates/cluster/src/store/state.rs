//! The entries of the log and the positions of each partition, in memory. No I/O.

use std::collections::{BTreeMap, HashMap, HashSet, VecDeque};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use openraft::EntryPayload;
use serde::{Deserialize, Serialize};

use super::Checkpoint;
use super::history_forks::HistoryFork;
use crate::clock::MajorityClockBounds;
use crate::entry::{
    Batch, Command, Consumer, Entry, FeatureLevel, LogId, PartitionIncarnation, PartitionLogEnd,
    SnapshotMeta, Vote, batch_of, batch_of_mut, estimated_bytes,
};

/// The maximum bytes of flushed batches that stay in memory for followers that have not received
/// them yet.
const BATCH_CACHE_BYTES_MAX: usize = 64 << 20;

/// The node's own persistent state: its node and cluster ids, its vote and the progress of a
/// snapshot transfer. It is stored in the Raft WAL.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct HardState {
    /// The node's id. It is chosen when the Raft WAL is created, so a node that has lost its vote
    /// becomes a different node.
    pub(crate) id: u64,
    pub(crate) cluster: Option<u128>,
    #[serde(with = "crate::codec")]
    pub(crate) vote: Option<Vote>,
    /// Until a checkpoint reaches this index, partitions may hold batches of a snapshot.
    pub(super) staging_until: Option<u64>,
    /// For each partition, the offset up to which the snapshot's batches are durable and may be
    /// visible.
    pub(super) staged: Vec<(PartitionIncarnation, u64)>,
    /// Whether the node may have lost entries that it had acknowledged. It is stored as a separate
    /// record, `WalRecord::Suspect`.
    #[serde(skip)]
    pub(crate) is_suspect: bool,
}

/// A log entry in memory. Its batch, if it has one, keeps its body until that is evicted from the
/// cache.
pub(crate) struct EntrySlot {
    pub(crate) entry: Entry,
    /// The offset at which the entry's records begin in the Raft WAL; `None` until they are
    /// written.
    pub(super) wal_offset: Option<u64>,
    /// Whether the entry's batch is stored in the Raft WAL too, at `wal_offset`.
    pub(super) is_batch_stored_in_wal: bool,
}

/// The replication state of one incarnation of a partition.
#[derive(Default)]
pub(crate) struct PartitionState {
    /// The partition's end once all entries in the log are applied.
    pub(super) end_in_raft_log: PartitionLogEnd,
    pub(super) applied_end: PartitionLogEnd,
    /// The partition's end offset once the engine calls in flight have completed.
    pub(super) stored_end_offset: u64,
    /// The partition's batches below this offset are committed, even if the log's entries disagree.
    pub(crate) committed_end_offset: u64,
    /// The committed start offset. At feature level 1 it is not persisted.
    pub(crate) start_offset: u64,
    /// The batches from `stored_end_offset` up to this offset are in the partition, but their Raft
    /// entries were lost. They are kept until they can be compared with the leader's.
    pub(super) end_of_batches_without_entries: u64,
    /// The partition's end in the latest snapshot that has begun to arrive.
    pub(super) end_in_incoming_snapshot: PartitionLogEnd,
    /// A snapshot has proved that the entries for the batches below this offset are committed.
    pub(super) committed_end_implied_by_snapshot: u64,
    /// The indexes of entries whose batches may not be in the partition yet.
    pub(super) unwritten_batch_entry_indexes: VecDeque<u64>,
    /// Whether the partition has applied batches that no checkpoint has flushed.
    pub(super) needs_flush: bool,
    /// The partition's recorded forks, oldest first.
    pub(super) history_forks: Vec<HistoryFork>,
    /// The replicated consumer offsets. The engine's offsets are kept in sync with them.
    pub(crate) consumer_offsets: BTreeMap<Consumer, u64>,
}

impl PartitionState {
    /// Records that the partition holds committed batches up to `end`.
    pub(super) fn mark_committed_up_to(&mut self, end: u64) {
        (self.committed_end_offset, self.stored_end_offset) =
            (self.committed_end_offset.max(end), self.stored_end_offset.max(end));
        self.needs_flush = true;
    }

    /// Returns the partition's end, including the batches that have lost their entries.
    pub(crate) fn end_including_batches_without_entries(&self) -> u64 {
        self.stored_end_offset.max(self.end_of_batches_without_entries)
    }
}

#[derive(Default)]
pub(crate) struct StoreState {
    pub(crate) hard_state: HardState,
    pub(crate) entries_by_index: BTreeMap<u64, EntrySlot>,
    pub(crate) last_purged: Option<LogId>,
    pub(crate) partitions: HashMap<PartitionIncarnation, PartitionState>,
    /// The log id of the last applied entry, and the last applied membership.
    pub(crate) applied_log_id_and_membership: SnapshotMeta,
    /// The index of the last entry that this run has finished applying. It is set before the
    /// proposers are notified.
    pub(crate) last_fully_applied_index: u64,
    /// The version and the bytes of the embedding application's replicated state (its `Record`).
    /// The version is the index of the entry that set the state.
    pub(crate) versioned_embedder_state: (u64, Bytes),
    /// The index of the entry that set the `Record` state which the embedding application already
    /// had at startup. Reapplying earlier entries must not overwrite that state with older
    /// versions.
    pub(super) embedder_state_version_at_startup: u64,
    pub(crate) checkpoint: Option<Arc<Checkpoint>>,
    /// The consumer offsets whose value in the engine may differ from the replicated one.
    pub(crate) stale_consumer_offsets: HashSet<PartitionIncarnation>,
    /// If set, any of the engine's consumer offsets may differ from the replicated one. All offsets
    /// are compared once the entries below this index are applied.
    pub(crate) resync_consumer_offsets_at_index: Option<u64>,
    /// Bytes written to the Raft WAL since the last checkpoint began.
    pub(crate) wal_bytes_since_checkpoint: usize,
    /// Snapshots that this run has installed.
    pub(crate) snapshots_installed: u64,
    pub(crate) level: FeatureLevel,
    /// The index of the entry that raised the feature level, if it was applied in this run.
    pub(super) level_upgrade_entry_index: u64,
    /// No entry from this index on changes the catalog.
    pub(super) index_after_last_catalog_change: u64,
    /// Whether a partition's first stored offset may be above its committed start offset.
    pub(crate) may_lack_oldest_messages: bool,
    /// The engine's last count of the messages to verify or copy from the peers, plus the messages
    /// that were marked as missing after that count.
    pub(crate) missing_messages: u64,
    /// Whether a change of the catalog is waiting for a backup to finish.
    pub(crate) is_deletion_blocked_by_backup: bool,
    /// A follower that still needs an entry below this index has delayed the purge for too long,
    /// and gets a snapshot instead.
    pub(crate) purge_overdue_below_index: u64,
    /// The bounds on the timestamps that this node assigns to batches.
    pub(crate) clock_bounds: Option<MajorityClockBounds>,
    /// How long it took to store the last vote.
    pub(crate) vote_save_time: Duration,
    /// The number of completed engine calls that were made to apply entries.
    pub(super) completed_apply_calls: u64,
    cached_batch_bytes: usize,
    /// No entry below this index has its batch's body in memory.
    cache_evicted_below_index: u64,
}

impl StoreState {
    pub(super) fn partition_state_mut(
        &mut self,
        partition: PartitionIncarnation,
    ) -> &mut PartitionState {
        self.partitions.entry(partition).or_default()
    }

    pub(super) fn batch_of_entry(&self, index: u64) -> Option<&Batch> {
        batch_of(&self.entries_by_index.get(&index)?.entry)
    }

    /// Returns the batches of `partition` that are stored in the Raft WAL and overlap `offsets`,
    /// each with its offset in the Raft WAL.
    pub(super) fn wal_batches_with_wal_offsets(
        &self,
        partition: PartitionIncarnation,
        offsets: Range<u64>,
    ) -> Vec<(Batch, u64)> {
        if offsets.is_empty() {
            return Vec::new();
        }
        let overlaps = |it: &Batch| it.base < offsets.end && offsets.start < it.end.offset;
        let find = |slot: &EntrySlot| {
            let batch =
                batch_of(&slot.entry).filter(|it| it.partition == partition && overlaps(it))?;
            Some((batch.clone(), slot.wal_offset.filter(|_| slot.is_batch_stored_in_wal)?))
        };
        self.entries_by_index.values().filter_map(find).collect()
    }

    pub(crate) fn last_log_id(&self) -> Option<LogId> {
        self.entries_by_index
            .values()
            .next_back()
            .map(|slot| slot.entry.log_id)
            .or(self.last_purged)
    }

    pub(crate) fn next_to_apply(&self) -> u64 {
        self.applied_log_id_and_membership.last_log_id.map_or(0, |last| last.index + 1)
    }

    pub(super) fn next_index(&self) -> u64 {
        self.last_log_id().map_or(0, |last| last.index + 1)
    }

    /// Returns the bytes of the applied entries from `index` on. Purged entries are not counted.
    pub(crate) fn applied_bytes_from(&self, index: u64) -> u64 {
        let slots = self.entries_by_index.range(index..self.next_to_apply().max(index));
        slots.map(|(_, slot)| estimated_bytes(&slot.entry, true) as u64).sum()
    }

    /// Bytes that applying the entries will add to the partitions.
    pub(crate) fn bytes_not_yet_in_partitions(&self) -> u64 {
        let batches = self
            .entries_by_index
            .range(self.next_to_apply()..)
            .filter_map(|it| batch_of(&it.1.entry));
        let stored = |partition| {
            self.partitions.get(&partition).map_or(0, |progress| progress.stored_end_offset)
        };
        let pending = batches.filter(|it| !it.lacks_payload && it.base >= stored(it.partition));
        pending.map(|it| u64::from(it.len)).sum()
    }

    pub(super) fn push(&mut self, slot: EntrySlot) {
        if let Some(batch) = batch_of(&slot.entry) {
            self.partition_state_mut(batch.partition).end_in_raft_log = batch.end;
            self.cached_batch_bytes += batch.body.as_ref().map_or(0, Bytes::len);
        }
        if matches!(slot.entry.payload, EntryPayload::Normal(Command::Catalog(_))) {
            self.index_after_last_catalog_change =
                self.index_after_last_catalog_change.max(slot.entry.log_id.index + 1);
        }
        self.cache_evicted_below_index =
            self.cache_evicted_below_index.min(slot.entry.log_id.index);
        self.entries_by_index.insert(slot.entry.log_id.index, slot);
    }

    /// Drops the entries from `index` on.
    pub(super) fn truncate_entries_from(&mut self, index: u64) {
        let dropped = self.entries_by_index.split_off(&index);
        assert!(
            index > self.last_fully_applied_index || self.last_fully_applied_index == 0,
            "applied entry {index} is truncated"
        );
        self.subtract_cached_bytes(&dropped);
        self.index_after_last_catalog_change = self.index_after_last_catalog_change.min(index);
        self.resync_consumer_offsets_at_index =
            self.resync_consumer_offsets_at_index.map(|until| until.min(index));
        self.recompute_partition_ends_from_entries();
    }

    /// Drops the entries up to `last`.
    pub(super) fn purge_entries_through(&mut self, last: LogId) {
        let kept = self.entries_by_index.split_off(&(last.index + 1));
        let dropped = std::mem::replace(&mut self.entries_by_index, kept);
        self.subtract_cached_bytes(&dropped);
        self.last_purged = self.last_purged.max(Some(last));
    }

    /// Recomputes each partition's `end_in_raft_log` from the entries that are not applied yet.
    pub(super) fn recompute_partition_ends_from_entries(&mut self) {
        let first = self.next_to_apply();
        let slots = &self.entries_by_index;
        for progress in self.partitions.values_mut() {
            progress.end_in_raft_log = progress.applied_end;
            progress
                .unwritten_batch_entry_indexes
                .retain(|index| *index >= first && slots.contains_key(index));
        }
        for batch in slots.range(first..).filter_map(|(_, slot)| batch_of(&slot.entry)) {
            self.partitions.entry(batch.partition).or_default().end_in_raft_log = batch.end;
        }
    }

    /// Frees the cached batch bodies of the entries below `needed_from`, and more if the cache is
    /// full. Entries from `flushed` on keep their bodies.
    pub(super) fn evict_cached_batches(&mut self, needed_from: u64, flushed: u64) {
        for (index, slot) in self.entries_by_index.range_mut(self.cache_evicted_below_index..) {
            if *index >= flushed
                || (*index >= needed_from && self.cached_batch_bytes <= BATCH_CACHE_BYTES_MAX)
            {
                break;
            }
            let body = batch_of_mut(&mut slot.entry).and_then(|batch| batch.body.take());
            self.cached_batch_bytes -= body.map_or(0, |body| body.len());
            self.cache_evicted_below_index = index + 1;
        }
    }

    fn subtract_cached_bytes(&mut self, dropped: &BTreeMap<u64, EntrySlot>) {
        let bodies = dropped.values().filter_map(|slot| batch_of(&slot.entry)?.body.as_ref());
        self.cached_batch_bytes -= bodies.map(Bytes::len).sum::<usize>();
    }
}
