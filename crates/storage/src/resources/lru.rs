//! A bounded LRU cache of per-segment values, for the segments of open partitions.

use std::collections::HashMap;
use std::rc::Rc;

/// The id of an open partition instance, and the first offset of one of its segments. A path would
/// not do, because it can refer to a different file once a partition is recreated with the same id.
pub(super) type InstanceIdAndBaseOffset = (u64, u64);

/// An LRU cache of at most `entries_max` values, indexed by [`InstanceIdAndBaseOffset`].
pub(super) struct SegmentLru<T> {
    entries_with_last_access: HashMap<InstanceIdAndBaseOffset, (Rc<T>, u64)>,
    access_counter: u64,
    entries_max: usize,
}

impl<T> SegmentLru<T> {
    pub(super) fn new(limit: usize) -> Self {
        SegmentLru {
            entries_with_last_access: HashMap::new(),
            access_counter: 0,
            entries_max: limit.max(1),
        }
    }

    pub(super) fn len(&self) -> usize {
        self.entries_with_last_access.len()
    }

    pub(super) fn get(&mut self, key: InstanceIdAndBaseOffset) -> Option<Rc<T>> {
        self.access_counter += 1;
        let (value, used) = self.entries_with_last_access.get_mut(&key)?;
        *used = self.access_counter;
        Some(Rc::clone(value))
    }

    pub(super) fn put(&mut self, key: InstanceIdAndBaseOffset, value: &Rc<T>) {
        while self.entries_with_last_access.len() >= self.entries_max
            && !self.entries_with_last_access.contains_key(&key)
        {
            let oldest = self.entries_with_last_access.iter().min_by_key(|(_, (_, used))| *used);
            let Some(oldest) = oldest.map(|(key, _)| *key) else { break };
            self.entries_with_last_access.remove(&oldest);
        }
        self.access_counter += 1;
        self.entries_with_last_access.insert(key, (Rc::clone(value), self.access_counter));
    }

    /// Removes and returns the least recently used value that has no other references.
    pub(super) fn take_oldest_unreferenced(&mut self) -> Option<T> {
        let idle = self
            .entries_with_last_access
            .iter()
            .filter(|(_, (value, _))| Rc::strong_count(value) == 1);
        let key = *idle.min_by_key(|(_, (_, used))| *used)?.0;
        self.entries_with_last_access.remove(&key).and_then(|(value, _)| Rc::into_inner(value))
    }

    pub(super) fn retain(&mut self, keep: impl Fn(InstanceIdAndBaseOffset) -> bool) {
        self.entries_with_last_access.retain(|key, _| keep(*key));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_cache_evicts_the_least_recently_used_entry() {
        let mut lru = SegmentLru::new(2);
        for n in 0..2 {
            lru.put((1, n), &Rc::new(n));
        }
        assert!(lru.get((1, 0)).is_some(), "used: it stays");
        lru.put((2, 0), &Rc::new(9));
        assert_eq!((lru.len(), lru.get((1, 1))), (2, None));
        lru.put((2, 0), &Rc::new(10));
        assert_eq!(lru.get((1, 0)).as_deref(), Some(&0), "replacing an entry evicts nothing");
        lru.retain(|(instance, _)| instance != 2);
        assert_eq!((lru.len(), lru.get((2, 0))), (1, None));
    }

    #[test]
    fn taking_the_oldest_unused_entry_skips_entries_that_are_still_referenced() {
        let mut lru = SegmentLru::new(3);
        for n in 0..3 {
            lru.put((1, n), &Rc::new(n));
        }
        let held = lru.get((1, 0));
        assert!(lru.get((1, 1)).is_some(), "used last");
        assert_eq!(
            (
                lru.take_oldest_unreferenced(),
                lru.take_oldest_unreferenced(),
                lru.take_oldest_unreferenced()
            ),
            (Some(2), Some(1), None)
        );
        drop(held);
        assert_eq!(lru.take_oldest_unreferenced(), Some(0));
    }
}
