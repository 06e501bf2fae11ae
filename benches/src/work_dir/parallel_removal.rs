//! Removes a directory tree with several threads.
//!
//! A file system that is mounted with `discard` may wait for the device for each removed file.
//! Removing a thousand partitions sequentially took 12 s on a virtual disk, which also delayed the
//! exit of an interrupted run. Removing files in parallel overlaps these waits.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

/// The number of files that are removed concurrently.
const REMOVAL_THREADS: usize = 16;

/// Removes a directory and everything below it; links are removed, not followed.
pub(crate) fn remove_tree(path: &Path) -> io::Result<()> {
    let mut files = Vec::new();
    collect_files(path, &mut files);
    let next = AtomicUsize::new(0);
    let remove = || {
        while let Some(file) = files.get(next.fetch_add(1, Ordering::Relaxed)) {
            // If this fails, the final `remove_dir_all` tries again and reports the error.
            let _ = fs::remove_file(file);
        }
    };
    thread::scope(|scope| {
        for _ in 1..files.len().min(REMOVAL_THREADS) {
            scope.spawn(remove);
        }
        remove();
    });
    fs::remove_dir_all(path)
}

/// Adds all files below `dir` to `files`. Skips unreadable directories, for which the final
/// `remove_dir_all` reports the error.
fn collect_files(dir: &Path, files: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        // `file_type` does not follow symbolic links.
        match entry.file_type() {
            Ok(kind) if kind.is_dir() => collect_files(&entry.path(), files),
            _ => files.push(entry.path()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::work_dir::tests::test_dir;

    #[test]
    fn remove_tree_deletes_everything_without_following_symlinks() {
        let work_dir = test_dir("removal");
        let ours = work_dir.path().join("round-0");
        let other = work_dir.path().join("other");
        for number in 0..50 {
            let dir = ours.join(format!("streams/{number}"));
            fs::create_dir_all(&dir).unwrap();
            fs::write(dir.join("log"), "x").unwrap();
        }
        fs::create_dir(&other).unwrap();
        fs::write(other.join("precious"), "x").unwrap();
        std::os::unix::fs::symlink(&other, ours.join("streams/link")).unwrap();
        remove_tree(&ours).unwrap();
        assert!(!ours.exists());
        assert!(other.join("precious").exists());
        assert_eq!(remove_tree(&ours).unwrap_err().kind(), io::ErrorKind::NotFound);
        fs::remove_dir_all(other).unwrap();
    }
}
