//! Recovers intact batches that the journal scan misses because a group header or a record header
//! is damaged.
//!
//! A record's header can be computed from its batch and incarnation. Its checksum includes the
//! journal's salt and the position, so neither a message's payload nor a record from an earlier lap
//! of the ring can be mistaken for a record.

use std::ops::Range;

use bytes::Bytes;
use corelog_format::layout::{journal_group, journal_record};
use corelog_format::{BatchHeader, JournalHead, UnverifiedBatch};
use corelog_io::{BLOCK, align_down};

use super::backlog::BacklogEntry;

/// An intact batch in a damaged part of the ring.
pub(super) struct SalvagedBatch {
    pub(super) incarnation: u64,
    pub(super) entry: BacklogEntry,
}

/// Returns the intact batches that can be found in the range `lost`. It may not find all of them.
pub(super) fn salvage_batches(
    head: &JournalHead,
    ring: &Bytes,
    lost: &Range<u64>,
) -> Vec<SalvagedBatch> {
    let groups = (align_down(lost.start)..lost.end).step_by(BLOCK);
    let mut found = Vec::new();
    let mut position = lost.start;
    for first in [lost.start].into_iter().chain(groups.map(|at| at + journal_group::LEN as u64)) {
        position = position.max(first);
        while position < lost.end
            && let Some(batch) = batch_at(head, ring, position)
        {
            position += (journal_record::LEN + batch.entry.bytes.len()) as u64;
            found.push(batch);
        }
    }
    found
}

fn batch_at(head: &JournalHead, ring: &Bytes, position: u64) -> Option<SalvagedBatch> {
    let (stored, rest) = ring.get((position % head.size) as usize..)?.split_first_chunk()?;
    let (batch, after) = UnverifiedBatch::split_first(rest).ok()?;
    let incarnation =
        infer_incarnation_from_damaged_header(head, position, stored, batch.header())?;
    let &BatchHeader { base_offset, base_timestamp, message_count, .. } = batch.header();
    base_offset.checked_add(message_count.into())?;
    batch.verify().ok()?;
    let bytes = ring.slice_ref(&rest[..rest.len() - after.len()]);
    let entry = BacklogEntry {
        bytes,
        base_offset,
        base_timestamp,
        message_count,
        ring_position: position,
        may_follow_torn_write: false,
        may_follow_lost_records: true,
    };
    Some(SalvagedBatch { incarnation, entry })
}

/// Finds the incarnation for which the computed record header of `batch` differs from `stored` in
/// at most one byte.
fn infer_incarnation_from_damaged_header(
    head: &JournalHead,
    position: u64,
    stored: &[u8; journal_record::LEN],
    batch: &BatchHeader,
) -> Option<u64> {
    let named = u64::from_le_bytes(*stored[..journal_record::INCARNATION.end()].last_chunk()?);
    let errors = (0..8).flat_map(|byte| (0..=0xff_u64).map(move |bits| bits << (8 * byte)));
    errors.map(|error| named ^ error).find(|incarnation| {
        let expected = head.record_header(position, *incarnation, batch);
        expected.iter().zip(stored).filter(|(a, b)| a != b).nth(1).is_none()
    })
}
