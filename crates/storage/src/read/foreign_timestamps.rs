//! Lookup by time among foreign batches, which are batches that another server has timestamped.
//! Their timestamps may decrease, so a binary search cannot find the first batch at or after a
//! given time.
//!
//! The first lookup that reaches a segment with such batches scans it once, and samples the running
//! maximum of the timestamps. Later lookups read only about one index step of the log.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use corelog_io::Platform;
use corelog_io::sort::VecMap;
use corelog_io::task::boxed;

use super::LogView;
use super::cursor::Cursor;
use super::damage;
use super::segment_source::{ReadPosition, SegmentSource};
use crate::error::PollError;
use crate::resources::scheduler::IoClass;
use crate::segment::scanner::{BatchWalker, ReadFault, scan_expectation_for_offset};
use crate::signal::Signal;

const READ_CHUNK_BYTES: usize = 256 << 10;
/// The maximum number of samples per segment, at 24 bytes each. Beyond that, their spacing is
/// doubled.
const TIME_SAMPLES_PER_SEGMENT_MAX: usize = 1 << 10;

/// The cached timestamp data of a partition's foreign batches, which another server has
/// timestamped.
#[derive(Default)]
pub(crate) struct ForeignTimestamps {
    /// Batches below this offset are foreign. This server has timestamped the rest.
    end_offset: u64,
    /// When the log was opened. All foreign batches are older.
    log_opened_at_us: u64,
    /// The time index of each scanned segment, by its first offset.
    time_index_by_segment: RefCell<VecMap<u64, Rc<TimeIndex>>>,
    /// The upper bound on the timestamps of each scanned segment, by its first offset.
    max_timestamp_by_segment: RefCell<BTreeMap<u64, u64>>,
    /// Whether a task is scanning a segment. Only one scan runs at a time, and other tasks wait for
    /// it.
    is_scanning: Cell<bool>,
    scan_finished: Rc<Signal>,
}

impl ForeignTimestamps {
    pub(crate) fn new(end: u64, opened_us: u64) -> Self {
        ForeignTimestamps {
            end_offset: end,
            log_opened_at_us: opened_us,
            ..ForeignTimestamps::default()
        }
    }

    /// Returns the first offset that is not foreign.
    pub(crate) fn end_offset(&self) -> u64 {
        self.end_offset
    }

    /// Returns a time that is later than the writing of every foreign batch.
    pub(crate) fn log_opened_at_us(&self) -> u64 {
        self.log_opened_at_us
    }

    /// Returns the cached time index of a segment's foreign batches.
    pub(super) fn time_index(&self, segment: u64) -> Option<Rc<TimeIndex>> {
        self.time_index_by_segment.borrow().get(&segment).cloned()
    }

    /// Returns an upper bound on the timestamps of the foreign batches in `segment`, or `None` if
    /// [`max_foreign_timestamp`] has not computed it yet.
    pub(crate) fn max_timestamp(&self, segment: u64) -> Option<u64> {
        self.max_timestamp_by_segment.borrow().get(&segment).copied()
    }

    /// Forgets the segments below `first`, which were trimmed.
    pub(crate) fn forget_segments_before(&self, first: u64) {
        self.time_index_by_segment.borrow_mut().retain(|segment, _| *segment >= first);
        self.max_timestamp_by_segment.borrow_mut().retain(|segment, _| *segment >= first);
    }
}

/// Marks a scan as finished when dropped, so that another poll takes over if the scanning poll is
/// cancelled.
struct FinishScanOnDrop<'a>(&'a ForeignTimestamps);

impl Drop for FinishScanOnDrop<'_> {
    fn drop(&mut self) {
        self.0.is_scanning.set(false);
        self.0.scan_finished.raise();
    }
}

/// Samples of the running maximum timestamp over a segment's readable foreign batches.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct TimeIndex {
    /// The highest timestamp of all batches, or `None` if there is no batch.
    max_timestamp: Option<u64>,
    samples: Vec<TimeSample>,
    /// The approximate number of bytes between two samples.
    sample_interval_bytes: u64,
    /// Whether some of the batches cannot be read.
    has_damage: bool,
    /// Whether damage follows the last readable batch.
    pub(super) ends_in_damage: bool,
    /// Whether the device failed to read some bytes. Another scan may succeed.
    has_read_errors: bool,
}

/// The start of a batch, and the highest timestamp of all earlier batches (`None` for the first
/// batch).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct TimeSample {
    max_timestamp_before: Option<u64>,
    position: u64,
    offset: u64,
}

impl TimeIndex {
    /// Records where a batch or a damaged range begins.
    fn record_position(&mut self, position: u64, offset: u64) {
        let sample = TimeSample { max_timestamp_before: self.max_timestamp, position, offset };
        let step = self.sample_interval_bytes;
        match self.samples.last_mut() {
            // Add no sample directly after damage. The damaged range may have held the matching
            // batch, so a lookup must start at the damage and report it.
            _ if self.ends_in_damage => {}
            // Among positions with the same running maximum, keep the last, which saves the most
            // reading.
            Some(last) if last.max_timestamp_before == sample.max_timestamp_before => {
                *last = sample
            }
            Some(last) if last.position / step == position / step => {}
            _ => self.samples.push(sample),
        }
        if self.samples.len() > TIME_SAMPLES_PER_SEGMENT_MAX {
            self.sample_interval_bytes = step.saturating_mul(2);
            self.samples.dedup_by_key(|sample| sample.position / self.sample_interval_bytes);
        }
    }

    /// Records the timestamp of the next batch.
    fn record_timestamp(&mut self, time: u64) {
        self.max_timestamp = self.max_timestamp.max(Some(time));
        self.ends_in_damage = false;
    }

    /// Whether any batch has a timestamp at or after `time`.
    pub(super) fn has_batch_at_or_after(&self, time: u64) -> bool {
        self.max_timestamp >= Some(time)
    }

    /// Returns the position from which to scan for `time`. No earlier batch is at or after `time`,
    /// and the first match, if there is one, is within about one sample interval.
    pub(super) fn scan_start(&self, time: u64) -> Option<ReadPosition> {
        let older = self.samples.partition_point(|sample| sample.max_timestamp_before < Some(time));
        let TimeSample { position, offset, .. } = *self.samples.get(older.checked_sub(1)?)?;
        Some(ReadPosition { position, offset, is_from_index: false })
    }
}

/// Returns the time index of the foreign part of `segment`, and scans the segment if the index is
/// not cached. Cancel-safe.
pub(super) async fn get_or_build_time_index<P: Platform>(
    view: &Rc<LogView<P>>,
    segment: u64,
) -> Result<Rc<TimeIndex>, PollError> {
    let foreign = &view.foreign_timestamps;
    loop {
        if let Some(times) = foreign.time_index(segment) {
            return Ok(times);
        }
        let scan_finished = foreign.scan_finished.wait();
        if foreign.is_scanning.replace(true) {
            scan_finished.await;
            continue;
        }
        let _scan_guard = FinishScanOnDrop(foreign);
        let times = Rc::new(boxed(scan_timestamps(view, segment)).await?);
        if !times.has_read_errors && segment >= view.segments.borrow().first_base_offset() {
            foreign.time_index_by_segment.borrow_mut().insert(segment, Rc::clone(&times));
        }
        return Ok(times);
    }
}

/// Returns an upper bound on the timestamps of the foreign batches in `segment`. An unreadable
/// batch may have any timestamp up to the time when the log was opened. Scans the segment once.
/// Cancel-safe.
pub(crate) async fn max_foreign_timestamp<P: Platform>(
    view: &Rc<LogView<P>>,
    segment: u64,
) -> Result<u64, PollError> {
    let foreign = &view.foreign_timestamps;
    if let Some(latest) = foreign.max_timestamp(segment) {
        return Ok(latest);
    }
    let times = match get_or_build_time_index(view, segment).await {
        // The result is not cached, because the file may return.
        Err(PollError::Io(error)) if error.is_not_found() => {
            view.suspect_segment(segment);
            return Ok(foreign.log_opened_at_us);
        }
        times => times?,
    };
    let unread = if times.has_damage { foreign.log_opened_at_us } else { 0 };
    let latest = times.max_timestamp.unwrap_or(0).max(unread);
    if segment >= view.segments.borrow().first_base_offset() {
        foreign.max_timestamp_by_segment.borrow_mut().insert(segment, latest);
    }
    Ok(latest)
}

/// Scans the foreign batches of `segment`, and skips damage.
async fn scan_timestamps<P: Platform>(
    view: &Rc<LogView<P>>,
    segment: u64,
) -> Result<TimeIndex, PollError> {
    let after = view.segments.borrow().next_base_offset(segment);
    let mut times =
        TimeIndex { sample_interval_bytes: view.config.index_step, ..TimeIndex::default() };
    let mut from = Some(ReadPosition { position: 0, offset: segment, is_from_index: false });
    while let Some(mut at) = from {
        let file =
            view.partition_resources.open_for_reading(segment, &view.log_path(segment)).await?;
        let source = SegmentSource::open(view, segment).await?;
        let expect = scan_expectation_for_offset(view.location.partition_id, at.offset);
        let file = Rc::new(view.shared.scheduled_file(IoClass::Poll, file));
        let mut walker = BatchWalker::new(
            file,
            at.position,
            source.end_position,
            source.end_position,
            expect,
            READ_CHUNK_BYTES,
        );
        let fault = loop {
            match walker.next().await {
                Ok(Some(found))
                    if found.header.base_offset < view.foreign_timestamps.end_offset =>
                {
                    times.record_position(at.position, at.offset);
                    times.record_timestamp(found.header.base_timestamp);
                    at.position = walker.position();
                    at.offset = found.header.end_offset().unwrap_or(u64::MAX);
                    // This batch reaches the next segment's first offset, so it is the last one,
                    // even if the file has more bytes.
                    if Some(at.offset) == after {
                        return Ok(times);
                    }
                }
                Ok(_) => return Ok(TimeIndex { ends_in_damage: false, ..times }),
                Err(ReadFault::Io(error)) if !error.is_unreadable() => return Err(error.into()),
                Err(fault) => break fault,
            }
        };
        times.record_position(at.position, at.offset);
        times.has_read_errors |= matches!(fault, ReadFault::Io(_));
        (times.has_damage, times.ends_in_damage) = (true, true);
        view.suspect_segment(segment);
        from = boxed(damage::next_intact_batch(&Cursor::new(source, at))).await?;
    }
    Ok(times)
}

#[cfg(test)]
mod tests {
    use corelog_io::sim::Rng;

    use super::*;

    /// Returns the position of the first batch at or after `time`, by linear search.
    fn position_at_time_by_linear_search(batches: &[(u64, u64)], time: u64) -> Option<u64> {
        batches.iter().find(|(_, have)| *have >= time).map(|(position, _)| *position)
    }

    #[test]
    fn a_scan_for_a_timestamp_starts_shortly_before_the_first_matching_batch() {
        let mut rng = Rng::new(4);
        for round in 0..400 {
            let range = [3, 40, u64::MAX][round % 3];
            let step = rng.between(1, 2_000);
            let len = rng.between(1, 900);
            let mut times = TimeIndex { sample_interval_bytes: step, ..TimeIndex::default() };
            let mut batches = Vec::new();
            let mut position = 0;
            for i in 0..rng.between(1, 3_000) {
                let climb = if round % 2 == 0 { i } else { 0 };
                let time = rng.below(range).saturating_add(climb);
                times.record_position(position, i);
                times.record_timestamp(time);
                batches.push((position, time));
                position += len;
            }
            assert!(times.samples.len() <= TIME_SAMPLES_PER_SEGMENT_MAX);
            for _ in 0..50 {
                let time = match rng.chance(1, 2) {
                    true => batches[rng.index(batches.len())].1.saturating_add(rng.below(2)),
                    false => rng.below(range),
                };
                let start = times.scan_start(time).map_or(0, |start| start.position);
                let first = position_at_time_by_linear_search(&batches, time);
                assert_eq!(times.has_batch_at_or_after(time), first.is_some());
                let end = first.unwrap_or(batches.last().unwrap().0);
                assert!(start <= end, "{start} {first:?}");
                assert!(
                    end - start <= 2 * (times.sample_interval_bytes + len),
                    "{start} {first:?} {}",
                    times.sample_interval_bytes
                );
            }
        }
    }
}
