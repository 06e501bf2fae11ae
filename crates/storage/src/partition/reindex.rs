//! An index of a sealed segment that is of no use is made again, beside the polls.
//!
//! Whoever looks a batch up knows how good the index was: the entry before a batch is less than a
//! step away, unless entries are missing, and an entry whose batch does not verify lies. Then the
//! segment is walked once, in the background, and the new index kept and written. On a shard one is
//! made at a time, 256 KiB read at once, and a segment's at most once in the life of its partition;
//! whatever goes wrong leaves the polls as they were: slower, not wrong.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;

use corelog_format::IndexEntry;
use corelog_io::Platform;

use super::Inner;
use crate::batch::Answer;
use crate::resources::scheduler::IoClass;
use crate::segment::index::SparseIndex;
use crate::segment::scanner::{Walker, expect_at};

/// Read at once.
const READ_BYTES: usize = 256 << 10;

/// Segments whose index was made again, or could not be.
#[derive(Default)]
pub(super) struct Reindexed {
    segments: RefCell<BTreeSet<u64>>,
}

/// Begins to rebuild the index of `segment`, unless it is active or that was tried before.
pub(super) fn begin<P: Platform, A: Answer>(inner: &Rc<Inner<P, A>>, segment: u64) {
    if inner.reindexed.segments.borrow().contains(&segment) {
        return;
    }
    let Some(after) = inner.view.segments.borrow().after(segment) else { return };
    let Some(turn) = inner.shared.begin_reindex() else { return };
    inner.reindexed.segments.borrow_mut().insert(segment);
    let task = Rc::clone(inner);
    inner.spawn(async move {
        if let Some(index) = walk(&task, segment, after).await {
            let index = Rc::new(index);
            task.view.life.keep_index(segment, &index);
            super::checkpoint::reindexed(&task, segment, &index).await;
        }
        drop(turn);
    });
}

/// The index of a segment that ends where the next begins. `None` where it does not, for damage or
/// for an error: the old index may know places behind that a walk does not reach.
async fn walk<P: Platform, A: Answer>(
    inner: &Rc<Inner<P, A>>,
    segment: u64,
    after: u64,
) -> Option<SparseIndex> {
    let file = inner.view.life.reader(segment, &inner.view.log_path(segment)).await.ok()?;
    let file = Rc::new(inner.shared.scheduled(IoClass::Repair, file));
    let expect = expect_at(inner.place.partition_id, segment);
    // The batch of an entry is verified when the entry is used.
    let walker = Walker::new(file, 0, u64::MAX, u64::MAX, expect, READ_BYTES);
    let mut walker = walker.layout_only();
    let mut index = SparseIndex::default();
    while let Some(found) = walker.next().await.ok()? {
        let entry = IndexEntry {
            base_offset: found.header.base_offset,
            base_timestamp: found.header.base_timestamp,
            position: found.at,
        };
        index.note(entry, inner.config.index_step);
        if found.header.end_offset() == Some(after) {
            return Some(index);
        }
        if inner.appender.borrow().is_closed() {
            break;
        }
    }
    None
}
