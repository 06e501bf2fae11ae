//! The path of a batch and its answer through a partition that only passes batches to the journal. It
//! skips the appender's queue and touches little memory, because a shard may have thousands of partitions.

use std::rc::Rc;

use corelog_io::{Clock, Platform};

use super::Inner;
use super::panic_guard::Giving;
use crate::batch::{Ack, AdmittedBatch, Answer};
use crate::journal::Offer;
use crate::partition::drain::Link;

impl<P: Platform, A: Answer> Inner<P, A> {
    /// Notes an arriving batch. If it is to go straight to the journal, returns the time for
    /// [`Inner::append_journaled`].
    pub(in crate::partition) fn arrive(
        &self,
        link: &Link<P>,
        batch: &AdmittedBatch,
        ack: Ack,
    ) -> Option<u64> {
        let clock = self.shared.platform().clock();
        let now_us = clock.now_us();
        let mut appender = self.appender.borrow_mut();
        if let Some(arrival) = appender.arrival(batch.len(), ack, now_us) {
            link.count(arrival);
        }
        // Answers that are due go first, and a replica refuses a batch that is not stamped.
        let may_skip = appender.ready.is_empty() && !self.shared.has_replicas();
        let offer = |now_us, gains, period: &mut u64| match may_skip {
            true => link.offer(now_us, gains, period),
            false => Offer::Decline,
        };
        appender.arrive((batch, ack), (now_us, clock.ceiling_us()), offer).then_some(now_us)
    }

    pub(in crate::partition) fn append_journaled(
        self: &Rc<Self>,
        batch: AdmittedBatch,
        ack: Ack,
        answer: A,
        now_us: u64,
    ) {
        self.check_invariants();
        let (stamped, urgency, ready) =
            self.appender.borrow_mut().stamp_for_journal(batch, ack, answer, now_us);
        let stamped_us = stamped.entry.base_timestamp;
        self.journal(stamped, urgency);
        if let Some(ready) = ready {
            let _giving = Giving(self);
            ready.give();
        }
        self.check_lead(stamped_us, now_us);
        let readable = self.appender.borrow().readable_end();
        self.announce(readable);
    }

    /// Gives the answers that the journal has made due.
    pub(in crate::partition) fn answer_journaled(self: &Rc<Self>) {
        // A request in the queue, such as a close, may have waited for the journal.
        if !self.appender.borrow().has_shortcut() || self.answering.get() {
            self.pump();
            return self.appender.borrow_mut().shed_queues();
        }
        self.answer();
        self.appender.borrow_mut().shed_answers();
        let readable = self.appender.borrow().readable_end();
        self.announce(readable);
    }
}
