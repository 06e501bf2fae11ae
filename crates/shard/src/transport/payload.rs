//! The arguments and results of control requests: statistics, their scope and the close report.

use std::sync::Arc;

use corelog_io::IoError;
use corelog_storage::{
    CloseError, ConsumerKey, Counts, IoClass, IoQueueStats, JournalStats, PartitionStats, TierStats,
};

use crate::error::PartitionFailure;
use crate::placement::PartitionId;

/// Of which partitions figures are asked for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Scope {
    /// All of them.
    All,
    /// Those of a stream.
    Stream(u32),
    /// Those of a topic.
    Topic {
        /// Its stream.
        stream: u32,
        /// Its id in that.
        topic: u32,
    },
    /// This one.
    Partition(PartitionId),
}

impl Scope {
    /// True where `id` is meant.
    pub fn holds(self, id: PartitionId) -> bool {
        match self {
            Scope::All => true,
            Scope::Stream(stream) => id.stream == stream,
            Scope::Topic { stream, topic } => (id.stream, id.topic) == (stream, topic),
            Scope::Partition(partition) => id == partition,
        }
    }
}

/// How far a consumer or group is behind in one partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct ConsumerLag {
    /// The partition.
    pub partition: PartitionId,
    /// The consumer or group.
    pub consumer: ConsumerKey,
    /// Retained messages after its stored offset.
    pub messages: u64,
}

/// Counters of one shard since it began, and its queues now.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct ShardStats {
    /// The shard's number.
    pub shard: usize,
    /// What all its partitions have counted since the shard began, those that are closed or deleted
    /// included: it never goes back.
    pub counts: Counts,
    /// Partitions that are open, poisoned ones included.
    pub open: usize,
    /// Partitions that take no appends since a fault.
    pub poisoned: usize,
    /// Local segments in which damage was found, and neither repaired nor accepted.
    pub damaged_segments: usize,
    /// Open partitions, by id. None where only totals were asked for.
    pub partitions: Vec<(PartitionId, PartitionStats)>,
    /// The 1,024 largest consumer lags, in no order. Empty if only totals were requested.
    pub consumers: Vec<ConsumerLag>,
    /// Partitions that could not be opened or failed since, by id.
    pub failed: Vec<PartitionFailure>,
    /// Requests served, from the mailbox and from code on the shard.
    pub requests: u64,
    /// Runs in which the mailbox was drained; `requests / runs` is how well they gather.
    pub runs: u64,
    /// Requests in the mailbox now.
    pub mailbox: usize,
    /// Appends not answered yet.
    pub appends_in_flight: usize,
    /// Their bytes.
    pub append_bytes_in_flight: usize,
    /// Polls not answered yet.
    pub polls_in_flight: usize,
    /// Appends and polls that the shard's limits of requests and bytes in flight refused. A full
    /// mailbox, and a client's own limits, are not in it.
    pub refused: u64,
    /// Requests that found the mailbox full.
    pub mailbox_full: u64,
    /// Tasks of the shard that run now, without the one that looks at its partitions for this.
    pub tasks: usize,
    /// Bytes of log writes in flight.
    pub write_bytes_in_flight: usize,
    /// The I/O scheduler's queues.
    pub io_queues: Vec<(IoClass, IoQueueStats)>,
    /// Bytes of written buffers kept for readers.
    pub cached_bytes: usize,
    /// Open handles for reading segments.
    pub open_handles: usize,
    /// Open handles of active segments, for writing.
    pub active_handles: usize,
    /// Partitions that will be opened on first use. They are not among `open` or `partitions`.
    pub deferred: usize,
    /// The shard's journal, if it has one or replays one.
    pub journal: Option<JournalStats>,
    /// Its use of the object store, if there is one.
    pub tier: Option<TierStats>,
}

/// What closing a shard found.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct CloseReport {
    /// Partitions that closed in order.
    pub closed: usize,
    /// Partitions whose end is not in order; the next opening recovers them.
    pub failed: Vec<(PartitionId, CloseError)>,
    /// Partitions that were out of service before.
    pub out_of_service: Vec<PartitionFailure>,
    /// Why the journal was not closed cleanly.
    pub journal: Option<IoError>,
}

/// A partition that is opened on first use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Deferred {
    /// The partition.
    pub partition: PartitionId,
    /// It is known to hold nothing, so its figures need no opening.
    pub is_empty: bool,
}

/// Tells whoever opens deferred partitions that one is wanted. It must not block.
pub type Bell = Arc<dyn Fn() + Send + Sync>;
