//! The memory of buffers: a pool on huge pages, with aligned heap allocations as a fallback.
//!
//! The pool starts as reserved address space. Each chunk becomes resident, and is registered with
//! the ring, when a buffer first uses it.
#![allow(unsafe_code, reason = "maps memory and lends it in pieces; contracts in crates/UNSAFE.md")]

use std::alloc::{Layout, alloc_zeroed, dealloc, handle_alloc_error};
use std::cell::RefCell;
use std::io;
use std::ptr::{self, NonNull};
use std::rc::Rc;

use corelog_io::BLOCK;
use rustix::mm::{MapFlags, ProtFlags, mmap_anonymous, munmap};

use super::buddy::{BuddyAllocator, ORDER_MAX};
use super::uring::Uring;
use crate::memory::huge_alloc::huge_page_bytes;
use crate::memory::huge_pages::{self, PoolPages};

/// The smallest unit of registration. It is large enough for the buffers of ordinary reads and
/// writes.
const REGISTERED_CHUNK_BYTES_MIN: usize = 2 << 20;
/// The size limit of a ring's buffer table on Linux 5.13.
const REGISTERED_CHUNKS_MAX: usize = 1024;

/// Whether a chunk is registered with the ring.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ChunkRegistration {
    NotYetRegistered,
    Registered,
    RefusedByKernel,
}

/// One memory mapping, allocated in ranges whose size is a power of two of blocks. Each allocation
/// keeps the pool alive.
pub(super) struct BufferPool {
    mapping_start: *mut u8,
    mapping_len: usize,
    aligned_start: *mut u8,
    len: usize,
    allocator: RefCell<BuddyAllocator>,
    /// The base-2 logarithm of the chunk size in bytes.
    chunk_bytes_log2: u32,
    /// The state of each chunk that may be registered, by its index in the ring's buffer table.
    chunks: RefCell<Vec<ChunkRegistration>>,
    page_kind: PoolPages,
}

impl BufferPool {
    /// A pool that can grow to `len` bytes, rounded down to whole blocks.
    pub(super) fn new(len: usize, huge: bool) -> io::Result<Rc<BufferPool>> {
        let len = len / BLOCK * BLOCK;
        let blocks = u32::try_from(len / BLOCK).map_err(|_| io::ErrorKind::OutOfMemory)?;
        let align = if len < huge_page_bytes() { BLOCK } else { huge_page_bytes() };
        // Map `align` extra bytes, so that the mapping contains an aligned range of `len` bytes.
        let map_len = len.checked_add(align).ok_or(io::ErrorKind::OutOfMemory)?;
        let access = ProtFlags::READ | ProtFlags::WRITE;
        // SAFETY: this creates a new private anonymous mapping at an address that the kernel
        // chooses, so no existing memory is affected.
        let map = unsafe { mmap_anonymous(ptr::null_mut(), map_len, access, MapFlags::PRIVATE) }?;
        let map = map.cast::<u8>();
        // SAFETY: the offset is less than `align`, and the mapping is `align` bytes longer than
        // `len`, so the pointer stays in bounds.
        let start = unsafe { map.add(map.align_offset(align)) };
        let allocator = RefCell::new(BuddyAllocator::new(blocks));
        // SAFETY: the range is within our own mapping, and no part of it has been allocated yet.
        let pages = unsafe { huge_pages::request_huge_pages(start, len, huge) };
        let chunk_shift = len
            .div_ceil(REGISTERED_CHUNKS_MAX)
            .max(REGISTERED_CHUNK_BYTES_MIN)
            .next_power_of_two()
            .ilog2();
        let chunks = RefCell::default();
        Ok(Rc::new(BufferPool {
            mapping_start: map,
            mapping_len: map_len,
            aligned_start: start,
            len,
            allocator,
            chunk_bytes_log2: chunk_shift,
            chunks,
            page_kind: pages,
        }))
    }

    /// Makes all free memory resident.
    pub(super) fn prefault(self: &Rc<Self>) {
        let mut blocks: Vec<_> =
            std::iter::from_fn(|| AlignedAllocation::from_pool(self, BLOCK)).collect();
        blocks.iter_mut().for_each(|block| block.bytes_mut()[0] = 0);
    }

    /// Returns the type of memory pages that back the pool.
    pub(super) fn page_kind(&self) -> PoolPages {
        self.page_kind
    }

    /// Allows the first `lockable` bytes to be registered with `ring`, and registers the first
    /// chunk.
    pub(super) fn register_with_ring(&self, ring: &Uring, lockable: usize) -> io::Result<()> {
        if self.len == 0 {
            return Ok(());
        }
        let count = match self.len <= lockable {
            true => self.len.div_ceil(1 << self.chunk_bytes_log2),
            false => lockable >> self.chunk_bytes_log2,
        };
        if count == 0 {
            return Err(io::Error::other("RLIMIT_MEMLOCK is too low"));
        }
        ring.create_buffer_table(count)?;
        self.chunks.replace(vec![ChunkRegistration::NotYetRegistered; count]);
        self.register_chunk(ring, 0)
    }

    /// Forgets all registrations. Call it after the ring has been dropped.
    pub(super) fn forget_registrations(&self) {
        self.chunks.take();
    }

    /// Registers a chunk. If the kernel refuses, the chunk is used unregistered, and each I/O has
    /// to pin its pages.
    pub(super) fn register_chunk(&self, ring: &Uring, index: u16) -> io::Result<()> {
        let at = usize::from(index) << self.chunk_bytes_log2;
        let chunk = libc::iovec {
            iov_base: self.aligned_start.wrapping_add(at).cast(),
            iov_len: (self.len - at).min(1 << self.chunk_bytes_log2),
        };
        let result = ring.register_memory(index, chunk);
        self.chunks.borrow_mut()[usize::from(index)] = if result.is_ok() {
            ChunkRegistration::Registered
        } else {
            ChunkRegistration::RefusedByKernel
        };
        result
    }
}

impl Drop for BufferPool {
    fn drop(&mut self) {
        // SAFETY: we have owned the mapping since `new`. Every allocation holds a reference to the
        // pool, so none is outstanding. An error could only mean a wrong range, and leaves the
        // memory mapped.
        let _ = unsafe { munmap(self.mapping_start.cast(), self.mapping_len) };
    }
}

/// Block-aligned memory, a whole number of blocks long, with a single owner.
pub(super) struct AlignedAllocation {
    start: NonNull<u8>,
    len: usize,
    origin: MemoryOrigin,
}

enum MemoryOrigin {
    Pool {
        pool: Rc<BufferPool>,
        first_block: u32,
        buddy_order: u8,
    },
    /// The global allocator.
    Heap(Layout),
}

impl AlignedAllocation {
    /// Allocates `len` bytes from `pool`, or from the heap if the pool has no free range of that
    /// size. The memory may contain old data.
    pub(super) fn new(pool: Option<&Rc<BufferPool>>, len: usize) -> AlignedAllocation {
        assert!(
            len > 0 && len.is_multiple_of(BLOCK),
            "a buffer of {len} bytes is not a whole number of blocks"
        );
        pool.and_then(|pool| AlignedAllocation::from_pool(pool, len))
            .unwrap_or_else(|| AlignedAllocation::from_heap(len))
    }

    fn from_pool(pool: &Rc<BufferPool>, len: usize) -> Option<AlignedAllocation> {
        let order = (len / BLOCK).checked_next_power_of_two()?.ilog2() as u8;
        if order > ORDER_MAX {
            return None;
        }
        let at = pool.allocator.borrow_mut().allocate(order)?;
        // SAFETY: the allocated range is within the pool's mapping, so the pointer is in bounds and
        // not null.
        let start = unsafe { NonNull::new_unchecked(pool.aligned_start.add(at as usize * BLOCK)) };
        Some(AlignedAllocation {
            start,
            len,
            origin: MemoryOrigin::Pool {
                pool: Rc::clone(pool),
                first_block: at,
                buddy_order: order,
            },
        })
    }

    fn from_heap(len: usize) -> AlignedAllocation {
        let layout = Layout::from_size_align(len, BLOCK).expect("a length that memory can have");
        // SAFETY: the length is not zero. The memory is zeroed because it must be initialised
        // before it is exposed as a byte slice.
        let start = unsafe { alloc_zeroed(layout) };
        let start = NonNull::new(start).unwrap_or_else(|| handle_alloc_error(layout));
        AlignedAllocation { start, len, origin: MemoryOrigin::Heap(layout) }
    }

    /// Returns the memory's index in the ring's buffer table, if it is registered.
    pub(super) fn registered_buffer_index(&self) -> Option<u16> {
        self.chunk_index_if_in_state(ChunkRegistration::Registered)
    }

    /// Returns the index of the memory's chunk, if that chunk has yet to be registered.
    pub(super) fn chunk_to_register(&self) -> Option<u16> {
        self.chunk_index_if_in_state(ChunkRegistration::NotYetRegistered)
    }

    /// Returns the index of the chunk that contains all of this memory, if there is one and it is
    /// in `state`.
    fn chunk_index_if_in_state(&self, state: ChunkRegistration) -> Option<u16> {
        let MemoryOrigin::Pool { pool, first_block: at, .. } = &self.origin else { return None };
        // A range is aligned to its size, so a range that fits into a chunk never spans two.
        let index = (*at as usize * BLOCK) >> pool.chunk_bytes_log2;
        let fits = self.len <= 1 << pool.chunk_bytes_log2;
        (fits && pool.chunks.borrow().get(index) == Some(&state)).then_some(index as u16)
    }

    /// Returns the start address, to pass to the kernel.
    pub(super) fn pointer(&self) -> *mut u8 {
        self.start.as_ptr()
    }

    pub(super) fn bytes(&self) -> &[u8] {
        // SAFETY: `self` has owned the memory exclusively since `new`, and it is initialised (both
        // the mapping and the heap allocation start zeroed). The kernel writes to it only while a
        // read operation owns `self` by value, so never during this borrow.
        unsafe { std::slice::from_raw_parts(self.start.as_ptr(), self.len) }
    }

    pub(super) fn bytes_mut(&mut self) -> &mut [u8] {
        // SAFETY: the memory is exclusively owned and initialised, and no read is filling it, as in
        // `bytes`. `&mut self` rules out other slices. A write in flight holds a shared reference
        // to its buffer, so no `&mut` can exist while the kernel reads the memory.
        unsafe { std::slice::from_raw_parts_mut(self.start.as_ptr(), self.len) }
    }
}

impl Drop for AlignedAllocation {
    fn drop(&mut self) {
        match &self.origin {
            MemoryOrigin::Pool { pool, first_block: at, buddy_order: order } => {
                pool.allocator.borrow_mut().release(*at, *order)
            }
            // SAFETY: the memory was allocated with this layout, and is freed only once.
            MemoryOrigin::Heap(layout) => unsafe { dealloc(self.start.as_ptr(), *layout) },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn allocations_are_aligned_and_disjoint_and_overflow_to_the_heap() {
        let pool = BufferPool::new(8 * BLOCK, false).expect("a pool");
        let mut all: Vec<_> = (0..9).map(|_| AlignedAllocation::new(Some(&pool), BLOCK)).collect();
        for (number, memory) in all.iter_mut().enumerate() {
            assert!(memory.pointer().addr().is_multiple_of(BLOCK));
            assert_eq!(memory.bytes(), [0; BLOCK]);
            memory.bytes_mut().fill(number as u8 + 1);
        }
        for (number, memory) in all.iter().enumerate() {
            assert_eq!(memory.bytes(), [number as u8 + 1; BLOCK]);
        }
        assert!(matches!(all[7].origin, MemoryOrigin::Pool { .. }));
        assert!(matches!(all[8].origin, MemoryOrigin::Heap(_)), "the pool has only eight blocks");
        all.clear();
        assert!(matches!(
            AlignedAllocation::new(Some(&pool), 8 * BLOCK).origin,
            MemoryOrigin::Pool { .. }
        ));
        assert!(matches!(
            AlignedAllocation::new(Some(&pool), 9 * BLOCK).origin,
            MemoryOrigin::Heap(_)
        ));
        assert!(matches!(AlignedAllocation::new(None, BLOCK).origin, MemoryOrigin::Heap(_)));
    }

    #[test]
    fn an_allocation_stays_valid_after_the_pool_handle_is_dropped() {
        let pool = BufferPool::new(4 << 20, true).expect("a pool");
        let mut memory = AlignedAllocation::new(Some(&pool), 3 * BLOCK);
        drop(pool);
        memory.bytes_mut().fill(9);
        assert_eq!(memory.bytes(), [9; 3 * BLOCK]);
    }

    #[test]
    fn an_empty_pool_falls_back_to_the_heap() {
        let pool = BufferPool::new(BLOCK - 1, true).expect("a pool");
        assert!(matches!(AlignedAllocation::new(Some(&pool), BLOCK).origin, MemoryOrigin::Heap(_)));
    }
}
