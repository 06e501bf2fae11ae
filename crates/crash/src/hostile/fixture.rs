//! The engine that runs on a faulty disk: two shards, two topics of three partitions, and small
//! segments.

use std::path::Path;

use corelog::error::ChangeError;
use corelog::{Client, EngineBuilder, PartitionId, TopicConfig};

use crate::batch_generator::BatchGenerator;
use crate::checker::small_engine_builder;
use crate::history::History;
use crate::setup::batch_generator_for_journal_runs;

/// The number of partitions per topic. The first and the third belong to the same shard.
pub const PARTITIONS_PER_TOPIC: u32 = 3;
/// The id of the topic without `enforce_fsync`.
pub const NO_FSYNC_TOPIC: u32 = 0;
/// The id of the topic with `enforce_fsync`.
pub const FSYNC_TOPIC: u32 = 1;

/// Returns a builder for an engine with two shards.
pub fn builder(dir: &Path) -> EngineBuilder {
    // The scenarios decide when a partition is reopened.
    small_engine_builder(dir, 2).reopen_automatically(false)
}

/// Returns an empty history for each partition.
#[must_use]
pub fn empty_histories(seed: u64, journal: bool, replay: &str) -> Vec<(PartitionId, History)> {
    let generator = match journal {
        true => batch_generator_for_journal_runs(seed),
        false => BatchGenerator::new(seed).with_max_batch_bytes(100 << 10),
    };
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
