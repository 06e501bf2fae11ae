//! Computes the checksum and the index of a segment while its bytes stream by.

use std::ops::Range;

use super::{Found, Lost, Walk};
use crate::checksum::Xxh3Stream;
use crate::{BatchHeader, IndexEntry};

/// The index of an uploaded segment has one entry per interval of this many log bytes.
const INDEX_INTERVAL_BYTES: u64 = 64 << 10;
const LOST_RANGES_MAX: usize = 4096;

/// Checksum, index and damage of a whole segment.
pub struct Summary {
    verifier: Option<Walk>,
    checksum: Xxh3Stream,
    /// The number of bytes that were passed to `feed`.
    pub bytes: u64,
    /// Index entries for verified batches: one per 64 KiB, and one after each damaged range.
    pub index: Vec<IndexEntry>,
    /// The highest timestamp of a verified batch.
    pub last_timestamp: u64,
    /// Whether any batch has a lower timestamp than an earlier batch.
    pub time_goes_back: bool,
    /// The first range of unreadable messages. If a later range is unreadable because it has a
    /// newer format, that range is stored instead.
    pub lost: Option<Lost>,
    /// The number of messages that cannot be read.
    pub lost_messages: u64,
    /// The offset ranges of the unreadable messages, ascending. The 4,096th range is extended to
    /// cover all later ones.
    pub lost_offsets: Vec<Range<u64>>,
    next_batch_follows_damage: bool,
    verified_end_offset: u64,
}

impl Summary {
    /// Creates a summary of the bytes that `walk` covers.
    pub fn new(walk: Walk) -> Self {
        Summary {
            verifier: Some(walk),
            checksum: Xxh3Stream::default(),
            bytes: 0,
            index: Vec::new(),
            last_timestamp: 0,
            time_goes_back: false,
            lost: None,
            lost_messages: 0,
            lost_offsets: Vec::new(),
            next_batch_follows_damage: false,
            verified_end_offset: 0,
        }
    }

    /// Processes the next bytes of the segment.
    pub fn feed(&mut self, bytes: &[u8]) {
        self.checksum.update(bytes);
        self.bytes += bytes.len() as u64;
        if let Some(mut walk) = self.verifier.take() {
            walk.feed(bytes, &mut |found| self.record_batch_or_loss(found));
            self.verifier = Some(walk);
        }
    }

    /// Finishes verifying the segment, and returns the checksum of all bytes passed to `feed`.
    pub fn finish(&mut self) -> u64 {
        if let Some(walk) = self.verifier.take() {
            walk.finish(&mut |found| self.record_batch_or_loss(found));
        }
        self.checksum.finish()
    }

    /// The offset after the last verified batch; 0 if there is none.
    pub fn sound_end(&self) -> u64 {
        self.verified_end_offset
    }

    /// Whether the `stored` index matches the computed index. The computed index has extra entries
    /// for the batches after damaged ranges. `stored` may lack these, because it may have been
    /// written before the damage occurred.
    pub fn confirms(&self, stored: &[IndexEntry]) -> bool {
        let mut stored = stored.iter().peekable();
        let is_explained = |entry: &IndexEntry| {
            stored.next_if_eq(&entry).is_some()
                || self.lost.as_ref().is_some_and(|lost| lost.position < entry.position)
        };
        self.index.iter().all(is_explained) && stored.next().is_none()
    }

    fn record_batch_or_loss(&mut self, found: Found) {
        match found {
            Found::Batch(
                BatchHeader { base_offset, base_timestamp, message_count, .. },
                position,
            ) => {
                self.verified_end_offset = base_offset + u64::from(message_count);
                let is_due = |last: &IndexEntry| {
                    position / INDEX_INTERVAL_BYTES > last.position / INDEX_INTERVAL_BYTES
                };
                if std::mem::take(&mut self.next_batch_follows_damage)
                    || self.index.last().is_none_or(is_due)
                {
                    self.index.push(IndexEntry { base_offset, base_timestamp, position });
                }
                self.time_goes_back |= base_timestamp < self.last_timestamp;
                self.last_timestamp = self.last_timestamp.max(base_timestamp);
            }
            Found::Lost(lost) => {
                self.lost_messages += lost.offsets.end - lost.offsets.start;
                match self.lost_offsets.get_mut(LOST_RANGES_MAX - 1) {
                    Some(last) => last.end = lost.offsets.end,
                    None => self.lost_offsets.push(lost.offsets.clone()),
                }
                if self.lost.is_none() || lost.why.is_newer_format() {
                    self.lost = Some(lost);
                }
                self.next_batch_follows_damage = true;
            }
        }
    }
}
