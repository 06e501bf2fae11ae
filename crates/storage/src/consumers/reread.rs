//! Retries the read of consumer offsets that were unreadable at startup, for example for lack of
//! file descriptors. The read is retried every second until it succeeds.
//!
//! Appends are refused until then. A crash may have left a stored offset beyond the end of the log,
//! and messages appended now would count as consumed once that offset is read. Polls that do not
//! depend on a stored offset are served.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use corelog_io::task::boxed;
use corelog_io::{Clock, IoError, Platform, Spawn};

use super::store::OffsetWriter;
use super::{
    ConsumerOffsets, OffsetFilePresence, OffsetsLoad, OffsetsReadiness, PartitionWithOffsets,
    StoresOffsets, load_offsets,
};
use crate::notice::Notice;

/// The time between two attempts.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// A failure to read the stored offsets.
pub(super) struct OffsetsReadFailure {
    pub(super) error: Arc<IoError>,
    /// Whether a retry may succeed. It cannot if a newer release wrote the file.
    pub(super) is_retryable: bool,
}

impl ConsumerOffsets {
    /// The error that keeps the stored offsets from being read, and so blocks appends. `None` if
    /// the offsets are known.
    pub(crate) fn read_error(&self) -> Option<Arc<IoError>> {
        self.state.borrow().read_failure.as_ref().map(|failure| Arc::clone(&failure.error))
    }
}

/// Retries the read of an [`PartitionWithOffsets`]'s unreadable offsets.
pub(crate) trait RereadsOffsets: PartitionWithOffsets {
    /// If the offsets are unreadable, reports that and schedules a retry.
    fn handle_unreadable_offsets(self: &Rc<Self>) {
        let Some(why) = self.consumer_offsets().read_error() else { return };
        self.set_offsets_unreadable(true);
        self.dir().shared.notify_observer(&Notice::OffsetsUnread(&why));
        self.schedule_offsets_reread();
    }

    /// Schedules a retry. The timer holds only a weak reference, so the partition can be closed or
    /// dropped meanwhile.
    fn schedule_offsets_reread(self: &Rc<Self>) {
        {
            let state = self.consumer_offsets().state.borrow();
            if state.is_closed
                || state.read_failure.as_ref().is_none_or(|failure| !failure.is_retryable)
            {
                return;
            }
        }
        let platform = self.dir().shared.platform();
        let sleep = platform.clock().sleep(RETRY_INTERVAL);
        let weak = Rc::downgrade(self);
        platform.spawn().spawn(async move {
            sleep.await;
            if let Some(inner) = weak.upgrade() {
                let owner = Rc::clone(&inner);
                inner.spawn_with_panic_guard(async move { owner.reread_offsets().await });
            }
        });
    }

    async fn reread_offsets(self: &Rc<Self>) {
        let state = &self.consumer_offsets().state;
        if state.borrow().is_closed {
            return;
        }
        // Holding the writer makes a close wait for this read.
        let mut writer = OffsetWriter::begin(self);
        let location = &self.dir().location;
        let OffsetsLoad { offsets, file, is_damaged: damaged } = boxed(load_offsets(
            &self.dir().shared,
            &location.dir,
            location.incarnation,
            OffsetFilePresence::ASSUMED_ON_READ_RETRY,
        ))
        .await;
        writer.file = file;
        let readiness = state.borrow_mut().apply_loaded(offsets);
        let is_read = match readiness {
            OffsetsReadiness::Ready => true,
            OffsetsReadiness::MustStore => writer.store_offsets_and_notify_waiters().await.is_ok(),
            OffsetsReadiness::Unreadable => false,
        };
        drop(writer);
        if !is_read {
            return self.schedule_offsets_reread();
        }
        state.borrow_mut().read_failure = None;
        state.borrow_mut().remove_deleted_groups_if_any();
        if damaged || self.awaits_offset_restore() {
            self.report_offsets_lost();
        }
        self.set_offsets_unreadable(false);
        self.store_offsets_soon();
        self.dir().shared.notify_observer(&Notice::OffsetsRead { damaged });
    }
}

impl<O: PartitionWithOffsets> RereadsOffsets for O {}
