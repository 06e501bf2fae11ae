//! Locks that several shards share. They behave like those of `std::sync`, but each thread counts
//! its acquisitions, so that tests can show that appends and polls avoid them.

use std::cell::Cell;
use std::sync::{self, LockResult, MutexGuard, RwLockReadGuard, RwLockWriteGuard};

/// How often one thread has locked or written state that shards share.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Counts {
    /// Acquisitions of a device's lock in the I/O scheduler. They depend on the device's speed.
    pub io_scheduler: u64,
    /// Acquisitions of all other locks, and calls of [`count_shared_write`].
    pub others: u64,
}

thread_local! {
    static COUNTS: Cell<Counts> = const { Cell::new(Counts { io_scheduler: 0, others: 0 }) };
}

/// Returns the counts of the calling thread since it started.
pub fn counts() -> Counts {
    COUNTS.get()
}

/// Counts a write to an atomic that several shards write. It contends as a lock does.
pub fn count_shared_write() {
    COUNTS.set(Counts { others: counts().others + 1, ..counts() });
}

/// A [`sync::Mutex`] whose acquisitions are counted.
#[derive(Debug, Default)]
pub struct Mutex<T> {
    inner: sync::Mutex<T>,
    is_of_io_scheduler: bool,
}

impl<T> Mutex<T> {
    /// Creates a mutex that counts in [`Counts::others`].
    pub const fn new(value: T) -> Self {
        Mutex { inner: sync::Mutex::new(value), is_of_io_scheduler: false }
    }

    /// Creates a mutex that counts in [`Counts::io_scheduler`].
    pub const fn for_io_scheduler(value: T) -> Self {
        Mutex { inner: sync::Mutex::new(value), is_of_io_scheduler: true }
    }

    /// See [`sync::Mutex::lock`].
    ///
    /// # Errors
    /// The mutex is poisoned.
    pub fn lock(&self) -> LockResult<MutexGuard<'_, T>> {
        match self.is_of_io_scheduler {
            true => COUNTS.set(Counts { io_scheduler: counts().io_scheduler + 1, ..counts() }),
            false => count_shared_write(),
        }
        self.inner.lock()
    }
}

/// A [`sync::RwLock`] whose acquisitions are counted. Readers count too, because each of them
/// writes to the lock.
#[derive(Debug, Default)]
pub struct RwLock<T>(sync::RwLock<T>);

impl<T> RwLock<T> {
    /// Creates a lock that counts in [`Counts::others`].
    pub const fn new(value: T) -> Self {
        RwLock(sync::RwLock::new(value))
    }

    /// See [`sync::RwLock::read`].
    ///
    /// # Errors
    /// The lock is poisoned.
    pub fn read(&self) -> LockResult<RwLockReadGuard<'_, T>> {
        count_shared_write();
        self.0.read()
    }

    /// See [`sync::RwLock::write`].
    ///
    /// # Errors
    /// The lock is poisoned.
    pub fn write(&self) -> LockResult<RwLockWriteGuard<'_, T>> {
        count_shared_write();
        self.0.write()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_acquisition_counts_once_on_its_own_thread() {
        let mutex = Mutex::new(());
        let device = Mutex::for_io_scheduler(());
        let lock = RwLock::new(());
        let acquire_all = || {
            drop((mutex.lock(), device.lock(), lock.read()));
            drop(lock.write());
            counts()
        };
        for _ in 0..2 {
            let counted = std::thread::scope(|scope| scope.spawn(acquire_all).join().unwrap());
            assert_eq!(counted, Counts { io_scheduler: 1, others: 3 });
        }
    }
}
