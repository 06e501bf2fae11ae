//! Reuses the buffers of large range reads. A new buffer needs new pages, and the kernel takes as
//! long to zero them as it takes to fill them with the downloaded data.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;

/// The buffer lengths that are pooled. A pooled buffer's capacity is a multiple of
/// `CAPACITY_STEP_BYTES`.
const POOLED_BUFFER_SIZE_RANGE: std::ops::RangeInclusive<usize> = 2 << 20..=6 << 20;
const CAPACITY_STEP_BYTES: usize = 512 << 10;
const IDLE_BUFFERS_MAX: usize = 4;

/// A pool of idle buffers, oldest first.
#[derive(Clone, Default)]
pub(crate) struct BufferPool(Arc<Mutex<Vec<Vec<u8>>>>);

impl BufferPool {
    /// Returns an empty buffer with capacity for `len` bytes.
    pub(crate) fn take(&self, len: usize) -> Vec<u8> {
        if !POOLED_BUFFER_SIZE_RANGE.contains(&len) {
            return Vec::with_capacity(len);
        }
        let mut idle = self.idle_buffers();
        let capacity = len.next_multiple_of(CAPACITY_STEP_BYTES);
        match idle.iter().rposition(|buffer| buffer.capacity() == capacity) {
            Some(at) => idle.remove(at),
            None => Vec::with_capacity(capacity),
        }
    }

    /// Wraps `buffer` in `Bytes`. A buffer of a pooled length returns to the pool when the last
    /// reference is dropped.
    pub(crate) fn wrap_in_bytes(&self, buffer: Vec<u8>) -> Bytes {
        match POOLED_BUFFER_SIZE_RANGE.contains(&buffer.len()) {
            true => Bytes::from_owner(PooledBuffer { buffer, pool: self.clone() }),
            false => buffer.into(),
        }
    }

    fn idle_buffers(&self) -> MutexGuard<'_, Vec<Vec<u8>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

struct PooledBuffer {
    buffer: Vec<u8>,
    pool: BufferPool,
}

impl AsRef<[u8]> for PooledBuffer {
    fn as_ref(&self) -> &[u8] {
        &self.buffer
    }
}

impl Drop for PooledBuffer {
    fn drop(&mut self) {
        self.buffer.clear();
        let mut idle = self.pool.idle_buffers();
        idle.push(std::mem::take(&mut self.buffer));
        let oldest = (idle.len() > IDLE_BUFFERS_MAX).then(|| idle.remove(0));
        drop((idle, oldest));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_buffer_is_reused_after_its_last_slice_is_dropped_and_the_pool_is_bounded() {
        let buffers = BufferPool::default();
        let filled = || {
            let mut buffer = buffers.take(3 << 20);
            buffer.resize(3 << 20, 7);
            buffers.wrap_in_bytes(buffer)
        };
        let slice = filled().slice(..1);
        let address = slice.as_ptr();
        assert!(buffers.idle_buffers().is_empty());
        drop(slice);
        let again = buffers.take((3 << 20) - 1);
        assert_eq!((again.as_ptr(), again.len()), (address, 0));
        drop((0..2 * IDLE_BUFFERS_MAX).map(|_| filled()).collect::<Vec<_>>());
        assert_eq!(buffers.idle_buffers().len(), IDLE_BUFFERS_MAX);
    }
}
