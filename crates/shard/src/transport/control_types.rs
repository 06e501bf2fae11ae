//! The arguments and results of control requests: statistics, their scope and the close report.

use std::sync::Arc;

use corelog_io::IoError;
use corelog_storage::{
    CloseError, ConsumerKey, Counts, IoClass, IoQueueStats, JournalStats, PartitionStats,
    RetentionWaits, TierStats,
};

use crate::error::PartitionFailure;
use crate::placement::PartitionId;

/// Selects the partitions whose statistics are requested.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Scope {
    /// All partitions.
    All,
    /// The partitions of a stream.
    Stream(u32),
    /// The partitions of a topic.
    Topic {
        /// The stream's id.
        stream: u32,
        /// The topic's id.
        topic: u32,
    },
    /// One partition.
    Partition(PartitionId),
}

impl Scope {
    /// True if the scope includes `id`.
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
    /// The number of retained messages after the consumer's stored offset.
    pub messages: u64,
}

/// A shard's counters since startup, and the current state of its queues.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct ShardStats {
    /// The shard's index.
    pub shard: usize,
    /// The totals of all the shard's partitions, including closed and deleted ones. They never
    /// decrease.
    pub counts: Counts,
    /// Partitions that are open, poisoned ones included.
    pub open: usize,
    /// Partitions that reject appends after a fault.
    pub poisoned: usize,
    /// Local segments with damage that has been neither repaired nor accepted as lost.
    pub damaged_segments: usize,
    /// The partitions that had to wait in the last retention pass. A pass runs about once a second.
    pub retention_waits: RetentionWaits,
    /// An upper bound on the age of the oldest batch that is not durable yet, in microseconds, or 0
    /// if there is none. Poisoned partitions are left out.
    pub unsynced_age_us: u64,
    /// Open partitions, sorted by id. Empty if only totals were requested.
    pub partitions: Vec<(PartitionId, PartitionStats)>,
    /// The 1,024 largest consumer lags, in no order. Empty if only totals were requested.
    pub consumers: Vec<ConsumerLag>,
    /// The lag of every offset that a consumer group has stored. Empty if only totals were
    /// requested.
    pub groups: Vec<ConsumerLag>,
    /// Partitions that could not be opened or have failed since, sorted by id.
    pub failed: Vec<PartitionFailure>,
    /// The number of requests served, both from the mailbox and from code that runs on the shard.
    pub requests: u64,
    /// How often the mailbox was drained. `requests / runs` shows how well requests are batched.
    pub runs: u64,
    /// Requests in the mailbox now.
    pub mailbox: usize,
    /// Unacknowledged appends.
    pub appends_in_flight: usize,
    /// The total bytes of the unacknowledged appends.
    pub append_bytes_in_flight: usize,
    /// Pending polls.
    pub polls_in_flight: usize,
    /// Appends and polls rejected by the shard's in-flight limits. This excludes rejections by a
    /// full mailbox or by a client's own limits.
    pub refused: u64,
    /// Requests that found the mailbox full.
    pub mailbox_full: u64,
    /// The shard's running tasks, excluding the one that collects these statistics.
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
    /// The shard's object store statistics, if it uses an object store.
    pub tier: Option<TierStats>,
}

/// The result of closing a shard.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct CloseReport {
    /// The number of partitions that closed cleanly.
    pub closed: usize,
    /// Partitions that did not close cleanly. They are recovered when they are next opened.
    pub failed: Vec<(PartitionId, CloseError)>,
    /// Partitions that were already out of service.
    pub out_of_service: Vec<PartitionFailure>,
    /// Why the journal was not closed cleanly.
    pub journal: Option<IoError>,
    /// Whether the journal, or that of an earlier run, holds a batch that may be in no segment.
    pub has_undrained_batches: bool,
}

/// A partition that is opened on first use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Deferred {
    /// The partition.
    pub partition: PartitionId,
    /// Whether the partition is known to be empty, so that its usage can be reported without
    /// opening it.
    pub is_empty: bool,
}

/// A callback with which a shard requests work, such as opening a deferred partition. It must not
/// block.
pub type WorkCallback = Arc<dyn Fn() + Send + Sync>;
