//! What stops the work on one file, or all of it. Damage in a file is a result, not a failure.

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};

/// Why something could not be done. Each message names the path and what to do.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Failure {
    /// The operating system refused an operation on a file or directory.
    #[error("{}: cannot {operation}: {source}", EscapedPath(.path))]
    Io {
        /// The file or directory.
        path: PathBuf,
        /// What was tried, as a verb: "open", "read".
        operation: &'static str,
        /// Its answer.
        source: io::Error,
    },
    /// A path that is not what the command works on.
    #[error("{}: {why}", EscapedPath(.path))]
    UnusablePath {
        /// The path as it was named.
        path: PathBuf,
        /// What it is, and what would be right.
        why: String,
    },
    /// The file became shorter than it was when it was opened.
    #[error(
        "{}: the file shrank from {old_len} to {new_len} bytes while being read, possibly truncated by an \
         engine; run the command again",
        EscapedPath(.path)
    )]
    Shrank {
        /// The file.
        path: PathBuf,
        /// Its length at open.
        old_len: u64,
        /// Where a read found its end.
        new_len: u64,
    },
    /// A command that was to be fed did not start or did not succeed.
    #[error("--pipe {command:?}: {why}")]
    PipeCommand {
        /// As it was given to the shell.
        command: String,
        /// What happened.
        why: String,
    },
    /// An object store cannot be set up or read.
    #[error("{}", EscapedPath(Path::new(.0)))]
    Store(String),
    /// Standard input cannot be read.
    #[error("cannot read standard input: {0}")]
    Stdin(#[source] io::Error),
    /// Standard output broke. A closed pipe ends the process quietly.
    #[error("cannot write the output: {0}")]
    Stdout(#[from] io::Error),
}

impl Failure {
    /// An operating system's refusal, to be used with `map_err`.
    pub(crate) fn io(path: &Path, operation: &'static str) -> impl FnOnce(io::Error) -> Failure {
        let path = path.to_path_buf();
        move |source| Failure::Io { path, operation, source }
    }

    /// A path that the command does not work on.
    pub(crate) fn unusable_path(path: &Path, why: impl Into<String>) -> Failure {
        Failure::UnusablePath { path: path.to_path_buf(), why: why.into() }
    }

    /// The same failure once more, for another who has to be told.
    pub(crate) fn duplicate(&self) -> Failure {
        let same = |error: &io::Error| match error.raw_os_error() {
            Some(code) => io::Error::from_raw_os_error(code),
            None => io::Error::new(error.kind(), error.to_string()),
        };
        match self {
            Failure::Io { path, operation, source } => {
                Failure::Io { path: path.clone(), operation, source: same(source) }
            }
            Failure::UnusablePath { path, why } => {
                Failure::UnusablePath { path: path.clone(), why: why.clone() }
            }
            Failure::Shrank { path, old_len, new_len } => {
                Failure::Shrank { path: path.clone(), old_len: *old_len, new_len: *new_len }
            }
            Failure::PipeCommand { command, why } => {
                Failure::PipeCommand { command: command.clone(), why: why.clone() }
            }
            Failure::Store(why) => Failure::Store(why.clone()),
            Failure::Stdin(source) => Failure::Stdin(same(source)),
            Failure::Stdout(source) => Failure::Stdout(same(source)),
        }
    }

    /// The file or directory that it is about.
    pub(crate) fn path(&self) -> Option<&Path> {
        match self {
            Failure::Io { path, .. }
            | Failure::UnusablePath { path, .. }
            | Failure::Shrank { path, .. } => Some(path),
            Failure::PipeCommand { .. }
            | Failure::Store(_)
            | Failure::Stdin(_)
            | Failure::Stdout(_) => None,
        }
    }

    /// True where the file is simply not there (any more).
    pub(crate) fn is_not_found(&self) -> bool {
        matches!(self, Failure::Io { source, .. } if is_missing(source))
    }
}

/// Whether the error means that the path names no file.
pub(crate) fn is_missing(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory)
}

/// A path for people: control characters are escaped, so that a hostile file name can neither
/// break a line nor drive the terminal.
pub(crate) struct EscapedPath<'a>(pub(crate) &'a Path);

impl fmt::Display for EscapedPath<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for c in self.0.to_string_lossy().chars() {
            if c.is_control() {
                write!(f, "{}", c.escape_default())?;
            } else {
                write!(f, "{c}")?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_in_paths_are_escaped() {
        let shown = EscapedPath(Path::new("a\u{1b}[2J\nb\u{9b}é")).to_string();
        assert_eq!(shown, "a\\u{1b}[2J\\nb\\u{9b}é");
    }
}
