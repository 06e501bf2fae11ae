//! Follows the end of one partition across segment rolls.
//!
//! The tail of a live log is in motion: a batch may be there in part, and a later write may land
//! before an earlier one. So nothing is wrong with what does not verify yet, unless it stays so:
//! then it is damage, and what verifies behind it is looked for.

use std::time::{Duration, Instant};

use corelog_format::{Anchor, BATCH_HEADER_LEN, BatchHeader, Expect, Scan, Step, first_nonzero};

use super::From;
use crate::commands::show::Rows;
use crate::failure::{Failure, Shown};
use crate::scan::coverage::Coverage;
use crate::scan::durable::{self, Durable};
use crate::scan::journal::backlog::Backlog;
use crate::scan::resync::{self, Effort, Next};
use crate::scan::seek::Index;
use crate::scan::select::Selection;
use crate::scan::visit::{At, Order};
use crate::scan::walk::{Event, Flow, Known, Start, walk_from};
use crate::session::Session;
use crate::source::discover::{self, Partition, Segment};
use crate::source::map::Pattern;
use crate::source::{Access, Source};

/// What does not verify for so long is damage: no write is under way for a second.
const PATIENCE: Duration = Duration::from_secs(1);

/// Batches that one poll prints, so that a busy partition does not starve the others.
const BATCHES_PER_POLL: usize = 4096;
/// Read-ahead begins after this many batches, so that an idle partition costs one small read.
const READ_AHEAD_AFTER: usize = 8;

/// A segment is cut to its length when it is sealed, perhaps while it is read: look again.
fn calm(result: Result<bool, Failure>) -> Result<bool, Failure> {
    match result {
        Err(Failure::Shrank { .. }) => Ok(false),
        result => result,
    }
}

/// The end of the partition, as far as it was printed.
pub(super) struct Tail {
    partition: Partition,
    segment: Segment,
    source: Source,
    here: Start,
    /// Why what stands at `here` is no batch, when that was looked at last.
    why: String,
    coverage: Coverage,
    idle_since: Option<Instant>,
    /// The directory holds a new partition, whose topic has not been looked up yet.
    pub(super) is_replaced: bool,
}

impl Tail {
    /// Opens the partition at `from`; `None` if it has no segment.
    pub(super) fn open(
        session: &Session,
        partition: Partition,
        from: From,
        selection: &Selection,
    ) -> Result<Option<Tail>, Failure> {
        let mut coverage = coverage(&partition, selection);
        let segments = &partition.segments;
        let begins = |s: &Segment| s.named_offset.is_none_or(|at| at <= selection.offsets.start);
        let segment = match from {
            From::Start => segments.first(),
            From::End => segments.last(),
            From::Offset(_) => segments.iter().rev().find(|s| begins(s)).or(segments.first()),
        };
        let Some(segment) = segment.cloned() else {
            return Ok(None);
        };
        let mut source = match open(session, &segment) {
            Err(failure) if segment.vanished(&failure) => {
                let Some(now) = discover::relisted(&partition.dir) else { return Ok(None) };
                let now = Partition { names: partition.names, ..now };
                return Tail::open(session, now, from, selection);
            }
            source => source?,
        };
        let known = known(&partition, &segment);
        let mut here = Start::first(known);
        let mut index = Index::open(&segment.path, segment.links, reading(session));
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
                coverage.skip_before(here.next_offset.unwrap_or(0));
            }
        }
        source.refresh()?;
        Ok(Some(Tail {
            partition,
            segment,
            source,
            here,
            why: String::new(),
            coverage,
            idle_since: None,
            is_replaced: false,
        }))
    }

    /// Takes the names from a new listing of the partition.
    pub(super) fn identify(&mut self, listed: Partition) {
        (self.partition.names, self.is_replaced) = (listed.names, false);
    }

    /// Prints what has arrived, and returns whether to poll again without waiting.
    pub(super) fn poll(
        &mut self,
        session: &mut Session,
        rows: &mut Rows,
        is_done: &dyn Fn(&Rows) -> bool,
    ) -> Result<bool, Failure> {
        self.source.refresh()?;
        self.source.expect(Pattern::Sparse);
        let mut count = 0;
        while count < BATCHES_PER_POLL && !is_done(rows) && calm(self.next_batch(session, rows))? {
            count += 1;
            self.idle_since = None;
            if count == READ_AHEAD_AFTER {
                self.source.expect(Pattern::Sequential);
            }
        }
        self.source.expect(Pattern::Sequential);
        let has_more = count == BATCHES_PER_POLL
            || is_done(rows)
            || calm(self.move_on(session, &rows.selection))?;
        // Frees the read buffer.
        self.source.refresh()?;
        Ok(has_more)
    }

    /// No batch is readable here: continues in the next segment, or after lasting damage.
    fn move_on(&mut self, session: &mut Session, selection: &Selection) -> Result<bool, Failure> {
        let is_overdue = self.idle_since.get_or_insert_with(Instant::now).elapsed() >= PATIENCE;
        let has_moved =
            self.roll(session, selection, is_overdue)? || is_overdue && self.step_over(session)?;
        if has_moved || is_overdue {
            self.idle_since = None;
        }
        if is_overdue && !has_moved {
            self.coverage.finish(session)?;
        }
        Ok(has_moved)
    }

    /// Prints the batch that stands here, if it is there, and goes behind it.
    fn next_batch(&mut self, session: &mut Session, rows: &mut Rows) -> Result<bool, Failure> {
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
                self.why.clear();
                return Ok(false);
            }
            match Scan::new(at, len, 0, expect).next(window) {
                Step::NeedBytes { len } => need = len,
                Step::Batch { batch, .. } => {
                    let header = *batch.header();
                    self.coverage.batch(session, &header)?;
                    if rows.selection.may_be_in(&header) {
                        let names = self.partition.names.as_deref();
                        let place = At { names, ..At::in_segment(&self.segment, at) };
                        rows.print(session, place, &batch)?;
                    }
                    self.here = Start::behind(at, &header);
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

    /// Goes on with another segment, if this one ends here: where the log goes on in the next, and
    /// where retention or a purge took this one away. What is left in this one keeps us here until
    /// `patience_ended`.
    fn roll(
        &mut self,
        session: &mut Session,
        selection: &Selection,
        patience_ended: bool,
    ) -> Result<bool, Failure> {
        let Some(partition) = discover::relisted(&self.partition.dir) else { return Ok(false) };
        // Under the same name it may be another file: a purge begins anew.
        let is_there = partition.segments.iter().any(|segment| segment.path == self.segment.path)
            && self.source.is_at(&self.segment.path);
        let is_replaced = !is_there && self.coverage.is_replaced();
        let own = self.segment.named_offset;
        let later = partition.segments.iter().find(|segment| segment.named_offset > own);
        let next = match if is_replaced { partition.segments.first() } else { later } {
            Some(next) => next,
            None if is_there => return Ok(false),
            None => match partition.segments.last() {
                Some(next) => next,
                None => return Ok(false),
            },
        };
        // Its end is known now: once more, in case the last batch came just before.
        self.source.refresh()?;
        let (at, expected) = (self.here.at, self.here.next_offset);
        if is_there
            && !patience_ended
            && (!self.source.zeros_to_end(at)? || next.named_offset != expected)
        {
            return Ok(false);
        }
        if is_there && !self.source.zeros_to_end(at)? && self.step_over(session)? {
            return Ok(true);
        }
        let next = next.clone();
        self.source = match open(session, &next) {
            Ok(source) => source,
            Err(failure) if failure.is_not_found() => return Ok(false),
            Err(failure) => return Err(failure),
        };
        let (dir, begins) = (Shown(&partition.dir), next.named_offset.unwrap_or(0));
        let expected = expected.unwrap_or(begins);
        if is_replaced || expected > begins {
            session
                .say(format_args!("{dir}: purged or replaced; restarting at offset {begins}"))?;
            (self.coverage, self.is_replaced) = (coverage(&partition, selection), is_replaced);
        } else if !is_there && expected < begins {
            let last = begins - 1;
            session.say(format_args!(
                "{dir}: offsets {expected} to {last} were deleted before they could be read"
            ))?;
        } else if !self.partition.whole {
            self.coverage = coverage(&partition, selection);
            self.coverage.skip_before(expected);
        }
        self.here = Start::first(known(&partition, &next));
        self.partition = Partition { names: self.partition.names.take(), ..partition };
        self.segment = next;
        Ok(true)
    }

    /// Looks for a batch behind what does not verify here, and goes there.
    fn step_over(&mut self, session: &mut Session) -> Result<bool, Failure> {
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
        session.damage();
        let (path, why) = (Shown(&self.segment.path), &self.why);
        session.say(format_args!("{path}: damage at {at}: {why}; resuming at {next}"))?;
        self.here = Start { at: next, next_offset: None, ..self.here };
        self.why.clear();
        Ok(true)
    }
}

fn coverage(partition: &Partition, selection: &Selection) -> Coverage {
    Coverage::new(partition, &Backlog::default(), selection, Order::Forwards)
}

/// Everything is read, never mapped: it grows.
fn reading(session: &Session) -> Access {
    Access { map: false, progress: false, ..session.access }
}

fn open(session: &Session, segment: &Segment) -> Result<Source, Failure> {
    let source = Source::open(&segment.path, segment.links, reading(session))?;
    // Its engine may lock it only a moment later.
    source.around_cache();
    Ok(source)
}

fn known(partition: &Partition, segment: &Segment) -> Known {
    let nothing = Durable::nothing();
    durable::known(partition, segment, &nothing)
}

/// Where the batches end that are there now.
fn end_of(source: &mut Source, known: Known, from: Start) -> Result<Start, Failure> {
    let mut here = from;
    walk_from(source, known, from, &mut |event| match event {
        Event::Batch { at, batch, .. } => {
            let header: &BatchHeader = batch.header();
            here = Start::behind(at, header);
            Ok(Flow::Continue)
        }
        // What is behind it is looked at as what comes.
        Event::Damage { .. } => Ok(Flow::Continue),
    })?;
    Ok(here)
}
