//! Shows the progress of reading a large file, as one line on standard error if that is a terminal.

use std::io::{IsTerminal, Write};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use crate::failure::EscapedPath;
use crate::output::units::HumanBytes;

/// Files up to this length are read too quickly to need a progress line.
const SHOW_PROGRESS_ABOVE_FILE_BYTES: u64 = 1 << 30;

const UPDATE_INTERVAL: Duration = Duration::from_millis(200);

/// The progress line for one file.
#[derive(Debug)]
pub(crate) struct FileReadProgress {
    path: PathBuf,
    file_len: u64,
    started: Instant,
    last_printed: Option<Instant>,
    update_count: u32,
}

impl FileReadProgress {
    /// Returns `None` unless the file is large and standard error is a terminal.
    pub(crate) fn for_file(path: &Path, len: u64) -> Option<FileReadProgress> {
        let shown = len > SHOW_PROGRESS_ABOVE_FILE_BYTES && std::io::stderr().is_terminal();
        let path = path.to_path_buf();
        shown.then(|| FileReadProgress {
            path,
            file_len: len,
            started: Instant::now(),
            last_printed: None,
            update_count: 0,
        })
    }

    /// Records that the file has been read up to `at`, and updates the line if it is due.
    pub(crate) fn update(&mut self, at: u64) {
        // Read the clock only on every 64th call, because there may be one call per batch.
        self.update_count = self.update_count.wrapping_add(1);
        if !self.update_count.is_multiple_of(64) {
            return;
        }
        let now = Instant::now();
        if now - self.last_printed.unwrap_or(self.started) < UPDATE_INTERVAL {
            return;
        }
        self.last_printed = Some(now);
        let seconds = (now - self.started).as_secs_f64();
        let rate = HumanBytes((at as f64 / seconds) as u64);
        let percent = at as f64 * 100.0 / self.file_len as f64;
        let (path, len) = (EscapedPath(&self.path), HumanBytes(self.file_len));
        let _ = write!(std::io::stderr(), "\r\x1b[K{path}: {percent:.1} % of {len}, {rate}/s");
    }
}

impl Drop for FileReadProgress {
    fn drop(&mut self) {
        if self.last_printed.is_some() {
            let _ = write!(std::io::stderr(), "\r\x1b[K");
        }
    }
}
