//! `diff`: two logs compared byte by byte, and the first difference by its name.

pub(crate) mod args;
mod tree;
mod unread;

use std::io::Write;
use std::path::{Path, PathBuf};

use corelog_format::{BATCH_HEADER_LEN, Batch, BatchHeader, first_nonzero};
use serde_json::{Value, json};

use self::args::DiffArgs;
use self::unread::{Evicted, compare_gaps};
use crate::commands::job::announced;
use crate::commands::topic_args::TopicArgs;
use crate::failure::{Failure, Shown};
use crate::output::annotate::{self, Part, Piece};
use crate::output::json::{self, Hex};
use crate::output::style::Colour;
use crate::scan::coverage::Coverage;
use crate::scan::durable;
use crate::scan::headers::each_header;
use crate::scan::journal::backlog::Backlog;
use crate::scan::seek::Index;
use crate::scan::select::Selection;
use crate::scan::tiered::local_manifest;
use crate::scan::visit::Order;
use crate::scan::walk::{Event, Flow, Known, Start, walk_from};
use crate::session::Session;
use crate::source::Source;
use crate::source::discover::{Accept, Partition, Segment};

/// The version of the document.
const SCHEMA: u64 = 1;

/// Bytes compared at a time.
const WINDOW: u64 = 1 << 20;

/// Bytes shown of each side from the first difference on.
const SHOWN_BYTES: usize = 16;

/// The number of identical bytes, and what follows them on each side if the logs differ.
type Compared = (u64, Option<(Side, Side)>);

/// Compares; a difference makes the exit code 1.
pub(crate) fn run(session: &mut Session, args: &DiffArgs) -> Result<(), Failure> {
    let find = |path| TopicArgs::default().discover(std::slice::from_ref(path), Accept::Streams);
    let (a, b) = (announced(session, find(&args.a))?, announced(session, find(&args.b))?);
    if session.has_failed() && (a.is_empty() || b.is_empty()) {
        return Ok(());
    }
    session.gaps.get_or_insert_default();
    match (&a[..], &b[..], tree::pair([(&args.a, &a), (&args.b, &b)])) {
        ([a], [b], pairs) if pairs.as_ref().is_none_or(|it| it.len() > 1) => {
            two_logs(session, a, b, args)?
        }
        (.., Some(pairs)) => tree::run(session, &pairs, args)?,
        _ => {
            let why = "does not correspond to the other path; pass two directories of the same \
                       level or, to compare single logs, one on each side";
            return Err(Failure::not_ours(&args.b, why));
        }
    }
    if args.a.is_dir() && args.b.is_dir() {
        session
            .say("not compared: names, settings, users, consumer groups and consumer offsets")?;
    }
    Ok(())
}

fn two_logs(
    session: &mut Session,
    a: &Partition,
    b: &Partition,
    args: &DiffArgs,
) -> Result<(), Failure> {
    let compared = compare(session, a, b)?;
    let pair = [Some(a), Some(b)];
    if let Some((left, right)) = &compared.1 {
        // Retention, eviction and journals change which batches are in an engine's segments, so
        // segments that start or end at different offsets are compared by offset.
        let is_engines = [a, b].iter().all(|it| it.whole && local_manifest(&it.dir).is_some());
        let has_ended = left.place.is_none() || right.place.is_none();
        if args.shared || is_engines && (has_ended || !start_together(a, b)) {
            return tree::run(session, &[(Path::new(""), pair)].into(), args);
        }
        session.damage();
    }
    report_omissions(session, a)?;
    report_omissions(session, b)?;
    compare_gaps(session, pair);
    let not_compared = Evicted::of(pair);
    let is_equal = session.is_clean() && not_compared.is_empty();
    if args.json {
        let mut document = document(&compared);
        document["equal"] = json!(is_equal);
        if !not_compared.is_empty() {
            document["not_compared"] = json!(not_compared);
        }
        return Ok(json::line(&mut session.out, &document)?);
    }
    match &compared {
        (bytes, None) if is_equal => writeln!(session.out, "identical, {bytes} bytes")?,
        (bytes, None) if session.is_clean() => {
            writeln!(session.out, "all {bytes} compared bytes match")?
        }
        (bytes, None) => writeln!(session.out, "incomplete comparison; {bytes} bytes match")?,
        (bytes, Some((a, b))) => as_text(session, *bytes, a, b)?,
    }
    Ok(not_compared.iter().try_for_each(|it| writeln!(session.out, "{it}"))?)
}

/// The offset in the name of the partition's first segment.
fn first_base(partition: &Partition) -> Option<u64> {
    partition.segments.first()?.named_offset
}

/// Whether the segments start at the same offset, so that their bytes line up.
fn start_together(a: &Partition, b: &Partition) -> bool {
    first_base(a) == first_base(b)
}

/// Reports the offsets of a partition that are not in its segments.
fn report_omissions(session: &mut Session, partition: &Partition) -> Result<(), Failure> {
    if !partition.whole {
        return Ok(());
    }
    let backlog = Backlog::of(session, partition)?;
    backlog.tell_left_out(session, partition, "diff")?;
    let mut coverage =
        Coverage::new(partition, &backlog, &Selection::everything(), Order::Forwards);
    for segment in &partition.segments {
        let mut messages = 0;
        let walked = segment.open(session.access).and_then(|mut source| {
            each_header(&mut source, |_, header| messages += u64::from(header.message_count))
        });
        let is_counted = walked.is_ok_and(|it| it.broken.is_none());
        coverage.segment(session, segment, is_counted.then_some(messages))?;
    }
    coverage.finish(session)
}

fn compare(session: &mut Session, a: &Partition, b: &Partition) -> Result<Compared, Failure> {
    let (mut left, mut right) = (Log::new(a), Log::new(b));
    let same = loop {
        let (one, other) = match (left.bytes(session)?, right.bytes(session)?) {
            (Some(one), Some(other)) => (one, other),
            (None, None) => break true,
            _ => break false,
        };
        let len = one.len().min(other.len());
        let (one, other) = (&one[..len], &other[..len]);
        // Vector code finds that there is no difference, which is the usual case.
        let differs = match one == other {
            true => None,
            false => one.iter().zip(other).position(|(a, b)| a != b),
        };
        left.advance(differs.unwrap_or(len));
        right.advance(differs.unwrap_or(len));
        if differs.is_some() {
            break false;
        }
        // Behind damage nothing says where the log ends; holes on both sides need no reading.
        let holes = left.hole().min(right.hole());
        left.at += holes;
        right.at += holes;
    };
    if same {
        return Ok((left.compared, None));
    }
    Ok((left.compared, Some((left.named(session)?, right.named(session)?))))
}

/// What a partition's segments hold, one after the other, without zeros behind their last batches.
struct Log<'a> {
    partition: &'a Partition,
    segments: std::slice::Iter<'a, Segment>,
    open: Option<(&'a Segment, Source)>,
    at: u64,
    /// Where the batch ends that `at` is in, or stands at; far away behind a header that is none.
    batch_end: u64,
    /// Bytes that were the same.
    compared: u64,
}

impl<'a> Log<'a> {
    fn new(partition: &'a Partition) -> Log<'a> {
        let segments = partition.segments.iter();
        Log { partition, segments, open: None, at: 0, batch_end: 0, compared: 0 }
    }

    /// The next bytes, if any are left; never more than a batch.
    fn bytes(&mut self, session: &mut Session) -> Result<Option<&[u8]>, Failure> {
        while !self.is_in_batch()? {
            let Some(segment) = self.segments.next() else { return Ok(None) };
            let source = match segment.open(session.access) {
                // As if it had been listed a moment later.
                Err(failure) if self.compared == 0 && segment.vanished(&failure) => {
                    session.fail_of(segment, failure)?;
                    continue;
                }
                Err(failure) if segment.vanished(&failure) => {
                    let why = "deleted during the comparison; run the command again";
                    return Err(Failure::not_ours(&segment.path, why));
                }
                source => source?,
            };
            (self.open, self.at, self.batch_end) = (Some((segment, source)), 0, 0);
        }
        let Some((_, source)) = &mut self.open else { return Ok(None) };
        let (at, len) = (self.at, WINDOW.min(self.batch_end - self.at));
        source.again_if_cut(|source| source.window(at, len).map(|_| ()))?;
        let window = source.window(at, len)?;
        Ok(Some(&window[..window.len().min(len as usize)]))
    }

    /// Whether a batch, or damage, stands here; else the segment is at its end.
    fn is_in_batch(&mut self) -> Result<bool, Failure> {
        let Some((_, source)) = &mut self.open else { return Ok(false) };
        if self.at < self.batch_end {
            return Ok(self.at < source.len());
        }
        let at = self.at;
        let end = source.again_if_cut(|source| {
            let window = source.window(at, BATCH_HEADER_LEN as u64)?;
            let header = &window[..window.len().min(BATCH_HEADER_LEN)];
            let length = BatchHeader::parse(header).map(|header| header.batch_length);
            if first_nonzero(header).is_none() && source.zeros_to_end(at)? {
                return Ok(None);
            }
            Ok(Some(length.map_or(u64::MAX, |length| at + length)))
        })?;
        self.batch_end = end.unwrap_or(self.batch_end);
        Ok(end.is_some())
    }

    /// How much of nothing is here, behind damage.
    fn hole(&self) -> u64 {
        match &self.open {
            Some((_, source)) if self.batch_end == u64::MAX => source.next_data(self.at) - self.at,
            _ => 0,
        }
    }

    fn advance(&mut self, len: usize) {
        self.at += len as u64;
        self.compared += len as u64;
    }

    /// What stands here.
    fn named(&mut self, session: &mut Session) -> Result<Side, Failure> {
        let dir = self.partition.dir.clone();
        if self.bytes(session)?.is_none() {
            return Ok(Side { path: dir, place: None });
        }
        let (partition, at) = (self.partition, self.at);
        let Some((segment, source)) = &mut self.open else {
            return Ok(Side { path: dir, place: None });
        };
        let durable = durable::Durable::nothing();
        let known = durable::known(partition, segment, &durable);
        let index = Index::open(&segment.path, segment.links, session.access);
        let start = match index {
            Some(mut index) => index.at_most(source, known, at, u64::MAX)?,
            None => None,
        };
        let start = start.unwrap_or(Start::first(known));
        let place = source.again_if_cut(|source| place(source, known, start, at))?;
        Ok(Side { path: segment.path.clone(), place: Some(place) })
    }
}

/// The byte at `at`, and what it is part of.
fn place(source: &mut Source, known: Known, start: Start, at: u64) -> Result<Place, Failure> {
    let mut place = Place::nowhere(at);
    walk_from(source, known, start, &mut |event| {
        let Event::Batch { at: begins, batch, .. } = event else { return Ok(Flow::Continue) };
        if begins + batch.header().batch_length <= at {
            return Ok(Flow::Continue);
        }
        if begins <= at {
            place.inside(&batch, begins);
        }
        Ok(Flow::Stop)
    })?;
    let window = source.window(at, SHOWN_BYTES as u64)?;
    place.bytes = window[..window.len().min(SHOWN_BYTES)].to_vec();
    source.intact()?;
    Ok(place)
}

/// One side of a difference.
struct Side {
    path: PathBuf,
    /// Nothing where this side has ended.
    place: Option<Place>,
}

/// A byte and what it is part of.
struct Place {
    position: u64,
    /// Offset of the message, or of the first one of the batch in whose header it is.
    offset: Option<u64>,
    /// The field, where the byte is in a batch that verifies.
    field: Option<&'static str>,
    /// What the field says.
    value: String,
    /// Bytes from here on.
    bytes: Vec<u8>,
}

impl Place {
    fn nowhere(position: u64) -> Place {
        let (value, bytes) = ("not in a valid batch".to_string(), Vec::new());
        Place { position, offset: None, field: None, value, bytes }
    }

    /// The place is in this batch, which begins at `begins`.
    fn inside(&mut self, batch: &Batch<'_>, begins: u64) {
        let at = (self.position - begins) as usize;
        let holds = |piece: &Piece| piece.at <= at && at < piece.at + piece.len;
        let base = batch.header().base_offset;
        self.offset = Some(base);
        let mut delta = None;
        annotate::batch(batch.bytes(), &mut |piece| {
            if holds(&piece) {
                self.field = Some(piece.name);
                if let Part::Frame(index) = piece.part {
                    delta = Some(index);
                }
                self.value = piece.value;
            }
        });
        if let Some(index) = delta {
            let frame = batch.frames().nth(index as usize);
            self.offset = frame.map(|frame| base.saturating_add(u64::from(frame.offset_delta())));
        }
    }
}

fn as_text(session: &mut Session, compared: u64, a: &Side, b: &Side) -> Result<(), Failure> {
    let style = session.style;
    let named = [a, b].into_iter().filter_map(|side| side.place.as_ref());
    let what = named.clone().find_map(|place| place.field.zip(place.offset));
    let what = match what {
        Some((field, offset)) => format!("logs differ in {field} at offset {offset}"),
        None => "logs differ".to_string(),
    };
    let out = &mut session.out;
    writeln!(out, "{}, after {compared} identical bytes", style.paint(Colour::Bad, what))?;
    for (name, side) in [("A", a), ("B", b)] {
        let path = Shown(&side.path);
        match &side.place {
            None => writeln!(out, "  {name} {path}: end of log")?,
            Some(place) => {
                let hex: Vec<String> = place.bytes.iter().map(|b| format!("{b:02x}")).collect();
                let (position, hex) = (place.position, hex.join(" "));
                let field = place.field.map_or(String::new(), |field| format!("{field} "));
                writeln!(out, "  {name} {path} at {position}: {field}{}", place.value)?;
                writeln!(out, "    {hex}")?;
            }
        }
    }
    Ok(())
}

fn document((compared, sides): &Compared) -> Value {
    let sides = sides.as_ref();
    json!({
        "schema": SCHEMA,
        "equal": sides.is_none(),
        "bytes": compared,
        "a": sides.map(|(a, _)| side_json(a)),
        "b": sides.map(|(_, b)| side_json(b)),
    })
}

fn side_json(side: &Side) -> Value {
    let place = side.place.as_ref();
    json!({
        "path": side.path.to_string_lossy(),
        "ended": place.is_none(),
        "position": place.map(|place| place.position),
        "offset": place.and_then(|place| place.offset),
        "field": place.and_then(|place| place.field),
        "value": place.map_or("", |place| &place.value),
        "hex": Hex(place.map_or(&[], |place| &place.bytes)),
    })
}
