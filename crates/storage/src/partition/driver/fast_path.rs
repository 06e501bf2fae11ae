//! The fast path for appends and acknowledgements in a partition that only passes batches to the
//! journal. It skips the appender's queue and touches little memory, because a shard may have
//! thousands of partitions.

use std::rc::Rc;

use corelog_io::{Clock, Platform};

use super::Inner;
use super::panic_guard::AckPanicGuard;
use crate::batch::{Ack, AdmittedBatch, AppendResponder};
use crate::journal::{BatchOffer, BatchOfferDecision};
use crate::partition::drain::JournalLink;

impl<P: Platform, A: AppendResponder> Inner<P, A> {
    /// Records the arrival of a batch. If the batch should go straight to the journal, returns the
    /// current time to pass to [`Inner::append_via_journal`].
    pub(in crate::partition) fn try_admit_to_journal_fast_path(
        &self,
        link: &JournalLink<P>,
        batch: &AdmittedBatch,
        ack: Ack,
    ) -> Option<u64> {
        let clock = self.shared.platform().clock();
        let now_us = clock.now_us();
        let mut appender = self.appender.borrow_mut();
        if let Some(arrival) = appender.batch_arrival_for_cost_model(batch.len(), ack, now_us) {
            link.record_arrival(arrival);
        }
        // Pending acknowledgements must be sent first, and a replica must refuse an unstamped
        // batch, so both take the slow path.
        let may_skip = appender.ready_responses.is_empty() && !self.shared.has_replicas();
        let offer = |offer: BatchOffer<'_>| match may_skip {
            true => link.offer_batch(offer),
            false => BatchOfferDecision::Decline,
        };
        appender
            .try_journal_fast_path(batch, ack, now_us, clock.ceiling_us(), offer)
            .then_some(now_us)
    }

    pub(in crate::partition) fn append_via_journal(
        self: &Rc<Self>,
        batch: AdmittedBatch,
        ack: Ack,
        responder: A,
        now_us: u64,
    ) {
        self.check_invariants();
        let (stamped, urgency, ready) =
            self.appender.borrow_mut().stamp_for_journal(batch, ack, responder, now_us);
        let stamped_us = stamped.entry.base_timestamp;
        self.push_to_journal(stamped, urgency);
        if let Some(ready) = ready {
            let _guard = AckPanicGuard(self);
            ready.send();
        }
        self.report_if_timestamp_ahead_of_clock(stamped_us, now_us);
        let readable = self.appender.borrow().readable_end_offset();
        self.wake_waiting_polls(readable);
    }

    /// Sends the acknowledgements that the journal's progress has made ready.
    pub(in crate::partition) fn send_journaled_acks(self: &Rc<Self>) {
        // Run the full driver, because a queued request, such as a close, may have been waiting for
        // the journal.
        if !self.appender.borrow().is_on_journal_fast_path()
            || self.is_response_task_scheduled.get()
        {
            self.run_driver();
            return self.appender.borrow_mut().free_empty_queues();
        }
        self.send_ready_acks();
        let readable = self.appender.borrow().readable_end_offset();
        self.wake_waiting_polls(readable);
    }
}
