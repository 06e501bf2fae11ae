//! Buffers from glommio with initialised contents. glommio returns uninitialised memory, over which
//! no slice may be made.

#![allow(unsafe_code, reason = "uninitialised memory can only be written through a pointer")]

use std::cell::Cell;

use glommio::io::DmaBuffer;

thread_local! {
    /// Start and end address of the initialised part of this thread's pool.
    static INITIALISED: Cell<(usize, usize)> = const { Cell::new((0, 0)) };
}

/// Zeroes most of a new executor's pool once, so that [`allocate`] need not zero every buffer.
///
/// The pool is a buddy allocator that spends under 1/256 of it on its own tables. While unused, it
/// therefore holds one block of each size requested here, adjacent and largest first.
pub(super) fn initialise_pool(pool_len: usize) {
    INITIALISED.set((0, 0));
    let lens = (1..8).map(|shift| pool_len >> shift).filter(|len| *len >= 64 << 10);
    let blocks: Vec<DmaBuffer> = lens.map(allocate).collect();
    let start = blocks.first().map_or(0, |block| block.as_ptr().addr());
    let end = blocks
        .iter()
        .try_fold(start, |at, block| (block.as_ptr().addr() == at).then_some(at + block.len()));
    INITIALISED.set((start, end.unwrap_or(start)));
}

/// A buffer of `len` bytes that holds zeros or the bytes of an earlier buffer.
pub(in crate::runtime) fn allocate(len: usize) -> DmaBuffer {
    let mut buffer = glommio::allocate_dma_buffer(len);
    let ((start, end), at) = (INITIALISED.get(), buffer.as_ptr().addr());
    if at < start || at + len > end {
        // SAFETY: the buffer owns `len` writable bytes at this pointer.
        unsafe { buffer.as_mut_ptr().write_bytes(0, len) };
    }
    buffer
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buffers_inside_and_outside_the_pool_are_initialised() {
        const POOL: usize = 256 << 10;
        let executor = glommio::LocalExecutorBuilder::default().io_memory(POOL).make().unwrap();
        executor.run(async {
            INITIALISED.set((0, 0));
            let forty = || -> Vec<_> { (0..40).map(|_| allocate(16 << 10)).collect() };
            forty().iter_mut().for_each(|buffer| buffer.as_bytes_mut().fill(0xEE));
            initialise_pool(POOL);
            let (start, end) = INITIALISED.get();
            assert_eq!(end - start, POOL / 4 * 3);
            for buffer in forty() {
                assert!(!buffer.as_bytes().windows(8).any(|bytes| bytes == [0xEE; 8]));
            }
        });
    }
}
