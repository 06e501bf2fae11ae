//! Reads segment files, and compares those of the nodes byte for byte.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::ops::Range;
use std::path::{Path, PathBuf};

/// Sizes and positions from `crates/format/FORMAT.md`.
const BATCH_HEADER_BYTES: usize = 256;
const BASE_OFFSET_POSITION: usize = 8;
const BATCH_LENGTH_POSITION: usize = 32;
const MESSAGE_COUNT_POSITION: usize = 48;
const FRAME_HEADER_BYTES: usize = 48;
const MANIFEST_INCARNATION_POSITION: usize = 32;

/// The partition of a node's Raft WAL, relative to its data directory.
pub const RAFT_LOG_DIR: &str = "cluster/log/streams/0/topics/0/partitions/0";

/// A batch in a segment.
pub struct StoredBatch {
    pub offsets: Range<u64>,
    pub byte_range: Range<usize>,
}

impl StoredBatch {
    /// The offsets and payloads of a batch whose messages all have the same length and no user
    /// headers.
    pub fn offsets_and_payloads<'a>(
        &self,
        log: &'a [u8],
    ) -> impl Iterator<Item = (u64, &'a [u8])> + use<'a> {
        let frames = &log[self.byte_range.clone()][BATCH_HEADER_BYTES..];
        let frames = frames.chunks(frames.len() / self.offsets.clone().count());
        self.offsets.clone().zip(frames.map(|frame| &frame[FRAME_HEADER_BYTES..]))
    }
}

/// Returns the complete batches at the beginning of `log`.
pub fn parse_batches(log: &[u8]) -> Vec<StoredBatch> {
    let mut found = Vec::new();
    let mut at = 0;
    while let Some(header) = log.get(at..at + BATCH_HEADER_BYTES) {
        let base = read_u64(header, BASE_OFFSET_POSITION);
        let len = read_u64(header, BATCH_LENGTH_POSITION) as usize;
        if !(BATCH_HEADER_BYTES..=log.len() - at).contains(&len) {
            break;
        }
        let offsets = base..base.saturating_add(read_u64(header, MESSAGE_COUNT_POSITION));
        found.push(StoredBatch { offsets, byte_range: at..at + len });
        at += len;
    }
    found
}

/// Checks that every partition has the same bytes in all data directories, beginning at its offset
/// in `starts` if it has one. Returns the number of bytes compared per node.
pub fn compare_partition_bytes(
    nodes: &[&Path],
    starts: &BTreeMap<PathBuf, u64>,
) -> Result<u64, String> {
    let partitions: BTreeSet<PathBuf> =
        nodes.iter().flat_map(|node| partition_dirs(node)).collect();
    let mut bytes = 0;
    for partition in partitions {
        let start = starts.get(&partition).copied().unwrap_or(0);
        let first = read_log_from_offset(&nodes[0].join(&partition), start);
        for (number, data) in nodes.iter().enumerate().skip(1) {
            let other = read_log_from_offset(&data.join(&partition), start);
            if other != first {
                let same = first.iter().zip(&other).take_while(|(a, b)| a == b).count();
                let partition = partition.display();
                let lengths = (first.len(), other.len());
                return Err(format!(
                    "{partition} differs on nodes 0 and {number} from byte {same} of {lengths:?} \
                     after offset {start}"
                ));
            }
        }
        bytes += first.len() as u64;
    }
    Ok(bytes)
}

/// The directories of partitions, relative to `data`.
fn partition_dirs(data: &Path) -> Vec<PathBuf> {
    let mut found = vec![data.to_owned()];
    for level in ["streams", "topics", "partitions"] {
        found = found.iter().flat_map(|parent| list_dir(&parent.join(level))).collect();
    }
    found.iter().map(|path| path.strip_prefix(data).unwrap().to_owned()).collect()
}

/// A partition's segments, concatenated, without the batches below `start`.
pub fn read_log_from_offset(partition: &Path, start: u64) -> Vec<u8> {
    let retained = |segment| {
        let mut bytes = fs::read(segment).unwrap();
        let deleted =
            parse_batches(&bytes).into_iter().take_while(|batch| batch.offsets.end <= start);
        bytes.split_off(deleted.last().map_or(0, |batch| batch.byte_range.end))
    };
    files_with_extension(partition, "log").into_iter().map(retained).collect::<Vec<_>>().concat()
}

/// Returns the first segment that follows a gap in the offsets. The partition must have no
/// retention.
pub fn first_segment_after_offset_gap(partition: &Path) -> Option<PathBuf> {
    let mut next = 0;
    files_with_extension(partition, "log").into_iter().find(|path| {
        let is_next = path.ends_with(format!("{next:020}.log"));
        next = parse_batches(&fs::read(path).unwrap()).last().map_or(next, |last| last.offsets.end);
        !is_next
    })
}

/// A partition's directory in `bucket`.
pub fn partition_dir_in_bucket(partition: &Path, bucket: &Path) -> Option<PathBuf> {
    let manifest = fs::read(partition.join("manifest")).ok()?;
    let incarnation = manifest
        .chunks_exact(4096)
        .map(|slot| read_u64(slot, MANIFEST_INCARNATION_POSITION))
        .max()?;
    Some(bucket.join(incarnation.to_string()))
}

/// The files with this extension, in order.
pub fn files_with_extension(directory: &Path, extension: &str) -> Vec<PathBuf> {
    let matches = |path: &PathBuf| path.extension().is_some_and(|ending| ending == extension);
    list_dir(directory).into_iter().filter(matches).collect()
}

/// Returns a directory's entries in order. A partition that was never written to may have no
/// directory.
fn list_dir(directory: &Path) -> BTreeSet<PathBuf> {
    fs::read_dir(directory).into_iter().flatten().map(|entry| entry.unwrap().path()).collect()
}

fn read_u64(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(bytes[at..at + 8].try_into().unwrap())
}

#[cfg(test)]
mod tests {
    use super::*;

    const PARTITION_DIR: &str = "streams/0/topics/0/partitions/0";

    /// Creates a data directory in which each letter of `segments` is a batch of one message. A
    /// letter's case changes the content but not the offset.
    fn data_dir_with_segments(segments: &[&str]) -> tempfile::TempDir {
        let batch = |letter: u8| {
            let mut batch = [0; BATCH_HEADER_BYTES + 1];
            batch[BASE_OFFSET_POSITION] = letter.to_ascii_lowercase() - b'a';
            batch[BATCH_LENGTH_POSITION..][..2].copy_from_slice(&257_u16.to_le_bytes());
            (batch[MESSAGE_COUNT_POSITION], batch[BATCH_HEADER_BYTES]) = (1, letter);
            batch
        };
        let data = tempfile::tempdir().unwrap();
        let partition = data.path().join(PARTITION_DIR);
        fs::create_dir_all(&partition).unwrap();
        for (number, letters) in segments.iter().enumerate() {
            let content: Vec<u8> = letters.bytes().flat_map(batch).collect();
            fs::write(partition.join(format!("{number}.log")), content).unwrap();
        }
        data
    }

    #[test]
    fn segment_boundaries_and_deleted_prefixes_may_differ_but_retained_bytes_may_not() {
        let first = data_dir_with_segments(&["ab", "c"]);
        let compare_with = |segments, start| {
            compare_partition_bytes(
                &[first.path(), data_dir_with_segments(segments).path()],
                &[(PARTITION_DIR.into(), start)].into(),
            )
        };
        assert_eq!(compare_with(&["a", "bc"], 0), Ok(3 * 257));
        assert_eq!(compare_with(&["bc"], 1), Ok(2 * 257));
        assert!(compare_with(&["abC"], 0).unwrap_err().contains("from byte 770"));
        assert!(compare_with(&["c"], 1).unwrap_err().contains("from byte 8"));
        assert!(compare_with(&[], 0).unwrap_err().contains("from byte 0"));
    }
}
