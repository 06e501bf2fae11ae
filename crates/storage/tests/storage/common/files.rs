//! The files of the tests' partition: their paths, their contents, and ways to damage them.

use std::collections::BTreeMap;

use corelog_format::{Expect, IndexEntry, SLOT_LEN, Step, scan};
use corelog_io::sim::{FaultId, SimDisk};

use super::*;

pub fn partition_file(name: impl AsRef<Path>) -> PathBuf {
    default_location().dir.join(name)
}

pub fn log_file(first_offset: u64) -> PathBuf {
    partition_file(format!("{first_offset:020}.log"))
}

pub fn index_file(first_offset: u64) -> PathBuf {
    partition_file(format!("{first_offset:020}.index"))
}

pub fn manifest_path() -> PathBuf {
    partition_file(corelog_storage::MANIFEST_FILE)
}

pub fn file_name(path: &Path) -> String {
    path.file_name().unwrap().to_str().unwrap().to_owned()
}

/// Returns the first offsets of the segments in the partition's directory.
pub fn segment_offsets(sim: &Sim) -> Vec<u64> {
    let names = sim.disk().files();
    let names = names.iter().filter(|p| p.parent() == Some(&default_location().dir));
    names.filter_map(|p| file_name(p).strip_suffix(".log")?.parse().ok()).collect()
}

/// Returns the contents of the files whose names end with `ending`.
pub fn files_ending_with(sim: &Sim, ending: &str) -> BTreeMap<PathBuf, Vec<u8>> {
    let files = sim.disk().files().into_iter().filter(|path| file_name(path).ends_with(ending));
    files.map(|path| (path.clone(), sim.disk().contents(path).unwrap())).collect()
}

pub fn files_except_manifest(disk: &SimDisk) -> Vec<(Vec<u8>, PathBuf)> {
    let paths = disk.files().into_iter().filter(|path| file_name(path) != "manifest");
    paths.map(|path| (disk.contents(&path).unwrap(), path)).collect()
}

/// Returns a simulator whose disk holds `count` segments of one batch each.
pub fn sim_with_segments(count: u64) -> Sim {
    let sim = Sim::new(count);
    for offset in 0..count {
        sim.disk().put(log_file(offset), &stored_batch(offset, 5_000 + offset, offset)).unwrap();
    }
    sim
}

/// Returns the headers of the batches in a segment file, using the dump tool's scan. Panics unless
/// only zeros follow them.
fn batch_headers_in(bytes: &[u8]) -> Vec<BatchHeader> {
    let headers = scan(bytes, 0, Expect::default()).map_while(|step| match step {
        Step::Batch { batch, .. } => Some(*batch.header()),
        Step::End { .. } => None,
        other => panic!("not clean: {other:?}"),
    });
    headers.collect()
}

/// Returns the base offset of each batch in a segment file that ends cleanly.
pub fn batch_offsets_in(bytes: &[u8]) -> Vec<u64> {
    batch_headers_in(bytes).iter().map(|header| header.base_offset).collect()
}

/// Returns the position at which an external reader finds the end of the batches in a segment
/// file, and their end offset. Panics unless only zeros follow.
pub fn end_of_batches(bytes: &[u8]) -> (u64, Option<u64>) {
    let Some(Step::End { at }) = scan(bytes, 0, Expect::default()).last() else { panic!("no end") };
    (at, batch_headers_in(bytes).last().and_then(BatchHeader::end_offset))
}

pub fn index_entries(bytes: &[u8]) -> Vec<IndexEntry> {
    bytes.chunks_exact(24).map(|raw| IndexEntry::decode(raw.try_into().unwrap())).collect()
}

/// Applies `change` to every entry of an index file except the first.
pub fn change_index_entries(sim: &Sim, index: &Path, change: fn(&mut IndexEntry)) {
    for (i, mut entry) in (0..).zip(index_entries(&sim.disk().contents(index).unwrap())).skip(1) {
        change(&mut entry);
        sim.disk().overwrite(index, i * 24, &entry.encode()).unwrap();
    }
}

/// Flips a bit in both manifest slots. The damage survives a power cut.
pub fn corrupt_both_manifest_slots(sim: &Sim) {
    for slot in [0, SLOT_LEN as u64] {
        sim.disk().flip_bit(manifest_path(), slot + 20, 1).unwrap();
    }
}

/// Makes every read of `file` fail that includes the byte `at`.
pub fn make_unreadable(sim: &Sim, file: &str, at: u64) -> FaultId {
    sim.disk().inject(Fault::fail(errno::EIO).of(IoOp::Read).on(file).over(at..at + 1).for_ever())
}

/// Makes the first block of segment 0 unreadable that begins at or after `at`.
pub fn inject_bad_sector(sim: &Sim, at: u64) -> FaultId {
    make_unreadable(sim, &file_name(&log_file(0)), at.next_multiple_of(4096))
}
