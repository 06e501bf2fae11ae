//! The part of an executor that other threads use: a queue for the tasks that they wake, and a way
//! to wake the event loop.
//!
//! The protocol is the same as the mailbox's. The loop sets `is_loop_sleeping`, fences, checks for
//! work once more, and only then waits. A waking thread pushes its task, fences, and writes to the
//! eventfd only if `is_loop_sleeping` is set. It clears the flag, so one system call serves all
//! pushes until the loop is awake.
#![allow(unsafe_code, reason = "a task goes through the list as a raw pointer: crates/UNSAFE.md")]

use std::mem::ManuallyDrop;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::ptr::{self, NonNull};
use std::sync::atomic::{AtomicBool, AtomicPtr, Ordering, fence};

use super::tasks::ReadyTask;

/// Shared by an executor and the wakers of all its tasks.
pub(super) struct RemoteWakeQueue {
    /// The tasks that other threads have woken, as an intrusive stack. A task is on it at most
    /// once, and only the event loop removes tasks, all at once, so there is no ABA problem.
    head: AtomicPtr<()>,
    /// True while the event loop waits in the kernel and no thread has begun to wake it.
    is_loop_sleeping: AtomicBool,
    /// The eventfd that wakes the loop.
    eventfd: OwnedFd,
}

/// A task's link to the next task in the stack.
#[derive(Default)]
pub(super) struct NextTaskLink(AtomicPtr<()>);

impl RemoteWakeQueue {
    pub(super) fn new(eventfd: OwnedFd) -> RemoteWakeQueue {
        RemoteWakeQueue {
            head: AtomicPtr::default(),
            is_loop_sleeping: AtomicBool::new(false),
            eventfd,
        }
    }

    pub(super) fn eventfd(&self) -> BorrowedFd<'_> {
        self.eventfd.as_fd()
    }

    /// Hands a woken task to its executor.
    pub(super) fn push(&self, task: ReadyTask) {
        let raw = task.into_raw();
        // SAFETY: the pointer comes from `into_raw`. `ManuallyDrop` keeps the task from being
        // dropped here, because its ownership passes to the stack.
        let task = ManuallyDrop::new(unsafe { ReadyTask::from_raw(raw) });
        let mut head = self.head.load(Ordering::Relaxed);
        loop {
            task.metadata().0.store(head, Ordering::Relaxed);
            let new = raw.as_ptr();
            let release = Ordering::Release;
            // Once the exchange succeeds, the event loop owns the task, so it must not be touched
            // again here.
            match self.head.compare_exchange_weak(head, new, release, Ordering::Relaxed) {
                Ok(_) => break,
                Err(now) => head = now,
            }
        }
        self.wake_event_loop();
    }

    /// Wakes the event loop if it is sleeping. The caller must already have published the work that
    /// the loop should find.
    pub(super) fn wake_event_loop(&self) {
        fence(Ordering::SeqCst);
        let sleeps = self.is_loop_sleeping.load(Ordering::Relaxed);
        if sleeps && self.is_loop_sleeping.swap(false, Ordering::Relaxed) {
            // The write fails only if the counter is full, in which case a wake-up is already
            // pending.
            let _ = rustix::io::write(&self.eventfd, &1_u64.to_le_bytes());
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.head.load(Ordering::Relaxed).is_null()
    }

    /// Removes all tasks that other threads have woken, and passes them to `each` in FIFO order.
    pub(super) fn take_all(&self, mut each: impl FnMut(ReadyTask)) {
        if self.is_empty() {
            return;
        }
        let mut next = self.head.swap(ptr::null_mut(), Ordering::Acquire);
        let mut first = ptr::null_mut();
        while let Some(raw) = NonNull::new(next) {
            // SAFETY: the pointer comes from `into_raw` in `push`, which gave up ownership. Only
            // this thread removes tasks from the stack.
            let task = ManuallyDrop::new(unsafe { ReadyTask::from_raw(raw) });
            next = task.metadata().0.swap(first, Ordering::Relaxed);
            first = raw.as_ptr();
        }
        while let Some(raw) = NonNull::new(first) {
            // SAFETY: as in the loop above, the pointer comes from `push` and this thread owns it.
            // Each task is in the list only once, so it is dropped only once.
            let task = unsafe { ReadyTask::from_raw(raw) };
            first = task.metadata().0.load(Ordering::Relaxed);
            each(task);
        }
    }

    /// Announces that the event loop is about to wait. The caller must check for work once more
    /// before it waits.
    pub(super) fn prepare_to_sleep(&self) {
        self.is_loop_sleeping.store(true, Ordering::Relaxed);
        fence(Ordering::SeqCst);
    }

    /// Announces that the event loop is no longer waiting.
    pub(super) fn mark_awake(&self) {
        self.is_loop_sleeping.store(false, Ordering::Relaxed);
    }
}
