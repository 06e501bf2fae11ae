//! Statistics: counters, latencies, memory use, partitions' conditions and recovery reports.

pub use crate::api::builder::OpenSummary;
pub use crate::api::stats::EngineStats;
pub use crate::lifecycle::progress::OpenProgress;
pub use crate::observe::{IoStats, Latencies, Latency, Timed};
pub use corelog_runtime::{MemoryUse, PoolPages, SmallBecause};
pub use corelog_shard::{ConsumerLag, Scope, ShardStats};
pub use corelog_storage::{
    Condition, Counts, Event, IoClass, IoQueueStats, JournalStats, LogSize, OpenDamage, OpenReport,
    Operation, PartitionStats, Remedy, RetentionHold, RetentionWait, RetentionWaits, Trimmed,
    Verdict, Watermarks,
};
