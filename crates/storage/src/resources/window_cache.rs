//! A shard's cache of read windows, and their eviction order.
//!
//! Windows that a reader still needs are evicted after those that were read to their end. A window
//! loses that priority once its reader has been idle for [`READER_IDLE_AFTER_TICKS`].

use std::collections::BTreeMap;
use std::rc::Rc;

use corelog_io::SharedBytes;

use super::read_window::ReadWindow;

/// A reader that has not polled for this many ticks (seconds) is idle.
pub(crate) const READER_IDLE_AFTER_TICKS: u64 = 5;
/// The number of windows that `find` checks, going backwards from the wanted position. Windows of
/// one segment overlap only if polls began at unusual positions.
const WINDOWS_CHECKED_PER_LOOKUP_MAX: usize = 8;

/// Identifies a window by the partition instance, the segment's first offset, and the window's
/// start position.
type InstanceSegmentPositionKey = (u64, u64, u64);

/// The windows of all partitions of a shard.
pub(crate) struct WindowCache<S> {
    entries: BTreeMap<InstanceSegmentPositionKey, CachedWindow<S>>,
    /// For each usage state, its windows by sequence number, least recently used first.
    lru_order_by_usage_state: [BTreeMap<u64, InstanceSegmentPositionKey>; 3],
    /// For each usage state, the memory that its windows occupy.
    bytes_by_usage_state: [usize; 3],
    next_lru_sequence: u64,
    current_tick: u64,
}

/// How much a window is still needed. The variants are in eviction order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum WindowUsageState {
    /// No sequential reader is known to need it.
    Consumed,
    /// It was read ahead, and its reader has not reached it.
    ReadAhead,
    /// A sequential reader is currently reading it.
    InUse,
}

struct CachedWindow<S> {
    window: Rc<ReadWindow<S>>,
    lru_sequence: u64,
    last_used_tick: u64,
    usage_state: WindowUsageState,
}

impl<S: SharedBytes> WindowCache<S> {
    pub(crate) fn new() -> Self {
        WindowCache {
            entries: BTreeMap::new(),
            lru_order_by_usage_state: Default::default(),
            bytes_by_usage_state: [0; 3],
            next_lru_sequence: 0,
            current_tick: 0,
        }
    }

    /// The memory that all windows occupy, in bytes.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.bytes_by_usage_state.iter().sum()
    }

    /// The memory that the windows in `state` occupy, in bytes.
    pub(crate) fn bytes_in_state(&self, state: WindowUsageState) -> usize {
        self.bytes_by_usage_state[state as usize]
    }

    /// Advances the clock to `tick`, and marks the windows of idle readers as consumed.
    pub(crate) fn advance_clock(&mut self, tick: u64) {
        self.current_tick = tick;
        for stage in [WindowUsageState::ReadAhead, WindowUsageState::InUse] {
            while let Some((_, &key)) =
                self.lru_order_by_usage_state[stage as usize].first_key_value()
                && self.entries[&key].last_used_tick + READER_IDLE_AFTER_TICKS < tick
            {
                let window = Rc::clone(&self.entries[&key].window);
                self.insert(key.0, key.1, &window, WindowUsageState::Consumed);
            }
        }
    }

    /// Returns the window that should contain the batch at `position`.
    pub(crate) fn window_containing(
        &self,
        instance: u64,
        segment: u64,
        position: u64,
    ) -> Option<&Rc<ReadWindow<S>>> {
        let before = self.entries.range((instance, segment, 0)..=(instance, segment, position));
        let mut windows =
            before.rev().take(WINDOWS_CHECKED_PER_LOOKUP_MAX).map(|(_, entry)| &entry.window);
        windows.find(|window| position < window.bounds.end_position)
    }

    /// Sets the usage state of `window`, if it is cached.
    pub(crate) fn touch(
        &mut self,
        instance: u64,
        segment: u64,
        window: &Rc<ReadWindow<S>>,
        state: WindowUsageState,
    ) {
        let Some(entry) = self.entries.get(&(instance, segment, window.bounds.start_position))
        else {
            return;
        };
        if Rc::ptr_eq(&entry.window, window)
            && (entry.usage_state, entry.last_used_tick) != (state, self.current_tick)
        {
            self.insert(instance, segment, window, state);
        }
    }

    /// Caches a window. Returns the window that it replaces, if one began at the same position.
    pub(crate) fn insert(
        &mut self,
        instance: u64,
        segment: u64,
        window: &Rc<ReadWindow<S>>,
        state: WindowUsageState,
    ) -> Option<Rc<ReadWindow<S>>> {
        let key = (instance, segment, window.bounds.start_position);
        let before = self.take(key);
        let sequence = self.next_lru_sequence;
        self.next_lru_sequence += 1;
        self.bytes_by_usage_state[state as usize] += window.memory_bytes();
        self.lru_order_by_usage_state[state as usize].insert(sequence, key);
        self.entries.insert(
            key,
            CachedWindow {
                window: Rc::clone(window),
                lru_sequence: sequence,
                last_used_tick: self.current_tick,
                usage_state: state,
            },
        );
        before
    }

    /// Removes `window`, if it is still cached.
    pub(crate) fn remove(
        &mut self,
        instance: u64,
        segment: u64,
        window: &Rc<ReadWindow<S>>,
    ) -> Option<Rc<ReadWindow<S>>> {
        let key = (instance, segment, window.bounds.start_position);
        let entry = self.entries.get(&key)?;
        if Rc::ptr_eq(&entry.window, window) { self.take(key) } else { None }
    }

    /// Removes and returns the least useful window.
    pub(crate) fn evict(&mut self) -> Option<Rc<ReadWindow<S>>> {
        // Among windows that are still needed, evict the newest. Readers poll in rotation, so
        // evicting the oldest would make every reader miss as soon as their windows do not all fit.
        let [consumed, ahead, current] = &self.lru_order_by_usage_state;
        let least =
            consumed.first_key_value().or(ahead.last_key_value()).or(current.last_key_value());
        self.take(*least?.1)
    }

    /// Removes and returns the windows of `instance` in segments below `first`.
    pub(crate) fn remove_segments_below(
        &mut self,
        instance: u64,
        first: u64,
    ) -> Vec<Rc<ReadWindow<S>>> {
        let below = self.entries.range((instance, 0, 0)..(instance, first, 0));
        let keys: Vec<InstanceSegmentPositionKey> = below.map(|(key, _)| *key).collect();
        keys.into_iter().filter_map(|key| self.take(key)).collect()
    }

    fn take(&mut self, key: InstanceSegmentPositionKey) -> Option<Rc<ReadWindow<S>>> {
        let CachedWindow { window, lru_sequence: sequence, usage_state: stage, .. } =
            self.entries.remove(&key)?;
        self.bytes_by_usage_state[stage as usize] -= window.memory_bytes();
        self.lru_order_by_usage_state[stage as usize].remove(&sequence);
        Some(window)
    }
}

#[cfg(test)]
mod tests {
    use super::WindowUsageState::{Consumed, ReadAhead};
    use super::*;

    type TestWindowCache = WindowCache<Rc<[u8]>>;

    fn evict_and_get_start(windows: &mut TestWindowCache) -> Option<u64> {
        windows.evict().map(|window| window.bounds.start_position)
    }

    #[test]
    fn a_lookup_returns_the_nearest_window_that_contains_the_position() {
        let mut windows = TestWindowCache::new();
        windows.insert(1, 0, &ReadWindow::unread(0, 100_000), Consumed);
        windows.insert(1, 0, &ReadWindow::unread(10_000, 20_000), Consumed);
        windows.insert(2, 0, &ReadWindow::unread(0, 5_000), Consumed);
        // (partition instance, position, expected start of the window)
        for (instance, position, from) in [
            (1, 0, Some(0)),
            (1, 10_000, Some(10_000)),
            (1, 19_999, Some(10_000)),
            (1, 20_000, Some(0)),
            (1, 100_000, None),
            (2, 4_999, Some(0)),
            (2, 5_000, None),
            (3, 0, None),
        ] {
            let found = windows
                .window_containing(instance, 0, position)
                .map(|window| window.bounds.start_position);
            assert_eq!(found, from, "instance {instance} at {position}");
        }
        assert!(windows.window_containing(1, 7, 0).is_none(), "another segment");
    }

    #[test]
    fn consumed_windows_are_evicted_first_then_read_ahead_then_those_in_use() {
        let mut windows = TestWindowCache::new();
        for (n, state) in (0..).zip([ReadAhead, ReadAhead, ReadAhead, Consumed, Consumed]) {
            windows.insert(1, 0, &ReadWindow::unread(n << 12, (n + 1) << 12), state);
        }
        let first = Rc::clone(windows.window_containing(1, 0, 0).unwrap());
        windows.touch(1, 0, &first, WindowUsageState::InUse);
        assert_eq!(windows.bytes_by_usage_state, [8_192, 8_192, 4_096]);
        assert_eq!(
            [(); 5].map(|()| evict_and_get_start(&mut windows).unwrap() >> 12),
            [3, 4, 2, 1, 0]
        );
        assert_eq!((windows.memory_bytes(), evict_and_get_start(&mut windows)), (0, None));
    }

    #[test]
    fn a_read_ahead_window_counts_as_consumed_once_its_reader_is_idle() {
        let mut windows = TestWindowCache::new();
        windows.insert(9, 0, &ReadWindow::unread(0, 4_096), ReadAhead);
        windows.advance_clock(READER_IDLE_AFTER_TICKS);
        assert_eq!(windows.bytes_in_state(Consumed), 0, "the reader is not idle yet");
        windows.advance_clock(READER_IDLE_AFTER_TICKS + 1);
        assert_eq!(windows.bytes_in_state(Consumed), 4_096, "the reader is idle");
    }

    #[test]
    fn insert_replaces_a_window_at_the_same_position_and_trim_spares_other_partitions() {
        let mut windows = TestWindowCache::new();
        for (instance, segment) in [(1, 0), (1, 10), (1, 20), (2, 0)] {
            windows.insert(instance, segment, &ReadWindow::unread(0, 4_096), ReadAhead);
        }
        let again = ReadWindow::unread(0, 8_192);
        let before = windows.insert(2, 0, &again, Consumed).unwrap();
        assert_eq!(
            (before.bounds.end_position, windows.memory_bytes()),
            (4_096, 3 * 4_096 + 8_192)
        );
        assert!(windows.remove(2, 0, &before).is_none(), "not the one that is kept");
        assert_eq!(windows.remove_segments_below(1, 20).len(), 2);
        assert!(
            windows.window_containing(1, 20, 0).is_some()
                && windows.window_containing(2, 0, 0).is_some()
        );
        assert_eq!(windows.remove_segments_below(1, u64::MAX).len(), 1);
        assert!(windows.remove(2, 0, &again).is_some());
        assert_eq!((windows.memory_bytes(), windows.bytes_in_state(ReadAhead)), (0, 0));
    }
}
