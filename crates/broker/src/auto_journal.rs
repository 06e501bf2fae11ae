//! The marker file of a data directory whose journal starts on demand by default. Directories from
//! earlier releases have no marker, so an upgrade does not change how they are written.

use std::path::Path;

const MARKER: &str = "journal-auto";

pub(crate) fn is_new(data: &Path) -> bool {
    ["catalog.redb", "streams"].iter().all(|name| matches!(data.join(name).try_exists(), Ok(false)))
}

pub(crate) fn is_marked(data: &Path) -> bool {
    data.join(MARKER).exists()
}

/// A failure is ignored. Without the marker, later runs do not start a journal on demand, which
/// affects only write performance.
pub(crate) fn mark(data: &Path) {
    let _ = std::fs::File::create(data.join(MARKER));
}
