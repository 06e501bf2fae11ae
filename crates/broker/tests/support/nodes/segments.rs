//! Helpers for the segment files of the first partition, either in a node's data directory or in
//! the directory of its Raft log.

use std::fs;
use std::path::{Path, PathBuf};

use corelog_testkit::wait::until;

use super::leader_client::payload_prefix;

pub(crate) const PARTITION_DIR: &str = "streams/0/topics/0/partitions/0";
/// Four messages of this length fill a segment of 1 MiB.
pub(crate) const LARGE_PAYLOAD_BYTES: usize = 300_000;

pub(crate) fn segment_paths(root: &Path) -> Vec<PathBuf> {
    let files = fs::read_dir(root.join(PARTITION_DIR)).unwrap().map(|entry| entry.unwrap().path());
    let mut logs: Vec<_> =
        files.filter(|path| path.extension().is_some_and(|it| it == "log")).collect();
    logs.sort();
    logs
}

/// The first offset of each segment.
pub(crate) fn base_offsets(root: &Path) -> Vec<u64> {
    let base = |path: PathBuf| path.file_stem().unwrap().to_str().unwrap().parse().unwrap();
    segment_paths(root).into_iter().map(base).collect()
}

/// The segment that holds the message at `offset`, and the position of its payload in that file.
fn find_payload_file_and_position(root: &Path, offset: u64) -> Option<(PathBuf, usize)> {
    segment_paths(root).into_iter().find_map(|path| {
        let bytes = fs::read(&path).ok()?;
        let label = payload_prefix(offset);
        let at = bytes.windows(label.len()).position(|it| it == label.as_bytes())?;
        Some((path, at))
    })
}

/// Waits until a segment file contains the message at `offset`.
pub(crate) fn await_message_in_segment(root: &Path, offset: u64) {
    let what = format!("{} in {}", payload_prefix(offset), root.display());
    until(&what, || find_payload_file_and_position(root, offset), Option::is_some);
}

/// Damages the message at `offset`.
pub(crate) fn flip_bit_in_message(root: &Path, offset: u64) {
    let Some((path, at)) = find_payload_file_and_position(root, offset) else {
        panic!("{root:?} lacks message {offset}")
    };
    let mut bytes = fs::read(&path).unwrap();
    bytes[at] ^= 1;
    fs::write(path, bytes).unwrap();
}
