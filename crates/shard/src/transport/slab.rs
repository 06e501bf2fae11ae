//! Numbered slots that are allocated once and then reused, so cross-shard requests allocate nothing
//! in the steady state.
//!
//! A slab starts small and doubles when all slots are in use. It exceeds its capacity only if
//! callers keep responses that they have neither read nor dropped.

use std::sync::PoisonError;

use super::free::FreeStack;
use super::sync::{AtomicU32, Mutex, OnceLock};

/// The first chunk holds at most 2^6 slots.
const FIRST_CHUNK_SLOTS_MAX_LOG2: u32 = 6;
/// The capacity is at most 2^20 slots.
const CAPACITY_MAX_LOG2: u32 = 20;
/// If all slots are in use, a slab grows beyond the capacity that it was created for, by a factor
/// of at most 2^11.
const GROWTH_FACTOR_MAX_LOG2: u32 = 11;
const CHUNKS_MAX: usize =
    (1 + CAPACITY_MAX_LOG2 - FIRST_CHUNK_SLOTS_MAX_LOG2 + GROWTH_FACTOR_MAX_LOG2) as usize;

pub(crate) struct Slab<S> {
    /// Chunk 0 holds `1 << first_chunk_slots_log2` slots. Each later chunk doubles the total.
    chunks: [OnceLock<Box<[Entry<S>]>>; CHUNKS_MAX],
    first_chunk_slots_log2: u32,
    chunks_max: usize,
    free_slots: FreeStack,
    /// The number of chunks allocated so far.
    chunk_count: Mutex<usize>,
}

/// Aligned to a cache line, because adjacent entries are used by different threads.
#[repr(align(64))]
struct Entry<S> {
    next_free_slot: AtomicU32,
    item: S,
}

impl<S: Default> Slab<S> {
    /// Creates a slab for `capacity` slots, rounded up to a power of two, at most 2^20.
    pub(crate) fn new(capacity: usize) -> Self {
        let capacity_bits = capacity.clamp(1, 1 << CAPACITY_MAX_LOG2).next_power_of_two().ilog2();
        let first_chunk_bits = capacity_bits.min(FIRST_CHUNK_SLOTS_MAX_LOG2);
        let slab = Slab {
            chunks: std::array::from_fn(|_| OnceLock::new()),
            first_chunk_slots_log2: first_chunk_bits,
            chunks_max: (1 + capacity_bits - first_chunk_bits + GROWTH_FACTOR_MAX_LOG2) as usize,
            free_slots: FreeStack::new(),
            chunk_count: Mutex::new(0),
        };
        if let Some(first) = slab.grow_and_take_slot() {
            slab.release(first);
        }
        slab
    }

    /// Allocates a slot for the caller's exclusive use. Returns `None` if all slots are in use and
    /// the slab cannot grow further.
    pub(crate) fn take_free_slot(&self) -> Option<u32> {
        self.free_slots
            .pop(|slot| &self.entry(slot).next_free_slot)
            .or_else(|| self.grow_and_take_slot())
    }

    /// Releases a slot that [`Slab::take_free_slot`] returned.
    pub(crate) fn release(&self, slot: u32) {
        self.free_slots.push(slot, |slot| &self.entry(slot).next_free_slot);
    }

    /// Returns the item in `slot`, which must be a number that [`Slab::take_free_slot`] has
    /// returned.
    pub(crate) fn get(&self, slot: u32) -> &S {
        &self.entry(slot).item
    }

    /// Iterates over all existing slots, whether in use or not.
    ///
    /// It may miss slots that another thread adds concurrently. Because both threads lock
    /// `chunk_count`, a thread that takes such a slot sees all writes made before this call.
    /// `ReplyTable::fail_all` relies on this for its `closed` flag.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &S> {
        let chunk_count = *self.chunk_count.lock().unwrap_or_else(PoisonError::into_inner);
        self.chunks[..chunk_count]
            .iter()
            .filter_map(OnceLock::get)
            .flatten()
            .map(|entry| &entry.item)
    }

    fn entry(&self, slot: u32) -> &Entry<S> {
        let (chunk, index) = match slot >> self.first_chunk_slots_log2 {
            0 => (0, slot),
            times => {
                let chunk = times.ilog2();
                (chunk as usize + 1, slot - (1 << (self.first_chunk_slots_log2 + chunk)))
            }
        };
        let entries = self.chunks[chunk].get().expect("slot numbers come from chunks that exist");
        &entries[index as usize]
    }

    /// Allocates the next chunk and returns its first slot. This is rare, so concurrent callers
    /// simply wait for the lock.
    #[cold]
    #[inline(never)]
    fn grow_and_take_slot(&self) -> Option<u32> {
        let mut chunk_count = self.chunk_count.lock().unwrap_or_else(PoisonError::into_inner);
        // Another thread may have grown the slab while this one waited.
        if let Some(slot) = self.free_slots.pop(|slot| &self.entry(slot).next_free_slot) {
            return Some(slot);
        }
        let first = match *chunk_count {
            0 => 0,
            chunk if chunk == self.chunks_max => return None,
            chunk => 1_u32 << (self.first_chunk_slots_log2 + chunk as u32 - 1),
        };
        let len = first.max(1 << self.first_chunk_slots_log2);
        let entry = || Entry { next_free_slot: AtomicU32::new(0), item: S::default() };
        let entries = (0..len).map(|_| entry()).collect();
        assert!(self.chunks[*chunk_count].set(entries).is_ok(), "chunks are made under the lock");
        *chunk_count += 1;
        // Push in reverse so that the lowest number is on top, which keeps the cached working set
        // small.
        (first + 1..first + len).rev().for_each(|slot| self.release(slot));
        Some(first)
    }
}

#[cfg(test)]
#[cfg(not(loom))]
mod tests {
    use std::collections::HashSet;
    use std::sync::Arc;

    use super::*;

    #[test]
    fn slots_are_distinct_and_the_last_released_is_reused_first() {
        let slab: Slab<Mutex<u32>> = Slab::new(3);
        assert_eq!(slab.iter().count(), 4);
        let all: Vec<u32> = (0..4).map(|_| slab.take_free_slot().unwrap()).collect();
        assert_eq!(all, [0, 1, 2, 3]);
        slab.release(2);
        slab.release(0);
        assert_eq!((slab.take_free_slot(), slab.take_free_slot()), (Some(0), Some(2)));
        assert_eq!(slab.iter().count(), 4, "the slab did not grow");
    }

    #[test]
    fn a_slab_grows_while_slots_are_held_until_it_reaches_its_limit() {
        let slab: Slab<Mutex<u32>> = Slab::new(1);
        let mut seen = HashSet::new();
        for n in 0..1 << GROWTH_FACTOR_MAX_LOG2 {
            let slot = slab.take_free_slot().unwrap();
            assert!(seen.insert(slot), "slot {slot} was given twice");
            *slab.get(slot).lock().unwrap() = n;
        }
        assert_eq!(slab.take_free_slot(), None);
        assert_eq!(slab.iter().count(), seen.len());
        let sum: u64 = slab.iter().map(|item| u64::from(*item.lock().unwrap())).sum();
        assert_eq!(sum, (0..1 << GROWTH_FACTOR_MAX_LOG2).sum::<u64>(), "two numbers share a slot");
        slab.release(5);
        assert_eq!(slab.take_free_slot(), Some(5));
    }

    #[test]
    fn a_large_slab_starts_small_and_still_grows_to_its_limit() {
        let slab: Slab<()> = Slab::new(128);
        assert_eq!(slab.iter().count(), 64);
        assert_eq!(
            std::iter::from_fn(|| slab.take_free_slot()).count(),
            128 << GROWTH_FACTOR_MAX_LOG2
        );
    }

    #[test]
    fn concurrent_threads_never_hold_the_same_slot() {
        let slab: Arc<Slab<Mutex<()>>> = Arc::new(Slab::new(2));
        std::thread::scope(|scope| {
            for _ in 0..4 {
                scope.spawn(|| {
                    for _ in 0..50_000 {
                        let slot = slab.take_free_slot().unwrap();
                        let held = slab.get(slot).try_lock();
                        assert!(held.is_ok(), "slot {slot} has two holders");
                        drop(held);
                        slab.release(slot);
                    }
                });
            }
        });
    }
}
