//! Limits how many partitions of a shard work on their metadata files at the same time.
//!
//! Storing a durable mark or consumer offsets, or trimming, keeps a file open while its write waits
//! for the device. Thousands of partitions can do that at once, and would use up the process's
//! descriptors. Each device has its own permits, so that a hung device does not delay the others.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::future::pending;
use std::rc::Rc;
use std::time::Duration;

use corelog_io::task::BoxFuture;
use corelog_io::{Clock, Platform};

use super::Shared;
use crate::signal::{Promise, wait_for_either};

const PERMITS_MIN: usize = 4;
/// A store that takes longer may hang, and passes its permit on.
const PERMIT_TIMEOUT: Duration = Duration::from_secs(5);

/// Each kind of work has its own permits, and may wait only for the kinds before it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum MetadataWork {
    BackgroundStore,
    AwaitedStore,
    SegmentDeletion,
    ExactTrim,
}

impl MetadataWork {
    /// A device has one permit per this many `SharedLimits::active_files`.
    fn active_files_per_permit(self) -> usize {
        match self {
            MetadataWork::BackgroundStore | MetadataWork::AwaitedStore => 16,
            MetadataWork::SegmentDeletion | MetadataWork::ExactTrim => 32,
        }
    }
}

/// The permits of one device and kind. They are granted in FIFO order, and a release wakes only one waiter.
pub(super) struct MetadataPermits {
    free: Cell<usize>,
    waiters: RefCell<VecDeque<Promise<MetadataPermit>>>,
}

/// The right to keep a metadata file open. When dropped, it passes to the first waiter.
struct MetadataPermit(Rc<MetadataPermits>);

impl<P: Platform> Shared<P> {
    /// Runs `store` once it has a permit. When `awaited` completes because a request waits for the
    /// store, it passes the stores that no request waits for.
    pub(crate) async fn run_background_store(
        &self,
        store: BoxFuture<'_, ()>,
        awaited: BoxFuture<'_, ()>,
    ) {
        let mut permit = None;
        let in_turn = self.acquire_metadata_permit(MetadataWork::BackgroundStore);
        wait_for_either(awaited, async { permit = Some(in_turn.await) }).await;
        match permit {
            Some(permit) => self.run_holding(permit, store).await,
            None => self.run_metadata_work(MetadataWork::AwaitedStore, store).await,
        }
    }

    /// Runs `work` once it has a permit of its `kind`.
    pub(crate) async fn run_metadata_work<T>(
        &self,
        kind: MetadataWork,
        work: BoxFuture<'_, T>,
    ) -> T {
        let permit = self.acquire_metadata_permit(kind).await;
        self.run_holding(permit, work).await
    }

    async fn run_holding<T>(&self, permit: MetadataPermit, work: BoxFuture<'_, T>) -> T {
        let expiry = async {
            self.platform().clock().sleep(PERMIT_TIMEOUT).await;
            drop(permit);
            pending().await
        };
        let mut result = None;
        wait_for_either(async { result = Some(work.await) }, expiry).await;
        result.expect("the expiry never completes")
    }

    /// Cancel-safe.
    async fn acquire_metadata_permit(&self, kind: MetadataWork) -> MetadataPermit {
        let permits = self.metadata_permits_of_device(kind);
        if let Some(free) = permits.free.get().checked_sub(1) {
            permits.free.set(free);
            return MetadataPermit(permits);
        }
        let (promise, permit) = Promise::new();
        permits.waiters.borrow_mut().push_back(promise);
        permit.await.expect("a waiter is only ever resolved")
    }

    fn metadata_permits_of_device(&self, kind: MetadataWork) -> Rc<MetadataPermits> {
        let schedulers = self.inner.schedulers_by_device.borrow();
        let own = schedulers.iter().find(|(_, it)| Rc::ptr_eq(it, &self.scheduler));
        let new = || {
            let count =
                (self.limits().active_files / kind.active_files_per_permit()).max(PERMITS_MIN);
            Rc::new(MetadataPermits { free: Cell::new(count), waiters: RefCell::default() })
        };
        let mut by_device = self.inner.metadata_permits_by_device.borrow_mut();
        Rc::clone(by_device.entry((own.map_or(0, |(device, _)| *device), kind)).or_insert_with(new))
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
