//! Compares the segment files of stopped nodes, byte for byte.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

/// Positions of fields, from `docs/format.md`: in a batch header, and in a manifest slot.
const BASE_OFFSET: usize = 8;
const BATCH_LENGTH: usize = 32;
const INCARNATION: usize = 32;

/// Checks that every partition has the same bytes in all data directories, each given with its tier
/// if it has one. Returns how many bytes a node has.
pub fn compare(nodes: &[(&Path, Option<&Path>)]) -> Result<u64, String> {
    let partitions: BTreeSet<PathBuf> = nodes.iter().flat_map(|node| partitions(node.0)).collect();
    let mut bytes = 0;
    for partition in partitions {
        let first = log(&nodes[0].0.join(&partition), nodes[0].1)?;
        for (number, (data, tier)) in nodes.iter().enumerate().skip(1) {
            let other = log(&data.join(&partition), *tier)?;
            if other != first {
                let same = first.iter().zip(&other).take_while(|(a, b)| a == b).count();
                let (partition, lengths) = (partition.display(), (first.len(), other.len()));
                return Err(format!(
                    "{partition} differs on nodes 0 and {number} from byte {same} of {lengths:?}"
                ));
            }
        }
        bytes += first.len() as u64;
    }
    Ok(bytes)
}

/// The directories of partitions, relative to `data`.
fn partitions(data: &Path) -> Vec<PathBuf> {
    let mut found = vec![data.to_owned()];
    for level in ["streams", "topics", "partitions"] {
        found = found.iter().flat_map(|parent| entries(&parent.join(level))).collect();
    }
    found.iter().map(|path| path.strip_prefix(data).unwrap().to_owned()).collect()
}

/// A partition's segments, concatenated; the evicted ones come from the tier.
fn log(partition: &Path, tier: Option<&Path>) -> Result<Vec<u8>, String> {
    let local = segments(partition);
    let mut bytes = Vec::new();
    if let (Some(tier), Some(first)) = (tier, local.first()) {
        let start = first.file_stem().unwrap().to_string_lossy().parse().unwrap();
        let manifest = fs::read(partition.join("manifest")).unwrap();
        let incarnation = manifest.chunks(4096).map(|slot| field(slot, INCARNATION)).max().unwrap();
        bytes = evicted(&tier.join(incarnation.to_string()), start)?;
    }
    for segment in local {
        bytes.extend_from_slice(&fs::read(segment).unwrap());
    }
    Ok(bytes)
}

/// The batches below offset `end`. A kill can leave a segment uploaded more than once.
fn evicted(objects: &Path, end: u64) -> Result<Vec<u8>, String> {
    let mut batches = BTreeMap::new();
    for object in segments(objects) {
        let bytes = fs::read(&object).unwrap();
        let mut rest = &bytes[..];
        while !rest.is_empty() {
            let len = rest.get(..256).map_or(0, |header| field(header, BATCH_LENGTH) as usize);
            let split = rest.split_at_checked(len).filter(|_| len >= 256);
            let (batch, behind) = split.ok_or_else(|| format!("{} is torn", object.display()))?;
            let base = field(batch, BASE_OFFSET);
            if batches.entry(base).or_insert_with(|| batch.to_vec()) != batch {
                return Err(format!("{} has another batch at {base}", object.display()));
            }
            rest = behind;
        }
    }
    Ok(batches.range(..end).map(|(_, batch)| &batch[..]).collect::<Vec<_>>().concat())
}

fn segments(directory: &Path) -> Vec<PathBuf> {
    let is_segment = |path: &PathBuf| path.extension().is_some_and(|ending| ending == "log");
    entries(directory).into_iter().filter(is_segment).collect()
}

/// In order. A partition that was never written to may have no directory.
fn entries(directory: &Path) -> BTreeSet<PathBuf> {
    fs::read_dir(directory).into_iter().flatten().map(|entry| entry.unwrap().path()).collect()
}

fn field(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(bytes[at..at + 8].try_into().unwrap())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn segment_boundaries_may_differ_but_bytes_may_not() {
        let node = |segments: &[&str]| {
            let data = tempfile::tempdir().unwrap();
            let partition = data.path().join("streams/0/topics/0/partitions/0");
            fs::create_dir_all(&partition).unwrap();
            for (number, content) in segments.iter().enumerate() {
                fs::write(partition.join(format!("{number}.log")), content).unwrap();
            }
            data
        };
        let first = node(&["ab", "c"]);
        let against = |segments| compare(&[(first.path(), None), (node(segments).path(), None)]);
        assert_eq!(against(&["a", "bc"]), Ok(3));
        assert!(against(&["abd"]).unwrap_err().contains("from byte 2"));
        assert!(against(&[]).unwrap_err().contains("from byte 0"));
    }
}
