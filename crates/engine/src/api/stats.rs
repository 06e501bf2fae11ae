//! A snapshot of the statistics of a whole engine.

use corelog_runtime::{MemoryUse, Runtime};
use corelog_shard::ShardStats;

use crate::lifecycle::scrub_record::ScrubStatus;
use crate::lifecycle::tier::worker::TierStatus;
use crate::observe::{IoStats, Latencies};

/// The statistics of an engine.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct EngineStats {
    /// The counters of each shard, by index.
    pub shards: Vec<ShardStats>,
    /// The buffer usage of each shard, by index.
    pub memory: Vec<MemoryUse>,
    /// The latencies of each shard, by index.
    pub latencies: Vec<Latencies>,
    /// The file operations of each shard, by index.
    pub io: Vec<IoStats>,
    /// True if I/O bypasses the page cache. It is false with `DirectIo::Preferred` on a file system
    /// without O_DIRECT, and if btrfs buffers the writes.
    pub direct_io: bool,
    /// The runtime of the shards.
    pub runtime: Runtime,
    /// The number of panics in tasks on shards, including the embedder's. A panic in a partition's
    /// task takes that partition out of service.
    pub panics: u64,
    /// The message of the last panic.
    pub panic: Option<String>,
    /// The tiering status, if tiering is enabled. Each shard has its own counters.
    pub tier: Option<TierStatus>,
    /// The state of the scrubber, if one was started.
    pub scrub: Option<ScrubStatus>,
}
