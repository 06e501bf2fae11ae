//! A partition's side of the sync timer.

use std::rc::Rc;

use corelog_io::Platform;

use super::Inner;
use crate::batch::Answer;
use crate::resources::scheduler::{TimedLog, TimedSync, UnsyncedAge};
use crate::signal::Promise;

impl<P: Platform, A: Answer> TimedLog for Inner<P, A> {
    fn age(&self) -> &UnsyncedAge {
        &self.unsynced_age
    }

    fn sync_all(self: Rc<Self>, sync: TimedSync) {
        Rc::clone(&self).spawn(async move {
            let (promise, synced) = Promise::new();
            self.drive(|appender| appender.sync_segment(promise));
            // Storing the mark here puts its I/O and its descriptor under the timer's limits too.
            if let Some(Ok(())) = synced.await {
                self.checkpoint_without_delay().await;
            }
            drop(sync);
        });
    }
}
