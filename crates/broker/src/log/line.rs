//! Formats one event as a line of text or JSON. Fields may contain client input, so they are
//! escaped and cannot end the line or control the terminal.

use std::fmt::{self, Write};
use std::time::SystemTime;

use tracing::field::{Field, Visit};
use tracing::{Event, Metadata};

use super::LogFormat;

/// The maximum length of a field's value, in characters. SDK names and paths can be long.
const FIELD_VALUE_CHARS_MAX: usize = 1024;

/// Formats `event` as a line, including the final newline.
pub(super) fn format_line(event: &Event<'_>, format: LogFormat, now: SystemTime) -> String {
    let mut fields =
        FormattedFields { format, message: String::new(), key_value_pairs: String::new() };
    event.record(&mut fields);
    let mut line = String::with_capacity(160);
    let written = match format {
        LogFormat::Text => write_text(&mut line, event.metadata(), &fields, now),
        LogFormat::Json => write_json(&mut line, event.metadata(), &fields, now),
    };
    written.expect("writing to a String cannot fail");
    line
}

fn write_text(
    out: &mut String,
    metadata: &Metadata<'_>,
    fields: &FormattedFields,
    now: SystemTime,
) -> fmt::Result {
    let time = humantime::format_rfc3339_micros(now);
    write!(
        out,
        "{time} {:>5} {} {}: {}",
        metadata.level(),
        metadata.target(),
        metadata.name(),
        fields.message
    )?;
    writeln!(out, "{}", fields.key_value_pairs)
}

fn write_json(
    out: &mut String,
    metadata: &Metadata<'_>,
    fields: &FormattedFields,
    now: SystemTime,
) -> fmt::Result {
    let time = humantime::format_rfc3339_micros(now);
    write!(
        out,
        r#"{{"time":"{time}","level":"{}","target":"{}""#,
        metadata.level(),
        metadata.target()
    )?;
    write!(out, r#","event":"{}","message":"{}""#, metadata.name(), fields.message)?;
    writeln!(out, "{}}}", fields.key_value_pairs)
}

/// The formatted fields of an event.
struct FormattedFields {
    format: LogFormat,
    message: String,
    key_value_pairs: String,
}

impl FormattedFields {
    /// Appends a non-numeric value, escaped and quoted as necessary.
    fn push_text(&mut self, field: &Field, value: &dyn fmt::Display) {
        let mut escaped = EscapingWriter {
            format: self.format,
            out: String::new(),
            remaining_chars: FIELD_VALUE_CHARS_MAX,
        };
        // An error only means that the value was truncated.
        let _ = write!(escaped, "{value}");
        let value = escaped.out;
        let name = field.name();
        let others = &mut self.key_value_pairs;
        if name == "message" {
            self.message = value;
            return;
        }
        let bare = !value.is_empty() && !value.contains([' ', '=']);
        let written = match self.format {
            LogFormat::Json => write!(others, r#","{name}":"{value}""#),
            LogFormat::Text if bare => write!(others, " {name}={value}"),
            LogFormat::Text => write!(others, r#" {name}="{value}""#),
        };
        written.expect("writing to a String cannot fail");
    }

    fn push_number(&mut self, field: &Field, value: &dyn fmt::Display) {
        let name = field.name();
        let others = &mut self.key_value_pairs;
        let written = match self.format {
            LogFormat::Json => write!(others, r#","{name}":{value}"#),
            // Omit the usual `suppressed=0` from text lines.
            LogFormat::Text if name == "suppressed" && value.to_string() == "0" => Ok(()),
            LogFormat::Text => write!(others, " {name}={value}"),
        };
        written.expect("writing to a String cannot fail");
    }
}

impl Visit for FormattedFields {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.push_text(field, &format_args!("{value:?}"));
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        self.push_text(field, &value);
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.push_number(field, &value);
    }

    fn record_i64(&mut self, field: &Field, value: i64) {
        self.push_number(field, &value);
    }

    fn record_bool(&mut self, field: &Field, value: bool) {
        self.push_number(field, &value);
    }
}

/// A writer that escapes quotes, backslashes and control characters, and truncates after
/// `remaining_chars` characters.
struct EscapingWriter {
    format: LogFormat,
    out: String,
    remaining_chars: usize,
}

impl Write for EscapingWriter {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        for char in text.chars() {
            self.remaining_chars = self.remaining_chars.checked_sub(1).ok_or(fmt::Error)?;
            match char {
                '"' | '\\' => self.out.extend(['\\', char]),
                char if char.is_control() => match self.format {
                    LogFormat::Json => write!(self.out, "\\u{:04x}", u32::from(char))?,
                    LogFormat::Text => self.out.extend(char.escape_default()),
                },
                char => self.out.push(char),
            }
        }
        Ok(())
    }
}
