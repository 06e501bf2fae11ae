//! The concurrency limits and counters that all repairs on a shard share.

use std::rc::Rc;

use corelog_io::Platform;

use super::Shared;
use crate::semaphore::{Semaphore, SemaphorePermit};

/// The maximum number of polls that read from a repair source at the same time. Each holds a few
/// MiB.
const CONCURRENT_REPAIR_SOURCE_POLLS_MAX: usize = 16;

pub(super) struct RepairLimits {
    source_poll_permits: Rc<Semaphore>,
    repair_lock: Rc<Semaphore>,
    /// Each damaged segment holds a clone, so the reference count gives their number.
    damaged_segment_refcount: Rc<()>,
}

impl Default for RepairLimits {
    fn default() -> Self {
        RepairLimits {
            source_poll_permits: Semaphore::new(CONCURRENT_REPAIR_SOURCE_POLLS_MAX),
            repair_lock: Semaphore::new(1),
            damaged_segment_refcount: Rc::default(),
        }
    }
}

impl<P: Platform> Shared<P> {
    /// The number of local segments with damage that has been neither repaired nor accepted.
    pub fn damaged_segments(&self) -> usize {
        Rc::strong_count(&self.inner.repairs.damaged_segment_refcount) - 1
    }

    /// Counts a damaged segment until the returned token is dropped.
    pub(crate) fn track_damaged_segment(&self) -> Rc<()> {
        Rc::clone(&self.inner.repairs.damaged_segment_refcount)
    }

    pub(crate) async fn acquire_source_poll_permits(&self, polls: usize) -> SemaphorePermit {
        self.inner.repairs.source_poll_permits.acquire(polls).await
    }

    /// Waits until no other repair is running on this shard.
    pub(crate) async fn acquire_repair_lock(&self) -> SemaphorePermit {
        self.inner.repairs.repair_lock.acquire(1).await
    }
}
