//! Counts what a command has read, for its progress line.
//!
//! A file counts with the longest stretch that one reader has covered. A command that skips from
//! header to header therefore reaches the total, and one that reads a file twice does not exceed it.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use corelog_cli::progress::{self, Amount, ProgressLine, Status, Watch};

/// A reader publishes its stretch whenever that has grown by this much.
const PUBLISH_STEP_BYTES: u64 = 64 << 10;

/// The files that the command may read. It stays empty without a progress line.
static EXPECTED_FILES: Mutex<BTreeMap<PathBuf, Arc<ExpectedFile>>> = Mutex::new(BTreeMap::new());
static DOWNLOADED_BYTES: AtomicU64 = AtomicU64::new(0);

fn expected_files() -> MutexGuard<'static, BTreeMap<PathBuf, Arc<ExpectedFile>>> {
    EXPECTED_FILES.lock().unwrap_or_else(PoisonError::into_inner)
}

#[derive(Debug, Default)]
struct ExpectedFile {
    /// The length at the last open. Until the first, the sampling thread looks it up.
    len: AtomicU64,
    covered_bytes: AtomicU64,
}

/// Shows the progress of a command until it is dropped.
pub(crate) struct CommandProgress {
    _watch: Watch,
    _line: ProgressLine,
}

impl CommandProgress {
    /// Returns `None` unless standard error is a terminal.
    pub(crate) fn start(command: &'static str) -> Option<CommandProgress> {
        let line = ProgressLine::start(command)?;
        let mut files = Vec::new();
        let watch = progress::watch(move || {
            measure_new_files(&mut files);
            sum_up(&files)
        })?;
        Some(CommandProgress { _watch: watch, _line: line })
    }
}

/// Brings `files` up to date, and looks up the lengths without holding the readers' lock.
fn measure_new_files(files: &mut Vec<Arc<ExpectedFile>>) {
    if expected_files().len() == files.len() {
        return;
    }
    let expected = expected_files().clone();
    for (path, file) in &expected {
        if file.len.load(Ordering::Relaxed) == 0 {
            let len = std::fs::metadata(path).map_or(0, |metadata| metadata.len());
            let _ = file.len.compare_exchange(0, len, Ordering::Relaxed, Ordering::Relaxed);
        }
    }
    *files = expected.into_values().collect();
}

fn sum_up(files: &[Arc<ExpectedFile>]) -> Status {
    let mut done = DOWNLOADED_BYTES.load(Ordering::Relaxed);
    let mut total = 0_u64;
    for file in files {
        done = done.saturating_add(file.covered_bytes.load(Ordering::Relaxed));
        total = total.saturating_add(file.len.load(Ordering::Relaxed));
    }
    if done == 0 { Status::default() } else { Amount::Bytes { done, total }.into() }
}

/// Adds the files at `paths` to the total.
pub(crate) fn expect_files<'a>(paths: impl Iterator<Item = &'a Path>) {
    if progress::is_shown() {
        let mut files = expected_files();
        paths.for_each(|path| _ = files.entry(path.to_owned()).or_default());
    }
}

/// Counts bytes that were read from a bucket.
pub(crate) fn count_download(bytes: usize) {
    DOWNLOADED_BYTES.fetch_add(bytes as u64, Ordering::Relaxed);
}

/// The stretch of an expected file that one reader has covered.
#[derive(Debug)]
pub(crate) struct FileReadProgress {
    file: Arc<ExpectedFile>,
    first_position: u64,
    end_position: u64,
    published_bytes: u64,
}

impl FileReadProgress {
    /// Returns `None` unless the file is part of the total.
    pub(crate) fn for_file(path: &Path, len: u64) -> Option<FileReadProgress> {
        let file = Arc::clone(expected_files().get(path)?);
        file.len.store(len, Ordering::Relaxed);
        Some(FileReadProgress { file, first_position: len, end_position: 0, published_bytes: 0 })
    }

    /// Records that `window` is read.
    pub(crate) fn update(&mut self, window: Range<u64>) {
        self.first_position = self.first_position.min(window.start);
        self.end_position = self.end_position.max(window.end);
        if self.covered_bytes() >= self.published_bytes + PUBLISH_STEP_BYTES {
            self.publish();
        }
    }

    fn covered_bytes(&self) -> u64 {
        self.end_position.saturating_sub(self.first_position)
    }

    fn publish(&mut self) {
        self.published_bytes = self.covered_bytes();
        self.file.covered_bytes.fetch_max(self.published_bytes, Ordering::Relaxed);
    }
}

impl Drop for FileReadProgress {
    fn drop(&mut self) {
        self.publish();
    }
}
