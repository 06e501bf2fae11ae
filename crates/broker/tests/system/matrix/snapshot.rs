//! An in-memory copy of a node's data directory and bucket.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};

/// A file's content, without the preallocated blocks of zeros at its end.
#[derive(Clone, Default, PartialEq)]
pub(crate) struct FileContent {
    pub(crate) bytes: Vec<u8>,
    pub(crate) len_with_trailing_zeros: u64,
}

/// Files by their path relative to the node.
#[derive(Clone, Default, PartialEq)]
pub(crate) struct DirSnapshot(pub(crate) BTreeMap<PathBuf, FileContent>);

impl DirSnapshot {
    /// Reads everything below `root`. A running broker may remove files meanwhile.
    pub(crate) fn take(root: &Path) -> DirSnapshot {
        let read = |path: PathBuf| {
            let mut bytes = fs::read(&path).ok()?;
            let len = bytes.len() as u64;
            let last = bytes.chunks(4096).rposition(|block| block != [0; 4096]);
            bytes.truncate(last.map_or(0, |last| (last + 1) * 4096));
            Some((
                path.strip_prefix(root).unwrap().to_owned(),
                FileContent { bytes, len_with_trailing_zeros: len },
            ))
        };
        DirSnapshot(list_files_recursively(root).into_iter().filter_map(read).collect())
    }

    /// Returns a snapshot of only the file `path`, or of the files below it.
    pub(crate) fn subtree(&self, path: impl AsRef<Path>) -> DirSnapshot {
        let files = self.0.iter().filter(|(file, _)| file.starts_with(&path));
        DirSnapshot(files.map(|(file, content)| (file.clone(), content.clone())).collect())
    }

    pub(crate) fn replace_subtree(&mut self, path: &Path, with: DirSnapshot) {
        self.0.retain(|file, _| !file.starts_with(path));
        self.0.extend(with.0);
    }

    pub(crate) fn write_to_dir(&self, root: &Path) {
        for (path, content) in &self.0 {
            let path = root.join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            let mut file = File::create(path).unwrap();
            file.write_all(&content.bytes).unwrap();
            file.set_len(content.len_with_trailing_zeros).unwrap();
        }
    }
}

fn entries(dir: &Path) -> impl Iterator<Item = PathBuf> {
    fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path())
}

fn list_files_recursively(dir: &Path) -> Vec<PathBuf> {
    entries(dir)
        .flat_map(|path| if path.is_dir() { list_files_recursively(&path) } else { vec![path] })
        .collect()
}

/// The first offsets of the segments in a partition's directory, local or in the bucket.
pub(crate) fn segment_base_offsets(dir: &Path) -> Vec<u64> {
    let logs = entries(dir).filter(|path| path.extension().is_some_and(|it| it == "log"));
    logs.filter_map(|path| base_offset_from_file_name(&path)).collect()
}

pub(crate) fn base_offset_from_file_name(path: &Path) -> Option<u64> {
    path.file_stem()?.to_str()?.split('-').next()?.parse().ok()
}

/// Empties a directory and keeps its inode.
pub(crate) fn clear_dir(dir: &Path) {
    for path in entries(dir) {
        fs::remove_file(&path).or_else(|_| fs::remove_dir_all(&path)).unwrap();
    }
}
