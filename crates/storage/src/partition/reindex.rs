//! Rebuilds a sealed segment's faulty index in the background, while polls continue.
//!
//! A lookup reveals a faulty index. Entries are missing if the batch is more than an index step
//! after its entry, and an entry is wrong if its batch does not verify. The segment is then scanned
//! once, and the new index is cached and written.
//!
//! A shard rebuilds one index at a time, in reads of 256 KiB. Each segment is rebuilt at most once
//! while its partition is open. If a rebuild fails, polls stay slower but correct.

use std::rc::Rc;

use corelog_format::{BatchHeader, IndexEntry};
use corelog_io::Platform;
use corelog_io::task::boxed;

use super::files::LogFiles;
use crate::condition::Operation;
use crate::dir::Durability;
use crate::resources::scheduler::IoClass;
use crate::segment::index::SparseIndex;
use crate::segment::scanner::{BatchWalker, scan_expectation_for_offset};

const READ_CHUNK_BYTES: usize = 256 << 10;

/// Starts rebuilding the index of `segment`. Does nothing if the segment is active, if its rebuild
/// was tried before, or if the shard is rebuilding another index.
pub(super) fn start_rebuild<P: Platform>(log: &Rc<LogFiles<P>>, segment: u64) {
    let Some(after) = log.segments.borrow().next_base_offset(segment) else { return };
    let Some(token) = log.shared.try_begin_index_rebuild() else { return };
    if !log.segments_with_reindex_attempt.borrow_mut().insert(segment) {
        return;
    }
    let task = Rc::clone(log);
    log.spawn(async move {
        if let Some(index) = boxed(build_index(&task, segment, after)).await {
            let index = Rc::new(index);
            task.view.partition_resources.cache_index(segment, &index);
            boxed(task.save_sealed_index(segment, &index, Durability::Unsynced)).await;
        } else {
            task.suspect_segment(segment);
            task.verify_suspected_segments();
        }
        drop(token);
    });
}

/// Builds the index of `segment`, which should end at `end_offset`. Returns `None` if damage or an
/// error stops the scan earlier. The old index is then kept, because it may have entries beyond
/// that point.
async fn build_index<P: Platform>(
    log: &Rc<LogFiles<P>>,
    segment: u64,
    end_offset: u64,
) -> Option<SparseIndex> {
    let file =
        log.partition_resources.open_for_reading(segment, &log.log_path(segment)).await.ok()?;
    let file = Rc::new(log.shared.scheduled_file(IoClass::Repair, file));
    let expect = scan_expectation_for_offset(log.location.partition_id, segment);
    // Checking the layout is enough, because a poll verifies an entry's batch when it uses the
    // entry.
    let walker = BatchWalker::new(file, 0, u64::MAX, u64::MAX, expect, READ_CHUNK_BYTES);
    let mut walker = walker.without_checksum_verification();
    let mut index = SparseIndex::default();
    while let Some(found) = walker.next().await.ok()? {
        let BatchHeader { base_offset, base_timestamp, .. } = found.header;
        let entry = IndexEntry { base_offset, base_timestamp, position: found.position };
        index.record_batch(entry, log.config.index_step);
        if found.header.end_offset() == Some(end_offset) {
            return Some(index);
        }
        log.status.check_not_refused(Operation::Poll).ok()?;
    }
    None
}
