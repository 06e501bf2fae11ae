//! An in-memory copy of a node's data directory and bucket.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};

/// A file's content, without the preallocated blocks of zeros at its end.
#[derive(Clone, PartialEq)]
pub(crate) struct Content {
    pub(crate) bytes: Vec<u8>,
    pub(crate) len: u64,
}

/// Files by their path relative to the node.
#[derive(Clone, Default, PartialEq)]
pub(crate) struct Snapshot(pub(crate) BTreeMap<PathBuf, Content>);

impl Snapshot {
    /// Reads everything below `root`. A running broker may remove files meanwhile.
    pub(crate) fn take(root: &Path) -> Snapshot {
        let read = |path: PathBuf| {
            let mut bytes = fs::read(&path).ok()?;
            let len = bytes.len() as u64;
            let last = bytes.chunks(4096).rposition(|block| block != [0; 4096]);
            bytes.truncate(last.map_or(0, |last| (last + 1) * 4096));
            Some((path.strip_prefix(root).unwrap().to_owned(), Content { bytes, len }))
        };
        Snapshot(files(root).into_iter().filter_map(read).collect())
    }

    /// Returns a snapshot of only the file `path`, or of the files below it.
    pub(crate) fn subtree(&self, path: impl AsRef<Path>) -> Snapshot {
        let files = self.0.iter().filter(|(file, _)| file.starts_with(&path));
        Snapshot(files.map(|(file, content)| (file.clone(), content.clone())).collect())
    }

    pub(crate) fn replace(&mut self, path: &Path, with: Snapshot) {
        self.0.retain(|file, _| !file.starts_with(path));
        self.0.extend(with.0);
    }

    pub(crate) fn write(&self, root: &Path) {
        for (path, content) in &self.0 {
            let path = root.join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            let mut file = File::create(path).unwrap();
            file.write_all(&content.bytes).unwrap();
            file.set_len(content.len).unwrap();
        }
    }
}

fn entries(dir: &Path) -> impl Iterator<Item = PathBuf> {
    fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path())
}

fn files(dir: &Path) -> Vec<PathBuf> {
    entries(dir).flat_map(|path| if path.is_dir() { files(&path) } else { vec![path] }).collect()
}

/// The first offsets of the segments in a partition's directory, local or in the bucket.
pub(crate) fn segments(dir: &Path) -> Vec<u64> {
    let logs = entries(dir).filter(|path| path.extension().is_some_and(|it| it == "log"));
    logs.filter_map(|path| first_offset(&path)).collect()
}

pub(crate) fn first_offset(path: &Path) -> Option<u64> {
    path.file_stem()?.to_str()?.split('-').next()?.parse().ok()
}

/// Empties a directory and keeps its inode.
pub(crate) fn clear(dir: &Path) {
    for path in entries(dir) {
        fs::remove_file(&path).or_else(|_| fs::remove_dir_all(&path)).unwrap();
    }
}
