//! Limits how many partitions of a shard store their durable mark or consumer offsets in the
//! background at the same time.
//!
//! Such a store keeps a file open while its write waits for the device. Each partition has its own
//! timers, so thousands of stores can be due at once, and would use up the process's descriptors.
//! Each device has its own permits, so that a hung device does not delay the others.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::future::pending;
use std::rc::Rc;
use std::time::Duration;

use corelog_io::task::BoxFuture;
use corelog_io::{Clock, Platform};

use super::Shared;
use crate::signal::{Promise, wait_for_either};

/// A device has one permit per this many `SharedLimits::active_files`.
const ACTIVE_FILES_PER_PERMIT: usize = 8;
const PERMITS_MIN: usize = 8;
/// A store that takes longer may hang, and passes its permit on.
const PERMIT_TIMEOUT: Duration = Duration::from_secs(5);

/// The permits of one device. They are granted in FIFO order, and a release wakes only one waiter.
pub(super) struct MetadataPermits {
    free: Cell<usize>,
    waiters: RefCell<VecDeque<Promise<MetadataPermit>>>,
}

/// The right to keep a metadata file open. When dropped, it passes to the first waiter.
struct MetadataPermit(Rc<MetadataPermits>);

impl<P: Platform> Shared<P> {
    /// Runs `store` once it has a permit, or without one once `awaited` completes because a request
    /// waits for it.
    pub(crate) async fn run_background_store(
        &self,
        store: BoxFuture<'_, ()>,
        awaited: BoxFuture<'_, ()>,
    ) {
        let mut permit = None;
        wait_for_either(awaited, async { permit = Some(self.acquire_metadata_permit().await) })
            .await;
        let expiry = async {
            if let Some(_permit) = permit {
                self.platform().clock().sleep(PERMIT_TIMEOUT).await;
            }
            pending().await
        };
        wait_for_either(store, expiry).await;
    }

    /// Cancel-safe.
    async fn acquire_metadata_permit(&self) -> MetadataPermit {
        let permits = self.metadata_permits_of_device();
        if let Some(free) = permits.free.get().checked_sub(1) {
            permits.free.set(free);
            return MetadataPermit(permits);
        }
        let (promise, permit) = Promise::new();
        permits.waiters.borrow_mut().push_back(promise);
        permit.await.expect("a waiter is only ever resolved")
    }

    fn metadata_permits_of_device(&self) -> Rc<MetadataPermits> {
        let schedulers = self.inner.schedulers_by_device.borrow();
        let own = schedulers.iter().find(|(_, it)| Rc::ptr_eq(it, &self.scheduler));
        let new = || {
            let count = (self.limits().active_files / ACTIVE_FILES_PER_PERMIT).max(PERMITS_MIN);
            Rc::new(MetadataPermits { free: Cell::new(count), waiters: RefCell::default() })
        };
        let mut by_device = self.inner.metadata_permits_by_device.borrow_mut();
        Rc::clone(by_device.entry(own.map_or(0, |(device, _)| *device)).or_insert_with(new))
    }
}

impl Drop for MetadataPermit {
    fn drop(&mut self) {
        let permits = &self.0;
        // Cancelled waiters are skipped here. Passing the permit through thousands of them would
        // recurse as deeply.
        let next = std::iter::from_fn(|| permits.waiters.borrow_mut().pop_front())
            .find(Promise::is_awaited);
        match next {
            Some(waiter) => waiter.resolve(MetadataPermit(Rc::clone(permits))),
            None => permits.free.update(|free| free + 1),
        }
    }
}
