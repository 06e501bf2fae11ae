//! The windows that a shard keeps, and which of them goes first.
//!
//! Windows that a reader still needs outlast those that were read to their end. A reader that stops
//! loses that claim after [`IDLE_TICKS`].

use std::collections::BTreeMap;
use std::rc::Rc;

use corelog_io::SharedBytes;

use super::window::Window;

/// A reader that has not polled for this many ticks (seconds) is idle.
pub(crate) const IDLE_TICKS: u64 = 5;
/// Windows looked at in search of one that holds a position: those that begin last before it.
/// Windows of one segment overlap only where polls began at odd places.
const LOOKED_AT: usize = 8;

/// Where a window begins: life of the partition, first offset of the segment, position.
type Place = (u64, u64, u64);

/// The windows of all partitions of a shard.
pub(crate) struct Windows<S> {
    kept: BTreeMap<Place, Kept<S>>,
    /// Per stage: by number, the least recently used first.
    order: [BTreeMap<u64, Place>; 3],
    /// Per stage: memory of its windows.
    bytes: [usize; 3],
    next: u64,
    tick: u64,
}

/// How much a window is still needed, in the order of eviction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Stage {
    /// No sequential reader is known to need it.
    Spent,
    /// It was read ahead, and its reader has not reached it.
    Ahead,
    /// A sequential reader is in it.
    Current,
}

struct Kept<S> {
    window: Rc<Window<S>>,
    number: u64,
    tick: u64,
    stage: Stage,
}

impl<S: SharedBytes> Windows<S> {
    pub(crate) fn new() -> Self {
        Windows {
            kept: BTreeMap::new(),
            order: Default::default(),
            bytes: [0; 3],
            next: 0,
            tick: 0,
        }
    }

    /// Memory of the windows, bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes.iter().sum()
    }

    /// Memory of those in `stage`, bytes.
    pub(crate) fn bytes_in(&self, stage: Stage) -> usize {
        self.bytes[stage as usize]
    }

    /// Advances the time: the windows of idle readers become spent.
    pub(crate) fn advance(&mut self, tick: u64) {
        self.tick = tick;
        for stage in [Stage::Ahead, Stage::Current] {
            while let Some((_, &place)) = self.order[stage as usize].first_key_value()
                && self.kept[&place].tick + IDLE_TICKS < tick
            {
                let window = Rc::clone(&self.kept[&place].window);
                self.insert(place.0, place.1, &window, Stage::Spent);
            }
        }
    }

    /// The window in which a batch at `position` is looked for.
    pub(crate) fn find(&self, life: u64, segment: u64, position: u64) -> Option<&Rc<Window<S>>> {
        let before = self.kept.range((life, segment, 0)..=(life, segment, position));
        let mut windows = before.rev().take(LOOKED_AT).map(|(_, kept)| &kept.window);
        windows.find(|window| position < window.cut.to)
    }

    /// Moves `window`, if it is kept, to `stage`.
    pub(crate) fn touch(&mut self, life: u64, segment: u64, window: &Rc<Window<S>>, stage: Stage) {
        let Some(kept) = self.kept.get(&(life, segment, window.cut.from)) else { return };
        if Rc::ptr_eq(&kept.window, window) && (kept.stage, kept.tick) != (stage, self.tick) {
            self.insert(life, segment, window, stage);
        }
    }

    /// Keeps a window, in place of one that began there; that one is given back.
    pub(crate) fn insert(
        &mut self,
        life: u64,
        segment: u64,
        window: &Rc<Window<S>>,
        stage: Stage,
    ) -> Option<Rc<Window<S>>> {
        let place = (life, segment, window.cut.from);
        let before = self.take(place);
        let number = self.next;
        self.next += 1;
        self.bytes[stage as usize] += window.cost();
        self.order[stage as usize].insert(number, place);
        self.kept.insert(place, Kept { window: Rc::clone(window), number, tick: self.tick, stage });
        before
    }

    /// Gives up `window`, where it is still kept.
    pub(crate) fn remove(
        &mut self,
        life: u64,
        segment: u64,
        window: &Rc<Window<S>>,
    ) -> Option<Rc<Window<S>>> {
        let place = (life, segment, window.cut.from);
        let kept = self.kept.get(&place)?;
        if Rc::ptr_eq(&kept.window, window) { self.take(place) } else { None }
    }

    /// Gives up the window that is worth least.
    pub(crate) fn evict(&mut self) -> Option<Rc<Window<S>>> {
        // Of needed windows the newest goes. Readers take turns, so dropping the oldest would make
        // every one of them miss as soon as they do not all fit.
        let [spent, ahead, current] = &self.order;
        let least = spent.first_key_value().or(ahead.last_key_value()).or(current.last_key_value());
        self.take(*least?.1)
    }

    /// Gives up the windows of a life in segments below `first`.
    pub(crate) fn trim(&mut self, life: u64, first: u64) -> Vec<Rc<Window<S>>> {
        let below = self.kept.range((life, 0, 0)..(life, first, 0));
        let places: Vec<Place> = below.map(|(place, _)| *place).collect();
        places.into_iter().filter_map(|place| self.take(place)).collect()
    }

    fn take(&mut self, place: Place) -> Option<Rc<Window<S>>> {
        let Kept { window, number, stage, .. } = self.kept.remove(&place)?;
        self.bytes[stage as usize] -= window.cost();
        self.order[stage as usize].remove(&number);
        Some(window)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::resources::window::Cut;

    type Plain = Windows<Rc<[u8]>>;

    fn add(windows: &mut Plain, life: u64, from: u64, to: u64, is_used: bool) {
        let window = Rc::new(Window::new(Cut { from, to, whole: true }, u64::MAX));
        windows.insert(life, 0, &window, if is_used { Stage::Spent } else { Stage::Ahead });
    }

    fn evicted(windows: &mut Plain) -> Option<u64> {
        windows.evict().map(|window| window.cut.from)
    }

    #[test]
    fn the_nearest_window_that_reaches_a_position_is_found() {
        let mut windows = Plain::new();
        add(&mut windows, 1, 0, 100_000, true);
        add(&mut windows, 1, 10_000, 20_000, true);
        add(&mut windows, 2, 0, 5_000, true);
        // life, position -> where the window begins
        for (life, position, from) in [
            (1, 0, Some(0)),
            (1, 10_000, Some(10_000)),
            (1, 19_999, Some(10_000)),
            (1, 20_000, Some(0)),
            (1, 100_000, None),
            (2, 4_999, Some(0)),
            (2, 5_000, None),
            (3, 0, None),
        ] {
            let found = windows.find(life, 0, position).map(|window| window.cut.from);
            assert_eq!(found, from, "life {life} at {position}");
        }
        assert!(windows.find(1, 7, 0).is_none(), "another segment");
    }

    #[test]
    fn spent_windows_go_first_then_the_furthest_ahead_then_current_ones() {
        let mut windows = Plain::new();
        (0..5).for_each(|n| add(&mut windows, 1, n << 12, (n + 1) << 12, n >= 3));
        let first = Rc::clone(windows.find(1, 0, 0).unwrap());
        windows.touch(1, 0, &first, Stage::Current);
        assert_eq!(windows.bytes, [8_192, 8_192, 4_096]);
        assert_eq!([(); 5].map(|()| evicted(&mut windows).unwrap() >> 12), [3, 4, 2, 1, 0]);
        assert_eq!((windows.bytes(), evicted(&mut windows)), (0, None));
    }

    #[test]
    fn a_window_whose_reader_never_comes_is_given_up() {
        let mut windows = Plain::new();
        add(&mut windows, 9, 0, 4_096, false);
        windows.advance(IDLE_TICKS);
        assert_eq!(windows.bytes_in(Stage::Spent), 0, "it is waited for");
        windows.advance(IDLE_TICKS + 1);
        assert_eq!(windows.bytes_in(Stage::Spent), 4_096, "not any longer");
    }

    #[test]
    fn a_life_is_trimmed_alone_and_one_place_holds_one_window() {
        let mut windows = Plain::new();
        let cut = Cut { from: 0, to: 4_096, whole: true };
        for (life, segment) in [(1, 0), (1, 10), (1, 20), (2, 0)] {
            windows.insert(life, segment, &Rc::new(Window::new(cut, u64::MAX)), Stage::Ahead);
        }
        let again = Rc::new(Window::new(Cut { to: 8_192, ..cut }, u64::MAX));
        let before = windows.insert(2, 0, &again, Stage::Spent).unwrap();
        assert_eq!((before.cut.to, windows.bytes()), (4_096, 3 * 4_096 + 8_192));
        assert!(windows.remove(2, 0, &before).is_none(), "not the one that is kept");
        assert_eq!(windows.trim(1, 20).len(), 2);
        assert!(windows.find(1, 20, 0).is_some() && windows.find(2, 0, 0).is_some());
        assert_eq!(windows.trim(1, u64::MAX).len(), 1);
        assert!(windows.remove(2, 0, &again).is_some());
        assert_eq!((windows.bytes(), windows.bytes_in(Stage::Ahead)), (0, 0));
    }
}
