//! An index of a sealed segment that is of no use is made again, beside the polls.
//!
//! Whoever looks a batch up knows how good the index was: the entry before a batch is less than a
//! step away, unless entries are missing, and an entry whose batch does not verify lies. Then the
//! segment is walked once, in the background, and the new index kept and written. On a shard one is
//! made at a time, 256 KiB read at once, and a segment's at most once in the life of its partition;
//! whatever goes wrong leaves the polls as they were: slower, not wrong.

use std::rc::Rc;

use corelog_format::{BatchHeader, IndexEntry};
use corelog_io::Platform;

use super::files::LogFiles;
use crate::condition::Operation;
use crate::resources::scheduler::IoClass;
use crate::segment::index::SparseIndex;
use crate::segment::scanner::{BatchWalker, expect_at};

/// Read at once.
const READ_BYTES: usize = 256 << 10;

/// Begins to rebuild the index of `segment`, unless it is active or that was tried before.
pub(super) fn start_rebuild<P: Platform>(log: &Rc<LogFiles<P>>, segment: u64) {
    let Some(after) = log.segments.borrow().after(segment) else { return };
    let Some(turn) = log.shared.begin_reindex() else { return };
    if !log.reindexed.borrow_mut().insert(segment) {
        return;
    }
    let task = Rc::clone(log);
    log.spawn(async move {
        if let Some(index) = build_index(&task, segment, after).await {
            let index = Rc::new(index);
            task.view.instance.cache_index(segment, &index);
            task.save_sealed_index(segment, &index, false).await;
        }
        drop(turn);
    });
}

/// The index of a segment that ends where the next begins. `None` where it does not, for damage or
/// for an error: the old index may know places behind that a walk does not reach.
async fn build_index<P: Platform>(
    log: &Rc<LogFiles<P>>,
    segment: u64,
    after: u64,
) -> Option<SparseIndex> {
    let file = log.instance.open_for_reading(segment, &log.log_path(segment)).await.ok()?;
    let file = Rc::new(log.shared.scheduled(IoClass::Repair, file));
    let expect = expect_at(log.location.partition_id, segment);
    // The batch of an entry is verified when the entry is used.
    let walker = BatchWalker::new(file, 0, u64::MAX, u64::MAX, expect, READ_BYTES);
    let mut walker = walker.layout_only();
    let mut index = SparseIndex::default();
    while let Some(found) = walker.next().await.ok()? {
        let BatchHeader { base_offset, base_timestamp, .. } = found.header;
        let entry = IndexEntry { base_offset, base_timestamp, position: found.position };
        index.record_batch(entry, log.config.index_step);
        if found.header.end_offset() == Some(after) {
            return Some(index);
        }
        log.status.check(Operation::Poll).ok()?;
    }
    None
}
