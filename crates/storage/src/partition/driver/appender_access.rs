//! Access to the appender. Any part of the partition may read it, and only the driver changes it.

use std::cell::{Ref, RefCell, RefMut};
use std::rc::Rc;

use corelog_io::{Disk, Platform};

use crate::appender::Appender;
use crate::appender::requests::PendingRequest;
use crate::batch::AppendResponder;
use crate::condition::Operation;
use crate::error::AppendError;
use crate::partition::Inner;

pub(in crate::partition) struct AppenderCell<D: Disk, A>(pub(super) Rc<RefCell<Appender<D, A>>>);

impl<D: Disk, A> AppenderCell<D, A> {
    pub(in crate::partition) fn new(appender: Rc<RefCell<Appender<D, A>>>) -> Self {
        AppenderCell(appender)
    }

    pub(in crate::partition) fn borrow(&self) -> Ref<'_, Appender<D, A>> {
        self.0.borrow()
    }

    pub(super) fn borrow_mut(&self) -> RefMut<'_, Appender<D, A>> {
        self.0.borrow_mut()
    }
}

impl<P: Platform, A: AppendResponder> Inner<P, A> {
    /// Applies `change` to the appender, and then runs the driver.
    pub(in crate::partition) fn update_appender_and_run_driver(
        self: &Rc<Self>,
        change: impl FnOnce(&mut Appender<P::Disk, A>),
    ) {
        self.update_appender(change);
        self.run_driver();
    }

    /// Applies `change` to the appender without running the driver. Use it if the change enables no
    /// new action, or if the caller runs the driver afterwards.
    pub(in crate::partition) fn update_appender<T>(
        &self,
        change: impl FnOnce(&mut Appender<P::Disk, A>) -> T,
    ) -> T {
        let result = change(&mut self.appender.borrow_mut());
        self.check_invariants();
        result
    }

    /// Queues a request, or refuses it with `refusal`.
    pub(in crate::partition) fn submit_or_refuse(
        self: &Rc<Self>,
        work: PendingRequest<A>,
        refusal: Option<AppendError>,
    ) {
        self.update_appender_and_run_driver(|appender| match refusal {
            None => appender.push(work),
            Some(why) => appender.refuse(work, why),
        });
        self.appender.borrow_mut().free_empty_queues();
    }

    /// Checks the appender's invariants. Does nothing except in debug builds and the simulator.
    pub(super) fn check_invariants(&self) {
        if cfg!(any(debug_assertions, feature = "canary")) {
            self.appender.borrow().check_invariants();
            let is_allowed = self.view.status.allows(Operation::Append);
            assert!(
                is_allowed || !self.admits_appends.get(),
                "appends are admitted although a condition forbids them"
            );
        }
    }
}
