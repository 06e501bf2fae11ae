//! Leases: slices of a shard's buffers that are lent to any thread without copying, and return to
//! the shard when dropped.
//!
//! A runtime's buffer may be dropped only on its own thread. So the shard keeps the buffer in a
//! slot of a fixed-size table, and hands out a [`bytes::Bytes`] that points into it. When the last
//! clone of that is dropped, on any thread, it pushes the slot's index onto a stack of returned
//! slots. The push is one compare-and-swap on preallocated memory, so it cannot fail or wait for
//! the shard. The shard takes the whole stack when it next reclaims leases, and only then drops its
//! buffers.
//!
//! Leases may outlive the shard. Its thread then sleeps until they return, and frees their memory.
#![allow(unsafe_code, reason = "a Send view of memory that a slot of the home shard keeps alive")]

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::ops::Range;
use std::ptr::NonNull;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::thread::{self, Thread};

use bytes::Bytes;

use super::buffer::RealBytes;

/// The null link, which marks the bottom of the stack of returned slots.
const NO_SLOT: u32 = u32::MAX;

/// The leases of one shard, local to its thread.
pub(crate) struct Leases {
    returned_slots: Arc<ReturnedSlotStack>,
    /// The buffer that each slot keeps alive.
    lent_buffers_by_slot: RefCell<Vec<Option<RealBytes>>>,
    free_slots: RefCell<Vec<u32>>,
    /// A buffer that is lent to a hundred readers counts against the budget only once.
    usage_by_address: RefCell<HashMap<usize, BufferUsage>>,
    pinned_bytes: Cell<usize>,
    pinned_bytes_max: usize,
    fallback_copy_count: Cell<u64>,
}

/// The borrowers of one buffer.
#[derive(Default)]
struct BufferUsage {
    lease_count: usize,
    /// The range that was last copied for lack of a slot, and its copy. One append can wake more readers
    /// than there are slots, and they share it.
    last_copy: (Range<usize>, Weak<Vec<u8>>),
}

struct SharedCopy(Arc<Vec<u8>>);

impl AsRef<[u8]> for SharedCopy {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

/// A lock-free stack of returned slots, linked by slot index.
struct ReturnedSlotStack {
    head: AtomicU32,
    next_slot_links: Box<[AtomicU32]>,
    /// The thread of a shard that has ended, which each push wakes.
    waiter: OnceLock<Thread>,
}

/// The borrower's side of a lease, which a `Bytes` owns.
struct LeasedSlice {
    start: NonNull<u8>,
    len: usize,
    slot: u32,
    returned_slots: Arc<ReturnedSlotStack>,
}

// SAFETY: a view only reads the memory of the `RealBytes` in its slot. That memory is in an `Rc`, so
// it does not move, and it is frozen or the result of a completed read, so it is never written again.
// The slot is emptied only after the view has been dropped. The view never drops any part of the value.
unsafe impl Send for LeasedSlice {}

impl AsRef<[u8]> for LeasedSlice {
    fn as_ref(&self) -> &[u8] {
        // SAFETY: `start` and `len` describe a part of the slot's value, which outlives `self`: the
        // slot is reclaimed only after `drop` below has pushed it onto the stack. If the shard ends
        // first, the value is leaked.
        unsafe { std::slice::from_raw_parts(self.start.as_ptr(), self.len) }
    }
}

impl Drop for LeasedSlice {
    fn drop(&mut self) {
        self.returned_slots.push(self.slot);
    }
}

impl ReturnedSlotStack {
    fn push(&self, slot: u32) {
        let mut head = self.head.load(Ordering::Relaxed);
        loop {
            self.next_slot_links[slot as usize].store(head, Ordering::Relaxed);
            // Release ordering: all reads through the view, and the store of the link, happen
            // before the shard sees the slot. Acquire ordering: see `wait_until_all_returned`.
            match self.head.compare_exchange_weak(head, slot, Ordering::AcqRel, Ordering::Relaxed) {
                Ok(_) => return self.waiter.get().into_iter().for_each(Thread::unpark),
                Err(now) => head = now,
            }
        }
    }

    /// Empties the stack and returns its head. Slots are never popped individually, so there is no
    /// ABA problem: a slot is on the stack at most once, and is pushed again only after it was lent
    /// again.
    fn detach_all_and_return_head(&self) -> u32 {
        if self.head.load(Ordering::Relaxed) == NO_SLOT {
            return NO_SLOT;
        }
        self.head.swap(NO_SLOT, Ordering::Acquire)
    }
}

impl Leases {
    /// Creates a table for `slots` leases, which together may pin at most `bytes_max` bytes of
    /// distinct buffers.
    pub(crate) fn new(slots: usize, bytes_max: usize) -> Self {
        let slots = u32::try_from(slots).unwrap_or(NO_SLOT).min(NO_SLOT - 1);
        Leases {
            returned_slots: Arc::new(ReturnedSlotStack {
                head: AtomicU32::new(NO_SLOT),
                next_slot_links: (0..slots).map(|_| AtomicU32::new(NO_SLOT)).collect(),
                waiter: OnceLock::new(),
            }),
            lent_buffers_by_slot: RefCell::new((0..slots).map(|_| None).collect()),
            free_slots: RefCell::new((0..slots).rev().collect()),
            usage_by_address: RefCell::new(HashMap::with_capacity(slots as usize)),
            pinned_bytes: Cell::new(0),
            pinned_bytes_max: bytes_max,
            fallback_copy_count: Cell::new(0),
        }
    }

    /// Lends `range` of `from` to any thread. Returns a copy instead if the slots or the byte
    /// budget are exhausted. Panics if `range` is out of bounds.
    pub(crate) fn lend(&self, from: &RealBytes, range: Range<usize>) -> Bytes {
        let whole = from.as_ref();
        let part = &whole[range.clone()];
        if part.is_empty() {
            return Bytes::new();
        }
        self.reclaim_returned();
        let Some(slot) = self.occupy_slot(from) else { return self.copy(whole, range) };
        let view = LeasedSlice {
            start: NonNull::from(part).cast(),
            len: part.len(),
            slot,
            returned_slots: Arc::clone(&self.returned_slots),
        };
        Bytes::from_owner(view)
    }

    /// Returns a copy of `buffer[range]`. Only a lent buffer's copy can be shared, because only its
    /// address cannot be reused.
    fn copy(&self, buffer: &[u8], range: Range<usize>) -> Bytes {
        self.fallback_copy_count.set(self.fallback_copy_count.get() + 1);
        let mut usages = self.usage_by_address.borrow_mut();
        let Some(BufferUsage { last_copy, .. }) = usages.get_mut(&buffer.as_ptr().addr()) else {
            return Bytes::copy_from_slice(&buffer[range]);
        };
        let shared = last_copy.1.upgrade().filter(|_| last_copy.0 == range);
        let copy = shared.unwrap_or_else(|| Arc::new(buffer[range.clone()].to_vec()));
        *last_copy = (range, Arc::downgrade(&copy));
        Bytes::from_owner(SharedCopy(copy))
    }

    /// Stores a clone of `from` in a free slot. Returns `None` if the slots or the byte budget are
    /// exhausted.
    fn occupy_slot(&self, from: &RealBytes) -> Option<u32> {
        let (buffer, len) = address_and_pinned_bytes(from);
        let mut buffers = self.usage_by_address.borrow_mut();
        let lent = buffers.contains_key(&buffer);
        let bytes = self.pinned_bytes.get() + if lent { 0 } else { len };
        if bytes > self.pinned_bytes_max {
            return None;
        }
        let slot = self.free_slots.borrow_mut().pop()?;
        buffers.entry(buffer).or_default().lease_count += 1;
        self.pinned_bytes.set(bytes);
        self.lent_buffers_by_slot.borrow_mut()[slot as usize] = Some(from.clone());
        Some(slot)
    }

    /// Reclaims every lease that was dropped, and returns their number.
    pub(crate) fn reclaim_returned(&self) -> usize {
        let mut slot = self.returned_slots.detach_all_and_return_head();
        let mut count = 0;
        while slot != NO_SLOT {
            let next = self.returned_slots.next_slot_links[slot as usize].load(Ordering::Relaxed);
            self.vacate_slot(slot);
            slot = next;
            count += 1;
        }
        count
    }

    /// Blocks the thread until every lease is reclaimed.
    pub(crate) fn wait_until_all_returned(&self) {
        self.returned_slots.waiter.get_or_init(thread::current);
        // A push either precedes this update, and is reclaimed below, or follows it and sees the waiter.
        self.returned_slots.head.fetch_add(0, Ordering::AcqRel);
        self.reclaim_returned();
        while self.outstanding_count() > 0 {
            thread::park();
            self.reclaim_returned();
        }
    }

    fn vacate_slot(&self, slot: u32) {
        let value = self.lent_buffers_by_slot.borrow_mut()[slot as usize]
            .take()
            .expect("a lease returns once");
        let (buffer, len) = address_and_pinned_bytes(&value);
        let mut buffers = self.usage_by_address.borrow_mut();
        let count = &mut buffers.get_mut(&buffer).expect("a lent buffer is counted").lease_count;
        *count -= 1;
        if *count == 0 {
            buffers.remove(&buffer);
            self.pinned_bytes.set(self.pinned_bytes.get() - len);
        }
        self.free_slots.borrow_mut().push(slot);
        // Drop the value last and outside the borrows, because releasing memory may wake a task
        // that re-enters this table.
        drop(buffers);
        drop(value);
    }

    /// Returns the number of leases that have not been reclaimed. It is exact right after
    /// [`Leases::reclaim_returned`].
    pub(crate) fn outstanding_count(&self) -> usize {
        self.returned_slots.next_slot_links.len() - self.free_slots.borrow().len()
    }

    /// Bytes of distinct buffers that leases pin.
    pub(crate) fn outstanding_bytes(&self) -> usize {
        self.pinned_bytes.get()
    }

    /// Returns how often bytes were copied because the lease limits were reached.
    pub(crate) fn fallback_copy_count(&self) -> u64 {
        self.fallback_copy_count.get()
    }
}

/// Returns the address of `value`, and the bytes of lease budget that a lease on it takes, however
/// short the leased slice is.
///
/// That is its length, or half of the buffer's memory charge if that is more. The charge can far
/// exceed the length: 1 MiB + 4 KiB is charged as 2 MiB, and a read that hit the end of a file is
/// charged for its requested length. Counting at least half of it ensures that leased buffers occupy
/// at most twice the lease budget. `Limits::read_bytes` allows for that much.
fn address_and_pinned_bytes(value: &RealBytes) -> (usize, usize) {
    let bytes = value.as_ref();
    (bytes.as_ptr().addr(), bytes.len().max(value.charged_bytes() / 2))
}

impl Drop for Leases {
    fn drop(&mut self) {
        self.reclaim_returned();
        // Outstanding leases may still be read, so their memory is leaked.
        for value in self.lent_buffers_by_slot.get_mut().drain(..).flatten() {
            std::mem::forget(value);
        }
    }
}

#[cfg(test)]
mod tests;
