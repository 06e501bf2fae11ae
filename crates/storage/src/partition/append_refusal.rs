//! Refuses appends while a consumer holds the partition above its limit and the disk is nearly
//! full, so that the remaining space serves the other topics. Each retention pass decides anew.

use std::cell::{Cell, RefCell};
use std::sync::Arc;

use corelog_io::{Disk, Platform};

use super::Inner;
use crate::batch::AppendResponder;
use crate::consumer_key::ConsumerKey;
use crate::error::AppendError;
use crate::notice::Notice;
use crate::policy::HoldingConsumer;

/// The free fraction of a disk below which appends are refused. It is more than a tenth, because
/// appends continue between two retention passes.
const FREE_FRACTION_MIN: f64 = 0.125;

#[derive(Default)]
pub(super) struct AppendRefusal {
    holder: RefCell<Option<Arc<HoldingConsumer>>>,
    settings_version: Cell<u32>,
}

impl AppendRefusal {
    /// A number that changes with the topic's limits and groups.
    pub(super) fn settings_version(&self) -> u32 {
        self.settings_version.get()
    }
}

impl<P: Platform, A: AppendResponder> Inner<P, A> {
    /// The error for an append, if appends are refused. A replica must store what its cluster has
    /// committed, so its coordinator refuses instead.
    pub(super) fn append_refusal(&self) -> Option<AppendError> {
        let holder = self.retention_blocker.append_refusal.holder.borrow().clone();
        holder.filter(|_| !self.shared.has_replicas()).map(AppendError::HeldAboveLimit)
    }

    /// Applies the finding of a retention pass that began at `settings_version`.
    pub(super) async fn update_append_refusal(
        &self,
        mut holder: Option<ConsumerKey>,
        settings_version: u32,
    ) {
        if holder.is_some() {
            let free = self.shared.platform().disk().free_fraction(&self.view.location.dir).await;
            holder = holder.filter(|_| free.is_some_and(|free| free < FREE_FRACTION_MIN));
        }
        // If the limit was removed meanwhile, no later pass would end the refusal.
        if self.retention_blocker.append_refusal.settings_version() == settings_version {
            self.set_append_refusal(holder);
        }
    }

    /// Accepts appends until a retention pass that begins later decides otherwise.
    pub(super) fn reset_append_refusal(&self) {
        self.retention_blocker.append_refusal.settings_version.update(|it| it.wrapping_add(1));
        self.set_append_refusal(None);
    }

    fn set_append_refusal(&self, consumer: Option<ConsumerKey>) {
        if let Some(coordinator) = self.shared.coordinator() {
            coordinator.set_appends_refused(self.view.location.incarnation, consumer.is_some());
        }
        let current = &self.retention_blocker.append_refusal.holder;
        if current.borrow().as_ref().map(|holder| holder.consumer) == consumer {
            return;
        }
        let holder = consumer.map(|consumer| {
            Arc::new(HoldingConsumer { consumer, name: self.consumer_offsets.group_name(consumer) })
        });
        current.replace(holder.clone());
        self.admits_appends.set(self.can_admit_appends_now());
        if let Some(holder) = holder {
            self.shared.notify_observer(&Notice::AppendsRefused(&holder));
        }
    }
}
