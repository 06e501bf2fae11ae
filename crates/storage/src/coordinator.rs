//! Lets a replication layer decide on retention and supply repairs for all partitions.

use std::sync::{Arc, PoisonError};

use corelog_io::counted::RwLock;

use crate::repair_source::RepairSource;

/// A replication layer. Its methods are called on the shards' threads and must not block.
pub trait Coordinator: Send + Sync + 'static {
    /// Reports that retention would delete segments of the partition with this incarnation. The
    /// call is repeated about once a second. Nothing is deleted until the coordinator sets the
    /// partition's start offset.
    fn retention_due(&self, incarnation: u64);

    /// Reports whether to refuse new batches for the partition with this incarnation, because a
    /// consumer holds it above its limit and the disk is nearly full.
    fn set_appends_refused(&self, _incarnation: u64, _is_refused: bool) {}

    /// Returns the source that reads the other copies of the partition with this incarnation.
    fn repair_source(&self, incarnation: u64) -> Arc<dyn RepairSource>;

    /// Whether a repair may write this many more bytes to the disk. If not, the repair continues
    /// later.
    fn reserve_for_repair(&self, _bytes: u64) -> bool {
        true
    }
}

/// Holds an engine's [`Coordinator`], once it has one. Clones share it.
#[derive(Clone, Default)]
pub struct CoordinatorSlot(Arc<RwLock<Option<Arc<dyn Coordinator>>>>);

impl CoordinatorSlot {
    /// Replaces the coordinator.
    pub fn set(&self, coordinator: Arc<dyn Coordinator>) {
        *self.0.write().unwrap_or_else(PoisonError::into_inner) = Some(coordinator);
    }

    pub(crate) fn get(&self) -> Option<Arc<dyn Coordinator>> {
        self.0.read().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

/// Which of a log's oldest segments are to be deleted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Deletion {
    /// The segments that the topic's retention policy allows to be deleted.
    Retention {
        /// The time at which expiry is evaluated, in microseconds since the Unix epoch. If the
        /// engine's clock is earlier, that is used instead.
        now_us: u64,
    },
    /// The given number of oldest segments, but only if consumers have read them.
    Oldest(u32),
}

/// Where a log would begin after a [`Deletion`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct PlannedStart {
    /// The first retained offset.
    pub offset: u64,
    /// Whether the plan preserves unread messages. If so, it is valid only while no consumer has
    /// stored an offset below `offset - 1`.
    pub spares_unread: bool,
}
