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
use super::damage::{ONE_BATCH, failed, hole};
use super::foreign::{self, Times};
use super::plan::Want;
use super::source::{Source, Start};
use crate::error::PollError;

/// What is known of the foreign batches.
pub(super) enum Foreign {
    /// The first one at or after the time has this offset.
    Found(u64),
    /// No readable one is. These segments have damage after the last readable one.
    None(Vec<(u64, Rc<Times>)>),
}

/// The first batch at or after `time` among those that another server has stamped.
pub(super) async fn first_foreign<P: Platform>(
    view: &Rc<LogView<P>>,
    time: u64,
    start: u64,
) -> Result<Foreign, PollError> {
    let end = if start < view.foreign.end() { view.foreign.end() } else { 0 };
    let segments: Vec<u64> =
        view.segments.borrow().all().take_while(|segment| *segment < end).collect();
    let mut torn = Vec::new();
    for segment in segments {
        let times = foreign::times(view, segment).await?;
        let this = [(segment, Rc::clone(&times))];
        if times.reach(time)
            && let Some(found) = first_in(view, &this, time).await?
        {
            let hidden = if found == segment { first_in(view, &torn, time).await? } else { None };
            return retained(view, hidden.unwrap_or(found), start).map(Foreign::Found);
        }
        // Damage continues through a segment that has no readable batch.
        torn.retain(|_| !times.reach(0));
        torn.extend(this.into_iter().filter(|_| times.torn));
    }
    Ok(Foreign::None(torn))
}

/// The offset of the first batch of `segments` at or after `time`.
pub(super) async fn first_in<P: Platform>(
    view: &Rc<LogView<P>>,
    segments: &[(u64, Rc<Times>)],
    time: u64,
) -> Result<Option<u64>, PollError> {
    for (segment, times) in segments {
        let source = Source::open(view, *segment).await?;
        let from = times.start(time).unwrap_or(source.origin());
        if let Some(offset) = first_from(source, from, time).await? {
            return Ok(Some(offset));
        }
    }
    Ok(None)
}

/// Offset of the first batch at or after `time` among ours in the segment files, as far as they are
/// written. No foreign one is: that was asked before.
pub(super) async fn first_of_ours<P: Platform>(
    view: &Rc<LogView<P>>,
    time: u64,
    start: u64,
) -> Result<Option<u64>, PollError> {
    let mut segments: Vec<u64> = view.segments.borrow().all().collect();
    // The last foreign batches may share a segment with the first of ours; it begins before `time`.
    let foreign = segments.partition_point(|segment| *segment < view.foreign.end());
    segments.drain(..foreign.saturating_sub(1));
    // The last segment that is known to begin before `time` holds the batch, or one behind it
    // begins with it.
    let (mut low, mut high) = (foreign.min(1), segments.len());
    while low < high {
        let middle = low + (high - low) / 2;
        match first_time(view, &segments[middle..high]).await? {
            Some((at, first)) if first < time => low = middle + at + 1,
            _ => high = middle,
        }
    }
    for segment in segments.split_off(low.saturating_sub(1)) {
        let source = Source::open(view, segment).await?;
        let from = ours(&source, time);
        if let Some(offset) = first_from(source, from, time).await? {
            return retained(view, offset, start).map(Some);
        }
    }
    if low == 0 {
        // The files hold no batch, so any that are missing before them may hold this one.
        retained(view, view.segments.borrow().first(), start)?;
    }
    Ok(None)
}

/// The offset from which a poll serves the batch with `offset`.
fn retained<P: Platform>(view: &LogView<P>, offset: u64, start: u64) -> Result<u64, PollError> {
    let first = view.segments.borrow().first();
    // The files that are missing in front may hold an earlier one.
    if offset == first && start < first { Err(hole(start, first)) } else { Ok(offset.max(start)) }
}

/// A place in the segment that none of our batches at or after `time` stands before.
fn ours<P: Platform>(source: &Source<P>, time: u64) -> Start {
    let foreign = &source.view.foreign;
    let older = source.look(|index| index.before_time(foreign.end(), time)).map(Start::of);
    let behind_foreign = || foreign.times(source.segment)?.start(u64::MAX);
    older.or_else(behind_foreign).unwrap_or(source.origin())
}

/// The first of `segments` whose first batch can be read, and that batch's time; `None` where none
/// can, or there is none.
async fn first_time<P: Platform>(
    view: &Rc<LogView<P>>,
    segments: &[u64],
) -> Result<Option<(usize, u64)>, PollError> {
    for (at, segment) in segments.iter().enumerate() {
        let source = match Source::open(view, *segment).await {
            // The caller meets a missing file again if that may hold the batch.
            Err(PollError::Io(error)) if error.is_not_found() => continue,
            opened => opened?,
        };
        let origin = source.origin();
        let mut cursor = Cursor::new(source, origin);
        match cursor.next(&ONE_BATCH).await {
            Ok(found) => return Ok(found.map(|batch| (at, batch.header.base_timestamp))),
            Err(fault) if fault.is_of_place() => {}
            Err(fault) => return Err(failed(&cursor, fault).await),
        }
    }
    Ok(None)
}

/// Offset of the first batch at or after `time` from `start` on.
async fn first_from<P: Platform>(
    source: Source<P>,
    start: Start,
    time: u64,
) -> Result<Option<u64>, PollError> {
    let after = source.view.segments.borrow().after(source.segment);
    let want = Want { bytes: source.view.config.index_step, until: u64::MAX, ..ONE_BATCH };
    let mut cursor = Cursor::new(source, start);
    loop {
        let is_at_hint = cursor.is_at_hint();
        match cursor.next(&want).await.map(|found| found.map(|batch| batch.header)) {
            // The index entry is wrong, or its batch is damaged.
            Err(fault) if fault.is_of_place() && is_at_hint => cursor.step_back(),
            Err(fault) => return Err(failed(&cursor, fault).await),
            // The entry claimed to be older than `time`, so an earlier batch may match.
            Ok(Some(batch)) if batch.base_timestamp >= time && is_at_hint => cursor.step_back(),
            Ok(Some(batch)) if batch.base_timestamp >= time => return Ok(Some(batch.base_offset)),
            // A sealed file ends with its last batch, whatever its length.
            Ok(Some(batch)) if after.is_none() || batch.end_offset() != after => {}
            Ok(_) => return Ok(None),
        }
    }
}
