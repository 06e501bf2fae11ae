//! The client API for code that runs on a shard's thread, such as a broker's connections.

use std::future::Future;
use std::rc::Rc;

use bytes::Bytes;
use corelog_format::Message;
use corelog_io::{Platform, Spawn};
use corelog_storage::{Ack, ConsumerKey, PollQuery, Position};

use crate::api::client::{AppendCall, Client, FlushCall, PollCall, UnsentBatch, WatermarksCall};
use crate::api::send::PartitionSendQueues;
use crate::error::{AppendError, OffsetError};
use crate::limits::ClientLimits;
use crate::placement::PartitionId;
use crate::transport::records::Lend;
use crate::transport::reply::Call;
use crate::transport::request::{ReaderKind, Request};
use crate::transport::router::{RequestRoute, ShardHandle, Undelivered};
use crate::worker::shard::{DiskBytesOf, Shard, ShardState};

/// Like [`Client`], for code that runs on a shard's thread. Partitions of this shard are called
/// directly, without a mailbox or a wake-up. Requests for other partitions go through their shard's
/// mailbox. It is cheap to clone and cannot leave the thread.
///
/// Direct calls overtake requests that wait in the mailbox. If all appends to a partition come
/// through contexts of its shard, they are stored in call order.
pub struct ShardContext<P: Platform, L: Lend<DiskBytesOf<P>>> {
    state: Rc<ShardState<P, L>>,
    /// The state's `deliver`, which reaches all code of the shard and of storage. A direct call
    /// from a generic or async method would compile that code again in the caller's crate.
    deliver: Deliver<P, L>,
    client: Rc<Client>,
    send_queues: Rc<PartitionSendQueues>,
    pinned_deletion_epoch: Option<u64>,
    polled_batch_bytes_max: u32,
}

type Deliver<P, L> = fn(&Rc<ShardState<P, L>>, &ShardHandle, Request) -> Option<Undelivered>;

impl<P: Platform, L: Lend<DiskBytesOf<P>>> RequestRoute for ShardContext<P, L> {
    fn deliver(&self, to: &ShardHandle, request: Request) -> Option<Undelivered> {
        (self.deliver)(&self.state, to, request)
    }

    fn is_mailbox_full(&self, to: &ShardHandle, reserved: usize) -> bool {
        self.state.is_mailbox_full(to, reserved)
    }

    fn bypasses_mailbox(&self, to: &ShardHandle) -> bool {
        self.state.bypasses_mailbox(to)
    }

    fn pinned_deletion_epoch(&self) -> Option<u64> {
        self.pinned_deletion_epoch
    }
}

impl<P: Platform, L: Lend<DiskBytesOf<P>>> Clone for ShardContext<P, L> {
    fn clone(&self) -> Self {
        ShardContext {
            state: Rc::clone(&self.state),
            client: Rc::clone(&self.client),
            send_queues: Rc::clone(&self.send_queues),
            ..*self
        }
    }
}

impl<P: Platform, L: Lend<DiskBytesOf<P>>> Shard<P, L> {
    /// Creates a context, with its own limits, for code that runs on this shard.
    pub fn context(&self, limits: &ClientLimits) -> ShardContext<P, L> {
        ShardContext {
            state: Rc::clone(&self.state),
            deliver: RequestRoute::deliver,
            client: Rc::new(self.state.endpoint.shards.client(limits)),
            send_queues: Rc::default(),
            pinned_deletion_epoch: None,
            polled_batch_bytes_max: u32::MAX,
        }
    }
}

impl<P: Platform, L: Lend<DiskBytesOf<P>>> ShardContext<P, L> {
    /// As [`Client::pinned`], but cheaper, because it writes to no memory that other threads share.
    #[must_use]
    pub fn pinned(&self) -> Self {
        ShardContext {
            pinned_deletion_epoch: Some(self.client.deletion_epoch(self)),
            ..self.clone()
        }
    }

    /// Returns a clone whose polls accept only batches of at most `bytes` bytes. See
    /// [`corelog_storage::Partition::poll_within`].
    #[must_use]
    pub fn with_batch_limit(&self, bytes: usize) -> Self {
        ShardContext {
            polled_batch_bytes_max: u32::try_from(bytes).unwrap_or(u32::MAX),
            ..self.clone()
        }
    }

    /// The shard's index.
    pub fn index(&self) -> usize {
        self.state.shard_index()
    }

    /// Whether this shard owns `partition`.
    pub fn owns(&self, partition: PartitionId) -> bool {
        self.client.shards().owner(partition) == self.index()
    }

    /// As [`Client::append`].
    pub fn append(&self, partition: PartitionId, bytes: Bytes, ack: Ack) -> AppendCall {
        self.client.append_via(self, partition, UnsentBatch::Unverified(bytes), ack).call
    }

    /// As [`Client::append_messages`].
    pub fn append_messages<'a>(
        &self,
        partition: PartitionId,
        messages: impl IntoIterator<Item = Message<'a>>,
        ack: Ack,
    ) -> AppendCall {
        let append = |batch| self.client.append_via(self, partition, batch, ack).call;
        self.client
            .build_batch(partition, messages)
            .map(UnsentBatch::Verified)
            .map_or_else(Call::refused, append)
    }

    /// As [`Client::append_if`].
    pub fn append_if(
        &self,
        partition: PartitionId,
        position: Position,
        bytes: Bytes,
        ack: Ack,
    ) -> AppendCall {
        self.client
            .append_via(self, partition, UnsentBatch::WithExpectedPosition(bytes, position), ack)
            .call
    }

    /// As [`Producer::send`](crate::Producer::send).
    pub async fn send(
        &self,
        partition: PartitionId,
        bytes: Bytes,
        ack: Ack,
    ) -> Result<AppendCall, AppendError> {
        self.client.send_in_order(&self.pinned(), &self.send_queues, partition, bytes, ack).await
    }

    /// As [`Client::flush`].
    pub fn flush(&self, partition: PartitionId, ack: Ack) -> FlushCall {
        self.client.flush_via(self, partition, ack)
    }

    /// As [`Client::poll`].
    pub fn poll(&self, partition: PartitionId, query: PollQuery) -> PollCall {
        let reader = ReaderKind::Consumer(self.polled_batch_bytes_max);
        self.client.poll_via(self, partition, query, reader)
    }

    /// As [`Client::store_offset`].
    pub fn store_offset(
        &self,
        partition: PartitionId,
        who: ConsumerKey,
        offset: u64,
        ack: Ack,
    ) -> Call<(), OffsetError> {
        self.client.store_offset_via(self, partition, who, Some(offset), ack)
    }

    /// As [`Client::delete_offset`].
    pub fn delete_offset(
        &self,
        partition: PartitionId,
        who: ConsumerKey,
        ack: Ack,
    ) -> Call<(), OffsetError> {
        self.client.store_offset_via(self, partition, who, None, ack)
    }

    /// As [`Client::offset`].
    pub fn offset(
        &self,
        partition: PartitionId,
        who: ConsumerKey,
    ) -> Call<Option<u64>, OffsetError> {
        self.client.consumer_offset_via(self, partition, who)
    }

    /// As [`Client::watermarks`].
    pub fn watermarks(&self, partition: PartitionId) -> WatermarksCall {
        self.client.watermarks_via(self, partition)
    }

    /// A client that shares this context's limits, for code on other threads. Its requests always
    /// go through the mailbox, even to this shard.
    pub fn client(&self) -> &Client {
        &self.client
    }

    /// Runs `task` on this shard, detached. A panic ends the task, not the shard.
    pub fn spawn(&self, task: impl Future<Output = ()> + 'static) {
        self.state.platform().spawn().spawn(task);
    }

    /// Lets other tasks and I/O run. A loop over many items should call it periodically.
    pub fn yield_now(&self) -> impl Future<Output = ()> + 'static {
        self.state.platform().spawn().yield_now()
    }

    /// Immediately serves the requests in the mailbox, up to `ShardLimits::run_requests` and
    /// `ShardLimits::run_bytes`, and returns whether there were any. A long-running task calls this
    /// so that requests from other threads need not wait until the task ends.
    pub fn look(&self) -> bool {
        self.state.drain_mailbox().requests > 0
    }

    /// The platform.
    pub fn platform(&self) -> &P {
        self.state.platform()
    }
}
