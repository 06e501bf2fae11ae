//! Steps through the selected batches of a partition, so that several partitions can be read side
//! by side.
//!
//! A cursor holds no file open. It buffers the locations of a number of batches, and refills that
//! buffer by reading on from the next offset. In an export (a file written by `extract`) the
//! offsets are unordered, so each refill reads the whole file and keeps the batches that come next
//! in sort order.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::rc::Rc;

use corelog_format::BatchHeader;

use crate::failure::Failure;
use crate::scan::select::Selection;
use crate::scan::visit::{BatchLocation, Order, for_each_batch};
use crate::scan::walk::Flow;
use crate::session::Session;
use crate::source::SymlinkPolicy;
use crate::source::discover::{Partition, Segment};

/// The maximum number of entries that all cursors hold together, at about 100 bytes each.
const BUFFERED_ENTRIES_MAX: usize = 1 << 19;
/// Each refill of a cursor buffers this many times as many batches as the previous one.
const REFILL_GROWTH_FACTOR: usize = 16;

/// A verified batch and where it is stored.
pub(crate) struct LocatedBatchHeader {
    pub(crate) file: Rc<Segment>,
    pub(crate) position: u64,
    /// For a batch in a journal, the incarnation of its partition.
    pub(crate) journal_record_incarnation: Option<u64>,
    pub(crate) header: BatchHeader,
    /// The batch's messages below this offset are deleted.
    pub(crate) start_offset: u64,
}

impl LocatedBatchHeader {
    fn new(file: Rc<Segment>, at: BatchLocation<'_>, header: BatchHeader) -> LocatedBatchHeader {
        let BatchLocation { position, journal_record_incarnation, start_offset, .. } = at;
        LocatedBatchHeader { file, position, journal_record_incarnation, header, start_offset }
    }
    /// The offsets of the messages that are not deleted.
    pub(crate) fn offsets(&self) -> Range<u64> {
        self.header.base_offset.max(self.start_offset)..self.header.end_offset().unwrap_or(u64::MAX)
    }
}

pub(crate) struct BatchCursor<'a> {
    partition: &'a Partition,
    selection: &'a Selection,
    order: Order,
    /// The selected offsets that no refill has read yet.
    remaining_offsets: Range<u64>,
    buffered_entries: VecDeque<LocatedBatchHeader>,
    batches_per_refill: usize,
    batches_per_refill_max: usize,
    /// In a file written by `extract`, the sort key of the last entry that was buffered.
    last_sort_key: Option<(u64, u64)>,
}

impl<'a> BatchCursor<'a> {
    /// Creates a cursor. `count` is the number of cursors that share the memory budget.
    pub(crate) fn new(
        partition: &'a Partition,
        selection: &'a Selection,
        order: Order,
        count: usize,
    ) -> BatchCursor<'a> {
        BatchCursor {
            partition,
            selection,
            order,
            remaining_offsets: selection.offsets.clone(),
            buffered_entries: VecDeque::new(),
            batches_per_refill: 1,
            batches_per_refill_max: (BUFFERED_ENTRIES_MAX / count).max(1),
            last_sort_key: None,
        }
    }

    pub(crate) fn next(
        &mut self,
        session: &mut Session,
    ) -> Result<Option<LocatedBatchHeader>, Failure> {
        if self.buffered_entries.is_empty() && !self.remaining_offsets.is_empty() {
            // Successive refills may read the same bytes, so avoid reporting the same damage twice.
            session.suppress_duplicate_diagnostics();
            match &self.partition.segments[..] {
                [file] if file.is_export => self.refill_from_export_file(session, file)?,
                _ => self.refill_entries(session)?,
            }
        }
        Ok(self.buffered_entries.pop_front())
    }

    /// Discards the buffered entries, and continues with the selected offsets before `end`.
    pub(crate) fn restart_with_end_offset(&mut self, end: u64) {
        self.buffered_entries.clear();
        self.remaining_offsets = self.selection.offsets.start..self.selection.offsets.end.min(end);
    }

    /// Buffers the next batches of an export: by ascending offset if the order is forwards, and by
    /// descending timestamp if it is backwards.
    fn refill_from_export_file(
        &mut self,
        session: &mut Session,
        file: &Segment,
    ) -> Result<(), Failure> {
        let BatchCursor { partition, selection, order, last_sort_key, .. } = *self;
        let pass_len_max = self.batches_per_refill_max;
        let file = Rc::new(file.clone());
        let mut sorted = BTreeMap::new();
        let one = std::slice::from_ref(partition);
        for_each_batch(session, one, selection, Order::Forwards, &mut |_, at, batch| {
            let position = at.position;
            let header = *batch.header();
            let sort_key = match order {
                Order::Forwards => (header.base_offset, position),
                Order::Backwards => (u64::MAX - header.base_timestamp, u64::MAX - position),
            };
            if Some(sort_key) > last_sort_key && selection.matches_any_message(&batch, 0) {
                sorted.insert(sort_key, LocatedBatchHeader::new(Rc::clone(&file), at, header));
                if sorted.len() > pass_len_max {
                    sorted.pop_last();
                }
            }
            Ok(Flow::Continue)
        })?;
        if sorted.len() < pass_len_max {
            self.remaining_offsets = 0..0;
        }
        self.last_sort_key = sorted.keys().next_back().copied();
        self.buffered_entries.extend(sorted.into_values());
        Ok(())
    }

    fn refill_entries(&mut self, session: &mut Session) -> Result<(), Failure> {
        let BatchCursor { partition, order, batches_per_refill: pass_len, .. } = *self;
        let selection =
            Selection { offsets: self.remaining_offsets.clone(), ..self.selection.clone() };
        let entries = &mut self.buffered_entries;
        let one = std::slice::from_ref(partition);
        for_each_batch(session, one, &selection, order, &mut |_, at, batch| {
            if selection.matches_any_message(&batch, at.start_offset) {
                let file = match entries.back() {
                    Some(last) if last.file.path == at.path => Rc::clone(&last.file),
                    _ => Rc::new(match partition.segments.iter().find(|it| it.path == at.path) {
                        Some(segment) => segment.clone(),
                        None => Segment::without_offset_in_name(
                            at.path.to_owned(),
                            SymlinkPolicy::Refuse,
                        ),
                    }),
                };
                entries.push_back(LocatedBatchHeader::new(file, at, *batch.header()));
            }
            Ok(if entries.len() < pass_len { Flow::Continue } else { Flow::Stop })
        })?;
        match (entries.get(pass_len - 1), order) {
            (Some(last), Order::Forwards) => self.remaining_offsets.start = last.offsets().end,
            (Some(last), Order::Backwards) => self.remaining_offsets.end = last.offsets().start,
            (None, _) => self.remaining_offsets = 0..0,
        }
        self.batches_per_refill =
            (pass_len * REFILL_GROWTH_FACTOR).min(self.batches_per_refill_max);
        Ok(())
    }
}
