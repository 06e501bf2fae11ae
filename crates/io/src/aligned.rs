//! Block-aligned buffers for O_DIRECT, in safe Rust, with a byte budget.
//!
//! A buffer of `len` bytes allocates `len + BLOCK` and exposes the aligned window inside. For
//! example, a request for 8,192 bytes allocates 12,288, and the window begins at the first multiple
//! of 4,096. Wasting one block per buffer avoids unsafe code. Long-lived buffers are large: a tail
//! buffer has 256 KiB or more, so it wastes under 2 %.

use std::cell::Cell;
use std::fmt;
use std::rc::Rc;

use crate::{BLOCK, Buf};

/// A byte budget for buffer memory. It is local to its thread and cheap to clone.
#[derive(Clone, Debug)]
pub struct BufPool {
    budget: Rc<MemoryBudget>,
}

#[derive(Debug)]
struct MemoryBudget {
    limit_bytes: Cell<usize>,
    used_bytes: Cell<usize>,
    peak_bytes: Cell<usize>,
}

impl BufPool {
    /// Creates a pool that allows at most `limit` bytes to be in use at a time.
    pub fn new(limit: usize) -> Self {
        BufPool {
            budget: Rc::new(MemoryBudget {
                limit_bytes: Cell::new(limit),
                used_bytes: Cell::new(0),
                peak_bytes: Cell::new(0),
            }),
        }
    }

    /// Allocates a zeroed buffer of `len` bytes, or returns `None` if that would exceed the limit.
    /// The bytes count against the limit until the buffer is dropped or, once it is frozen, until
    /// its last clone is dropped.
    ///
    /// # Panics
    /// If `len` is zero or not a multiple of [`BLOCK`].
    pub fn alloc(&self, len: usize) -> Option<AlignedBuf> {
        self.alloc_filled(len, 0)
    }

    /// Like [`BufPool::alloc`], but fills the buffer with `byte`.
    pub(crate) fn alloc_filled(&self, len: usize, byte: u8) -> Option<AlignedBuf> {
        let used = self.budget.used_bytes.get().checked_add(len)?;
        if used > self.budget.limit_bytes.get() {
            return None;
        }
        self.budget.used_bytes.set(used);
        self.budget.peak_bytes.set(self.budget.peak_bytes.get().max(used));
        Some(AlignedBuf { memory: AlignedMemory::new(len, byte, Some(Rc::clone(&self.budget))) })
    }

    /// Changes the limit. Existing buffers are not affected.
    pub fn set_limit(&self, limit: usize) {
        self.budget.limit_bytes.set(limit);
    }

    /// The number of bytes in use.
    pub fn used(&self) -> usize {
        self.budget.used_bytes.get()
    }

    /// The highest number of bytes that were in use at the same time.
    pub fn peak(&self) -> usize {
        self.budget.peak_bytes.get()
    }
}

/// An allocation, and the position of the block-aligned window within it.
struct AlignedMemory {
    bytes: Vec<u8>,
    aligned_start: usize,
    len: usize,
    budget: Option<Rc<MemoryBudget>>,
}

impl AlignedMemory {
    fn new(len: usize, byte: u8, budget: Option<Rc<MemoryBudget>>) -> Self {
        assert!(
            len != 0 && len.is_multiple_of(BLOCK),
            "a buffer's length must be a non-zero multiple of {BLOCK}, not {len}"
        );
        let bytes = vec![byte; len + BLOCK];
        // The vector never grows, so its memory never moves and the window stays aligned.
        let start = bytes.as_ptr().addr().next_multiple_of(BLOCK) - bytes.as_ptr().addr();
        AlignedMemory { bytes, aligned_start: start, len, budget }
    }

    fn aligned_slice(&self) -> &[u8] {
        &self.bytes[self.aligned_start..self.aligned_start + self.len]
    }
}

impl Drop for AlignedMemory {
    fn drop(&mut self) {
        if let Some(budget) = &self.budget {
            budget.used_bytes.set(budget.used_bytes.get() - self.len);
        }
    }
}

/// A writable buffer whose memory begins at a multiple of [`BLOCK`].
pub struct AlignedBuf {
    memory: AlignedMemory,
}

impl AlignedBuf {
    /// Allocates a zeroed buffer of `len` bytes that counts against no budget.
    ///
    /// # Panics
    /// If `len` is zero or not a multiple of [`BLOCK`].
    pub fn new(len: usize) -> Self {
        AlignedBuf { memory: AlignedMemory::new(len, 0, None) }
    }
}

impl AsRef<[u8]> for AlignedBuf {
    fn as_ref(&self) -> &[u8] {
        self.memory.aligned_slice()
    }
}

impl AsMut<[u8]> for AlignedBuf {
    fn as_mut(&mut self) -> &mut [u8] {
        let AlignedMemory { bytes, aligned_start: start, len, .. } = &mut self.memory;
        &mut bytes[*start..*start + *len]
    }
}

impl Buf for AlignedBuf {
    type Bytes = AlignedBytes;

    fn freeze(self, len: usize) -> AlignedBytes {
        let capacity = self.memory.len;
        assert!(
            len.is_multiple_of(BLOCK) && len <= capacity,
            "freeze({len}): the length must be a multiple of {BLOCK}, at most the capacity \
             {capacity}"
        );
        AlignedBytes { memory: Rc::new(self.memory), len }
    }
}

impl fmt::Debug for AlignedBuf {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "AlignedBuf({} bytes)", self.memory.len)
    }
}

/// Immutable bytes of an [`AlignedBuf`]; clones share the memory.
#[derive(Clone)]
pub struct AlignedBytes {
    memory: Rc<AlignedMemory>,
    len: usize,
}

impl AlignedBytes {
    /// Shortens the visible bytes to `len`, as for a read that reached the end of the file. Frees
    /// no memory, and does nothing if `len` exceeds the current length.
    pub fn truncate(&mut self, len: usize) {
        self.len = self.len.min(len);
    }
}

impl AsRef<[u8]> for AlignedBytes {
    fn as_ref(&self) -> &[u8] {
        &self.memory.aligned_slice()[..self.len]
    }
}

impl fmt::Debug for AlignedBytes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "AlignedBytes({} bytes)", self.len)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buffers_are_aligned_and_freezing_does_not_copy() {
        for blocks in [1, 2, 3, 64] {
            let mut buf = AlignedBuf::new(blocks * BLOCK);
            assert!(buf.as_ref().as_ptr().addr().is_multiple_of(BLOCK));
            assert_eq!(buf.as_ref().len(), blocks * BLOCK);
            buf.as_mut().fill(7);
            let address = buf.as_ref().as_ptr().addr();
            let bytes = buf.freeze(BLOCK);
            assert_eq!(bytes.as_ref().as_ptr().addr(), address);
            assert_eq!(bytes.clone().as_ref(), [7; BLOCK]);
        }
    }

    #[test]
    fn a_buffer_counts_against_the_budget_until_its_last_clone_is_dropped() {
        let pool = BufPool::new(3 * BLOCK);
        let a = pool.alloc(2 * BLOCK).expect("within the limit");
        assert!(pool.alloc(2 * BLOCK).is_none(), "four blocks out of three");
        // Only one block remains visible after `freeze`, but both blocks count against the budget.
        let bytes = a.freeze(BLOCK);
        let clone = bytes.clone();
        drop(bytes);
        assert_eq!(pool.used(), 2 * BLOCK);
        drop(clone);
        assert_eq!((pool.used(), pool.peak()), (0, 2 * BLOCK));
        assert!(pool.alloc(3 * BLOCK).is_some());
    }

    #[test]
    fn truncating_a_buffer_shortens_it_but_never_extends_it() {
        let mut bytes = AlignedBuf::new(BLOCK).freeze(BLOCK);
        bytes.truncate(904);
        assert_eq!(bytes.as_ref().len(), 904);
        bytes.truncate(2000);
        assert_eq!(bytes.as_ref().len(), 904);
    }

    #[test]
    #[should_panic(expected = "freeze(4097)")]
    fn freezing_a_buffer_panics_if_the_length_is_not_a_multiple_of_the_block_size() {
        let _ = AlignedBuf::new(2 * BLOCK).freeze(BLOCK + 1);
    }

    #[test]
    #[should_panic(expected = "at most the capacity 4096")]
    fn freeze_panics_on_a_length_above_the_capacity() {
        let _ = AlignedBuf::new(BLOCK).freeze(2 * BLOCK);
    }

    #[test]
    #[should_panic(expected = "non-zero multiple")]
    fn allocating_an_empty_buffer_panics() {
        let _ = AlignedBuf::new(0);
    }
}
