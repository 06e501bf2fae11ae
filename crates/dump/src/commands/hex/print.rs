//! Prints annotated bytes as text or JSON, one field at a time.

use std::fmt::Write as _;
use std::io::{self, Write};
use std::path::Path;

use corelog_format::FormatError;
use serde::Serialize;

use super::HexOptions;
use crate::failure::{EscapedPath, Failure};
use crate::output::annotate::{Part, Piece};
use crate::output::line_wrap;
use crate::output::json::{self, Hex};
use crate::output::style::Colour;
use crate::session::Session;

const SCHEMA: u64 = 1;

const ROW_BYTES: usize = 16;

/// The column at which values start, after the position, the bytes and the name of the field.
const VALUE_COLUMN: usize = 81;

/// The maximum number of bytes of one field that are printed without --all.
const PIECE_BYTES_MAX: usize = 256;

/// The frame that the user has selected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FrameSelection {
    /// The frame with this `offset_delta`.
    Delta(u64),
    /// The frame that holds this byte, counted from the start of the batch.
    Byte(u64),
    /// No frame is selected.
    Nothing,
}

/// Prints the annotated fields of a batch, an index entry or a manifest.
pub(crate) struct Printer<'s> {
    session: &'s mut Session,
    options: HexOptions,
    selected_frame: Option<FrameSelection>,
    /// File position of the first byte.
    base: u64,
    /// An error that the scan found and that the bytes alone may not show, such as a base offset
    /// that does not continue the log.
    scan_error: Option<FormatError>,
    frame: Option<CurrentFrame>,
    hidden_frames: Option<HiddenFrames>,
    current_part: Option<Part>,
    separator: &'static str,
    result: io::Result<()>,
}

/// The frame whose fields are currently being passed to the printer.
struct CurrentFrame {
    index: u32,
    /// The fields that were received before it was known whether the frame is shown.
    pending: Vec<Piece>,
    shown: Option<bool>,
}

/// A range of consecutive frames that are not shown.
struct HiddenFrames {
    first: u32,
    last: u32,
    bytes: usize,
}

impl<'s> Printer<'s> {
    /// Begins the output for the bytes that start at file position `base` in `path`.
    /// `selected_frame` selects a frame of a batch, and is `None` for an index entry or a manifest.
    pub(crate) fn new(
        session: &'s mut Session,
        path: &Path,
        base: u64,
        selected_frame: Option<FrameSelection>,
        options: HexOptions,
        scan_error: Option<FormatError>,
    ) -> Result<Printer<'s>, Failure> {
        let out = &mut session.out;
        if options.json {
            write!(out, "{{\"schema\":{SCHEMA},\"path\":")?;
            json::write(out, &path.to_string_lossy())?;
            write!(out, ",\"position\":{base},\"fields\":[")?;
        } else {
            let what = if selected_frame.is_some() { "batch" } else { "record" };
            let title = format!("{what} at {base} of {}", EscapedPath(path));
            writeln!(out, "{}", session.style.paint(Colour::Title, title))?;
        }
        let (frame, hidden_frames, current_part) = (None, None, None);
        let (separator, result) = ("\n", Ok(()));
        Ok(Printer {
            session,
            options,
            selected_frame,
            base,
            scan_error,
            frame,
            hidden_frames,
            current_part,
            separator,
            result,
        })
    }

    /// Prints, buffers or hides the next annotated span of `bytes`.
    pub(crate) fn add_piece(&mut self, bytes: &[u8], mut piece: Piece) {
        if self.result.is_err() {
            return;
        }
        let at = self.base + piece.at as u64;
        if let Some(why) =
            self.scan_error.filter(|why| at <= why.at && why.at < at + piece.len as u64)
        {
            piece.error.get_or_insert_with(|| why.to_string());
        }
        self.result = match piece.part {
            Part::Frame(index) => self.add_frame_piece(bytes, index, piece),
            _ => {
                self.frame = None;
                self.summarise_hidden().and_then(|()| self.print(bytes, &piece))
            }
        };
    }

    pub(crate) fn end(mut self) -> Result<(), Failure> {
        self.result?;
        self.result = Ok(());
        self.summarise_hidden()?;
        if self.options.json {
            writeln!(self.session.out, "\n]}}")?;
        }
        Ok(())
    }

    fn add_frame_piece(&mut self, bytes: &[u8], index: u32, piece: Piece) -> io::Result<()> {
        let mut frame = match self.frame.take() {
            Some(frame) if frame.index == index => frame,
            _ => {
                CurrentFrame { index, pending: Vec::new(), shown: self.options.all.then_some(true) }
            }
        };
        if frame.shown != Some(true) {
            let decided = self.is_shown(bytes, &frame, &piece);
            frame.shown = decided.or(frame.shown);
        }
        match frame.shown {
            None => frame.pending.push(piece),
            Some(true) => {
                self.summarise_hidden()?;
                for earlier in frame.pending.drain(..) {
                    self.print(bytes, &earlier)?;
                }
                self.print(bytes, &piece)?;
            }
            Some(false) => {
                let len = piece.len + frame.pending.drain(..).map(|piece| piece.len).sum::<usize>();
                let first = HiddenFrames { first: index, last: index, bytes: 0 };
                let hidden = self.hidden_frames.get_or_insert(first);
                hidden.last = index;
                hidden.bytes += len;
            }
        }
        self.frame = Some(frame);
        Ok(())
    }

    /// Decides whether the frame is shown, which is known once its `offset_delta` field arrives. An
    /// invalid field in a hidden frame causes that field and the rest of the frame to be shown.
    /// Returns `None` if this field decides nothing.
    fn is_shown(&self, bytes: &[u8], frame: &CurrentFrame, piece: &Piece) -> Option<bool> {
        if piece.error.is_some() {
            return Some(true);
        }
        if frame.shown.is_some() || piece.name != "offset_delta" {
            return None;
        }
        let frame_start = frame.pending.first().map_or(piece.at, |first| first.at);
        Some(match self.selected_frame {
            Some(FrameSelection::Delta(delta)) => piece.value == delta.to_string(),
            Some(FrameSelection::Byte(byte)) => {
                let end = crate::output::annotate::frame_len(&bytes[frame_start..])
                    .map(|len| frame_start + len);
                frame_start as u64 <= byte && end.is_some_and(|end| byte < end as u64)
            }
            Some(FrameSelection::Nothing) | None => false,
        })
    }

    /// Prints a summary line for the preceding hidden frames, if there are any.
    fn summarise_hidden(&mut self) -> io::Result<()> {
        let Some(HiddenFrames { first, last, bytes }) = self.hidden_frames.take() else {
            return Ok(());
        };
        if self.options.json {
            return Ok(());
        }
        let frames = match first == last {
            true => format!("frame {first}"),
            false => format!("frames {first} to {last}"),
        };
        let line = format!("{frames}: {bytes} bytes, valid (use --all to show)");
        writeln!(self.session.out, "{}", self.session.style.paint(Colour::Dim, line))
    }

    fn print(&mut self, bytes: &[u8], piece: &Piece) -> io::Result<()> {
        let all = &bytes[piece.at..piece.at + piece.len];
        let max = if self.options.all { usize::MAX } else { PIECE_BYTES_MAX };
        let shown_bytes = &all[..all.len().min(max)];
        if self.options.json {
            return self.print_json(piece, shown_bytes);
        }
        self.print_heading(bytes, piece)?;
        let style = self.session.style;
        let colour = if piece.error.is_some() { Colour::Error } else { piece.colour };
        let is_text = piece.name == "payload" || piece.part == Part::Unparsed;
        let zeros = piece.value == "zero" && all.len() > ROW_BYTES;
        let rows: Vec<&[u8]> =
            if zeros { vec![&[]] } else { shown_bytes.chunks(ROW_BYTES).collect() };
        let out = &mut self.session.out;
        let mut value = line_wrap::wrap_lines(&piece.value, line_wrap::COLUMNS - VALUE_COLUMN);
        for (row, number) in rows.into_iter().zip(0..) {
            let at = self.base + (piece.at + number * ROW_BYTES) as u64;
            let digits = if zeros { format!("00 x {}", all.len()) } else { hex_row(row) };
            write!(out, "{at:>10}  {}", style.paint(colour, format!("{digits:<47}")))?;
            if number == 0 {
                let name = style.paint(Colour::Name, format!("{:<19}", piece.name));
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
        if let Some(why) = &piece.error {
            let mark = "^^ ".repeat(all.len().min(ROW_BYTES));
            let line = format!("{}  invalid: {why}", mark.trim_end());
            writeln!(out, "{:>10}  {}", "", style.paint(Colour::Error, line))?;
        }
        Ok(())
    }

    /// Prints a heading if `piece` is the first of its header, frame or unparsed range.
    fn print_heading(&mut self, bytes: &[u8], piece: &Piece) -> io::Result<()> {
        if self.current_part == Some(piece.part) {
            return Ok(());
        }
        self.current_part = Some(piece.part);
        let title = match piece.part {
            Part::Frame(index) => {
                let len = crate::output::annotate::frame_len(&bytes[piece.at..]);
                let bytes = len.map_or(String::new(), |len| format!(", {len} bytes"));
                format!("frame {index}{bytes}")
            }
            Part::Batch => "header".to_string(),
            Part::Record(_) => return Ok(()),
            Part::Unparsed => "unparsed bytes".to_string(),
        };
        writeln!(self.session.out, "{}", self.session.style.paint(Colour::Title, title))
    }

    fn print_json(&mut self, piece: &Piece, shown_bytes: &[u8]) -> io::Result<()> {
        let out = &mut self.session.out;
        write!(out, "{}", self.separator)?;
        self.separator = ",\n";
        let (part, frame) = match piece.part {
            Part::Batch => ("batch", None),
            Part::Frame(index) => ("frame", Some(u64::from(index))),
            Part::Record(_) => ("record", None),
            Part::Unparsed => ("rest", None),
        };
        let field = Field {
            position: self.base + piece.at as u64,
            size: piece.len,
            part,
            frame,
            field: piece.name,
            value: &piece.value,
            hex: Hex(shown_bytes),
            wrong: piece.error.as_deref(),
        };
        json::write(out, &field)
    }
}

/// One element of the `fields` array in the JSON output.
#[derive(Serialize)]
struct Field<'a> {
    position: u64,
    size: usize,
    part: &'static str,
    frame: Option<u64>,
    field: &'static str,
    value: &'a str,
    hex: Hex<'a>,
    wrong: Option<&'a str>,
}

fn hex_row(row: &[u8]) -> String {
    row.iter().enumerate().fold(String::new(), |mut text, (at, byte)| {
        let _ = write!(text, "{}{byte:02x}", if at > 0 { " " } else { "" });
        text
    })
}

fn ascii_row(row: &[u8]) -> String {
    let shown = |byte: &u8| match byte {
        0x20..=0x7e => char::from(*byte),
        _ => '.',
    };
    format!("|{}|", row.iter().map(shown).collect::<String>())
}
