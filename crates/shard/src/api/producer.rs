//! A producer, which keeps its appends to one partition in order under backpressure.

use std::pin::pin;

use bytes::Bytes;
use corelog_format::Message;
use corelog_storage::Ack;

use crate::api::client::{AppendCall, Client, Submission, UnsentBatch, ensure_may_block};
use crate::error::AppendError;
use crate::placement::PartitionId;
use crate::thread::block_on;
use crate::transport::reply::Call;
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
    refused_batch: Option<(UnsentBatch, Ack)>,
}

impl Producer {
    pub(crate) fn new(client: Client, partition: PartitionId) -> Self {
        Producer { client, partition, refused_batch: None }
    }

    /// The partition.
    pub fn partition(&self) -> PartitionId {
        self.partition
    }

    /// Waits for capacity, and queues `batch` after this producer's earlier ones. The returned call
    /// completes when it has reached `ack`: `producer.send(batch, ack).await?.await?`.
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
    pub async fn send(
        &mut self,
        batch: impl Into<Bytes>,
        ack: Ack,
    ) -> Result<AppendCall, AppendError> {
        self.enqueue_when_capacity_allows(UnsentBatch::Unverified(batch.into()), ack).await
    }

    /// The blocking form of [`Producer::send`]: `producer.send_blocking(batch, ack)?.wait()?`.
    ///
    /// # Errors
    /// The errors of `send`, or `OnShard` if called on a shard's thread.
    pub fn send_blocking(
        &mut self,
        batch: impl Into<Bytes>,
        ack: Ack,
    ) -> Result<AppendCall, AppendError> {
        ensure_may_block()?;
        block_on(pin!(self.send(batch, ack)))
    }

    /// Like [`Producer::send`], but encodes `messages` as the batch, and hashes them only once.
    ///
    /// # Errors
    /// `Build` if the messages do not form one batch, or `Closed`; nothing was stored then.
    pub fn send_messages<'a>(
        &mut self,
        messages: impl IntoIterator<Item = Message<'a>>,
        ack: Ack,
    ) -> impl Future<Output = Result<AppendCall, AppendError>> + Send {
        // Encode outside the future, so that the future is `Send` even if the iterator is not.
        let batch = self.client.build_batch(self.partition, messages).map(UnsentBatch::Verified);
        async move { self.enqueue_when_capacity_allows(batch?, ack).await }
    }

    /// The blocking form of [`Producer::send_messages`].
    ///
    /// # Errors
    /// The errors of `send_messages`, or `OnShard` if called on a shard's thread.
    pub fn send_messages_blocking<'a>(
        &mut self,
        messages: impl IntoIterator<Item = Message<'a>>,
        ack: Ack,
    ) -> Result<AppendCall, AppendError> {
        ensure_may_block()?;
        block_on(pin!(self.send_messages(messages, ack)))
    }

    async fn enqueue_when_capacity_allows(
        &mut self,
        batch: UnsentBatch,
        ack: Ack,
    ) -> Result<AppendCall, AppendError> {
        if self.refused_batch.is_some() {
            return Err(AppendError::OutOfTurn);
        }
        self.client.send_via(&MailboxRoute, self.partition, batch, ack).await
    }

    /// Appends without waiting. After `Busy` it keeps the batch, and refuses others with `OutOfTurn`
    /// until [`Producer::retry`] has queued it or [`Producer::skip`] has discarded it.
    #[doc(hidden)]
    pub fn append(&mut self, bytes: Bytes, ack: Ack) -> AppendCall {
        match self.refused_batch {
            Some(_) => Call::refused(AppendError::OutOfTurn),
            None => self.append_or_keep_for_retry(UnsentBatch::Unverified(bytes), ack),
        }
    }

    /// Retries the batch that was kept after `Busy`, or returns `None` if there is none. A batch
    /// that was already verified is not verified again.
    #[doc(hidden)]
    pub fn retry(&mut self) -> Option<AppendCall> {
        let (batch, ack) = self.refused_batch.take()?;
        Some(self.append_or_keep_for_retry(batch, ack))
    }

    /// Whether a refused batch is being kept for a retry.
    #[doc(hidden)]
    pub fn is_behind(&self) -> bool {
        self.refused_batch.is_some()
    }

    /// Discards the batch that was kept after `Busy`, and returns whether there was one.
    #[doc(hidden)]
    pub fn skip(&mut self) -> bool {
        self.refused_batch.take().is_some()
    }

    fn append_or_keep_for_retry(&mut self, batch: UnsentBatch, ack: Ack) -> AppendCall {
        let Submission { call, unsent } =
            self.client.append_via(&MailboxRoute, self.partition, batch, ack);
        if matches!(call.refusal(), Some(AppendError::Busy)) {
            self.refused_batch = unsent.map(|batch| (batch, ack));
        }
        call
    }
}
