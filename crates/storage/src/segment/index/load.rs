//! Loads an index in bounded memory, whatever its file holds.

use corelog_format::{INDEX_ENTRY_LEN, IndexEntry};
use corelog_io::{BLOCK, File, IoError, Open, align_up, found};

use super::{POSITION_MAX, SparseIndex};

/// The number of bytes read at once: a multiple of both the entry size and the block size. It holds
/// the index of a 1 GiB segment with one entry per 64 KiB.
const READ_CHUNK_BYTES: usize = 4 * (INDEX_ENTRY_LEN * BLOCK);
/// The maximum number of entries kept in memory per index. A file with more is thinned out evenly.
/// That can happen because the reference server (Iggy) may write one entry per batch, and the
/// configured interval between entries may be as small as a block.
const ENTRIES_MAX: usize = 1 << 16;
/// The maximum size of an index file: one entry per batch in a 1 GiB segment of the smallest
/// batches.
const FILE_BYTES_MAX: u64 = 96 << 20;

/// How index files are opened.
pub(crate) const OPEN_OPTIONS: Open =
    Open { write: false, create_new: false, dsync: false, lock: false, short: true };

/// Loads the index from the `opened` file, keeping at most one entry per `entry_spacing_bytes` of
/// log. A missing or unusable file gives an empty index, which is always correct. Returns `None`
/// after an I/O error. The caller may then use an empty index, but should not cache it.
pub(crate) async fn load<F: File>(
    opened: Result<F, IoError>,
    entry_spacing_bytes: u64,
) -> Option<SparseIndex> {
    let Some(file) = found(opened).ok()? else { return Some(SparseIndex::default()) };
    let len = file.len().await.ok()?.min(FILE_BYTES_MAX);
    let mut builder = BoundedIndexBuilder::new(entry_spacing_bytes, ENTRIES_MAX);
    let mut at = 0;
    while at < len {
        let requested = align_up(len - at).min(READ_CHUNK_BYTES as u64) as usize;
        let bytes = file.read_at(at, requested).await.ok()?;
        let bytes = bytes.as_ref();
        if !builder.try_add_encoded_entries(bytes) || bytes.len() < requested {
            break;
        }
        at += READ_CHUNK_BYTES as u64;
    }
    Some(SparseIndex { is_file_empty: len == 0, ..builder.into_index() })
}

/// Builds an index of at most `max_entries` entries, doubling the interval between entries whenever
/// it is full.
pub(super) struct BoundedIndexBuilder {
    index: SparseIndex,
    /// The offset and position of the last entry that was read.
    last_offset_and_position: Option<(u64, u64)>,
    /// The number of entries that were read.
    entries_seen: usize,
    entry_interval_bytes: u64,
    max_entries: usize,
}

impl BoundedIndexBuilder {
    pub(super) fn new(step: u64, max_entries: usize) -> Self {
        BoundedIndexBuilder {
            index: SparseIndex::default(),
            last_offset_and_position: None,
            entries_seen: 0,
            entry_interval_bytes: step,
            max_entries,
        }
    }

    /// Adds the entries in one piece of the file. Returns false at an entry that does not ascend,
    /// such as padding, a torn entry or garbage.
    pub(super) fn try_add_encoded_entries(&mut self, piece: &[u8]) -> bool {
        for raw in piece.as_chunks().0 {
            let entry = IndexEntry::decode(raw);
            let key = (entry.base_offset, entry.position);
            let ascends =
                self.last_offset_and_position.is_none_or(|last| last.0 < key.0 && last.1 < key.1);
            if !ascends || *raw == [0; INDEX_ENTRY_LEN] || entry.position > POSITION_MAX {
                return false;
            }
            self.last_offset_and_position = Some(key);
            self.entries_seen += 1;
            self.index.record_batch(entry, self.entry_interval_bytes);
            while self.index.entries().len() > self.max_entries {
                self.entry_interval_bytes = self.entry_interval_bytes.saturating_mul(2);
                let all = std::mem::take(&mut self.index);
                all.entries()
                    .iter()
                    .for_each(|entry| self.index.record_batch(*entry, self.entry_interval_bytes));
            }
        }
        true
    }

    /// Returns the index. If entries were left out, it is marked as unsaved, so that the whole file
    /// is rewritten.
    pub(super) fn into_index(mut self) -> SparseIndex {
        match self.entries_seen == self.index.entries.len() {
            true => self.index.saved_entries = self.entries_seen,
            false => self.index.file_has_stale_entries = true,
        }
        self.index
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use corelog_io::sim::Sim;
    use corelog_io::{Disk, IoOp, Open};

    use super::*;

    fn encode_entries(entries: impl Iterator<Item = (u64, u64)>) -> Vec<u8> {
        let entry = |(n, position)| IndexEntry { base_offset: n, base_timestamp: n + 1, position };
        entries.flat_map(|e| entry(e).encode()).collect()
    }

    fn positions(index: &SparseIndex) -> Vec<u64> {
        index.entries().iter().map(|entry| entry.position).collect()
    }

    #[test]
    fn more_entries_than_fit_are_thinned_out_evenly() {
        let mut builder = BoundedIndexBuilder::new(100, 8);
        assert!(builder.try_add_encoded_entries(&encode_entries((0..20).map(|n| (n, n * 50)))));
        assert_eq!(positions(&builder.index), [0, 200, 400, 600, 800]);
        assert!(builder.try_add_encoded_entries(&encode_entries((20..40).map(|n| (n, n * 50)))));
        assert_eq!(positions(&builder.index), [0, 400, 800, 1200, 1600]);
        assert!(!builder.try_add_encoded_entries(&encode_entries(
            [(41, 3_000), (0, 0), (42, 5_000)].into_iter()
        )));
        assert!(
            !builder.try_add_encoded_entries(&encode_entries([(12, 9_000)].into_iter())),
            "it goes back"
        );
        assert_eq!(positions(&builder.index), [0, 400, 800, 1200, 1600, 3000]);
    }

    #[test]
    fn huge_positions_do_not_overflow_the_entry_interval_or_exceed_the_entry_limit() {
        let mut builder = BoundedIndexBuilder::new(u64::MAX / 4, 2);
        builder.try_add_encoded_entries(&encode_entries((0..9).map(|n| (n, n * (u64::MAX / 9)))));
        assert!(builder.index.entries().len() <= 2, "{:?}", builder.index);
    }

    const PATH: &str = "/0.index";

    async fn load_index(sim: &Sim, step: u64) -> SparseIndex {
        load(sim.disk().open(Path::new(PATH), Open::default()).await, step).await.unwrap()
    }

    /// Encodes `count` entries for batches of `batch_len` bytes.
    fn evenly_spaced_entries(count: u64, batch_len: u64) -> Vec<u8> {
        encode_entries((0..count).map(|n| (n, n * batch_len)))
    }

    #[test]
    fn an_index_file_larger_than_one_read_is_loaded_completely() {
        let sim = Sim::new(1);
        let count = (2 * READ_CHUNK_BYTES / INDEX_ENTRY_LEN + 5) as u64;
        sim.run(async {
            assert_eq!(load_index(&sim, 4096).await, SparseIndex::default(), "none");
            let mut padded = evenly_spaced_entries(count, 5_000);
            padded.resize(padded.len().next_multiple_of(BLOCK), 0);
            sim.disk().put(PATH, &padded).unwrap();
            let index = load_index(&sim, 64 << 10).await;
            let last = index.entries().last().unwrap();
            assert!(last.position > (count - 20) * 5_000, "{last:?}");
            assert!(index.entries().len() as u64 <= count * 5_000 / (64 << 10) + 1);
        });
    }

    #[test]
    fn a_small_index_file_is_loaded_with_a_small_read() {
        let sim = Sim::new(2);
        sim.run(async {
            sim.disk().put(PATH, &evenly_spaced_entries(200, 5_000)).unwrap();
            let before = sim.disk().bytes(IoOp::Read);
            assert_eq!(load_index(&sim, 4096).await.entries().len(), 200);
            assert_eq!(sim.disk().bytes(IoOp::Read) - before, 8192);
        });
    }

    /// After a save, the file matches the index in memory, even if entries were left out during
    /// loading.
    #[test]
    fn an_index_saved_after_loading_reloads_identically() {
        for step in [100, 1_000, 64 << 10] {
            let sim = Sim::new(3);
            sim.run(async {
                sim.disk().put(PATH, &evenly_spaced_entries(400, 500)).unwrap();
                let options = Open { write: true, ..Open::default() };
                let file = sim.disk().open(Path::new(PATH), options).await.unwrap();
                let mut index = load_index(&sim, step).await;
                assert_eq!(index.has_unsaved_changes(), step > 500, "{step}: some were left out");
                let entry = IndexEntry { base_offset: 400, base_timestamp: 9, position: 1 << 20 };
                index.record_batch(entry, step);
                let write = index.prepare_write(|len| sim.disk().alloc(len)).unwrap();
                index.mark_saved(write.write_to(&file).await.unwrap().total_entries);
                assert!(!index.has_unsaved_changes());
                assert_eq!(load_index(&sim, step).await, index, "{step}");
            });
        }
    }
}
