//! Rebuilds an index from the batches of its log, by the engine's rule: one entry for the first
//! batch that starts in each `INDEX_INTERVAL_BYTES` interval of the log.

use std::path::Path;

use corelog_format::{BatchHeader, IndexEntry};

use crate::failure::Failure;
use crate::scan::walk::{Flow, SegmentExpectations, WalkEvent, walk};
use crate::source::{AccessOptions, Source, SymlinkPolicy};

/// The number of log bytes per index entry, equal to the engine's default.
pub(crate) const INDEX_INTERVAL_BYTES: u64 = 64 << 10;

/// Collects the index entries of a log, batch by batch.
#[derive(Debug, Default)]
pub(crate) struct IndexBuilder {
    entries: Vec<IndexEntry>,
}

impl IndexBuilder {
    /// Adds the batch at file position `at`, which gets an entry if it is the first in its
    /// interval.
    pub(crate) fn add_batch(&mut self, at: u64, header: &BatchHeader) {
        let last = self.entries.last();
        if last.is_none_or(|last| at / INDEX_INTERVAL_BYTES > last.position / INDEX_INTERVAL_BYTES)
        {
            self.entries.push(IndexEntry {
                base_offset: header.base_offset,
                base_timestamp: header.base_timestamp,
                position: at,
            });
        }
    }

    /// The index file's bytes.
    pub(crate) fn encode(&self) -> Vec<u8> {
        self.entries.iter().flat_map(IndexEntry::encode).collect()
    }
}

/// Builds the index of the log at `path` from all valid batches, including any after damage. The
/// caller must hold the file's lock.
pub(crate) fn build_for_log(
    path: &Path,
    expectations: SegmentExpectations,
) -> Result<IndexBuilder, Failure> {
    let access = AccessOptions { ignore_locks: true, ..AccessOptions::default() };
    let mut source = Source::open_for_full_scan(path, SymlinkPolicy::Refuse, access)?;
    let mut index = IndexBuilder::default();
    walk(&mut source, expectations, &mut |event| {
        if let WalkEvent::Batch { position: at, batch, .. } = event {
            index.add_batch(at, batch.header());
        }
        Ok(Flow::Continue)
    })?;
    Ok(index)
}
