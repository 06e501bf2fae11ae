//! Merges a partition's backlog into the batches of its segments, in order of offset.

use std::collections::VecDeque;
use std::ops::Range;
use std::rc::Rc;

use corelog_format::JournalRecord;

use super::backlog::{Backlog, end_offset};
use super::file::Journal;
use crate::failure::Failure;
use crate::scan::select::Selection;
use crate::scan::visit::{BatchLocation, OnBatch, Order, visit_partition};
use crate::scan::walk::Flow;
use crate::session::Session;
use crate::source::discover::{self, Partition};

/// The selected batches of a backlog that are still to be visited.
pub(crate) struct BacklogMerge<'a> {
    partition: &'a Partition,
    /// The records that have not been visited yet, in visiting order.
    unvisited_records: VecDeque<(Rc<Journal>, JournalRecord)>,
    selection: &'a Selection,
    order: Order,
    /// The offsets of the latest consecutive records that an engine drained to the segments and
    /// overwrote before they could be read.
    unvisited_drained_offsets: Option<Range<u64>>,
}

impl<'a> BacklogMerge<'a> {
    pub(crate) fn new(
        partition: &'a Partition,
        backlog: Backlog,
        selection: &'a Selection,
        order: Order,
    ) -> BacklogMerge<'a> {
        let mut remaining = backlog.records;
        let offsets = &selection.offsets;
        remaining.retain(|(_, it)| offsets.start < end_offset(it) && it.base_offset < offsets.end);
        if order == Order::Backwards {
            remaining.reverse();
        }
        BacklogMerge {
            partition,
            unvisited_records: remaining.into(),
            selection,
            order,
            unvisited_drained_offsets: None,
        }
    }

    /// Visits the backlog's batches that come before the segment batch at `offset`, or all
    /// remaining ones for `None`. A batch that has reached the segment since the journal was read
    /// is visited only there.
    pub(crate) fn visit_batches_before(
        &mut self,
        session: &mut Session,
        offset: Option<u64>,
        on: &mut OnBatch<'_>,
    ) -> Result<Flow, Failure> {
        let order = self.order;
        let selection = self.selection;
        let is_due = |record: &JournalRecord| match (offset, order) {
            (None, _) => true,
            (Some(offset), Order::Forwards) => record.base_offset <= offset,
            (Some(offset), Order::Backwards) => record.base_offset >= offset,
        };
        while let Some((journal, record)) =
            self.unvisited_records.pop_front_if(|(_, record)| is_due(record))
        {
            if offset == Some(record.base_offset) {
                continue;
            }
            let flow = journal.with_batch(&record, session.file_access, |position, batch| {
                if self.visit_drained_batches(session, on)? == Flow::Stop {
                    return Ok(Flow::Stop);
                }
                let at = BatchLocation {
                    journal_record_incarnation: Some(record.incarnation),
                    ..BatchLocation::in_segment(&journal.file, position)
                };
                match selection.may_match_batch(batch.header()) {
                    true => on(session, at, batch),
                    false => Ok(Flow::Continue),
                }
            })?;
            match flow {
                Some(Flow::Continue) => {}
                Some(Flow::Stop) => return Ok(Flow::Stop),
                None => {
                    let start = record.base_offset;
                    let end = end_offset(&record);
                    let run = self.unvisited_drained_offsets.get_or_insert(start..end);
                    *run = run.start.min(start)..run.end.max(end);
                }
            }
        }
        self.visit_drained_batches(session, on)
    }

    /// Visits the batches whose journal records were overwritten. They are read from the segments,
    /// where the engine stored them before it reused the space.
    fn visit_drained_batches(
        &mut self,
        session: &mut Session,
        on: &mut OnBatch<'_>,
    ) -> Result<Flow, Failure> {
        let Some(run) = self.unvisited_drained_offsets.take() else { return Ok(Flow::Continue) };
        let selected = &self.selection.offsets;
        let offsets = run.start.max(selected.start)..run.end.min(selected.end);
        let selection =
            Selection { offsets, has_explicit_offset_range: false, ..self.selection.clone() };
        let relisted = discover::relist_partition(&self.partition.dir);
        let now = relisted.as_ref().unwrap_or(self.partition);
        visit_partition(session, now, Backlog::default(), Some(run), &selection, self.order, on)
    }
}
