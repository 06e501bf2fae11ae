//! An allocator that counts the current thread's allocations. Tests use it to show that hostile
//! lengths allocate nothing, and that reused buffers are sufficient.
#![expect(unsafe_code, reason = "a counting allocator is the only witness of allocations")]

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct AllocationStats {
    /// The number of allocations, including reallocations.
    pub(crate) count: u64,
    /// The total number of bytes allocated, including those that were freed again.
    pub(crate) bytes: u64,
}

thread_local! {
    static ALLOCATIONS: Cell<AllocationStats> = const { Cell::new(AllocationStats { count: 0, bytes: 0 }) };
}

/// An allocator that counts per thread, because the test harness has threads of its own.
struct CountingAllocator;

fn record_allocation(bytes: usize) {
    let stats = ALLOCATIONS.get();
    ALLOCATIONS.set(AllocationStats { count: stats.count + 1, bytes: stats.bytes + bytes as u64 });
}

// SAFETY: every call goes to `System` unchanged. The counter is a thread-local without a destructor
// or lazy initialisation, so accessing it cannot allocate, and it is never destroyed.
unsafe impl GlobalAlloc for CountingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        record_allocation(layout.size());
        // SAFETY: the caller upholds the contract of `alloc`, which is the same for `System`.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        // SAFETY: `pointer` came from `System` by `alloc` above, with this layout.
        unsafe { System.dealloc(pointer, layout) }
    }
}

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

/// Runs `work` and returns its allocations on this thread.
pub(crate) fn measure_allocations(work: impl FnOnce()) -> AllocationStats {
    let before = ALLOCATIONS.get();
    work();
    let after = ALLOCATIONS.get();
    AllocationStats { count: after.count - before.count, bytes: after.bytes - before.bytes }
}

#[test]
fn the_allocator_counts_one_box_as_one_allocation() {
    let one = measure_allocations(|| drop(std::hint::black_box(Box::new([7_u64; 4]))));
    assert_eq!(one, AllocationStats { count: 1, bytes: 32 });
}
