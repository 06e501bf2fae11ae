//! Operator procedures on a bucket. A take-over makes an existing data directory the bucket's
//! owner. A hand-over uploads all of the owner's data. A restore creates a data directory from the
//! bucket, optionally without writing to the bucket (a drill).

mod damage;
mod deletions;
mod exact_trims;
pub(crate) mod fault_injection;
mod hand_over;
mod outages;
mod ownership;
mod restores;
mod take_over_catalogs;
mod take_over_logs;
mod waits;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use corelog::consumers::ConsumerKey;
use corelog::internal::format::Identifier;
use corelog::internal::format::checksum::xxh3;
use corelog::internal::{
    HandOverError, OnDivergence, TakeOverError, TakenOver, restore_read_only, take_over,
};
use corelog::tier::Tier;
use corelog::{Client, Engine, PartitionId, TopicConfig};
use corelog_tier::ObjectStore;
use futures_lite::future::block_on;

use crate::support::{Fixture, PARTITION, append, create_orders_topic, open_with_client};

/// The first partition of the second topic.
const SECOND_TOPIC_PARTITION: PartitionId = PartitionId::new(0, 1, 0);
const PROCEDURE_TIMEOUT: Duration = Duration::from_secs(60);

fn consumer_key() -> ConsumerKey {
    ConsumerKey::consumer(Identifier::Numeric(1))
}

fn tier_with_users_file(fixture: &Fixture) -> Tier {
    fixture.tier().file("users")
}

/// Opens the directory `name` without its bucket for the duration of `work`.
fn run_without_bucket(fixture: &Fixture, name: &str, work: impl FnOnce(&Client)) {
    let (engine, client) = open_with_client(fixture.builder(name));
    work(&client);
    engine.close_blocking().unwrap();
}

/// Hides the `tier-owner` file, which marks the directory `name` as a backup, while `work` runs.
/// The backup then accepts appends, as it would under an earlier release.
fn with_tier_owner_file_hidden<T>(fixture: &Fixture, name: &str, work: impl FnOnce() -> T) -> T {
    let record = fixture.path(name).join("tier-owner");
    let hidden = fixture.path("hidden");
    std::fs::rename(&record, &hidden).unwrap();
    let result = work();
    std::fs::rename(hidden, record).unwrap();
    result
}

/// As [`run_without_bucket`], but allows appends to a backup.
fn run_without_bucket_allowing_appends(fixture: &Fixture, name: &str, work: impl FnOnce(&Client)) {
    with_tier_owner_file_hidden(fixture, name, || run_without_bucket(fixture, name, work));
}

fn run_with_bucket(fixture: &Fixture, name: &str, work: impl FnOnce(&Client)) {
    let (engine, client) = fixture.open_with(name, tier_with_users_file(fixture));
    work(&client);
    engine.close_blocking().unwrap();
}

fn try_hand_over(fixture: &Fixture, name: &str) -> Result<(), HandOverError> {
    let tier = tier_with_users_file(fixture);
    corelog::internal::hand_over(fixture.builder(name), &tier, PROCEDURE_TIMEOUT, |_| {}).map(drop)
}

fn upload_all(fixture: &Fixture, name: &str) {
    try_hand_over(fixture, name).unwrap();
}

fn start_offset(client: &Client) -> u64 {
    client.log(PARTITION).bounds().wait().unwrap().start
}

/// Returns a fixture with the directories `old` and `backup`. Both have six messages in
/// `PARTITION`, the first four of them evicted.
fn fixture_with_backup() -> Fixture {
    let fixture = Fixture::new();
    run_with_bucket(&fixture, "old", |client| {
        create_orders_topic(client, 1, 1 << 20);
        std::fs::write(fixture.path("old/users"), "alice").unwrap();
        append(client, PARTITION, 0..6, 1);
        crate::support::wait_for_evicted_segments(client, 1);
        fixture.back_up_referring(client, "backup");
    });
    fixture
}

fn add_topic(client: &Client, name: &str) {
    let config = TopicConfig { segment_bytes: 1 << 20, ..TopicConfig::default() };
    client.catalog().create_topic("shop", name, config).wait().unwrap();
}

fn try_take_over(fixture: &Fixture, name: &str) -> Result<TakenOver, TakeOverError> {
    take_over(fixture.path(name), &tier_with_users_file(fixture), OnDivergence::Refuse)
}

fn take_over_keeping_local_logs(fixture: &Fixture, name: &str) -> TakenOver {
    take_over(fixture.path(name), &tier_with_users_file(fixture), OnDivergence::KeepLocal).unwrap()
}

/// Uploads all data of the directory `name`, which shows that every partition can still upload.
/// Then restores the bucket to the directory `proof` and opens that.
fn upload_and_restore(fixture: &Fixture, name: &str) -> (Engine, Client) {
    upload_all(fixture, name);
    restore_read_only(fixture.path("proof"), &tier_with_users_file(fixture)).unwrap();
    fixture.open("proof")
}

fn copy_path(fixture: &Fixture, from: &str, to: &str) {
    let status = Command::new("cp").arg("-a").args([fixture.path(from), fixture.path(to)]).status();
    assert!(status.unwrap().success());
}

/// The checksum of every object.
fn bucket_checksums(fixture: &Fixture) -> BTreeMap<String, u64> {
    let checksum = |key: &str| xxh3(&block_on(fixture.store.get(key)).unwrap().0);
    let keys = block_on(fixture.store.list("")).unwrap().into_iter();
    keys.map(|(key, _)| (key.clone(), checksum(&key))).collect()
}

/// The checksum of every file except the lock file.
fn file_checksums(path: &Path) -> BTreeMap<PathBuf, u64> {
    match path.read_dir() {
        Ok(entries) => entries.flat_map(|entry| file_checksums(&entry.unwrap().path())).collect(),
        Err(_) if path.ends_with("LOCK") => BTreeMap::new(),
        Err(_) => [(path.to_owned(), xxh3(&std::fs::read(path).unwrap()))].into(),
    }
}

/// Asserts that a take-over fails and changes nothing, and returns its error.
fn expect_take_over_error(fixture: &Fixture, name: &str) -> TakeOverError {
    let before = (file_checksums(&fixture.path(name)), bucket_checksums(fixture));
    let error = try_take_over(fixture, name).unwrap_err();
    assert_eq!((file_checksums(&fixture.path(name)), bucket_checksums(fixture)), before);
    error
}
