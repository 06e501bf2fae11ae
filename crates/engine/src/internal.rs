//! What Corelog's own broker, cluster and benchmark need beyond the manual.
//!
//! Any program may use these items, but they can change in any release. Many of them are the results
//! and the error details of the lower layer's calls, which a program can use without naming them.

// Requests in flight.
pub use crate::api::pending_change::Change;
pub use crate::api::tail::{BlockingTail, Tail};
pub use corelog_shard::{AppendCall, Batches, Messages, RecordBatch, Waitable};
pub use futures_core::Stream;

// The catalog.
pub use crate::api::catalog::Ident;
pub use crate::api::router::Router;
pub use crate::catalog::{GroupInfo, Identity, Resolved, StreamInfo, TopicInfo};
pub use crate::lifecycle::rebuild::{AdoptedTopic, Rebuilt, rebuild_catalog};
pub use crate::topic::TopicUpdate;
pub use crate::topic::{
    OptionDescription, OptionKeys, OptionScope, TopicOptions, describe_options,
};
pub use corelog_format::Compression;

// Consumer groups and stored offsets.
pub use crate::api::groups::Groups;
pub use crate::api::member_futures::{MemberPoll, MemberStore};
pub use crate::groups::{Assignment, ClientId, GroupDetails, GroupId, Member, MemberInfo};
pub use corelog_storage::{InitialHold, ProvisionalCommit};

// Replication.
pub use crate::api::catalog_replication::{Planned, Proposal};
pub use crate::api::log::stamp;
pub use crate::lifecycle::replica::OfflineReplica;
pub use corelog_storage::{Coordinator, Deletion, LogBounds, PlannedStart};

// Backups.
pub use crate::api::backup::Backup;
pub use crate::lifecycle::backup::Expected;
pub use crate::lifecycle::backup::{BackupProgress, BackupReport, Shortfall};

// Tiering.
pub use crate::api::hand_over::report::HandOverProgress;
pub use crate::api::hand_over::{hand_over, hand_over_while};
pub use crate::lifecycle::tier::deletion_restrictions::needs_take_over;
pub use crate::lifecycle::tier::restore::{Restored, RestoredLog, restore_read_only};
pub use crate::lifecycle::tier::take_over::report::{Adjustment, Divergence, TakenOver};
pub use crate::lifecycle::tier::take_over::{OnDivergence, take_over};
pub use crate::lifecycle::tier::worker::TierStatus;
pub use crate::lifecycle::tier::worker::catalog_conflict::CatalogConflict;
pub use corelog_io::store;
pub use corelog_io::task::boxed;
pub use corelog_storage::TierStats;

// Repair.
pub use crate::api::losses::{
    Decision, Effective, Loss, LossId, LossState, accept_losses, survey_losses,
};
pub use crate::lifecycle::scrub_record::{ScrubReport, ScrubStatus};
pub use corelog_storage::{AcceptedLoss, RepairSource, SourceError};

// Statistics.
pub use crate::api::builder::OpenSummary;
pub use crate::lifecycle::progress::OpenProgress;
pub use crate::observe::{IoStats, Latencies, Latency, Timed};
pub use corelog_shard::{Scope, ShardStats};
pub use corelog_storage::{
    Condition, Counts, Event, IoClass, JournalStats, LogSize, OpenReport, Operation, Remedy,
    RetentionHold, RetentionWait, Verdict,
};

// The machine.
pub use crate::machine::cgroup::{Cgroup, Quota};
pub use crate::machine::resources::raise_soft_limits;
pub use corelog_runtime::{SyncMethod, URING_OPERATIONS, trim_heap, usable_cpus};

// Errors.
pub use crate::api::error::{CloseError, ReopenError};
pub use crate::api::hand_over::report::HandOverError;
pub use crate::api::losses::AcceptError;
pub use crate::catalog::{CatalogError, CatalogItem};
pub use crate::data_dir::clock_record::ClockError;
pub use crate::data_dir::lock::LockError;
pub use crate::groups::{GroupError, GroupOffsetError, GroupPollError};
pub use crate::jobs::run::RunError;
pub use crate::lifecycle::backup::BackupError;
pub use crate::lifecycle::tier::restore::RestoreError;
pub use crate::lifecycle::tier::take_over::report::TakeOverError;
pub use crate::limits::InvalidLimit;
pub use crate::topic::OptionError;
pub use corelog_format::{BuildError, FormatError, FormatErrorKind};
pub use corelog_io::{IoError, IoOp};
pub use corelog_runtime::{DirectIoError, StartError};
pub use corelog_shard::{ControlError, FailureReason, OffsetError, Unavailable};
pub use corelog_storage::{ConfigError, TierError};

// The data directory and the shards' threads.
pub use crate::data_dir::quarantine::Quarantine;
pub use crate::data_dir::{durable, proven, replace_file, volumes};
pub use corelog_runtime::file_system_name;
pub use corelog_shard::Watchdog;

#[doc(no_inline)]
pub use corelog_format as format;

/// The errors of one partition's log.
pub mod storage {
    pub use corelog_storage::{
        AppendError, CloseError, Fault, LogError, OffsetError, OpenError, PollError, TrimError,
    };
}
