//! A reader-writer lock whose readers write no memory that other threads' readers use.
//!
//! It consists of many locks, each of which holds a reference to the value. A reader takes only its
//! own thread's lock. A writer takes all of them, and with them all references.

use std::fmt;
use std::ops::{Deref, DerefMut};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

/// Threads get their locks in turn, at their first read. Beyond this many threads, some share one.
const STRIPE_COUNT: usize = 128;

/// The alignment avoids false sharing. The reference is missing only while a writer holds the lock.
#[repr(align(128))]
struct Stripe<T>(RwLock<Option<Arc<T>>>);

/// The lock around the catalog's model. It ignores poisoning.
pub(crate) struct ModelLock<T> {
    stripes: Box<[Stripe<T>]>,
}

pub(crate) struct ReadGuard<'a, T>(RwLockReadGuard<'a, Option<Arc<T>>>);

pub(crate) struct WriteGuard<'a, T> {
    /// Must be dropped before the locks are released, because the next writer needs the only
    /// reference.
    only_reference: Arc<T>,
    stripes: Vec<RwLockWriteGuard<'a, Option<Arc<T>>>>,
}

impl<T> ModelLock<T> {
    pub(super) fn new(value: T) -> Self {
        let value = Arc::new(value);
        let stripe = |_| Stripe(RwLock::new(Some(Arc::clone(&value))));
        ModelLock { stripes: (0..STRIPE_COUNT).map(stripe).collect() }
    }

    pub(super) fn read(&self) -> ReadGuard<'_, T> {
        static THREADS: AtomicUsize = AtomicUsize::new(0);
        thread_local! {
            static STRIPE: usize = THREADS.fetch_add(1, Ordering::Relaxed) % STRIPE_COUNT;
        }
        let stripe = &self.stripes[STRIPE.with(|index| *index)];
        ReadGuard(stripe.0.read().unwrap_or_else(PoisonError::into_inner))
    }

    pub(super) fn write(&self) -> WriteGuard<'_, T> {
        corelog_io::counted::count_shared_write();
        let mut stripes = Vec::from_iter(
            self.stripes.iter().map(|it| it.0.write().unwrap_or_else(PoisonError::into_inner)),
        );
        let references = stripes.iter_mut().filter_map(|stripe| stripe.take());
        let only_reference = references.reduce(|kept, _| kept).expect("every writer restores them");
        WriteGuard { stripes, only_reference }
    }
}

impl<T> fmt::Debug for ModelLock<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ModelLock").finish_non_exhaustive()
    }
}

impl<T: fmt::Debug> fmt::Debug for ReadGuard<'_, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        T::fmt(self, f)
    }
}

impl<T> Deref for ReadGuard<'_, T> {
    type Target = T;

    fn deref(&self) -> &T {
        self.0.as_deref().expect("every writer restores the reference")
    }
}

impl<T> Deref for WriteGuard<'_, T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.only_reference
    }
}

impl<T> DerefMut for WriteGuard<'_, T> {
    fn deref_mut(&mut self) -> &mut T {
        Arc::get_mut(&mut self.only_reference).expect("the writer took all references")
    }
}

impl<T> Drop for WriteGuard<'_, T> {
    fn drop(&mut self) {
        for stripe in &mut self.stripes {
            **stripe = Some(Arc::clone(&self.only_reference));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::panic::{AssertUnwindSafe, catch_unwind};
    use std::thread;

    use super::*;

    #[test]
    fn concurrent_readers_and_writers_see_only_whole_changes() {
        let lock = ModelLock::new([0, 0]);
        thread::scope(|scope| {
            for _ in 0..4 {
                scope.spawn(|| {
                    for _ in 0..200 {
                        lock.write().iter_mut().for_each(|half| *half += 1);
                        let [one, other] = *lock.read();
                        assert_eq!(one, other);
                    }
                });
            }
        });
        assert_eq!(*lock.read(), [800, 800]);
    }

    #[test]
    fn the_value_survives_a_writer_that_panics() {
        let lock = ModelLock::new(1);
        let panicked = catch_unwind(AssertUnwindSafe(|| {
            let mut value = lock.write();
            *value = 2;
            panic!("in a change");
        }));
        assert!(panicked.is_err());
        *lock.write() += 1;
        assert_eq!(*lock.read(), 3);
    }
}
