//! Finds the first batch at or after a given time.
//!
//! Foreign batches, which another server has timestamped, come first: see `foreign_timestamps`.
//! This server's timestamps ascend, so a binary search over each segment's first batch finds the
//! segment. The index narrows the range, and the rest is scanned and verified.
//!
//! Damage outside the scanned range is ignored. Damage inside it may hide the requested batch, so
//! the poll fails with an error that has the offset after the damage.

use std::rc::Rc;

use corelog_io::Platform;
use corelog_io::task::boxed;

use super::LogView;
use super::cursor::Cursor;
use super::damage::{ONE_BATCH, error_with_resume_offset, missing_segment_error};
use super::foreign_timestamps::{self, TimeIndex};
use super::plan::ReadDemand;
use super::segment_source::{ReadPosition, SegmentSource};
use crate::error::PollError;

/// The result of a lookup by time among the foreign batches.
pub(super) enum ForeignTimeLookup {
    /// The offset of the first foreign batch at or after the time.
    FoundAtOffset(u64),
    /// No readable foreign batch matches. The listed segments have damage after the last readable
    /// batch.
    NotFoundOrInDamagedSegments(Vec<(u64, Rc<TimeIndex>)>),
}

/// Finds the first batch at or after `time` among the batches that another server has timestamped.
pub(super) async fn find_in_foreign_batches<P: Platform>(
    view: &Rc<LogView<P>>,
    time: u64,
    start: u64,
) -> Result<ForeignTimeLookup, PollError> {
    let end = if start < view.foreign_timestamps.end_offset() {
        view.foreign_timestamps.end_offset()
    } else {
        0
    };
    let segments: Vec<u64> =
        view.segments.borrow().first_offsets().take_while(|segment| *segment < end).collect();
    let mut damaged_ends = Vec::new();
    for segment in segments {
        let times = foreign_timestamps::get_or_build_time_index(view, segment).await?;
        let this = [(segment, Rc::clone(&times))];
        if times.has_batch_at_or_after(time)
            && let Some(found) = find_offset_at_time_in_segments(view, &this, time).await?
        {
            let hidden = if found == segment {
                find_offset_at_time_in_segments(view, &damaged_ends, time).await?
            } else {
                None
            };
            return clamp_to_log_start(view, hidden.unwrap_or(found), start)
                .map(ForeignTimeLookup::FoundAtOffset);
        }
        // If this segment has no readable batch, the damage at the end of earlier segments extends
        // through it.
        damaged_ends.retain(|_| !times.has_batch_at_or_after(0));
        damaged_ends.extend(this.into_iter().filter(|_| times.ends_in_damage));
    }
    Ok(ForeignTimeLookup::NotFoundOrInDamagedSegments(damaged_ends))
}

/// The offset of the first batch of `segments` at or after `time`.
pub(super) async fn find_offset_at_time_in_segments<P: Platform>(
    view: &Rc<LogView<P>>,
    segments: &[(u64, Rc<TimeIndex>)],
    time: u64,
) -> Result<Option<u64>, PollError> {
    for (segment, times) in segments {
        let source = SegmentSource::open(view, *segment).await?;
        let from = times.scan_start(time).unwrap_or(source.segment_start());
        if let Some(offset) = boxed(scan_for_time(source, from, time)).await? {
            return Ok(Some(offset));
        }
    }
    Ok(None)
}

/// Returns the offset of the first batch at or after `time` among the written batches that this
/// server has timestamped. The caller has already established that no foreign batch matches.
pub(super) async fn find_in_non_foreign_batches<P: Platform>(
    view: &Rc<LogView<P>>,
    time: u64,
    start: u64,
) -> Result<Option<u64>, PollError> {
    let mut segments: Vec<u64> = view.segments.borrow().first_offsets().collect();
    // Skip the segments that are wholly below `start`. A full disk may have emptied such a file.
    let written_end = view.writer_view.extent().written_end.next_offset;
    let ends = segments.iter().skip(1).chain(segments.last().map(|_| &written_end));
    let hidden = ends.take_while(|end| **end <= start).count();
    segments.drain(..hidden);
    // Skip the segments that hold only batches timestamped by another server. The last segment with
    // such batches stays, because this server's first batches may follow in it. No foreign batch
    // matched, so that segment begins before `time`.
    let foreign =
        segments.partition_point(|segment| *segment < view.foreign_timestamps.end_offset());
    segments.drain(..foreign.saturating_sub(1));
    // The batch is in the last segment that is known to begin before `time`, or is the first batch
    // of a later segment.
    let mut low = foreign.min(1);
    let mut high = segments.len();
    while low < high {
        let middle = low + (high - low) / 2;
        match boxed(first_readable_segment(view, &segments[middle..high])).await? {
            Some(found) if found.first_timestamp < time => low = middle + found.index + 1,
            _ => high = middle,
        }
    }
    for segment in segments.split_off(low.saturating_sub(1)) {
        let source = SegmentSource::open(view, segment).await?;
        let from = scan_start_in_non_foreign_batches(&source, time);
        if let Some(offset) = boxed(scan_for_time(source, from, time)).await? {
            return clamp_to_log_start(view, offset, start).map(Some);
        }
    }
    if low == 0 {
        // No existing segment begins before `time` or has a match, so missing files before the
        // first segment may have held the requested batch.
        clamp_to_log_start(view, view.segments.borrow().first_base_offset(), start)?;
    }
    Ok(None)
}

/// Clamps the `offset` that a lookup found to the log's `start`. Fails if missing files may hide an
/// earlier match.
fn clamp_to_log_start<P: Platform>(
    view: &LogView<P>,
    offset: u64,
    start: u64,
) -> Result<u64, PollError> {
    let first = view.segments.borrow().first_base_offset();
    // Files that are missing before the first segment may have held an earlier match.
    if offset == first && start < first {
        Err(missing_segment_error(start, first))
    } else {
        Ok(offset.max(start))
    }
}

/// Returns a position in the segment before which no batch timestamped by this server is at or
/// after `time`.
fn scan_start_in_non_foreign_batches<P: Platform>(
    source: &SegmentSource<P>,
    time: u64,
) -> ReadPosition {
    let foreign = &source.view.foreign_timestamps;
    let older = source
        .with_index(|index| index.last_entry_before_time(foreign.end_offset(), time))
        .map(ReadPosition::from_entry);
    let after_foreign = || foreign.time_index(source.segment_base_offset)?.scan_start(u64::MAX);
    older.or_else(after_foreign).unwrap_or(source.segment_start())
}

/// A segment whose first batch is readable.
struct ReadableSegment {
    /// Its index among the segments that were searched.
    index: usize,
    first_timestamp: u64,
}

/// Returns the first of `segments` whose first batch is readable.
async fn first_readable_segment<P: Platform>(
    view: &Rc<LogView<P>>,
    segments: &[u64],
) -> Result<Option<ReadableSegment>, PollError> {
    for (at, segment) in segments.iter().enumerate() {
        let source = match SegmentSource::open(view, *segment).await {
            // Skip a missing file. The caller gets the error later if that file may hold the batch.
            Err(PollError::Io(error)) if error.is_not_found() => {
                view.suspect_segment(*segment);
                continue;
            }
            opened => opened?,
        };
        let origin = source.segment_start();
        let mut cursor = Cursor::new(source, origin);
        match cursor.next(&ONE_BATCH).await {
            Ok(found) => {
                return Ok(found.map(|batch| ReadableSegment {
                    index: at,
                    first_timestamp: batch.header.base_timestamp,
                }));
            }
            Err(fault) if fault.affects_only_requested_bytes() => view.suspect_segment(*segment),
            Err(fault) => return Err(error_with_resume_offset(&cursor, fault).await),
        }
    }
    Ok(None)
}

/// Scans from `start`, and returns the offset of the first batch at or after `time`.
async fn scan_for_time<P: Platform>(
    source: SegmentSource<P>,
    start: ReadPosition,
    time: u64,
) -> Result<Option<u64>, PollError> {
    let after = source.view.segments.borrow().next_base_offset(source.segment_base_offset);
    let demand = ReadDemand {
        reply_bytes_left: source.view.config.index_step,
        until_offset: u64::MAX,
        ..ONE_BATCH
    };
    let mut cursor = Cursor::new(source, start);
    loop {
        let is_at_index_entry = cursor.is_at_starting_index_entry();
        match cursor.next(&demand).await.map(|found| found.map(|batch| batch.header)) {
            // The index entry is wrong, or its batch is damaged.
            Err(fault) if fault.affects_only_requested_bytes() && is_at_index_entry => {
                cursor.restart_at_earlier_index_entry()
            }
            Err(fault) => return Err(error_with_resume_offset(&cursor, fault).await),
            // The index entry wrongly claimed to be older than `time`, so an earlier batch may
            // match.
            Ok(Some(batch)) if batch.base_timestamp >= time && is_at_index_entry => {
                cursor.restart_at_earlier_index_entry()
            }
            Ok(Some(batch)) if batch.base_timestamp >= time => return Ok(Some(batch.base_offset)),
            // Continue, unless this batch reaches the next segment's first offset. It is then the
            // last one, even if the file has more bytes.
            Ok(Some(batch)) if after.is_none() || batch.end_offset() != after => {}
            Ok(_) => return Ok(None),
        }
    }
}
