//! A snapshot of the statistics of a whole engine.

use corelog_shard::ShardStats;

use crate::lifecycle::scrub_record::ScrubStatus;
use crate::lifecycle::tier::keeper::TierStatus;
use crate::observe::{IoStats, Latencies};
use crate::runtime::{MemoryUse, Runtime};

/// Counters of an engine.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct EngineStats {
    /// One entry for each shard, by number.
    pub shards: Vec<ShardStats>,
    /// Buffers of each shard, by number.
    pub memory: Vec<MemoryUse>,
    /// How long things took on each shard, by number.
    pub latencies: Vec<Latencies>,
    /// File operations of each shard, by number.
    pub io: Vec<IoStats>,
    /// Files are opened with O_DIRECT. False only where the file system refused it and
    /// `DirectIo::Preferred` was asked for.
    pub direct_io: bool,
    /// What drives the shards.
    pub runtime: Runtime,
    /// Always 0: the engine does not write a clock record.
    pub clock_failures: u64,
    /// Always `None`.
    pub clock_failure: Option<String>,
    /// Tasks on shards that panicked: partitions' (the partition is out of service then) and the
    /// embedder's.
    pub panics: u64,
    /// The message of the last one.
    pub panic: Option<String>,
    /// The standing with the bucket, if there is one. Each shard has its own counters.
    pub tier: Option<TierStatus>,
    /// The state of the scrubber, if one was started.
    pub scrub: Option<ScrubStatus>,
}

impl EngineStats {
    /// How long things took, on all shards together.
    pub fn latencies_of_all(&self) -> Latencies {
        let mut all = Latencies::new();
        self.latencies.iter().for_each(|shard| all.merge(shard));
        all
    }
}
