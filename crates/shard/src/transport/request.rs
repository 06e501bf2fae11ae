//! What crosses to a shard, each with the reply it is answered by.

use std::path::PathBuf;
use std::sync::Arc;

use corelog_storage::{
    Ack, AdmittedBatch, Answer, Appended, ConsumerKey, Cut, Figures, JournalConfig, LogBounds,
    LogConfig, OpenReport, Place, Policy, PollQuery, Recovered, Replay, Retention, Snapshot,
    Trimmed, Watermarks,
};

use crate::error::{AppendError, ControlError, OffsetError, PollError, Unavailable};
use crate::placement::PartitionId;
use crate::timing::{RequestTimer, SampledStart, Took};
use crate::transport::control_types::{Bell, CloseReport, Deferred, Scope, ShardStats};
use crate::transport::records::Records;
use crate::transport::reply::Reply;

/// One request. The batch's bytes move by reference; nothing here is longer than a few cache lines.
pub(crate) enum Request {
    /// What a partition is asked, and the caller's epoch.
    PartitionOp(PartitionId, u64, PartitionOp),
    /// The partition was deleted in this epoch.
    Retire(PartitionId, u64),
    Open(Box<OpenRequest>),
    Close {
        partition: PartitionId,
        reply: Reply<(), ControlError>,
    },
    /// Recovery in place of a partition that had a fault.
    Reopen {
        partition: PartitionId,
        reply: Reply<OpenReport, ControlError>,
    },
    Stats {
        /// With each partition's.
        include_partitions: bool,
        reply: Reply<ShardStats, ControlError>,
    },
    Usage {
        scope: Scope,
        reply: Reply<Vec<(PartitionId, Figures)>, ControlError>,
    },
    KnownUsage {
        reply: Reply<Vec<(PartitionId, Figures)>, ControlError>,
    },
    CloseAll {
        reply: Reply<CloseReport, ControlError>,
    },
    /// Nobody waits any more for the poll with this slot.
    PollCancelled(u32),
    Journal(Box<JournalRequest>),
    Defer(Box<(Vec<Deferred>, Bell)>, Reply<(), ControlError>),
    ListRequestedPartitions(Reply<Vec<PartitionId>, ControlError>),
    EndDeferral(PartitionId),
}

/// A call of the shard's `Journal`.
pub(crate) enum JournalRequest {
    Read(PathBuf, Reply<Recovered, ControlError>),
    Restore(Vec<(u64, Replay)>, Reply<(), ControlError>),
    Create(JournalConfig, Reply<(), ControlError>),
    Start(Reply<(), ControlError>),
    MakeAutomatic(Bell, Reply<(), ControlError>),
    Forget(u64),
}

/// A change for which a partition is closed and opened again.
pub(crate) enum LogChange {
    TruncateOrReset(Cut),
    ExtendOffsetRange(std::ops::Range<u64>),
}

/// Who polls.
#[derive(Clone, Copy)]
pub(crate) enum Reader {
    /// Takes batches of up to this many bytes.
    Consumer(u32),
    /// Takes whole batches, also above the visible end.
    Replicator,
}

/// What an open partition answers.
pub(crate) enum PartitionOp {
    Append {
        batch: AdmittedBatch,
        ack: Ack,
        sampled_start: Option<SampledStart>,
        reply: Reply<Appended, AppendError>,
    },
    Flush {
        ack: Ack,
        reply: Reply<(), AppendError>,
    },
    Poll {
        query: PollQuery,
        reader: Reader,
        sampled_start: Option<SampledStart>,
        reply: Reply<Records, PollError>,
    },
    Watermarks {
        reply: Reply<Watermarks, PollError>,
    },
    /// Stores a consumer's offset; without one, deletes what it has stored.
    StoreOffset {
        consumer: ConsumerKey,
        offset: Option<u64>,
        ack: Ack,
        reply: Reply<(), OffsetError>,
    },
    GetOffset {
        consumer: ConsumerKey,
        reply: Reply<Option<u64>, OffsetError>,
    },
    ListOffsets {
        reply: Reply<Vec<(ConsumerKey, u64)>, OffsetError>,
    },
    DeleteSegments {
        count: u32,
        reply: Reply<Trimmed, ControlError>,
    },
    Trim {
        up_to: u64,
        reply: Reply<Trimmed, ControlError>,
    },
    /// Raises the visible end, which 0 leaves as it is.
    SetStart {
        start: u64,
        reply: Reply<LogBounds, ControlError>,
    },
    PlanStart {
        deletion: corelog_storage::Deletion,
        reply: Reply<Option<corelog_storage::PlannedStart>, ControlError>,
    },
    RetentionHolders {
        count: u32,
        reply: Reply<Vec<corelog_storage::RetentionHold>, ControlError>,
    },
    SetVisible {
        end: u64,
        reply: Reply<LogBounds, ControlError>,
    },
    ChangeLog {
        change: LogChange,
        reply: Reply<LogBounds, ControlError>,
    },
    Snapshot {
        reply: Reply<Box<Snapshot>, ControlError>,
    },
    Losses {
        query: corelog_storage::LossQuery,
        reply: Reply<Vec<corelog_storage::LostRange>, ControlError>,
    },
    Scrub {
        offset: u64,
        bytes_per_second: u64,
        reply: Reply<corelog_storage::Scrubbed, ControlError>,
    },
    SetRepairSource {
        source: Option<Arc<dyn corelog_storage::RepairSource>>,
        reply: Reply<LogBounds, ControlError>,
    },
    /// Nobody waits for it.
    SetTopicSettings(Follow),
    /// Has no response either.
    SetPolicy(Policy),
}

/// What a partition is told of its topic, whenever that changes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Follow {
    /// Until when it keeps its messages.
    pub retention: Retention,
    /// The consumer groups that there are.
    pub groups: Arc<[u32]>,
    /// The id that the next one gets: lower ones that are not in `groups` are gone for ever.
    pub next_group: u32,
}

/// A partition to open.
pub(crate) struct OpenRequest {
    pub(crate) partition: PartitionId,
    pub(crate) location: Place,
    pub(crate) config: LogConfig,
    /// Its directory is missing or empty.
    pub(crate) is_lost: bool,
    pub(crate) reply: Reply<OpenReport, ControlError>,
}

impl Request {
    /// Bytes of the batch to append; 0 for everything else.
    pub(crate) fn batch_len(&self) -> usize {
        match self {
            Request::PartitionOp(_, _, PartitionOp::Append { batch, .. }) => batch.len(),
            _ => 0,
        }
    }

    /// When it was made, where it is timed.
    pub(crate) fn sampled_start(&self) -> Option<SampledStart> {
        match self {
            Request::PartitionOp(
                _,
                _,
                PartitionOp::Append { sampled_start, .. } | PartitionOp::Poll { sampled_start, .. },
            ) => *sampled_start,
            _ => None,
        }
    }

    /// Answers without doing anything. A batch that was not appended comes back.
    pub(crate) fn refuse(self, why: Unavailable) -> Option<AdmittedBatch> {
        match self {
            Request::PartitionOp(_, _, op) => return op.refuse(why),
            Request::Open(opening) => opening.reply.send(Err(why.into())),
            Request::Close { reply, .. } => reply.send(Err(why.into())),
            Request::Reopen { reply, .. } => reply.send(Err(why.into())),
            Request::Stats { reply, .. } => reply.send(Err(why.into())),
            Request::Usage { reply, .. } | Request::KnownUsage { reply } => {
                reply.send(Err(why.into()));
            }
            Request::CloseAll { reply } => reply.send(Err(why.into())),
            Request::Journal(request) => match *request {
                JournalRequest::Read(_, reply) => reply.send(Err(why.into())),
                JournalRequest::Restore(_, reply)
                | JournalRequest::Create(_, reply)
                | JournalRequest::MakeAutomatic(_, reply)
                | JournalRequest::Start(reply) => reply.send(Err(why.into())),
                JournalRequest::Forget(_) => {}
            },
            Request::Defer(_, reply) => reply.send(Err(why.into())),
            Request::ListRequestedPartitions(reply) => reply.send(Err(why.into())),
            Request::PollCancelled(_) | Request::Retire(..) | Request::EndDeferral(_) => {}
        }
        None
    }
}

impl PartitionOp {
    /// As [`Request::refuse`].
    pub(crate) fn refuse(self, why: Unavailable) -> Option<AdmittedBatch> {
        match self {
            PartitionOp::Append { batch, reply, .. } => {
                reply.send(Err(why.into()));
                return Some(batch);
            }
            PartitionOp::Flush { reply, .. } => reply.send(Err(why.into())),
            PartitionOp::Poll { reply, .. } => reply.send(Err(why.into())),
            PartitionOp::Watermarks { reply } => reply.send(Err(why.into())),
            PartitionOp::StoreOffset { reply, .. } => reply.send(Err(why.into())),
            PartitionOp::GetOffset { reply, .. } => reply.send(Err(why.into())),
            PartitionOp::ListOffsets { reply } => reply.send(Err(why.into())),
            PartitionOp::DeleteSegments { reply, .. } | PartitionOp::Trim { reply, .. } => {
                reply.send(Err(why.into()))
            }
            PartitionOp::PlanStart { reply, .. } => reply.send(Err(why.into())),
            PartitionOp::RetentionHolders { reply, .. } => reply.send(Err(why.into())),
            PartitionOp::SetStart { reply, .. }
            | PartitionOp::SetVisible { reply, .. }
            | PartitionOp::ChangeLog { reply, .. }
            | PartitionOp::SetRepairSource { reply, .. } => reply.send(Err(why.into())),
            PartitionOp::Snapshot { reply } => reply.send(Err(why.into())),
            PartitionOp::Losses { reply, .. } => reply.send(Err(why.into())),
            PartitionOp::Scrub { reply, .. } => reply.send(Err(why.into())),
            PartitionOp::SetTopicSettings(_) | PartitionOp::SetPolicy(_) => {}
        }
        None
    }
}

/// The reply to an append, as the partition gives it.
pub(crate) struct AppendReply {
    pub(crate) reply: Reply<Appended, AppendError>,
    pub(crate) ack: Ack,
    /// Where it is timed.
    pub(crate) timer: Option<RequestTimer>,
}

impl Answer for AppendReply {
    fn answer(self, result: Result<Appended, corelog_storage::AppendError>) {
        if let (Some(timer), true) = (self.timer, result.is_ok()) {
            timer.report_latency(Took::Append(self.ack));
        }
        self.reply.send(result.map_err(AppendError::from));
    }
}
