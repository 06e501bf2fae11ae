//! Logging: the broker's `tracing` events, and the subscriber that the program installs.
//!
//! | module | contents |
//! | --- | --- |
//! | `events` | the broker's events, with stable names, levels and fields |
//! | `rate_limit` | limits the events of one kind per second |
//! | `subscriber` | filters the events of the broker and the engine by level |
//! | `line` | formats one event as text or JSON |
//! | `writer` | the thread that writes lines from a bounded queue |

mod events;
mod line;
mod rate_limit;
mod subscriber;
mod writer;

use std::fmt;
use std::io;
use std::str::FromStr;

pub(crate) use events::EventLogger;

use subscriber::subscriber;
use writer::LogWriter;

/// The minimum severity of the events that are logged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub enum LogLevel {
    /// No events.
    Off,
    /// Data loss and failures.
    Error,
    /// Also potential problems, and clients that were rejected or disconnected.
    Warn,
    /// Also normal lifecycle events, such as startup and logins.
    #[default]
    Info,
    /// Also frequent events.
    Debug,
    /// All events.
    Trace,
}

/// The format of a log line.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub enum LogFormat {
    /// Human-readable text: time, level, target, event, message and fields.
    #[default]
    Text,
    /// One JSON object.
    Json,
}

const LEVELS: [(&str, LogLevel); 6] = [
    ("off", LogLevel::Off),
    ("error", LogLevel::Error),
    ("warn", LogLevel::Warn),
    ("info", LogLevel::Info),
    ("debug", LogLevel::Debug),
    ("trace", LogLevel::Trace),
];

const FORMATS: [(&str, LogFormat); 2] = [("text", LogFormat::Text), ("json", LogFormat::Json)];

/// The error for an unknown log level or log format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("expected one of {valid_values}")]
pub struct UnknownWord {
    valid_values: &'static str,
}

impl FromStr for LogLevel {
    type Err = UnknownWord;

    fn from_str(word: &str) -> Result<LogLevel, UnknownWord> {
        let word = if word.eq_ignore_ascii_case("warning") { "warn" } else { word };
        let found = LEVELS.iter().find(|(name, _)| name.eq_ignore_ascii_case(word));
        found
            .map(|(_, level)| *level)
            .ok_or(UnknownWord { valid_values: "off, error, warn, info, debug, trace" })
    }
}

impl fmt::Display for LogLevel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(LEVELS[*self as usize].0)
    }
}

impl FromStr for LogFormat {
    type Err = UnknownWord;

    fn from_str(word: &str) -> Result<LogFormat, UnknownWord> {
        let found = FORMATS.iter().find(|(name, _)| name.eq_ignore_ascii_case(word));
        found.map(|(_, format)| *format).ok_or(UnknownWord { valid_values: "text, json" })
    }
}

impl fmt::Display for LogFormat {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(FORMATS[*self as usize].0)
    }
}

/// The log of a process, from [`log_to_stderr`].
#[must_use = "finish it before the process ends, or its last lines are lost"]
pub struct Log {
    writer: LogWriter,
}

impl Log {
    /// Waits up to one second until all lines logged so far are written.
    pub fn finish(&self) {
        self.writer.flush();
    }
}

/// Writes the events of this process to standard error from a dedicated thread, so that no shard
/// blocks on a terminal or a pipe.
///
/// # Errors
/// The thread cannot be started, or the process already has a subscriber.
pub fn log_to_stderr(level: LogLevel, format: LogFormat) -> io::Result<Log> {
    let writer = LogWriter::start(corelog_cli::progress::Stderr)?;
    let lines = subscriber(level, format, writer.clone());
    tracing::subscriber::set_global_default(lines).map_err(io::Error::other)?;
    Ok(Log { writer })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_levels_and_formats_round_trip_through_their_names() {
        for (word, level) in LEVELS {
            assert_eq!(word.parse(), Ok(level));
            assert_eq!(level.to_string(), word);
        }
        for (word, format) in FORMATS {
            assert_eq!(word.parse(), Ok(format));
            assert_eq!(format.to_string(), word);
        }
        assert!("loud".parse::<LogLevel>().unwrap_err().to_string().contains("warn"));
        assert!("xml".parse::<LogFormat>().is_err());
    }
}
