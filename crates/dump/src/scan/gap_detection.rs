//! Reports the selected offsets that a partition should have and that a read did not find.

use std::cell::OnceCell;
use std::ops::Range;
use std::path::{Path, PathBuf};

use corelog_format::{BatchHeader, parse_gap_file_name};

use crate::failure::{EscapedPath, Failure};
use crate::scan::journal::backlog::Backlog;
use crate::scan::select::Selection;
use crate::scan::tiered::local_manifest;
use crate::scan::visit::Order;
use crate::session::Session;
use crate::source::discover::{self, Partition, Segment};

const OFFSETS_DELETED_MESSAGE: &str = "were deleted before they could be read";
const OFFSETS_EVICTED_MESSAGE: &str = "were moved to the bucket before they could be read";

/// One end of a gap.
#[derive(Clone, Copy)]
struct OffsetGapBound {
    offset: u64,
    /// The timestamp of the adjacent batch, if it bounds the timestamps in the gap.
    adjacent_batch_timestamp: Option<u64>,
}

/// Detects missing offsets during one pass over a partition.
///
/// Create it before opening the segments, because it reads the durable mark and expects the
/// segments to reach it. A mark that was read later could be beyond the data that the pass sees.
pub(crate) struct OffsetGapDetector {
    dir: PathBuf,
    incarnation: Option<u64>,
    selected_offsets: Range<u64>,
    selected_timestamps: Range<u64>,
    order: Order,
    /// Timestamps increase from this offset on.
    monotonic_time_from_offset: u64,
    /// Offsets from this one on were on the disk when the read began, so their deletion counts as a
    /// gap.
    first_expected_offset: u64,
    /// Offsets that the journal supplies.
    journaled_offsets: Range<u64>,
    /// The requested offsets before the start of the log. Cleared once they have been reported.
    trimmed_offsets: Range<u64>,
    /// The offset that the pass has reached, or `None` if it is unknown.
    read_up_to: Option<OffsetGapBound>,
    /// The offset at which the pass must end.
    expected_end: OffsetGapBound,
    accepted_losses: OnceCell<AcceptedLosses>,
}

impl OffsetGapDetector {
    pub(crate) fn new(
        partition: &Partition,
        backlog: &Backlog,
        selection: &Selection,
        order: Order,
    ) -> OffsetGapDetector {
        let Partition { dir, segments, .. } = partition;
        let manifest = local_manifest(dir);
        let last = last_base_offset(partition);
        let start = manifest.map_or(first_base_offset(partition), |it| it.log_start);
        let ordered_from = manifest.map_or(u64::MAX, |it| it.local.adopted_end);
        let has_rolled =
            || discover::relist_partition(dir).is_some_and(|now| last_base_offset(&now) > last);
        let mut end = OffsetGapBound { offset: last.unwrap_or(0), adjacent_batch_timestamp: None };
        if let Some(mark) = manifest.map(|it| it.local.mark)
            && mark.next_offset >= end.offset
            && (Some(mark.segment) <= last || !has_rolled())
        {
            let time = mark.last_timestamp.checked_add(1).filter(|_| ordered_from <= start);
            end = OffsetGapBound { offset: mark.next_offset, adjacent_batch_timestamp: time };
        }
        // If the user passed individual segment files, gaps between them are intended and are not
        // reported. The exception is when the files are all of the partition's segments, as with
        // `*.log`.
        let bases = |of: &Partition| Vec::from_iter(of.segments.iter().map(|it| it.offset_in_name));
        let is_whole = partition.has_all_segments
            || manifest.is_some()
                && segments.len() > 1
                && discover::relist_partition(dir)
                    .is_some_and(|all| bases(&all) == bases(partition));
        let trimmed = match &selection.deleted_offsets {
            _ if !is_whole || !selection.has_explicit_offset_range => 0..0,
            deleted if deleted.is_empty() => intersection(&(0..start), &selection.offsets),
            deleted => deleted.start..deleted.end.min(selection.offsets.end),
        };
        let start = OffsetGapBound { offset: start, adjacent_batch_timestamp: None };
        let (reached, goal) = if order == Order::Forwards { (start, end) } else { (end, start) };
        OffsetGapDetector {
            dir: dir.clone(),
            incarnation: manifest.map(|it| it.local.incarnation),
            selected_offsets: if is_whole { selection.offsets.clone() } else { 0..0 },
            selected_timestamps: selection.timestamps.clone(),
            order,
            monotonic_time_from_offset: ordered_from,
            first_expected_offset: u64::MAX,
            journaled_offsets: backlog
                .journal_path_and_summary()
                .map_or(0..0, |(_, it)| it.first_offset..it.last_offset + 1),
            trimmed_offsets: trimmed,
            read_up_to: Some(reached),
            expected_end: goal,
            accepted_losses: OnceCell::new(),
        }
    }

    /// Declares that the partition had at least `offsets` when the command began. Call it before
    /// reading. These or later offsets are then reported as gaps if they are deleted before they
    /// are read. Without this call, deleted offsets are ignored, which suits a command such as `ls`
    /// that only describes the existing files.
    pub(crate) fn expect_offsets(&mut self, offsets: Range<u64>) {
        self.first_expected_offset = offsets.start;
        let first_readable = offsets.start.max(self.selected_offsets.start);
        self.trimmed_offsets.end = self.trimmed_offsets.end.min(first_readable);
        let (low, high) = self.unread_bounds();
        low.offset = low.offset.min(offsets.start);
        if high.offset < offsets.end {
            *high = OffsetGapBound { offset: offsets.end, adjacent_batch_timestamp: None };
        }
    }

    /// Records that the last listed segment was deleted before it was read. It may have held
    /// offsets beyond the durable mark, so the expected end of the log is raised, or reported as
    /// unknown.
    pub(crate) fn record_last_segment_deleted(
        &mut self,
        session: &mut Session,
    ) -> Result<(), Failure> {
        let now = discover::relist_partition(&self.dir)
            .filter(|_| !self.was_partition_purged_or_deleted());
        let (_, high) = self.unread_bounds();
        let known = high.offset;
        match now.map(|now| first_base_offset(&now)) {
            Some(offset) if offset >= known => {
                *high = OffsetGapBound { offset, adjacent_batch_timestamp: None }
            }
            _ if known < self.selected_offsets.end => {
                session.record_offset_gap(&self.dir, &(known..self.selected_offsets.end));
                let dir = EscapedPath(&self.dir);
                session.print_diagnostic(format_args!(
                    "{dir}: any offsets from {known} on {OFFSETS_DELETED_MESSAGE}"
                ))?;
            }
            _ => {}
        }
        Ok(())
    }

    /// Returns the lower and the upper end of the offsets that the pass still has to read.
    fn unread_bounds(&mut self) -> (&mut OffsetGapBound, &mut OffsetGapBound) {
        let reached = self.read_up_to.get_or_insert(self.expected_end);
        match self.order {
            Order::Forwards => (reached, &mut self.expected_end),
            Order::Backwards => (&mut self.expected_end, reached),
        }
    }

    /// Records that a forward pass continues at `offset`, because it found nothing before it.
    pub(crate) fn resume_at(&mut self, session: &mut Session, offset: u64) -> Result<(), Failure> {
        self.record_read_range(session, offset..offset, None)
    }

    /// Records a batch that was read, whether or not it is selected.
    pub(crate) fn record_batch(
        &mut self,
        session: &mut Session,
        header: &BatchHeader,
    ) -> Result<(), Failure> {
        let offsets = header.base_offset..header.end_offset().unwrap_or(u64::MAX);
        self.record_read_range(session, offsets, self.monotonic_time(header))
    }

    /// The batch's timestamp, if it is in the part of the log in which timestamps increase.
    pub(crate) fn monotonic_time(&self, header: &BatchHeader) -> Option<u64> {
        (header.base_offset >= self.monotonic_time_from_offset).then_some(header.base_timestamp)
    }

    /// Records a segment in a forward pass, with its number of messages if they could be counted.
    pub(crate) fn record_segment(
        &mut self,
        session: &mut Session,
        segment: &Segment,
        messages: Option<u64>,
    ) -> Result<(), Failure> {
        let Some(base) = segment.offset_in_name else { return Ok(()) };
        self.record_read_range(session, base..base.saturating_add(messages.unwrap_or(0)), None)?;
        self.read_up_to = self.read_up_to.filter(|_| messages.is_some());
        Ok(())
    }

    /// Whether the journal supplies `offset`.
    pub(crate) fn is_journaled(&self, offset: u64) -> bool {
        self.journaled_offsets.contains(&offset)
    }

    /// Excludes the offsets before `offset`, which the pass skips on purpose.
    pub(crate) fn skip_before(&mut self, offset: u64) {
        self.selected_offsets.start = self.selected_offsets.start.max(offset);
    }

    /// Records that there is nothing more to read.
    pub(crate) fn finish(&mut self, session: &mut Session) -> Result<(), Failure> {
        let OffsetGapBound { offset, adjacent_batch_timestamp: time } = self.expected_end;
        self.record_read_range(session, offset..offset, time)
    }

    /// The incarnation that the partition had when the pass began.
    pub(crate) fn incarnation(&self) -> Option<u64> {
        self.incarnation
    }

    /// Whether the partition was purged or deleted since the pass began.
    fn was_partition_purged_or_deleted(&self) -> bool {
        local_manifest(&self.dir).map(|it| it.local.incarnation) != self.incarnation
    }

    fn record_read_range(
        &mut self,
        session: &mut Session,
        read: Range<u64>,
        time: Option<u64>,
    ) -> Result<(), Failure> {
        if !self.trimmed_offsets.is_empty() {
            let trimmed = std::mem::take(&mut self.trimmed_offsets);
            session.print_diagnostic(format_args!(
                "{} are no longer retained",
                self.describe_offsets(&trimmed)
            ))?;
        }
        let start = OffsetGapBound { offset: read.start, adjacent_batch_timestamp: time };
        let end = OffsetGapBound { offset: read.end, adjacent_batch_timestamp: time };
        let (low, high, offset) = match self.order {
            Order::Forwards => {
                let low = self.read_up_to.unwrap_or(start);
                (low, start, low.offset.max(read.end))
            }
            Order::Backwards => {
                let high = self.read_up_to.unwrap_or(end);
                (end, high, high.offset.min(read.start))
            }
        };
        self.read_up_to = Some(OffsetGapBound { offset, adjacent_batch_timestamp: time });
        let gap = intersection(&(low.offset..high.offset), &self.selected_offsets);
        let is_selected = !gap.is_empty()
            && low
                .adjacent_batch_timestamp
                .is_none_or(|time| time.saturating_add(1) < self.selected_timestamps.end)
            && high
                .adjacent_batch_timestamp
                .is_none_or(|time| time > self.selected_timestamps.start);
        if is_selected { self.report_gap(session, &gap) } else { Ok(()) }
    }

    fn describe_offsets(&self, range: &Range<u64>) -> String {
        format!("{}: offsets {} to {}", EscapedPath(&self.dir), range.start, range.end - 1)
    }

    fn report_gap(&self, session: &mut Session, gap: &Range<u64>) -> Result<(), Failure> {
        // Retention and eviction store the new log start before they delete a file, so read the
        // manifest again.
        let evicted = match local_manifest(&self.dir) {
            _ if self.was_partition_purged_or_deleted() => u64::MAX..u64::MAX,
            Some(now) => now.log_start..now.local.first_offset,
            None => {
                let start =
                    discover::relist_partition(&self.dir).map_or(0, |now| first_base_offset(&now));
                start..start
            }
        };
        let remote =
            intersection(gap, &(evicted.start..evicted.end.min(self.first_expected_offset)));
        if !remote.is_empty() {
            let remote = self.describe_offsets(&remote);
            session.print_diagnostic(format_args!(
                "{remote} are only in the bucket and were not read"
            ))?;
        }
        let expected = gap.start.max(self.first_expected_offset)..gap.end;
        let local = gap.start.max(evicted.end)..gap.end;
        for outside_journal in
            [0..self.journaled_offsets.start, self.journaled_offsets.end..u64::MAX]
        {
            for (removed, how) in [
                (&(0..evicted.start), OFFSETS_DELETED_MESSAGE),
                (&evicted, OFFSETS_EVICTED_MESSAGE),
            ] {
                let unread = intersection(&intersection(&expected, removed), &outside_journal);
                if !unread.is_empty() {
                    session.record_offset_gap(&self.dir, &unread);
                    session.print_diagnostic(format_args!(
                        "{} {how}",
                        self.describe_offsets(&unread)
                    ))?;
                }
            }
            let lost = intersection(&local, &outside_journal);
            if !lost.is_empty() {
                let accepted = self.accepted_losses.get_or_init(|| AcceptedLosses::read(&self.dir));
                let note = match accepted.contains(&lost) {
                    true => " (accepted loss)",
                    false => " or unreadable; run corelog-dump verify on this directory",
                };
                session.record_offset_gap(&self.dir, &lost);
                session.print_diagnostic(format_args!(
                    "{} are missing{note}",
                    self.describe_offsets(&lost)
                ))?;
            }
        }
        Ok(())
    }
}

/// Returns the range from the first to the last base offset in the names of the listed segments, or
/// `None` if there is no segment.
pub(crate) fn segment_base_offset_range(partition: &Partition) -> Option<Range<u64>> {
    Some(first_base_offset(partition)..last_base_offset(partition)?)
}

fn first_base_offset(partition: &Partition) -> u64 {
    partition.segments.first().and_then(|it| it.offset_in_name).unwrap_or(0)
}

/// Returns the base offset in the name of the last segment.
pub(crate) fn last_base_offset(partition: &Partition) -> Option<u64> {
    partition.segments.last()?.offset_in_name
}

fn intersection(a: &Range<u64>, b: &Range<u64>) -> Range<u64> {
    a.start.max(b.start)..a.end.min(b.end)
}

/// The offsets that a partition's `.gap` files record, in ascending order.
pub(crate) struct AcceptedLosses(Vec<Range<u64>>);

impl AcceptedLosses {
    pub(crate) fn read(dir: &Path) -> AcceptedLosses {
        let entries = discover::sorted_dir_entries(dir).unwrap_or_default().into_iter();
        let gaps = entries.filter_map(|(it, _)| parse_gap_file_name(it.file_name().to_str()?));
        AcceptedLosses(gaps.collect())
    }

    pub(crate) fn contains(&self, lost: &Range<u64>) -> bool {
        let pass = |next, gap: &Range<u64>| if gap.contains(&next) { gap.end } else { next };
        self.0.iter().fold(lost.start, pass) >= lost.end
    }
}
