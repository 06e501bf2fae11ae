//! Checks a segment's index against its batches. An index is only a hint, so a faulty one never
//! makes its segment count as torn or corrupt.

use std::fmt;
use std::ops::Not;
use std::path::{Path, PathBuf};

use corelog_format::names;
use corelog_format::{
    BatchHeader, INDEX_ENTRY_LEN, IndexEntry, UNINDEXED_SEGMENT_BYTES_MAX, first_nonzero,
};
use schemars::JsonSchema;
use serde::Serialize;

use crate::failure::Failure;
use crate::output::json::JsonName;
use crate::scan::durable_mark::DurableState;
use crate::source::discover::Segment;
use crate::source::{AccessOptions, Source};

const ENTRY_BYTES: u64 = INDEX_ENTRY_LEN as u64;

/// The result of checking an index against its log.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub(crate) enum IndexState {
    /// Every entry points to the start of a batch, and has its offset and timestamp.
    Ok,
    /// There is no index file.
    #[default]
    Missing,
    /// No entry is wrong, but the index is out of step with the log: it is empty although the log
    /// has batches, ends inside an entry, is padded with zeros, or continues past the last batch.
    Stale,
    /// An entry contradicts the log, or the file cannot be read.
    Bad,
}

/// The state of an index, and whether it is normal: see [`is_incomplete_index_expected`].
#[derive(Debug, Clone, Copy, Default, Serialize, JsonSchema)]
pub(crate) struct IndexStatus {
    #[serde(rename = "index")]
    pub(crate) state: IndexState,
    /// The engine has yet to write the index, so its state is normal.
    #[serde(rename = "index_pending", skip_serializing_if = "Not::not")]
    #[schemars(extend("const" = true))]
    pub(crate) is_pending: bool,
}

impl IndexStatus {
    /// Whether the index needs a repair.
    pub(crate) fn is_faulty(self) -> bool {
        self.state != IndexState::Ok && !self.is_pending
    }
}

impl fmt::Display for IndexStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_pending { f.pad("pending") } else { JsonName(self.state).fmt(f) }
    }
}

/// Whether it is normal that `segment` has no index file, or an unfinished one.
///
/// The engine keeps the active segment's index in memory, stores it from time to time and completes
/// it at startup. The file is final only once the durable mark has moved to a later segment, so
/// `durable` must have been read before the index.
///
/// A missing index is also normal for a segment before the start of the log, because retention
/// deletes the index file before the log file.
pub(crate) fn is_incomplete_index_expected(segment: &Segment, durable: &DurableState) -> bool {
    let Some((base, mark)) = segment.offset_in_name.zip(durable.mark()) else { return false };
    let start_now = || DurableState::read_or_unknown(segment.path.parent()?).first_local_offset();
    base >= mark.segment || start_now() > Some(base)
}

/// Compares index entries with batches in a single pass. Both are in ascending order, so memory use
/// is constant.
pub(crate) struct IndexChecker<'a> {
    segment: &'a Segment,
    durable: &'a DurableState,
    index_file: Option<Source>,
    /// File position of the first entry not yet compared.
    next_entry_position: u64,
    checked_batches: u64,
    next_offset: u64,
    /// The log position at which damage starts. Entries between it and the next batch cannot be
    /// checked.
    log_damage_position: Option<u64>,
    state: IndexState,
    read_error: Option<Failure>,
}

impl<'a> IndexChecker<'a> {
    /// Opens the index of `segment`. An absent or unreadable file is not an error, but is recorded
    /// in the [`IndexState`]. Call this before opening the log, so that a growing index does not
    /// appear to be ahead of it.
    pub(crate) fn open(
        segment: &'a Segment,
        durable: &'a DurableState,
        access: AccessOptions,
    ) -> Self {
        let opened = Source::open(&index_path_of(&segment.path), segment.symlink_policy, access);
        let (source, state, read_error) = match opened {
            Ok(source) => (Some(source), IndexState::Ok, None),
            Err(failure) if failure.is_not_found() => (None, IndexState::Missing, None),
            Err(failure) => (None, IndexState::Bad, Some(failure)),
        };
        IndexChecker {
            segment,
            durable,
            index_file: source,
            next_entry_position: 0,
            checked_batches: 0,
            next_offset: 0,
            log_damage_position: None,
            state,
            read_error,
        }
    }

    /// Checks the entries up to the log's next batch, which is at position `at`.
    pub(crate) fn check_batch(&mut self, at: u64, header: &BatchHeader) {
        self.checked_batches += 1;
        self.next_offset = header.end_offset().unwrap_or(u64::MAX);
        let damaged_from = self.log_damage_position.take();
        let mut has_entry = false;
        while let Some(entry) = self.peek_entry() {
            if entry.position > at {
                return;
            }
            let matches_batch = entry.position == at
                && entry.base_offset == header.base_offset
                && entry.base_timestamp == header.base_timestamp;
            let in_damage =
                entry.position < at && damaged_from.is_some_and(|from| from <= entry.position);
            // A batch may have only one entry, so a duplicate is an error.
            if !(matches_batch && !has_entry || in_damage) {
                self.state = self.classify_mismatch(&entry);
                return;
            }
            has_entry |= matches_batch;
            self.next_entry_position += ENTRY_BYTES;
        }
    }

    /// Returns the state of an index whose next entry does not match the log: stale if only zero
    /// padding remains, and bad otherwise.
    fn classify_mismatch(&mut self, entry: &IndexEntry) -> IndexState {
        let Some(source) = &mut self.index_file else { return self.state };
        if first_nonzero(&entry.encode()).is_some() {
            return IndexState::Bad;
        }
        match source.is_zero_to_end(self.next_entry_position) {
            Ok(true) => IndexState::Stale,
            Ok(false) => IndexState::Bad,
            Err(failure) => {
                self.read_error = Some(failure);
                IndexState::Bad
            }
        }
    }

    /// Records damage at log position `at`.
    pub(crate) fn record_damage(&mut self, at: u64) {
        self.log_damage_position = Some(at);
    }

    /// Returns the state, given that the readable part of the log ends at `end`, and the error if
    /// the index could not be read.
    pub(crate) fn finish(mut self, end: u64) -> (IndexStatus, Option<Failure>) {
        let IndexChecker { segment, durable, .. } = self;
        let is_expected = || is_incomplete_index_expected(segment, durable);
        if let (Some(len), IndexState::Ok) = (self.index_file.as_ref().map(Source::len), self.state)
        {
            self.state = match self.peek_entry() {
                // A crash can leave the index ahead of the log. Both the position and the offset
                // are then beyond its end.
                Some(e) if e.position >= end && e.base_offset >= self.next_offset => {
                    IndexState::Stale
                }
                Some(entry) => self.classify_mismatch(&entry),
                None if len == 0 && end <= UNINDEXED_SEGMENT_BYTES_MAX && is_expected() => {
                    IndexState::Ok
                }
                // Any other empty index is stale if the log has batches.
                None if len < ENTRY_BYTES && (len > 0 || self.checked_batches > 0) => {
                    IndexState::Stale
                }
                None if !len.is_multiple_of(ENTRY_BYTES) => IndexState::Stale,
                // Keep the state, which `peek_entry` has set to `Bad` if the read failed.
                None => self.state,
            };
        }
        let is_pending = match self.state {
            IndexState::Missing => self.checked_batches == 0 || is_expected(),
            // A stale index counts as normal only if the log still has all its durable bytes.
            IndexState::Stale => end >= durable.durable_len(segment) && is_expected(),
            IndexState::Ok | IndexState::Bad => false,
        };
        (IndexStatus { state: self.state, is_pending }, self.read_error)
    }

    /// Returns the next entry, unless the index has ended or a problem was already found.
    fn peek_entry(&mut self) -> Option<IndexEntry> {
        let (Some(source), IndexState::Ok) = (&mut self.index_file, self.state) else {
            return None;
        };
        match source.read_window(self.next_entry_position, ENTRY_BYTES) {
            Ok(window) => window.first_chunk().map(IndexEntry::decode),
            Err(failure) => {
                self.state = IndexState::Bad;
                self.read_error = Some(failure);
                None
            }
        }
    }
}

/// The path of the index that belongs to a log.
pub(crate) fn index_path_of(log: &Path) -> PathBuf {
    names::with_suffix(log, names::INDEX_SUFFIX)
}
