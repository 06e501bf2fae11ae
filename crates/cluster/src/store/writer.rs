//! Writes appended entries, in order, and reports them to openraft when they are durable.

use std::io;

use corelog::Ack;
use corelog::internal::format::admit;
use openraft::storage::IOFlushed;
use tokio::sync::mpsc;

use super::Store;
use super::engine_calls::{PendingCalls, partition_error};
use super::partition_writes::StoredBatchComparison;
use super::wal::{WalRecord, WalWriter};
use crate::entry::{Batch, Types, batch_of, estimated_bytes};

/// A batch of at least this many bytes is written only to its partition, and its entry refers to
/// it. A smaller batch is also copied into the Raft WAL, which costs less than a separate sync of
/// the partition.
pub(crate) const WAL_BYPASS_BATCH_BYTES_MIN: u32 = 64 << 10;
/// The maximum number of groups of appends whose writes are in flight. Appends that arrive
/// meanwhile form the next group.
const WRITE_GROUPS_IN_FLIGHT_MAX: usize = 8;

/// The entries of one append call from openraft, and the callback for when they are durable.
pub(super) struct WriteJob {
    pub(super) entry_indexes: Vec<u64>,
    pub(super) callback: IOFlushed<Types>,
}

impl Store {
    /// Writes the queued jobs until a write fails. openraft bounds the number of entries that wait
    /// in `jobs`.
    pub(super) async fn run_writer(
        &self,
        mut jobs: mpsc::UnboundedReceiver<WriteJob>,
    ) -> io::Result<()> {
        let (written, mut to_report) =
            mpsc::channel::<(Vec<WriteJob>, PendingCalls)>(WRITE_GROUPS_IN_FLIGHT_MAX);
        let write = async {
            while let Ok(permit) = written.reserve().await {
                let mut group = Vec::new();
                let mut pending = PendingCalls::default();
                jobs.recv_many(&mut group, 256).await;
                let mut wal = self.write_lock.lock().await;
                for index in group.iter().flat_map(|job| &job.entry_indexes) {
                    self.write_entry(&mut wal, *index, &mut pending).await?;
                }
                wal.submit_buffered_messages(&mut pending).await?;
                permit.send((group, pending));
            }
            Ok(())
        };
        let report = async {
            while let Some((group, mut pending)) = to_report.recv().await {
                pending.wait_for_all(self).await?;
                for WriteJob { entry_indexes: indexes, callback } in group {
                    if let Some(last) = indexes.last() {
                        let is_written = self
                            .state()
                            .entries_by_index
                            .get(last)
                            .is_some_and(|slot| slot.wal_offset.is_some());
                        assert!(is_written, "entry {last} is reported as flushed without a record");
                        self.flushed_below_index.send_replace(last + 1);
                    }
                    callback.io_completed(Ok(()));
                }
                self.evict_cached_batches(0);
            }
            Ok(())
        };
        tokio::try_join!(write, report).map(drop)
    }

    /// Frees the cached batches of the entries below the index `needed_from`, and more if the cache
    /// is full.
    pub(crate) fn evict_cached_batches(&self, needed_from: u64) {
        let flushed = *self.flushed_below_index.borrow();
        self.state().evict_cached_batches(needed_from, flushed);
    }

    async fn write_entry(
        &self,
        wal: &mut WalWriter,
        index: u64,
        pending: &mut PendingCalls,
    ) -> io::Result<()> {
        let entry = self.state().entries_by_index[&index].entry.clone();
        let has_bytes =
            batch_of(&entry).is_none_or(|batch| batch.lacks_payload || batch.body.is_some());
        assert!(has_bytes, "the batch of entry {index} was evicted before it was flushed");
        let mut inline_at = None;
        if let Some(batch) = batch_of(&entry)
            && !self.try_write_directly_to_partition(batch, pending).await?
        {
            self.state()
                .partition_state_mut(batch.partition)
                .unwritten_batch_entry_indexes
                .push_back(index);
            if let Some(body) = &batch.body {
                // Verify the batch first. If it was damaged in transit and became durable, its
                // entry could never be applied.
                admit(body).map_err(partition_error(batch.partition))?;
                inline_at = Some(wal.add_inline_batch(body, pending).await?);
            }
        }
        let bytes = estimated_bytes(&entry, inline_at.is_some());
        let flushed = *self.flushed_below_index.borrow();
        let at = wal.add_record(&WalRecord::Entry { entry, inline_at, flushed }, pending).await?;
        let mut state = self.state();
        state.wal_bytes_since_checkpoint += bytes;
        let slot =
            state.entries_by_index.get_mut(&index).expect("an entry stays until it is flushed");
        (slot.wal_offset, slot.is_batch_stored_in_wal) =
            (Some(inline_at.unwrap_or(at)), inline_at.is_some());
        Ok(())
    }

    /// True if `batch` can go straight into its partition, without a copy in the Raft WAL.
    pub(super) fn can_bypass_wal(&self, batch: &Batch) -> bool {
        batch.len >= WAL_BYPASS_BATCH_BYTES_MIN
            && self.is_current_incarnation(batch.partition)
            && !self.has_pending_entry_without_payload(batch.partition)
    }

    /// Writes the batch directly to its partition. Returns false instead if the batch is small or
    /// has no payload, or if its partition cannot accept it until more entries are applied.
    async fn try_write_directly_to_partition(
        &self,
        batch: &Batch,
        pending: &mut PendingCalls,
    ) -> io::Result<bool> {
        let unconfirmed = self.with_partition_state(batch.partition, |progress| {
            progress.stored_end_offset..progress.end_of_batches_without_entries
        });
        if unconfirmed.contains(&batch.base)
            && self.is_current_incarnation(batch.partition)
            && self.truncate_if_stored_batch_differs(batch).await?
                == StoredBatchComparison::Unreadable
        {
            return Ok(false);
        }
        let Some(body) = batch.body.clone().filter(|_| self.can_bypass_wal(batch)) else {
            return Ok(false);
        };
        let partition = batch.partition;
        self.append_pending_batches(partition, u64::MAX, pending).await?;
        let stored = self.state().partition_state_mut(partition).stored_end_offset;
        if stored >= batch.end.offset {
            pending
                .submit(Some(partition), || self.engine_client.flush(partition.id(), Ack::Durable))
                .await;
        } else {
            self.store_batch(partition, body, batch.end.offset, Ack::Durable, pending).await;
        }
        Ok(true)
    }
}
