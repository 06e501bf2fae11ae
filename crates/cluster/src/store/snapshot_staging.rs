//! Receives a snapshot. Its batches are *staged*: they go straight into the partitions, a few at a
//! time, before openraft installs the snapshot.
//!
//! The node keeps its Raft log and its vote meanwhile. An interrupted transfer is harmless, because
//! everything in a snapshot is committed: it only leaves the catalog and some partitions ahead of
//! the applied entries, as a restart does. The next transfer resumes after the staged batches.
//!
//! A local batch that is not visible yet is replaced only if it differs from the snapshot's batch,
//! which proves that its entry can never be committed. Where the snapshot lacks batches, the local
//! ones are kept or quarantined.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use corelog::Ack;
use corelog::internal::format::BatchHeader;

use super::discard::DiscardReason;
use super::engine_calls::{PendingCalls, partition_error};
use super::partition_writes::StoredBatchComparison;
use super::{Checkpoint, Store};
use crate::entry::{Batch, PartitionIncarnation};
use crate::tasks::boxed;

impl Store {
    /// True if partitions may hold batches of a snapshot that no checkpoint covers.
    pub(crate) fn has_staged_batches(&self) -> bool {
        let state = self.state();
        state.hard_state.staging_until
            > state.checkpoint.as_ref().and_then(|it| it.last_log_index())
    }

    /// True from the start of a snapshot transfer until the applied index has reached the
    /// snapshot's last index.
    pub(crate) fn is_receiving_snapshot(&self) -> bool {
        let state = self.state();
        state.hard_state.staging_until >= Some(state.next_to_apply())
    }

    /// Imports the snapshot's catalog. Returns, for each of its partitions, the offset from which
    /// this node needs batches.
    pub(crate) async fn begin_staging(&self, snapshot: &Checkpoint) -> io::Result<Vec<u64>> {
        if self.state().hard_state.staging_until < snapshot.last_log_index() {
            self.save_hard_state(|hard_state| {
                hard_state.staging_until = hard_state.staging_until.max(snapshot.last_log_index())
            })
            .await?;
        }
        let mut write_guard = self.write_lock.lock().await;
        let (applied, export) = &snapshot.catalog;
        let import = || async {
            match self.catalog.applied() < *applied {
                true => self.catalog.import(export.to_vec()).await,
                false => Ok(()),
            }
        };
        let imported;
        (write_guard, imported) = self.change_catalog(write_guard, import).await;
        self.stop_node_on_error(imported.map_err(io::Error::other))?;
        self.state().infer_committed_batches_from_snapshot(snapshot);
        self.stop_node_on_error(
            self.lower_divergence_offsets(|progress| progress.committed_end_offset).await,
        )?;
        drop(write_guard);
        let mut state = self.state();
        Ok(snapshot
            .partitions
            .iter()
            .map(|(partition, ..)| state.partition_state_mut(*partition).committed_end_offset)
            .collect())
    }

    /// Records that the sender has deleted the batches below `start`, which is not beyond the
    /// snapshot's end.
    pub(crate) fn record_sender_start_offset(&self, partition: PartitionIncarnation, start: u64) {
        self.with_partition_state(partition, |progress| {
            progress.start_offset = progress.start_offset.max(start)
        });
    }

    /// Frees space before the rest of `snapshot` arrives: deletes the batches below its start
    /// offsets, and lets tiering evict segments.
    pub(crate) async fn delete_below_snapshot_start_offsets(
        &self,
        snapshot: &Checkpoint,
    ) -> io::Result<()> {
        self.sync_staged_batches().await?;
        let _write_guard = self.write_lock.lock().await;
        let mut pending = PendingCalls::default();
        let delete = async {
            for &(partition, start) in snapshot.starts.iter().flatten() {
                let (committed, physical_end) = self.with_partition_state(partition, |it| {
                    (it.committed_end_offset, it.end_including_batches_without_entries())
                });
                // Local batches that are not visible yet and extend beyond the start offset may
                // belong to the log, so keep them.
                let start = if physical_end > start { start.min(committed) } else { start };
                if self.is_current_incarnation(partition) {
                    self.record_sender_start_offset(partition, start);
                    self.skip_offsets_missing_from_snapshot(partition, start, None).await?;
                    boxed(self.raise_start_offsets(&[(partition, start)], &mut pending)).await?;
                }
            }
            pending.wait_for_all(self).await
        };
        self.stop_node_on_error(delete.await)
    }

    /// Stores consecutive committed batches. Any offsets that the partition lacks between its start
    /// offset and these batches are marked for repair from the peers.
    pub(crate) async fn stage_batches(
        &self,
        partition: PartitionIncarnation,
        batches: Vec<Bytes>,
    ) -> io::Result<()> {
        let _write_guard = self.write_lock.lock().await;
        let mut pending = PendingCalls::default();
        let stage = async {
            for body in batches.into_iter().filter(|_| self.is_current_incarnation(partition)) {
                self.stage_batch(partition, body, &mut pending).await?;
            }
            pending.wait_for_all(self).await
        };
        self.stop_node_on_error(stage.await)
    }

    async fn stage_batch(
        &self,
        partition: PartitionIncarnation,
        body: Bytes,
        pending: &mut PendingCalls,
    ) -> io::Result<()> {
        let batch =
            Batch::new(partition, &BatchHeader::parse(&body).map_err(partition_error(partition))?);
        let base = batch.base;
        let end = batch.end.offset;
        let committed = self.state().partition_state_mut(partition).committed_end_offset;
        if end <= committed {
            return Ok(());
        }
        // If the partition already has this batch, the batches before it match too.
        if base > committed
            && self.compare_with_stored(&batch).await? != StoredBatchComparison::Same
        {
            pending.wait_for_all(self).await?;
            self.skip_offsets_missing_from_snapshot(partition, base, Some(&batch)).await?;
        }
        if base
            < self.with_partition_state(partition, |progress| {
                progress.end_including_batches_without_entries()
            })
        {
            self.truncate_if_stored_batch_differs(&batch).await?;
        }
        if self.state().partition_state_mut(partition).stored_end_offset < end {
            self.store_batch(partition, body, end, Ack::Appended, pending).await;
        }
        let mut state = self.state();
        let progress = state.partition_state_mut(partition);
        (progress.committed_end_offset, progress.needs_flush) = (end, true);
        Ok(())
    }

    /// Advances the partition to `offset`, below which the sender has no more batches. `next` is
    /// the sender's batch at `offset`.
    ///
    /// Skipped offsets above the partition's start offset are marked for repair from the peers,
    /// unless this node has batches for them that are proven to be committed.
    async fn skip_offsets_missing_from_snapshot(
        &self,
        partition: PartitionIncarnation,
        offset: u64,
        next: Option<&Batch>,
    ) -> io::Result<()> {
        let start = self.with_partition_state(partition, |progress| progress.start_offset);
        let committed =
            || self.with_partition_state(partition, |progress| progress.committed_end_offset);
        if offset > committed().max(start) {
            self.keep_committed_batches_missing_from_snapshot(partition, offset, next).await?;
        }
        if offset > committed() {
            boxed(self.truncate_partition(
                partition,
                committed(),
                DiscardReason::UnverifiableBelow(offset),
            ))
            .await?;
        }
        if offset <= committed() {
            return Ok(());
        }
        if start > committed() {
            self.reset_partition(partition, start.min(offset)).await?;
        }
        boxed(self.extend_with_missing_offsets(partition, offset)).await?;
        self.state().partition_state_mut(partition).committed_end_offset = offset;
        Ok(())
    }

    /// Makes the staged batches durable and then visible, so that tiering can free disk space.
    pub(crate) async fn sync_staged_batches(&self) -> io::Result<()> {
        let ahead =
            |(partition, progress): (&PartitionIncarnation, &super::state::PartitionState)| {
                (progress.committed_end_offset > progress.applied_end.offset)
                    .then_some((*partition, progress.committed_end_offset))
            };
        let staged: Vec<_> = self.state().partitions.iter().filter_map(ahead).collect();
        let partitions: Vec<_> = staged.iter().map(|(partition, _)| *partition).collect();
        self.stop_node_on_error(boxed(self.flush_partitions(&partitions)).await)?;
        if self.state().hard_state.staged != staged {
            self.save_hard_state(|hard_state| hard_state.staged.clone_from(&staged)).await?;
        }
        let _write_guard = self.write_lock.lock().await;
        let mut pending = PendingCalls::default();
        for (partition, end) in
            staged.into_iter().filter(|(partition, _)| self.is_current_incarnation(*partition))
        {
            pending
                .submit(Some(partition), || self.engine_client.log(partition.id()).set_visible(end))
                .await;
            self.stop_node_on_error(pending.wait_for_all_if_full(self).await)?;
        }
        self.stop_node_on_error(pending.wait_for_all(self).await)
    }

    /// Completes the transfer, after all batches that the sender has for `snapshot` are staged.
    pub(crate) async fn finish_staging(&self, snapshot: &Checkpoint) -> io::Result<()> {
        self.wait_until_all_flushed().await;
        let finish = async {
            let _write_guard = self.write_lock.lock().await;
            for (partition, end, _) in snapshot
                .partitions
                .iter()
                .filter(|(partition, ..)| self.is_current_incarnation(*partition))
            {
                self.skip_offsets_missing_from_snapshot(*partition, end.offset, None).await?;
            }
            let has_last = {
                let state = self.state();
                let found =
                    snapshot.last_log_index().and_then(|index| state.entries_by_index.get(&index));
                found.map(|slot| slot.entry.log_id) == snapshot.meta.last_log_id
                    || state.applied_log_id_and_membership.last_log_id >= snapshot.meta.last_log_id
            };
            // If the log lacks the snapshot's last entry, the batches beyond the snapshot belong to
            // conflicting entries, so truncate them.
            if has_last { Ok(()) } else { self.truncate_partitions(|_| 0).await }
        };
        self.stop_node_on_error(finish.await)?;
        self.sync_staged_batches().await
    }

    /// Makes a staged snapshot the applied state.
    pub(super) async fn install_staged_snapshot(
        &self,
        snapshot: Arc<Checkpoint>,
    ) -> io::Result<()> {
        let write_guard = self.write_lock.lock().await;
        let (version, record) = snapshot.record.clone();
        self.replace_embedder_state(version, record).await?;
        // Flush first, because the checkpoint also covers the batches that were applied earlier.
        let partitions: Vec<_> =
            snapshot.partitions.iter().map(|(partition, ..)| *partition).collect();
        boxed(self.flush_partitions(&partitions)).await?;
        boxed(self.save_checkpoint(Arc::clone(&snapshot))).await?;
        {
            let mut state = self.state();
            assert!(
                state.applied_log_id_and_membership.last_log_id <= snapshot.meta.last_log_id,
                "the snapshot is older than the applied state"
            );
            snapshot.restore_into(&mut state);
            (state.resync_consumer_offsets_at_index, state.snapshots_installed) =
                (Some(0), state.snapshots_installed + 1);
        }
        let starts = partitions.iter().map(|partition| (*partition, 0)).collect::<Vec<_>>();
        let mut pending = PendingCalls::default();
        boxed(self.raise_start_offsets(&starts, &mut pending)).await?;
        pending.wait_for_all(self).await?;
        drop(write_guard);
        match self.has_staged_batches() {
            true => Ok(()),
            false => self.save_hard_state(|hard_state| hard_state.staged.clear()).await.map(drop),
        }
    }
}
