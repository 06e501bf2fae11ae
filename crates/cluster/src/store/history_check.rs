//! Verifies at startup that a partition's batches belong to the Raft log, before any of them
//! becomes visible.
//!
//! 1. If the partition's directory is an outdated copy from before a recorded
//!    [fork](super::history_forks) of its history, each batch after the fork is verified
//!    individually. A matching batch does not vouch for the earlier ones there, because journal
//!    replay may have appended current batches to the outdated copy.
//! 2. The last remaining batch is compared with the Raft log, the checkpoint or a peer. This finds
//!    forks that were never recorded, such as those of earlier releases.
//!
//! Batches that fail are quarantined, and recovery marks their offsets for repair from the peers.
//! Until then no checkpoint is taken and the directory stays marked as stale, so an interrupted
//! check is repeated.

use std::collections::HashMap;
use std::io;
use std::ops::Range;

use corelog::internal::LogBounds;
use corelog::internal::format::BatchHeader;
use tokio::sync::Mutex;

use super::batch_reads::ReadOutcome;
use super::discard::DiscardReason;
use super::engine_calls::partition_error;
use super::peer_batch_fetcher::{PeerBatchFetcher, PeerCopyUnavailable, WAITING_FOR_PEER_MESSAGE};
use super::{Store, mark_partition_data_lost};
use crate::entry::{Batch, PartitionIncarnation, PartitionLogEnd, batch_of};
use crate::tasks::boxed;

const READ_CHUNK_BYTES: usize = 1 << 20;

/// The result of comparing a stored batch with the batch that the Raft log has at its offsets.
#[derive(Clone, Copy, PartialEq, Eq)]
enum BatchMatch {
    Same,
    Different,
    /// The batch's timestamp differs from the one in the checkpoint, and no peer has supplied a
    /// copy to compare with. That is not conclusive: if a partition has had no append since the
    /// cluster was initialised, the checkpoint's timestamp may come from a recovery instead of from
    /// the batch.
    TimestampDiffersFromCheckpoint(PeerCopyUnavailable),
    NothingToCompareWith(PeerCopyUnavailable),
}

/// The evidence against which the partitions are checked during one startup.
pub(super) struct PartitionHistoryCheck<'s> {
    store: &'s Store,
    /// For each partition, the batches that the entries describe above its committed offset, in
    /// order.
    batches_in_raft_log: HashMap<PartitionIncarnation, Vec<Batch>>,
    peer_batch_fetcher: Mutex<PeerBatchFetcher<'s>>,
    /// Whether the operator has run `force-init`, so that the node does not wait for its peers.
    is_force_init: bool,
}

impl<'s> PartitionHistoryCheck<'s> {
    pub(super) fn new(store: &'s Store, is_force_init: bool) -> Self {
        let peer_evidence = PeerBatchFetcher::new(store).into();
        let state = store.state();
        let mut entries = HashMap::<_, Vec<_>>::new();
        for batch in state.entries_by_index.values().filter_map(|slot| batch_of(&slot.entry)) {
            if batch.base >= state.partitions[&batch.partition].committed_end_offset {
                entries.entry(batch.partition).or_default().push(batch.clone());
            }
        }
        PartitionHistoryCheck {
            store,
            batches_in_raft_log: entries,
            peer_batch_fetcher: peer_evidence,
            is_force_init,
        }
    }

    /// Checks a partition with these `bounds`, and quarantines the tail that fails the check.
    ///
    /// # Errors
    /// A storage error, or the partition diverges from the log and only an unavailable peer can
    /// show from which offset.
    pub(super) async fn quarantine_diverging_tail(
        &self,
        partition: PartitionIncarnation,
        bounds: LogBounds,
    ) -> io::Result<()> {
        let store = self.store;
        // An earlier run has already verified the batches that are visible or evicted.
        let proven = bounds.visible.max(bounds.local_start);
        let stale_from = store.divergence_offset_if_dir_outdated(partition).await?;
        let mut end = bounds.end;
        if let Some(fork) = stale_from {
            end = self.first_unverified_offset(partition, fork.max(proven)..end).await?;
        }
        let last = PartitionLogEnd { offset: end, timestamp: bounds.last_timestamp };
        let logged =
            self.batch_in_raft_log_containing(partition, end.wrapping_sub(1)).map(|it| it.end);
        if logged.unwrap_or(self.checkpointed_end(partition)) != last {
            end = self
                .first_diverging_offset(partition, proven.max(self.start_offset(partition))..end)
                .await?;
        }
        if stale_from.is_some() || end < bounds.end {
            // Mark the partition as having lost data, so that recovery keeps the Raft entries whose
            // batches this directory lacks. Those entries may have been acknowledged.
            mark_partition_data_lost(&store.dir, partition.incarnation())?;
        }
        if end < bounds.end {
            if stale_from.is_none_or(|fork| end < fork) {
                store.record_new_history_fork(partition, end).await?;
            }
            store.with_partition_state(partition, |progress| {
                progress.stored_end_offset = bounds.end
            });
            boxed(store.truncate_partition(partition, end, DiscardReason::FromAbandonedHistory))
                .await?;
        }
        Ok(())
    }

    /// Returns the offset of the first batch in `offsets` that cannot be verified, or else
    /// `offsets.end`.
    ///
    /// There are two special cases:
    ///
    /// - In a single-node cluster no other copy exists, so unverifiable batches are accepted unless
    ///   a later batch is known to differ from the Raft log.
    /// - No peer can confirm batches below the partition's start offset, so they are accepted only
    ///   if a later batch is verified. Consumers never see them, but they matter because repairs
    ///   and uploads compare them with other copies.
    async fn first_unverified_offset(
        &self,
        partition: PartitionIncarnation,
        offsets: Range<u64>,
    ) -> io::Result<u64> {
        let is_sole = self.store.peers.ids().is_empty();
        let mut next = offsets.start;
        let mut first = None;
        while next < offsets.end {
            let batches =
                match boxed(self.store.read_local(partition, next, READ_CHUNK_BYTES)).await? {
                    ReadOutcome::Batches(batches) => batches,
                    // Continue after the damage, because a later batch may be the last intact copy.
                    ReadOutcome::MissingUpTo(resume) | ReadOutcome::DeletedBelow(resume) => {
                        first.get_or_insert(next);
                        next = resume.max(next + 1);
                        continue;
                    }
                };
            for (header, _) in batches {
                let unproven = *first.get_or_insert(header.base_offset);
                next = Batch::new(partition, &header).end.offset;
                if next <= self.start_offset(partition) {
                    continue;
                }
                match boxed(self.compare_with_cluster_history(partition, &header)).await {
                    BatchMatch::Same => first = None,
                    BatchMatch::NothingToCompareWith(_) if is_sole => {}
                    _ => return Ok(unproven),
                }
            }
        }
        Ok(first.filter(|_| !is_sole).unwrap_or(offsets.end))
    }

    /// Searches backwards for the offset from which the batches in `offsets` differ from the log.
    /// Returns `offsets.end` if the last batch does not differ.
    async fn first_diverging_offset(
        &self,
        partition: PartitionIncarnation,
        offsets: Range<u64>,
    ) -> io::Result<u64> {
        let store = self.store;
        // If the node may have lost entries, or holds part of a snapshot, a mismatch may be the
        // fault of the Raft entry rather than of the stored batch. In that case check only the
        // committed batches here. The others are compared with the leader's batches when those
        // arrive.
        let are_entries_sound = !store.may_have_lost_entries() && !store.has_staged_batches();
        let last = self
            .batches_in_raft_log
            .get(&partition)
            .and_then(|it| it.last())
            .filter(|_| are_entries_sound);
        let logged = last
            .map_or(store.with_partition_state(partition, |it| it.committed_end_offset), |it| {
                it.end.offset
            });
        let mut end = offsets.end;
        // The search stops at an unreadable batch, which the engine repairs later.
        while end.min(logged) > offsets.start
            && let Ok(ReadOutcome::Batches(found)) =
                boxed(store.read_local(partition, end.min(logged) - 1, 1)).await
        {
            let header = &found[0].0;
            match boxed(self.compare_with_cluster_history(partition, header)).await {
                BatchMatch::Different => end = header.base_offset,
                // There is nothing to compare the last batch with, and no other sign that it is
                // stale, so keep it.
                BatchMatch::NothingToCompareWith(_) if end == offsets.end => break,
                BatchMatch::TimestampDiffersFromCheckpoint(PeerCopyUnavailable::Temporary)
                | BatchMatch::NothingToCompareWith(PeerCopyUnavailable::Temporary)
                    if !self.is_force_init =>
                {
                    return Err(partition_error(partition)(format!(
                        "its messages differ from the cluster's, so this node is {WAITING_FOR_PEER_MESSAGE}; start \
                         the other nodes, or run `corelog-broker cluster force-init` if they are lost"
                    )));
                }
                _ => break,
            }
        }
        Ok(end)
    }

    async fn compare_with_cluster_history(
        &self,
        partition: PartitionIncarnation,
        header: &BatchHeader,
    ) -> BatchMatch {
        let verdict = |it: &Batch| {
            if it.matches_header(header) { BatchMatch::Same } else { BatchMatch::Different }
        };
        let Batch { base, end, .. } = Batch::new(partition, header);
        let checkpointed = self.checkpointed_end(partition);
        if end == checkpointed {
            return BatchMatch::Same;
        } else if let Some(logged) = self.batch_in_raft_log_containing(partition, end.offset - 1) {
            return verdict(logged);
        } else if (base + 1..end.offset).contains(&checkpointed.offset) {
            return BatchMatch::Different;
        }
        match self.peer_batch_fetcher.lock().await.committed_batch(partition, base).await {
            Ok(committed) => verdict(&committed),
            Err(why) if end.offset == checkpointed.offset => {
                BatchMatch::TimestampDiffersFromCheckpoint(why)
            }
            Err(why) => BatchMatch::NothingToCompareWith(why),
        }
    }

    fn start_offset(&self, partition: PartitionIncarnation) -> u64 {
        self.store.with_partition_state(partition, |progress| progress.start_offset)
    }

    fn checkpointed_end(&self, partition: PartitionIncarnation) -> PartitionLogEnd {
        self.store.with_partition_state(partition, |progress| progress.applied_end)
    }

    fn batch_in_raft_log_containing(
        &self,
        partition: PartitionIncarnation,
        offset: u64,
    ) -> Option<&Batch> {
        let entries = self.batches_in_raft_log.get(&partition)?;
        let at = entries.partition_point(|it| it.end.offset <= offset);
        entries.get(at).filter(|it| it.base <= offset)
    }
}
