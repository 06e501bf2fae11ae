//! The handles that active segments are written through: on a shard at most so many.
//!
//! A partition that has nothing on its way can do without its handle. Where others want one, it is
//! parked: its file is closed, with its lock, and its next append opens it again BEFORE it is
//! stamped, so that nothing stamped is ever left without a file. What was written stays written: a
//! close takes nothing back, and whoever is parked has no write on its way that could land later.
//!
//! Those who want a handle wait in a queue; a permit that comes back goes to the first of them.
//! Whose turn it is to be parked: the handles stand in a circle, one that was used since it was
//! looked at last is passed over once, one that is busy always.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::{Rc, Weak};

use crate::signal::Promise;

/// The permits of a shard. One that is opened gets its own at once, even above the limit: others are
/// parked for it.
pub(crate) struct ActiveFiles {
    limit: usize,
    /// Permits that are out.
    issued: Cell<usize>,
    /// Of them, those of partitions that are being parked.
    parking: Cell<usize>,
    holders: RefCell<VecDeque<Weak<dyn HandleHolder>>>,
    permit_waiters: RefCell<VecDeque<Promise<HandlePermit>>>,
    /// Who waits for the end of a parking, whatever becomes of the permit.
    park_waiters: RefCell<VecDeque<Promise<()>>>,
    /// A task is about to look for someone to park.
    is_scan_scheduled: Cell<bool>,
}

/// A partition with a handle.
pub(crate) trait HandleHolder {
    /// Begins to park it, if it can be parked now.
    fn park(self: Rc<Self>) -> ParkResult;
}

/// What the attempt to park came to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ParkResult {
    /// It has begun; its permit comes back at the end of it.
    Started,
    /// Used since the last attempt, or busy: it is asked again.
    Busy,
    /// It has no handle any more.
    NoHandle,
}

/// The right to have a handle. Dropped, it goes to whoever waits for one.
pub(crate) struct HandlePermit {
    active_files: Rc<ActiveFiles>,
    parking: bool,
}

/// The handle of an active segment.
pub(crate) struct ActiveFile<F> {
    pub(crate) file: Rc<F>,
    pub(crate) permit: HandlePermit,
}

impl ActiveFiles {
    pub(crate) fn new(limit: usize) -> Rc<Self> {
        Rc::new(ActiveFiles {
            limit: limit.max(1),
            issued: Cell::new(0),
            parking: Cell::new(0),
            holders: RefCell::default(),
            permit_waiters: RefCell::default(),
            park_waiters: RefCell::default(),
            is_scan_scheduled: Cell::new(false),
        })
    }

    /// Handles that are open, those that are being closed included.
    pub(crate) fn len(&self) -> usize {
        self.issued.get()
    }

    /// A permit at once, for a file that is open already. [`Actives::park_surplus`] follows.
    pub(crate) fn force_permit(self: &Rc<Self>) -> HandlePermit {
        self.issued.set(self.issued.get() + 1);
        HandlePermit { active_files: Rc::clone(self), parking: false }
    }

    /// A permit, waited for where all are out. Cancel-safe.
    pub(crate) async fn acquire_permit(self: &Rc<Self>) -> HandlePermit {
        loop {
            if self.issued.get() < self.limit && self.permit_waiters.borrow().is_empty() {
                return self.force_permit();
            }
            let (promise, given) = Promise::new();
            self.permit_waiters.borrow_mut().push_back(promise);
            self.park_surplus();
            if let Some(permit) = given.await {
                return permit;
            }
        }
    }

    /// `holder` has got a handle.
    pub(crate) fn register_holder(&self, holder: Weak<dyn HandleHolder>) {
        self.holders.borrow_mut().push_back(holder);
    }

    /// True where somebody is to be parked who is not yet. Looked at after every step of every
    /// partition, so that one that comes to rest is found.
    pub(crate) fn needs_parking(&self) -> bool {
        let over = self.issued.get().saturating_sub(self.limit);
        self.permit_waiters.borrow().len() + over > self.parking.get()
    }

    /// Parks as many as are wanted, as far as there are idle ones.
    pub(crate) fn park_surplus(&self) {
        while self.needs_parking() && self.park_next() {}
    }

    /// Parks one that is idle, whatever the limit, and waits for its end. False where none is.
    pub(crate) async fn park_one(self: &Rc<Self>) -> bool {
        let (promise, given) = Promise::new();
        self.park_waiters.borrow_mut().push_back(promise);
        if !self.park_next() {
            let mine = self.park_waiters.borrow_mut().pop_back();
            drop(mine);
            return false;
        }
        // Not for its permit: above the limit nobody gets that.
        given.await;
        true
    }

    /// Makes the caller the one who looks for somebody to park, unless another one is about to.
    pub(crate) fn try_schedule_scan(&self) -> bool {
        !self.is_scan_scheduled.replace(true)
    }

    /// The look that was begun.
    pub(crate) fn run_scan(&self) {
        self.is_scan_scheduled.set(false);
        self.park_surplus();
    }

    /// Goes round the circle, twice at most: what was used is passed over the first time.
    fn park_next(&self) -> bool {
        let holders = self.holders.borrow().len();
        for _ in 0..2 * holders {
            // Nothing is borrowed while a partition is asked: parking may run code that comes here.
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
    /// Its partition is being parked.
    pub(crate) fn parking(mut self) -> HandlePermit {
        self.parking = true;
        self.active_files.parking.set(self.active_files.parking.get() + 1);
        self
    }
}

impl Drop for HandlePermit {
    fn drop(&mut self) {
        let active_files = &self.active_files;
        if self.parking {
            active_files.parking.set(active_files.parking.get() - 1);
            let ended = active_files.park_waiters.borrow_mut().pop_front();
            if let Some(ended) = ended {
                ended.resolve(());
            }
        }
        active_files.issued.set(active_files.issued.get() - 1);
        if active_files.issued.get() >= active_files.limit {
            return;
        }
        let first = active_files.permit_waiters.borrow_mut().pop_front();
        if let Some(first) = first {
            // One that nobody waits for any more drops it, and the next one gets it.
            first.resolve(active_files.force_permit());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::task::{Context, Poll, Waker};

    use super::*;

    /// A partition that does nothing but hold.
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
        let (mut gone, mut stays) =
            (Box::pin(active_files.acquire_permit()), pin!(active_files.acquire_permit()));
        assert!(poll_once(gone.as_mut()).is_none() && poll_once(stays.as_mut()).is_none());
        drop(gone);
        drop(only);
        assert!(poll_once(stays).is_some());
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
