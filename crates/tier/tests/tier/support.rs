//! A separate store and directories for each test, and distinguishable messages.

use std::ops::Range;
use std::path::PathBuf;
use std::time::Duration;

use corelog::backup::BackupOptions;
use corelog::internal::{Backup, BackupReport, Expected, TierStats, TierStatus};
use corelog::machine::Runtime;
use corelog::tier::Tier;
use corelog::{
    Ack, BatchBuilder, Client, Engine, EngineBuilder, Message, PartitionId, Poll, TopicConfig,
};
use corelog_testkit::wait::until;
use corelog_tier::{ObjectStore, Store};
use futures_lite::future::block_on;
use tempfile::TempDir;

pub(crate) const PARTITION: PartitionId = PartitionId::new(0, 0, 0);
pub(crate) const CREDENTIALS: [(&str, &str); 2] =
    [("AWS_ACCESS_KEY_ID", "test"), ("AWS_SECRET_ACCESS_KEY", "testtest")];

/// The endpoint of the test server, if there is one.
pub(crate) fn s3_test_endpoint() -> Option<String> {
    std::env::var("CORELOG_TEST_S3").ok()
}

pub(crate) struct Fixture {
    dir: TempDir,
    pub(crate) store: Store,
}

impl Fixture {
    pub(crate) fn new() -> Fixture {
        let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
        let url = match s3_test_endpoint() {
            Some(endpoint) => format!("s3://test/{:x}/a?endpoint={endpoint}", fastrand::u64(..)),
            None => format!("{}/cold store", dir.path().display()),
        };
        Fixture { store: Store::open_with(&url, CREDENTIALS).unwrap(), dir }
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Returns a tier that evicts, deletes and publishes offsets as soon as it can.
    pub(crate) fn tier(&self) -> Tier {
        let tier = Tier::new(self.store.clone()).local_bytes(0);
        tier.delete_after(Duration::ZERO).offsets_every(Duration::ZERO)
    }

    pub(crate) fn builder(&self, name: &str) -> EngineBuilder {
        let runtime: Runtime = corelog_testkit::runtime_name().parse().unwrap();
        Engine::builder(self.path(name)).shards(2).pin(false).runtime(runtime)
    }

    pub(crate) fn open(&self, name: &str) -> (Engine, Client) {
        self.open_with(name, self.tier())
    }

    pub(crate) fn open_with(&self, name: &str, tier: Tier) -> (Engine, Client) {
        open_with_client(self.builder(name).tier(tier))
    }

    /// Opens the new directory `name`, appends `messages` to `PARTITION`, and waits until all
    /// segments but the last are evicted. Each has four messages.
    pub(crate) fn open_and_evict(&self, name: &str, messages: u64) -> (Engine, Client) {
        let (engine, client) = self.open(name);
        create_orders_topic(&client, 1, 1 << 20);
        append(&client, PARTITION, 0..messages, 1);
        wait_for_evicted_segments(&client, (messages - 1) / 4);
        (engine, client)
    }

    /// Makes the backup `name`, which leaves the evicted segments to the bucket.
    pub(crate) fn back_up_referring(&self, client: &Client, name: &str) -> BackupReport {
        let options = BackupOptions::default().refer_to_bucket(true);
        client.backup_with(self.path(name), options).wait().unwrap()
    }

    /// Returns a fixture with a closed directory `data`, whose partition `PARTITION` has 9
    /// messages, 8 of them evicted.
    pub(crate) fn with_evicted_segments() -> Fixture {
        let fixture = Fixture::new();
        let (engine, client) = fixture.open_and_evict("data", 9);
        wait_for_catalog_upload(&client);
        engine.close_blocking().unwrap();
        fixture
    }

    /// The bytes of the bucket's catalog.
    pub(crate) fn bucket_catalog_bytes(&self) -> Option<corelog::Bytes> {
        block_on(self.store.get("catalog")).ok().map(|(bytes, _)| bytes)
    }

    pub(crate) fn local_segment_count(&self, name: &str) -> usize {
        let files =
            std::fs::read_dir(self.path(name).join("streams/0/topics/0/partitions/0")).unwrap();
        files
            .filter(|file| {
                file.as_ref().unwrap().path().extension().is_some_and(|kind| kind == "log")
            })
            .count()
    }

    pub(crate) fn object_keys(&self, incarnation: u64) -> Vec<String> {
        let listed = block_on(self.store.list(&incarnation.to_string())).unwrap();
        let mut keys: Vec<String> = listed.into_iter().map(|(key, _)| key).collect();
        keys.sort();
        keys
    }

    /// The key of the first partition's uploaded segment that starts at `base`.
    pub(crate) fn segment_key(&self, base: u64) -> String {
        let keys = self.object_keys(self.incarnations_in_bucket()[0]);
        let base = format!("/{base:020}-");
        keys.into_iter().find(|key| key.contains(&base) && key.ends_with(".log")).unwrap()
    }

    #[track_caller]
    pub(crate) fn wait_for_object_count(&self, incarnation: u64, count: usize) {
        until(
            &format!("{count} objects"),
            || self.object_keys(incarnation),
            |keys| keys.len() == count,
        );
    }

    /// The incarnations in the bucket's catalog.
    pub(crate) fn incarnations_in_bucket(&self) -> Vec<u64> {
        let bytes = block_on(self.store.get("catalog")).unwrap().0;
        let catalog = corelog::internal::format::tier::RemoteCatalog::decode(&bytes).unwrap();
        catalog.partitions.iter().map(|partition| partition.incarnation).collect()
    }
}

pub(crate) fn open_with_client(builder: EngineBuilder) -> (Engine, Client) {
    let engine = builder.open().unwrap();
    let client = engine.client();
    (engine, client)
}

/// Creates `shop/orders`.
pub(crate) fn create_orders_topic(client: &Client, partitions: u32, segment_bytes: u64) {
    client.catalog().create_stream("shop").wait().unwrap();
    let config = TopicConfig { partitions, segment_bytes, ..TopicConfig::default() };
    client.catalog().create_topic("shop", "orders", config).wait().unwrap();
}

/// Returns a payload that, with its headers, fills a quarter of the smallest segment.
pub(crate) fn payload(offset: u64, writer_id: u64) -> Vec<u8> {
    (offset << 8 | writer_id).to_le_bytes().repeat(32 << 10)
}

pub(crate) fn append(client: &Client, id: PartitionId, offsets: Range<u64>, writer_id: u64) {
    for offset in offsets {
        let batch = BatchBuilder::build([Message::new(&payload(offset, writer_id))]).unwrap();
        assert_eq!(client.append(id, batch, Ack::Written).wait().unwrap().base_offset, offset);
    }
}

/// Appends to a directory that has lost its bucket, until it learns that and refuses.
pub(crate) fn append_until_fenced(client: &Client, id: PartitionId, offsets: Range<u64>) {
    for offset in offsets {
        let batch = BatchBuilder::build([Message::new(&payload(offset, 1))]).unwrap();
        if let Err(error) = client.append(id, batch, Ack::Written).wait() {
            return assert!(error.to_string().contains("tier take-over"), "{error}");
        }
    }
}

/// Asserts that `offsets` hold the payloads of `writer_id`, and returns their timestamps.
pub(crate) fn assert_messages(
    client: &Client,
    id: PartitionId,
    offsets: Range<u64>,
    writer_id: u64,
) -> Vec<u64> {
    let mut times = Vec::new();
    while let next = offsets.start + times.len() as u64
        && next < offsets.end
    {
        let records = client
            .poll(id, Poll::offset(next).max_messages((offsets.end - next) as u32))
            .wait()
            .unwrap();
        assert!(!records.is_empty(), "nothing at {next}");
        for (offset, record) in (next..).zip(records.iter().map(Result::unwrap)) {
            assert!(
                record.offset() == offset && record.payload() == payload(offset, writer_id),
                "{offset}"
            );
            times.push(record.timestamp());
        }
    }
    times
}

/// The sum of a counter over the shards.
pub(crate) fn sum_tier_counter(client: &Client, counter: impl Fn(TierStats) -> u64) -> u64 {
    client.totals().wait().unwrap().shards.iter().map(|shard| counter(shard.tier.unwrap())).sum()
}

#[track_caller]
pub(crate) fn wait_for_evicted_segments(client: &Client, segments: u64) {
    let evicted = || sum_tier_counter(client, |tier| tier.evicted_segments);
    until(&format!("{segments} evicted segments"), evicted, |evicted| *evicted >= segments);
}

#[track_caller]
pub(crate) fn wait_for_tier_status(
    client: &Client,
    what: &str,
    accept: impl Fn(&TierStatus) -> bool,
) -> TierStatus {
    until(what, || tier_status(client), accept)
}

#[track_caller]
pub(crate) fn wait_for_catalog_upload(client: &Client) {
    wait_for_tier_status(client, "current", |status| status.is_current);
}

pub(crate) fn tier_status(client: &Client) -> TierStatus {
    client.totals().wait().unwrap().tier.unwrap()
}

/// Starts a backup that downloads the evicted segments from `tier`, as the `backup` command does for a
/// stopped directory.
pub(crate) fn back_up_from_tier(client: &Client, to: PathBuf, tier: Option<&Tier>) -> Backup {
    client.backup_expecting(&to, BackupOptions::default(), tier, Expected::default())
}
