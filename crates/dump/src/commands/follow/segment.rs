//! Reads the batches of one segment while an engine appends to it.

use corelog_format::{Anchor, BATCH_HEADER_LEN, Batch, Expect, Scan, Step, first_nonzero};

use super::From;
use crate::failure::{Failure, Shown};
use crate::scan::durable::{self, Durable};
use crate::scan::resync::{self, Effort, Next};
use crate::scan::seek::Index;
use crate::scan::select::Selection;
use crate::scan::visit::At;
use crate::scan::walk::{Event, Flow, Known, Start, walk_from};
use crate::session::Session;
use crate::source::discover::{Partition, Segment};
use crate::source::{Access, Source};

/// A position in an open segment.
pub(super) struct SegmentReader {
    pub(super) segment: Segment,
    pub(super) source: Source,
    pub(super) here: Start,
    /// Why the bytes at `here` did not verify at the last attempt. It is empty if there were none.
    why: String,
}

impl SegmentReader {
    /// Opens `segment` at `from`, or for an offset at the closest indexed batch before `selection`.
    pub(super) fn open(
        session: &Session,
        partition: &Partition,
        segment: &Segment,
        from: From,
        selection: &Selection,
    ) -> Result<SegmentReader, Failure> {
        // Looking up a file's lock can take milliseconds, and only the search for the end needs it.
        let access = Access { ours: from != From::End, ..reading(session) };
        let mut source = Source::open(&segment.path, segment.links, access)?;
        // Its engine may lock it only a moment later.
        source.around_cache();
        let known = durable::known(partition, segment, &Durable::nothing());
        let mut here = Start::first(known);
        let mut index = Index::open(&segment.path, segment.links, Access { ours: true, ..access });
        match (from, &mut index) {
            (From::Start, _) => {}
            (From::Offset(_), None) => {}
            (From::Offset(_), Some(index)) => {
                here = index.before(&mut source, known, selection, false)?.unwrap_or(here);
            }
            (From::End, index) => {
                if let Some(index) = index {
                    let end = source.len();
                    here = index.at_most(&mut source, known, end, u64::MAX)?.unwrap_or(here);
                }
                here = source.again_if_cut(|source| end_of(source, known, here))?;
            }
        }
        source.refresh()?;
        Ok(SegmentReader { segment: segment.clone(), source, here, why: String::new() })
    }

    /// Whether the last attempt found a write in flight, or damage.
    pub(super) fn is_at_invalid_bytes(&self) -> bool {
        !self.why.is_empty()
    }

    /// False if the file was deleted or replaced, or has lost batches that were read.
    pub(super) fn is_current(&self) -> bool {
        self.source.is_at(&self.segment.path) && self.here.at <= self.source.len()
    }

    /// Calls `on` with the next batch and moves past it. Returns false if there is none yet.
    pub(super) fn next_batch(
        &mut self,
        on: impl FnOnce(At<'_>, &Batch<'_>) -> Result<(), Failure>,
    ) -> Result<bool, Failure> {
        self.why.clear();
        let (at, len) = (self.here.at, self.source.len());
        let expect = Expect {
            partition_id: self.here.partition_id,
            next_offset: self.here.next_offset,
            after_timestamp: None,
            time_may_go_back: true,
        };
        let mut need = BATCH_HEADER_LEN as u64;
        for _ in 0..2 {
            let window = self.source.window(at, need)?;
            if window.len() < BATCH_HEADER_LEN
                || first_nonzero(&window[..BATCH_HEADER_LEN]).is_none()
            {
                return Ok(false);
            }
            match Scan::new(at, len, 0, expect).next(window) {
                Step::NeedBytes { len } => need = len,
                Step::Batch { batch, .. } => {
                    on(At::in_segment(&self.segment, at), &batch)?;
                    self.here = Start::behind(at, batch.header());
                    return Ok(true);
                }
                Step::Torn { why, .. } if why.is_newer_format() => {
                    return Err(Failure::not_ours(self.source.path(), why.to_string()));
                }
                Step::Torn { why, .. } | Step::Corrupt { why, .. } => {
                    self.why = why.to_string();
                    return Ok(false);
                }
                Step::End { .. } => return Ok(false),
            }
        }
        Ok(false)
    }

    /// Reports the invalid bytes at this position and moves to the next batch, if there is one.
    pub(super) fn step_over(&mut self, session: &mut Session) -> Result<bool, Failure> {
        let at = self.here.at;
        if self.why.is_empty() {
            return Ok(false);
        }
        let anchor = match (self.here.partition_id, self.here.next_offset) {
            (Some(partition_id), Some(next_offset)) => Some(Anchor { partition_id, next_offset }),
            _ => None,
        };
        let mut effort = Effort::of_file(self.source.len());
        let Next::At(next) = resync::find(&mut self.source, at, anchor, &mut effort)? else {
            return Ok(false);
        };
        self.report(session, &format!("resuming at {next}"))?;
        self.here = Start { at: next, next_offset: None, ..self.here };
        self.why.clear();
        Ok(true)
    }

    /// Like [`SegmentReader::step_over`] for a sealed segment, in which only zeros may follow the last
    /// batch. Other bytes are reported even if no batch comes after them.
    pub(super) fn step_over_sealed(&mut self, session: &mut Session) -> Result<bool, Failure> {
        if self.source.zeros_to_end(self.here.at)? {
            return Ok(false);
        }
        if self.why.is_empty() {
            self.why.push_str("no batch header");
        }
        if self.step_over(session)? {
            return Ok(true);
        }
        self.report(session, "nothing readable follows in this file").map(|()| false)
    }

    fn report(&self, session: &mut Session, outcome: &str) -> Result<(), Failure> {
        session.damage();
        let (path, at, why) = (Shown(&self.segment.path), self.here.at, &self.why);
        session.say(format_args!("{path}: damage at {at}: {why}; {outcome}"))
    }
}

/// Files that grow are read, never mapped.
pub(super) fn reading(session: &Session) -> Access {
    Access { map: false, progress: false, ..session.access }
}

/// Finds the end of the last batch that is readable now.
fn end_of(source: &mut Source, known: Known, from: Start) -> Result<Start, Failure> {
    let mut here = from;
    walk_from(source, known, from, &mut |event| {
        if let Event::Batch { at, batch, .. } = event {
            here = Start::behind(at, batch.header());
        }
        Ok(Flow::Continue)
    })?;
    Ok(here)
}
