//! Stored offsets that could not be read at an opening, for want of descriptors perhaps: they are read
//! again each second, until it works.
//!
//! Until then nobody knows them. One may lie above the log's end, since a crash took what it was stored
//! for, and what was appended now would count as consumed when it is read at last; so appends are
//! refused. Polls that name their place are served.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use corelog_io::{Clock, IoError, Platform, Spawn};

use super::store::OffsetWriter;
use super::{ConsumerOffsets, OffsetFileListing, OffsetsOwner, StoresOffsets, load};
use crate::notice::Notice;

/// The time between two attempts.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Why stored offsets are not known.
pub(super) struct OffsetsReadFailure {
    pub(super) error: Arc<IoError>,
    /// Another attempt may go otherwise: it is not a newer release's file.
    pub(super) is_retryable: bool,
}

impl ConsumerOffsets {
    /// Why nothing may be appended yet; `None` where the stored offsets are known.
    pub(crate) fn read_error(&self) -> Option<Arc<IoError>> {
        self.state.borrow().read_failure.as_ref().map(|unread| Arc::clone(&unread.error))
    }
}

/// Retries the offsets of an [`Owner`] that could not read them.
pub(crate) trait RereadsOffsets: OffsetsOwner {
    /// Tells of offsets that could not be read, and sees that they are read again.
    fn handle_unreadable_offsets(self: &Rc<Self>) {
        let Some(why) = self.consumers().read_error() else { return };
        self.set_offsets_unreadable(true);
        self.dir().shared.notify(&Notice::OffsetsUnread(&why));
        self.schedule_offsets_reread();
    }

    /// Holds nothing of the partition meanwhile: it may be closed, or go.
    fn schedule_offsets_reread(self: &Rc<Self>) {
        {
            let state = self.consumers().state.borrow();
            if state.is_closed
                || state.read_failure.as_ref().is_none_or(|unread| !unread.is_retryable)
            {
                return;
            }
        }
        let platform = self.dir().shared.platform();
        let (sleep, weak) = (platform.clock().sleep(RETRY_INTERVAL), Rc::downgrade(self));
        platform.spawn().spawn(async move {
            sleep.await;
            if let Some(inner) = weak.upgrade() {
                let owner = Rc::clone(&inner);
                inner.spawn_guarded(async move { owner.reread_offsets().await });
            }
        });
    }

    async fn reread_offsets(self: &Rc<Self>) {
        let state = &self.consumers().state;
        if state.borrow().is_closed {
            return;
        }
        // A close waits for the end of it.
        let mut writer = OffsetWriter::begin(self);
        let location = &self.dir().location;
        let (loaded, table, damaged) = load(
            &self.dir().shared,
            &location.dir,
            location.incarnation,
            OffsetFileListing::FOR_RETRY,
        )
        .await;
        writer.file = table;
        let must_store = state.borrow_mut().apply_loaded(loaded);
        let is_read = match must_store {
            None => false,
            Some(must_store) => !must_store || writer.store().await.is_ok(),
        };
        drop(writer);
        if !is_read {
            return self.schedule_offsets_reread();
        }
        state.borrow_mut().read_failure = None;
        state.borrow_mut().remove_deleted_groups();
        if damaged || self.awaits_offset_restore() {
            self.report_offsets_lost();
        }
        self.set_offsets_unreadable(false);
        self.store_offsets_soon();
        self.dir().shared.notify(&Notice::OffsetsRead { damaged });
    }
}

impl<O: OffsetsOwner> RereadsOffsets for O {}
