//! A global allocator that puts buffer pools on huge pages, for binaries that want to install it.
#![allow(unsafe_code, reason = "a global allocator is unsafe by its trait")]

use std::alloc::{GlobalAlloc, Layout, System};

use rustix::mm::Advice;

/// The size of a transparent huge page: 2 MiB, 32 MiB or 512 MiB for pages of 4, 16 or 64 KiB.
/// It is computed, because an allocator cannot read it from a file.
pub(crate) fn huge_page_bytes() -> usize {
    // SAFETY: `sysconf` only reads a constant of the process, and does not allocate.
    let page = usize::try_from(unsafe { libc::sysconf(libc::_SC_PAGESIZE) }).unwrap_or(4096);
    // A huge page covers as much memory as one page full of page table entries.
    page * (page / size_of::<u64>())
}

/// Wraps the system's allocator, and puts I/O buffer pools on huge pages so that the device sees a
/// few large contiguous ranges. An allocation counts as a pool if it is aligned to 4096 bytes and
/// at least as large as a huge page.
///
/// A library cannot choose the global allocator, so the binary has to install it:
///
/// ```
/// # mod corelog { pub mod machine { pub use corelog_runtime::HugePageAlloc; } }
/// #[global_allocator]
/// static ALLOCATOR: corelog::machine::HugePageAlloc = corelog::machine::HugePageAlloc;
/// ```
///
/// Only the glommio runtime needs it, and only before Linux 6.1 or if glommio has enough locked
/// memory to pin its pools.
#[derive(Debug, Default, Clone, Copy)]
pub struct HugePageAlloc;

/// Returns the huge-page-aligned layout to use if `layout` looks like a buffer pool.
fn huge_page_layout_if_buffer_pool(layout: Layout) -> Option<Layout> {
    if layout.align() == 4096 && layout.size() >= huge_page_bytes() {
        Layout::from_size_align(layout.size(), huge_page_bytes()).ok()
    } else {
        None
    }
}

// SAFETY: all memory comes from `System`. The layout passed to `System` depends only on the
// caller's layout, so each allocation is freed with the layout that it was allocated with. If the
// old or the new layout is a pool's, `realloc` allocates, copies and frees, like the trait's
// default implementation.
unsafe impl GlobalAlloc for HugePageAlloc {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        let Some(pool) = huge_page_layout_if_buffer_pool(layout) else {
            // SAFETY: the caller upholds the contract of `alloc`, and `layout` is passed on
            // unchanged.
            return unsafe { System.alloc(layout) };
        };
        // SAFETY: `pool` has the size of `layout`, which the caller guarantees to be non-zero.
        let start = unsafe { System.alloc(pool) };
        if !start.is_null() {
            let len = pool.size() / pool.align() * pool.align();
            // SAFETY: the range is within the allocation above, and the advice does not change its
            // contents. On an error the memory stays on small pages, which is also correct.
            let _ = unsafe { rustix::mm::madvise(start.cast(), len, Advice::LinuxHugepage) };
        }
        start
    }

    unsafe fn dealloc(&self, start: *mut u8, layout: Layout) {
        // SAFETY: this is the same layout that `alloc` passed to `System` for `layout`.
        unsafe { System.dealloc(start, huge_page_layout_if_buffer_pool(layout).unwrap_or(layout)) }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        if huge_page_layout_if_buffer_pool(layout).is_none() {
            // SAFETY: the caller upholds the contract of `alloc_zeroed`, and `layout` is passed on
            // unchanged.
            return unsafe { System.alloc_zeroed(layout) };
        }
        // SAFETY: the caller upholds the contract of `alloc_zeroed`, which is the same as that of
        // `alloc`.
        let start = unsafe { self.alloc(layout) };
        if !start.is_null() {
            // SAFETY: `start` is not null, so `alloc` returned at least `layout.size()` bytes.
            unsafe { start.write_bytes(0, layout.size()) };
        }
        start
    }

    unsafe fn realloc(&self, start: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        // SAFETY: the caller guarantees that `size` and the alignment form a valid layout.
        let new = unsafe { Layout::from_size_align_unchecked(size, layout.align()) };
        if huge_page_layout_if_buffer_pool(layout).is_none()
            && huge_page_layout_if_buffer_pool(new).is_none()
        {
            // SAFETY: the caller upholds the contract of `realloc`. Neither layout is a pool's, so
            // `System` uses both unchanged.
            return unsafe { System.realloc(start, layout, size) };
        }
        // SAFETY: the caller upholds the contract of `realloc`, so the size of `new` is not zero.
        let moved = unsafe { self.alloc(new) };
        if !moved.is_null() {
            // SAFETY: both allocations are at least this long, and they cannot overlap because
            // `moved` is newly allocated.
            unsafe { start.copy_to_nonoverlapping(moved, layout.size().min(size)) };
            // SAFETY: `start` was allocated here with `layout`, and the caller gives up its
            // ownership.
            unsafe { self.dealloc(start, layout) };
        }
        moved
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn layout(size: usize, align: usize) -> Layout {
        Layout::from_size_align(size, align).expect("a valid layout")
    }

    #[test]
    fn pools_stay_huge_page_aligned_and_keep_their_contents_across_realloc() {
        let small = layout(4096, 4096);
        let pool = layout(huge_page_bytes() + (1 << 20), 4096);
        // SAFETY: each pointer is passed with the layout that it was allocated with, and only
        // initialised bytes are read.
        unsafe {
            let start = HugePageAlloc.alloc(small);
            start.write_bytes(0xA5, small.size());
            let grown = HugePageAlloc.realloc(start, small, pool.size());
            assert_eq!(grown.addr() % huge_page_bytes(), 0);
            assert_eq!((*grown, *grown.add(4095)), (0xA5, 0xA5));
            let shrunk = HugePageAlloc.realloc(grown, pool, small.size());
            assert_eq!((*shrunk, *shrunk.add(4095)), (0xA5, 0xA5));
            HugePageAlloc.dealloc(shrunk, small);
            let zeroed = HugePageAlloc.alloc_zeroed(pool);
            assert!((0..pool.size()).step_by(4096).all(|at| *zeroed.add(at) == 0));
            HugePageAlloc.dealloc(zeroed, pool);
        }
    }

    #[test]
    fn only_allocations_that_are_large_and_page_aligned_count_as_buffer_pools() {
        let huge = huge_page_bytes();
        assert!(huge_page_layout_if_buffer_pool(layout(huge, 8)).is_none());
        assert!(huge_page_layout_if_buffer_pool(layout(huge - 1, 4096)).is_none());
        assert_eq!(huge_page_layout_if_buffer_pool(layout(huge, 4096)), Some(layout(huge, huge)));
    }
}
