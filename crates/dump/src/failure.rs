//! Errors that stop the work on one file, or the whole command. Damage found in a file is reported
//! as a result, not as a failure.

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};

/// An error that prevented an operation. Its message names the path and, where possible, a remedy.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Failure {
    /// An I/O operation on a file or directory failed.
    #[error("{}: cannot {operation}: {source}", EscapedPath(.path))]
    Io {
        path: PathBuf,
        /// The operation that failed, as a verb: "open", "read".
        operation: &'static str,
        source: io::Error,
    },
    /// The command cannot work on this path, for example because it is the wrong kind of file.
    #[error("{}: {why}", EscapedPath(.path))]
    UnusablePath {
        /// The path as the user gave it.
        path: PathBuf,
        /// The problem and, where possible, its remedy.
        why: String,
    },
    /// The file became shorter than it was when it was opened.
    #[error(
        "{}: the file shrank from {old_len} to {new_len} bytes while being read, possibly truncated by an \
         engine; run the command again",
        EscapedPath(.path)
    )]
    FileShrank {
        path: PathBuf,
        /// The length of the file when it was opened.
        old_len: u64,
        /// The shorter length that the file was found to have.
        new_len: u64,
    },
    /// The `--pipe` command did not start or did not succeed.
    #[error("--pipe {command:?}: {why}")]
    PipeCommand {
        /// The command line that was passed to the shell.
        command: String,
        why: String,
    },
    /// An object store cannot be set up or read.
    #[error("{}", EscapedPath(Path::new(.0)))]
    ObjectStore(String),
    /// Any other failure, such as an invalid argument. Holds the whole message.
    #[error("{0}")]
    Other(String),
    /// Standard input cannot be read.
    #[error("cannot read standard input: {0}")]
    Stdin(#[source] io::Error),
    /// Writing to standard output failed. A closed pipe ends the process without a message.
    #[error("cannot write the output: {0}")]
    Stdout(#[from] io::Error),
}

impl Failure {
    /// Returns a function for `map_err` that wraps an I/O error with its path and operation.
    pub(crate) fn io(path: &Path, operation: &'static str) -> impl FnOnce(io::Error) -> Failure {
        let path = path.to_path_buf();
        move |source| Failure::Io { path, operation, source }
    }

    /// Creates the failure for a path that the command cannot work on.
    pub(crate) fn unusable_path(path: &Path, why: impl Into<String>) -> Failure {
        Failure::UnusablePath { path: path.to_path_buf(), why: why.into() }
    }

    /// Returns the file or directory that the failure concerns, if any.
    pub(crate) fn path(&self) -> Option<&Path> {
        match self {
            Failure::Io { path, .. }
            | Failure::UnusablePath { path, .. }
            | Failure::FileShrank { path, .. } => Some(path),
            Failure::PipeCommand { .. }
            | Failure::ObjectStore(_)
            | Failure::Other(_)
            | Failure::Stdin(_)
            | Failure::Stdout(_) => None,
        }
    }

    /// Whether the failure means that the file does not exist.
    pub(crate) fn is_not_found(&self) -> bool {
        matches!(self, Failure::Io { source, .. } if is_missing(source))
    }
}

/// Whether the error means that the path names no file.
pub(crate) fn is_missing(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory)
}

/// Displays a path with control characters escaped, so that a hostile file name cannot inject line
/// breaks or terminal escape sequences.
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
