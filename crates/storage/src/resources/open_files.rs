//! Limits the number of write handles of active segments that a shard keeps open.
//!
//! A partition with no I/O in flight does not need its handle. If another partition needs one, the
//! idle partition is *parked*: its file is closed and its lock is released. Its next append reopens
//! the file before it is assigned offsets and a timestamp, so an accepted batch always has a file.
//! Parking loses no data, because a close does not undo writes and a parked partition has no write
//! in flight.
//!
//! Partitions that need a handle wait in a FIFO queue for a permit. The partition to park is chosen
//! by the clock (second-chance) algorithm: a handle that was used since the last check is skipped
//! once, and a busy handle is always skipped.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::{Rc, Weak};

use crate::signal::Promise;

/// A shard's permits for write handles. A partition that is being opened gets a permit at once,
/// even above the limit, and other partitions' idle handles are then closed to compensate.
pub(crate) struct WriteHandleLimiter {
    open_handles_max: usize,
    /// The number of permits in use.
    issued_permits: Cell<usize>,
    /// How many of the issued permits belong to handles that are being closed.
    closing_handles: Cell<usize>,
    holders: RefCell<VecDeque<Weak<dyn HandleHolder>>>,
    permit_waiters: RefCell<VecDeque<Promise<HandlePermit>>>,
    /// Tasks that wait for any idle handle to be closed, and do not need its permit.
    handle_close_waiters: RefCell<VecDeque<Promise<()>>>,
    /// Whether a task is already scheduled to look for idle handles to close.
    is_idle_handle_scan_scheduled: Cell<bool>,
}

/// A partition that holds a write handle.
pub(crate) trait HandleHolder {
    /// Starts closing the partition's write handle, if it is idle.
    fn try_close_idle_handle(self: Rc<Self>) -> HandleCloseResult;
}

/// The result of an attempt to close a partition's idle write handle.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum HandleCloseResult {
    /// The handle is being closed. The permit is returned when that completes.
    Started,
    /// The handle is busy or was used since the last attempt. It will be tried again.
    Busy,
    /// The partition no longer has a handle.
    NoHandle,
}

/// The right to keep one write handle open. When dropped, it passes to the first waiter.
pub(crate) struct HandlePermit {
    limiter: Rc<WriteHandleLimiter>,
    is_closing: bool,
}

/// The write handle of an active segment, with its permit.
pub(crate) struct ActiveSegmentHandle<F> {
    pub(crate) file: Rc<F>,
    pub(crate) permit: HandlePermit,
}

impl WriteHandleLimiter {
    pub(crate) fn new(limit: usize) -> Rc<Self> {
        Rc::new(WriteHandleLimiter {
            open_handles_max: limit.max(1),
            issued_permits: Cell::new(0),
            closing_handles: Cell::new(0),
            holders: RefCell::default(),
            permit_waiters: RefCell::default(),
            handle_close_waiters: RefCell::default(),
            is_idle_handle_scan_scheduled: Cell::new(false),
        })
    }

    /// The number of open handles, including those that are being closed.
    pub(crate) fn open_handle_count(&self) -> usize {
        self.issued_permits.get()
    }

    /// Issues a permit regardless of the limit, for a file that is already open. Call
    /// [`WriteHandleLimiter::close_surplus_handles`] afterwards.
    pub(crate) fn issue_permit_ignoring_limit(self: &Rc<Self>) -> HandlePermit {
        self.issued_permits.set(self.issued_permits.get() + 1);
        HandlePermit { limiter: Rc::clone(self), is_closing: false }
    }

    /// Acquires a permit, waiting if all are in use. Cancel-safe.
    pub(crate) async fn acquire_permit(self: &Rc<Self>) -> HandlePermit {
        loop {
            if self.issued_permits.get() < self.open_handles_max
                && self.permit_waiters.borrow().is_empty()
            {
                return self.issue_permit_ignoring_limit();
            }
            let (promise, reply) = Promise::new();
            self.permit_waiters.borrow_mut().push_back(promise);
            self.close_surplus_handles();
            if let Some(permit) = reply.await {
                return permit;
            }
        }
    }

    /// Registers `holder`, which has just opened a handle, so that the handle can be closed when it
    /// is idle.
    pub(crate) fn register_holder(&self, holder: Weak<dyn HandleHolder>) {
        self.holders.borrow_mut().push_back(holder);
    }

    /// Whether more handles need to be closed than are being closed. Every partition checks this
    /// whenever it has made progress, so that a handle is closed as soon as it becomes idle.
    pub(crate) fn needs_more_handles_closed(&self) -> bool {
        let over = self.issued_permits.get().saturating_sub(self.open_handles_max);
        self.permit_waiters.borrow().len() + over > self.closing_handles.get()
    }

    /// Starts closing idle handles until enough are being closed or none is idle.
    pub(crate) fn close_surplus_handles(&self) {
        while self.needs_more_handles_closed() && self.try_start_closing_idle_handle() {}
    }

    /// Closes one idle handle regardless of the limit, and waits until it is closed. Returns false
    /// if none is idle.
    pub(crate) async fn try_close_one_idle_handle(self: &Rc<Self>) -> bool {
        let (promise, reply) = Promise::new();
        self.handle_close_waiters.borrow_mut().push_back(promise);
        if !self.try_start_closing_idle_handle() {
            let mine = self.handle_close_waiters.borrow_mut().pop_back();
            drop(mine);
            return false;
        }
        // Wait until the handle is closed, not for its permit. Permits are not passed on while more
        // than the limit are in use.
        reply.await;
        true
    }

    /// Returns true if the caller must schedule a scan for idle handles, and false if one is
    /// already scheduled.
    pub(crate) fn try_mark_idle_handle_scan_scheduled(&self) -> bool {
        !self.is_idle_handle_scan_scheduled.replace(true)
    }

    /// Runs the scan that was scheduled with `try_mark_idle_handle_scan_scheduled`.
    pub(crate) fn run_idle_handle_scan(&self) {
        self.is_idle_handle_scan_scheduled.set(false);
        self.close_surplus_handles();
    }

    /// Makes up to two passes over the holders, because the first skips recently used handles.
    /// Returns false if none is idle.
    fn try_start_closing_idle_handle(&self) -> bool {
        let holders = self.holders.borrow().len();
        for _ in 0..2 * holders {
            // No borrow is held while the holder closes its handle, because that may re-enter this
            // type.
            let next = self.holders.borrow_mut().pop_front();
            let Some(next) = next else { return false };
            let Some(holder) = next.upgrade() else { continue };
            match holder.try_close_idle_handle() {
                HandleCloseResult::Started => return true,
                HandleCloseResult::Busy => self.holders.borrow_mut().push_back(next),
                HandleCloseResult::NoHandle => {}
            }
        }
        false
    }
}

impl HandlePermit {
    /// Marks the permit's handle as being closed.
    pub(crate) fn into_closing(mut self) -> HandlePermit {
        self.is_closing = true;
        self.limiter.closing_handles.set(self.limiter.closing_handles.get() + 1);
        self
    }
}

impl Drop for HandlePermit {
    fn drop(&mut self) {
        let active_files = &self.limiter;
        if self.is_closing {
            active_files.closing_handles.set(active_files.closing_handles.get() - 1);
            let waiter = active_files.handle_close_waiters.borrow_mut().pop_front();
            if let Some(waiter) = waiter {
                waiter.resolve(());
            }
        }
        active_files.issued_permits.set(active_files.issued_permits.get() - 1);
        if active_files.issued_permits.get() >= active_files.open_handles_max {
            return;
        }
        let first = active_files.permit_waiters.borrow_mut().pop_front();
        if let Some(first) = first {
            // If that waiter was cancelled, the permit is dropped again and passes to the next
            // waiter.
            first.resolve(active_files.issue_permit_ignoring_limit());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::FutureExt;

    use super::*;

    /// A stand-in for a partition that only holds a permit.
    struct FakeHolder {
        permit: RefCell<Option<HandlePermit>>,
        is_handle_in_use: Cell<bool>,
    }

    impl HandleHolder for FakeHolder {
        fn try_close_idle_handle(self: Rc<Self>) -> HandleCloseResult {
            if self.is_handle_in_use.get() {
                return HandleCloseResult::Busy;
            }
            match self.permit.take() {
                Some(permit) => {
                    drop(permit.into_closing());
                    HandleCloseResult::Started
                }
                None => HandleCloseResult::NoHandle,
            }
        }
    }

    fn register_fake_holder(
        limiter: &Rc<WriteHandleLimiter>,
        permit: HandlePermit,
    ) -> Rc<FakeHolder> {
        let fake = Rc::new(FakeHolder {
            permit: RefCell::new(Some(permit)),
            is_handle_in_use: Cell::new(false),
        });
        let weak: Weak<FakeHolder> = Rc::downgrade(&fake);
        limiter.register_holder(weak);
        fake
    }

    fn open_fake_holder(limiter: &Rc<WriteHandleLimiter>) -> Rc<FakeHolder> {
        register_fake_holder(limiter, limiter.issue_permit_ignoring_limit())
    }

    #[test]
    fn requesting_a_permit_at_the_limit_closes_the_oldest_idle_handle() {
        let active_files = WriteHandleLimiter::new(2);
        let first = open_fake_holder(&active_files);
        let second = open_fake_holder(&active_files);
        first.is_handle_in_use.set(true);
        let got = active_files
            .acquire_permit()
            .now_or_never()
            .expect("the idle holder released its permit");
        assert!(first.permit.borrow().is_some() && second.permit.borrow().is_none());
        let third = register_fake_holder(&active_files, got);
        third.is_handle_in_use.set(true);
        let mut wanted = pin!(active_files.acquire_permit());
        assert!(wanted.as_mut().now_or_never().is_none(), "both are busy");
        assert!(active_files.needs_more_handles_closed());
        first.is_handle_in_use.set(false);
        assert!(
            active_files.try_mark_idle_handle_scan_scheduled()
                && !active_files.try_mark_idle_handle_scan_scheduled(),
            "only one scan is scheduled at a time"
        );
        active_files.run_idle_handle_scan();
        let got = wanted.now_or_never().expect("the first holder has become idle");
        assert_eq!(
            (active_files.open_handle_count(), active_files.needs_more_handles_closed()),
            (2, false)
        );
        drop((got, third.permit.take()));
        assert_eq!(active_files.open_handle_count(), 0);
    }

    #[test]
    fn a_cancelled_waiter_passes_its_permit_to_the_next() {
        let active_files = WriteHandleLimiter::new(1);
        let only = active_files.issue_permit_ignoring_limit();
        let mut cancelled = Box::pin(active_files.acquire_permit());
        let mut remaining = pin!(active_files.acquire_permit());
        assert!(
            cancelled.as_mut().now_or_never().is_none()
                && remaining.as_mut().now_or_never().is_none()
        );
        drop(cancelled);
        drop(only);
        assert!(remaining.now_or_never().is_some());
        assert_eq!(active_files.open_handle_count(), 0);
    }

    #[test]
    fn no_permit_is_granted_until_the_open_handle_count_is_below_the_limit() {
        let active_files = WriteHandleLimiter::new(1);
        let opened = open_fake_holder(&active_files);
        let above = active_files.issue_permit_ignoring_limit();
        let mut wanted = pin!(active_files.acquire_permit());
        opened.is_handle_in_use.set(true);
        assert!(wanted.as_mut().now_or_never().is_none());
        drop(above);
        assert!(
            wanted.as_mut().now_or_never().is_none(),
            "one permit is in use, which is the limit"
        );
        opened.is_handle_in_use.set(false);
        active_files.close_surplus_handles();
        assert!(wanted.now_or_never().is_some());
    }

    #[test]
    fn closing_an_idle_handle_completes_even_with_more_handles_open_than_the_limit() {
        let active_files = WriteHandleLimiter::new(1);
        let holder = open_fake_holder(&active_files);
        let _above = active_files.issue_permit_ignoring_limit();
        assert_eq!(active_files.try_close_one_idle_handle().now_or_never(), Some(true));
        assert_eq!((active_files.open_handle_count(), holder.permit.borrow().is_none()), (1, true));
    }

    #[test]
    fn closing_an_idle_handle_frees_its_permit_or_returns_false_if_none_is_open() {
        let active_files = WriteHandleLimiter::new(9);
        assert_eq!(
            active_files.try_close_one_idle_handle().now_or_never(),
            Some(false),
            "there is none"
        );
        let holder = open_fake_holder(&active_files);
        assert_eq!(active_files.try_close_one_idle_handle().now_or_never(), Some(true));
        assert_eq!((active_files.open_handle_count(), holder.permit.borrow().is_none()), (0, true));
    }
}
