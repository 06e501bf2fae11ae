//! The first batch at or after a time, exact to the batch.
//!
//! Batches that another server has stamped come first: see `foreign`. Ours ascend in time: their
//! segments are searched by the time of their first batch, then the index narrows one of them, and
//! the rest is walked, verified. Damage that lies elsewhere is passed by; damage on the walk may
//! hide the batch that is asked for, so it is the poll's error, with the offset behind it.

use std::rc::Rc;

use corelog_io::Platform;

use super::LogView;
use super::cursor::Cursor;
use super::damage::{ONE_BATCH, error_with_resume_offset, hole_error};
use super::foreign::{self, TimeIndex};
use super::plan::ReadDemand;
use super::source::{ReadPosition, SegmentSource};
use crate::error::PollError;

/// What is known of the foreign batches.
pub(super) enum ForeignLookup {
    /// The first one at or after the time has this offset.
    Found(u64),
    /// No readable one is. These segments have damage after the last readable one.
    None(Vec<(u64, Rc<TimeIndex>)>),
}

/// The first batch at or after `time` among those that another server has stamped.
pub(super) async fn find_in_foreign_batches<P: Platform>(
    view: &Rc<LogView<P>>,
    time: u64,
    start: u64,
) -> Result<ForeignLookup, PollError> {
    let end = if start < view.adopted.end() { view.adopted.end() } else { 0 };
    let segments: Vec<u64> =
        view.segments.borrow().first_offsets().take_while(|segment| *segment < end).collect();
    let mut torn = Vec::new();
    for segment in segments {
        let times = foreign::times(view, segment).await?;
        let this = [(segment, Rc::clone(&times))];
        if times.reaches(time)
            && let Some(found) = find_in_segments(view, &this, time).await?
        {
            let hidden =
                if found == segment { find_in_segments(view, &torn, time).await? } else { None };
            return clamp_to_start(view, hidden.unwrap_or(found), start).map(ForeignLookup::Found);
        }
        // Damage continues through a segment that has no readable batch.
        torn.retain(|_| !times.reaches(0));
        torn.extend(this.into_iter().filter(|_| times.ends_in_damage));
    }
    Ok(ForeignLookup::None(torn))
}

/// The offset of the first batch of `segments` at or after `time`.
pub(super) async fn find_in_segments<P: Platform>(
    view: &Rc<LogView<P>>,
    segments: &[(u64, Rc<TimeIndex>)],
    time: u64,
) -> Result<Option<u64>, PollError> {
    for (segment, times) in segments {
        let source = SegmentSource::open(view, *segment).await?;
        let from = times.scan_start(time).unwrap_or(source.segment_start());
        if let Some(offset) = scan_for_time(source, from, time).await? {
            return Ok(Some(offset));
        }
    }
    Ok(None)
}

/// Offset of the first batch at or after `time` among ours in the segment files, as far as they are
/// written. No foreign one is: that was asked before.
pub(super) async fn find_in_own_batches<P: Platform>(
    view: &Rc<LogView<P>>,
    time: u64,
    start: u64,
) -> Result<Option<u64>, PollError> {
    let mut segments: Vec<u64> = view.segments.borrow().first_offsets().collect();
    // The last foreign batches may share a segment with the first of ours; it begins before `time`.
    let foreign = segments.partition_point(|segment| *segment < view.adopted.end());
    segments.drain(..foreign.saturating_sub(1));
    // The last segment that is known to begin before `time` holds the batch, or one behind it
    // begins with it.
    let (mut low, mut high) = (foreign.min(1), segments.len());
    while low < high {
        let middle = low + (high - low) / 2;
        match first_readable_timestamp(view, &segments[middle..high]).await? {
            Some((at, first)) if first < time => low = middle + at + 1,
            _ => high = middle,
        }
    }
    for segment in segments.split_off(low.saturating_sub(1)) {
        let source = SegmentSource::open(view, segment).await?;
        let from = own_scan_start(&source, time);
        if let Some(offset) = scan_for_time(source, from, time).await? {
            return clamp_to_start(view, offset, start).map(Some);
        }
    }
    if low == 0 {
        // The files hold no batch, so any that are missing before them may hold this one.
        clamp_to_start(view, view.segments.borrow().first(), start)?;
    }
    Ok(None)
}

/// The offset from which a poll serves the batch with `offset`.
fn clamp_to_start<P: Platform>(
    view: &LogView<P>,
    offset: u64,
    start: u64,
) -> Result<u64, PollError> {
    let first = view.segments.borrow().first();
    // The files that are missing in front may hold an earlier one.
    if offset == first && start < first {
        Err(hole_error(start, first))
    } else {
        Ok(offset.max(start))
    }
}

/// A place in the segment that none of our batches at or after `time` stands before.
fn own_scan_start<P: Platform>(source: &SegmentSource<P>, time: u64) -> ReadPosition {
    let foreign = &source.view.adopted;
    let older = source
        .with_index(|index| index.before_time(foreign.end(), time))
        .map(ReadPosition::from_entry);
    let after_foreign = || foreign.times(source.segment)?.scan_start(u64::MAX);
    older.or_else(after_foreign).unwrap_or(source.segment_start())
}

/// The first of `segments` whose first batch can be read, and that batch's time; `None` where none
/// can, or there is none.
async fn first_readable_timestamp<P: Platform>(
    view: &Rc<LogView<P>>,
    segments: &[u64],
) -> Result<Option<(usize, u64)>, PollError> {
    for (at, segment) in segments.iter().enumerate() {
        let source = match SegmentSource::open(view, *segment).await {
            // The caller meets a missing file again if that may hold the batch.
            Err(PollError::Io(error)) if error.is_not_found() => continue,
            opened => opened?,
        };
        let origin = source.segment_start();
        let mut cursor = Cursor::new(source, origin);
        match cursor.next(&ONE_BATCH).await {
            Ok(found) => return Ok(found.map(|batch| (at, batch.header.base_timestamp))),
            Err(fault) if fault.is_localised() => {}
            Err(fault) => return Err(error_with_resume_offset(&cursor, fault).await),
        }
    }
    Ok(None)
}

/// Offset of the first batch at or after `time` from `start` on.
async fn scan_for_time<P: Platform>(
    source: SegmentSource<P>,
    start: ReadPosition,
    time: u64,
) -> Result<Option<u64>, PollError> {
    let after = source.view.segments.borrow().after(source.segment);
    let want = ReadDemand { bytes: source.view.config.index_step, until: u64::MAX, ..ONE_BATCH };
    let mut cursor = Cursor::new(source, start);
    loop {
        let is_at_hint = cursor.is_at_index_entry();
        match cursor.next(&want).await.map(|found| found.map(|batch| batch.header)) {
            // The index entry is wrong, or its batch is damaged.
            Err(fault) if fault.is_localised() && is_at_hint => cursor.step_back(),
            Err(fault) => return Err(error_with_resume_offset(&cursor, fault).await),
            // The entry claimed to be older than `time`, so an earlier batch may match.
            Ok(Some(batch)) if batch.base_timestamp >= time && is_at_hint => cursor.step_back(),
            Ok(Some(batch)) if batch.base_timestamp >= time => return Ok(Some(batch.base_offset)),
            // A sealed file ends with its last batch, whatever its length.
            Ok(Some(batch)) if after.is_none() || batch.end_offset() != after => {}
            Ok(_) => return Ok(None),
        }
    }
}
