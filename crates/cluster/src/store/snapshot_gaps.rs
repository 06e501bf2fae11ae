//! Handles a *gap* in a received snapshot: offsets for which the sender has no intact batches. If
//! this node has batches there and can prove that they are committed, it keeps them, and the peers
//! can repair their partitions from them.
//!
//! Two Raft logs that agree on an entry agree on all earlier entries. So a local batch is committed
//! if its entry, or a later one, matches one of these:
//!
//! - the snapshot's last term, at an index that the snapshot covers;
//! - the snapshot's last batch of a partition;
//! - the batch that follows the gap.
//!
//! The snapshot identifies a partition's last batch only by its end offset and timestamp, without a
//! checksum, so that weaker match is used only for batches within a gap.

use std::collections::HashMap;
use std::io;

use corelog::Ack;

use super::batch_reads::ReadOutcome;
use super::engine_calls::PendingCalls;
use super::state::StoreState;
use super::wal::InlineBatchReader;
use super::{Checkpoint, Store};
use crate::entry::{Batch, Entry, PartitionIncarnation, PartitionLogEnd, batch_of};
use crate::tasks::boxed;

impl StoreState {
    /// Records which local batches `snapshot` proves to be committed.
    pub(super) fn infer_committed_batches_from_snapshot(&mut self, snapshot: &Checkpoint) {
        let ends: HashMap<PartitionIncarnation, PartitionLogEnd> =
            snapshot.partitions.iter().map(|it| (it.0, it.1)).collect();
        for (partition, end) in &ends {
            self.partition_state_mut(*partition).end_in_incoming_snapshot = *end;
        }
        let term = snapshot.meta.last_log_id.map(|last| last.leader_id);
        let is_last = |batch: &Batch| ends.get(&batch.partition) == Some(&batch.end);
        let mut is_covered = false;
        let mut is_proven = false;
        for (_, slot) in
            self.entries_by_index.range(..=snapshot.last_log_index().unwrap_or(0)).rev()
        {
            // An entry of the snapshot's last term is covered by the snapshot, and so are all
            // earlier entries.
            is_covered |= Some(slot.entry.log_id.leader_id) == term;
            let Some(batch) = batch_of(&slot.entry) else { continue };
            is_proven |= is_covered || is_last(batch);
            let Some(progress) = self.partitions.get_mut(&batch.partition).filter(|_| is_proven)
            else {
                continue;
            };
            progress.committed_end_implied_by_snapshot =
                progress.committed_end_implied_by_snapshot.max(batch.end.offset);
            if is_covered && progress.stored_end_offset >= batch.end.offset {
                progress.committed_end_offset = progress.committed_end_offset.max(batch.end.offset);
            }
        }
    }

    fn has_entry_for_batch(&self, batch: &Batch) -> bool {
        let key = |it: &Batch| (it.partition, it.end, it.checksum);
        let is_same = |entry: &Entry| batch_of(entry).map(key) == Some(key(batch));
        self.entries_by_index.values().any(|slot| is_same(&slot.entry))
    }
}

impl Store {
    /// Marks the batches below `gap_end` that are proven to be committed, and copies the small ones
    /// from the Raft WAL into the partition. `next` is the committed batch at `gap_end`. The caller
    /// holds `write_lock`.
    pub(super) async fn keep_committed_batches_missing_from_snapshot(
        &self,
        partition: PartitionIncarnation,
        gap_end: u64,
        next: Option<&Batch>,
    ) -> io::Result<()> {
        let (last, proven, physical_end) = self.with_partition_state(partition, |it| {
            (
                it.end_in_incoming_snapshot,
                it.committed_end_implied_by_snapshot,
                it.end_including_batches_without_entries(),
            )
        });
        // Look for the snapshot's last batch in the partition's own data, because this node may
        // have lost the Raft entry for it. If it is there, all earlier batches are committed too.
        if (gap_end..=physical_end).contains(&last.offset)
            && let ReadOutcome::Batches(found) =
                boxed(self.read_local(partition, last.offset - 1, 1)).await?
            && Batch::new(partition, &found[0].0).end == last
        {
            self.with_partition_state(partition, |progress| progress.mark_committed_up_to(gap_end));
            return Ok(());
        }
        let has_next = next.is_some_and(|batch| self.state().has_entry_for_batch(batch));
        let proven = if has_next { gap_end } else { proven.min(gap_end) };
        let inline = self.state().wal_batches_with_wal_offsets(partition, physical_end..proven);
        let mut inline_reader = InlineBatchReader::default();
        let mut pending = PendingCalls::default();
        for (batch, at) in inline {
            let body = inline_reader.read_batch(&self.wal_client, at, batch.len as usize).await?;
            self.advance_partition_end_to(partition, batch.base, &mut pending).await?;
            self.store_batch(partition, body, batch.end.offset, Ack::Appended, &mut pending).await;
            pending.wait_for_all_if_full(self).await?;
        }
        pending.wait_for_all(self).await?;
        self.with_partition_state(partition, |progress| {
            progress.mark_committed_up_to(proven.min(progress.stored_end_offset))
        });
        Ok(())
    }
}
