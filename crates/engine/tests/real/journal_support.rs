//! Helpers for the journal and lazy-opening tests: a record of acknowledged batches, and crash
//! images.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use corelog::internal::JournalStats;
use corelog::{Ack, Client, Engine, EngineBuilder, PartitionId, TopicConfig};
use redb::{ReadableDatabase, TableDefinition};

use crate::support::{
    PARTITION, SentBatch, assert_same_batches, builder, create_topic, poll_to_end, tagged_batch,
};

pub(crate) const JOURNAL_BYTES: usize = 512 << 10;

/// Returns a builder for an engine that journals every small batch.
pub(crate) fn journaled_builder(dir: &Path, shards: usize) -> EngineBuilder {
    builder(dir, shards).journal(true).journal_bytes(JOURNAL_BYTES).journal_above(0)
}

pub(crate) fn open_engine(builder: EngineBuilder) -> (Engine, Client) {
    let engine = builder.open().unwrap();
    let client = engine.client();
    (engine, client)
}

/// Opens the engine, and creates a topic with the given number of partitions.
pub(crate) fn open_with_partitions(builder: EngineBuilder, partitions: u32) -> (Engine, Client) {
    let (engine, client) = open_engine(builder);
    create_topic(&client, TopicConfig { partitions, ..TopicConfig::default() });
    (engine, client)
}

/// Returns the id of the given partition of the first topic.
pub(crate) fn nth_partition(partition: u32) -> PartitionId {
    PartitionId { partition, ..PARTITION }
}

pub(crate) fn first_partitions(count: u32) -> Vec<PartitionId> {
    (0..count).map(nth_partition).collect()
}

/// The batches that were acknowledged as durable.
#[derive(Default, Clone)]
pub(crate) struct AckedBatches(pub(crate) BTreeMap<PartitionId, Vec<SentBatch>>);

impl AckedBatches {
    /// Appends `rounds` batches of one message to each of `ids`.
    pub(crate) fn append_and_record(
        &mut self,
        client: &Client,
        ids: &[PartitionId],
        rounds: u64,
        len: usize,
    ) {
        for _ in 0..rounds {
            let send = |id: &PartitionId| {
                let bytes = tagged_batch(fastrand::u32(..).into(), 1, len);
                (*id, client.append(*id, bytes.clone(), Ack::Durable), bytes)
            };
            for (id, call, bytes) in ids.iter().map(send).collect::<Vec<_>>() {
                let appended = call.wait().unwrap();
                let sent = self.0.entry(id).or_default();
                assert_eq!(appended.base_offset, sent.len() as u64, "{id}");
                sent.push(SentBatch { bytes, acknowledgement: appended });
            }
        }
    }

    /// Asserts that each partition holds exactly the acknowledged batches.
    pub(crate) fn assert_stored(&self, client: &Client) {
        for (id, sent) in &self.0 {
            assert_same_batches(*id, sent, &poll_to_end(client, *id, 0, 1 << 20));
        }
    }
}

/// Returns a journal statistic, summed over the shards.
pub(crate) fn sum_journal_statistic(
    client: &Client,
    statistic: impl Fn(JournalStats) -> u64,
) -> u64 {
    client.totals().wait().unwrap().shards.iter().filter_map(|s| s.journal).map(statistic).sum()
}

/// Returns the number of batches that were replayed from journals at startup.
pub(crate) fn replayed_batch_count(engine: &Engine) -> u64 {
    let reports = engine.opened().not_clean.iter().map(|(_, report)| report.as_ref().unwrap());
    reports.map(|report| report.replayed_batches).sum()
}

/// Copies the directory of a running engine. The copy is what killing the process would leave.
pub(crate) fn copy_as_crash_image(client: &Client, dir: &Path, name: &str) -> PathBuf {
    // The stream is created only as a barrier: the reply shows that the catalog thread has finished
    // its earlier work.
    client.catalog().create_stream(&format!("before {name}")).wait().unwrap();
    let image = dir.with_file_name(name);
    corelog_testkit::copy_consistent_snapshot(dir, &image);
    image
}

/// Returns the format version of the catalog in a closed directory.
pub(crate) fn catalog_format_version(dir: &Path) -> u64 {
    let copy = dir.with_extension("redb");
    fs::copy(dir.join("catalog.redb"), &copy).unwrap();
    let database = redb::Database::open(&copy).unwrap();
    let meta = TableDefinition::<&str, u64>::new("meta");
    let meta = database.begin_read().unwrap().open_table(meta).unwrap();
    meta.get("version").unwrap().unwrap().value()
}
