//! Appends that wait for capacity instead of failing with `Busy`.

use std::future::poll_fn;
use std::task::Poll;

use bytes::Bytes;
use corelog_storage::Ack;

use crate::api::client::{AppendCall, Client, Outgoing};
use crate::error::AppendError;
use crate::placement::PartitionId;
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
        let (handle, mut unsent) = (self.shards().owner_of(partition), Some(Outgoing::Raw(bytes)));
        let mut attempt = || {
            let batch = unsent.take().expect("a batch that was refused as busy comes back");
            let call;
            (call, unsent) = self.append_by(route, partition, batch, ack);
            match call.refusal() {
                Some(AppendError::Busy) => Poll::Pending,
                Some(error) => Poll::Ready(Err(error.clone())),
                None => Poll::Ready(Ok(call)),
            }
        };
        let turns = self.budget.turns(handle.index);
        if turns.is_empty()
            && let Poll::Ready(result) = attempt()
        {
            return result;
        }
        let turn = turns.join();
        poll_fn(|cx| {
            turn.register(cx.waker());
            if turn.is_first() { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
        let releases = [self.budget.released().join(), handle.appends.budget().released.join()];
        poll_fn(|cx| {
            releases.iter().for_each(|release| release.register(cx.waker()));
            attempt()
        })
        .await
    }
}
