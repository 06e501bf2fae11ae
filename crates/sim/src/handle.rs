//! A uniform handle to a partition, whether it is reached directly, through a client,
//! or from its shard. The results of all these APIs are converted to common types.

use std::cell::RefCell;
use std::future::{Future, poll_fn};
use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Poll, Waker};

use bytes::Bytes;
use corelog_io::sim::SimPlatform;
use corelog_io::{IoError, IoOp};
use corelog_shard::{
    Client, ControlError, CopyOut, FailureReason, PartitionId, Records, ShardContext, Unavailable,
};
use corelog_storage::{
    Ack, AdmittedBatch, AppendError, AppendResponder, Appended, CloseError, OpenError, Partition,
    PollError, PollQuery, Polled, ReopenError, TrimError, Watermarks,
};

use crate::oracle::{CorruptionReport, PollBounds, PollResponse};
use crate::world::World;

/// A partition that is used directly, without a shard.
pub(crate) type ShardlessPartition = Partition<SimPlatform, AppendResponseSlot>;

type BoxedFuture<T> = Pin<Box<dyn Future<Output = T>>>;

/// The details of a failed disk operation that are needed to match it with an injected fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct IoCause {
    pub(crate) op: IoOp,
    pub(crate) errno: Option<i32>,
    pub(crate) kind: io::ErrorKind,
}

impl From<&IoError> for IoCause {
    fn from(error: &IoError) -> Self {
        let errno = error.source.raw_os_error();
        let kind = error.source.kind();
        IoCause { op: error.op, errno, kind }
    }
}

/// The result of an append or a flush.
#[derive(Debug, Clone)]
pub(crate) enum AppendOutcome<T> {
    Ok(T),
    /// The disk is full. Nothing was stored.
    StorageFull(IoCause),
    SegmentCreationFailed(IoCause),
    FileReopenFailed(IoCause),
    /// The stored consumer offsets could not be read.
    OffsetsUnreadable(IoCause),
    Closed,
    Busy,
    /// The partition is poisoned. The batch may or may not be stored.
    Poisoned(IoCause),
    ShardClosed,
    /// The partition failed to open, so it is not served.
    Unopened(IoCause),
    /// The partition's directory still belongs to the incarnation with this number, not the current
    /// one. Nothing was stored.
    OtherIncarnation(u64),
    /// An error that no injected fault can cause.
    Bug(String),
}

/// The result of a poll.
#[derive(Debug, Clone)]
pub(crate) enum PollOutcome {
    Ok(PollResponse),
    Corrupt(CorruptionReport, #[expect(dead_code, reason = "for the message")] String),
    Io(IoCause),
    Closed,
    Busy,
    /// The poll could not commit, because the partition has its maximum number of consumers.
    TooManyConsumers,
    Unopened(IoCause),
    Bug(#[expect(dead_code, reason = "for the message")] String),
}

/// The reason why an open, a close or a trim failed.
#[derive(Debug)]
pub(crate) enum AdminOperationError {
    Io(IoCause),
    /// A trim has moved the start to this offset, but could not remove every file.
    RemovalFailed(u64, IoCause),
    Poisoned(IoCause),
    Locked,
    /// The directory holds the files of this other incarnation of the partition.
    OtherIncarnation(u64),
    /// Nothing was done, and the request can be retried.
    Busy,
    /// The partition is not in the required state: for example, it is in use or not open.
    Refused,
    Bug(#[expect(dead_code, reason = "for the message")] String),
}

/// Receives the result of an append to a partition that is used without a shard.
#[derive(Clone, Default)]
pub(crate) struct AppendResponseSlot(Rc<RefCell<AppendResponseSlotState>>);

#[derive(Default)]
struct AppendResponseSlotState {
    response: Option<Result<Appended, AppendError>>,
    is_resolved: bool,
    waker: Option<Waker>,
}

impl AppendResponder for AppendResponseSlot {
    fn respond(self, result: Result<Appended, AppendError>) {
        let mut state = self.0.borrow_mut();
        assert!(!state.is_resolved, "one append was answered twice");
        state.is_resolved = true;
        state.response = Some(result);
        if let Some(waker) = state.waker.take() {
            waker.wake();
        }
    }
}

impl AppendResponseSlot {
    async fn wait(self) -> Result<Appended, AppendError> {
        poll_fn(|cx| {
            let mut state = self.0.borrow_mut();
            state.waker = state.response.is_none().then(|| cx.waker().clone());
            state.response.take().map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }
}

/// A handle to a partition through one of its APIs. Clones refer to the same partition.
#[derive(Clone)]
pub(crate) enum PartitionHandle {
    Shardless(ShardlessPartition),
    Client(Client, PartitionId),
    ShardContext(ShardContext<SimPlatform, CopyOut>, PartitionId),
}

impl PartitionHandle {
    /// Submits the append immediately, and returns a future of its result.
    pub(crate) fn append(&self, bytes: Bytes, ack: Ack) -> BoxedFuture<AppendOutcome<Appended>> {
        match self {
            PartitionHandle::Shardless(log) => {
                let batch = AdmittedBatch::admit(bytes).expect("a sound batch is admitted");
                let slot = AppendResponseSlot::default();
                log.append(batch, ack, slot.clone());
                Box::pin(async move { classify_append(slot.wait().await) })
            }
            PartitionHandle::Client(client, id) => {
                let call = client.append(*id, bytes, ack);
                Box::pin(async move { classify_shard_append(call.await) })
            }
            PartitionHandle::ShardContext(context, id) => {
                let call = context.append(*id, bytes, ack);
                Box::pin(async move { classify_shard_append(call.await) })
            }
        }
    }

    /// Returns a pinned client and the partition's id, if it is reached through a client.
    pub(crate) fn pinned_client(&self) -> Option<(Client, PartitionId)> {
        match self {
            PartitionHandle::Client(client, id) => Some((client.pinned(), *id)),
            _ => None,
        }
    }

    /// Submits the flush immediately, and returns a future of its result.
    pub(crate) fn flush(&self, ack: Ack) -> BoxedFuture<AppendOutcome<()>> {
        match self {
            PartitionHandle::Shardless(log) => {
                let flush = log.flush(ack);
                Box::pin(async move { classify_append(flush.await) })
            }
            PartitionHandle::Client(client, id) => {
                let flush = client.flush(*id, ack);
                Box::pin(async move { classify_shard_append(flush.await) })
            }
            PartitionHandle::ShardContext(context, id) => {
                let flush = context.flush(*id, ack);
                Box::pin(async move { classify_shard_append(flush.await) })
            }
        }
    }

    pub(crate) async fn poll(&self, query: PollQuery) -> PollOutcome {
        let records = match self {
            PartitionHandle::Shardless(log) => {
                return classify_poll(log.poll(query).await.map(response_from_polled));
            }
            PartitionHandle::Client(client, id) => client.poll(*id, query).await,
            PartitionHandle::ShardContext(context, id) => context.poll(*id, query).await,
        };
        classify_shard_poll(records)
    }

    /// Returns the log's watermarks, or `None` if the request fails.
    pub(crate) async fn watermarks(&self) -> Option<Watermarks> {
        match self {
            PartitionHandle::Shardless(log) => Some(log.visible_watermarks()),
            PartitionHandle::Client(client, id) => client.watermarks(*id).await.ok(),
            PartitionHandle::ShardContext(context, id) => context.watermarks(*id).await.ok(),
        }
    }

    /// Returns the log's watermarks. A request through a client is repeated while it fails with `Busy`.
    pub(crate) async fn wait_for_watermarks(&self, world: &World) -> Watermarks {
        loop {
            match self.watermarks().await {
                Some(marks) => return marks,
                None => world.sleep_us(500).await,
            }
        }
    }

    /// Returns the offset range that a poll must be able to read now, and the offset that it must
    /// not read beyond. With `has_faults`, the partition may be poisoned during the poll, so only
    /// batches that are already written are required.
    pub(crate) fn poll_bounds(
        &self,
        world: &World,
        partition: usize,
        marks: Watermarks,
        has_faults: bool,
    ) -> PollBounds {
        let oracle = world.oracle(partition);
        let (required_end, allowed_end) =
            match world.params.partition(partition).config.enforce_fsync {
                true => (marks.durable(), marks.durable()),
                false => (oracle.required_visible_end(marks), marks.appended()),
            };
        let required_end = match self {
            PartitionHandle::Shardless(log) if !has_faults => log.readable_end().max(required_end),
            _ => required_end,
        };
        PollBounds { start: marks.start(), required_end, allowed_end }
    }
}

/// Classifies the result of an append or flush on a partition that is used without a shard.
fn classify_append<T>(result: Result<T, AppendError>) -> AppendOutcome<T> {
    match result {
        Ok(value) => AppendOutcome::Ok(value),
        Err(AppendError::StorageFull(error)) => AppendOutcome::StorageFull(error.as_ref().into()),
        Err(AppendError::NoSegment(error)) => {
            AppendOutcome::SegmentCreationFailed(error.as_ref().into())
        }
        Err(AppendError::NoFile(error)) => AppendOutcome::FileReopenFailed(error.as_ref().into()),
        Err(AppendError::Offsets(error)) => AppendOutcome::OffsetsUnreadable(error.as_ref().into()),
        Err(AppendError::Poisoned(fault)) => AppendOutcome::Poisoned((&fault.error).into()),
        Err(AppendError::Closed) => AppendOutcome::Closed,
        Err(other) => AppendOutcome::Bug(other.to_string()),
    }
}

/// Classifies the result of an append or flush through a shard.
pub(crate) fn classify_shard_append<T>(
    result: Result<T, corelog_shard::AppendError>,
) -> AppendOutcome<T> {
    use corelog_shard::AppendError as E;
    match result {
        Ok(value) => AppendOutcome::Ok(value),
        Err(E::Storage(error)) => classify_append(Err(error)),
        Err(E::Busy) => AppendOutcome::Busy,
        Err(E::UnknownPartition(_)) => AppendOutcome::Closed,
        Err(E::Closed) => AppendOutcome::ShardClosed,
        Err(E::PartitionFailed(failure))
            if let FailureReason::Open(error) = &failure.reason
                && let OpenError::OtherIncarnation { found, .. } = **error =>
        {
            AppendOutcome::OtherIncarnation(found)
        }
        Err(E::PartitionFailed(failure)) => match open_failure_cause(&failure.reason) {
            Some(cause) => AppendOutcome::Unopened(cause),
            None => AppendOutcome::Bug(failure.to_string()),
        },
        Err(other) => AppendOutcome::Bug(other.to_string()),
    }
}

/// Returns the I/O error that made an open fail, or `None` for any other reason, such as a panic.
pub(crate) fn open_failure_cause(reason: &FailureReason) -> Option<IoCause> {
    match reason {
        FailureReason::Open(error) => match error.as_ref() {
            OpenError::Io(error) => Some(error.into()),
            _ => None,
        },
        _ => None,
    }
}

fn response_from_polled<B: corelog_io::SharedBytes>(polled: Polled<B>) -> PollResponse {
    let bytes = polled.pieces.iter().map(AsRef::as_ref).collect::<Vec<&[u8]>>().concat();
    let Polled { messages, first_offset, next_offset, .. } = polled;
    PollResponse { bytes, messages, first_offset, next_offset }
}

fn response_from_records(records: &Records) -> PollResponse {
    PollResponse {
        bytes: records.slices().concat(),
        messages: records.messages(),
        first_offset: records.first_offset(),
        next_offset: records.next_offset(),
    }
}

fn classify_poll(result: Result<PollResponse, PollError>) -> PollOutcome {
    match result {
        Ok(response) => PollOutcome::Ok(response),
        Err(PollError::Corrupt { segment, position, resume_offset, why }) => {
            let reported = CorruptionReport { segment, position, resume_offset };
            PollOutcome::Corrupt(reported, why.to_string())
        }
        Err(PollError::Io(error) | PollError::Unreadable { error, .. }) => {
            PollOutcome::Io((&error).into())
        }
        Err(PollError::Offsets(error)) => PollOutcome::Io(error.as_ref().into()),
        Err(PollError::Closed) => PollOutcome::Closed,
        Err(PollError::Commit(corelog_storage::OffsetError::TooMany { .. })) => {
            PollOutcome::TooManyConsumers
        }
        Err(other) => PollOutcome::Bug(other.to_string()),
    }
}

fn classify_shard_poll(result: Result<Records, corelog_shard::PollError>) -> PollOutcome {
    use corelog_shard::PollError as E;
    match result {
        Ok(records) => PollOutcome::Ok(response_from_records(&records)),
        Err(E::Storage(error)) => classify_poll(Err(error)),
        Err(E::Busy) => PollOutcome::Busy,
        Err(E::UnknownPartition(_) | E::Closed) => PollOutcome::Closed,
        Err(E::PartitionFailed(failure)) => match open_failure_cause(&failure.reason) {
            Some(cause) => PollOutcome::Unopened(cause),
            None => PollOutcome::Bug(failure.to_string()),
        },
        Err(other) => PollOutcome::Bug(other.to_string()),
    }
}

pub(crate) fn classify_open_error(error: &OpenError) -> AdminOperationError {
    match error {
        OpenError::Io(error) => AdminOperationError::Io(error.into()),
        OpenError::Locked { .. } => AdminOperationError::Locked,
        OpenError::OtherIncarnation { found, .. } => AdminOperationError::OtherIncarnation(*found),
        other => AdminOperationError::Bug(other.to_string()),
    }
}

pub(crate) fn classify_reopen_error(error: &ReopenError) -> AdminOperationError {
    match error {
        ReopenError::Open(error) => classify_open_error(error),
        ReopenError::NotPoisoned | ReopenError::Closed => AdminOperationError::Refused,
        other => AdminOperationError::Bug(other.to_string()),
    }
}

pub(crate) fn classify_close_error(error: &CloseError) -> AdminOperationError {
    match error {
        CloseError::Poisoned(fault) => AdminOperationError::Poisoned((&fault.error).into()),
        CloseError::Io(error) => AdminOperationError::Io(error.into()),
        CloseError::Closed => AdminOperationError::Refused,
        other => AdminOperationError::Bug(other.to_string()),
    }
}

/// Classifies the error of a control request to a shard, such as an open or a close.
pub(crate) fn classify_control_error(error: &ControlError) -> AdminOperationError {
    match error {
        ControlError::Trim(error) => classify_trim_error(error),
        ControlError::Close(error) => classify_close_error(error),
        ControlError::Journal(error) => classify_open_error(error),
        ControlError::Unavailable(Unavailable::PartitionFailed(failure)) => match &failure.reason {
            FailureReason::Open(error) => classify_open_error(error),
            other => AdminOperationError::Bug(format!("{other:?}")),
        },
        ControlError::Unavailable(Unavailable::Busy) => AdminOperationError::Busy,
        ControlError::InUse(_) | ControlError::NotPoisoned(_) | ControlError::Unavailable(_) => {
            AdminOperationError::Refused
        }
        other => AdminOperationError::Bug(other.to_string()),
    }
}

pub(crate) fn classify_trim_error(error: &TrimError) -> AdminOperationError {
    match error {
        TrimError::Manifest(error) => AdminOperationError::Io(error.into()),
        TrimError::Remove { start, error } => {
            AdminOperationError::RemovalFailed(*start, error.into())
        }
        TrimError::Poisoned(fault) => AdminOperationError::Poisoned((&fault.error).into()),
        TrimError::Closed => AdminOperationError::Refused,
        other => AdminOperationError::Bug(other.to_string()),
    }
}
