//! Splits the bytes of a batch, valid or damaged, into consecutive named spans. Every byte belongs
//! to exactly one span, and an invalid span carries its error. Names and positions come from the
//! field tables in corelog-format's `layout`.

use std::ops::Range;

use corelog_format::layout::{Field, batch_header, frame_header, producer_section, tagged_field};
use corelog_format::{BATCH_BYTES_MAX, HeaderKind, HeaderValue, checksum, first_nonzero};

use crate::output::render::HeaderValueDisplay;
use crate::output::style::Colour;
use crate::output::time::UtcTimestamp;

/// The length of the shortest batch: a header, and the frame of an empty message.
pub(crate) const BATCH_BYTES_MIN: usize = batch_header::LEN + frame_header::LEN;

/// The structure that an [`AnnotatedSpan`] belongs to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum EnclosingStructure {
    BatchHeader,
    /// The frame with this index.
    Frame(u32),
    /// The fixed-size record with this index, such as an index entry or a manifest slot.
    FixedSizeRecord(u64),
    /// Bytes that could not be parsed.
    Unparsed,
}

/// A named range of bytes, usually one field.
#[derive(Debug, Clone)]
pub(crate) struct AnnotatedSpan {
    /// The position of the first byte, relative to the start of the annotated bytes.
    pub(crate) start_position: usize,
    /// Number of bytes.
    pub(crate) len: usize,
    pub(crate) structure: EnclosingStructure,
    /// The name of the field.
    pub(crate) name: &'static str,
    /// The decoded value, as text.
    pub(crate) value: String,
    /// The colour for this kind of field.
    pub(crate) colour: Colour,
    /// The rule that the bytes violate, if any.
    pub(crate) error: Option<String>,
}

impl AnnotatedSpan {
    fn valid(
        range: Range<usize>,
        structure: EnclosingStructure,
        name: &'static str,
        (value, colour): (String, Colour),
    ) -> AnnotatedSpan {
        let Range { start: start_position, end } = range;
        let len = end - start_position;
        AnnotatedSpan { start_position, len, structure, name, value, colour, error: None }
    }
}

pub(crate) type SpanCallback<'f> = dyn FnMut(AnnotatedSpan) + 'f;

/// Annotates the batch at the start of `bytes`. All of `bytes` is covered, regardless of the length
/// in the header. Takes linear time, and a few bytes of memory per frame.
pub(crate) fn annotate_batch(bytes: &[u8], on: &mut SpanCallback<'_>) {
    let Some((header, body)) = bytes.split_at_checked(batch_header::LEN) else {
        on(unparsed_span(0, bytes.len(), "batch_header", "truncated header"));
        return;
    };
    let frames = FrameRanges::parse(header, body);
    for field in batch_header::FIELDS {
        let error = frames.header_field_error(header, body, &field);
        match error {
            Some(_) if field == batch_header::RESERVED => {
                annotate_reserved_header_bytes(header, on)
            }
            error => on(field_span(header, 0, &field, EnclosingStructure::BatchHeader, error)),
        }
    }
    for (index, range) in (0..).zip(&frames.ranges) {
        annotate_frame(&body[range.clone()], batch_header::LEN + range.start, index, on);
    }
    if frames.last_frame_end < body.len() {
        let why = match frames.has_all_declared_frames() {
            true => "bytes after the last frame",
            false => "not a valid frame",
        };
        on(unparsed_span(
            batch_header::LEN + frames.last_frame_end,
            body.len() - frames.last_frame_end,
            "rest",
            why,
        ));
    }
}

/// The byte ranges of the complete frames in a batch, relative to the end of its header.
struct FrameRanges {
    ranges: Vec<Range<usize>>,
    last_frame_end: usize,
    declared_message_count: u64,
}

impl FrameRanges {
    fn parse(header: &[u8], body: &[u8]) -> FrameRanges {
        let declared_count = read_number(header, &batch_header::MESSAGE_COUNT) as u64;
        let mut frames = FrameRanges {
            ranges: Vec::new(),
            last_frame_end: 0,
            declared_message_count: declared_count,
        };
        while (frames.ranges.len() as u64) < declared_count {
            let left = &body[frames.last_frame_end..];
            let Some(len) = frame_len(left).filter(|len| *len <= left.len()) else { break };
            frames.ranges.push(frames.last_frame_end..frames.last_frame_end + len);
            frames.last_frame_end += len;
        }
        frames
    }

    fn has_all_declared_frames(&self) -> bool {
        self.ranges.len() as u64 == self.declared_message_count
    }

    /// Returns the rule that a header field violates, if any.
    fn header_field_error(&self, header: &[u8], body: &[u8], field: &Field) -> Option<String> {
        let value = || read_number(header, field);
        match *field {
            batch_header::BATCH_LENGTH => {
                let minimum = BATCH_BYTES_MIN as u128;
                let available = (batch_header::LEN + body.len()) as u128;
                match value() {
                    v if v < minimum || v > u128::from(BATCH_BYTES_MAX) => {
                        Some(format!("outside the range {minimum}..={BATCH_BYTES_MAX}"))
                    }
                    v if v > available => Some(format!("only {available} bytes available")),
                    _ => None,
                }
            }
            batch_header::MESSAGE_COUNT => match self.ranges.len() {
                _ if self.declared_message_count == 0 => {
                    Some("a batch needs at least one message".to_string())
                }
                fit if !self.has_all_declared_frames() => Some(format!("found {fit} frames")),
                _ => None,
            },
            batch_header::BATCH_CHECKSUM
                if self.declared_message_count > 0 && self.has_all_declared_frames() =>
            {
                let computed = u128::from(self.compute_batch_checksum(header, body));
                (computed != value()).then(|| checksum_error(computed))
            }
            batch_header::RESERVED => reserved_bytes_error(&header[field.at..field.end()]),
            _ => None,
        }
    }

    /// Computes the batch checksum. All frames must be present.
    fn compute_batch_checksum(&self, header: &[u8], body: &[u8]) -> u64 {
        let count = batch_header::MESSAGE_COUNT;
        let mut covered = header[..batch_header::BATCH_LENGTH.end()].to_vec();
        covered.extend_from_slice(&header[count.at..count.end()]);
        for range in &self.ranges {
            covered.extend_from_slice(&body[range.start..][..frame_header::CHECKSUM.size]);
        }
        checksum::xxh3(&covered)
    }
}

/// Annotates reserved header bytes that are not all zero. Newer producers store additional fields
/// there (`producer_section`). If that section's flag is set, its fields are named, and the bytes
/// between them become separate spans.
fn annotate_reserved_header_bytes(header: &[u8], on: &mut SpanCallback<'_>) {
    let field = batch_header::RESERVED;
    let has_producer_section = read_number(header, &producer_section::FLAG) != 0;
    let named: &[Field] = if has_producer_section { &producer_section::FIELDS } else { &[] };
    let mut at = field.at;
    let gap = |from: usize, to: usize, on: &mut SpanCallback<'_>| {
        if from < to {
            let part = Field { at: from, size: to - from, ..field };
            let error = reserved_bytes_error(&header[from..to]);
            on(field_span(header, 0, &part, EnclosingStructure::BatchHeader, error));
        }
    };
    for known in named {
        gap(at, known.at, on);
        let error = "section from a newer producer; the engine rejects it".to_string();
        on(field_span(header, 0, known, EnclosingStructure::BatchHeader, Some(error)));
        at = known.end();
    }
    gap(at, field.end(), on);
}

/// Annotates one frame, which starts at byte `at` of the batch.
fn annotate_frame(bytes: &[u8], at: usize, index: u32, on: &mut SpanCallback<'_>) {
    let part = EnclosingStructure::Frame(index);
    for field in frame_header::FIELDS {
        let value = read_number(bytes, &field);
        let error = match field {
            frame_header::CHECKSUM => {
                let computed = u128::from(checksum::xxh3(&bytes[field.end()..]));
                (computed != value).then(|| checksum_error(computed))
            }
            frame_header::RESERVED => reserved_bytes_error(&bytes[field.at..field.end()]),
            _ => None,
        };
        on(field_span(bytes, at, &field, part, error));
    }
    let payload = read_number(bytes, &frame_header::PAYLOAD_LENGTH) as usize;
    let body = &bytes[frame_header::LEN..];
    let at = at + frame_header::LEN;
    if payload > 0 {
        let value = (format!("{payload} bytes"), Colour::UserData);
        on(AnnotatedSpan::valid(at..at + payload, part, "payload", value));
    }
    annotate_user_headers(&body[payload..], at + payload, part, on);
}

/// Returns the length of the frame at the start of `bytes`, according to its header.
pub(crate) fn frame_len(bytes: &[u8]) -> Option<usize> {
    let header = bytes.get(..frame_header::LEN)?;
    let payload = read_number(header, &frame_header::PAYLOAD_LENGTH) as usize;
    Some(
        frame_header::LEN
            + payload
            + read_number(header, &frame_header::USER_HEADERS_LENGTH) as usize,
    )
}

/// Annotates a block of user headers, which starts at byte `at` of the batch.
fn annotate_user_headers(
    block: &[u8],
    at: usize,
    part: EnclosingStructure,
    on: &mut SpanCallback<'_>,
) {
    const KEY_AND_VALUE_FIELD_NAMES: [[&str; 3]; 2] =
        [["key kind", "key length", "key"], ["value kind", "value length", "value"]];
    let mut from = 0;
    for [kind_name, length_name, data_name] in KEY_AND_VALUE_FIELD_NAMES.into_iter().cycle() {
        let left = &block[from..];
        if left.is_empty() {
            return;
        }
        let length = match left.len() {
            0..tagged_field::LEN => 0,
            _ => read_number(left, &tagged_field::LENGTH) as usize,
        };
        let end = tagged_field::LEN + length;
        if !(1..=255).contains(&length) || end > left.len() || left[0] == 0 {
            let why = "expected a non-zero kind, a length of 1 to 255, and that many bytes";
            on(AnnotatedSpan {
                structure: part,
                ..unparsed_span(at + from, left.len(), "user_headers", why)
            });
            return;
        }
        let kind = left[0];
        let data = &left[tagged_field::LEN..end];
        let kind_text = HeaderKind::from_code(kind).map_or("unknown", HeaderKind::name);
        let value = HeaderValueDisplay(&HeaderValue::from_parts(kind, data)).to_string();
        let span = |range: Range<usize>, name, value| {
            AnnotatedSpan::valid(at + from + range.start..at + from + range.end, part, name, value)
        };
        let [kind, len] = [tagged_field::KIND, tagged_field::LENGTH].map(|it| it.at..it.end());
        on(span(kind, kind_name, (kind_text.to_owned(), Colour::Dim)));
        on(span(len, length_name, (length.to_string(), Colour::Size)));
        on(span(tagged_field::LEN..end, data_name, (value, Colour::UserData)));
        from += end;
    }
}

/// Annotates consecutive records of `len` bytes each.
pub(crate) fn annotate_fixed_size_records(
    bytes: &[u8],
    fields: &[Field],
    len: usize,
    on: &mut SpanCallback<'_>,
) {
    for (record, index) in bytes.chunks(len).zip(0..) {
        let at = index as usize * len;
        if record.len() < len {
            on(unparsed_span(at, record.len(), "rest", "truncated record"));
            return;
        }
        for field in fields {
            on(field_span(record, at, field, EnclosingStructure::FixedSizeRecord(index), None));
        }
    }
}

/// Creates the span for a field of a fixed-size record that starts at byte `base`.
fn field_span(
    record: &[u8],
    base: usize,
    field: &Field,
    part: EnclosingStructure,
    error: Option<String>,
) -> AnnotatedSpan {
    let name = field.name;
    let value = match (name, field.kind) {
        (name, _) if name.ends_with("checksum") => {
            (format!("{:#018x}", read_number(record, field)), Colour::Checksum)
        }
        (_, "bytes") => {
            let zeros = record[field.at..field.end()].iter().all(|byte| *byte == 0);
            let value = if zeros { "zero".to_string() } else { format!("{} bytes", field.size) };
            (value, Colour::Dim)
        }
        (name, _) if name.ends_with("timestamp") || name == "ceiling_us" => {
            let value = read_number(record, field) as u64;
            (format!("{value} {}", UtcTimestamp(value)), Colour::ServerAssigned)
        }
        ("base_offset" | "partition_id", _) => {
            (read_number(record, field).to_string(), Colour::ServerAssigned)
        }
        ("reserved", _) => (read_number(record, field).to_string(), Colour::Dim),
        _ => (read_number(record, field).to_string(), Colour::Size),
    };
    AnnotatedSpan {
        error,
        ..AnnotatedSpan::valid(base + field.at..base + field.end(), part, name, value)
    }
}

fn unparsed_span(at: usize, len: usize, name: &'static str, why: &str) -> AnnotatedSpan {
    let value = (format!("{len} bytes"), Colour::Dim);
    let span = AnnotatedSpan::valid(at..at + len, EnclosingStructure::Unparsed, name, value);
    AnnotatedSpan { error: Some(why.to_owned()), ..span }
}

fn reserved_bytes_error(bytes: &[u8]) -> Option<String> {
    first_nonzero(bytes).map(|_| "reserved bytes must be zero".to_owned())
}

fn checksum_error(computed: u128) -> String {
    format!("computed checksum is {computed:#018x}")
}

/// Reads a field as a little-endian number. Returns zero if it is wider than 16 bytes.
fn read_number(record: &[u8], field: &Field) -> u128 {
    let bytes = &record[field.at..field.end()];
    if bytes.len() > 16 {
        return 0;
    }
    bytes.iter().rev().fold(0, |number, byte| number << 8 | u128::from(*byte))
}

#[cfg(test)]
mod tests {
    use super::*;
    use corelog_format::{BatchBuilder, Message};

    fn example_batch() -> Vec<u8> {
        let mut builder = BatchBuilder::new();
        let headers = [("k", HeaderValue::Uint8(7)), ("text", HeaderValue::String("x"))];
        builder.push(Message::new(b"four").headers(&headers)).expect("fits");
        builder.push(Message::new(b"").id(2)).expect("fits");
        builder.finish().expect("a batch")
    }

    /// Annotates `bytes`, and asserts that the spans cover every byte exactly once and in order.
    fn checked_spans(bytes: &[u8]) -> Vec<AnnotatedSpan> {
        let mut spans = Vec::new();
        annotate_batch(bytes, &mut |span| spans.push(span));
        let end = spans.iter().fold(0, |at, span| {
            assert_eq!(span.start_position, at, "{span:?}");
            at + span.len
        });
        assert_eq!(end, bytes.len());
        spans
    }

    #[test]
    fn annotating_a_valid_batch_marks_no_field_as_invalid() {
        let spans = checked_spans(&example_batch());
        assert!(spans.iter().all(|piece| piece.error.is_none()), "{spans:#?}");
        let value = |name: &str| {
            spans.iter().filter(|p| p.name == name).map(|p| p.value.clone()).collect::<Vec<_>>()
        };
        assert_eq!(value("key"), ["\"k\"", "\"text\""]);
        assert_eq!(value("value"), ["7", "\"x\""]);
        assert_eq!(value("value kind"), ["uint8", "string"]);
        assert_eq!(value("message_count"), ["2"]);
    }

    #[test]
    fn every_flipped_bit_and_every_truncation_is_marked_as_invalid() {
        let good = example_batch();
        for at in 0..good.len() {
            for bit in 0..8 {
                let mut bytes = good.clone();
                bytes[at] ^= 1 << bit;
                let error = checked_spans(&bytes).into_iter().any(|span| span.error.is_some());
                assert!(error, "byte {at}, bit {bit}");
            }
        }
        for len in 0..good.len() {
            assert!(
                checked_spans(&good[..len]).iter().any(|p| p.error.is_some()) || len == 0,
                "{len}"
            );
        }
    }

    #[test]
    fn reserved_header_bytes_are_shown_as_producer_fields_only_if_the_producer_flag_is_set() {
        let mut bytes = example_batch();
        bytes[52] = 1;
        bytes[56] = 9;
        let spans = checked_spans(&bytes);
        let id = spans.iter().find(|span| span.name == "producer_id").expect("named");
        assert!(id.value == "9" && id.error.is_some());
        bytes[52] = 0;
        assert!(checked_spans(&bytes).iter().all(|piece| piece.name != "producer_id"));
    }
}
