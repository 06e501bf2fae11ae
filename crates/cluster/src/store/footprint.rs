//! Computes the disk space that a leader's batches would take on this node.
//!
//! A leader may repeat batches that the node has. Recognising them can take a read, so only a node that is
//! short of space asks.

use std::io;

use bytes::Bytes;
use corelog::format::BatchHeader;

use super::Store;
use super::calls::failed;
use super::place::Comparison;
use crate::entry::{Batch, Life, LogId};

impl Store {
    /// The bytes that `batch` takes when it arrives with the entry `id`.
    pub(crate) async fn bytes_to_append(&self, id: LogId, batch: &Batch) -> io::Result<u64> {
        let is_repeated = {
            let state = self.state();
            id.index < state.next_to_apply()
                || state.slots.get(&id.index).is_some_and(|slot| slot.entry.log_id == id)
        };
        if is_repeated {
            return Ok(0);
        }
        let in_entry_log = if self.can_reference(batch) { 0 } else { u64::from(batch.len) };
        Ok(in_entry_log + self.bytes_in_partition(batch).await?)
    }

    /// The bytes that `batches` take when they arrive with a snapshot.
    pub(crate) async fn bytes_to_stage(&self, life: Life, batches: &[Bytes]) -> io::Result<u64> {
        let mut bytes = 0;
        for body in batches {
            let batch = Batch::new(life, &BatchHeader::parse(body).map_err(failed(life))?);
            bytes += self.bytes_in_partition(&batch).await?;
        }
        Ok(bytes)
    }

    async fn bytes_in_partition(&self, batch: &Batch) -> io::Result<u64> {
        let _disk = self.disk.lock().await;
        let is_stored = self.is_current(batch.life)
            && (batch.end.offset <= self.with_track(batch.life, |track| track.committed)
                || self.compare(batch).await? == Comparison::Same);
        Ok(if is_stored { 0 } else { u64::from(batch.len) })
    }
}
