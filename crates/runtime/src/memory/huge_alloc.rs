//! A global allocator that puts buffer pools on huge pages, for binaries that want to install it.
#![allow(unsafe_code, reason = "a global allocator is unsafe by its trait")]

use std::alloc::{GlobalAlloc, Layout, System};

use rustix::mm::Advice;

/// The size of a transparent huge page: 2 MiB, 32 MiB or 512 MiB for pages of 4, 16 or 64 KiB.
/// It is computed, because an allocator cannot read it from a file.
pub(crate) fn huge_page_bytes() -> usize {
    // SAFETY: reads a constant of the process, and does not allocate.
    let page = usize::try_from(unsafe { libc::sysconf(libc::_SC_PAGESIZE) }).unwrap_or(4096);
    // A huge page replaces one page of page table entries.
    page * (page / size_of::<u64>())
}

/// The system's allocator, but for allocations that look like a pool of I/O buffers (aligned to
/// 4096 bytes, a huge page or more): those are aligned to and given huge pages, so that the device
/// sees them in a few large pieces.
///
/// A library may not choose its host's allocator; a binary can:
///
/// ```
/// # mod corelog { pub use corelog_runtime as machine; }
/// #[global_allocator]
/// static ALLOCATOR: corelog::machine::HugePageAlloc = corelog::machine::HugePageAlloc;
/// ```
///
/// Only the glommio runtime needs it: before Linux 6.1, or if it has enough locked memory to pin its pools.
#[derive(Debug, Default, Clone, Copy)]
pub struct HugePageAlloc;

/// The layout in which `layout` is allocated, where it is a pool's.
fn pool_layout(layout: Layout) -> Option<Layout> {
    if layout.align() == 4096 && layout.size() >= huge_page_bytes() {
        Layout::from_size_align(layout.size(), huge_page_bytes()).ok()
    } else {
        None
    }
}

// SAFETY: everything is `System`'s; which layout an allocation has there depends on the layout that
// the caller gave and on nothing else, so that it is freed with the one it was made with. `realloc`
// is the trait's own (allocate, copy, free) wherever one of the two layouts is a pool's.
unsafe impl GlobalAlloc for HugePageAlloc {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        let Some(pool) = pool_layout(layout) else {
            // SAFETY: the caller's contract is passed on.
            return unsafe { System.alloc(layout) };
        };
        // SAFETY: the size is that of `layout`, not zero by the caller's contract.
        let start = unsafe { System.alloc(pool) };
        if !start.is_null() {
            let len = pool.size() / pool.align() * pool.align();
            // SAFETY: the range was allocated above, and the advice changes no contents. An error
            // leaves small pages, which is correct as well.
            let _ = unsafe { rustix::mm::madvise(start.cast(), len, Advice::LinuxHugepage) };
        }
        start
    }

    unsafe fn dealloc(&self, start: *mut u8, layout: Layout) {
        // SAFETY: the layout that `alloc` used for `layout`.
        unsafe { System.dealloc(start, pool_layout(layout).unwrap_or(layout)) }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        if pool_layout(layout).is_none() {
            // SAFETY: the caller's contract is passed on.
            return unsafe { System.alloc_zeroed(layout) };
        }
        // SAFETY: as above.
        let start = unsafe { self.alloc(layout) };
        if !start.is_null() {
            // SAFETY: `alloc` answered at least this many bytes.
            unsafe { start.write_bytes(0, layout.size()) };
        }
        start
    }

    unsafe fn realloc(&self, start: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        // SAFETY: size and alignment are valid by the caller's contract.
        let new = unsafe { Layout::from_size_align_unchecked(size, layout.align()) };
        if pool_layout(layout).is_none() && pool_layout(new).is_none() {
            // SAFETY: the caller's contract is passed on.
            return unsafe { System.realloc(start, layout, size) };
        }
        // SAFETY: as above.
        let moved = unsafe { self.alloc(new) };
        if !moved.is_null() {
            // SAFETY: both ranges are that long, and `moved` is new.
            unsafe { start.copy_to_nonoverlapping(moved, layout.size().min(size)) };
            // SAFETY: the caller gives `start` up.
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
        let (small, pool) = (layout(4096, 4096), layout(huge_page_bytes() + (1 << 20), 4096));
        // SAFETY: layouts are those of the allocations; nothing is read that was not written.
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
    fn only_large_page_aligned_allocations_count_as_pools() {
        let huge = huge_page_bytes();
        assert!(pool_layout(layout(huge, 8)).is_none());
        assert!(pool_layout(layout(huge - 1, 4096)).is_none());
        assert_eq!(pool_layout(layout(huge, 4096)), Some(layout(huge, huge)));
    }
}
