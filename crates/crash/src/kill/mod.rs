//! The kill harness: repeatedly kills a writer process at a random moment, on the same data
//! directory.
//!
//! | module | purpose |
//! | --- | --- |
//! | `campaign` | runs rounds from a seed, collects statistics and keeps the files of a failure |
//! | `plan` | the writer runs of one round, and the moment at which each is killed |
//! | `supervisor` | starts a writer process, reads its ledger and kills it at the planned moment |
//! | `writer` | the writer process: opens the engine, runs producers and a reader, and may shut down |
//! | `crate::checker` | checks the recovered data against all acknowledgements so far |
//! | `conditional_append` | a separate campaign, which checks that repeated conditional appends store each batch once |
//!
//! A directory is used for a few rounds, then replaced by an empty one with the next seed. A
//! failure can therefore be replayed in a few rounds from its directory's seed.

mod campaign;
mod conditional_append;
mod plan;
mod producer;
mod reader;
mod supervisor;
mod writer;

pub use campaign::{Campaign, CampaignStats};
pub use conditional_append::ConditionalAppendCampaign;
pub use writer::WriterRun;

use std::time::Duration;

use corelog::{PartitionId, TopicConfig};

use crate::batch_generator::BatchGenerator;
use crate::setup::batch_generator_for_journal_runs;

/// The id of the stream that the producers append to.
const PRODUCER_STREAM_ID: u32 = 0;

/// Returns the batch generator for the directory of `seed`.
fn generator_for_seed(seed: u64, journal: bool) -> BatchGenerator {
    if journal { batch_generator_for_journal_runs(seed) } else { BatchGenerator::new(seed) }
}

/// Returns three topics: one with default write options, one with `enforce_fsync`, and one that
/// writes after only a few buffered messages. All have the smallest segment size, so that segments
/// roll often.
fn topic_ids_and_configs(partitions: u32) -> [(u32, TopicConfig); 3] {
    let plain = TopicConfig { partitions, segment_bytes: 1 << 20, ..TopicConfig::default() };
    let synced = TopicConfig { enforce_fsync: true, ..plain.clone() };
    let thresholds = TopicConfig {
        messages_required_to_save: 7,
        size_of_messages_required_to_save: 16 << 10,
        flush_after: Duration::from_millis(50),
        preallocate_segments: true,
        index_step: 4 << 10,
        ..plain.clone()
    };
    [(0, plain), (1, synced), (2, thresholds)]
}

/// Returns all partitions, each with its topic's `enforce_fsync` option.
fn partitions_with_fsync_flag(partitions_per_topic: u32) -> Vec<(PartitionId, bool)> {
    let of = |(topic, config): (u32, TopicConfig)| {
        (0..partitions_per_topic).map(move |partition| {
            (PartitionId::new(PRODUCER_STREAM_ID, topic, partition), config.enforce_fsync)
        })
    };
    topic_ids_and_configs(partitions_per_topic).into_iter().flat_map(of).collect()
}
