//! Follows the end of one partition across segment rolls, retention and purges.
//!
//! A batch may arrive twice: from a journal, and later from the segment to which it was drained.
//! Messages below the next offset to print are skipped, so each message is printed once and in
//! order.
//!
//! A batch may be only partly written, and a later write may complete before an earlier one.
//! Invalid bytes therefore count as damage only if they stay invalid.

use std::time::{Duration, Instant};

use corelog_format::Batch;

use super::StartFrom;
use super::segment::SegmentReader;
use crate::commands::show::RowPrinter;
use crate::failure::{EscapedPath, Failure};
use crate::scan::gap_detection::{OffsetGapDetector, segment_base_offset_range};
use crate::scan::journal::backlog::Backlog;
use crate::scan::select::Selection;
use crate::scan::tiered::local_manifest;
use crate::scan::visible_start::visible_start;
use crate::scan::visit::{BatchLocation, Order};
use crate::session::Session;
use crate::source::discover::{self, Partition, Segment};
use crate::source::mmap::AccessPattern;

/// Bytes that stay invalid for this long count as damage, because no write is expected to take that
/// long.
const PARTIAL_WRITE_GRACE_PERIOD: Duration = Duration::from_secs(1);

/// The maximum number of batches that one poll prints, so that a busy partition does not starve the
/// others.
const BATCHES_PER_POLL: usize = 4096;
/// Read-ahead begins after this many batches, so that an idle partition costs one small read.
const BATCHES_BEFORE_READ_AHEAD: usize = 8;

pub(super) struct FollowedPartition {
    progress: PrintProgress,
    /// `None` until the partition has a segment.
    reader: Option<SegmentReader>,
    idle_since: Option<Instant>,
    /// The first offset of a journal record that is deferred until the batches before it are
    /// printed.
    pending_journal_record_offset: u64,
    was_deletion_reported: bool,
    /// Whether the directory holds a new partition whose topic has not been looked up yet.
    pub(super) needs_topic_lookup: bool,
}

/// Tracks how far a partition has been printed.
struct PrintProgress {
    partition: Partition,
    /// Every offset below this one was printed, reported as missing or not requested.
    next_offset: u64,
    /// The messages below this offset are deleted.
    visible_start: u64,
    /// Every later batch has at least this timestamp.
    min_timestamp: u64,
    gap_detector: OffsetGapDetector,
}

impl PrintProgress {
    fn new(partition: Partition, selection: &Selection) -> PrintProgress {
        let selection = &selection.for_partition(&partition);
        let mut coverage =
            OffsetGapDetector::new(&partition, &Backlog::default(), selection, Order::Forwards);
        let offsets = segment_base_offset_range(&partition).unwrap_or_else(|| {
            let start = local_manifest(&partition.dir).map_or(0, |it| it.local.first_offset);
            start..start
        });
        let next_offset = offsets.start;
        coverage.expect_offsets(offsets);
        let visible_start = selection.visible_start();
        PrintProgress {
            partition,
            next_offset,
            visible_start,
            min_timestamp: 0,
            gap_detector: coverage,
        }
    }

    fn print(
        &mut self,
        session: &mut Session,
        rows: &mut RowPrinter,
        at: BatchLocation<'_>,
        batch: &Batch<'_>,
    ) -> Result<(), Failure> {
        let header = batch.header();
        let end = header.end_offset().unwrap_or(u64::MAX);
        self.gap_detector.record_batch(session, header)?;
        let start_offset = self.next_offset.max(self.visible_start);
        if start_offset < end && rows.selection.may_match_batch(header) {
            let at = BatchLocation { names: self.partition.names.as_deref(), start_offset, ..at };
            rows.print(session, at, batch)?;
        }
        self.next_offset = self.next_offset.max(end);
        self.min_timestamp =
            self.min_timestamp.max(self.gap_detector.monotonic_time(header).unwrap_or(0));
        Ok(())
    }

    /// Continues at `offset`, and reports any offsets before it that were not printed.
    fn resume_at(
        &mut self,
        session: &mut Session,
        selection: &Selection,
        offset: u64,
    ) -> Result<(), Failure> {
        // If the user named a single segment file, gaps were not checked so far. Following is about
        // to move past that file, so switch to checking the whole partition for gaps.
        if !self.partition.has_all_segments {
            let whole = Partition { has_all_segments: true, ..self.partition.clone() };
            *self = PrintProgress {
                next_offset: self.next_offset,
                ..PrintProgress::new(whole, selection)
            };
            self.gap_detector.skip_before(self.next_offset);
        }
        self.next_offset = self.next_offset.max(offset);
        self.gap_detector.resume_at(session, offset)
    }
}

impl FollowedPartition {
    /// Opens the partition at `from`. Returns `None` if it was deleted since it was listed.
    pub(super) fn open(
        session: &mut Session,
        partition: Partition,
        from: StartFrom,
        selection: &Selection,
    ) -> Result<Option<FollowedPartition>, Failure> {
        let mut selection = selection.clone();
        if let StartFrom::Offset(offset) = from {
            selection.offsets.start = selection.offsets.start.max(offset);
            selection.has_explicit_offset_range = true;
        }
        let mut tail = FollowedPartition::new(partition, &selection);
        let partition = &tail.progress.partition;
        let start = tail.progress.visible_start;
        let seek =
            if from == StartFrom::Start && start > 0 { StartFrom::Offset(start) } else { from };
        let visible = Selection {
            offsets: selection.offsets.start.max(start)..selection.offsets.end,
            ..selection.clone()
        };
        let segments = &partition.segments;
        let starts_at = |s: &Segment| s.offset_in_name.is_none_or(|at| at <= visible.offsets.start);
        let segment = match seek {
            StartFrom::Start => segments.first(),
            StartFrom::End => segments.last(),
            StartFrom::Offset(_) => {
                segments.iter().rev().find(|s| starts_at(s)).or(segments.first())
            }
        };
        match segment {
            Some(segment) => {
                match SegmentReader::open(session, partition, segment, seek, &visible) {
                    Err(failure) if segment.has_vanished(&failure) => {
                        let Some(now) = tail.relist_segments() else { return Ok(None) };
                        return FollowedPartition::open(session, now, from, &selection);
                    }
                    reader => tail.reader = Some(reader?),
                }
            }
            None => tail.progress.gap_detector.finish(session)?,
        }
        match from {
            StartFrom::Start => tail.start_at(tail.segment_reader_offset().unwrap_or(0).min(start)),
            StartFrom::End => tail.start_at(tail.segment_reader_offset().unwrap_or(0)),
            StartFrom::Offset(offset) => tail.start_at(offset),
        }
        Ok(Some(tail))
    }

    fn new(partition: Partition, selection: &Selection) -> FollowedPartition {
        FollowedPartition {
            progress: PrintProgress::new(partition, selection),
            reader: None,
            idle_since: None,
            pending_journal_record_offset: 0,
            was_deletion_reported: false,
            needs_topic_lookup: false,
        }
    }

    /// Updates the stream and topic names from a new listing of the partition.
    pub(super) fn update_topic_names(&mut self, listed: Partition) {
        (self.progress.partition.names, self.needs_topic_lookup) = (listed.names, false);
    }

    /// The number that identifies the partition's records in a journal.
    pub(super) fn incarnation(&self) -> Option<u64> {
        self.progress.gap_detector.incarnation()
    }

    /// Whether the user named the partition's directory, and not just a file in it.
    pub(super) fn is_whole_dir_selected(&self) -> bool {
        self.progress.partition.has_all_segments
    }

    pub(super) fn next_offset(&self) -> u64 {
        self.progress.next_offset
    }

    /// Whether the partition has passed the end of the selected offsets or times.
    pub(super) fn has_passed(&self, selection: &Selection) -> bool {
        self.next_offset() >= selection.offsets.end
            || self.progress.min_timestamp >= selection.timestamps.end
    }

    /// Leaves out the offsets before `offset`, which the user did not request.
    pub(super) fn start_at(&mut self, offset: u64) {
        self.progress.next_offset = self.progress.next_offset.max(offset);
        self.progress.gap_detector.skip_before(offset);
    }

    /// Notes that the partition was created or purged after `follow` began. All of its messages are
    /// then expected, including any that were deleted before the partition was found.
    pub(super) fn expect_offsets_from_zero(&mut self) {
        // Files without a manifest may be the output of `extract`, which can begin at any offset.
        if self.incarnation().is_some() {
            self.progress.gap_detector.expect_offsets(0..0);
        }
    }

    /// Notes that a journal continues at `offset`. An engine journals a batch only after its
    /// predecessors are stored, so earlier offsets that the segments do not supply are missing.
    pub(super) fn set_pending_journal_record_offset(&mut self, offset: u64) {
        self.pending_journal_record_offset = offset;
    }

    /// Prints the selected messages of `batch` that were not printed before.
    pub(super) fn print(
        &mut self,
        session: &mut Session,
        rows: &mut RowPrinter,
        at: BatchLocation<'_>,
        batch: &Batch<'_>,
    ) -> Result<(), Failure> {
        self.progress.print(session, rows, at, batch)
    }

    /// Prints the new batches in the segments, and returns whether to poll again without waiting.
    pub(super) fn poll_and_check_for_more(
        &mut self,
        session: &mut Session,
        rows: &mut RowPrinter,
        is_done: &dyn Fn(&RowPrinter) -> bool,
    ) -> Result<bool, Failure> {
        // An engine that opens a log that ends before its visible start lowers that start, and then
        // assigns the offsets below the old one.
        let progress = &mut self.progress;
        if progress.next_offset < progress.visible_start {
            progress.visible_start = progress.visible_start.min(visible_start(&progress.partition));
        }
        // List the segments before reading: a segment that already has a successor is complete when
        // it is read.
        let listed = self.relist_segments();
        let polled =
            self.print_batches_and_check_for_more(session, rows, is_done).and_then(|has_more| {
                Ok(has_more
                    || self.try_skip_to_next_readable_data(session, listed, &rows.selection)?)
            });
        if let Some(reader) = &mut self.reader {
            // Refreshing frees the read buffer between polls.
            reader.source.refresh_len_and_discard_buffer()?;
        }
        match polled {
            // Sealing truncates a segment's preallocated space, perhaps during the read.
            Err(Failure::FileShrank { .. }) => Ok(true),
            polled => polled,
        }
    }

    /// Lists the partition's segments again. Returns `None` if the partition was deleted.
    pub(super) fn relist_segments(&self) -> Option<Partition> {
        let Partition { dir, names, .. } = &self.progress.partition;
        Some(Partition { names: names.clone(), ..discover::relist_partition(dir)? })
    }

    /// The offset after the last batch that was read from a segment.
    fn segment_reader_offset(&self) -> Option<u64> {
        self.reader.as_ref()?.position.next_offset
    }

    /// Prints batches of the open segment. Returns true if it stopped because of `BATCHES_PER_POLL`
    /// or `is_done`, so that more batches may remain.
    fn print_batches_and_check_for_more(
        &mut self,
        session: &mut Session,
        rows: &mut RowPrinter,
        is_done: &dyn Fn(&RowPrinter) -> bool,
    ) -> Result<bool, Failure> {
        let Some(reader) = &mut self.reader else { return Ok(false) };
        reader.source.refresh_len_and_discard_buffer()?;
        reader.source.set_pattern(AccessPattern::Sparse);
        let mut count = 0;
        let was_invalid = reader.is_at_invalid_bytes();
        while count < BATCHES_PER_POLL
            && !is_done(rows)
            && reader
                .try_visit_next_batch(|at, batch| self.progress.print(session, rows, at, batch))?
        {
            count += 1;
            self.idle_since = None;
            if count == BATCHES_BEFORE_READ_AHEAD {
                reader.source.set_pattern(AccessPattern::Sequential);
            }
        }
        // Invalid bytes that have just appeared may be a write in flight, so restart
        // `PARTIAL_WRITE_GRACE_PERIOD`.
        if reader.is_at_invalid_bytes() && !was_invalid {
            self.idle_since = None;
        }
        reader.source.set_pattern(AccessPattern::Sequential);
        Ok(count == BATCHES_PER_POLL || is_done(rows))
    }

    /// Called when no batch is readable at the current position. Tries to continue after persistent
    /// damage, in another segment or in the journal, and returns whether the position moved.
    fn try_skip_to_next_readable_data(
        &mut self,
        session: &mut Session,
        listed: Option<Partition>,
        selection: &Selection,
    ) -> Result<bool, Failure> {
        let start = self.progress.visible_start;
        let is_overdue = self.idle_since.get_or_insert_with(Instant::now).elapsed()
            >= PARTIAL_WRITE_GRACE_PERIOD;
        if is_overdue {
            self.idle_since = None;
        }
        if let Some(reader) = &mut self.reader
            && is_overdue
            && reader.try_skip_damage(session, start)?
        {
            return Ok(true);
        }
        let has_moved = match (&mut self.reader, listed) {
            (Some(reader), Some(listed)) if reader.is_open_file_still_valid() => {
                match segment_after(&listed, &reader.segment) {
                    Some(_)
                        if is_overdue && reader.try_skip_damage_in_sealed(session, start)? =>
                    {
                        true
                    }
                    Some(next)
                        if is_overdue
                            || next.offset_in_name == reader.position.next_offset
                                && reader.source.is_zero_to_end(reader.position.position)? =>
                    {
                        self.switch_segment_and_check_for_more(session, &listed, next, selection)?
                    }
                    _ => false,
                }
            }
            _ => self.try_find_and_open_segment(session, selection, is_overdue)?,
        };
        if has_moved || !is_overdue {
            return Ok(has_moved);
        }
        if self.progress.next_offset < self.pending_journal_record_offset {
            self.progress.resume_at(session, selection, self.pending_journal_record_offset)?;
            return Ok(true);
        }
        self.progress.gap_detector.finish(session).map(|()| false)
    }

    /// Finds a segment to open if the partition had none, or if retention or a purge has removed
    /// the open one. Returns whether it found one, in which case the caller should poll again.
    fn try_find_and_open_segment(
        &mut self,
        session: &mut Session,
        selection: &Selection,
        is_overdue: bool,
    ) -> Result<bool, Failure> {
        let listed = self.relist_segments();
        let dir = &self.progress.partition.dir;
        let was = self.incarnation();
        let now = local_manifest(dir).map(|it| it.local.incarnation);
        let Some(listed) = listed.filter(|_| now.is_some() || was.is_none()) else {
            if is_overdue && !std::mem::replace(&mut self.was_deletion_reported, true) {
                session.print_diagnostic(format_args!(
                    "{}: deleted; waiting for a new partition",
                    EscapedPath(dir)
                ))?;
            }
            return Ok(false);
        };
        if now != was {
            // The incarnation has changed, so the partition was purged or recreated. List the
            // segments again, because `listed` may be from before that change.
            let Some(listed) = self.relist_segments() else { return Ok(false) };
            self.restart_after_purge_or_recreation(session, listed, selection)?;
            self.expect_offsets_from_zero();
            self.needs_topic_lookup = true;
            return Ok(true);
        }
        let next = match &self.reader {
            Some(reader) if reader.is_open_file_still_valid() => None,
            Some(reader) => segment_after(&listed, &reader.segment).or(listed.segments.last()),
            None => listed.segments.first(),
        };
        next.map_or(Ok(false), |next| {
            self.switch_segment_and_check_for_more(session, &listed, next, selection)
        })
    }

    /// Continues with `next`, unless it was deleted since it was listed. Returns whether to poll again.
    fn switch_segment_and_check_for_more(
        &mut self,
        session: &mut Session,
        listed: &Partition,
        next: &Segment,
        selection: &Selection,
    ) -> Result<bool, Failure> {
        let reader = match SegmentReader::open(session, listed, next, StartFrom::Start, selection) {
            Err(failure) if failure.is_not_found() => return Ok(true),
            reader => reader?,
        };
        let starts_at = next.offset_in_name.unwrap_or(0);
        if self.segment_reader_offset() > Some(starts_at) {
            let rest = Partition { segments: vec![next.clone()], ..listed.clone() };
            self.restart_after_purge_or_recreation(session, rest, selection)?;
            self.start_at(starts_at);
        }
        self.progress.resume_at(session, selection, starts_at)?;
        (self.reader, self.idle_since) = (Some(reader), None);
        Ok(true)
    }

    /// Resets the progress and starts again with `listed`. After a partition was purged or
    /// replaced, new messages reuse the offsets that were already printed.
    fn restart_after_purge_or_recreation(
        &mut self,
        session: &mut Session,
        listed: Partition,
        selection: &Selection,
    ) -> Result<(), Failure> {
        let was_created = self.reader.is_some() || self.incarnation().is_some();
        *self = FollowedPartition::new(listed, selection);
        if was_created {
            let dir = EscapedPath(&self.progress.partition.dir);
            let next = self.progress.next_offset;
            session.print_diagnostic(format_args!(
                "{dir}: purged or replaced; restarting at offset {next}"
            ))?;
        }
        Ok(())
    }
}

fn segment_after<'a>(partition: &'a Partition, segment: &Segment) -> Option<&'a Segment> {
    partition.segments.iter().find(|it| it.offset_in_name > segment.offset_in_name)
}
