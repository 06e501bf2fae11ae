//! A buffer that a file can be read into and written from.

use std::fmt;

use super::local;
use super::memory::Memory;
use super::queues::IoQueues;

/// Whole blocks of memory with one owner, out of the executor's registered pool where that has
/// room. May be dropped at any time on its thread, also after the executor.
pub(crate) struct Buffer {
    memory: Memory,
    len: usize,
}

impl Buffer {
    /// A buffer of `len` bytes, a multiple of [`corelog_io::BLOCK`], which is not zero. Contents
    /// are whatever the memory held before. Never fails: what the pool has no room for comes from
    /// the system's allocator.
    pub(crate) fn alloc(len: usize) -> Buffer {
        let local = local::current();
        let memory = Memory::new(local.as_ref().map(|local| &local.pool), len);
        if let (Some(index), Some(local)) = (memory.chunk_to_register(), &local)
            && let Some(ring) = local.io_queues.borrow_mut().as_mut().and_then(IoQueues::uring)
        {
            // The buffer also works unregistered.
            let _ = local.pool.register(ring, index);
        }
        Buffer { memory, len }
    }

    /// Bytes it shows.
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// Its bytes.
    pub(crate) fn as_bytes(&self) -> &[u8] {
        &self.memory.bytes()[..self.len]
    }

    /// Its bytes, to write to.
    pub(crate) fn as_bytes_mut(&mut self) -> &mut [u8] {
        &mut self.memory.bytes_mut()[..self.len]
    }

    /// Shows only the first `len` bytes from here on; the memory stays as it is.
    pub(crate) fn trim_to_size(&mut self, len: usize) {
        assert!(len <= self.len, "{len} bytes of a buffer of {}", self.len);
        self.len = len;
    }

    pub(super) fn memory(&self) -> &Memory {
        &self.memory
    }
}

impl AsRef<[u8]> for Buffer {
    fn as_ref(&self) -> &[u8] {
        self.as_bytes()
    }
}

impl fmt::Debug for Buffer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Buffer({} bytes)", self.len)
    }
}
