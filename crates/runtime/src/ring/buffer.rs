//! A buffer that a file can be read into and written from.

use std::fmt;

use super::local_state;
use super::memory::AlignedAllocation;
use super::queues::IoBackend;

/// Whole blocks of memory with a single owner, from the executor's registered pool if that has
/// space. It may be dropped at any time on its thread, even after the executor.
pub(crate) struct Buffer {
    memory: AlignedAllocation,
    len: usize,
}

impl Buffer {
    /// Allocates a buffer of `len` bytes, a non-zero multiple of [`corelog_io::BLOCK`]. It may
    /// contain old data. This never fails: if the pool is full, the memory comes from the global
    /// allocator.
    pub(crate) fn alloc(len: usize) -> Buffer {
        let local = local_state::current();
        let memory = AlignedAllocation::new(local.as_ref().map(|local| &local.pool), len);
        if let (Some(index), Some(local)) = (memory.chunk_to_register(), &local)
            && let Some(ring) = local.io_backend.borrow_mut().as_mut().and_then(IoBackend::uring)
        {
            // The buffer also works unregistered.
            let _ = local.pool.register_chunk(ring, index);
        }
        Buffer { memory, len }
    }

    /// Returns the length in bytes, after any trimming.
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn as_bytes(&self) -> &[u8] {
        &self.memory.bytes()[..self.len]
    }

    pub(crate) fn as_bytes_mut(&mut self) -> &mut [u8] {
        &mut self.memory.bytes_mut()[..self.len]
    }

    /// Shortens the buffer to its first `len` bytes, without freeing any memory.
    pub(crate) fn trim_to_size(&mut self, len: usize) {
        assert!(len <= self.len, "{len} bytes of a buffer of {}", self.len);
        self.len = len;
    }

    pub(super) fn memory(&self) -> &AlignedAllocation {
        &self.memory
    }
}

impl fmt::Debug for Buffer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Buffer({} bytes)", self.len)
    }
}
