//! The working copy that faults are injected into. After each case, only the changed files are
//! copied again.

use std::collections::BTreeMap;
use std::fs::{self, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

pub(super) struct WorkingCopy {
    original_dir: PathBuf,
    dir: PathBuf,
    /// The fingerprint of each file when it was copied, by relative path.
    fingerprints_when_copied: BTreeMap<PathBuf, FileFingerprint>,
    /// The metadata of every path in the original, or `None` for a directory.
    original_entries: BTreeMap<PathBuf, Option<Metadata>>,
}

/// Metadata that changes whenever a file is modified: its inode, length, mode and ctime. Unlike the
/// mtime, the ctime cannot be set back.
type FileFingerprint = (u64, u64, u32, i64, i64);

fn fingerprint(meta: &Metadata) -> FileFingerprint {
    (meta.ino(), meta.len(), meta.mode(), meta.ctime(), meta.ctime_nsec())
}

impl WorkingCopy {
    pub(super) fn new(pristine: &Path, dir: PathBuf) -> io::Result<WorkingCopy> {
        let mut original = BTreeMap::new();
        list_recursively(pristine, Path::new(""), &mut original)?;
        fs::create_dir_all(&dir)?;
        let pristine = pristine.to_owned();
        Ok(WorkingCopy {
            original_dir: pristine,
            dir,
            fingerprints_when_copied: BTreeMap::new(),
            original_entries: original,
        })
    }

    pub(super) fn dir(&self) -> &Path {
        &self.dir
    }

    /// Forces `path` and everything below it to be copied again. A change soon after the copy might
    /// not alter the ctime.
    pub(super) fn mark_dirty(&mut self, path: &Path) {
        self.fingerprints_when_copied.retain(|copied, _| !copied.starts_with(path));
    }

    /// Makes the copy identical to the original again.
    pub(super) fn restore(&mut self) -> io::Result<()> {
        let mut there = BTreeMap::new();
        list_recursively(&self.dir, Path::new(""), &mut there)?;
        for (path, meta) in &there {
            let is_right = match (self.original_entries.get(path), meta) {
                (Some(Some(_)), Some(meta)) => {
                    self.fingerprints_when_copied.get(path) == Some(&fingerprint(meta))
                }
                (Some(None), None) => true,
                _ => false,
            };
            let full = self.dir.join(path);
            if is_right {
                continue;
            }
            self.fingerprints_when_copied.remove(path);
            match (meta, full.symlink_metadata()) {
                (_, Err(_)) => {}
                (None, Ok(_)) => fs::remove_dir_all(full)?,
                (Some(_), Ok(_)) => fs::remove_file(full)?,
            }
        }
        for (path, meta) in &self.original_entries {
            let full = self.dir.join(path);
            if meta.is_none() {
                fs::create_dir_all(full)?;
            } else if !full.exists() || !self.fingerprints_when_copied.contains_key(path) {
                fs::copy(self.original_dir.join(path), &full)?;
                self.fingerprints_when_copied
                    .insert(path.clone(), fingerprint(&full.symlink_metadata()?));
            }
        }
        Ok(())
    }
}

/// Collects everything under `root.join(below)`, without following symbolic links.
fn list_recursively(
    root: &Path,
    below: &Path,
    all: &mut BTreeMap<PathBuf, Option<Metadata>>,
) -> io::Result<()> {
    for entry in fs::read_dir(root.join(below))? {
        let path = below.join(entry?.file_name());
        let meta = root.join(&path).symlink_metadata()?;
        if meta.is_dir() {
            all.insert(path.clone(), None);
            list_recursively(root, &path, all)?;
        } else {
            all.insert(path, Some(meta));
        }
    }
    Ok(())
}
