//! The engine that runs on a faulty disk: two shards, two topics of three partitions, and small
//! segments.

use std::path::Path;

use corelog::error::ChangeError;
use corelog::{Client, Engine, EngineBuilder, Limits, PartitionId, TopicConfig};

use crate::batch_generator::BatchGenerator;
use crate::history::History;

/// The number of partitions per topic. The first and the third belong to the same shard.
pub const PARTITIONS_PER_TOPIC: u32 = 3;
/// The id of the topic without `enforce_fsync`.
pub const NO_FSYNC_TOPIC: u32 = 0;
/// The id of the topic with `enforce_fsync`.
pub const FSYNC_TOPIC: u32 = 1;

/// Returns limits small enough for many engines to run on one machine.
#[must_use]
pub fn small_limits() -> Limits {
    // Use a single file thread, to test that one hung operation does not block the others.
    Limits { file_threads: 1, ..crate::checker::small_limits() }
}

/// Returns a builder for an engine with two shards.
pub fn builder(dir: &Path) -> EngineBuilder {
    let builder = Engine::builder(dir).runtime(crate::runtime::chosen());
    // The scenarios decide when a partition is reopened.
    builder
        .shards(2)
        .reopen_automatically(false)
        .pin(false)
        .huge_pages(false)
        .limits(small_limits())
}

/// Returns an empty history for each partition.
#[must_use]
pub fn empty_histories(seed: u64, replay: &str) -> Vec<(PartitionId, History)> {
    empty_histories_with_generator(
        BatchGenerator::new(seed).with_max_batch_bytes(100 << 10),
        replay,
    )
}

pub(super) fn empty_histories_with_generator(
    generator: BatchGenerator,
    replay: &str,
) -> Vec<(PartitionId, History)> {
    let mut histories = Vec::new();
    for topic in [NO_FSYNC_TOPIC, FSYNC_TOPIC] {
        for partition in 0..PARTITIONS_PER_TOPIC {
            let id = PartitionId::new(0, topic, partition);
            let mut history = History::new(generator, replay);
            history.add_partition(id, topic == FSYNC_TOPIC);
            histories.push((id, history));
        }
    }
    histories
}

/// Creates both topics with the smallest segment size, unless they exist.
///
/// # Errors
/// The engine's error if a creation fails.
pub fn create_topics(client: &Client) -> Result<(), ChangeError> {
    for topic in [NO_FSYNC_TOPIC, FSYNC_TOPIC] {
        let config = TopicConfig {
            partitions: PARTITIONS_PER_TOPIC,
            segment_bytes: 1 << 20,
            enforce_fsync: topic == FSYNC_TOPIC,
            ..TopicConfig::default()
        };
        crate::topics::create_topic(client, 0, topic, config)?;
    }
    Ok(())
}
