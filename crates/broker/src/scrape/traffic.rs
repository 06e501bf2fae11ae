//! Counts the messages that clients send to and poll from each topic.
//!
//! The engine's counters cannot replace these: they restart when a partition is purged or reopened, and
//! they include replication.

use std::collections::BTreeMap;
use std::ops::AddAssign;
use std::sync::Mutex;

use crate::sync::lock;

/// Identifies a topic. The creation time distinguishes it from other topics that reuse its ids.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct TopicKey {
    pub(crate) stream: u32,
    pub(crate) topic: u32,
    pub(crate) created_us: u64,
}

/// Messages, and the bytes of their batches.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Traffic {
    pub(super) messages_in: u64,
    pub(super) bytes_in: u64,
    pub(super) messages_out: u64,
    pub(super) bytes_out: u64,
}

impl Traffic {
    pub(crate) fn from_send(messages: u32, bytes: usize) -> Traffic {
        Traffic { messages_in: messages.into(), bytes_in: bytes as u64, ..Traffic::default() }
    }

    pub(crate) fn from_poll(messages: u32, bytes: usize) -> Traffic {
        Traffic { messages_out: messages.into(), bytes_out: bytes as u64, ..Traffic::default() }
    }
}

impl AddAssign for Traffic {
    fn add_assign(&mut self, more: Traffic) {
        self.messages_in += more.messages_in;
        self.bytes_in += more.bytes_in;
        self.messages_out += more.messages_out;
        self.bytes_out += more.bytes_out;
    }
}

/// The traffic that one shard has counted since the last scrape. A scrape holds the lock only to
/// take the map.
///
/// The key is `(stream id, topic id)`, so a topic replaces the entry of a deleted one whose ids it
/// reuses. Deleted topics therefore do not accumulate if metrics are never scraped.
#[derive(Default)]
pub(crate) struct TrafficSinceLastScrape(Mutex<BTreeMap<(u32, u32), (TopicKey, Traffic)>>);

impl TrafficSinceLastScrape {
    /// Adds a request's traffic to its topic. If the entry for these ids belongs to another topic,
    /// one of the two was deleted. The entry is then replaced if `exists` reports that the
    /// request's topic still exists; otherwise the traffic is ignored.
    pub(crate) fn add(&self, key: TopicKey, more: Traffic, exists: impl FnOnce() -> bool) {
        let mut topics = lock(&self.0);
        let entry = topics.entry((key.stream, key.topic)).or_insert((key, Traffic::default()));
        if entry.0 == key {
            entry.1 += more;
        } else if exists() {
            *entry = (key, more);
        }
    }

    pub(super) fn take(&self) -> impl Iterator<Item = (TopicKey, Traffic)> + use<> {
        std::mem::take(&mut *lock(&self.0)).into_values()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_late_request_to_a_deleted_topic_is_not_counted_for_a_new_topic_with_the_same_id() {
        let [old, new] = [9, 5].map(|created_us| TopicKey { stream: 0, topic: 0, created_us });
        let recent = TrafficSinceLastScrape::default();
        for key in [old, new, old, new] {
            recent.add(key, Traffic::from_send(1, 10), || key == new);
        }
        assert_eq!(Vec::from_iter(recent.take()), [(new, Traffic::from_send(2, 20))]);
        assert_eq!(recent.take().count(), 0);
    }
}
