//! The requests that are sent to a shard, with their reply handles.

use std::path::PathBuf;
use std::sync::Arc;

use corelog_storage::{
    Ack, AdmittedBatch, AppendResponder, Appended, ConsumerKey, Cut, JournalConfig, Location,
    LogBounds, LogConfig, LogSize, NewEnd, OpenReport, Policy, PollQuery, Recovered, Replay,
    Retention, Run, Snapshot, Trimmed, TruncationWatch, Watermarks,
};

use crate::error::{AppendError, ControlError, OffsetError, PollError, Unavailable};
use crate::placement::PartitionId;
use crate::timing::{RequestTimer, SampledRequestStart, Took};
use crate::transport::control_types::{CloseReport, Deferred, Scope, ShardStats, WorkCallback};
use crate::transport::records::Records;
use crate::transport::reply::ReplySender;

/// A request to a shard. Batch bytes are passed by reference, so no variant exceeds a few cache
/// lines.
#[expect(clippy::large_enum_variant, reason = "an append must not allocate")]
pub(crate) enum Request {
    /// An operation on a partition. The `u64` is the deletion epoch (the number of partition
    /// deletions so far) at the time when the caller chose the partition id. The shard refuses the
    /// operation if that partition has been deleted since. See `worker/deletion_epoch.rs`.
    PartitionOp(PartitionId, u64, PartitionOp),
    /// Reports that the partition was deleted. The `u64` is the new deletion epoch (the number of
    /// deletions so far). Requests for this id that carry an earlier epoch are refused.
    MarkPartitionDeleted(PartitionId, u64),
    OpenPartition(Box<OpenRequest>),
    Close {
        partition: PartitionId,
        reply: ReplySender<(), ControlError>,
    },
    /// Runs recovery on a poisoned partition, so that it accepts appends again.
    Reopen {
        partition: PartitionId,
        /// Whether the program has not requested this, and so may not know of the fault.
        is_automatic: bool,
        reply: ReplySender<OpenReport, ControlError>,
    },
    Stats {
        detail: StatsDetail,
        reply: ReplySender<ShardStats, ControlError>,
    },
    StorageUsage {
        scope: Scope,
        reply: ReplySender<Vec<(PartitionId, LogSize)>, ControlError>,
    },
    CachedStorageUsage {
        reply: ReplySender<Vec<(PartitionId, LogSize)>, ControlError>,
    },
    ShutDown {
        reply: ReplySender<CloseReport, ControlError>,
    },
    /// The caller has dropped the poll that uses this reply slot.
    PollCancelled(u32),
    Journal(Box<JournalRequest>),
    DeferPartitionOpens(Box<(Vec<Deferred>, WorkCallback)>, ReplySender<(), ControlError>),
    ListPartitionsToOpen(ReplySender<Vec<PartitionId>, ControlError>),
    FinishDeferredOpen(PartitionId),
}

/// What a response with statistics includes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum StatsDetail {
    /// Only the shard's counters.
    Totals,
    /// Also the counters of each partition.
    PerPartition,
}

/// An operation on the shard's `Journal`.
pub(crate) enum JournalRequest {
    ReadForRecovery(PathBuf, ReplySender<Recovered, ControlError>),
    RegisterReplays(Vec<(u64, Replay)>, ReplySender<(), ControlError>),
    Create(JournalConfig, ReplySender<(), ControlError>),
    Start(ReplySender<(), ControlError>),
    EnableOnDemand(WorkCallback, ReplySender<(), ControlError>),
    DiscardIncarnation(u64),
}

/// A change to a partition's log that requires closing the partition and opening it again.
pub(crate) enum LogChange {
    TruncateOrReset(Cut),
    /// The caller's watch does not see the change, and its run of appends ends if the change fails.
    SetEnd(NewEnd, Option<(TruncationWatch, Run)>),
    ExtendOffsetRange(std::ops::Range<u64>),
}

impl LogChange {
    /// The run of the appends that rely on this change.
    pub(crate) fn run(&self) -> Option<Run> {
        match self {
            LogChange::SetEnd(_, Some((_, run))) => Some(run.clone()),
            _ => None,
        }
    }
}

/// Call this for every [`LogChange`] that fails, before the partition gets another request.
pub(crate) fn fail_later_appends(run: Option<Run>) {
    run.inspect(|run| run.fail(&corelog_storage::AppendError::TruncationFailed));
}

/// The kind of reader that issued a poll.
#[derive(Clone, Copy)]
pub(crate) enum ReaderKind {
    /// A consumer, which accepts batches of up to this many bytes.
    Consumer(u32),
    /// Replication, which reads whole batches, including those that consumers may not see yet.
    Replicator,
}

/// An operation on an open partition.
pub(crate) enum PartitionOp {
    Append {
        batch: AdmittedBatch,
        ack: Ack,
        sampled_start: Option<SampledRequestStart>,
        reply: ReplySender<Appended, AppendError>,
    },
    Flush {
        ack: Ack,
        reply: ReplySender<(), AppendError>,
    },
    Poll {
        query: PollQuery,
        reader: ReaderKind,
        sampled_start: Option<SampledRequestStart>,
        reply: ReplySender<Records, PollError>,
    },
    Watermarks {
        reply: ReplySender<Watermarks, PollError>,
    },
    /// Stores a consumer's offset, or deletes it if `offset` is `None`.
    StoreOffset {
        consumer: ConsumerKey,
        offset: Option<u64>,
        ack: Ack,
        /// Refuses an offset that a truncation has deleted since it was read.
        watch: Option<TruncationWatch>,
        reply: ReplySender<(), OffsetError>,
    },
    GetOffset {
        consumer: ConsumerKey,
        reply: ReplySender<Option<u64>, OffsetError>,
    },
    ListOffsets {
        reply: ReplySender<Vec<(ConsumerKey, u64)>, OffsetError>,
    },
    DeleteSegments {
        count: u32,
        reply: ReplySender<Trimmed, ControlError>,
    },
    Trim {
        up_to_offset: u64,
        reply: ReplySender<Trimmed, ControlError>,
    },
    Bounds {
        reply: ReplySender<LogBounds, ControlError>,
    },
    /// Like `Bounds`, but the response follows the earlier appends and trims.
    BoundsAfterAppends {
        reply: ReplySender<LogBounds, ControlError>,
    },
    /// Raises the start offset, below which messages are hidden and then deleted.
    SetStartOffset {
        start: u64,
        reply: ReplySender<LogBounds, ControlError>,
    },
    /// Like `SetStartOffset`, but the response follows the durable deletion.
    StoreStartOffset {
        start: u64,
        reply: ReplySender<LogBounds, ControlError>,
    },
    DeleteBefore {
        offset: u64,
        reply: ReplySender<Trimmed, ControlError>,
    },
    ComputeStartAfterDeletion {
        deletion: corelog_storage::Deletion,
        reply: ReplySender<Option<corelog_storage::PlannedStart>, ControlError>,
    },
    ListConsumersBlockingDeletion {
        segment_count: u32,
        reply: ReplySender<Vec<corelog_storage::RetentionHold>, ControlError>,
    },
    SetVisibleEndOffset {
        end: u64,
        reply: ReplySender<LogBounds, ControlError>,
    },
    ApplyLogChange {
        change: LogChange,
        reply: ReplySender<LogBounds, ControlError>,
    },
    Snapshot {
        reply: ReplySender<Box<Snapshot>, ControlError>,
    },
    ListLostRanges {
        query: corelog_storage::LossQuery,
        reply: ReplySender<Vec<corelog_storage::LostRange>, ControlError>,
    },
    Scrub {
        offset: u64,
        meter: Arc<corelog_storage::ScrubMeter>,
        reply: ReplySender<corelog_storage::Scrubbed, ControlError>,
    },
    SetRepairSource {
        source: Option<Arc<dyn corelog_storage::RepairSource>>,
        reply: ReplySender<LogBounds, ControlError>,
    },
    /// Updates the partition's topic settings. It has no response.
    SetTopicSettings(TopicSettings),
    /// Sets the partition's policy. It has no response.
    SetPolicy(Policy),
}

/// The topic settings that apply to a partition. They are sent to it whenever they change.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TopicSettings {
    /// The retention rule for the topic's messages.
    pub retention: Retention,
    /// The ids of the existing consumer groups.
    pub groups: Arc<[u32]>,
    /// The id of the next consumer group. Lower ids that are not in `groups` were deleted
    /// permanently.
    pub next_group: u32,
    /// The groups' names, and where they hold retention before their first commit.
    pub group_settings: Arc<[corelog_storage::GroupSettings]>,
}

/// A request to open a partition.
pub(crate) struct OpenRequest {
    pub(crate) partition: PartitionId,
    pub(crate) location: Location,
    pub(crate) config: LogConfig,
    pub(crate) source: OpenSource,
    pub(crate) reply: ReplySender<OpenReport, ControlError>,
}

/// Where a partition is opened from.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum OpenSource {
    /// Its directory, where the log is recovered or created.
    Directory,
    /// The bucket, because the directory is missing or empty.
    Bucket,
}

impl Request {
    /// The length in bytes of the batch to append, or 0 for any other request.
    pub(crate) fn batch_len(&self) -> usize {
        match self {
            Request::PartitionOp(_, _, PartitionOp::Append { batch, .. }) => batch.len(),
            _ => 0,
        }
    }

    /// Starts to fetch the beginning of an append's batch from the cache of the producer's CPU.
    pub(crate) fn prefetch_batch(&self) {
        if let Request::PartitionOp(_, _, PartitionOp::Append { batch, .. }) = self {
            corelog_io::prefetch_bytes(batch.bytes().as_ptr(), batch.len().min(1024));
        }
    }

    /// The request's start time, if it is sampled for timing.
    pub(crate) fn sampled_start(&self) -> Option<SampledRequestStart> {
        match self {
            Request::PartitionOp(
                _,
                _,
                PartitionOp::Append { sampled_start, .. } | PartitionOp::Poll { sampled_start, .. },
            ) => *sampled_start,
            _ => None,
        }
    }

    /// Fails the request with `why`, without executing it. For an append, returns the batch.
    pub(crate) fn refuse(self, why: Unavailable) -> Option<AdmittedBatch> {
        match self {
            Request::PartitionOp(_, _, op) => return op.refuse(why),
            Request::OpenPartition(opening) => opening.reply.send(Err(why.into())),
            Request::Close { reply, .. } => reply.send(Err(why.into())),
            Request::Reopen { reply, .. } => reply.send(Err(why.into())),
            Request::Stats { reply, .. } => reply.send(Err(why.into())),
            Request::StorageUsage { reply, .. } | Request::CachedStorageUsage { reply } => {
                reply.send(Err(why.into()));
            }
            Request::ShutDown { reply } => reply.send(Err(why.into())),
            Request::Journal(request) => match *request {
                JournalRequest::ReadForRecovery(_, reply) => reply.send(Err(why.into())),
                JournalRequest::RegisterReplays(_, reply)
                | JournalRequest::Create(_, reply)
                | JournalRequest::EnableOnDemand(_, reply)
                | JournalRequest::Start(reply) => reply.send(Err(why.into())),
                JournalRequest::DiscardIncarnation(_) => {}
            },
            Request::DeferPartitionOpens(_, reply) => reply.send(Err(why.into())),
            Request::ListPartitionsToOpen(reply) => reply.send(Err(why.into())),
            Request::PollCancelled(_)
            | Request::MarkPartitionDeleted(..)
            | Request::FinishDeferredOpen(_) => {}
        }
        None
    }
}

impl PartitionOp {
    /// As [`Request::refuse`].
    pub(crate) fn refuse(self, why: Unavailable) -> Option<AdmittedBatch> {
        match self {
            PartitionOp::Append { batch, reply, .. } => {
                // A batch that found the mailbox full is sent again, before the later ones.
                if let Some(run) = batch.run().filter(|_| !matches!(why, Unavailable::Busy)) {
                    run.fail(&corelog_storage::AppendError::Closed);
                }
                reply.send(Err(why.into()));
                return Some(batch);
            }
            PartitionOp::Flush { reply, .. } => reply.send(Err(why.into())),
            PartitionOp::Poll { reply, .. } => reply.send(Err(why.into())),
            PartitionOp::Watermarks { reply } => reply.send(Err(why.into())),
            PartitionOp::StoreOffset { reply, .. } => reply.send(Err(why.into())),
            PartitionOp::GetOffset { reply, .. } => reply.send(Err(why.into())),
            PartitionOp::ListOffsets { reply } => reply.send(Err(why.into())),
            PartitionOp::DeleteSegments { reply, .. }
            | PartitionOp::Trim { reply, .. }
            | PartitionOp::DeleteBefore { reply, .. } => reply.send(Err(why.into())),
            PartitionOp::ComputeStartAfterDeletion { reply, .. } => reply.send(Err(why.into())),
            PartitionOp::ListConsumersBlockingDeletion { reply, .. } => reply.send(Err(why.into())),
            PartitionOp::SetStartOffset { reply, .. }
            | PartitionOp::StoreStartOffset { reply, .. }
            | PartitionOp::SetVisibleEndOffset { reply, .. }
            | PartitionOp::Bounds { reply }
            | PartitionOp::BoundsAfterAppends { reply }
            | PartitionOp::SetRepairSource { reply, .. } => reply.send(Err(why.into())),
            PartitionOp::ApplyLogChange { change, reply } => {
                if !matches!(why, Unavailable::Busy) {
                    fail_later_appends(change.run());
                }
                reply.send(Err(why.into()));
            }
            PartitionOp::Snapshot { reply } => reply.send(Err(why.into())),
            PartitionOp::ListLostRanges { reply, .. } => reply.send(Err(why.into())),
            PartitionOp::Scrub { reply, .. } => reply.send(Err(why.into())),
            PartitionOp::SetTopicSettings(_) | PartitionOp::SetPolicy(_) => {}
        }
        None
    }
}

/// The reply handle through which a partition acknowledges an append.
pub(crate) struct AppendReply {
    pub(crate) reply: ReplySender<Appended, AppendError>,
    pub(crate) ack: Ack,
    /// `Some` if the append is sampled for timing.
    pub(crate) timer: Option<RequestTimer>,
    /// The batch's run, which a failure after the batch was stamped also ends.
    pub(crate) run: Option<Run>,
}

impl AppendResponder for AppendReply {
    fn respond(self, result: Result<Appended, corelog_storage::AppendError>) {
        if let (Some(timer), true) = (self.timer, result.is_ok()) {
            timer.report_latency(Took::Append(self.ack));
        }
        if let (Some(run), Err(error)) = (&self.run, &result) {
            run.fail(error);
        }
        self.reply.send(result.map_err(AppendError::from));
    }
}
