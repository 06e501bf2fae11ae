//! Compares the segments of two logs byte by byte, and names the field of the first difference.

use std::io::Write;
use std::path::PathBuf;

use corelog_format::{BATCH_HEADER_LEN, Batch, BatchHeader, first_nonzero};
use schemars::JsonSchema;
use serde::Serialize;

use crate::failure::{EscapedPath, Failure};
use crate::output::annotate::{self, AnnotatedSpan, EnclosingStructure};
use crate::output::json::{self, Hex};
use crate::output::style::Colour;
use crate::scan::durable_mark;
use crate::scan::seek::Index;
use crate::scan::walk::{BatchBoundary, Flow, SegmentExpectations, WalkEvent, walk_from};
use crate::session::Session;
use crate::source::Source;
use crate::source::discover::{Partition, Segment};

/// The number of bytes that are compared at a time.
const COMPARISON_WINDOW_BYTES: u64 = 1 << 20;

/// The number of bytes that are shown for each side, starting at the first difference.
const BYTES_SHOWN_AT_DIFFERENCE: usize = 16;

/// The number of identical bytes, and what follows them on each side if the logs differ.
pub(super) type CommonPrefixLenAndDifference =
    (u64, Option<(DifferenceLocation, DifferenceLocation)>);

/// Compares two logs byte by byte. Returns `None` if retention deletes a segment before it is read.
pub(super) fn compare(
    session: &Session,
    a: &Partition,
    b: &Partition,
) -> Result<Option<CommonPrefixLenAndDifference>, Failure> {
    match first_difference(session, a, b) {
        Err(failure)
            if a.segments.iter().chain(&b.segments).any(|it| it.has_vanished(&failure)) =>
        {
            Ok(None)
        }
        compared => compared.map(Some),
    }
}

/// Whether the segments start at the same offset, so that their bytes line up.
pub(super) fn have_same_first_offset(a: &Partition, b: &Partition) -> bool {
    let first_base = |it: &Partition| it.segments.first()?.offset_in_name;
    first_base(a) == first_base(b)
}

fn first_difference(
    session: &Session,
    a: &Partition,
    b: &Partition,
) -> Result<CommonPrefixLenAndDifference, Failure> {
    let mut left = LogReader::new(a);
    let mut right = LogReader::new(b);
    let same = loop {
        let (one, other) = match (left.next_bytes(session)?, right.next_bytes(session)?) {
            (Some(one), Some(other)) => (one, other),
            (None, None) => break true,
            _ => break false,
        };
        let len = one.len().min(other.len());
        let one = &one[..len];
        let other = &other[..len];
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
        // After damage the rest of the file is compared, which may be large and sparse. Skip the
        // range in which both files have a hole.
        let holes = left.sparse_hole_len().min(right.sparse_hole_len());
        left.position += holes;
        right.position += holes;
    };
    if same {
        return Ok((left.matched_bytes, None));
    }
    Ok((
        left.matched_bytes,
        Some((left.describe_position(session)?, right.describe_position(session)?)),
    ))
}

/// Reads a partition's segments as one byte stream, omitting the zeros after each segment's last
/// batch.
struct LogReader<'a> {
    partition: &'a Partition,
    segments: std::slice::Iter<'a, Segment>,
    current_segment: Option<(&'a Segment, Source)>,
    position: u64,
    /// The end of the batch that contains `position`, or `u64::MAX` after an invalid header.
    batch_end_position: u64,
    /// The number of bytes that have matched so far.
    matched_bytes: u64,
}

impl<'a> LogReader<'a> {
    fn new(partition: &'a Partition) -> LogReader<'a> {
        let segments = partition.segments.iter();
        LogReader {
            partition,
            segments,
            current_segment: None,
            position: 0,
            batch_end_position: 0,
            matched_bytes: 0,
        }
    }

    /// Returns the next bytes, up to the end of the current batch, or `None` at the end of the log.
    fn next_bytes(&mut self, session: &Session) -> Result<Option<&[u8]>, Failure> {
        while !self.has_more_segment_data()? {
            let Some(segment) = self.segments.next() else { return Ok(None) };
            let source = segment.open(session.file_access)?;
            (self.current_segment, self.position, self.batch_end_position) =
                (Some((segment, source)), 0, 0);
        }
        let Some((_, source)) = &mut self.current_segment else { return Ok(None) };
        let at = self.position;
        let len = COMPARISON_WINDOW_BYTES.min(self.batch_end_position - self.position);
        source.retry_if_truncated(|source| source.read_window(at, len).map(|_| ()))?;
        let window = source.read_window(at, len)?;
        Ok(Some(&window[..window.len().min(len as usize)]))
    }

    /// Whether the current position is in a batch or in damaged bytes. False at the end of the
    /// segment.
    fn has_more_segment_data(&mut self) -> Result<bool, Failure> {
        let Some((_, source)) = &mut self.current_segment else { return Ok(false) };
        if self.position < self.batch_end_position {
            return Ok(self.position < source.len());
        }
        let at = self.position;
        let end = source.retry_if_truncated(|source| {
            let window = source.read_window(at, BATCH_HEADER_LEN as u64)?;
            let header = &window[..window.len().min(BATCH_HEADER_LEN)];
            let length = BatchHeader::parse(header).map(|header| header.batch_length);
            if first_nonzero(header).is_none() && source.is_zero_to_end(at)? {
                return Ok(None);
            }
            Ok(Some(length.map_or(u64::MAX, |length| at + length)))
        })?;
        self.batch_end_position = end.unwrap_or(self.batch_end_position);
        Ok(end.is_some())
    }

    /// Returns the length of the sparse-file hole at the current position. Returns 0 unless an
    /// invalid batch header was found in this segment, because holes are skipped only in damaged
    /// data.
    fn sparse_hole_len(&self) -> u64 {
        match &self.current_segment {
            Some((_, source)) if self.batch_end_position == u64::MAX => {
                source.position_after_file_hole(self.position) - self.position
            }
            _ => 0,
        }
    }

    fn advance(&mut self, len: usize) {
        self.position += len as u64;
        self.matched_bytes += len as u64;
    }

    /// Describes the byte at the current position.
    fn describe_position(&mut self, session: &Session) -> Result<DifferenceLocation, Failure> {
        let partition = self.partition;
        let has_ended = self.next_bytes(session)?.is_none();
        let Some((segment, source)) = self.current_segment.as_mut().filter(|_| !has_ended) else {
            return Ok(DifferenceLocation {
                path: partition.dir.clone(),
                ended: true,
                ..Default::default()
            });
        };
        let at = self.position;
        let durable = durable_mark::DurableState::unknown();
        let expectations = durable_mark::segment_expectations(partition, segment, &durable);
        let start = match Index::open(segment, session.file_access) {
            Some(mut index) => index.seek_at_or_before(source, expectations, at, u64::MAX)?,
            None => None,
        };
        let start = start.unwrap_or(BatchBoundary::segment_start(expectations));
        source.retry_if_truncated(|source| locate_byte(source, expectations, start, at))
    }
}

/// Finds the message and the field that the byte at `at` belongs to.
fn locate_byte(
    source: &mut Source,
    expectations: SegmentExpectations,
    start: BatchBoundary,
    at: u64,
) -> Result<DifferenceLocation, Failure> {
    let mut location = DifferenceLocation {
        path: source.path().to_owned(),
        position: Some(at),
        value: "not in a valid batch".to_owned(),
        ..Default::default()
    };
    walk_from(source, expectations, start, &mut |event| {
        let WalkEvent::Batch { position: batch_start, batch, .. } = event else {
            return Ok(Flow::Continue);
        };
        if batch_start + batch.header().batch_length <= at {
            return Ok(Flow::Continue);
        }
        if batch_start <= at {
            location.set_offset_and_field_from_batch(&batch, (at - batch_start) as usize);
        }
        Ok(Flow::Stop)
    })?;
    let window = source.read_window(at, BYTES_SHOWN_AT_DIFFERENCE as u64)?;
    location.hex = Hex(&window[..window.len().min(BYTES_SHOWN_AT_DIFFERENCE)]).to_string();
    source.check_not_truncated()?;
    Ok(location)
}

/// One side of a difference.
#[derive(Default, Serialize, JsonSchema)]
pub(super) struct DifferenceLocation {
    #[serde(serialize_with = "json::lossy_path")]
    path: PathBuf,
    /// Whether this side's log has ended.
    pub(super) ended: bool,
    position: Option<u64>,
    /// The offset of the message. For a byte in a batch header, the batch's base offset.
    offset: Option<u64>,
    /// The name of the field, if the byte is in a valid batch.
    field: Option<&'static str>,
    /// The field's value, as text.
    value: String,
    /// The bytes that start at `position`.
    hex: String,
}

impl DifferenceLocation {
    /// Fills in the offset, field and value from `batch`, whose byte `at` differs.
    fn set_offset_and_field_from_batch(&mut self, batch: &Batch<'_>, at: usize) {
        let holds =
            |span: &AnnotatedSpan| span.start_position <= at && at < span.start_position + span.len;
        let base = batch.header().base_offset;
        self.offset = Some(base);
        let mut delta = None;
        annotate::annotate_batch(batch.bytes(), &mut |span| {
            if holds(&span) {
                self.field = Some(span.name);
                if let EnclosingStructure::Frame(index) = span.structure {
                    delta = Some(index);
                }
                self.value = span.value;
            }
        });
        if let Some(index) = delta {
            let frame = batch.frames().nth(index as usize);
            self.offset = frame.map(|frame| base.saturating_add(u64::from(frame.offset_delta())));
        }
    }
}

pub(super) fn print_difference(
    session: &mut Session,
    compared: u64,
    a: &DifferenceLocation,
    b: &DifferenceLocation,
) -> Result<(), Failure> {
    let style = session.style;
    let what = match [a, b].iter().find_map(|side| side.field.zip(side.offset)) {
        Some((field, offset)) => format!("logs differ in {field} at offset {offset}"),
        None => "logs differ".to_string(),
    };
    let out = &mut session.out;
    writeln!(out, "{}, after {compared} identical bytes", style.paint(Colour::Error, what))?;
    for (name, side) in [("A", a), ("B", b)] {
        let path = EscapedPath(&side.path);
        let Some(position) = side.position else {
            writeln!(out, "  {name} {path}: end of log")?;
            continue;
        };
        let field = side.field.map_or(String::new(), |field| format!("{field} "));
        writeln!(out, "  {name} {path} at {position}: {field}{}", side.value)?;
        let pairs = Vec::from_iter((0..side.hex.len()).step_by(2).map(|at| &side.hex[at..at + 2]));
        writeln!(out, "    {}", pairs.join(" "))?;
    }
    Ok(())
}
