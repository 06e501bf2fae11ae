//! Take-overs, hand-overs, and restores that are drills or have no catalog.

mod catalogs;
mod damage;
mod deletions;
mod drills;
mod gated;
mod hand_over;
mod logs;
mod outages;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use corelog::consumers::ConsumerKey;
use corelog::error::TakeOverError;
use corelog::format::Identifier;
use corelog::format::checksum::xxh3;
use corelog::tier::{OnDivergence, TakenOver, Tier, restore_read_only};
use corelog::{Client, Engine, PartitionId, TopicConfig};
use corelog_tier::ObjectStore;
use futures_lite::future::block_on;

use crate::support::{P, Place, append, create, with_client};

/// The first partition of the second topic.
const Q: PartitionId = PartitionId::new(0, 1, 0);
const TIMEOUT: Duration = Duration::from_secs(60);

fn reader() -> ConsumerKey {
    ConsumerKey::consumer(Identifier::Numeric(1))
}

fn tier(place: &Place) -> Tier {
    place.tier().file("users")
}

/// Opens the directory `name` without its bucket for the duration of `work`.
fn offline(place: &Place, name: &str, work: impl FnOnce(&Client)) {
    let (engine, client) = with_client(place.builder(name));
    work(&client);
    engine.close_blocking().unwrap();
}

/// Hides that `name` is a backup during `work`, so that it accepts sends as under an earlier release.
fn unmarked<T>(place: &Place, name: &str, work: impl FnOnce() -> T) -> T {
    let (record, hidden) = (place.path(name).join("tier-owner"), place.path("hidden"));
    std::fs::rename(&record, &hidden).unwrap();
    let result = work();
    std::fs::rename(hidden, record).unwrap();
    result
}

/// As [`offline`], for sends to a backup.
fn misused(place: &Place, name: &str, work: impl FnOnce(&Client)) {
    unmarked(place, name, || offline(place, name, work));
}

fn online(place: &Place, name: &str, work: impl FnOnce(&Client)) {
    let (engine, client) = with_client(place.builder(name).tier(tier(place)));
    work(&client);
    engine.close_blocking().unwrap();
}

fn upload(place: &Place, name: &str) {
    corelog::tier::hand_over(place.builder(name), &tier(place), TIMEOUT, |_| {}).unwrap();
}

/// The directories `old` and `backup` with six messages of `P`, the first four of them evicted.
fn backed_up() -> Place {
    let place = Place::new();
    online(&place, "old", |client| {
        create(client, 1, 1 << 20);
        std::fs::write(place.path("old/users"), "alice").unwrap();
        append(client, P, 0..6, 1);
        crate::support::until_evicted(client, 1);
        client.backup(place.path("backup")).wait().unwrap();
    });
    place
}

fn add_topic(client: &Client, name: &str) {
    let config = TopicConfig { segment_bytes: 1 << 20, ..TopicConfig::default() };
    client.catalog().create_topic("shop", name, config).wait().unwrap();
}

fn take(place: &Place, name: &str) -> Result<TakenOver, TakeOverError> {
    corelog::tier::take_over(place.path(name), &tier(place), OnDivergence::Refuse)
}

fn keep_local(place: &Place, name: &str) -> TakenOver {
    corelog::tier::take_over(place.path(name), &tier(place), OnDivergence::KeepLocal).unwrap()
}

/// Uploads all of `name`, which proves that no partition is stuck, and opens what the bucket has then.
fn through_bucket(place: &Place, name: &str) -> (Engine, Client) {
    upload(place, name);
    restore_read_only(place.path("proof"), &tier(place)).unwrap();
    place.open("proof")
}

fn copy(place: &Place, from: &str, to: &str) {
    let status = Command::new("cp").arg("-a").args([place.path(from), place.path(to)]).status();
    assert!(status.unwrap().success());
}

/// The checksum of every object.
fn bucket(place: &Place) -> BTreeMap<String, u64> {
    let checksum = |key: &str| xxh3(&block_on(place.store.get(key)).unwrap().0);
    let keys = block_on(place.store.list("")).unwrap().into_iter();
    keys.map(|(key, _)| (key.clone(), checksum(&key))).collect()
}

/// The checksum of every file but the lock.
fn files(path: &Path) -> BTreeMap<PathBuf, u64> {
    match path.read_dir() {
        Ok(entries) => entries.flat_map(|entry| files(&entry.unwrap().path())).collect(),
        Err(_) if path.ends_with("LOCK") => BTreeMap::new(),
        Err(_) => [(path.to_owned(), xxh3(&std::fs::read(path).unwrap()))].into(),
    }
}

/// The error of a take-over that must change nothing.
fn refused(place: &Place, name: &str) -> TakeOverError {
    let before = (files(&place.path(name)), bucket(place));
    let error = take(place, name).unwrap_err();
    assert_eq!((files(&place.path(name)), bucket(place)), before);
    error
}
