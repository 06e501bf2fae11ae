//! Logging: the broker's `tracing` events, and the subscriber that the program installs.
//!
//! | module | contents |
//! | --- | --- |
//! | `events` | the broker's events, with stable names, levels and fields |
//! | `rate_limit` | limits the events of one kind per second |
//! | `subscriber` | filters the events of the broker and the engine by level |
//! | `line` | formats one event as text or JSON |
//! | `writer` | the thread that writes lines from a bounded queue |

pub(crate) mod events;
mod line;
mod rate_limit;
mod subscriber;
mod writer;

use std::io;

pub(crate) use line::escape_as_json;

use subscriber::subscriber;
use writer::LogWriter;

/// The minimum severity of the events that are logged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
#[non_exhaustive]
pub enum LogLevel {
    /// No events.
    Off,
    /// Data loss and failures.
    Error,
    /// Also potential problems, and clients that were rejected or disconnected.
    #[value(alias = "warning")]
    Warn,
    /// Also normal lifecycle events, such as startup and logins.
    Info,
    /// Also frequent events.
    Debug,
    /// All events.
    Trace,
}

/// The format of a log line.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
#[non_exhaustive]
pub enum LogFormat {
    /// Human-readable text: time, level, target, event, message and fields.
    Text,
    /// One JSON object.
    Json,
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
