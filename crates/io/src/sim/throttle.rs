//! Limits on operations and bytes per second, as on a cloud volume. Requests are served in order.

pub(super) struct Throttle {
    pub(super) operations_per_second: u64,
    pub(super) bytes_per_second: u64,
    /// When everything submitted so far is served.
    pub(super) free_at_us: u64,
}

impl Throttle {
    /// The time from `now_us` until a new request of `bytes` is served.
    pub(super) fn delay_us(&mut self, bytes: usize, now_us: u64) -> u64 {
        let transfer_us = bytes as u64 * 1_000_000 / self.bytes_per_second;
        self.free_at_us =
            self.free_at_us.max(now_us) + transfer_us.max(1_000_000 / self.operations_per_second);
        self.free_at_us - now_us
    }
}
