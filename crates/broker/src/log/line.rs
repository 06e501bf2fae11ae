//! Formats one event as a line of text or JSON. Fields may contain client input, so they are
//! escaped and cannot end the line or control the terminal.
//!
//! The formats of `tracing-subscriber` omit the event's name, do not limit a value's length, and
//! write the line feeds of a displayed value as they are.

use std::fmt::{self, Write};

use tracing::field::{Field, Visit};
use tracing::{Event, Subscriber};
use tracing_subscriber::fmt::FmtContext;
use tracing_subscriber::fmt::format::{FormatEvent, FormatFields, Writer};
use tracing_subscriber::fmt::time::{FormatTime, SystemTime};
use tracing_subscriber::registry::LookupSpan;

use super::LogFormat;

/// The maximum length of a field's value, in characters. SDK names and paths can be long.
const FIELD_VALUE_CHARS_MAX: usize = 1024;

impl<S, N> FormatEvent<S, N> for LogFormat
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
{
    fn format_event(
        &self,
        _: &FmtContext<'_, S, N>,
        mut out: Writer<'_>,
        event: &Event<'_>,
    ) -> fmt::Result {
        let mut fields = Fields { format: *self, message: String::new(), pairs: String::new() };
        event.record(&mut fields);
        let Fields { message, pairs, .. } = fields;
        let mut time = String::new();
        SystemTime.format_time(&mut Writer::new(&mut time))?;
        let level = event.metadata().level();
        let target = event.metadata().target();
        let name = event.metadata().name();
        match self {
            LogFormat::Text => writeln!(out, "{time} {level:>5} {target} {name}: {message}{pairs}"),
            LogFormat::Json => writeln!(
                out,
                r#"{{"time":"{time}","level":"{level}","target":"{target}","event":"{name}","message":"{message}"{pairs}}}"#
            ),
        }
    }
}

/// The formatted fields of an event.
struct Fields {
    format: LogFormat,
    message: String,
    pairs: String,
}

impl Fields {
    /// Appends a number, or a text that is escaped and quoted as necessary.
    fn push(&mut self, field: &Field, value: impl fmt::Display) {
        let _ = match self.format {
            LogFormat::Json => write!(self.pairs, r#","{field}":{value}"#),
            LogFormat::Text => write!(self.pairs, " {field}={value}"),
        };
    }
}

impl Visit for Fields {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.record_str(field, &format!("{value:?}"));
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        let value = escape(value.chars().take(FIELD_VALUE_CHARS_MAX), self.format);
        if field.name() == "message" {
            self.message = value;
        } else if self.format == LogFormat::Json || value.is_empty() || value.contains([' ', '=']) {
            self.push(field, format_args!("\"{value}\""));
        } else {
            self.push(field, value);
        }
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        // Omit the usual `suppressed=0` from text lines.
        if (self.format, field.name(), value) != (LogFormat::Text, "suppressed", 0) {
            self.push(field, value);
        }
    }

    fn record_i64(&mut self, field: &Field, value: i64) {
        self.push(field, value);
    }

    fn record_bool(&mut self, field: &Field, value: bool) {
        self.push(field, value);
    }
}

/// Escapes `text` for a string of JSON or TOML, without leaving any control character.
pub(crate) fn escape_as_json(text: &str) -> String {
    escape(text.chars(), LogFormat::Json)
}

/// Escapes quotes, backslashes and control characters.
fn escape(chars: impl Iterator<Item = char>, format: LogFormat) -> String {
    let mut out = String::new();
    for char in chars {
        match (char, format) {
            ('"' | '\\', _) => out.extend(['\\', char]),
            _ if !char.is_control() => out.push(char),
            (_, LogFormat::Json) => out += &format!("\\u{:04x}", u32::from(char)),
            (_, LogFormat::Text) => out.extend(char.escape_default()),
        }
    }
    out
}
