//! Finds a journal's records, and distinguishes an interrupted write from damage.
//!
//! A ring buffer is overwritten in place, so the bytes after an invalid region do not show which of
//! the two caused it. Instead, the scan uses the highest `synced` position that is recorded in the
//! journal's head or in any group header. An invalid region below that position is damage, and one
//! at or above it is a torn write.

use std::ops::Range;

use super::{BLOCK_BYTES, JournalHead};
use crate::layout::{journal_group as group, journal_record as record};
use crate::{Batch, UnverifiedBatch};

/// A record whose header is intact.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct JournalRecord {
    /// The journal position of the record's header.
    pub position: u64,
    /// The incarnation number that identifies the record's partition.
    pub incarnation: u64,
    /// Offset of the batch's first message.
    pub base_offset: u64,
    /// The batch's timestamp.
    pub base_timestamp: u64,
    /// Messages in the batch.
    pub message_count: u32,
    /// The byte range of the batch in the ring.
    pub batch: Range<usize>,
    /// Whether the batch verifies and matches the record's header.
    pub is_intact: bool,
}

/// The result of scanning a journal.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct JournalScan {
    /// The records from the head's `start` on, in order. A record that is not intact is damaged if
    /// it is below `synced`, and torn otherwise.
    pub records: Vec<JournalRecord>,
    /// The position ranges that were synced, but whose records cannot be identified.
    pub lost: Vec<Range<u64>>,
    /// Records below this position may have been acknowledged as durable.
    pub synced: u64,
    /// The position of the first invalid data at or above `synced`, or the journal's end. Records
    /// may be missing from here on.
    pub torn_from: u64,
    /// The position after the last group.
    pub end: u64,
}

/// Scans `ring`, the bytes of a journal file after its head. `unreadable` lists, in ascending
/// order, the byte positions in `ring` of the blocks that could not be read. `head` must be
/// [plausible](JournalHead::is_plausible).
pub fn scan_journal(head: &JournalHead, ring: &[u8], unreadable: &[u64]) -> JournalScan {
    let mut scan = JournalScan { synced: head.synced, end: head.start, ..JournalScan::default() };
    let limit = head.start + head.size;
    let limit = if head.is_closed { limit.min(head.synced) } else { limit };
    let mut position = head.start;
    while position < limit {
        let at = (position % head.size) as usize;
        let bytes = ring.get(at..).unwrap_or_default();
        let found = head.parse_group(position, bytes);
        let end = position + found.map_or(BLOCK_BYTES, |(len, _)| len);
        // An unreadable block may have held synced data, so it counts as synced and is reported as
        // damage. Only the blocks of a group and the first block after it are checked, because no
        // data is expected elsewhere.
        if found.is_some() || position == scan.end {
            let is_unreadable = |block: &u64| {
                let at = block % head.size;
                at + BLOCK_BYTES > ring.len() as u64 || unreadable.binary_search(&at).is_ok()
            };
            let last = (position..end).step_by(BLOCK_BYTES as usize).filter(is_unreadable).last();
            scan.synced = scan.synced.max(last.map_or(0, |block| block + BLOCK_BYTES));
        }
        let Some((_, synced)) = found else {
            match scan.lost.last_mut() {
                Some(last) if last.end == position && position > scan.end => last.end = end,
                _ => scan.lost.push(position..end),
            }
            position = end;
            continue;
        };
        scan.synced = scan.synced.max(synced);
        let mut next = position + group::LEN as u64;
        for (mut found, _) in head.group_records(position, end - position, bytes) {
            next += (record::LEN + found.batch.len()) as u64;
            found.batch = at + found.batch.start..at + found.batch.end;
            scan.records.push(found);
        }
        scan.lost.extend((next < end).then_some(next..end));
        position = head.next_group(end);
        scan.end = position;
    }
    let torn = scan.records.iter().find(|r| !r.is_intact && r.position >= scan.synced);
    let gap = scan.lost.iter().find(|lost| lost.end > scan.synced).map(|lost| lost.start);
    let breaks = torn.map(|record| record.position).into_iter().chain(gap);
    scan.torn_from = breaks.fold(scan.end, u64::min).max(scan.synced);
    scan.lost.retain_mut(|lost| {
        lost.end = lost.end.min(scan.synced);
        !lost.is_empty()
    });
    scan
}

impl JournalHead {
    /// Parses the group header at the start of `bytes`, which is at journal position `position`.
    /// Returns the group's length and the position that was synced when it was written, or `None`
    /// if the header is invalid.
    pub fn parse_group(&self, position: u64, bytes: &[u8]) -> Option<(u64, u64)> {
        let header = self.verified_header::<{ group::LEN }>(position, bytes)?;
        let len = u64::from(group::LENGTH.get_u32(&header));
        let synced = group::SYNCED.get_u64(&header);
        let fits = (group::LEN as u64..=self.size - position % self.size).contains(&len);
        (fits && synced <= position && group::POSITION.get_u64(&header) == position)
            .then_some((len, synced))
    }

    /// Iterates over the records of the group at the start of `bytes`, up to the first invalid
    /// record header. The group is at journal position `position` and is `len` bytes long. Each
    /// record is returned with its batch if the batch is intact. [`JournalRecord::batch`] is a
    /// range of `bytes`.
    pub fn group_records<'a>(
        &self,
        position: u64,
        len: u64,
        bytes: &'a [u8],
    ) -> impl Iterator<Item = (JournalRecord, Option<Batch<'a>>)> {
        let mut at = group::LEN;
        std::iter::from_fn(move || {
            let found = self.record_at(position + at as u64, bytes, at, len)?;
            at = found.0.batch.end;
            Some(found)
        })
    }

    /// Returns the header at the start of `bytes`, if its checksum is valid for `position`.
    fn verified_header<const N: usize>(&self, position: u64, bytes: &[u8]) -> Option<[u8; N]> {
        let header = *bytes.first_chunk::<N>()?;
        (self.with_checksum(position, header) == header).then_some(header)
    }

    /// Parses the record at byte `at` of `group`, which is at journal position `position`. Returns
    /// `None` if its header is invalid.
    fn record_at<'a>(
        &self,
        position: u64,
        group: &'a [u8],
        at: usize,
        group_len: u64,
    ) -> Option<(JournalRecord, Option<Batch<'a>>)> {
        let start = at + record::LEN;
        let len_max = group_len.checked_sub(start as u64)?;
        let header = self.verified_header::<{ record::LEN }>(position, group.get(at..)?)?;
        let len = record::LENGTH.get_u32(&header);
        let base_offset = record::BASE_OFFSET.get_u64(&header);
        let message_count = record::MESSAGE_COUNT.get_u32(&header);
        if u64::from(len) > len_max || base_offset.checked_add(message_count.into()).is_none() {
            return None;
        }
        let range = start..start + len as usize;
        let incarnation = record::INCARNATION.get_u64(&header);
        // A valid batch of the same length may remain here from before a wrap-around, so compare it
        // with the record header.
        let matches_header = |batch: &UnverifiedBatch<'_>| {
            self.record_header(position, incarnation, batch.header()) == header
        };
        let unverified = group.get(range.clone()).and_then(|it| UnverifiedBatch::new(it).ok());
        let batch = unverified.filter(matches_header).and_then(|batch| batch.verify().ok());
        let record = JournalRecord {
            position,
            incarnation,
            base_offset,
            base_timestamp: record::BASE_TIMESTAMP.get_u64(&header),
            message_count,
            batch: range,
            is_intact: batch.is_some(),
        };
        Some((record, batch))
    }
}
