//! Rebuilds an index from the batches of its log, by the engine's rule: one entry for the first
//! batch that starts in each `INDEX_INTERVAL_BYTES` interval of the log.

use std::path::Path;

use corelog_format::{BatchHeader, IndexEntry};

use crate::failure::Failure;
use crate::scan::walk::{Flow, SegmentExpectations, WalkEvent, walk};
use crate::source::{AccessOptions, Source, SymlinkPolicy};

/// The number of log bytes per index entry, equal to the engine's default.
const INDEX_INTERVAL_BYTES: u64 = 64 << 10;

/// Encodes the index of the log at `path` from all valid batches, including any after damage. The
/// caller must hold the file's lock.
pub(crate) fn build_for_log(
    path: &Path,
    expectations: SegmentExpectations,
) -> Result<Vec<u8>, Failure> {
    let access = AccessOptions { ignore_locks: true, ..AccessOptions::default() };
    let mut source = Source::open_for_full_scan(path, SymlinkPolicy::Refuse, access)?;
    let mut index = Vec::new();
    let mut last_interval = None;
    walk(&mut source, expectations, &mut |event| {
        if let WalkEvent::Batch { position, batch, .. } = event
            && last_interval < Some(position / INDEX_INTERVAL_BYTES)
        {
            last_interval = Some(position / INDEX_INTERVAL_BYTES);
            let BatchHeader { base_offset, base_timestamp, .. } = *batch.header();
            index.extend(IndexEntry { base_offset, base_timestamp, position }.encode());
        }
        Ok(Flow::Continue)
    })?;
    Ok(index)
}
