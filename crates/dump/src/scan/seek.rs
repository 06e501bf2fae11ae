//! Uses a segment's index to find where to start reading, and checks the result against the log.
//!
//! An index is only a hint and may be wrong. A payload may contain whole batches, as in a log that
//! mirrors another, so a valid batch at an entry's position need not belong to this log.
//!
//! An entry is therefore used only if stepping from batch header to batch header leads exactly to
//! its position, and the batch there matches it and verifies. The stepping starts at least one
//! maximum batch length earlier, because batches that are embedded in a payload cannot span that
//! distance. If a check fails, the result is `None` and the caller reads from the start.

use corelog_format::{
    BATCH_BYTES_MAX, BATCH_HEADER_LEN, BatchHeader, INDEX_ENTRY_LEN, IndexEntry, UnverifiedBatch,
};

use crate::failure::Failure;
use crate::scan::index_check::index_path_of;
use crate::scan::select::Selection;
use crate::scan::walk::{BatchBoundary, SegmentExpectations};
use crate::source::discover::Segment;
use crate::source::mmap::AccessPattern;
use crate::source::{AccessOptions, Source};

const ENTRY_BYTES: u64 = INDEX_ENTRY_LEN as u64;

/// The index file of a segment.
pub(crate) struct Index {
    source: Source,
    entry_count: u64,
}

impl Index {
    /// Opens the index of `log`. Returns `None` if it is missing, empty or unreadable, which
    /// `verify` reports.
    pub(crate) fn open(log: &Segment, access: AccessOptions) -> Option<Index> {
        let mut source =
            Source::open(&index_path_of(&log.path), log.symlink_policy, access).ok()?;
        source.set_pattern(AccessPattern::Sparse);
        let entries = source.len() / ENTRY_BYTES;
        (entries > 0).then_some(Index { source, entry_count: entries })
    }

    /// Returns the last indexed batch boundary in `log` that has no selected message before it.
    /// `times_rise` means that the batches are also ordered by timestamp.
    pub(crate) fn seek_to_selection(
        &mut self,
        log: &mut Source,
        expectations: SegmentExpectations,
        selection: &Selection,
        times_rise: bool,
    ) -> Result<Option<BatchBoundary>, Failure> {
        let Selection { offsets, timestamps: times, .. } = selection;
        let by_offset = self.last_entry_where(|entry| entry.base_offset <= offsets.start);
        let by_time = match times_rise {
            true => self.last_entry_where(|entry| entry.base_timestamp <= times.start),
            false => None,
        };
        match by_offset.max(by_time) {
            Some(number) => self.verified_boundary_of_entry(log, expectations, number),
            None => Ok(None),
        }
    }

    /// Returns the last indexed boundary at or before both the file position `at` and `offset`.
    pub(crate) fn seek_at_or_before(
        &mut self,
        log: &mut Source,
        expectations: SegmentExpectations,
        at: u64,
        offset: u64,
    ) -> Result<Option<BatchBoundary>, Failure> {
        match self.last_entry_where(|entry| entry.position <= at && entry.base_offset <= offset) {
            Some(number) => self.verified_boundary_of_entry(log, expectations, number),
            None => Ok(None),
        }
    }

    /// Returns the number of the last entry that satisfies `predicate`, by binary search.
    fn last_entry_where(&mut self, predicate: impl Fn(&IndexEntry) -> bool) -> Option<u64> {
        let mut from = 0;
        let mut to = self.entry_count;
        while from < to {
            let middle = from + (to - from) / 2;
            if predicate(&self.entry(middle)?) {
                from = middle + 1;
            } else {
                to = middle;
            }
        }
        from.checked_sub(1)
    }

    fn entry(&mut self, number: u64) -> Option<IndexEntry> {
        let window = self.source.read_window(number * ENTRY_BYTES, ENTRY_BYTES).ok()?;
        window.first_chunk().map(IndexEntry::decode)
    }

    /// Returns the batch boundary that entry `number` points to, if the log confirms it.
    fn verified_boundary_of_entry(
        &mut self,
        log: &mut Source,
        expectations: SegmentExpectations,
        number: u64,
    ) -> Result<Option<BatchBoundary>, Failure> {
        let Some(entry) = self.entry(number) else { return Ok(None) };
        let far = entry.position.checked_sub(BATCH_BYTES_MAX);
        let from = match far.and_then(|far| self.last_entry_where(|entry| entry.position <= far)) {
            Some(before) => self.entry(before).filter(|before| before.position < entry.position),
            None => None,
        };
        let from = match from {
            Some(before) => BatchBoundary {
                position: before.position,
                partition_id: expectations.partition_id,
                next_offset: Some(before.base_offset),
                last_timestamp: None,
            },
            None => BatchBoundary::segment_start(expectations),
        };
        let landed = walk_headers_to_position(log, from, entry.position)?;
        log.set_pattern(AccessPattern::Sequential);
        match landed {
            Some(start) if entry_matches_batch(log, expectations, &entry)? => Ok(Some(start)),
            _ => Ok(None),
        }
    }
}

/// Follows the chain of batch headers from `from`. Returns `None` unless it leads exactly to `to`.
fn walk_headers_to_position(
    log: &mut Source,
    from: BatchBoundary,
    to: u64,
) -> Result<Option<BatchBoundary>, Failure> {
    let mut here = from;
    log.set_pattern(AccessPattern::Sparse);
    while here.position < to {
        let Ok(header) =
            BatchHeader::parse(log.read_window(here.position, BATCH_HEADER_LEN as u64)?)
        else {
            return Ok(None);
        };
        let is_consecutive = here.next_offset.is_none_or(|next| next == header.base_offset)
            && here.partition_id.is_none_or(|id| id == header.partition_id);
        if !is_consecutive || header.batch_length > log.len() - here.position {
            return Ok(None);
        }
        log.set_pattern(AccessPattern::for_headers_of_batches(header.batch_length));
        here = BatchBoundary::after_batch(here.position, &header);
    }
    Ok((here.position == to).then_some(here))
}

/// Whether the batch at the entry's position matches the entry and verifies.
fn entry_matches_batch(
    log: &mut Source,
    expectations: SegmentExpectations,
    entry: &IndexEntry,
) -> Result<bool, Failure> {
    let at = entry.position;
    let Ok(header) = BatchHeader::parse(log.read_window(at, BATCH_HEADER_LEN as u64)?) else {
        return Ok(false);
    };
    let named = header.base_offset == entry.base_offset
        && header.base_timestamp == entry.base_timestamp
        && expectations.partition_id.is_none_or(|id| id == header.partition_id);
    if !named || header.batch_length > log.len() - at {
        return Ok(false);
    }
    is_batch_intact(log, at, &header)
}

/// Whether the batch with `header` at position `at` verifies.
pub(crate) fn is_batch_intact(
    log: &mut Source,
    at: u64,
    header: &BatchHeader,
) -> Result<bool, Failure> {
    let bytes = log.read_window(at, header.batch_length)?;
    Ok(UnverifiedBatch::split_first(bytes).and_then(|(batch, _)| batch.verify_stored()).is_ok())
}
