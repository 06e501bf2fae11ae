//! Compares the segments of two logs byte by byte, and names the field of the first difference.

use std::io::Write;
use std::path::PathBuf;

use corelog_format::{BATCH_HEADER_LEN, Batch, BatchHeader, first_nonzero};
use serde_json::{Value, json};

use crate::failure::{Failure, Shown};
use crate::output::annotate::{self, Part, Piece};
use crate::output::json::Hex;
use crate::output::style::Colour;
use crate::scan::durable;
use crate::scan::seek::Index;
use crate::scan::walk::{Event, Flow, Known, Start, walk_from};
use crate::session::Session;
use crate::source::Source;
use crate::source::discover::{Partition, Segment};

/// The version of the document.
const SCHEMA: u64 = 1;

/// Bytes compared at a time.
const WINDOW: u64 = 1 << 20;

/// Bytes shown of each side from the first difference on.
const SHOWN_BYTES: usize = 16;

/// The number of identical bytes, and what follows them on each side if the logs differ.
pub(super) type Compared = (u64, Option<(Side, Side)>);

/// Returns `None` if retention deletes a segment before it is read.
pub(super) fn compare(
    session: &Session,
    a: &Partition,
    b: &Partition,
) -> Result<Option<Compared>, Failure> {
    match first_difference(session, a, b) {
        Err(failure) if a.segments.iter().chain(&b.segments).any(|it| it.vanished(&failure)) => {
            Ok(None)
        }
        compared => compared.map(Some),
    }
}

/// Whether the segments start at the same offset, so that their bytes line up.
pub(super) fn start_together(a: &Partition, b: &Partition) -> bool {
    let first_base = |it: &Partition| it.segments.first()?.named_offset;
    first_base(a) == first_base(b)
}

fn first_difference(session: &Session, a: &Partition, b: &Partition) -> Result<Compared, Failure> {
    let (mut left, mut right) = (Log::new(a), Log::new(b));
    let same = loop {
        let (one, other) = match (left.bytes(session)?, right.bytes(session)?) {
            (Some(one), Some(other)) => (one, other),
            (None, None) => break true,
            _ => break false,
        };
        let len = one.len().min(other.len());
        let (one, other) = (&one[..len], &other[..len]);
        // Comparing slices is faster in the usual case, in which they are equal.
        let differs = match one == other {
            true => None,
            false => one.iter().zip(other).position(|(a, b)| a != b),
        };
        left.advance(differs.unwrap_or(len));
        right.advance(differs.unwrap_or(len));
        if differs.is_some() {
            break false;
        }
        // After damage the end of the log is unknown. Holes on both sides need not be read.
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
    fn bytes(&mut self, session: &Session) -> Result<Option<&[u8]>, Failure> {
        while !self.is_in_batch()? {
            let Some(segment) = self.segments.next() else { return Ok(None) };
            let source = segment.open(session.access)?;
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
    fn named(&mut self, session: &Session) -> Result<Side, Failure> {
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
pub(super) struct Side {
    path: PathBuf,
    /// Nothing where this side has ended.
    place: Option<Place>,
}

impl Side {
    pub(super) fn has_ended(&self) -> bool {
        self.place.is_none()
    }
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

pub(super) fn as_text(
    session: &mut Session,
    compared: u64,
    a: &Side,
    b: &Side,
) -> Result<(), Failure> {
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

pub(super) fn document((compared, sides): &Compared) -> Value {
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
