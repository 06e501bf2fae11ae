//! Prints annotated bytes as text or JSON, one field at a time.

use std::borrow::Cow;
use std::io::{self, Write};
use std::path::Path;

use corelog_format::FormatError;
use schemars::JsonSchema;
use serde::Serialize;

use super::args::HexArgs;
use crate::failure::{EscapedPath, Failure};
use crate::output::annotate::{AnnotatedSpan, EnclosingStructure, frame_len};
use crate::output::json::{Hex, ListWriter, SCHEMA_VERSION, SchemaVersion};
use crate::output::line_wrap;
use crate::output::style::Colour;
use crate::session::Session;

const ROW_BYTES: usize = 16;

/// The column at which values start, after the position, the bytes and the name of the field.
const VALUE_COLUMN: usize = 81;

/// The maximum number of bytes of one field that are printed without --all.
const SHOWN_FIELD_BYTES_MAX: usize = 256;

/// The frame that the user has selected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FrameSelection {
    /// The frame with this `offset_delta`.
    WithOffsetDelta(u64),
    /// The frame that holds this byte, counted from the start of the batch.
    ContainingByte(u64),
    /// No frame is selected.
    Nothing,
}

/// Prints the annotated fields of a batch, an index entry or a manifest.
pub(crate) struct HexPrinter<'s> {
    session: &'s mut Session,
    args: &'s HexArgs,
    selected_frame: Option<FrameSelection>,
    /// File position of the first byte.
    start_position: u64,
    /// An error that the scan found and that the bytes alone may not show, such as a base offset
    /// that does not continue the log.
    scan_error: Option<FormatError>,
    frame: Option<CurrentFrame>,
    hidden_frames: Option<HiddenFrames>,
    current_structure: Option<EnclosingStructure>,
    json_list: ListWriter,
    write_result: io::Result<()>,
}

/// The frame whose fields are currently being passed to the printer.
struct CurrentFrame {
    index_in_batch: u32,
    /// The fields that were received before it was known whether the frame is shown.
    buffered_spans: Vec<AnnotatedSpan>,
    is_shown: Option<bool>,
}

/// A range of consecutive frames that are not shown.
struct HiddenFrames {
    first_index: u32,
    last_index: u32,
    total_bytes: usize,
}

impl<'s> HexPrinter<'s> {
    /// Begins the output for the bytes that start at file position `base` in `path`.
    /// `selected_frame` selects a frame of a batch, and is `None` for an index entry or a manifest.
    pub(crate) fn new(
        session: &'s mut Session,
        path: &Path,
        base: u64,
        selected_frame: Option<FrameSelection>,
        args: &'s HexArgs,
        scan_error: Option<FormatError>,
    ) -> Result<HexPrinter<'s>, Failure> {
        let out = &mut session.out;
        let mut json_list = ListWriter::default();
        if args.json {
            let head =
                HexHead { schema: SCHEMA_VERSION, path: path.to_string_lossy(), position: base };
            json_list = ListWriter::begin_after(out, &head, "fields")?;
        } else {
            let what = if selected_frame.is_some() { "batch" } else { "record" };
            let title = format!("{what} at {base} of {}", EscapedPath(path));
            writeln!(out, "{}", session.style.paint(Colour::Title, title))?;
        }
        Ok(HexPrinter {
            session,
            args,
            selected_frame,
            start_position: base,
            scan_error,
            frame: None,
            hidden_frames: None,
            current_structure: None,
            json_list,
            write_result: Ok(()),
        })
    }

    /// Prints, buffers or hides the next annotated span of `bytes`.
    pub(crate) fn add_span(&mut self, bytes: &[u8], mut span: AnnotatedSpan) {
        if self.write_result.is_err() {
            return;
        }
        let at = self.start_position + span.start_position as u64;
        if let Some(why) =
            self.scan_error.filter(|why| at <= why.at && why.at < at + span.len as u64)
        {
            span.error.get_or_insert_with(|| why.to_string());
        }
        self.write_result = match span.structure {
            EnclosingStructure::Frame(index) => self.add_frame_span(bytes, index, span),
            _ => {
                self.frame = None;
                self.print_hidden_frames_summary().and_then(|()| self.print(bytes, &span))
            }
        };
    }

    pub(crate) fn finish(mut self) -> Result<(), Failure> {
        self.write_result?;
        self.write_result = Ok(());
        self.print_hidden_frames_summary()?;
        Ok(self.json_list.end(&mut self.session.out)?)
    }

    fn add_frame_span(&mut self, bytes: &[u8], index: u32, span: AnnotatedSpan) -> io::Result<()> {
        let mut frame = match self.frame.take() {
            Some(frame) if frame.index_in_batch == index => frame,
            _ => CurrentFrame {
                index_in_batch: index,
                buffered_spans: Vec::new(),
                is_shown: self.args.all.then_some(true),
            },
        };
        if frame.is_shown != Some(true) {
            let decided = self.should_show_frame(bytes, &frame, &span);
            frame.is_shown = decided.or(frame.is_shown);
        }
        match frame.is_shown {
            None => frame.buffered_spans.push(span),
            Some(true) => {
                self.print_hidden_frames_summary()?;
                for earlier in frame.buffered_spans.drain(..) {
                    self.print(bytes, &earlier)?;
                }
                self.print(bytes, &span)?;
            }
            Some(false) => {
                let len =
                    span.len + frame.buffered_spans.drain(..).map(|piece| piece.len).sum::<usize>();
                let first = HiddenFrames { first_index: index, last_index: index, total_bytes: 0 };
                let hidden = self.hidden_frames.get_or_insert(first);
                hidden.last_index = index;
                hidden.total_bytes += len;
            }
        }
        self.frame = Some(frame);
        Ok(())
    }

    /// Decides whether the frame is shown, which is known once its `offset_delta` field arrives. An
    /// invalid field in a hidden frame causes that field and the rest of the frame to be shown.
    /// Returns `None` if this field decides nothing.
    fn should_show_frame(
        &self,
        bytes: &[u8],
        frame: &CurrentFrame,
        span: &AnnotatedSpan,
    ) -> Option<bool> {
        if span.error.is_some() {
            return Some(true);
        }
        if frame.is_shown.is_some() || span.name != "offset_delta" {
            return None;
        }
        let frame_start =
            frame.buffered_spans.first().map_or(span.start_position, |first| first.start_position);
        Some(match self.selected_frame {
            Some(FrameSelection::WithOffsetDelta(delta)) => span.value == delta.to_string(),
            Some(FrameSelection::ContainingByte(byte)) => {
                let end = frame_len(&bytes[frame_start..]).map(|len| frame_start + len);
                frame_start as u64 <= byte && end.is_some_and(|end| byte < end as u64)
            }
            Some(FrameSelection::Nothing) | None => false,
        })
    }

    /// Prints a summary line for the preceding hidden frames, if there are any.
    fn print_hidden_frames_summary(&mut self) -> io::Result<()> {
        let Some(HiddenFrames { first_index: first, last_index: last, total_bytes: bytes }) =
            self.hidden_frames.take()
        else {
            return Ok(());
        };
        if self.args.json {
            return Ok(());
        }
        let frames = match first == last {
            true => format!("frame {first}"),
            false => format!("frames {first} to {last}"),
        };
        let line = format!("{frames}: {bytes} bytes, valid (use --all to show)");
        writeln!(self.session.out, "{}", self.session.style.paint(Colour::Dim, line))
    }

    fn print(&mut self, bytes: &[u8], span: &AnnotatedSpan) -> io::Result<()> {
        let all = &bytes[span.start_position..span.start_position + span.len];
        let max = if self.args.all { usize::MAX } else { SHOWN_FIELD_BYTES_MAX };
        let shown_bytes = &all[..all.len().min(max)];
        if self.args.json {
            return self.print_json(span, shown_bytes);
        }
        self.print_heading(bytes, span)?;
        let style = self.session.style;
        let colour = if span.error.is_some() { Colour::Error } else { span.colour };
        let is_text = span.name == "payload" || span.structure == EnclosingStructure::Unparsed;
        let zeros = span.value == "zero" && all.len() > ROW_BYTES;
        let rows: Vec<&[u8]> =
            if zeros { vec![&[]] } else { shown_bytes.chunks(ROW_BYTES).collect() };
        let out = &mut self.session.out;
        let mut value =
            line_wrap::wrap_lines(&span.value, line_wrap::LINE_WIDTH_MAX - VALUE_COLUMN);
        for (row, number) in rows.into_iter().zip(0..) {
            let at = self.start_position + (span.start_position + number * ROW_BYTES) as u64;
            let digits = if zeros { format!("00 x {}", all.len()) } else { hex_row(row) };
            write!(out, "{at:>10}  {}", style.paint(colour, format!("{digits:<47}")))?;
            if number == 0 {
                let name = style.paint(Colour::FieldName, format!("{:<19}", span.name));
                write!(out, "  {name} {}", value.next().unwrap_or_default())?;
            } else if is_text {
                write!(out, "  {:<19}", "")?;
            } else if let Some(line) = value.next() {
                write!(out, "  {:<19} {line}", "")?;
            }
            if is_text {
                write!(out, " {}", style.paint(colour, ascii_row(row)))?;
            }
            out.write_all(b"\n")?;
        }
        value.try_for_each(|line| writeln!(out, "{:VALUE_COLUMN$}{line}", ""))?;
        if shown_bytes.len() < all.len() && !zeros {
            writeln!(
                out,
                "{:>10}  {} more bytes (use --all to show)",
                "",
                all.len() - shown_bytes.len()
            )?;
        }
        if let Some(why) = &span.error {
            let mark = "^^ ".repeat(all.len().min(ROW_BYTES));
            let line = format!("{}  invalid: {why}", mark.trim_end());
            writeln!(out, "{:>10}  {}", "", style.paint(Colour::Error, line))?;
        }
        Ok(())
    }

    /// Prints a heading if `span` is the first of its header, frame or unparsed range.
    fn print_heading(&mut self, bytes: &[u8], span: &AnnotatedSpan) -> io::Result<()> {
        if self.current_structure == Some(span.structure) {
            return Ok(());
        }
        self.current_structure = Some(span.structure);
        let title = match span.structure {
            EnclosingStructure::Frame(index) => {
                let len = frame_len(&bytes[span.start_position..]);
                let bytes = len.map_or(String::new(), |len| format!(", {len} bytes"));
                format!("frame {index}{bytes}")
            }
            EnclosingStructure::BatchHeader => "header".to_string(),
            EnclosingStructure::FixedSizeRecord(_) => return Ok(()),
            EnclosingStructure::Unparsed => "unparsed bytes".to_string(),
        };
        writeln!(self.session.out, "{}", self.session.style.paint(Colour::Title, title))
    }

    fn print_json(&mut self, span: &AnnotatedSpan, shown_bytes: &[u8]) -> io::Result<()> {
        let (part, frame) = match span.structure {
            EnclosingStructure::BatchHeader => ("batch", None),
            EnclosingStructure::Frame(index) => ("frame", Some(u64::from(index))),
            EnclosingStructure::FixedSizeRecord(_) => ("record", None),
            EnclosingStructure::Unparsed => ("rest", None),
        };
        let field = FieldJson {
            position: self.start_position + span.start_position as u64,
            size: span.len,
            part,
            frame,
            field: span.name,
            value: &span.value,
            hex: Hex(shown_bytes),
            wrong: span.error.as_deref(),
        };
        self.json_list.write_item(&mut self.session.out, &field)
    }
}

/// The members of the JSON output before `fields`.
#[derive(Serialize, JsonSchema)]
pub(crate) struct HexHead<'a> {
    schema: SchemaVersion,
    path: Cow<'a, str>,
    /// The file position of the batch or record.
    position: u64,
}

/// One element of the `fields` array in the JSON output.
#[derive(Serialize, JsonSchema)]
pub(crate) struct FieldJson<'a> {
    position: u64,
    size: usize,
    #[schemars(extend("enum" = ["batch", "frame", "record", "rest"]))]
    part: &'static str,
    frame: Option<u64>,
    field: &'static str,
    value: &'a str,
    hex: Hex<'a>,
    wrong: Option<&'a str>,
}

fn hex_row(row: &[u8]) -> String {
    Vec::from_iter(row.iter().map(|byte| format!("{byte:02x}"))).join(" ")
}

fn ascii_row(row: &[u8]) -> String {
    let shown = |byte: &u8| match byte {
        0x20..=0x7e => char::from(*byte),
        _ => '.',
    };
    format!("|{}|", row.iter().map(shown).collect::<String>())
}
