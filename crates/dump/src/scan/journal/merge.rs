//! Merges a partition's backlog into the batches of its segments, in order of offset.

use std::collections::VecDeque;
use std::rc::Rc;

use corelog_format::JournalRecord;

use super::backlog::{Backlog, end_offset};
use super::file::Journal;
use crate::failure::{Failure, Shown};
use crate::scan::select::Selection;
use crate::scan::visit::{At, OnBatch, Order};
use crate::scan::walk::Flow;
use crate::session::Session;
use crate::source::discover::Partition;

/// The selected batches of a backlog that are still to be visited.
pub(crate) struct Merge<'a> {
    /// In the order of the visit.
    left: VecDeque<(Rc<Journal>, JournalRecord)>,
    selection: &'a Selection,
    order: Order,
    /// Batches whose place an engine reused before they were read.
    missed: u64,
}

impl<'a> Merge<'a> {
    pub(crate) fn new(backlog: Backlog, selection: &'a Selection, order: Order) -> Merge<'a> {
        let (mut left, offsets) = (backlog.records, &selection.offsets);
        left.retain(|(_, it)| offsets.start < end_offset(it) && it.base_offset < offsets.end);
        if order == Order::Backwards {
            left.reverse();
        }
        Merge { left: left.into(), selection, order, missed: 0 }
    }

    /// Visits what comes before the segment's batch at `offset`, or with `None` all that is left. A batch
    /// that has reached the segment since the journal was read is visited only there.
    pub(crate) fn before(
        &mut self,
        session: &mut Session,
        offset: Option<u64>,
        on: &mut OnBatch<'_>,
    ) -> Result<Flow, Failure> {
        let (order, selection) = (self.order, self.selection);
        let is_due = |record: &JournalRecord| match (offset, order) {
            (None, _) => true,
            (Some(offset), Order::Forwards) => record.base_offset <= offset,
            (Some(offset), Order::Backwards) => record.base_offset >= offset,
        };
        while let Some((journal, record)) = self.left.pop_front_if(|(_, record)| is_due(record)) {
            if offset == Some(record.base_offset) {
                continue;
            }
            let flow = journal.with_batch(&record, session.access, |position, batch| {
                let (path, journal) = (&journal.file.path, Some(record.incarnation));
                match selection.may_be_in(batch.header()) {
                    true => on(session, At { path, position, journal, names: None }, batch),
                    false => Ok(Flow::Continue),
                }
            })?;
            match flow {
                Some(Flow::Continue) => {}
                Some(Flow::Stop) => return Ok(Flow::Stop),
                // The later ones would follow a gap.
                None if order == Order::Forwards => {
                    self.missed += 1 + std::mem::take(&mut self.left).len() as u64;
                }
                None => self.missed += 1,
            }
        }
        Ok(Flow::Continue)
    }

    /// Says how many batches were missed.
    pub(crate) fn end(self, session: &mut Session, partition: &Partition) -> Result<(), Failure> {
        if self.missed == 0 {
            return Ok(());
        }
        session.say(format_args!(
            "{}: up to {} of the newest batches are left out because the engine moved them from \
             the journal to the segment during the read; run the command again",
            Shown(&partition.dir),
            self.missed
        ))
    }
}
