//! Warns if `--data` probably names the wrong directory.

use std::collections::VecDeque;
use std::fs;
use std::path::{Path, PathBuf};

use corelog::internal::format::names;

use crate::log::events;

/// Limits on the search for an existing data directory inside a new one.
const SEARCH_DEPTH_MAX: usize = 3;
const SEARCHED_ENTRIES_MAX: usize = 1000;

pub(crate) fn is_new_data_dir(data: &Path) -> bool {
    [names::CATALOG_FILE, names::STREAMS_DIR]
        .iter()
        .all(|name| matches!(data.join(name).try_exists(), Ok(false)))
}

/// Logs a warning if the existing directory `data` is on tmpfs, or is inside or above another data
/// directory. `is_new` is true if it held no data before this start.
pub(crate) fn warn_if_on_tmpfs_or_nested(data: &Path, is_new: bool) {
    let Ok(data) = data.canonicalize() else { return };
    if corelog::internal::file_system_name(&data) == "tmpfs" {
        events::log_data_on_tmpfs(&data);
    }
    // Report the outermost data directory. An inner one may be a cluster node's Raft log, which is
    // itself stored as a data directory.
    if let Some(existing) = data.ancestors().skip(1).filter(|dir| is_data_directory(dir)).last() {
        events::log_data_dir_inside_another(&data, existing);
    } else if is_new
        && !corelog_cluster::is_member(&data)
        && let Some(existing) = find_nested_data_directory(&data)
    {
        events::log_data_dir_contains_another(&data, &existing);
    }
}

/// Whether `dir` has a catalog and a lock file. A backup does not count, because it has no lock
/// file until it is opened.
fn is_data_directory(dir: &Path) -> bool {
    [names::CATALOG_FILE, names::LOCK_FILE].iter().all(|name| dir.join(name).is_file())
}

/// The nearest data directory below `root`. Unreadable directories are skipped.
fn find_nested_data_directory(root: &Path) -> Option<PathBuf> {
    let mut queue = VecDeque::from([(root.to_owned(), 1)]);
    let mut entries_left = SEARCHED_ENTRIES_MAX;
    while let Some((dir, depth)) = queue.pop_front() {
        for entry in fs::read_dir(dir).into_iter().flatten().map_while(Result::ok) {
            entries_left = entries_left.checked_sub(1)?;
            let path = entry.path();
            if is_data_directory(&path) && path.canonicalize().is_ok_and(|target| target != root) {
                return Some(path);
            }
            if depth < SEARCH_DEPTH_MAX && entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                queue.push_back((path, depth + 1));
            }
        }
    }
    None
}
