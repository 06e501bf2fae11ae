//! The shard's side of [`crate::transport::polling`]: the shard busy-polls instead of sleeping
//! while another thread is blocked waiting for its response.

use std::sync::Arc;

use corelog_io::{Platform, Spawn};

use crate::transport::polling::{BusyPollState, Expected, Scheduler};
use crate::transport::records::Lend;
use crate::worker::shard::{DiskBytesOf, Shard, ShardState};

impl<P: Platform, L: Lend<DiskBytesOf<P>>> Shard<P, L> {
    /// Lets this shard, and a thread that blocks on it, busy-poll briefly before they sleep.
    pub fn poll_before_sleeping(&self, scheduler: Scheduler) {
        let handle = &self.state.endpoint.handle;
        let polling = Arc::new(BusyPollState::new(scheduler));
        for cell in [
            &handle.append_replies.busy_poll,
            &handle.flush_replies.busy_poll,
            &handle.poll_replies.busy_poll,
            &handle.long_poll_replies.busy_poll,
            &handle.store_offset_replies.busy_poll,
        ] {
            cell.get_or_init(|| Arc::clone(&polling));
        }
    }
}

impl<P: Platform, L> ShardState<P, L> {
    /// Busy-polls until the next request, if a blocked caller is likely to send one soon. Tasks and
    /// I/O keep running.
    pub(super) async fn busy_poll(&self) {
        let handle = &self.endpoint.handle;
        let Some(polling) = handle.append_replies.busy_poll.get() else { return };
        let has_work = || {
            !self.endpoint.inbox.is_empty()
                || !handle.wake_queue.is_empty()
                || self.is_shutting_down()
        };
        let in_flight = || {
            handle.append_replies.budget().in_flight().requests
                + handle.flush_replies.budget().in_flight().requests
        };
        while polling.has_caller_on_other_cpu() && !has_work() {
            let in_flight_before = in_flight();
            if in_flight_before > 1 {
                return;
            }
            let is_serving = in_flight_before > 0;
            let expected = if is_serving { Expected::Response } else { Expected::Request };
            let Some(mut wait) = polling.scheduler.begin(expected) else { return };
            loop {
                match wait.step(|| has_work() || (is_serving && in_flight() == 0)) {
                    Some(true) => break,
                    Some(false) => return polling.clear_caller_cpu(),
                    None => self.platform().spawn().turn_to_io().await,
                }
            }
        }
    }
}
