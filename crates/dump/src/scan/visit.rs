//! The batches that a selection may want, over all segments, forwards or backwards: what `show`,
//! `stats` and `extract` have in common.

use std::ops::Range;
use std::path::Path;

use corelog_format::Batch;

use crate::failure::{Failure, Shown};
use crate::output::names::Names;
use crate::scan::coverage::{Coverage, listed_offsets};
use crate::scan::durable::{self, Durable};
use crate::scan::journal::backlog::Backlog;
use crate::scan::journal::merge::Merge;
use crate::scan::reverse::Reversed;
use crate::scan::seek::Index;
use crate::scan::select::Selection;
use crate::scan::walk::{Event, Flow, Known, Start, walk_from};
use crate::session::Session;
use crate::source::Source;
use crate::source::discover::{self, Partition, Segment};
use crate::source::export;

/// In which order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Order {
    /// From the first to the last.
    Forwards,
    /// From the last to the first.
    Backwards,
}

/// Where a batch stands.
#[derive(Debug, Clone, Copy)]
pub(crate) struct At<'a> {
    /// Its segment or journal.
    pub(crate) path: &'a Path,
    /// File position of its first byte.
    pub(crate) position: u64,
    /// In a journal, the incarnation of its partition.
    pub(crate) journal: Option<u64>,
    /// Its stream and topic, if they are known.
    pub(crate) names: Option<&'a Names>,
}

impl<'a> At<'a> {
    pub(crate) fn in_segment(segment: &'a Segment, position: u64) -> At<'a> {
        At { path: &segment.path, position, journal: None, names: None }
    }
}

/// What is called with each batch.
pub(crate) type OnBatch<'f> =
    dyn FnMut(&mut Session, At<'_>, Batch<'_>) -> Result<Flow, Failure> + 'f;

/// Calls `on` with every batch that verifies and may hold what is selected. Damage, missing
/// offsets and unreadable files are reported. `order` applies within a partition. Memory does not grow
/// with the segments. A partition in a data directory includes its backlog.
pub(crate) fn each_batch(
    session: &mut Session,
    partitions: &[Partition],
    selection: &Selection,
    order: Order,
    on: &mut OnBatch<'_>,
) -> Result<(), Failure> {
    for partition in partitions {
        let selection = &selection.of_partition(&partition.dir);
        let names = partition.names.as_deref();
        let on: &mut OnBatch<'_> = &mut |session, at, batch| on(session, At { names, ..at }, batch);
        let backlog = Backlog::checked(session, partition, &selection.offsets)?;
        // The segment that the backlog continues may have been created since the listing.
        let relisted = backlog.is_live.then(|| discover::relisted(&partition.dir)).flatten();
        let (now, expected) = (relisted.as_ref().unwrap_or(partition), listed_offsets(partition));
        if in_partition(session, now, backlog, expected, selection, order, on)? == Flow::Stop {
            break;
        }
    }
    Ok(())
}

/// Visits the segments and the backlog of one partition. `expected` is passed to [`Coverage::expect`].
pub(super) fn in_partition(
    session: &mut Session,
    partition: &Partition,
    backlog: Backlog,
    expected: Option<Range<u64>>,
    selection: &Selection,
    order: Order,
    on: &mut OnBatch<'_>,
) -> Result<Flow, Failure> {
    let coverage = &mut Coverage::new(partition, &backlog, selection, order);
    if let Some(offsets) = expected.or_else(|| listed_offsets(partition)) {
        coverage.expect(offsets);
    }
    let mut merge = Merge::new(partition, backlog, selection, order);
    let durable = durable::load(session, &partition.dir)?;
    let mut segments = wanted(partition, selection);
    if order == Order::Backwards {
        segments.reverse();
    }
    for segment in segments {
        let mut visit =
            Visit { session, partition, segment, durable: &durable, selection, coverage };
        let visited = visit.segment(order, &mut |session, at, batch| {
            let flow = merge.before(session, Some(batch.header().base_offset), on)?;
            if flow == Flow::Continue { on(session, at, batch) } else { Ok(flow) }
        });
        match visited {
            Ok(Flow::Stop) => return Ok(Flow::Stop),
            Ok(Flow::Continue) => {}
            // The coverage names the offsets of a deleted segment.
            Err(failure) if partition.whole && segment.vanished(&failure) => {
                if partition.segments.last() == Some(segment) {
                    coverage.last_segment_deleted(session)?;
                }
            }
            // An unreadable segment does not end the visit, but a failure of the output does.
            Err(failure) if segment.is_of(&failure) => session.fail_of(segment, failure)?,
            Err(failure) => return Err(failure),
        }
    }
    coverage.finish(session)?;
    merge.before(session, None, on)
}

/// The segments that can hold selected offsets, by what their names say.
pub(crate) fn wanted<'a>(partition: &'a Partition, selection: &Selection) -> Vec<&'a Segment> {
    let segments = &partition.segments;
    let next_begins = |at: usize| segments.get(at + 1).and_then(|next| next.named_offset);
    let wanted = segments.iter().enumerate().filter(|(at, segment)| {
        let Some(begins) = segment.named_offset else { return true };
        begins < selection.offsets.end
            && next_begins(*at).is_none_or(|next| next > selection.offsets.start)
    });
    wanted.map(|(_, segment)| segment).collect()
}

/// One segment.
struct Visit<'a> {
    session: &'a mut Session,
    partition: &'a Partition,
    segment: &'a Segment,
    durable: &'a Durable,
    selection: &'a Selection,
    coverage: &'a mut Coverage,
}

/// How far a segment was shown: where to go on in one that was cut meanwhile.
struct Way {
    /// Behind the last batch, forwards.
    behind: Option<Start>,
    /// Only what is before this offset is wanted still, backwards.
    before: u64,
    /// The last damage that was said, forwards.
    damage: Option<u64>,
}

impl Visit<'_> {
    fn segment(&mut self, order: Order, on: &mut OnBatch<'_>) -> Result<Flow, Failure> {
        let (segment, access) = (self.segment, self.session.access);
        let mut source = segment.open(access)?;
        let mut way = Way { behind: None, before: self.selection.offsets.end, damage: None };
        let flow = source.again_if_cut(|source| {
            let flow = self.look(source, order, &mut way, on)?;
            // Damage was damage, and the end the end, only if the file is still as long.
            if flow == Flow::Continue {
                source.intact()?;
            }
            Ok(flow)
        })?;
        // Under a mapping zeros may have been shown for what was cut.
        source.refresh()?;
        Ok(flow)
    }

    fn look(
        &mut self,
        source: &mut Source,
        order: Order,
        way: &mut Way,
        on: &mut OnBatch<'_>,
    ) -> Result<Flow, Failure> {
        let Visit { partition, segment, durable, selection, .. } = *self;
        let known = durable::known(partition, segment, durable);
        let times_rise = durable.times_rise_in(segment);
        let narrow = selection.offsets.start > 0 || times_rise && selection.times.start > 0;
        let mut index = match narrow || order == Order::Backwards {
            true => Index::open(&segment.path, segment.links, self.session.access),
            false => None,
        };
        let start = match &mut index {
            _ if way.behind.is_some() => way.behind,
            Some(index) if narrow => index.before(source, known, selection, times_rise)?,
            _ => None,
        };
        if way.behind.is_none()
            && let Some(offset) = start.and_then(|it| it.next_offset)
        {
            self.coverage.skip_before(offset);
        }
        let start = start.unwrap_or(Start::first(known));
        match order {
            Order::Forwards => self.forwards(source, known, start, way, on),
            Order::Backwards => self.backwards(source, known, start, index, way, on),
        }
    }

    fn forwards(
        &mut self,
        source: &mut Source,
        known: Known,
        start: Start,
        way: &mut Way,
        on: &mut OnBatch<'_>,
    ) -> Result<Flow, Failure> {
        let Visit { session, segment, selection, durable, coverage, .. } = self;
        let times_rise = durable.times_rise_in(segment);
        let mut flow = Flow::Continue;
        walk_from(source, known, start, &mut |event| {
            let (position, batch) = match event {
                Event::Batch { at, batch, .. } => (at, batch),
                Event::Damage { at, .. } => {
                    if way.damage != Some(at) {
                        damage(session, segment, &event)?;
                    }
                    way.damage = Some(at);
                    return Ok(Flow::Continue);
                }
            };
            let header = *batch.header();
            coverage.batch(session, &header)?;
            if selection.may_be_in(&header) {
                flow = on(session, At::in_segment(segment, position), batch)?;
            }
            way.behind = Some(Start::behind(position, &header));
            let is_last = !segment.is_export && selection.ends_with(&header, times_rise);
            Ok(if is_last { Flow::Stop } else { flow })
        })?;
        Ok(flow)
    }

    fn backwards(
        &mut self,
        source: &mut Source,
        known: Known,
        first: Start,
        index: Option<Index>,
        way: &mut Way,
        on: &mut OnBatch<'_>,
    ) -> Result<Flow, Failure> {
        let Visit { session, segment, selection, coverage, .. } = self;
        // Both callbacks speak to the session, one at a time.
        let session = std::cell::RefCell::new(&mut **session);
        let mut reversed = Reversed {
            known,
            first,
            end_offset: way.before,
            on_damage: &mut |event| damage(&mut session.borrow_mut(), segment, &event),
            on_batch: &mut |position, batch| {
                let header = *batch.header();
                coverage.batch(&mut session.borrow_mut(), &header)?;
                let flow = match selection.may_be_in(&header) {
                    true => {
                        on(&mut session.borrow_mut(), At::in_segment(segment, position), batch)?
                    }
                    false => Flow::Continue,
                };
                way.before = header.base_offset;
                Ok(flow)
            },
        };
        reversed.walk(source, index)
    }
}

/// Says where a segment is damaged.
pub(crate) fn damage(
    session: &mut Session,
    segment: &Segment,
    event: &Event<'_>,
) -> Result<(), Failure> {
    let Event::Damage { at, why, .. } = event else { return Ok(()) };
    session.damage();
    let path = Shown(&segment.path);
    session.say(format_args!("{path}: damage at {at}: {why}"))?;
    export::hint(segment, *at, why.field).map_or(Ok(()), |hint| session.say(hint))
}
