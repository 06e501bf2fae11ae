//! Helpers for the journal and lazy-opening tests: a record of acknowledged batches, and crash
//! images.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use corelog::internal::JournalStats;
use corelog::{Ack, Bytes, Client, Engine, EngineBuilder, PartitionId};
use redb::{ReadableDatabase, TableDefinition};

use crate::support::*;

pub(crate) const JOURNAL_BYTES: usize = 512 << 10;

/// Returns a builder for an engine that journals every small batch.
pub(crate) fn journaled_builder(dir: &Path, shards: usize) -> EngineBuilder {
    builder(dir, shards).journal(true).journal_bytes(JOURNAL_BYTES).journal_above(0)
}

/// Opens the engine, and creates a topic with the given number of partitions.
pub(crate) fn open_with_partitions(builder: EngineBuilder, partitions: u32) -> (Engine, Client) {
    open_and_create_topic(builder, default_partitions(partitions))
}

pub(crate) fn first_partitions(count: u32) -> Vec<PartitionId> {
    (0..count).map(nth_partition).collect()
}

/// The acknowledged batches of each partition.
#[derive(Default, Clone)]
pub(crate) struct AckedBatches(pub(crate) BTreeMap<PartitionId, Vec<SentBatch>>);

impl AckedBatches {
    /// Appends `rounds` durable batches of one message to each of `ids`.
    pub(crate) fn append_and_record(
        &mut self,
        client: &Client,
        ids: &[PartitionId],
        rounds: u64,
        len: usize,
    ) {
        for _ in 0..rounds {
            let batch = |id: &PartitionId| (*id, tagged_batch(fastrand::u32(..).into(), 1, len));
            self.append_at_once(client, ids.iter().map(batch), Ack::Durable);
        }
    }

    /// Starts all appends before it waits for one, and asserts that each continues its log.
    pub(crate) fn append_at_once(
        &mut self,
        client: &Client,
        batches: impl IntoIterator<Item = (PartitionId, Bytes)>,
        ack: Ack,
    ) {
        let send = |(id, bytes): (_, Bytes)| (id, client.append(id, bytes.clone(), ack), bytes);
        for (id, call, bytes) in Vec::from_iter(batches.into_iter().map(send)) {
            let acknowledgement = call.wait().unwrap();
            let sent = self.0.entry(id).or_default();
            let last = sent.last().map(|sent| sent.acknowledgement);
            let end = last.map_or(0, |last| last.base_offset + u64::from(last.message_count));
            assert_eq!(acknowledgement.base_offset, end, "{id}");
            sent.push(SentBatch { bytes, acknowledgement });
        }
    }

    /// Asserts that each partition holds exactly the acknowledged batches.
    pub(crate) fn assert_stored(&self, client: &Client) {
        for (id, sent) in &self.0 {
            assert_stored(client, *id, sent);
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
