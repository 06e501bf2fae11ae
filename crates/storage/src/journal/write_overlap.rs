//! Decides whether a group of durable appends waits for more appends from the producers that were
//! just acknowledged. No I/O.
//!
//! Waiting merges two writes into one, but leaves the CPU idle during the write and the device idle
//! during the wait. If one round of appends, one from each producer, takes longer than a write, it
//! is faster to split the round into two groups, so that appends overlap with writes.
//!
//! On a fast device, a group waits only for the tasks that are ready. On a slow one, it also waits
//! for producers on other threads and hosts, for at most the duration of a write.

use std::time::Duration;

/// If writes are faster than this, a remote producer takes about as long to append again as the
/// write that waiting for it would save.
const SLOW_WRITE_US_MIN: u64 = 250;
/// The longest wait for producers, which may never append again.
const WAIT_US_MAX: u64 = 2_000;

#[derive(Default)]
pub(super) struct AppendWriteOverlapEstimator {
    /// Moving averages in microseconds: the time per append while acknowledged producers append
    /// again, and the duration of a durable write.
    mean_append_interval_us: f32,
    mean_write_duration_us: f32,
    /// When the last batch was appended or the last write ended.
    last_append_or_write_us: u64,
    last_write_end_us: u64,
    /// The number of records in the last durable group whose producers have not appended again yet.
    appends_expected_from_acked_producers: usize,
}

impl AppendWriteOverlapEstimator {
    pub(super) fn record_append(&mut self, now_us: u64) {
        let gap = now_us.abs_diff(std::mem::replace(&mut self.last_append_or_write_us, now_us));
        if self.appends_expected_from_acked_producers > 0 {
            self.appends_expected_from_acked_producers -= 1;
            self.mean_append_interval_us += ((gap as f32).min(self.mean_write_duration_us)
                - self.mean_append_interval_us)
                / 512.0;
        }
    }

    pub(super) fn record_write(&mut self, records: usize, began_us: u64, now_us: u64) {
        // Limit the sample, so that a single stall of the device does not distort the average for
        // long.
        let took_us =
            (now_us.abs_diff(began_us) as f32).min(2.0 * self.mean_write_duration_us + 100.0);
        self.mean_write_duration_us += (took_us - self.mean_write_duration_us) / 8.0;
        (self.appends_expected_from_acked_producers, self.last_append_or_write_us) =
            (records, now_us);
        self.last_write_end_us = now_us;
    }

    /// How much longer a group of `records` should wait for the acknowledged producers.
    pub(super) fn time_to_wait(&self, records: usize) -> Option<Duration> {
        let write_us = self.mean_write_duration_us as u64;
        let waited_us = self.last_append_or_write_us.abs_diff(self.last_write_end_us);
        let left_us = write_us.min(WAIT_US_MAX).saturating_sub(waited_us);
        let is_worthwhile = records > 0
            && self.appends_expected_from_acked_producers > 0
            && write_us >= SLOW_WRITE_US_MIN;
        (is_worthwhile && left_us > 0).then(|| Duration::from_micros(left_us))
    }

    /// Whether a group of `records` should be written immediately, overlapping with the remaining
    /// appends. A small group should not, because it would occupy the device for little benefit.
    pub(super) fn should_write_now(&self, records: usize) -> bool {
        let round = records + self.appends_expected_from_acked_producers;
        self.appends_expected_from_acked_producers > 0
            && 5 * records >= 2 * round
            && round as f32 * self.mean_append_interval_us > self.mean_write_duration_us
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the estimator after many rounds of 64 appends that take `append_us` each, with
    /// writes of 200 microseconds.
    fn warmed_up_estimator(append_us: u64) -> AppendWriteOverlapEstimator {
        let mut overlap = AppendWriteOverlapEstimator::default();
        let mut now_us = 0;
        for _ in 0..100 {
            for _ in 0..64 {
                now_us += append_us;
                overlap.record_append(now_us);
            }
            now_us += 200;
            overlap.record_write(64, now_us - 200, now_us);
        }
        overlap
    }

    #[test]
    fn a_write_starts_early_only_if_collecting_all_appends_takes_longer_than_a_write() {
        for (append_us, split_at) in [(0, None), (3, None), (4, Some(26)), (10, Some(26))] {
            let mut overlap = warmed_up_estimator(append_us);
            let split = (1..=64).find(|records| {
                overlap.record_append(overlap.last_append_or_write_us + append_us);
                overlap.should_write_now(*records)
            });
            assert_eq!(split, split_at, "{append_us} us per append");
        }
    }

    #[test]
    fn a_group_waits_for_absent_producers_only_on_a_slow_device_and_for_a_bounded_time() {
        for (write_us, pause_us, wait_us) in
            [(200, 0, None), (1_000, 300, Some(700)), (1_000, 1_000, None), (9_000, 0, Some(2_000))]
        {
            let mut overlap = AppendWriteOverlapEstimator {
                mean_write_duration_us: write_us as f32,
                ..Default::default()
            };
            overlap.record_write(2, 0, write_us);
            overlap.record_append(write_us + pause_us);
            assert_eq!(overlap.time_to_wait(1), wait_us.map(Duration::from_micros), "{write_us}");
            overlap.record_append(write_us + pause_us);
            assert_eq!(overlap.time_to_wait(2), None, "both producers have appended again");
        }
    }

    #[test]
    fn a_write_waits_for_all_expected_appends_once_writes_become_slower_than_appends() {
        let mut overlap = warmed_up_estimator(10);
        overlap.record_write(26, 0, 200);
        assert!(overlap.should_write_now(38));
        (0..20).for_each(|_| overlap.record_write(26, 0, 2000));
        assert!(!overlap.should_write_now(38));
    }
}
