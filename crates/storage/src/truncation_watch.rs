//! Lets readers, consumers and conditional writers learn that offsets which they hold were truncated,
//! and may now belong to other messages.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, MutexGuard, PoisonError, Weak};
use std::task::Waker;

use corelog_io::counted::Mutex;
use futures_util::task::AtomicWaker;

/// The truncations of one partition that its holder has yet to learn of. Clones share them.
#[derive(Debug, Clone, Default)]
pub struct TruncationWatch(Arc<Watch>);

#[derive(Debug, Default)]
struct Watch {
    /// The number of truncations so far. It changes only while `unseen` is locked.
    count: AtomicU64,
    unseen: Mutex<Unseen>,
    /// Outside the lock, because every poll of a reader sets it.
    waker: AtomicWaker,
}

#[derive(Debug, Default)]
struct Unseen {
    lowest_end: Option<u64>,
}

impl TruncationWatch {
    /// The number of truncations since the watch was created.
    #[inline]
    pub fn count(&self) -> u64 {
        self.0.count.load(Ordering::Acquire)
    }

    /// The end to which the log was truncated, if that is at or below `offset`.
    pub fn has_deleted(&self, offset: u64) -> Option<u64> {
        self.lock().lowest_end.filter(|end| *end <= offset)
    }

    /// Forgets the truncations, unless there was another since [`count`](Self::count) returned `count`.
    pub fn acknowledge(&self, count: u64) {
        let mut unseen = self.lock();
        if self.count() == count {
            unseen.lowest_end = None;
        }
    }

    /// Makes the next truncation wake `waker`, in place of an earlier one.
    pub fn set_waker(&self, waker: &Waker) {
        self.0.waker.register(waker);
    }

    fn lock(&self) -> MutexGuard<'_, Unseen> {
        self.0.unseen.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The watches of one partition. It does not keep them alive.
#[derive(Debug, Default)]
pub struct TruncationWatchers(Vec<Weak<Watch>>);

impl TruncationWatchers {
    /// Returns a new watch.
    pub fn add(&mut self) -> TruncationWatch {
        if self.0.len() == self.0.capacity() {
            self.0.retain(|watch| watch.strong_count() > 0);
            self.0.reserve(self.0.len());
        }
        let watch = TruncationWatch::default();
        self.0.push(Arc::downgrade(&watch.0));
        watch
    }

    /// Records a truncation to `end` in every watch but that of its `issuer`. Returns the wakers to wake.
    pub fn record(&self, end: u64, issuer: Option<&TruncationWatch>) -> Vec<Waker> {
        let watches = self.0.iter().filter_map(Weak::upgrade).map(TruncationWatch);
        let others = watches.filter(|it| issuer.is_none_or(|own| !Arc::ptr_eq(&own.0, &it.0)));
        let record = |watch: TruncationWatch| {
            let mut unseen = watch.lock();
            unseen.lowest_end = Some(unseen.lowest_end.map_or(end, |lowest| lowest.min(end)));
            watch.0.count.fetch_add(1, Ordering::AcqRel);
            watch.0.waker.take()
        };
        others.filter_map(record).collect()
    }
}
