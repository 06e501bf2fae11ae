//! The global allocator of the micro-benchmarks. It counts allocations, can record their
//! backtraces, and can disable huge pages.
//!
//! Counting is per thread, which separates a shard's allocations from its callers'.
#![expect(unsafe_code, reason = "a global allocator is unsafe by its trait")]

use std::alloc::{GlobalAlloc, Layout, System};
use std::backtrace::Backtrace;
use std::cell::Cell;
use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::{Mutex, PoisonError};

use corelog::machine::HugePageAlloc;

/// The counting allocator. Install it in a benchmark:
///
/// ```
/// #[global_allocator]
/// static ALLOCATOR: corelog_bench::micro::BenchAlloc = corelog_bench::micro::BenchAlloc;
/// ```
pub struct BenchAlloc;

/// Which allocator serves page-aligned allocations. It is fixed by `--system-alloc` or by the first
/// such allocation.
static BUFFER_POOL_ALLOCATOR_CHOICE: AtomicU8 = AtomicU8::new(NO_ALLOCATOR_CHOSEN);
const NO_ALLOCATOR_CHOSEN: u8 = 0;
const HUGE_PAGE_ALLOCATOR: u8 = 1;
const SYSTEM_ALLOCATOR: u8 = 2;

thread_local! {
    static ALLOCATION_COUNT: Cell<u64> = const { Cell::new(0) };
    static IS_TRACING: Cell<bool> = const { Cell::new(false) };
}

/// The backtraces of traced allocations. Not thread-local, because a thread-local `Vec` needs a
/// destructor, and the allocator may only use thread-locals without one.
static ALLOCATION_BACKTRACES: Mutex<Vec<Backtrace>> = Mutex::new(Vec::new());

/// Makes the system allocator serve all allocations. Panics if a buffer pool was already allocated.
pub(super) fn use_system_allocator_only() {
    let decided = BUFFER_POOL_ALLOCATOR_CHOICE.compare_exchange(
        NO_ALLOCATOR_CHOSEN,
        SYSTEM_ALLOCATOR,
        Ordering::Relaxed,
        Ordering::Relaxed,
    );
    assert!(
        decided != Err(HUGE_PAGE_ALLOCATOR),
        "a buffer pool was allocated before --system-alloc was applied"
    );
}

/// Returns the number of allocations, including reallocations, that the calling thread has made.
pub fn counted() -> u64 {
    ALLOCATION_COUNT.get()
}

/// With `true`, starts recording a backtrace for each allocation of the calling thread. With
/// `false`, stops and returns the backtraces. Tracing is slow, so do not time anything while it is
/// on.
pub fn traced(on: bool) -> Vec<Backtrace> {
    IS_TRACING.set(on);
    match on {
        true => Vec::new(),
        false => std::mem::take(
            &mut *ALLOCATION_BACKTRACES.lock().unwrap_or_else(PoisonError::into_inner),
        ),
    }
}

fn record_allocation() {
    ALLOCATION_COUNT.set(ALLOCATION_COUNT.get() + 1);
    if IS_TRACING.get() {
        // Do not trace the allocations made by tracing itself.
        IS_TRACING.set(false);
        let trace = Backtrace::force_capture();
        ALLOCATION_BACKTRACES.lock().unwrap_or_else(PoisonError::into_inner).push(trace);
        IS_TRACING.set(true);
    }
}

/// Whether `HugePageAlloc` serves page-aligned allocations. The result never changes after the
/// first call, so memory is always freed by the allocator that provided it.
fn uses_huge_pages() -> bool {
    match BUFFER_POOL_ALLOCATOR_CHOICE.load(Ordering::Relaxed) {
        NO_ALLOCATOR_CHOSEN => {
            let decided = BUFFER_POOL_ALLOCATOR_CHOICE.compare_exchange(
                NO_ALLOCATOR_CHOSEN,
                HUGE_PAGE_ALLOCATOR,
                Ordering::Relaxed,
                Ordering::Relaxed,
            );
            decided != Err(SYSTEM_ALLOCATOR)
        }
        decided => decided == HUGE_PAGE_ALLOCATOR,
    }
}

/// Whether `layout` may be an I/O buffer pool. `HugePageAlloc` treats all other layouts as the
/// system allocator does.
fn may_be_io_buffer_pool(layout: Layout) -> bool {
    layout.align() >= 4096
}

// SAFETY: each call is forwarded unchanged to `System` or to `HugePageAlloc`. The choice depends
// only on the layout's alignment, which is the same when memory is grown or freed, and on
// `BUFFER_POOL_ALLOCATOR_CHOICE`, which is fixed by the first page-aligned allocation at the
// latest. The counters are thread-locals without a destructor or lazy initialisation, so accessing
// them never allocates and is always valid.
unsafe impl GlobalAlloc for BenchAlloc {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        record_allocation();
        if may_be_io_buffer_pool(layout) && uses_huge_pages() {
            // SAFETY: the caller upholds the contract of `alloc`, which is the same for the inner
            // allocator.
            return unsafe { HugePageAlloc.alloc(layout) };
        }
        // SAFETY: the caller upholds the contract of `alloc`, which is the same for `System`.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, start: *mut u8, layout: Layout) {
        if may_be_io_buffer_pool(layout) && uses_huge_pages() {
            // SAFETY: `HugePageAlloc` allocated the memory with this layout (see the comment on the
            // impl).
            return unsafe { HugePageAlloc.dealloc(start, layout) };
        }
        // SAFETY: `System` allocated the memory with this layout (see the comment on the impl).
        unsafe { System.dealloc(start, layout) }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        record_allocation();
        if may_be_io_buffer_pool(layout) && uses_huge_pages() {
            // SAFETY: the caller upholds the contract of `alloc_zeroed`, which is the same for the
            // inner allocator.
            return unsafe { HugePageAlloc.alloc_zeroed(layout) };
        }
        // SAFETY: the caller upholds the contract of `alloc_zeroed`, which is the same for
        // `System`.
        unsafe { System.alloc_zeroed(layout) }
    }

    unsafe fn realloc(&self, start: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        record_allocation();
        if may_be_io_buffer_pool(layout) && uses_huge_pages() {
            // SAFETY: `HugePageAlloc` allocated the memory with this layout (see the comment on the
            // impl).
            return unsafe { HugePageAlloc.realloc(start, layout, size) };
        }
        // SAFETY: `System` allocated the memory with this layout (see the comment on the impl).
        unsafe { System.realloc(start, layout, size) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    // Unit tests run with the system allocator, so they call the `GlobalAlloc` methods directly.
    #[test]
    fn each_allocation_method_counts_once_and_realloc_preserves_contents() {
        let small = Layout::from_size_align(4096, 4096).expect("valid");
        let before = counted();
        // SAFETY: each call passes the allocation's own layout, and only initialised bytes are
        // read.
        unsafe {
            let start = BenchAlloc.alloc(small);
            start.write_bytes(7, 4096);
            let grown = BenchAlloc.realloc(start, small, 3 << 20);
            assert_eq!((*grown, *grown.add(4095)), (7, 7));
            BenchAlloc.dealloc(grown, Layout::from_size_align(3 << 20, 4096).expect("valid"));
            let zeroed = BenchAlloc.alloc_zeroed(small);
            assert_eq!(*zeroed.add(100), 0);
            BenchAlloc.dealloc(zeroed, small);
        }
        assert_eq!(counted() - before, 3);
    }

    #[test]
    fn only_allocations_made_while_tracing_are_recorded() {
        let layout = Layout::from_size_align(64, 8).expect("valid");
        let one = || {
            // SAFETY: allocated and freed with the same layout.
            unsafe { BenchAlloc.dealloc(BenchAlloc.alloc(layout), layout) };
        };
        one();
        assert!(traced(true).is_empty());
        one();
        one();
        let traces = traced(false);
        one();
        assert_eq!(traces.len(), 2);
        assert!(traced(false).is_empty());
        assert!(traces[0].to_string().contains("only_allocations_made_while_tracing"));
    }
}
