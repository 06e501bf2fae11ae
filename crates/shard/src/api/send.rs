//! Appends that wait for capacity instead of failing with `Busy`.

use bytes::Bytes;
use corelog_storage::Ack;

use crate::api::client::{AppendCall, Client, Outgoing, deliver};
use crate::error::AppendError;
use crate::placement::PartitionId;
use crate::transport::budget::Permit;
use crate::transport::router::Route;

impl Client {
    /// Queues the batch as soon as it fits. The sends of a client to one shard take turns, which keeps
    /// their order. Cancel-safe: nothing is queued before this completes.
    pub(crate) async fn send_by(
        &self,
        route: &impl Route,
        partition: PartitionId,
        bytes: Bytes,
        ack: Ack,
    ) -> Result<AppendCall, AppendError> {
        let (handle, len) = (self.shards().owner_of(partition), bytes.len());
        let (appends, turns) = (&handle.appends, self.budget.turns(handle.index));
        let mut batch = Outgoing::Raw(bytes);
        if turns.is_empty() {
            match self.append_by(route, partition, batch, ack) {
                (call, Some(unsent)) if is_busy(&call) => batch = unsent,
                (call, _) => return queued(call),
            }
        }
        let turn = turns.join(0);
        turn.until(|| Some(())).await;
        // Every send takes its resources in the same order, and keeps them while it waits for the next.
        loop {
            let mut charge =
                Some(appends.unless_closed(self.budget.acquire(handle.index, len)).await?);
            let ticket = appends.budget().waiters.join(len);
            let permit = || Permit::in_turn(appends.budget(), &mut charge, len);
            let permit = appends.unless_closed(ticket.until(permit)).await?;
            let admitted = batch.admit(&handle.scratch)?;
            let slot = || if route.is_full(handle, 0) { None } else { appends.take_slot() };
            let ends =
                appends.begin_in(appends.unless_closed(ticket.until(slot)).await?, permit)?;
            match deliver(route, handle, (partition, self.epoch(route)), admitted, ack, ends) {
                // Another thread has just filled the mailbox.
                (call, Some(unsent)) if is_busy(&call) => batch = unsent,
                (call, _) => return queued(call),
            }
        }
    }
}

fn is_busy(call: &AppendCall) -> bool {
    matches!(call.refusal(), Some(AppendError::Busy))
}

fn queued(call: AppendCall) -> Result<AppendCall, AppendError> {
    call.refusal().cloned().map_or(Ok(call), Err)
}
