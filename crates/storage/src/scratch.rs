//! Buffers that a producer's thread fills and a shard releases, kept for the next append.

use std::mem;
use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;

/// The allocator reuses the memory of shorter batches by itself. That of longer ones it returns to
/// the kernel, so that each page would fault again.
const REUSED_BATCH_BYTES_MIN: usize = 64 << 10;
/// The limits of each pool.
const FREE_BUFFERS_MAX: usize = 64;
const FREE_BYTES_MAX: usize = 4 << 20;
/// A longer buffer is freed, because a small batch would otherwise hold it.
const CHECKSUM_BUFFER_BYTES_MAX: usize = 16 << 10;

/// Pools of buffers for large batches, and for the checksums that are computed when a batch is
/// admitted (verified) and needed again when it is stamped (given its offset and timestamp). Clones
/// share the pools.
#[derive(Debug, Clone, Default)]
pub struct Scratch(Arc<Pools>);

#[derive(Debug, Default)]
struct Pools {
    batches: Pool,
    checksums: Pool,
}

impl Scratch {
    pub(crate) fn take_checksum_buffer(&self) -> Vec<u8> {
        self.0.checksums.take()
    }

    pub(crate) fn return_checksum_buffer(&self, buffer: Vec<u8>) {
        if buffer.capacity() <= CHECKSUM_BUFFER_BYTES_MAX {
            self.0.checksums.put(buffer);
        }
    }

    /// Returns an empty buffer with room for `len` bytes.
    pub(crate) fn take_batch_buffer(&self, len: usize) -> Vec<u8> {
        let reused = (len >= REUSED_BATCH_BYTES_MIN).then(|| self.0.batches.take());
        reused.filter(|it| it.capacity() >= len).unwrap_or_else(|| Vec::with_capacity(len))
    }

    /// Wraps a batch. The buffer of a large one returns to the pool after its last use.
    pub(crate) fn share_batch(&self, batch: Vec<u8>) -> Bytes {
        match batch.len() >= REUSED_BATCH_BYTES_MIN {
            true => Bytes::from_owner(PooledBatch(batch, self.clone())),
            false => batch.into(),
        }
    }
}

struct PooledBatch(Vec<u8>, Scratch);

impl AsRef<[u8]> for PooledBatch {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl Drop for PooledBatch {
    fn drop(&mut self) {
        let PooledBatch(buffer, Scratch(pools)) = self;
        pools.batches.put(mem::take(buffer));
    }
}

/// Keeps free buffers. The lock is held only for a push or a pop, so neither thread waits for the
/// other's work.
#[derive(Debug, Default)]
struct Pool(Mutex<FreeBuffers>);

#[derive(Debug, Default)]
struct FreeBuffers {
    buffers: Vec<Vec<u8>>,
    capacity_bytes: usize,
}

impl Pool {
    fn take(&self) -> Vec<u8> {
        let mut free = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let buffer = free.buffers.pop().unwrap_or_default();
        free.capacity_bytes -= buffer.capacity();
        buffer
    }

    fn put(&self, mut buffer: Vec<u8>) {
        buffer.clear();
        let mut free = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if free.buffers.len() < FREE_BUFFERS_MAX
            && free.capacity_bytes + buffer.capacity() <= FREE_BYTES_MAX
        {
            free.capacity_bytes += buffer.capacity();
            free.buffers.push(buffer);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_batchs_buffer_is_reused_after_its_last_use_within_the_pools_limit() {
        const LEN: usize = FREE_BYTES_MAX / 4;
        let scratch = Scratch::default();
        let batches: Vec<_> = (0..6).map(|_| scratch.share_batch(vec![7; LEN])).collect();
        let held = batches[0].slice(..1);
        drop(batches);
        assert_eq!(scratch.take_batch_buffer(100).capacity(), 100);
        let taken: Vec<_> = (0..5).map(|_| scratch.take_batch_buffer(LEN / 2)).collect();
        let capacities: Vec<_> = taken.iter().map(Vec::capacity).collect();
        assert_eq!(capacities, [LEN, LEN, LEN, LEN, LEN / 2]);
        assert!(taken.iter().all(|it| it.is_empty() && it.as_ptr() != held.as_ptr()));
    }

    #[test]
    fn a_burst_of_small_batches_leaves_few_checksum_buffers() {
        let scratch = Scratch::default();
        (0..1000).for_each(|_| scratch.return_checksum_buffer(Vec::with_capacity(80)));
        let kept = (0..1000).filter(|_| scratch.take_checksum_buffer().capacity() > 0);
        assert_eq!(kept.count(), FREE_BUFFERS_MAX);
    }
}
