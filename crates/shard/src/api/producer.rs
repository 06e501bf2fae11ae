//! A producer, which keeps its appends to one partition in order under backpressure.

use bytes::Bytes;
use corelog_format::Message;
use corelog_storage::Ack;

use crate::api::client::{AppendCall, Client, UnsentBatch};
use crate::api::waitable::Waitable;
use crate::error::AppendError;
use crate::placement::PartitionId;
use crate::transport::router::MailboxRoute;

/// Appends to one partition in order, and waits when the engine is at a limit.
///
/// [`send`](Producer::send) completes when the batch is queued, and returns the call that completes
/// with its acknowledgement. Keep several such calls in flight for throughput. If one fails, for example
/// on a full disk, later ones may still be stored.
///
/// Once its partition is deleted, a producer fails with `UnknownPartition`, even if the id is
/// reused. It keeps working after a purge.
pub struct Producer {
    client: Client,
    partition: PartitionId,
}

impl Producer {
    pub(crate) fn new(client: Client, partition: PartitionId) -> Self {
        Producer { client, partition }
    }

    /// The partition.
    pub fn partition(&self) -> PartitionId {
        self.partition
    }

    /// Waits for capacity, and queues `batch` after this producer's earlier ones. The returned call
    /// completes when it has reached `ack`: `producer.send(batch, ack).await?.await?`, or
    /// `producer.send(batch, ack).wait()?.wait()?` in a thread.
    ///
    /// Waiting sends are served in order, and other appends cannot take the capacity that they
    /// need. Await or drop the returned calls: once a shard holds 2,048 times `appends_in_flight`
    /// unread responses, sends wait until one is read or dropped.
    ///
    /// # Errors
    /// `Refused` for an invalid batch, or `Closed`; nothing was stored then. The returned call has
    /// the other errors of an append. Neither fails with `Busy`.
    ///
    /// # Cancel safety
    /// If this future is dropped, the batch is not stored.
    ///
    /// If the future is kept but not polled within 10 to 20 ms of being woken, it loses its
    /// position in the wait queue and the capacity that was reserved for it. Until then, later
    /// sends may have to wait for it, and appends may fail with `Busy`. When it is polled again, it
    /// rejoins the queue and that timeout doubles, up to 1.3 s.
    pub fn send(
        &mut self,
        batch: impl Into<Bytes>,
        ack: Ack,
    ) -> Waitable<impl Future<Output = Result<AppendCall, AppendError>> + Send> {
        self.enqueue(Ok(UnsentBatch::Unverified(batch.into())), ack)
    }

    /// Like [`Producer::send`], but encodes `messages` as the batch, and hashes them only once.
    ///
    /// # Errors
    /// `Build` if the messages do not form one batch, or `Closed`; nothing was stored then.
    pub fn send_messages<'a>(
        &mut self,
        messages: impl IntoIterator<Item = Message<'a>>,
        ack: Ack,
    ) -> Waitable<impl Future<Output = Result<AppendCall, AppendError>> + Send> {
        // Encode outside the future, so that the future is `Send` even if the iterator is not.
        let batch = self.client.build_batch(self.partition, messages).map(UnsentBatch::Verified);
        self.enqueue(batch, ack)
    }

    fn enqueue(
        &mut self,
        batch: Result<UnsentBatch, AppendError>,
        ack: Ack,
    ) -> Waitable<impl Future<Output = Result<AppendCall, AppendError>> + Send> {
        Waitable::new(async move {
            self.client.send_via(&MailboxRoute, self.partition, batch?, ack).await
        })
    }
}
