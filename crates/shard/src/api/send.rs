//! Appends that wait for capacity instead of failing with `Busy`.

use std::cell::RefCell;
use std::ops::ControlFlow::{self, Break, Continue};
use std::sync::{Arc, Weak};

use bytes::Bytes;
use corelog_storage::{Ack, Appended};
use rustc_hash::FxHashMap;

use crate::api::client::{AppendCall, Client, Submission, UnsentBatch, deliver_append};
use crate::error::{AppendError, Unavailable};
use crate::placement::PartitionId;
use crate::transport::budget::Permit;
use crate::transport::client_budget::ClientBudget;
use crate::transport::reply::CallAndReply;
use crate::transport::router::{MailboxRoute, RequestRoute, ShardHandle};
use crate::transport::wait_queue::{Ticket, WaitQueue};

type SendResult = Result<AppendCall, AppendError>;

/// One queue per partition, which keeps the waiting sends of a `ShardContext` in call order. These
/// queues only establish the order: joining one reserves no capacity.
#[derive(Default)]
pub(super) struct PartitionSendQueues(RefCell<FxHashMap<PartitionId, Weak<WaitQueue>>>);

impl PartitionSendQueues {
    fn queue(&self, partition: PartitionId) -> Option<Arc<WaitQueue>> {
        self.0.borrow().get(&partition)?.upgrade()
    }

    fn join_queue(&self, partition: PartitionId) -> Ticket {
        let queue = self.queue(partition).unwrap_or_default();
        let mut queues = self.0.borrow_mut();
        if queues.len() == queues.capacity() {
            queues.retain(|_, queue| queue.strong_count() > 0);
        }
        queues.insert(partition, Arc::downgrade(&queue));
        queue.join(0)
    }
}

impl Client {
    /// Queues the batch as soon as it fits. Cancel-safe: nothing is queued before this completes.
    pub(crate) async fn send_via(
        &self,
        route: &impl RequestRoute,
        partition: PartitionId,
        batch: UnsentBatch,
        ack: Ack,
    ) -> SendResult {
        match self.try_send(route, partition, batch, ack) {
            Break(sent) => sent,
            Continue(batch) => self.wait_and_send(route, partition, batch, ack).await,
        }
    }

    /// As [`Client::send_via`], but first waits until all earlier sends to `partition` that are
    /// registered in `order` have been passed to the shard. It does not overtake them even if their
    /// futures are not being polled.
    pub(super) async fn send_in_order(
        &self,
        route: &impl RequestRoute,
        order: &PartitionSendQueues,
        partition: PartitionId,
        bytes: Bytes,
        ack: Ack,
    ) -> SendResult {
        let mut batch = UnsentBatch::Unverified(bytes);
        if order.queue(partition).is_none() {
            match self.try_send(route, partition, batch, ack) {
                Break(sent) => return sent,
                Continue(unsent) => batch = unsent,
            }
        }
        // Wait through the watchdog, so that a shutdown ends the wait. The watchdog drops futures
        // that are not polled in time, so give it only a clone of this `Arc`. The send then keeps
        // its queue position in any case.
        let position = Arc::new(order.join_queue(partition));
        let turn = || {
            let position = Arc::clone(&position);
            async move { position.wait_for_turn_and_acquire(|| Some(())).await }
        };
        self.shards()
            .owner_handle(partition)
            .watchdog
            .acquire(turn)
            .await
            .ok_or(Unavailable::Closed)?;
        self.wait_and_send(route, partition, batch, ack).await
    }

    fn try_send(
        &self,
        route: &impl RequestRoute,
        partition: PartitionId,
        batch: UnsentBatch,
        ack: Ack,
    ) -> ControlFlow<SendResult, UnsentBatch> {
        match self.budget.send_queue(self.shards().owner(partition)).is_empty() {
            true => continue_if_busy(self.append_via(route, partition, batch, ack)),
            false => Continue(batch),
        }
    }

    async fn wait_and_send(
        &self,
        route: &impl RequestRoute,
        partition: PartitionId,
        mut batch: UnsentBatch,
        ack: Ack,
    ) -> SendResult {
        let handle = self.shards().owner_handle(partition);
        let len = batch.len();
        let is_direct = route.bypasses_mailbox(handle);
        let wait = || {
            reserve_append_capacity(Arc::clone(&self.budget), Arc::clone(handle), len, is_direct)
        };
        loop {
            let (_tickets, call_and_reply) =
                handle.watchdog.acquire(wait).await.ok_or(Unavailable::Closed)??;
            let admitted = batch.verify(&handle.scratch)?;
            let epoch = self.deletion_epoch(route);
            match continue_if_busy(deliver_append(
                route,
                handle,
                partition,
                epoch,
                admitted,
                ack,
                call_and_reply,
            )) {
                Break(sent) => return sent,
                // Another thread has just filled the mailbox.
                Continue(unsent) => batch = unsent,
            }
        }
    }
}

/// Waits for all resources that an append of `len` bytes needs. Every send acquires them in the
/// same order, and holds each while it waits for the next. The returned tickets hold the send's
/// queue position and its reserved mailbox space.
async fn reserve_append_capacity(
    client: Arc<ClientBudget>,
    handle: Arc<ShardHandle>,
    len: usize,
    is_direct: bool,
) -> Result<([Ticket; 2], CallAndReply<Appended, AppendError>), Unavailable> {
    let appends = &handle.append_replies;
    let turn = client.send_queue(handle.index).join(0);
    turn.wait_for_turn_and_acquire(|| Some(())).await;
    let mut charge = Some(client.acquire(handle.index, len).await);
    let ticket = appends.budget().waiters.join(len);
    let permit = ticket
        .wait_for_turn_and_acquire(|| {
            Permit::take_ignoring_waiters(appends.budget(), &mut charge, len)
        })
        .await;
    let has_capacity = || is_direct || !MailboxRoute.is_mailbox_full(&handle, 0);
    let slot = ticket
        .wait_for_turn_and_acquire(|| if has_capacity() { appends.allocate_slot() } else { None })
        .await;
    Ok(([ticket, turn], appends.start_call_in_slot(slot, permit)?))
}

/// Returns `Continue` with the batch if the append was refused with `Busy`, otherwise `Break` with
/// the result.
fn continue_if_busy(
    Submission { call, unsent }: Submission,
) -> ControlFlow<SendResult, UnsentBatch> {
    match (call.refusal().cloned(), unsent) {
        (Some(AppendError::Busy), Some(batch)) => Continue(batch),
        (refusal, _) => Break(refusal.map_or(Ok(call), Err)),
    }
}
