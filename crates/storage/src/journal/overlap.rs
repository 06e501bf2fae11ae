//! Decides whether a durable group waits for the producers that were just acknowledged. No I/O.
//!
//! Waiting makes one write of two, but leaves the CPU idle during the write and the device idle during
//! the wait. If a round of appends takes longer than a write, two groups that alternate are faster.

#[derive(Default)]
pub(super) struct Overlap {
    /// Moving averages in microseconds: the time from an acknowledgement to the next appends, per append,
    /// and the time of a durable write.
    append_us: f32,
    write_us: f32,
    /// When the last batch was appended or the last write ended.
    last_us: u64,
    /// Records of the last durable group whose producers have not appended again.
    awaited: usize,
}

impl Overlap {
    pub(super) fn appended(&mut self, now_us: u64) {
        let gap = now_us.abs_diff(std::mem::replace(&mut self.last_us, now_us));
        if self.awaited > 0 {
            self.awaited -= 1;
            self.append_us += ((gap as f32).min(self.write_us) - self.append_us) / 512.0;
        }
    }

    pub(super) fn wrote(&mut self, records: usize, began_us: u64, now_us: u64) {
        // One stall of the device must not count for long.
        let took_us = (now_us.abs_diff(began_us) as f32).min(2.0 * self.write_us + 100.0);
        self.write_us += (took_us - self.write_us) / 8.0;
        (self.awaited, self.last_us) = (records, now_us);
    }

    /// True if a group of `records` is better written at once. A small one is not: it would occupy the
    /// device and overlap with nothing.
    pub(super) fn pays(&self, records: usize) -> bool {
        let round = records + self.awaited;
        self.awaited > 0
            && 5 * records >= 2 * round
            && round as f32 * self.append_us > self.write_us
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// After many rounds of 64 appends that take `append_us` each, with writes of 200 microseconds.
    fn after_rounds(append_us: u64) -> Overlap {
        let (mut overlap, mut now_us) = (Overlap::default(), 0);
        for _ in 0..100 {
            for _ in 0..64 {
                now_us += append_us;
                overlap.appended(now_us);
            }
            now_us += 200;
            overlap.wrote(64, now_us - 200, now_us);
        }
        overlap
    }

    #[test]
    fn a_round_is_split_near_its_middle_only_if_it_outlasts_a_write() {
        for (append_us, split_at) in [(0, None), (3, None), (4, Some(26)), (10, Some(26))] {
            let mut overlap = after_rounds(append_us);
            let split = (1..=64).find(|records| {
                overlap.appended(overlap.last_us + append_us);
                overlap.pays(*records)
            });
            assert_eq!(split, split_at, "{append_us} us per append");
        }
    }

    #[test]
    fn halves_alternate_until_the_device_is_the_slower_side() {
        let mut overlap = after_rounds(10);
        overlap.wrote(26, 0, 200);
        assert!(overlap.pays(38));
        (0..20).for_each(|_| overlap.wrote(26, 0, 2000));
        assert!(!overlap.pays(38));
    }
}
