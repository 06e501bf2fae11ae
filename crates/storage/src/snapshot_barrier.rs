//! Makes the snapshots of all partitions show one instant, without pausing any of them.
//!
//! Every request checks the barrier before it reaches its partition. The first one that finds it
//! raised makes the partition record its state, and a later snapshot describes that state. A request
//! is therefore in a snapshot only if it was made before the barrier was raised, and so is every
//! request that had been acknowledged by then, on any shard.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, PoisonError, Weak};

use corelog_format::OffsetEntry;
use corelog_format::tier::RemoteManifest;
use corelog_io::counted::Mutex;

/// The barrier that the shards of an engine share.
#[derive(Debug, Default)]
pub struct SnapshotBarrier {
    /// How often the barrier was raised or lowered. It is odd while the barrier is raised.
    changes: AtomicU64,
    pin: Mutex<Weak<SnapshotPin>>,
}

/// Keeps a barrier raised, and the files of the partitions that have passed it in place. Drop it once
/// all snapshots are taken.
#[derive(Debug)]
pub struct RaisedBarrier {
    barrier: Arc<SnapshotBarrier>,
    pin: Arc<SnapshotPin>,
}

/// A partition's state when it passed the barrier.
pub(crate) struct StateAtBarrier {
    pub(crate) end_offset: u64,
    pub(crate) last_timestamp: u64,
    pub(crate) visible_start_offset: u64,
    /// `None` if the offsets had not been read.
    pub(crate) consumer_offsets: Option<Vec<OffsetEntry>>,
    pub(crate) bucket_manifest: Option<RemoteManifest>,
    pub(crate) pin: Weak<SnapshotPin>,
}

impl SnapshotBarrier {
    /// Makes this the instant that snapshots show.
    ///
    /// # Panics
    /// If the barrier is raised already.
    pub fn raise(self: &Arc<Self>) -> RaisedBarrier {
        let pin = Arc::<SnapshotPin>::default();
        pin.make_revocable();
        *self.pin.lock().unwrap_or_else(PoisonError::into_inner) = Arc::downgrade(&pin);
        let changes = self.changes.fetch_add(1, Ordering::SeqCst);
        assert!(changes.is_multiple_of(2), "only one backup runs at a time");
        RaisedBarrier { barrier: Arc::clone(self), pin }
    }

    pub(crate) fn pin(&self) -> Weak<SnapshotPin> {
        self.pin.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Returns a number that identifies the barrier's instant, if it is raised.
    #[inline]
    pub fn instant(&self) -> Option<u64> {
        Some(self.changes.load(Ordering::SeqCst)).filter(|it| !it.is_multiple_of(2))
    }
}

impl RaisedBarrier {
    /// Whether replication has changed a log after it passed the barrier. The snapshots may then
    /// show different instants.
    pub fn is_revoked(&self) -> bool {
        self.pin.is_revoked()
    }
}

impl Drop for RaisedBarrier {
    fn drop(&mut self) {
        self.barrier.changes.fetch_add(1, Ordering::SeqCst);
    }
}

/// The claim of a snapshot or a barrier on a log's files, which lasts until it is dropped or revoked.
/// Other threads use it too.
#[derive(Debug, Default)]
pub(crate) struct SnapshotPin {
    is_revocable: AtomicBool,
    is_revoked: AtomicBool,
}

impl SnapshotPin {
    pub(crate) fn make_revocable(&self) {
        self.is_revocable.store(true, Ordering::SeqCst);
    }

    pub(crate) fn is_revocable(&self) -> bool {
        self.is_revocable.load(Ordering::SeqCst)
    }

    pub(crate) fn revoke(&self) {
        self.is_revoked.store(true, Ordering::SeqCst);
    }

    pub(crate) fn is_revoked(&self) -> bool {
        self.is_revoked.load(Ordering::SeqCst)
    }
}
