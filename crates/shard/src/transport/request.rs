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
use crate::timing::{Asked, Timed, Took};
use crate::transport::payload::{Bell, CloseReport, Deferred, Scope, ShardStats};
use crate::transport::records::Records;
use crate::transport::reply::Reply;

/// One request. The batch's bytes move by reference; nothing here is longer than a few cache lines.
pub(crate) enum Request {
    /// What a partition is asked, and the caller's epoch.
    Ask(PartitionId, u64, Ask),
    /// The partition was deleted in this epoch.
    Retire(PartitionId, u64),
    Open(Box<Opening>),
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
        partitions: bool,
        reply: Reply<ShardStats, ControlError>,
    },
    Figures {
        scope: Scope,
        reply: Reply<Vec<(PartitionId, Figures)>, ControlError>,
    },
    KnownFigures {
        reply: Reply<Vec<(PartitionId, Figures)>, ControlError>,
    },
    CloseAll {
        reply: Reply<CloseReport, ControlError>,
    },
    /// Nobody waits any more for the poll with this slot.
    GaveUp(u32),
    Journal(Box<JournalRequest>),
    Defer(Box<(Vec<Deferred>, Bell)>, Reply<(), ControlError>),
    Wanted(Reply<Vec<PartitionId>, ControlError>),
    Admit(PartitionId),
}

/// A call of the shard's `Journal`.
pub(crate) enum JournalRequest {
    Read(PathBuf, Reply<Recovered, ControlError>),
    Restore(Vec<(u64, Replay)>, Reply<(), ControlError>),
    Create(JournalConfig, Reply<(), ControlError>),
    Start(Reply<(), ControlError>),
    Automate(Bell, Reply<(), ControlError>),
    Forget(u64),
}

/// A change for which a partition is closed and opened again.
pub(crate) enum LogChange {
    Cut(Cut),
    Expect(std::ops::Range<u64>),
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
pub(crate) enum Ask {
    Append {
        batch: AdmittedBatch,
        ack: Ack,
        asked: Option<Asked>,
        reply: Reply<Appended, AppendError>,
    },
    Flush {
        ack: Ack,
        reply: Reply<(), AppendError>,
    },
    Poll {
        query: PollQuery,
        reader: Reader,
        asked: Option<Asked>,
        reply: Reply<Records, PollError>,
    },
    Watermarks {
        reply: Reply<Watermarks, PollError>,
    },
    /// Stores a consumer's offset; without one, deletes what it has stored.
    StoreOffset {
        who: ConsumerKey,
        offset: Option<u64>,
        ack: Ack,
        reply: Reply<(), OffsetError>,
    },
    Offset {
        who: ConsumerKey,
        reply: Reply<Option<u64>, OffsetError>,
    },
    Offsets {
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
    Holders {
        count: u32,
        reply: Reply<Vec<corelog_storage::RetentionHold>, ControlError>,
    },
    SetVisible {
        end: u64,
        reply: Reply<LogBounds, ControlError>,
    },
    Cut {
        cut: LogChange,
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
    Follow(Follow),
    /// Has no response either.
    Policy(Policy),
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
pub(crate) struct Opening {
    pub(crate) partition: PartitionId,
    pub(crate) place: Place,
    pub(crate) config: LogConfig,
    /// Its directory is missing or empty.
    pub(crate) is_lost: bool,
    pub(crate) reply: Reply<OpenReport, ControlError>,
}

impl Request {
    /// Bytes of the batch to append; 0 for everything else.
    pub(crate) fn batch_len(&self) -> usize {
        match self {
            Request::Ask(_, _, Ask::Append { batch, .. }) => batch.len(),
            _ => 0,
        }
    }

    /// When it was made, where it is timed.
    pub(crate) fn asked(&self) -> Option<Asked> {
        match self {
            Request::Ask(_, _, Ask::Append { asked, .. } | Ask::Poll { asked, .. }) => *asked,
            _ => None,
        }
    }

    /// Answers without doing anything. A batch that was not appended comes back.
    pub(crate) fn refuse(self, why: Unavailable) -> Option<AdmittedBatch> {
        match self {
            Request::Ask(_, _, ask) => return ask.refuse(why),
            Request::Open(opening) => opening.reply.send(Err(why.into())),
            Request::Close { reply, .. } => reply.send(Err(why.into())),
            Request::Reopen { reply, .. } => reply.send(Err(why.into())),
            Request::Stats { reply, .. } => reply.send(Err(why.into())),
            Request::Figures { reply, .. } | Request::KnownFigures { reply } => {
                reply.send(Err(why.into()));
            }
            Request::CloseAll { reply } => reply.send(Err(why.into())),
            Request::Journal(request) => match *request {
                JournalRequest::Read(_, reply) => reply.send(Err(why.into())),
                JournalRequest::Restore(_, reply)
                | JournalRequest::Create(_, reply)
                | JournalRequest::Automate(_, reply)
                | JournalRequest::Start(reply) => reply.send(Err(why.into())),
                JournalRequest::Forget(_) => {}
            },
            Request::Defer(_, reply) => reply.send(Err(why.into())),
            Request::Wanted(reply) => reply.send(Err(why.into())),
            Request::GaveUp(_) | Request::Retire(..) | Request::Admit(_) => {}
        }
        None
    }
}

impl Ask {
    /// As [`Request::refuse`].
    pub(crate) fn refuse(self, why: Unavailable) -> Option<AdmittedBatch> {
        match self {
            Ask::Append { batch, reply, .. } => {
                reply.send(Err(why.into()));
                return Some(batch);
            }
            Ask::Flush { reply, .. } => reply.send(Err(why.into())),
            Ask::Poll { reply, .. } => reply.send(Err(why.into())),
            Ask::Watermarks { reply } => reply.send(Err(why.into())),
            Ask::StoreOffset { reply, .. } => reply.send(Err(why.into())),
            Ask::Offset { reply, .. } => reply.send(Err(why.into())),
            Ask::Offsets { reply } => reply.send(Err(why.into())),
            Ask::DeleteSegments { reply, .. } | Ask::Trim { reply, .. } => {
                reply.send(Err(why.into()))
            }
            Ask::PlanStart { reply, .. } => reply.send(Err(why.into())),
            Ask::Holders { reply, .. } => reply.send(Err(why.into())),
            Ask::SetStart { reply, .. }
            | Ask::SetVisible { reply, .. }
            | Ask::Cut { reply, .. }
            | Ask::SetRepairSource { reply, .. } => reply.send(Err(why.into())),
            Ask::Snapshot { reply } => reply.send(Err(why.into())),
            Ask::Losses { reply, .. } => reply.send(Err(why.into())),
            Ask::Scrub { reply, .. } => reply.send(Err(why.into())),
            Ask::Follow(_) | Ask::Policy(_) => {}
        }
        None
    }
}

/// The reply to an append, as the partition gives it.
pub(crate) struct AppendReply {
    pub(crate) reply: Reply<Appended, AppendError>,
    pub(crate) ack: Ack,
    /// Where it is timed.
    pub(crate) timed: Option<Timed>,
}

impl Answer for AppendReply {
    fn answer(self, result: Result<Appended, corelog_storage::AppendError>) {
        if let (Some(timed), true) = (self.timed, result.is_ok()) {
            timed.took(Took::Append(self.ack));
        }
        self.reply.send(result.map_err(AppendError::from));
    }
}
