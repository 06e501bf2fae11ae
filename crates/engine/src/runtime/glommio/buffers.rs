//! Buffers from glommio with initialised contents. glommio returns uninitialised memory, over which
//! no slice may be made.

#![allow(unsafe_code, reason = "uninitialised memory can only be written through a pointer")]

use std::cell::RefCell;

use glommio::io::DmaBuffer;

use super::pool::Pool;

thread_local! {
    static POOL: RefCell<Option<Pool>> = const { RefCell::new(None) };
}

/// Keeps a pool installed on this thread. Drop it before the executor.
pub(super) struct Installed(());

/// Makes [`allocate`] and [`note_read`] grow `pool`.
pub(super) fn install(pool: Pool) -> Installed {
    POOL.set(Some(pool));
    Installed(())
}

impl Drop for Installed {
    fn drop(&mut self) {
        POOL.set(None);
    }
}

/// A buffer of `len` bytes that holds zeros or the bytes of an earlier buffer.
pub(in crate::runtime) fn allocate(len: usize) -> DmaBuffer {
    POOL.with_borrow_mut(|pool| {
        loop {
            let mut buffer = glommio::allocate_dma_buffer(len);
            if pool.as_ref().is_some_and(|pool| pool.holds(buffer.as_ptr())) {
                return buffer;
            }
            if !pool.as_mut().is_some_and(|pool| pool.grow(len)) {
                // SAFETY: the buffer owns `len` writable bytes at this pointer.
                unsafe { buffer.as_mut_ptr().write_bytes(0, len) };
                return buffer;
            }
        }
    })
}

/// Grows the pool if a read did not fit into it. glommio allocates the buffers of reads itself.
pub(in crate::runtime) fn note_read(bytes: &[u8]) {
    POOL.with_borrow_mut(|pool| {
        if let Some(pool) = pool
            && !pool.holds(bytes.as_ptr())
        {
            pool.grow(bytes.len());
        }
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buffers_inside_and_outside_the_pool_are_initialised() {
        const POOL: usize = 256 << 10;
        let executor = glommio::LocalExecutorBuilder::default().io_memory(POOL).make().unwrap();
        executor.run(async {
            let forty = || -> Vec<_> { (0..40).map(|_| allocate(16 << 10)).collect() };
            forty().iter_mut().for_each(|buffer| buffer.as_bytes_mut().fill(0xEE));
            let _pool = install(Pool::new(POOL, false, usize::MAX).0);
            for buffer in forty() {
                assert!(!buffer.as_bytes().windows(8).any(|bytes| bytes == [0xEE; 8]));
            }
        });
    }

    #[test]
    fn glommio_never_hands_out_the_inactive_part_of_a_pool() {
        for len in (16..=26).map(|shift| 1 << shift) {
            let executor = glommio::LocalExecutorBuilder::default().io_memory(len).make().unwrap();
            executor.run(async {
                let (mut pool, _) = Pool::new(len, true, usize::MAX);
                let mut held = Vec::new();
                loop {
                    let buffer = glommio::allocate_dma_buffer(4096);
                    let is_active = pool.holds(buffer.as_ptr());
                    assert_eq!(format!("{buffer:?}").contains("UringBuffer"), is_active, "{len}");
                    held.push(buffer);
                    if !is_active && !pool.grow(4096) {
                        break;
                    }
                }
            });
        }
    }
}
