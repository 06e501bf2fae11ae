//! Computes the disk space that a leader's batches would take on this node.
//!
//! A leader may resend batches that this node already stores, and those need no further space.
//! Recognising them can cost a disk read, so only a node that is short of space uses this module.

use std::io;

use bytes::Bytes;
use corelog::internal::format::BatchHeader;

use super::Store;
use super::engine_calls::partition_error;
use super::partition_writes::StoredBatchComparison;
use crate::entry::{Batch, LogId, PartitionIncarnation};

impl Store {
    /// Returns the additional disk bytes that `batch` needs when it arrives with the entry `id`.
    pub(crate) async fn disk_bytes_needed_for_entry(
        &self,
        id: LogId,
        batch: &Batch,
    ) -> io::Result<u64> {
        let is_repeated = {
            let state = self.state();
            id.index < state.next_to_apply()
                || state.entries_by_index.get(&id.index).is_some_and(|slot| slot.entry.log_id == id)
        };
        if is_repeated {
            return Ok(0);
        }
        let in_entry_log = if self.can_bypass_wal(batch) { 0 } else { u64::from(batch.len) };
        Ok(in_entry_log + self.disk_bytes_needed_in_partition(batch).await?)
    }

    /// Returns the additional disk bytes that `batches` need when they arrive with a snapshot.
    pub(crate) async fn disk_bytes_needed_for_snapshot_batches(
        &self,
        partition: PartitionIncarnation,
        batches: &[Bytes],
    ) -> io::Result<u64> {
        let mut bytes = 0;
        for body in batches {
            let batch = Batch::new(
                partition,
                &BatchHeader::parse(body).map_err(partition_error(partition))?,
            );
            bytes += self.disk_bytes_needed_in_partition(&batch).await?;
        }
        Ok(bytes)
    }

    async fn disk_bytes_needed_in_partition(&self, batch: &Batch) -> io::Result<u64> {
        let _write_guard = self.write_lock.lock().await;
        let is_stored = self.is_current_incarnation(batch.partition)
            && (batch.end.offset
                <= self.with_partition_state(batch.partition, |progress| {
                    progress.committed_end_offset
                })
                || self.compare_with_stored(batch).await? == StoredBatchComparison::Same);
        Ok(if is_stored { 0 } else { u64::from(batch.len) })
    }
}
