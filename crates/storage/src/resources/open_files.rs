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
pub(crate) struct ActiveFiles {
    limit: usize,
    /// The number of permits in use.
    issued: Cell<usize>,
    /// How many of the issued permits belong to handles that are being closed.
    parking_count: Cell<usize>,
    holders: RefCell<VecDeque<Weak<dyn HandleHolder>>>,
    permit_waiters: RefCell<VecDeque<Promise<HandlePermit>>>,
    /// Tasks that wait for any idle handle to be closed, and do not need its permit.
    park_waiters: RefCell<VecDeque<Promise<()>>>,
    /// Whether a task is already scheduled to look for idle handles to close.
    is_scan_scheduled: Cell<bool>,
}

/// A partition that holds a write handle.
pub(crate) trait HandleHolder {
    /// Starts closing the partition's write handle, if it is idle.
    fn park(self: Rc<Self>) -> ParkResult;
}

/// The result of an attempt to close a partition's idle write handle.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ParkResult {
    /// The handle is being closed. The permit is returned when that completes.
    Started,
    /// The handle is busy or was used since the last attempt. It will be tried again.
    Busy,
    /// The partition no longer has a handle.
    NoHandle,
}

/// The right to keep one write handle open. When dropped, it passes to the first waiter.
pub(crate) struct HandlePermit {
    active_files: Rc<ActiveFiles>,
    parking: bool,
}

/// The write handle of an active segment, with its permit.
pub(crate) struct ActiveFile<F> {
    pub(crate) file: Rc<F>,
    pub(crate) permit: HandlePermit,
}

impl ActiveFiles {
    pub(crate) fn new(limit: usize) -> Rc<Self> {
        Rc::new(ActiveFiles {
            limit: limit.max(1),
            issued: Cell::new(0),
            parking_count: Cell::new(0),
            holders: RefCell::default(),
            permit_waiters: RefCell::default(),
            park_waiters: RefCell::default(),
            is_scan_scheduled: Cell::new(false),
        })
    }

    /// The number of open handles, including those that are being closed.
    pub(crate) fn len(&self) -> usize {
        self.issued.get()
    }

    /// Issues a permit regardless of the limit, for a file that is already open. Call
    /// [`ActiveFiles::park_surplus`] afterwards.
    pub(crate) fn force_permit(self: &Rc<Self>) -> HandlePermit {
        self.issued.set(self.issued.get() + 1);
        HandlePermit { active_files: Rc::clone(self), parking: false }
    }

    /// Acquires a permit, waiting if all are in use. Cancel-safe.
    pub(crate) async fn acquire_permit(self: &Rc<Self>) -> HandlePermit {
        loop {
            if self.issued.get() < self.limit && self.permit_waiters.borrow().is_empty() {
                return self.force_permit();
            }
            let (promise, reply) = Promise::new();
            self.permit_waiters.borrow_mut().push_back(promise);
            self.park_surplus();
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
    pub(crate) fn needs_parking(&self) -> bool {
        let over = self.issued.get().saturating_sub(self.limit);
        self.permit_waiters.borrow().len() + over > self.parking_count.get()
    }

    /// Starts closing idle handles until enough are being closed or none is idle.
    pub(crate) fn park_surplus(&self) {
        while self.needs_parking() && self.park_next() {}
    }

    /// Closes one idle handle regardless of the limit, and waits until it is closed. Returns false
    /// if none is idle.
    pub(crate) async fn park_one(self: &Rc<Self>) -> bool {
        let (promise, reply) = Promise::new();
        self.park_waiters.borrow_mut().push_back(promise);
        if !self.park_next() {
            let mine = self.park_waiters.borrow_mut().pop_back();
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
    pub(crate) fn try_schedule_scan(&self) -> bool {
        !self.is_scan_scheduled.replace(true)
    }

    /// Runs the scan that was scheduled with `try_schedule_scan`.
    pub(crate) fn run_scan(&self) {
        self.is_scan_scheduled.set(false);
        self.park_surplus();
    }

    /// Makes up to two passes over the holders, because the first skips recently used handles.
    /// Returns false if none is idle.
    fn park_next(&self) -> bool {
        let holders = self.holders.borrow().len();
        for _ in 0..2 * holders {
            // No borrow is held while the holder closes its handle, because that may re-enter this
            // type.
            let next = self.holders.borrow_mut().pop_front();
            let Some(next) = next else { return false };
            let Some(holder) = next.upgrade() else { continue };
            match holder.park() {
                ParkResult::Started => return true,
                ParkResult::Busy => self.holders.borrow_mut().push_back(next),
                ParkResult::NoHandle => {}
            }
        }
        false
    }
}

impl HandlePermit {
    /// Marks the permit's handle as being closed.
    pub(crate) fn parking(mut self) -> HandlePermit {
        self.parking = true;
        self.active_files.parking_count.set(self.active_files.parking_count.get() + 1);
        self
    }
}

impl Drop for HandlePermit {
    fn drop(&mut self) {
        let active_files = &self.active_files;
        if self.parking {
            active_files.parking_count.set(active_files.parking_count.get() - 1);
            let waiter = active_files.park_waiters.borrow_mut().pop_front();
            if let Some(waiter) = waiter {
                waiter.resolve(());
            }
        }
        active_files.issued.set(active_files.issued.get() - 1);
        if active_files.issued.get() >= active_files.limit {
            return;
        }
        let first = active_files.permit_waiters.borrow_mut().pop_front();
        if let Some(first) = first {
            // If that waiter was cancelled, the permit is dropped again and passes to the next
            // waiter.
            first.resolve(active_files.force_permit());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::task::{Context, Poll, Waker};

    use super::*;

    /// A stand-in for a partition that only holds a permit.
    struct FakeHolder {
        permit: RefCell<Option<HandlePermit>>,
        busy: Cell<bool>,
    }

    impl HandleHolder for FakeHolder {
        fn park(self: Rc<Self>) -> ParkResult {
            if self.busy.get() {
                return ParkResult::Busy;
            }
            match self.permit.take() {
                Some(permit) => {
                    drop(permit.parking());
                    ParkResult::Started
                }
                None => ParkResult::NoHandle,
            }
        }
    }

    fn hold(active_files: &Rc<ActiveFiles>, permit: HandlePermit) -> Rc<FakeHolder> {
        let fake =
            Rc::new(FakeHolder { permit: RefCell::new(Some(permit)), busy: Cell::new(false) });
        let weak: Weak<FakeHolder> = Rc::downgrade(&fake);
        active_files.register_holder(weak);
        fake
    }

    fn poll_once<T>(future: std::pin::Pin<&mut impl Future<Output = T>>) -> Option<T> {
        match future.poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(value) => Some(value),
            Poll::Pending => None,
        }
    }

    #[test]
    fn the_oldest_idle_holder_is_parked_when_a_permit_is_requested() {
        let active_files = ActiveFiles::new(2);
        let first = hold(&active_files, active_files.force_permit());
        let second = hold(&active_files, active_files.force_permit());
        first.busy.set(true);
        let got = poll_once(pin!(active_files.acquire_permit())).expect("the idle one made room");
        assert!(first.permit.borrow().is_some() && second.permit.borrow().is_none());
        let third = hold(&active_files, got);
        third.busy.set(true);
        let mut wanted = pin!(active_files.acquire_permit());
        assert!(poll_once(wanted.as_mut()).is_none(), "both are busy");
        assert!(active_files.needs_parking());
        first.busy.set(false);
        assert!(
            active_files.try_schedule_scan() && !active_files.try_schedule_scan(),
            "one looks at a time"
        );
        active_files.run_scan();
        let got = poll_once(wanted).expect("the first has come to rest");
        assert_eq!((active_files.len(), active_files.needs_parking()), (2, false));
        drop((got, third.permit.take()));
        assert_eq!(active_files.len(), 0);
    }

    #[test]
    fn a_cancelled_waiter_passes_its_permit_to_the_next() {
        let active_files = ActiveFiles::new(1);
        let only = active_files.force_permit();
        let (mut cancelled, mut remaining) =
            (Box::pin(active_files.acquire_permit()), pin!(active_files.acquire_permit()));
        assert!(poll_once(cancelled.as_mut()).is_none() && poll_once(remaining.as_mut()).is_none());
        drop(cancelled);
        drop(only);
        assert!(poll_once(remaining).is_some());
        assert_eq!(active_files.len(), 0);
    }

    #[test]
    fn no_permit_is_granted_until_the_count_is_below_the_limit() {
        let active_files = ActiveFiles::new(1);
        let opened = hold(&active_files, active_files.force_permit());
        let above = active_files.force_permit();
        let mut wanted = pin!(active_files.acquire_permit());
        opened.busy.set(true);
        assert!(poll_once(wanted.as_mut()).is_none());
        drop(above);
        assert!(poll_once(wanted.as_mut()).is_none(), "one is out, and that is the limit");
        opened.busy.set(false);
        active_files.park_surplus();
        assert!(poll_once(wanted).is_some());
    }

    #[test]
    fn park_one_completes_even_when_the_count_is_above_the_limit() {
        let active_files = ActiveFiles::new(1);
        let (holder, _above) =
            (hold(&active_files, active_files.force_permit()), active_files.force_permit());
        assert_eq!(poll_once(pin!(active_files.park_one())), Some(true));
        assert_eq!((active_files.len(), holder.permit.borrow().is_none()), (1, true));
    }

    #[test]
    fn park_one_frees_a_handle_or_reports_that_there_is_none() {
        let active_files = ActiveFiles::new(9);
        assert_eq!(poll_once(pin!(active_files.park_one())), Some(false), "there is none");
        let holder = hold(&active_files, active_files.force_permit());
        assert_eq!(poll_once(pin!(active_files.park_one())), Some(true));
        assert_eq!((active_files.len(), holder.permit.borrow().is_none()), (0, true));
    }
}
