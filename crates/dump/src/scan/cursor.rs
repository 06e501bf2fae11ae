//! Steps through the selected batches of a partition, so that several can be read side by side.
//!
//! A cursor holds no file open. It lists a number of batches in one pass, and resumes by offset.

use std::collections::VecDeque;
use std::ops::Range;
use std::rc::Rc;

use corelog_format::BatchHeader;

use crate::failure::Failure;
use crate::scan::select::Selection;
use crate::scan::visit::{Order, each_batch};
use crate::scan::walk::Flow;
use crate::session::Session;
use crate::source::Links;
use crate::source::discover::{Partition, Segment};

/// Entries that all cursors hold together, at about 100 bytes each.
const ENTRIES_MAX: usize = 1 << 19;
/// The factor by which each pass is longer than the one before.
const GROWTH: usize = 16;

/// A verified batch and where it is stored.
pub(crate) struct Entry {
    pub(crate) file: Rc<Segment>,
    pub(crate) position: u64,
    /// In a journal, the incarnation of its partition.
    pub(crate) journal: Option<u64>,
    pub(crate) header: BatchHeader,
}

impl Entry {
    pub(crate) fn offsets(&self) -> Range<u64> {
        self.header.base_offset..self.header.end_offset().unwrap_or(u64::MAX)
    }
}

pub(crate) struct Cursor<'a> {
    partition: &'a Partition,
    selection: &'a Selection,
    order: Order,
    /// The selected offsets that no pass has covered yet.
    remaining: Range<u64>,
    entries: VecDeque<Entry>,
    pass_len: usize,
    pass_len_max: usize,
}

impl<'a> Cursor<'a> {
    /// One of `count` cursors that are in use at the same time.
    pub(crate) fn new(
        partition: &'a Partition,
        selection: &'a Selection,
        order: Order,
        count: usize,
    ) -> Cursor<'a> {
        Cursor {
            partition,
            selection,
            order,
            remaining: selection.offsets.clone(),
            entries: VecDeque::new(),
            pass_len: 1,
            pass_len_max: (ENTRIES_MAX / count).max(1),
        }
    }

    pub(crate) fn next(&mut self, session: &mut Session) -> Result<Option<Entry>, Failure> {
        if self.entries.is_empty() && !self.remaining.is_empty() {
            self.fill(session)?;
        }
        Ok(self.entries.pop_front())
    }

    /// Discards what was listed, and continues with the selected offsets before `end`.
    pub(crate) fn restart_before(&mut self, end: u64) {
        self.entries.clear();
        self.remaining = self.selection.offsets.start..self.selection.offsets.end.min(end);
    }

    fn fill(&mut self, session: &mut Session) -> Result<(), Failure> {
        // Passes overlap, so they may meet the same damage.
        session.suppress_repeats();
        let Cursor { partition, order, pass_len, .. } = *self;
        let selection = Selection { offsets: self.remaining.clone(), ..self.selection.clone() };
        let (entries, one) = (&mut self.entries, std::slice::from_ref(partition));
        each_batch(session, one, &selection, order, &mut |_, at, batch| {
            if selection.takes_some_of(&batch) {
                let file = match entries.back() {
                    Some(last) if last.file.path == at.path => Rc::clone(&last.file),
                    _ => Rc::new(match partition.segments.iter().find(|it| it.path == at.path) {
                        Some(segment) => segment.clone(),
                        None => Segment::unnamed(at.path.to_owned(), Links::Refuse),
                    }),
                };
                let (position, journal, header) = (at.position, at.journal, *batch.header());
                entries.push_back(Entry { file, position, journal, header });
            }
            Ok(if entries.len() < pass_len { Flow::Continue } else { Flow::Stop })
        })?;
        match (entries.get(pass_len - 1), order) {
            (Some(last), Order::Forwards) => self.remaining.start = last.offsets().end,
            (Some(last), Order::Backwards) => self.remaining.end = last.offsets().start,
            (None, _) => self.remaining = 0..0,
        }
        self.pass_len = (pass_len * GROWTH).min(self.pass_len_max);
        Ok(())
    }
}
