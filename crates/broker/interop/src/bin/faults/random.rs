//! Seeded random numbers (SplitMix64).

use std::ops::Range;
use std::time::Duration;

/// A sequence that follows from its seed.
pub struct Random(pub u64);

impl Random {
    pub fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    /// An independent sequence.
    pub fn fork(&mut self) -> Random {
        Random(self.next())
    }

    pub fn within(&mut self, range: Range<usize>) -> usize {
        range.start + (self.next() % range.len() as u64) as usize
    }

    pub fn once_in(&mut self, times: usize) -> bool {
        self.within(0..times) == 0
    }

    pub fn millis(&mut self, range: Range<usize>) -> Duration {
        Duration::from_millis(self.within(range) as u64)
    }

    pub fn shuffle<T>(&mut self, items: &mut [T]) {
        for last in 1..items.len() {
            items.swap(last, self.within(0..last + 1));
        }
    }

    pub fn pick<T: Copy>(&mut self, among: &[T]) -> T {
        among[self.within(0..among.len())]
    }
}
