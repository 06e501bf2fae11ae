//! Handles a *suspect* node: a node that may have lost entries which it had acknowledged.
//!
//! Its vote could elect a leader that lacks these entries, so it takes no part in elections until
//! it has caught up. Its partitions keep the batches of the lost entries, which may have been
//! visible or uploaded. Each batch is compared with the entry that arrives for its offsets, and is
//! replaced only if they differ.

use std::io;

use super::Store;
use super::discard::DiscardReason;
use super::engine_calls::PendingCalls;
use super::partition_writes::StoredBatchComparison;
use super::wal::{self, InlineBatchReader, WalRecord};
use crate::entry::batch_of;
use crate::events;
use crate::tasks::boxed;

impl Store {
    pub(crate) fn may_have_lost_entries(&self) -> bool {
        self.state().hard_state.is_suspect
    }

    /// Finds the partitions whose stored batches differ from the log's entries, and returns the
    /// lowest index of an entry for such a partition. The lost part of the Raft WAL may have held a
    /// truncation that removed this entry.
    pub(super) async fn lowest_raft_index_of_diverged_partitions(&self) -> io::Result<Option<u64>> {
        let mut spans = std::collections::HashMap::new();
        {
            let state = self.state();
            for (index, batch) in state
                .entries_by_index
                .iter()
                .filter_map(|(at, slot)| Some((*at, batch_of(&slot.entry)?)))
            {
                if self.is_current_incarnation(batch.partition)
                    && batch.base < state.partitions[&batch.partition].stored_end_offset
                {
                    spans.entry(batch.partition).or_insert((index, batch.clone())).1 =
                        batch.clone();
                }
            }
        }
        let mut contradicted = Vec::new();
        for (first, last) in spans.into_values() {
            if self.compare_with_stored(&last).await? == StoredBatchComparison::Different {
                contradicted.push(first);
            }
        }
        Ok(contradicted.into_iter().min())
    }

    /// Clears `HardState::is_suspect`, so that the node votes again. Call it once the node holds
    /// every entry that it may have acknowledged.
    pub(crate) async fn clear_lost_entries_flag(&self) -> io::Result<()> {
        let write_guard = self.write_lock.lock().await;
        for partition in self.partitions() {
            let (stored, unconfirmed_end) = self.with_partition_state(partition, |it| {
                (it.stored_end_offset, it.end_of_batches_without_entries)
            });
            if unconfirmed_end > stored {
                boxed(self.truncate_partition(partition, stored, DiscardReason::BeyondRaftLogEnd))
                    .await?;
            }
        }
        // Clear the flag before releasing the lock. While the flag is set, truncating the Raft log
        // leaves the batches in the partitions, and nothing would remove them after the loop above.
        self.state().hard_state.is_suspect = false;
        drop(write_guard);
        self.save_hard_state(|hard_state| hard_state.is_suspect = false).await?;
        events::log_node_votes_again();
        Ok(())
    }

    /// Writes the current records to a new segment of the Raft WAL, and deletes the earlier
    /// segments. A crash during the rewrite leaves duplicate entries, which replay tolerates.
    pub(super) async fn rewrite_wal(&self) -> io::Result<()> {
        let mut wal = self.write_lock.lock().await;
        let mut pending = PendingCalls::default();
        wal.pad_until_segment_sealed(&mut pending).await?;
        pending.wait_for_all(self).await?;
        let hard_state = self.state().hard_state.clone();
        let flushed = *self.flushed_below_index.borrow();
        let start = wal.add_hard_state(&hard_state, &mut pending).await?;
        let written: Vec<_> = self
            .state()
            .entries_by_index
            .values()
            .filter_map(|it| Some((it.entry.clone(), it.wal_offset?, it.is_batch_stored_in_wal)))
            .collect();
        let mut inline_reader = InlineBatchReader::default();
        let mut moved = Vec::new();
        for (entry, at, is_inline) in written {
            moved.push((entry.log_id.index, wal.next_offset));
            let mut inline_at = None;
            if let Some(batch) = batch_of(&entry).filter(|_| is_inline) {
                let body =
                    inline_reader.read_batch(&self.wal_client, at, batch.len as usize).await?;
                inline_at = Some(wal.add_inline_batch(&body, &mut pending).await?);
            }
            wal.add_record(&WalRecord::Entry { entry, inline_at, flushed }, &mut pending).await?;
            pending.wait_for_all_if_full(self).await?;
        }
        wal.submit_buffered_messages(&mut pending).await?;
        pending.wait_for_all(self).await?;
        for (index, at) in moved {
            self.state()
                .entries_by_index
                .entry(index)
                .and_modify(|slot| slot.wal_offset = Some(at));
        }
        wal::trim(&self.wal_client, start).await
    }
}
