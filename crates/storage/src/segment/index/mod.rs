//! The sparse index of one segment. It is only a hint for where to start reading, and is never
//! trusted.
//!
//! There is one entry for the first batch that starts at or after each multiple of `index_step`
//! bytes. An entry is used only after the batch that it points to has been verified. If the index
//! file is wrong in any way, the log is read instead and the index is rebuilt.

mod load;

use corelog_format::{INDEX_ENTRY_LEN, IndexEntry, UNINDEXED_SEGMENT_BYTES_MAX};
use corelog_io::{Buf, File, IoError, align_down, align_up};

pub(crate) use load::{OPEN_OPTIONS, load};

/// Entries with a higher position are rejected. No file is this long, and reading there would fail
/// as an invalid argument, so a corrupt entry could otherwise fail a poll.
const POSITION_MAX: u64 = i64::MAX as u64 / 2;

/// Entries of one segment in memory, ascending in offset, time and position.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct SparseIndex {
    entries: Vec<IndexEntry>,
    /// The number of leading entries that are stored in the index file.
    saved_entries: usize,
    /// Whether the file still holds entries that were removed in memory. The next write truncates
    /// them.
    file_has_stale_entries: bool,
    /// Whether the file is known to exist and to be empty.
    is_file_empty: bool,
}

/// A change that the index file of an active segment needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum IndexFileChange {
    /// Create the file, or remove what it holds. The segment is too short to need an index.
    Empty,
    /// Perform [`SparseIndex::prepare_write`].
    WriteEntries,
}

impl SparseIndex {
    /// Returns a copy of up to `count` entries, starting with the last entry at or before
    /// `position`.
    pub(crate) fn excerpt(&self, position: u64, count: usize) -> SparseIndex {
        let first =
            self.entries.partition_point(|entry| entry.position <= position).saturating_sub(1);
        let entries = self.entries[first..].iter().take(count).copied().collect();
        SparseIndex { entries, ..SparseIndex::default() }
    }

    pub(crate) fn entries(&self) -> &[IndexEntry] {
        &self.entries
    }

    /// Adds `entry` if its position is in a later `step`-sized range of the file than the last
    /// entry's. If the last entry has the same position but different values, `entry` replaces it.
    pub(crate) fn record_batch(&mut self, entry: IndexEntry, step: u64) {
        if self.entries.last().is_some_and(|last| last.position == entry.position && *last != entry)
        {
            self.remove_last(1);
        }
        if self.entries.last().is_none_or(|last| entry.position / step > last.position / step) {
            // Allocate exactly one entry at first. With many partitions, most never get a second.
            self.entries.reserve_exact(usize::from(self.entries.is_empty()));
            self.entries.push(entry);
        }
    }

    /// Removes the entries at or above `position`.
    pub(crate) fn truncate_at(&mut self, position: u64) {
        self.keep_first(self.entries.partition_point(|entry| entry.position < position));
    }

    /// Removes the last `count` entries.
    pub(crate) fn remove_last(&mut self, count: usize) {
        self.keep_first(self.entries.len().saturating_sub(count));
    }

    fn keep_first(&mut self, entries: usize) {
        self.entries.truncate(entries);
        self.file_has_stale_entries |= entries < self.saved_entries;
        self.saved_entries = self.saved_entries.min(entries);
    }

    /// The last entry at or below `offset`.
    pub(crate) fn entry_at_or_below_offset(&self, offset: u64) -> Option<IndexEntry> {
        let count = self.entries.partition_point(|entry| entry.base_offset <= offset);
        self.entries[..count].last().copied()
    }

    /// Returns the last entry at or after offset `from` whose batch is older than `timestamp`. If
    /// timestamps ascend from `from` on, a search for `timestamp` can start at this entry.
    pub(crate) fn last_entry_before_time(&self, from: u64, timestamp: u64) -> Option<IndexEntry> {
        let entries = &self.entries[self.entries.partition_point(|e| e.base_offset < from)..];
        let count = entries.partition_point(|entry| entry.base_timestamp < timestamp);
        entries[..count].last().copied()
    }

    /// The last entry at or below file position `position`.
    pub(crate) fn entry_at_or_below_position(&self, position: u64) -> Option<IndexEntry> {
        let count = self.entries.partition_point(|entry| entry.position <= position);
        self.entries[..count].last().copied()
    }

    /// The number of entries that are not in the file yet.
    pub(crate) fn unsaved_entries(&self) -> usize {
        self.entries.len() - self.saved_entries
    }

    /// What the file needs while its segment is active and has `segment_bytes`, if anything.
    pub(crate) fn change_for_active_file(&self, segment_bytes: u64) -> Option<IndexFileChange> {
        if (1..=UNINDEXED_SEGMENT_BYTES_MAX).contains(&segment_bytes) && self.saved_entries == 0 {
            return (!self.is_file_empty).then_some(IndexFileChange::Empty);
        }
        self.has_unsaved_changes().then_some(IndexFileChange::WriteEntries)
    }

    /// Whether [`SparseIndex::prepare_write`] has anything to write.
    fn has_unsaved_changes(&self) -> bool {
        self.saved_entries < self.entries.len()
            || (self.file_has_stale_entries && !self.entries.is_empty())
    }

    /// Prepares the write that brings the file up to date. Pass its result to
    /// [`SparseIndex::mark_saved`]. Returns `None` if nothing is unsaved or no buffer is free.
    pub(crate) fn prepare_write<B: Buf>(
        &self,
        alloc: impl FnOnce(usize) -> Option<B>,
    ) -> Option<IndexWrite<B::Bytes>> {
        if !self.has_unsaved_changes() {
            return None;
        }
        // Write at least the last entry, because a file that only needs truncating has no unsaved
        // entries.
        let entries = self.entries.len();
        let start =
            align_down((self.saved_entries.min(entries - 1) * INDEX_ENTRY_LEN) as u64) as usize;
        let len = align_up((entries * INDEX_ENTRY_LEN - start) as u64) as usize;
        let mut buf = alloc(len)?;
        let encoded = encode(&self.entries[start / INDEX_ENTRY_LEN..]);
        // The first entry may straddle the block boundary.
        let bytes = &encoded[start % INDEX_ENTRY_LEN..];
        buf.as_mut()[..bytes.len()].copy_from_slice(bytes);
        buf.as_mut()[bytes.len()..].fill(0);
        Some(IndexWrite {
            file_position: start as u64,
            bytes: buf.freeze(len),
            entries_after_write: entries,
        })
    }

    /// Records that the file now holds exactly the first `entries` entries.
    pub(crate) fn mark_saved(&mut self, entries: usize) {
        self.saved_entries = self.saved_entries.max(entries.min(self.entries.len()));
        self.file_has_stale_entries &= entries != self.entries.len();
        self.is_file_empty = entries == 0;
    }
}

/// Encodes `entries` as the content of an index file or object.
pub(crate) fn encode(entries: &[IndexEntry]) -> Vec<u8> {
    entries.iter().map(IndexEntry::encode).collect::<Vec<_>>().into_flattened()
}

/// An index file after a successful [`IndexWrite`].
pub(crate) struct SavedIndex {
    pub(crate) total_entries: usize,
}

/// One write of an index file.
pub(crate) struct IndexWrite<S> {
    file_position: u64,
    bytes: S,
    entries_after_write: usize,
}

impl<S: corelog_io::SharedBytes> IndexWrite<S> {
    /// Performs the write, and truncates the padding so that other readers see no all-zero entries.
    pub(crate) async fn write_to<F: File<Bytes = S>>(
        self,
        file: &F,
    ) -> Result<SavedIndex, IoError> {
        file.write_at(self.bytes, self.file_position).await?;
        file.set_len((self.entries_after_write * INDEX_ENTRY_LEN) as u64).await?;
        Ok(SavedIndex { total_entries: self.entries_after_write })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(n: u64) -> IndexEntry {
        IndexEntry { base_offset: n * 10, base_timestamp: 1000 + n, position: n * 65536 }
    }

    fn parse(bytes: &[u8]) -> SparseIndex {
        let mut loaded = load::BoundedIndexBuilder::new(1, usize::MAX);
        loaded.try_add_encoded_entries(bytes);
        loaded.into_index()
    }

    #[test]
    fn parsing_stops_where_entries_stop_ascending() {
        let good = [entry(0), entry(1), entry(2)];
        assert_eq!(parse(&encode(&good)).entries(), good);
        let mut padded = encode(&good);
        padded.extend([0; 4096]);
        assert_eq!(parse(&padded).entries(), good);
        assert_eq!(parse(&encode(&good)[..71]).entries(), &good[..2], "torn entry");
        assert_eq!(parse(&encode(&[entry(2), entry(1)])).entries(), &[entry(2)]);
        let beyond = IndexEntry { position: 1 << 63, ..entry(3) };
        assert_eq!(parse(&encode(&[entry(0), beyond])).entries(), &[entry(0)]);
        assert!(parse(&[0; 240]).entries().is_empty());
        assert!(parse(&[]).entries().is_empty());
    }

    #[test]
    fn the_index_keeps_one_entry_per_configured_byte_interval() {
        let mut index = SparseIndex::default();
        for position in (0..400_000).step_by(10_000) {
            let n = position / 10_000;
            index.record_batch(
                IndexEntry { base_offset: n, base_timestamp: n + 1, position },
                65_536,
            );
        }
        let at: Vec<u64> = index.entries().iter().map(|e| e.position).collect();
        assert_eq!(at, [0, 70_000, 140_000, 200_000, 270_000, 330_000]);
    }

    #[test]
    fn lookups_return_the_last_entry_at_or_below_the_key() {
        let index = parse(&encode(&[entry(0), entry(1), entry(2)]));
        assert_eq!(index.entry_at_or_below_offset(9), Some(entry(0)));
        assert_eq!(index.entry_at_or_below_offset(10), Some(entry(1)));
        assert_eq!(index.entry_at_or_below_offset(u64::MAX), Some(entry(2)));
        assert_eq!(index.last_entry_before_time(0, 1000), None);
        assert_eq!(index.last_entry_before_time(0, 1001), Some(entry(0)));
        assert_eq!(index.last_entry_before_time(1, 1001), None);
        assert_eq!(index.last_entry_before_time(1, 1002), Some(entry(1)));
        assert_eq!(index.entry_at_or_below_position(65535), Some(entry(0)));
        let later = parse(&encode(&[entry(3)]));
        assert_eq!(later.entry_at_or_below_offset(29), None);
    }

    #[test]
    fn truncation_drops_entries_at_or_above_the_position() {
        let mut index = parse(&encode(&[entry(0), entry(1), entry(2)]));
        index.truncate_at(65536 * 3);
        assert!(!index.has_unsaved_changes());
        index.truncate_at(65536);
        assert_eq!(index.entries(), &[entry(0)]);
        assert!(index.has_unsaved_changes(), "the file still has the removed entries");
        index.mark_saved(1);
        assert!(!index.has_unsaved_changes());
        index.record_batch(entry(1), 65536);
        assert!(index.has_unsaved_changes());
    }

    #[test]
    fn a_short_active_segment_needs_its_file_emptied_once_unless_that_holds_its_entry() {
        let mut index = SparseIndex::default();
        assert_eq!(index.change_for_active_file(0), None);
        index.record_batch(entry(0), 65536);
        assert_eq!(index.change_for_active_file(4096), Some(IndexFileChange::Empty));
        index.mark_saved(0);
        assert_eq!(index.change_for_active_file(4096), None);
        assert_eq!(index.change_for_active_file(4097), Some(IndexFileChange::WriteEntries));
        assert_eq!(parse(&encode(&[entry(0)])).change_for_active_file(4096), None);
    }

    #[test]
    fn a_batch_replaces_a_conflicting_last_entry_at_its_position() {
        let mut index = parse(&encode(&[entry(0), entry(1)]));
        index.record_batch(entry(1), 65536);
        assert!(!index.has_unsaved_changes());
        let other = IndexEntry { base_timestamp: 7, ..entry(1) };
        index.record_batch(other, 65536);
        assert_eq!(index.entries(), &[entry(0), other]);
        assert!(index.has_unsaved_changes());
    }
}
