//! The engine's API for code that runs on a shard.

use std::future::Future;
use std::io;
use std::ops::Range;
use std::os::fd::BorrowedFd;
use std::time::Duration;

use bytes::Bytes;
use corelog_format::Message;
use corelog_io::{Clock, Platform, Spawn};
use corelog_runtime::{MemoryUse, RealBytes, RealDisk, RealPlatform};
use corelog_shard::{
    AppendCall, AppendError, Call, FlushCall, Lend, OffsetError, PartitionId, PollCall,
    WatermarksCall,
};
use corelog_storage::{Ack, ConsumerKey, Position};

use crate::api::engine_control::ShardRuntimeStats;
use crate::api::groups::Groups;
use crate::api::member_futures::{MemberPoll, MemberStore};
use crate::api::poll::Poll;
use crate::groups::Member;
use crate::jobs::run::{self, RunError};
use crate::jobs::user_tasks::UserTasks;

/// Lends a shard's buffers to poll results, using the runtime's leases.
#[derive(Clone)]
pub(crate) struct BufferLender {
    pub(crate) disk: RealDisk,
}

impl Lend<RealBytes> for BufferLender {
    fn lend(&self, bytes: RealBytes, range: Range<usize>) -> Bytes {
        self.disk.lend(&bytes, range)
    }
}

/// The API for code that runs on a shard, such as a broker's connections. Get one from
/// [`Engine::run_on_shard`](crate::Engine::run_on_shard). It is cheap to clone and is not `Send`.
///
/// Requests to this shard's partitions are direct calls; others go through the owning shard's
/// mailbox. The methods and their errors match those of [`Client`](crate::Client). The client
/// limits apply separately to each `run_on_shard` call.
///
/// These methods work on every [`Runtime`](crate::machine::Runtime), as do runtime-independent
/// futures such as channels. glommio's own sockets and timers need
/// [`Runtime::Glommio`](crate::machine::Runtime::Glommio); on other runtimes they panic, which ends
/// the task.
///
/// Code on a shard must not block, because that stalls the whole shard. This crate's blocking calls
/// fail with `OnShard` there.
#[derive(Clone)]
pub struct ShardContext {
    inner: corelog_shard::ShardContext<RealPlatform, BufferLender>,
    user_tasks: UserTasks,
}

impl ShardContext {
    pub(crate) fn new(
        inner: corelog_shard::ShardContext<RealPlatform, BufferLender>,
        user_tasks: UserTasks,
    ) -> ShardContext {
        ShardContext { inner, user_tasks }
    }

    /// Returns a clone that cannot reach a new partition through the reused id of a deleted one,
    /// like [`Client::pinned`](crate::Client::pinned). It is cheap enough to call per request.
    #[must_use]
    pub fn pinned(&self) -> ShardContext {
        ShardContext::new(self.inner.pinned(), self.user_tasks.clone())
    }

    /// Returns a clone whose polls stop before a batch that is larger than `bytes`, instead of
    /// loading it.
    ///
    /// If that leaves nothing to return, the poll fails, and
    /// [`PollError::batch_too_long`](crate::error::PollError::batch_too_long) gives the length.
    /// Reserve the memory, and poll again with a higher limit. The search for a timestamp still
    /// reads the batches that it passes, one at a time, and batches from a bucket or a repair
    /// source are measured after they are fetched.
    #[must_use]
    pub fn with_batch_limit(&self, bytes: usize) -> ShardContext {
        ShardContext::new(self.inner.with_batch_limit(bytes), self.user_tasks.clone())
    }

    /// The shard's index.
    pub fn index(&self) -> usize {
        self.inner.index()
    }

    /// True if this shard owns `partition`.
    pub fn owns(&self, partition: PartitionId) -> bool {
        self.inner.owns(partition)
    }

    /// As [`Client::append`](crate::Client::append).
    pub fn append(&self, partition: PartitionId, batch: impl Into<Bytes>, ack: Ack) -> AppendCall {
        self.inner.append(partition, batch.into(), ack)
    }

    /// As [`Client::append_messages`](crate::Client::append_messages).
    pub fn append_messages<'a>(
        &self,
        partition: PartitionId,
        messages: impl IntoIterator<Item = Message<'a>>,
        ack: Ack,
    ) -> AppendCall {
        self.inner.append_messages(partition, messages, ack)
    }

    /// As [`Client::append_if`](crate::Client::append_if).
    pub fn append_if(
        &self,
        partition: PartitionId,
        position: Position,
        batch: impl Into<Bytes>,
        ack: Ack,
    ) -> AppendCall {
        self.inner.append_if(partition, position, batch.into(), ack)
    }

    /// Waits for capacity and queues the batch, like [`Producer::send`](crate::calls::Producer::send).
    /// Sends to a partition are stored in the order in which they are first polled. A send that is
    /// kept but not polled therefore delays the later sends of this shard's tasks to the same partition.
    ///
    /// # Errors
    /// The errors of `Producer::send`.
    pub async fn send(
        &self,
        partition: PartitionId,
        batch: impl Into<Bytes>,
        ack: Ack,
    ) -> Result<AppendCall, AppendError> {
        self.inner.send(partition, batch.into(), ack).await
    }

    /// As [`Client::flush`](crate::Client::flush).
    pub fn flush(&self, partition: PartitionId, ack: Ack) -> FlushCall {
        self.inner.flush(partition, ack)
    }

    /// As [`Client::poll`](crate::Client::poll).
    pub fn poll(&self, partition: PartitionId, poll: Poll) -> PollCall {
        self.inner.poll(partition, poll.into())
    }

    /// As [`Client::store_offset`](crate::Client::store_offset).
    pub fn store_offset(
        &self,
        partition: PartitionId,
        who: ConsumerKey,
        offset: u64,
        ack: Ack,
    ) -> Call<(), OffsetError> {
        self.inner.store_offset(partition, who, offset, ack)
    }

    /// As [`Client::delete_offset`](crate::Client::delete_offset).
    pub fn delete_offset(
        &self,
        partition: PartitionId,
        who: ConsumerKey,
        ack: Ack,
    ) -> Call<(), OffsetError> {
        self.inner.delete_offset(partition, who, ack)
    }

    /// As [`Client::offset`](crate::Client::offset).
    pub fn offset(
        &self,
        partition: PartitionId,
        who: ConsumerKey,
    ) -> Call<Option<u64>, OffsetError> {
        self.inner.offset(partition, who)
    }

    /// As [`Client::poll_as`](crate::Client::poll_as); `groups` comes from `Client::groups`.
    pub fn poll_as(
        &self,
        groups: &Groups,
        member: Member,
        partition: u32,
        poll: Poll,
    ) -> MemberPoll {
        let offset = |id, who| self.offset(id, who);
        groups.start_member_poll(member, partition, poll, offset, |id, query| {
            self.inner.poll(id, query)
        })
    }

    /// As [`Client::store_offset_as`](crate::Client::store_offset_as); `groups` comes from
    /// `Client::groups`.
    pub fn store_offset_as(
        &self,
        groups: &Groups,
        member: Member,
        partition: u32,
        offset: u64,
        ack: Ack,
    ) -> MemberStore {
        let request = |id, who| self.store_offset(id, who, offset, ack);
        groups.start_member_offset_store(member, partition, Some(offset), request)
    }

    /// As [`Client::delete_offset_as`](crate::Client::delete_offset_as); `groups` comes from
    /// `Client::groups`.
    pub fn delete_offset_as(
        &self,
        groups: &Groups,
        member: Member,
        partition: u32,
        ack: Ack,
    ) -> MemberStore {
        let request = |id, who| self.delete_offset(id, who, ack);
        groups.start_member_offset_store(member, partition, None, request)
    }

    /// As [`Client::watermarks`](crate::Client::watermarks).
    pub fn watermarks(&self, partition: PartitionId) -> WatermarksCall {
        self.inner.watermarks(partition)
    }

    /// Returns the shard's current buffer usage.
    pub fn memory(&self) -> MemoryUse {
        self.inner.platform().disk().memory()
    }

    /// Returns the memory, latency and I/O statistics of the shard's runtime.
    pub(crate) fn runtime_stats(&self) -> ShardRuntimeStats {
        let (latencies, io) =
            crate::observe::ShardLatencyMeter::from_disk(self.inner.platform().disk()).snapshot();
        ShardRuntimeStats { memory: self.memory(), latencies, io }
    }

    /// Spawns a detached task on this shard. A panic ends only that task. Closing the engine drops
    /// unfinished tasks.
    pub fn spawn(&self, task: impl Future<Output = ()> + 'static) {
        self.inner.spawn(self.user_tasks.make_cancellable(task));
    }

    /// Like [`ShardContext::spawn`], and returns a future of the task's result. The task runs even
    /// if that future is never polled or is dropped.
    ///
    /// # Errors
    /// `Panicked`, or `Closed` if the engine was closed before the task finished.
    pub fn spawn_joinable<F: Future + 'static>(
        &self,
        task: F,
    ) -> impl Future<Output = Result<F::Output, RunError>> + use<F> {
        let (done, result) = oneshot::channel();
        self.spawn(async move { drop(done.send(run::catch_panic(task).await)) });
        async move { result.await.unwrap_or(Err(RunError::Closed)) }
    }

    /// Completes after at least `duration`. It is cancel-safe and does not slow a busy shard.
    pub fn sleep(&self, duration: Duration) -> impl Future<Output = ()> + 'static {
        self.inner.platform().clock().sleep(duration)
    }

    /// Completes when `fd` is readable, at end of file or in error. It accepts any pollable
    /// descriptor, such as a socket, a pipe or an epoll instance. Spurious wake-ups are possible.
    ///
    /// The wait starts at the call and uses a duplicate of `fd`. Dropping the future cancels it.
    ///
    /// # Errors
    /// The process is out of file descriptors.
    pub fn readable(&self, fd: BorrowedFd<'_>) -> io::Result<impl Future<Output = ()> + 'static> {
        self.inner.platform().spawn().readable(fd)
    }

    /// Yields to other tasks and I/O. Call it periodically in long loops.
    pub fn yield_now(&self) -> impl Future<Output = ()> + 'static {
        self.inner.platform().spawn().yield_now()
    }

    /// Serves some of the requests in the shard's mailbox immediately, and returns true if there
    /// were any. Call it in a long-running task so that other threads' requests are not delayed.
    pub fn look(&self) -> bool {
        self.inner.look()
    }
}
