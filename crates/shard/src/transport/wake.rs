//! The wake-up protocol of a mailbox: a flag that is set while the receiver sleeps, and one
//! registered waker.
//!
//! Waking a parked executor costs the sender a system call, and the receiver runs only tens of
//! microseconds later. A receiver is therefore woken only if it sleeps, and by only one of the
//! senders:
//!
//! | receiver | sender |
//! | --- | --- |
//! | registers its waker, sets `sleeping` | pushes |
//! | fence | fence |
//! | checks the queue again | clears `sleeping`; if it was set, wakes the receiver |
//! | parks, or clears `sleeping` and continues | |
//!
//! The two fences are totally ordered. If the receiver's comes later, its second check sees the
//! push. If the sender's comes later, the sender sees `sleeping`. Without the fences both could
//! read stale values (even x86 reorders a store with a later load), and the message would stay in
//! the queue of a sleeping receiver. `tests/loom.rs` checks the interleavings.

use std::sync::PoisonError;
use std::task::Waker;

use super::sync::{AtomicBool, Mutex, Ordering, fence};

/// The receiver's sleep flag and waker, shared by one receiver and any number of senders.
pub(crate) struct SleepState {
    sleeping: AtomicBool,
    /// The lock is held only to move the waker. Cloning, waking and dropping happen outside it, so
    /// no external code can delay either side.
    waker: Mutex<Option<Waker>>,
}

impl SleepState {
    /// Creates the state of a receiver that is awake.
    pub(crate) fn new() -> Self {
        SleepState { sleeping: AtomicBool::new(false), waker: Mutex::new(None) }
    }

    /// Marks the receiver as sleeping. The receiver must then check the queue once more, and park
    /// only if it is empty. Otherwise it calls [`SleepState::mark_awake`].
    pub(crate) fn prepare_to_sleep(&self, waker: &Waker) {
        let new_waker = waker.clone();
        let old = self.swap_waker(Some(new_waker));
        // Both sides change the flag only with `swap`, so each change synchronises with the
        // previous one.
        self.sleeping.swap(true, Ordering::AcqRel);
        fence(Ordering::SeqCst);
        drop(old);
    }

    /// Marks the receiver as awake, so that senders do not wake it while it runs.
    pub(crate) fn mark_awake(&self) {
        // Only the receiver sets the flag, so this relaxed load cannot miss that it is set.
        if self.sleeping.load(Ordering::Relaxed) {
            self.sleeping.swap(false, Ordering::AcqRel);
        }
    }

    /// Wakes the receiver if it sleeps, and returns whether it did. A sender calls this after each
    /// push.
    ///
    /// A sender may be preempted between clearing the flag and taking the waker, while the receiver
    /// wakes up and goes to sleep again. That is harmless: the receiver is woken spuriously, and
    /// registers its waker again.
    pub(crate) fn wake_if_sleeping(&self) -> bool {
        fence(Ordering::SeqCst);
        // Load before swapping, so that senders do not write to the flag's cache line while the
        // receiver is awake.
        if !self.sleeping.load(Ordering::Relaxed) || !self.sleeping.swap(false, Ordering::AcqRel) {
            return false;
        }
        match self.swap_waker(None) {
            Some(waker) => {
                waker.wake();
                true
            }
            None => false,
        }
    }

    fn swap_waker(&self, waker: Option<Waker>) -> Option<Waker> {
        let mut slot = self.waker.lock().unwrap_or_else(PoisonError::into_inner);
        std::mem::replace(&mut *slot, waker)
    }
}
