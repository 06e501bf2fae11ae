//! Formats batches and messages as lines of text or NDJSON, for `show`, `follow`, `extract` and
//! `journal`.

use std::borrow::Cow;
use std::io::{self, Write};

use clap::ValueEnum;
use corelog_format::{BatchHeader, Frame};
use regex::bytes::Regex;
use schemars::JsonSchema;
use serde::Serialize;

use crate::output::excerpt::Excerpt;
use crate::output::json::{self, Base64, DynWriter, Hex, SCHEMA_VERSION, SchemaVersion};
use crate::output::render::{self, BatchHeaderJson, MessageJson, UserHeadersDisplay};
use crate::output::style::{Colour, Style};
use crate::output::time::UtcTimestamp;
use crate::output::topic_names::TopicNames;
use crate::scan::visit::BatchLocation;

/// The format and the context of an output line.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct RowFormat<'a> {
    /// Whether a message's text line includes its partition id.
    pub(crate) show_partition: bool,
    /// Whether to print JSON objects instead of text.
    pub(crate) ndjson: bool,
    /// Whether the JSON objects are items of a list, so that no newline follows them.
    pub(crate) is_in_json_array: bool,
    /// How payloads are printed.
    pub(crate) payload_encoding: PayloadEncoding,
    /// A pattern whose first match in the payload is shown in a message's text line.
    pub(crate) excerpt_pattern: Option<&'a Regex>,
}

/// Present if the batch is in a journal, whose file the position then refers to.
#[derive(Serialize, JsonSchema)]
struct JournalRecordInfoJson {
    incarnation: u64,
}

impl JournalRecordInfoJson {
    fn of(at: BatchLocation<'_>) -> Option<JournalRecordInfoJson> {
        at.journal_record_incarnation.map(|incarnation| JournalRecordInfoJson { incarnation })
    }
}

/// Prefixes a text line with `journal` if its batch comes from a journal.
fn write_journal_label(out: DynWriter<'_>, at: BatchLocation<'_>, style: Style) -> io::Result<()> {
    at.journal_record_incarnation
        .map_or(Ok(()), |_| write!(out, "{} ", style.paint(Colour::Title, "journal")))
}

fn write_topic(out: DynWriter<'_>, at: BatchLocation<'_>, style: Style) -> io::Result<()> {
    let Some(names) = at.names else { return Ok(()) };
    write!(out, " {} {names}", style.paint(Colour::FieldName, "topic"))
}

impl RowFormat<'_> {
    fn write_json(self, out: &mut impl Write, row: &impl Serialize) -> io::Result<()> {
        if self.is_in_json_array { json::write(out, row) } else { json::write_line(out, row) }
    }
}

/// How payloads are printed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, ValueEnum, Serialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub(crate) enum PayloadEncoding {
    /// UTF-8, with invalid bytes replaced by U+FFFD and control characters escaped.
    Text,
    /// Two hex digits per byte.
    Hex,
    /// RFC 4648, with padding.
    Base64,
    /// Only the payload length.
    #[default]
    #[serde(skip)]
    None,
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct BatchRow<'a> {
    schema: SchemaVersion,
    path: Cow<'a, str>,
    position: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    journal: Option<JournalRecordInfoJson>,
    #[serde(flatten)]
    names: Option<&'a TopicNames>,
    #[serde(flatten)]
    header: BatchHeaderJson,
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct MessageRow<'a> {
    schema: SchemaVersion,
    partition_id: u64,
    batch_position: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    journal: Option<JournalRecordInfoJson>,
    #[serde(flatten)]
    names: Option<&'a TopicNames>,
    base_timestamp: u64,
    #[serde(flatten)]
    message: MessageJson<'a>,
    #[serde(skip_serializing_if = "Option::is_none")]
    payload_encoding: Option<PayloadEncoding>,
    #[serde(skip_serializing_if = "Option::is_none")]
    payload: Option<EncodedPayload<'a>>,
    /// The exact stored bytes, present if `payload` is text in which invalid UTF-8 was replaced.
    #[serde(skip_serializing_if = "Option::is_none")]
    payload_base64: Option<Base64<'a>>,
}

/// Whether the row of a message needs a warning. Pass it to `Session::warn_if_payload_is_not_utf8`.
#[must_use]
pub(crate) enum PayloadUtf8Status {
    NoWarningNeeded,
    /// The row is JSON, and invalid UTF-8 in its `payload` was replaced.
    InvalidUtf8Replaced {
        offset: u64,
    },
}

#[derive(Serialize, JsonSchema)]
#[serde(untagged)]
enum EncodedPayload<'a> {
    Text(Cow<'a, str>),
    Hex(Hex<'a>),
    Base64(Base64<'a>),
}

fn encode(payload: &[u8], encoding: PayloadEncoding) -> Option<EncodedPayload<'_>> {
    match encoding {
        PayloadEncoding::Text => Some(EncodedPayload::Text(String::from_utf8_lossy(payload))),
        PayloadEncoding::Hex => Some(EncodedPayload::Hex(Hex(payload))),
        PayloadEncoding::Base64 => Some(EncodedPayload::Base64(Base64(payload))),
        PayloadEncoding::None => None,
    }
}

/// Prints the line for one batch.
pub(crate) fn write_batch_row(
    out: &mut impl Write,
    at: BatchLocation<'_>,
    header: &BatchHeader,
    row_format: RowFormat<'_>,
    style: Style,
) -> io::Result<()> {
    if row_format.ndjson {
        let row = BatchRow {
            schema: SCHEMA_VERSION,
            path: at.path.to_string_lossy(),
            position: at.position,
            journal: JournalRecordInfoJson::of(at),
            names: at.names,
            header: header.into(),
        };
        return row_format.write_json(out, &row);
    }
    write_journal_label(out, at, style)?;
    let name = |name| style.paint(Colour::FieldName, name);
    write!(
        out,
        "@{} {} {}..{} {} {} {} {} {} {} {} {}",
        at.position,
        name("offsets"),
        header.base_offset,
        header.base_offset.saturating_add(u64::from(header.message_count)),
        name("time"),
        style.paint(Colour::ServerAssigned, UtcTimestamp(header.base_timestamp)),
        name("messages"),
        header.message_count,
        name("bytes"),
        style.paint(Colour::Size, header.batch_length),
        name("partition"),
        header.partition_id,
    )?;
    if !style.omits_detail_columns {
        write_origin_time(out, header.origin_timestamp, style)?;
        let sum = format_args!("{:#018x}", header.batch_checksum);
        write!(out, " {} {}", name("sum"), style.paint(Colour::Checksum, sum))?;
    }
    write_topic(out, at, style)?;
    out.write_all(b"\n")
}

/// Prints the line for one message. `at` is the location of its batch.
pub(crate) fn write_message_row(
    out: &mut impl Write,
    at: BatchLocation<'_>,
    header: &BatchHeader,
    frame: &Frame<'_>,
    row_format: RowFormat<'_>,
    style: Style,
) -> io::Result<PayloadUtf8Status> {
    if row_format.ndjson {
        let payload = encode(frame.payload(), row_format.payload_encoding);
        let is_lossy = matches!(payload, Some(EncodedPayload::Text(Cow::Owned(_))));
        let row = MessageRow {
            schema: SCHEMA_VERSION,
            partition_id: header.partition_id,
            batch_position: at.position,
            journal: JournalRecordInfoJson::of(at),
            names: at.names,
            base_timestamp: header.base_timestamp,
            message: MessageJson::new(header, frame),
            payload_encoding: payload.is_some().then_some(row_format.payload_encoding),
            payload,
            payload_base64: is_lossy.then(|| Base64(frame.payload())),
        };
        row_format.write_json(out, &row)?;
        let offset = render::message_offset(header, frame);
        return Ok(if is_lossy {
            PayloadUtf8Status::InvalidUtf8Replaced { offset }
        } else {
            PayloadUtf8Status::NoWarningNeeded
        });
    }
    write_journal_label(out, at, style)?;
    let name = |name| style.paint(Colour::FieldName, name);
    write!(
        out,
        "{} {} {} {}",
        name("offset"),
        render::message_offset(header, frame),
        name("time"),
        style.paint(Colour::ServerAssigned, UtcTimestamp(header.base_timestamp)),
    )?;
    if !style.omits_detail_columns {
        write_origin_time(out, render::origin_timestamp(header, frame), style)?;
        write!(out, " {} {}", name("id"), frame.id())?;
    }
    write_topic(out, at, style)?;
    if row_format.show_partition {
        write!(out, " {} {}", name("partition"), header.partition_id)?;
    }
    write!(out, " {} {}", name("payload"), style.paint(Colour::Size, frame.payload().len()))?;
    if !frame.user_headers().is_empty() {
        write!(out, " {} {}", name("headers"), UserHeadersDisplay(frame.user_headers()))?;
    }
    let payload = frame.payload();
    if let Some(found) = row_format.excerpt_pattern.and_then(|pattern| pattern.find(payload)) {
        let excerpt = Excerpt { payload, matched: found.range(), style };
        write!(out, " {} {} {excerpt}", name("match at"), found.start())?;
    }
    write_text_payload(out, payload, row_format.payload_encoding, style)?;
    out.write_all(b"\n").map(|()| PayloadUtf8Status::NoWarningNeeded)
}

fn write_origin_time(out: DynWriter<'_>, origin: u64, style: Style) -> io::Result<()> {
    if origin == render::NO_ORIGIN_TIMESTAMP {
        return Ok(());
    }
    write!(out, " {} {}", style.paint(Colour::FieldName, "origin"), UtcTimestamp(origin))
}

fn write_text_payload(
    out: DynWriter<'_>,
    payload: &[u8],
    encoding: PayloadEncoding,
    style: Style,
) -> io::Result<()> {
    match encode(payload, encoding) {
        None => Ok(()),
        // Debug formatting escapes terminal control characters.
        Some(EncodedPayload::Text(text)) => {
            write!(out, " {}", style.paint(Colour::UserData, format_args!("{text:?}")))
        }
        Some(EncodedPayload::Hex(hex)) => write!(out, " {hex}"),
        Some(EncodedPayload::Base64(base64)) => write!(out, " {base64}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn base64_is_rfc_4648_with_padding() {
        let text = |bytes: &[u8]| {
            let mut out = Vec::new();
            write_text_payload(&mut out, bytes, PayloadEncoding::Base64, Style::default())
                .expect("written");
            String::from_utf8(out).expect("ASCII").split_off(1)
        };
        let expected = ["", "Zg==", "Zm8=", "Zm9v", "Zm9vYg==", "Zm9vYmE=", "Zm9vYmFy"];
        for (len, expected) in expected.iter().enumerate() {
            assert_eq!(text(&b"foobar"[..len]), *expected);
        }
        assert_eq!(text(&[0xFF; 193]), format!("{}/w==", "/".repeat(256)));
    }
}
