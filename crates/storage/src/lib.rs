//! One partition's log on one core.
//!
//! This crate is internal, and its API may change in any release. Programs depend on `corelog`.
//!
//! Each folder imports only from the folders listed below it:
//!
//! | folder | responsibility |
//! | --- | --- |
//! | `partition` | the public handle; drives the appender's I/O, rolls, checkpoints, retention, repair |
//! | `recover` | recovery at startup, and truncation: inspects the files, plans without I/O, then executes the plan |
//! | `read` | polls, from a read-only view of the log |
//! | `consumers` | stored consumer offsets |
//! | `appender` | the write state machine; performs no I/O |
//! | `journal` | the shard's journal for small batches, and the backlogs |
//! | `dir` | the owner of the partition's directory and its manifest |
//! | `resources` | what a shard's partitions share: cache, open files, the I/O scheduler |
//! | `tier` | the object store: ownership, uploads, and the cache of remote reads |
//! | `segment` | segment files and their indexes |
//!
//! This crate does not depend on threads or on a runtime. It reaches the disk, the clock and tasks
//! through the traits of `corelog-io`, which have real and simulated implementations.
#![forbid(unsafe_code)]

mod appender;
mod batch;
#[cfg(feature = "canary")]
pub mod canary;
#[cfg(not(feature = "canary"))]
mod canary;
mod condition;
mod config;
mod consumer_group;
mod consumer_key;
mod consumers;
mod coordinator;
mod dir;
mod error;
mod journal;
mod notice;
mod offset_error;
mod partition;
mod policy;
mod provisional_commit;
mod read;
mod recover;
mod repair_source;
mod resources;
mod retention_wait;
mod scratch;
mod segment;
mod semaphore;
mod sequence;
mod signal;
mod snapshot_barrier;
mod stats;
mod tier;
mod tier_error;
mod truncation_watch;
mod watermarks;

pub use batch::{Ack, AdmittedBatch, AppendResponder, Appended, Position};
pub use condition::{Condition, Event, Operation, Remedy, Verdict};
pub use config::{
    ACCEPT_LOSS, ConfigError, Location, LogConfig, SEGMENT_BYTES_MAX, SEGMENT_BYTES_MIN,
    SharedLimits,
};
pub use consumer_group::{GroupSettings, InitialHold};
pub use consumer_key::ConsumerKey;
pub use consumers::OffsetError;
pub use coordinator::{Coordinator, CoordinatorSlot, Deletion, PlannedStart};
pub use dir::manifest::MANIFEST_FILE;
pub use error::{
    AppendError, CloseError, Fault, LogError, OpenError, PollError, ReopenError, TrimError,
};
pub use journal::{Journal, JournalConfig, JournalNotice, JournalStats, Recovered, Replay};
pub use notice::{Notice, Observer};
pub use partition::{
    Cut, CutPlan, LogBounds, LogSize, LossQuery, LostRange, NewEnd, Partition, Retention,
    ScrubMeter, Scrubbed, SealedSegment, Snapshot, Trimmed,
};
pub use policy::{HoldingConsumer, OnGap, Policy, RetentionHold};
pub use provisional_commit::ProvisionalCommit;
pub use read::{From, Piece, PollQuery, Polled, Served};
pub use recover::{OpenDamage, OpenReport};
pub use repair_source::{AcceptedLoss, RepairError, RepairSource, SourceError};
pub use resources::Shared;
pub use resources::scheduler::{Devices, IoClass, IoQueueStats};
pub use retention_wait::{RetentionWait, RetentionWaits};
pub use scratch::Scratch;
pub use sequence::{Run, Sequence};
pub use snapshot_barrier::{RaisedBarrier, SnapshotBarrier};
pub use stats::{Counts, PartitionStats};
pub use tier::{
    Bucket, Ownership, Restrictions, TierConfig, TierStats, claim_partition,
    claim_published_manifest, probe_store, recorded_gaps, take_over,
};
pub use tier_error::TierError;
pub use truncation_watch::{TruncationWatch, TruncationWatchers};
pub use watermarks::Watermarks;
