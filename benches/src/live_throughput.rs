//! The current throughput, for the progress line. Results never use these counters: each phase
//! counts its own traffic.

use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// The period over which the current throughput is averaged.
const AVERAGING_WINDOW: Duration = Duration::from_secs(1);

/// Running totals of bytes and messages, shared by all clones. An update costs two relaxed atomic
/// additions per batch.
#[derive(Debug, Clone, Default)]
pub(crate) struct LiveCounters(Arc<Totals>);

#[derive(Debug, Default)]
struct Totals {
    bytes: AtomicU64,
    messages: AtomicU64,
}

impl LiveCounters {
    /// Counts completed work. The raw I/O baseline has no messages, and passes 0 for them.
    pub(crate) fn add(&self, bytes: u64, messages: u64) {
        // Relaxed ordering suffices, because the two counters need not be consistent with each
        // other.
        self.0.bytes.fetch_add(bytes, Ordering::Relaxed);
        self.0.messages.fetch_add(messages, Ordering::Relaxed);
    }

    /// Returns the total bytes and messages so far.
    pub(crate) fn total_bytes_and_messages(&self) -> (u64, u64) {
        (self.0.bytes.load(Ordering::Relaxed), self.0.messages.load(Ordering::Relaxed))
    }
}

/// The throughput over the last second. It is sampled several times per second, and discards older
/// samples.
#[derive(Debug, Clone, Default)]
pub(crate) struct RecentThroughput {
    /// Samples of time, total bytes and total messages. Only the oldest can be a second or more
    /// older than the newest.
    byte_and_message_samples: VecDeque<(Instant, u64, u64)>,
}

impl RecentThroughput {
    /// Records the totals at time `now`.
    pub(crate) fn add_sample(&mut self, now: Instant, (bytes, messages): (u64, u64)) {
        self.byte_and_message_samples.push_back((now, bytes, messages));
        while self
            .byte_and_message_samples
            .get(1)
            .is_some_and(|second| now.duration_since(second.0) >= AVERAGING_WINDOW)
        {
            self.byte_and_message_samples.pop_front();
        }
    }

    /// Returns bytes and messages per second, or `None` if no bytes were transferred or there are
    /// fewer than two samples.
    fn bytes_and_messages_per_s(&self) -> Option<(f64, f64)> {
        let first = self.byte_and_message_samples.front()?;
        let last = self.byte_and_message_samples.back()?;
        let seconds = last.0.duration_since(first.0).as_secs_f64();
        let bytes = last.1 - first.1;
        let messages = last.2 - first.2;
        let moved = seconds > 0.0 && bytes > 0;
        moved.then(|| (bytes as f64 / seconds, messages as f64 / seconds))
    }
}

/// Writes text such as `, 812 MB/s, 790 k messages/s`, or nothing if there is no throughput.
impl fmt::Display for RecentThroughput {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some((bytes, messages)) = self.bytes_and_messages_per_s() else { return Ok(()) };
        // Each limit is the smallest value that would be rounded up to a longer number.
        let digits = if bytes < 9.95e6 { 1 } else { 0 };
        write!(f, ", {:.digits$} MB/s", bytes / 1e6)?;
        match messages {
            0.0 => f.write_str(" (raw)"),
            few if few < 9999.5 => write!(f, ", {few:.0} messages/s"),
            some if some < 9999.5e3 => write!(f, ", {:.0} k messages/s", some / 1e3),
            many => write!(f, ", {:.1} M messages/s", many / 1e6),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn throughput_covers_only_the_last_second() {
        let start = Instant::now();
        let live = LiveCounters::default();
        let mut speed = RecentThroughput::default();
        let mut sample = |ms, bytes, messages| {
            live.clone().add(bytes, messages);
            speed.add_sample(start + Duration::from_millis(ms), live.total_bytes_and_messages());
            speed.to_string()
        };
        assert_eq!(sample(0, 0, 0), "");
        assert_eq!(sample(250, 0, 0), "");
        assert_eq!(sample(500, 100_000_000, 0), ", 200 MB/s (raw)");
        assert_eq!(sample(1000, 400_000_000, 5_000), ", 500 MB/s, 5000 messages/s");
        // The first samples are now more than a second old, so the window starts at 500 ms.
        assert_eq!(sample(1500, 100_000_000, 1_000_000), ", 500 MB/s, 1005 k messages/s");
        assert_eq!(sample(2500, 2_500_000, 20_000_000), ", 2.5 MB/s, 20.0 M messages/s");
        assert_eq!(sample(3500, 9_960_000, 9_999_600), ", 10 MB/s, 10.0 M messages/s");
        assert_eq!(sample(4500, 0, 0), "");
    }
}
