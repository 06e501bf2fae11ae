//! Visits the batches that may match a selection, over all segments, forwards or backwards. Shared
//! by `show`, `stats` and `extract`.

use std::ops::Range;
use std::path::Path;

use corelog_format::{Batch, Frame};

use crate::failure::{EscapedPath, Failure};
use crate::output::topic_names::TopicNames;
use crate::scan::durable_mark::{self, DurableState};
use crate::scan::gap_detection::{OffsetGapDetector, segment_base_offset_range};
use crate::scan::journal::backlog::Backlog;
use crate::scan::journal::merge::BacklogMerge;
use crate::scan::partial_batch;
use crate::scan::reverse::ReverseWalk;
use crate::scan::seek::Index;
use crate::scan::select::Selection;
use crate::scan::walk::{BatchBoundary, Flow, SegmentExpectations, WalkEvent, walk_from};
use crate::session::Session;
use crate::source::Source;
use crate::source::discover::{self, Partition, Segment};
use crate::source::export;

/// The order in which batches are visited.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Order {
    Forwards,
    Backwards,
}

/// The location of a batch.
#[derive(Debug, Clone, Copy)]
pub(crate) struct BatchLocation<'a> {
    /// The segment or journal file that contains the batch.
    pub(crate) path: &'a Path,
    /// The file position of the batch's first byte.
    pub(crate) position: u64,
    /// If the batch is in a journal, the incarnation of its partition. `None` for a batch in a
    /// segment.
    pub(crate) journal_record_incarnation: Option<u64>,
    /// The names of the batch's stream and topic, if known.
    pub(crate) names: Option<&'a TopicNames>,
    /// The batch's messages below this offset must be left out, because they are deleted or not
    /// wanted.
    pub(crate) start_offset: u64,
}

impl<'a> BatchLocation<'a> {
    pub(crate) fn in_segment(segment: &'a Segment, position: u64) -> BatchLocation<'a> {
        BatchLocation {
            path: &segment.path,
            position,
            journal_record_incarnation: None,
            names: None,
            start_offset: 0,
        }
    }
}

/// The callback for each batch.
pub(crate) type OnBatch<'f> =
    dyn FnMut(&mut Session, BatchLocation<'_>, Batch<'_>) -> Result<Flow, Failure> + 'f;

/// Calls `on` with every batch that verifies and may contain selected messages. Damage, missing
/// offsets and unreadable files are reported. `order` applies within a partition. Memory use does
/// not depend on the size of the segments. For a partition in a data directory, the batches that
/// are only in the journal are visited too.
pub(crate) fn for_each_batch(
    session: &mut Session,
    partitions: &[Partition],
    selection: &Selection,
    order: Order,
    on: &mut OnBatch<'_>,
) -> Result<(), Failure> {
    for partition in partitions {
        let selection = &selection.for_partition(partition);
        let names = partition.names.as_deref();
        let start_offset = selection.visible_start();
        let on: &mut OnBatch<'_> = &mut |session, at, batch| {
            on(session, BatchLocation { names, start_offset, ..at }, batch)
        };
        let backlog = Backlog::read_and_report_damage(session, partition, selection)?;
        // A running engine may have created a newer segment since the directory was listed, so list
        // it again.
        let relisted =
            backlog.is_journal_in_use.then(|| discover::relist_partition(&partition.dir)).flatten();
        let now = relisted.as_ref().unwrap_or(partition);
        let expected = segment_base_offset_range(partition);
        if visit_partition(session, now, backlog, expected, selection, order, on)? == Flow::Stop {
            break;
        }
    }
    Ok(())
}

/// Visits the segments and the backlog of one partition. `expected` is passed to
/// [`OffsetGapDetector::expect_offsets`].
pub(super) fn visit_partition(
    session: &mut Session,
    partition: &Partition,
    backlog: Backlog,
    expected: Option<Range<u64>>,
    selection: &Selection,
    order: Order,
    on: &mut OnBatch<'_>,
) -> Result<Flow, Failure> {
    let coverage = &mut OffsetGapDetector::new(partition, &backlog, selection, order);
    if let Some(offsets) = expected.or_else(|| segment_base_offset_range(partition)) {
        coverage.expect_offsets(offsets);
    }
    let mut merge = BacklogMerge::new(partition, backlog, selection, order);
    let durable = durable_mark::read_manifest_and_report_problems(session, &partition.dir)?;
    let mut segments = selected_segments(partition, selection);
    if order == Order::Backwards {
        segments.reverse();
    }
    for segment in segments {
        let mut visit = SegmentBatchVisitor {
            session,
            partition,
            segment,
            durable: &durable,
            selection,
            gap_detector: coverage,
        };
        let visited = visit.visit_batches(order, &mut |session, at, batch| {
            let flow = merge.visit_batches_before(session, Some(batch.header().base_offset), on)?;
            if flow == Flow::Continue { on(session, at, batch) } else { Ok(flow) }
        });
        match visited {
            Ok(Flow::Stop) => return Ok(Flow::Stop),
            Ok(Flow::Continue) => {}
            // `coverage` reports the offsets of a deleted segment.
            Err(failure) if partition.has_all_segments && segment.has_vanished(&failure) => {
                if partition.segments.last() == Some(segment) {
                    coverage.record_last_segment_deleted(session)?;
                }
            }
            // An unreadable segment does not end the visit, but a failure of the output does.
            Err(failure) if segment.is_subject_of(&failure) => {
                session.report_segment_failure(segment, failure)?
            }
            Err(failure) => return Err(failure),
        }
    }
    coverage.finish(session)?;
    merge.visit_batches_before(session, None, on)
}

/// Returns the segments that may hold selected offsets, based on their file names.
pub(crate) fn selected_segments<'a>(
    partition: &'a Partition,
    selection: &Selection,
) -> Vec<&'a Segment> {
    let segments = &partition.segments;
    let next_begins = |at: usize| segments.get(at + 1).and_then(|next| next.offset_in_name);
    let wanted = segments.iter().enumerate().filter(|(at, segment)| {
        let Some(begins) = segment.offset_in_name else { return true };
        begins < selection.offsets.end
            && next_begins(*at).is_none_or(|next| next > selection.offsets.start)
    });
    wanted.map(|(_, segment)| segment).collect()
}

/// The context for visiting one segment.
struct SegmentBatchVisitor<'a> {
    session: &'a mut Session,
    partition: &'a Partition,
    segment: &'a Segment,
    durable: &'a DurableState,
    selection: &'a Selection,
    gap_detector: &'a mut OffsetGapDetector,
}

/// How far a segment has been visited, so that the visit can resume if the file is truncated
/// meanwhile.
struct VisitProgress {
    /// In a forward visit, the boundary after the last visited batch.
    resume_at: Option<BatchBoundary>,
    /// In a backward visit, only batches before this offset remain to be visited.
    unvisited_end_offset: u64,
    /// In a forward visit, the position of the last reported damage.
    last_damage_position: Option<u64>,
}

impl SegmentBatchVisitor<'_> {
    fn visit_batches(&mut self, order: Order, on: &mut OnBatch<'_>) -> Result<Flow, Failure> {
        let segment = self.segment;
        let access = self.session.file_access;
        let mut source = segment.open(access)?;
        let mut progress = VisitProgress {
            resume_at: None,
            unvisited_end_offset: self.selection.offsets.end,
            last_damage_position: None,
        };
        let flow = source.retry_if_truncated(|source| {
            let flow = self.read_segment(source, order, &mut progress, on)?;
            // A concurrent truncation can look like damage or like the end of the data. Check for
            // one, so that the read is retried in that case.
            if flow == Flow::Continue {
                source.check_not_truncated()?;
            }
            Ok(flow)
        })?;
        // This fails if the file was truncated while it was memory-mapped. The truncated part then
        // reads as zeros, which may already have been printed.
        source.refresh_len_and_discard_buffer()?;
        Ok(flow)
    }

    fn read_segment(
        &mut self,
        source: &mut Source,
        order: Order,
        progress: &mut VisitProgress,
        on: &mut OnBatch<'_>,
    ) -> Result<Flow, Failure> {
        let SegmentBatchVisitor { partition, segment, durable, selection, .. } = *self;
        let expectations = durable_mark::segment_expectations(partition, segment, durable);
        let times_rise = durable.has_increasing_timestamps(segment);
        let can_skip_start =
            selection.offsets.start > 0 || times_rise && selection.timestamps.start > 0;
        let mut index = match can_skip_start || order == Order::Backwards {
            true => Index::open(segment, self.session.file_access),
            false => None,
        };
        let start = match &mut index {
            _ if progress.resume_at.is_some() => progress.resume_at,
            Some(index) if can_skip_start => {
                index.seek_to_selection(source, expectations, selection, times_rise)?
            }
            _ => None,
        };
        if progress.resume_at.is_none()
            && let Some(offset) = start.and_then(|it| it.next_offset)
        {
            self.gap_detector.skip_before(offset);
        }
        let start = start.unwrap_or(BatchBoundary::segment_start(expectations));
        match order {
            Order::Forwards => self.walk_forwards(source, expectations, start, progress, on),
            Order::Backwards => {
                self.walk_backwards(source, expectations, start, index, progress, on)
            }
        }
    }

    fn walk_forwards(
        &mut self,
        source: &mut Source,
        expectations: SegmentExpectations,
        start: BatchBoundary,
        progress: &mut VisitProgress,
        on: &mut OnBatch<'_>,
    ) -> Result<Flow, Failure> {
        let SegmentBatchVisitor { segment, selection, durable, .. } = *self;
        let times_rise = durable.has_increasing_timestamps(segment);
        let mut flow = Flow::Continue;
        walk_from(source, expectations, start, &mut |event| {
            let (position, batch) = match event {
                _ if flow == Flow::Stop => return Ok(Flow::Stop),
                WalkEvent::Batch { position: at, batch, .. } => (at, batch),
                WalkEvent::Damage { position: at, expected_offset, .. } => {
                    if progress.last_damage_position.replace(at) != Some(at) {
                        if !begins_in_deleted_messages(&event, selection) {
                            report_segment_damage(self.session, segment, &event)?;
                        }
                        if selection.salvages_damaged_batches {
                            flow = self.salvage(at, expectations, expected_offset, on)?;
                        }
                    }
                    return Ok(flow);
                }
            };
            let header = *batch.header();
            flow = self.visit_batch(position, batch, on)?;
            progress.resume_at = Some(BatchBoundary::after_batch(position, &header));
            let is_last =
                !segment.is_export && selection.selects_nothing_after_batch(&header, times_rise);
            Ok(if is_last { Flow::Stop } else { flow })
        })?;
        Ok(flow)
    }

    fn visit_batch(
        &mut self,
        position: u64,
        batch: Batch<'_>,
        on: &mut OnBatch<'_>,
    ) -> Result<Flow, Failure> {
        self.gap_detector.record_batch(self.session, batch.header())?;
        match self.selection.may_match_batch(batch.header()) {
            true => on(self.session, BatchLocation::in_segment(self.segment, position), batch),
            false => Ok(Flow::Continue),
        }
    }

    /// Visits the intact messages of the consecutive damaged batches from `position` on, unless the
    /// journal has those batches.
    fn salvage(
        &mut self,
        mut position: u64,
        expectations: SegmentExpectations,
        mut expected_offset: Option<u64>,
        on: &mut OnBatch<'_>,
    ) -> Result<Flow, Failure> {
        let mut source = self.segment.open(self.session.file_access)?;
        let mut flow = Flow::Continue;
        while let Some(batch) = partial_batch::read_with_intact_header(&mut source, position)? {
            let header = batch.header();
            let intact = Vec::from_iter(batch.frames().filter_map(|it| Frame::whole(it.bytes())));
            let is_expected = expectations.is_export_file
                || expectations.partition_id.is_none_or(|id| id == header.partition_id)
                    && expected_offset.is_none_or(|offset| offset == header.base_offset);
            if !is_expected
                || intact.len() == header.message_count as usize
                || self.gap_detector.is_journaled(header.base_offset)
            {
                break;
            }
            partial_batch::for_each_run(header, &intact, |run| {
                if flow == Flow::Continue {
                    flow = self.visit_batch(position, run, on)?;
                }
                Ok(())
            })?;
            position += header.batch_length;
            expected_offset = header.end_offset();
        }
        Ok(flow)
    }

    fn walk_backwards(
        &mut self,
        source: &mut Source,
        expectations: SegmentExpectations,
        first: BatchBoundary,
        index: Option<Index>,
        progress: &mut VisitProgress,
        on: &mut OnBatch<'_>,
    ) -> Result<Flow, Failure> {
        let SegmentBatchVisitor { session, segment, selection, gap_detector: coverage, .. } = self;
        // Both callbacks need the session, but never at the same time.
        let session = std::cell::RefCell::new(&mut **session);
        let mut reversed = ReverseWalk {
            expectations,
            lowest_boundary: first,
            end_offset: progress.unvisited_end_offset,
            on_damage: &mut |event| match begins_in_deleted_messages(&event, selection) {
                true => Ok(()),
                false => report_segment_damage(&mut session.borrow_mut(), segment, &event),
            },
            on_batch_at_position: &mut |position, batch| {
                let header = *batch.header();
                coverage.record_batch(&mut session.borrow_mut(), &header)?;
                let flow = match selection.may_match_batch(&header) {
                    true => on(
                        &mut session.borrow_mut(),
                        BatchLocation::in_segment(segment, position),
                        batch,
                    )?,
                    false => Flow::Continue,
                };
                progress.unvisited_end_offset = header.base_offset;
                Ok(flow)
            },
        };
        reversed.walk(source, index)
    }
}

/// Whether `event` is damage that begins below the visible start. If it extends to messages that are
/// not deleted, the gap detector reports them.
fn begins_in_deleted_messages(event: &WalkEvent<'_>, selection: &Selection) -> bool {
    let start = selection.visible_start();
    matches!(event, WalkEvent::Damage { expected_offset: Some(offset), .. } if *offset < start)
}

/// Reports `event` if it is damage.
pub(crate) fn report_segment_damage(
    session: &mut Session,
    segment: &Segment,
    event: &WalkEvent<'_>,
) -> Result<(), Failure> {
    let WalkEvent::Damage { position: at, why, .. } = event else { return Ok(()) };
    session.record_damage();
    let path = EscapedPath(&segment.path);
    session.print_diagnostic(format_args!("{path}: damage at {at}: {why}"))?;
    export::hint_to_rename_possible_export(segment, *at, why.field)
        .map_or(Ok(()), |hint| session.print_diagnostic(hint))
}
