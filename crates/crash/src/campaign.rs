//! What the harnesses' campaigns share: their options, their failures and a watchdog.

use std::fmt::Display;
use std::path::Path;
use std::process::ExitCode;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};
use std::{fs, io, thread};

use corelog_testkit::machine::HarnessError;

use crate::history::Violation;

/// The options that select a campaign's rounds.
#[derive(Debug, Clone, Copy, clap::Args)]
pub struct Rounds {
    /// Maximum number of rounds [default without --minutes: 100 of kills, 20 of disk faults, 10 recordings per file system]
    #[arg(long)]
    rounds: Option<u64>,
    /// Time limit in minutes
    #[arg(long)]
    minutes: Option<f64>,
    /// First seed; incremented for each further data directory
    #[arg(long, default_value_t = 0)]
    pub seed: u64,
    /// Use small journals; each start draws its shard count, its journal size or none, and lazy opening
    #[arg(long)]
    pub journal: bool,
}

impl Rounds {
    /// Counts from 0 until a limit is reached. Without limits, there are `default_count` rounds.
    /// A time limit allows at least one.
    pub fn numbers(&self, default_count: u64) -> impl Iterator<Item = u64> + use<> {
        let deadline = self.minutes.map(|minutes| Instant::now() + duration_of_minutes(minutes));
        let count = self.rounds.unwrap_or(deadline.map_or(default_count, |_| u64::MAX));
        let has_time = move || deadline.is_none_or(|deadline| Instant::now() < deadline);
        (0..count).take_while(move |number| *number == 0 || has_time())
    }
}

/// Converts the value of `--minutes`, whatever it is.
pub fn duration_of_minutes(minutes: f64) -> Duration {
    Duration::from_secs_f64(0_f64.max(minutes * 60.0).min(1e9))
}

/// Why a campaign ended early.
#[derive(Debug, thiserror::Error)]
pub enum Failure {
    /// The engine violated a guarantee. The text also describes how to reproduce that.
    #[error("{0}")]
    Violation(String),
    /// The harness or the file system failed. This says nothing about the engine.
    #[error("{0}")]
    Harness(String),
}

impl Failure {
    /// Returns the failure of the harness to do `verb` with `path`.
    pub fn io(verb: &str, path: &Path, error: impl Display) -> Failure {
        HarnessError::new(verb, path, &error).into()
    }

    /// Adds a line to the description.
    #[must_use]
    pub fn with_note(mut self, note: impl Display) -> Failure {
        let (Failure::Violation(text) | Failure::Harness(text)) = &mut self;
        *text += &format!("\n  {note}");
        self
    }
}

impl From<HarnessError> for Failure {
    fn from(error: HarnessError) -> Failure {
        Failure::Harness(error.to_string())
    }
}

impl From<Violation> for Failure {
    fn from(violation: Violation) -> Failure {
        Failure::Violation(violation.to_string())
    }
}

/// Prints a failure, and returns the program's exit status: 1 for a violation, 2 for the harness.
pub fn exit_code(result: Result<(), Failure>) -> ExitCode {
    match result.inspect_err(|failure| eprintln!("{failure}")) {
        Ok(()) => ExitCode::SUCCESS,
        Err(Failure::Violation(_)) => ExitCode::from(1),
        Err(Failure::Harness(_)) => ExitCode::from(2),
    }
}

/// Removes a directory with its contents, if it exists.
pub(crate) fn remove_dir_if_exists(dir: &Path) -> Result<(), Failure> {
    match fs::remove_dir_all(dir) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(Failure::io("remove", dir, error))
        }
        _ => Ok(()),
    }
}

/// Creates `dir` empty, removing any previous contents.
pub(crate) fn recreate_dir(dir: &Path) -> Result<(), Failure> {
    remove_dir_if_exists(dir)?;
    fs::create_dir_all(dir).map_err(|error| Failure::io("make", dir, error))
}

/// Runs `work`. If that takes longer than `timeout`, prints `report` and exits the process, because
/// a thread cannot be cancelled.
pub(crate) fn exit_if_hung<T>(timeout: Duration, report: String, work: impl FnOnce() -> T) -> T {
    let (_running, ended) = mpsc::channel::<()>();
    thread::spawn(move || {
        if ended.recv_timeout(timeout) == Err(RecvTimeoutError::Timeout) {
            eprintln!("{report}");
            std::process::exit(1);
        }
    });
    work()
}
