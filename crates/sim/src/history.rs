//! The history of a run: its most recent events as text, and a hash of all its events.

use std::collections::VecDeque;
use std::fmt::Write as _;

use corelog_io::sim::Event;

/// The events of one run.
pub(crate) struct History {
    recent_events: VecDeque<String>,
    recent_events_max: usize,
    hash: u64,
    event_count: u64,
}

impl History {
    /// Creates a history that keeps the text of the last `recent_max` events.
    pub(crate) fn new(recent_max: usize) -> Self {
        History {
            recent_events: VecDeque::new(),
            recent_events_max: recent_max,
            hash: 0xcbf2_9ce4_8422_2325,
            event_count: 0,
        }
    }

    /// Records one event. `at_us` is virtual time.
    pub(crate) fn record(&mut self, at_us: u64, event: &str) {
        let line = format!("{:>11.3} ms  {event}", at_us as f64 / 1_000.0);
        self.hash_bytes(line.as_bytes());
        self.event_count += 1;
        if self.recent_events.len() >= self.recent_events_max.max(1) {
            self.recent_events.pop_front();
        }
        self.recent_events.push_back(line);
    }

    /// Adds the disk operations to the hash.
    pub(crate) fn hash_disk_events(&mut self, events: &[Event]) {
        for event in events {
            self.hash_bytes(event.path.as_os_str().as_encoded_bytes());
            let numbers = [
                event.op as u64,
                event.at.unwrap_or(u64::MAX),
                event.len as u64,
                event.begun,
                event.ended.unwrap_or(u64::MAX),
                event.errno.map_or(0, i32::unsigned_abs).into(),
            ];
            numbers.iter().for_each(|number| self.hash_bytes(&number.to_le_bytes()));
        }
    }

    /// Uses FNV-1a, which needs no dependency. The input is not adversarial.
    fn hash_bytes(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.hash = (self.hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
        }
    }

    pub(crate) fn hash(&self) -> u64 {
        self.hash
    }

    pub(crate) fn event_count(&self) -> u64 {
        self.event_count
    }

    /// Returns the most recent events, one per line.
    pub(crate) fn format_recent(&self) -> String {
        let mut out = String::new();
        for line in &self.recent_events {
            let _ = writeln!(out, "{line}");
        }
        out
    }
}
