//! Counts the sequential readers of a shard, among which the cache is divided.

/// The number of readers seen in the current tick and in the previous one. A tick is one second of
/// the wall clock, which may jump in either direction.
#[derive(Default)]
pub(super) struct SequentialReaderCounter {
    last_wall_clock_second: u64,
    current_tick: u64,
    readers_this_tick: usize,
    readers_previous_tick: usize,
}

impl SequentialReaderCounter {
    /// Advances to the time `now_us`, and returns the current tick.
    pub(super) fn advance_clock(&mut self, now_us: u64) -> u64 {
        let second = now_us / 1_000_000;
        let passed =
            std::mem::replace(&mut self.last_wall_clock_second, second).abs_diff(second).min(60);
        if passed > 0 {
            self.current_tick += passed;
            self.readers_previous_tick =
                std::mem::take(&mut self.readers_this_tick) >> (passed - 1);
        }
        self.current_tick
    }

    /// Counts a reader's first poll in this tick.
    pub(super) fn record_reader(&mut self) {
        self.readers_this_tick += 1;
    }

    pub(super) fn current_tick(&self) -> u64 {
        self.current_tick
    }

    pub(super) fn recent_reader_count(&self) -> usize {
        self.readers_this_tick.max(self.readers_previous_tick).max(1)
    }
}
