//! The watches that a shard notifies when it truncates one of its partitions.

use std::sync::PoisonError;

use corelog_io::counted::Mutex;
use corelog_storage::{TruncationWatch, TruncationWatchers};
use rustc_hash::FxHashMap;

use crate::placement::PartitionId;
use crate::transport::remote_wake::wake_ignoring_panic;

#[derive(Default)]
pub(crate) struct WatchersByPartition(Mutex<FxHashMap<PartitionId, TruncationWatchers>>);

impl WatchersByPartition {
    pub(crate) fn add(&self, id: PartitionId) -> TruncationWatch {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).entry(id).or_default().add()
    }

    pub(crate) fn notify(&self, id: PartitionId, end: u64, issuer: Option<&TruncationWatch>) {
        let watchers = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let wakers = watchers.get(&id).map(|it| it.record(end, issuer));
        drop(watchers);
        wakers.into_iter().flatten().for_each(wake_ignoring_panic);
    }
}
