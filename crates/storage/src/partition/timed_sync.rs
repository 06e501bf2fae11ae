//! Syncs a partition when the shard's sync timer fires.

use std::rc::Rc;

use corelog_io::Platform;

use super::Inner;
use crate::batch::AppendResponder;
use crate::resources::scheduler::{InFlightSyncGuard, SyncableLog, UnsyncedAgeTracker};
use crate::signal::Promise;

impl<P: Platform, A: AppendResponder> SyncableLog for Inner<P, A> {
    fn unsynced_age_tracker(&self) -> &UnsyncedAgeTracker {
        &self.unsynced_age
    }

    fn sync_all(self: Rc<Self>, sync: InFlightSyncGuard) {
        Rc::clone(&self).spawn(async move {
            let (promise, synced) = Promise::new();
            self.update_appender_and_run_driver(|appender| appender.sync_segment(promise));
            // The mark is stored in this task so that the timer's limits on I/O and file
            // descriptors cover that write too.
            if let Some(Ok(())) = synced.await {
                self.checkpoint_without_delay().await;
            }
            drop(sync);
        });
    }
}
