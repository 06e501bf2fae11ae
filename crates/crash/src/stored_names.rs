//! Checks that an engine leaves nothing in its directory that `corelog_format::names` does not know.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::{fs, io};

use corelog_format::names::Entry;

/// The paths in the data directory `root` that the format does not define, relative to it. What
/// such a directory contains is not listed.
pub(crate) fn unknown_paths(root: &Path) -> io::Result<BTreeSet<PathBuf>> {
    let mut unknown = BTreeSet::new();
    let mut pending = vec![PathBuf::new()];
    while let Some(dir) = pending.pop() {
        let entries = match fs::read_dir(root.join(&dir)) {
            // A crash may precede the directory's creation.
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            entries => entries?,
        };
        for entry in entries {
            let entry = entry?;
            let path = dir.join(entry.file_name());
            if Entry::classify(&path).is_none() {
                unknown.insert(path);
            } else if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                pending.push(path);
            }
        }
    }
    Ok(unknown)
}

/// Fails if `root` has unknown paths besides the `planted` ones.
pub(crate) fn check(root: &Path, planted: &BTreeSet<PathBuf>) -> Result<(), String> {
    let unknown = unknown_paths(root).map_err(|error| format!("{}: {error}", root.display()))?;
    match Vec::from_iter(unknown.difference(planted)) {
        unknown if unknown.is_empty() => Ok(()),
        unknown => Err(format!("paths that the format does not define: {unknown:?}")),
    }
}
