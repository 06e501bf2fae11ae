//! Leases: bytes of a shard's buffers, lent to any thread without a copy, that find their way home.
//!
//! A runtime's buffer may be dropped on its own thread only. So the shard keeps the buffer, in a slot
//! of a table of fixed size, and gives out a [`bytes::Bytes`] over the memory. The last clone of
//! that, wherever it is dropped, pushes the slot's number onto a stack of returned slots: one
//! compare-and-swap on memory that is there already, so it cannot fail and cannot wait for the shard.
//! The shard takes the whole stack when it next looks, and only then drops its buffer.
#![allow(unsafe_code, reason = "a Send view of memory that a slot of the home shard keeps alive")]

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::ops::Range;
use std::ptr::NonNull;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use bytes::Bytes;

/// Bytes that can be lent.
///
/// # Safety
/// As long as a value of the type, or a clone of it, exists (and however it is moved): `as_ref` of
/// it and of its clones answers the same address and length, the bytes there do not change, and
/// they may be read from any thread.
pub(crate) unsafe trait Lendable: AsRef<[u8]> + Clone + 'static {
    /// Bytes of the budget for leases that a view of the value takes, however short it is.
    fn pinned_bytes(&self) -> usize {
        self.as_ref().len()
    }
}

// SAFETY: the memory is a runtime's buffer behind an `Rc` (or inside glommio's own), which stays in
// its place; it is frozen, or a finished read that nobody writes to again.
unsafe impl Lendable for super::buffer::RealBytes {
    /// At least half of what the buffer was charged with: one of 1 MiB + 4 KiB is charged 2 MiB,
    /// and one that met the end of a file was charged for all that was asked for. So leases keep at
    /// most twice their bytes from those who want to read (`Limits::read_bytes` allows for that).
    fn pinned_bytes(&self) -> usize {
        self.as_ref().len().max(self.charged_bytes() / 2)
    }
}

/// The end of the stack of returned slots, and of every list in it.
const NONE: u32 = u32::MAX;

/// The leases of one shard, local to its thread.
pub(crate) struct Leases<T: Lendable> {
    returned: Arc<ReturnStack>,
    /// What each slot keeps alive.
    slot_values: RefCell<Vec<Option<T>>>,
    free_slots: RefCell<Vec<u32>>,
    /// Leases out on each buffer, by the buffer's address: one that is lent to a hundred readers
    /// pins its memory once and is counted once.
    leases_per_buffer: RefCell<HashMap<usize, usize>>,
    bytes: Cell<usize>,
    bytes_max: usize,
    copy_count: Cell<u64>,
}

/// The returned slots: a stack, linked through the slots themselves.
struct ReturnStack {
    head: AtomicU32,
    next: Box<[AtomicU32]>,
}

/// The far end of a lease: what a `Bytes` owns.
struct LeaseView {
    start: NonNull<u8>,
    len: usize,
    slot: u32,
    returned: Arc<ReturnStack>,
}

// SAFETY: a view reads memory that, by the contract of `Lendable`, any thread may read as long as
// the slot holds its value; the slot is emptied only after the view was dropped. It drops nothing of
// the value itself.
unsafe impl Send for LeaseView {}

impl AsRef<[u8]> for LeaseView {
    fn as_ref(&self) -> &[u8] {
        // SAFETY: `start` and `len` are a part of the slot's value, which outlives `self`: the slot
        // is taken back only after `drop` below has pushed it. Where the shard ends first, the
        // value is leaked.
        unsafe { std::slice::from_raw_parts(self.start.as_ptr(), self.len) }
    }
}

impl Drop for LeaseView {
    fn drop(&mut self) {
        self.returned.push(self.slot);
    }
}

impl ReturnStack {
    fn push(&self, slot: u32) {
        let mut head = self.head.load(Ordering::Relaxed);
        loop {
            self.next[slot as usize].store(head, Ordering::Relaxed);
            // Release: reads through the view, and the link, are done before the shard sees it.
            match self.head.compare_exchange_weak(head, slot, Ordering::Release, Ordering::Relaxed)
            {
                Ok(_) => return,
                Err(now) => head = now,
            }
        }
    }

    /// Empties the stack. Nobody pops a single slot, so there is no ABA: a slot is on the stack
    /// once, and comes back only after it was lent anew.
    fn take(&self) -> u32 {
        if self.head.load(Ordering::Relaxed) == NONE {
            return NONE;
        }
        self.head.swap(NONE, Ordering::Acquire)
    }
}

impl<T: Lendable> Leases<T> {
    /// A table of `slots` leases over at most `bytes_max` bytes of distinct buffers.
    pub(crate) fn new(slots: usize, bytes_max: usize) -> Self {
        let slots = u32::try_from(slots).unwrap_or(NONE).min(NONE - 1);
        Leases {
            returned: Arc::new(ReturnStack {
                head: AtomicU32::new(NONE),
                next: (0..slots).map(|_| AtomicU32::new(NONE)).collect(),
            }),
            slot_values: RefCell::new((0..slots).map(|_| None).collect()),
            free_slots: RefCell::new((0..slots).rev().collect()),
            leases_per_buffer: RefCell::new(HashMap::with_capacity(slots as usize)),
            bytes: Cell::new(0),
            bytes_max,
            copy_count: Cell::new(0),
        }
    }

    /// Bytes `range` of `from` for any thread: a view, or a copy where slots or bytes are used up.
    /// Panics where `range` is not within `from`.
    pub(crate) fn lend(&self, from: &T, range: Range<usize>) -> Bytes {
        let whole = from.as_ref();
        let part = &whole[range];
        if part.is_empty() {
            return Bytes::new();
        }
        self.reclaim();
        let Some(slot) = self.occupy_slot(from) else {
            self.copy_count.set(self.copy_count.get() + 1);
            return Bytes::copy_from_slice(part);
        };
        let view = LeaseView {
            start: NonNull::from(part).cast(),
            len: part.len(),
            slot,
            returned: Arc::clone(&self.returned),
        };
        Bytes::from_owner(view)
    }

    /// A slot that holds a clone of `from`, or None where the budget says no.
    fn occupy_slot(&self, from: &T) -> Option<u32> {
        let (buffer, len) = address_and_pinned_bytes(from);
        let mut buffers = self.leases_per_buffer.borrow_mut();
        let lent = buffers.contains_key(&buffer);
        let bytes = self.bytes.get() + if lent { 0 } else { len };
        if bytes > self.bytes_max {
            return None;
        }
        let slot = self.free_slots.borrow_mut().pop()?;
        *buffers.entry(buffer).or_insert(0) += 1;
        self.bytes.set(bytes);
        self.slot_values.borrow_mut()[slot as usize] = Some(from.clone());
        Some(slot)
    }

    /// Takes back every lease that was dropped, and answers how many that were.
    pub(crate) fn reclaim(&self) -> usize {
        let mut slot = self.returned.take();
        let mut count = 0;
        while slot != NONE {
            let next = self.returned.next[slot as usize].load(Ordering::Relaxed);
            self.vacate_slot(slot);
            slot = next;
            count += 1;
        }
        count
    }

    fn vacate_slot(&self, slot: u32) {
        let value =
            self.slot_values.borrow_mut()[slot as usize].take().expect("a lease returns once");
        let (buffer, len) = address_and_pinned_bytes(&value);
        let mut buffers = self.leases_per_buffer.borrow_mut();
        let count = buffers.get_mut(&buffer).expect("a lent buffer is counted");
        *count -= 1;
        if *count == 0 {
            buffers.remove(&buffer);
            self.bytes.set(self.bytes.get() - len);
        }
        self.free_slots.borrow_mut().push(slot);
        // Last, and outside of the borrows: giving memory back may wake a task that comes here.
        drop(buffers);
        drop(value);
    }

    /// Leases that are out, as far as the shard knows (after [`Leases::reclaim`]: exactly).
    pub(crate) fn outstanding(&self) -> usize {
        self.returned.next.len() - self.free_slots.borrow().len()
    }

    /// Bytes of distinct buffers that leases pin.
    pub(crate) fn outstanding_bytes(&self) -> usize {
        self.bytes.get()
    }

    /// How often a copy was given because the budget was used up.
    pub(crate) fn copy_count(&self) -> u64 {
        self.copy_count.get()
    }
}

fn address_and_pinned_bytes<T: Lendable>(value: &T) -> (usize, usize) {
    let bytes = value.as_ref();
    (bytes.as_ptr().addr(), value.pinned_bytes())
}

impl<T: Lendable> Drop for Leases<T> {
    fn drop(&mut self) {
        self.reclaim();
        // What is still out is read by somebody: its memory is never freed.
        for value in self.slot_values.get_mut().drain(..).flatten() {
            std::mem::forget(value);
        }
    }
}

#[cfg(test)]
mod tests;
