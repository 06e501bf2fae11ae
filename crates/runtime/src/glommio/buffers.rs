//! Buffers from glommio with initialised contents. glommio returns uninitialised memory, over which
//! no slice may be made.

#![allow(unsafe_code, reason = "uninitialised memory can only be written through a pointer")]

use std::cell::RefCell;

use corelog_io::BLOCK;
use glommio::io::DmaBuffer;

use crate::memory::huge_pages::{self, PoolPages};

thread_local! {
    /// The address of glommio's pool, and which of its blocks are initialised.
    static POOL: RefCell<(usize, Vec<bool>)> = const { RefCell::new((0, Vec::new())) };
}

/// Keeps the pool's location available to [`allocate`]. Drop it before the executor.
pub(super) struct BufferPoolGuard {
    /// Buffers that occupy the end of the pool, whose exact length is unknown. glommio would
    /// otherwise prefer that part for small buffers.
    _buffers_reserving_pool_end: Vec<DmaBuffer>,
}

/// Finds the address of the executor's pool of `len` bytes, so that each of its blocks is zeroed
/// only once, and requests huge pages if `huge` is set. The pool must not have been used yet.
pub(super) fn prepare_buffer_pool(
    len: usize,
    huge: bool,
    prefault: bool,
) -> (BufferPoolGuard, PoolPages) {
    // Allocate a half, a quarter and so on of the pool, down to 1/128. glommio's buddy allocator
    // keeps its own tables in the pool, and the remaining 1/128 leaves enough space for them.
    let sizes = (1..8).map(|shift| len >> shift).filter(|size| *size >= BLOCK);
    let mut parts: Vec<_> = sizes.clone().map(glommio::allocate_dma_buffer).collect();
    let is_adjacent =
        |pair: &[DmaBuffer]| pair[0].as_ptr().wrapping_add(pair[0].len()) == pair[1].as_ptr();
    assert!(parts.windows(2).all(is_adjacent), "glommio's pool has an unknown layout");
    let start = parts[0].as_mut_ptr();
    let usable = sizes.clone().sum::<usize>();
    // SAFETY: the buffers in `parts` own the whole range (they are adjacent, as asserted above),
    // and their contents are not needed.
    let pages = unsafe { huge_pages::request_huge_pages(start, usable, huge) };
    let smaller = (8..).map(|shift| len >> shift).take_while(|size| *size >= BLOCK);
    let _reserved_tail = smaller.map(glommio::allocate_dma_buffer).collect();
    drop(parts);
    POOL.set((start.addr(), vec![false; usable / BLOCK]));
    if prefault {
        drop(sizes.map(allocate).collect::<Vec<_>>());
    }
    (BufferPoolGuard { _buffers_reserving_pool_end: _reserved_tail }, pages)
}

impl Drop for BufferPoolGuard {
    fn drop(&mut self) {
        POOL.take();
    }
}

/// Allocates a buffer of `len` bytes, a multiple of [`BLOCK`]. It contains zeros or the bytes of an
/// earlier buffer.
pub(crate) fn allocate(len: usize) -> DmaBuffer {
    assert!(len.is_multiple_of(BLOCK), "{len} bytes are not whole blocks");
    let mut buffer = glommio::allocate_dma_buffer(len);
    POOL.with_borrow_mut(|(start, initialised)| {
        for at in (0..len).step_by(BLOCK) {
            let block = buffer.as_mut_ptr().wrapping_add(at);
            let known = initialised.get_mut(block.addr().wrapping_sub(*start) / BLOCK);
            if !known.is_some_and(|known| std::mem::replace(known, true)) {
                // SAFETY: this block is within `buffer`, which owns it.
                unsafe { block.write_bytes(0, BLOCK) };
            }
        }
    });
    buffer
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buffers_inside_and_outside_the_pool_are_initialised() {
        const POOL_BYTES: usize = 256 << 10;
        let executor =
            glommio::LocalExecutorBuilder::default().io_memory(POOL_BYTES).make().unwrap();
        executor.run(async {
            let forty = || -> Vec<_> { (0..40).map(|_| allocate(16 << 10)).collect() };
            forty().iter_mut().for_each(|buffer| buffer.as_bytes_mut().fill(0xEE));
            let _pool = prepare_buffer_pool(POOL_BYTES, false, false);
            for buffer in forty() {
                assert!(!buffer.as_bytes().windows(8).any(|bytes| bytes == [0xEE; 8]));
            }
        });
    }

    #[test]
    fn reused_pool_memory_is_not_zeroed_again_for_any_pool_size() {
        for len in (16..=26).map(|shift| 1 << shift) {
            let executor = glommio::LocalExecutorBuilder::default().io_memory(len).make().unwrap();
            executor.run(async {
                let _pool = prepare_buffer_pool(len, true, false);
                allocate(len / 2).as_bytes_mut()[BLOCK] = 7;
                assert_eq!(allocate(len / 2).as_bytes()[BLOCK], 7, "{len}");
            });
        }
    }
}
