//! Stores an operator's decision until the engine has applied it.
//!
//! A marker is a text file with one line of evidence for each finding that the operator has seen. It covers
//! no other finding. An empty file or a directory, created by hand or by an earlier release, covers any.

use std::fs;
use std::path::{Path, PathBuf};

use corelog_format::ACCEPT_LOSS;
use corelog_io::IoError;

use crate::data_dir::{create_dirs, durable, read_small};

const MARKER_BYTES_MAX: usize = 1 << 20;
/// Recovery removes a file of this name from a partition's directory.
const TEMPORARY_FILE: &str = "decision.record.tmp";

pub(crate) struct DecisionMarker {
    dir: PathBuf,
    path: PathBuf,
}

impl DecisionMarker {
    pub(crate) fn new(dir: &Path, name: &str) -> DecisionMarker {
        DecisionMarker { dir: dir.to_owned(), path: dir.join(name) }
    }

    /// The marker that accepts the loss of files in `dir`.
    pub(crate) fn for_loss(dir: &Path) -> DecisionMarker {
        DecisionMarker::new(dir, ACCEPT_LOSS)
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// True if the marker exists and names no evidence.
    pub(crate) fn is_unconditional(&self) -> bool {
        fs::metadata(&self.path).is_ok_and(|it| it.is_dir() || it.len() == 0)
    }

    /// The evidence that the marker names, if it has any and is readable.
    pub(crate) fn evidence(&self) -> Option<String> {
        let text = String::from_utf8(read_small(&self.path, MARKER_BYTES_MAX).ok()?).ok()?;
        (!text.is_empty()).then(|| text.trim_end().to_owned())
    }

    /// True if the operator has decided about the finding with this line of `evidence`.
    pub(crate) fn covers(&self, evidence: &str) -> bool {
        self.is_unconditional()
            || self.evidence().is_some_and(|named| named.lines().any(|line| line == evidence))
    }

    /// Replaces the marker durably. A crash never leaves it empty.
    pub(crate) fn record(&self, evidence: &str) -> Result<(), IoError> {
        create_dirs(&self.dir)?;
        if self.path.is_dir() {
            self.remove()?;
        }
        durable::replace(
            &self.path,
            TEMPORARY_FILE,
            format!("{evidence}\n").as_bytes(),
            durable::FILE_MODE,
        )
    }

    /// Removes the marker durably, if it exists.
    pub(crate) fn remove(&self) -> Result<(), IoError> {
        durable::remove(&self.path).map(drop)
    }
}
