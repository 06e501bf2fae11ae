//! The cost of listing and accepting losses, and what a decision covers.

use std::fs;
use std::ops::Range;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use corelog::error::AcceptError;
use corelog::repair::{
    Decision, Loss, LossId, LossState, RepairSource, SourceError, accept_losses, find_losses,
    survey_losses,
};
use corelog::tier::Tier;
use corelog::tier::store::{ObjectStore, Request, Upload, Version};
use corelog::{Bytes, Client, Engine, PartitionId};
use corelog_tier::Store;
use futures_lite::future::block_on;
use tokio::sync::Semaphore;

use crate::support::{P, Place, append, create, until_current, until_evicted, with_client};

/// Counts the reads of ranges, and completes them only while `gate` has a permit.
#[derive(Debug)]
struct Counting {
    store: Store,
    reads: Arc<AtomicU64>,
    gate: Arc<Semaphore>,
}

impl ObjectStore for Counting {
    fn location(&self) -> &str {
        self.store.location()
    }
    fn get(&self, key: &str) -> Request<(Bytes, Version)> {
        self.store.get(key)
    }
    fn get_range(&self, key: &str, range: Range<u64>) -> Request<Bytes> {
        self.reads.fetch_add(1, Relaxed);
        let (gate, read) = (Arc::clone(&self.gate), self.store.get_range(key, range));
        Box::pin(async move {
            drop(gate.acquire().await);
            read.await
        })
    }
    fn put(&self, key: &str, bytes: Bytes) -> Request<()> {
        self.store.put(key, bytes)
    }
    fn put_if(&self, key: &str, bytes: Bytes, expected: Option<&Version>) -> Request<Version> {
        self.store.put_if(key, bytes, expected)
    }
    fn upload(&self, key: &str) -> Request<Box<dyn Upload>> {
        self.store.upload(key)
    }
    fn delete(&self, key: &str) -> Request<()> {
        self.store.delete(key)
    }
    fn list(&self, directory: &str) -> Request<Vec<(String, u64)>> {
        self.store.list(directory)
    }
}

/// Opens the directory as a command does.
fn open_counting(place: &Place, gate: Arc<Semaphore>) -> (Engine, Client, Arc<AtomicU64>) {
    let reads = Arc::default();
    let store = Counting { store: place.store.clone(), reads: Arc::clone(&reads), gate };
    let (engine, client) = with_client(place.builder("data").tier(Tier::new(store)).pause_tier());
    (engine, client, reads)
}

/// Each partition has one evicted segment with `messages` messages.
fn evicted(partitions: u32, messages: u64) -> Place {
    let place = Place::new();
    let (_engine, client) = place.open("data");
    create(&client, partitions, messages << 18);
    (0..partitions)
        .for_each(|nth| append(&client, PartitionId::new(0, 0, nth), 0..messages + 1, 1));
    until_evicted(&client, partitions.into());
    until_current(&client);
    place
}

fn decisions(losses: Vec<Loss>) -> Vec<Decision> {
    losses.into_iter().map(|it| Decision { id: it.id, evidence: Some(it.evidence) }).collect()
}

#[test]
fn the_losses_of_a_partition_share_their_reads() {
    let place = evicted(1, 16);
    let key = &log_key(&place);
    let mut bytes = block_on(place.store.get(key)).unwrap().0.to_vec();
    (0..8).for_each(|nth| bytes[(nth << 19) + 100_000] ^= 1);
    block_on(place.store.put(key, bytes.into())).unwrap();
    let (_engine, client, reads) = open_counting(&place, Arc::new(Semaphore::new(1)));
    let chosen = decisions(find_losses(&client, true).unwrap());
    let listing = reads.swap(0, Relaxed);
    let outcomes = accept_losses(&client, &chosen, None, |_| Ok(())).unwrap();
    assert!(outcomes.len() == 8 && outcomes.iter().all(Result::is_ok), "{outcomes:?}");
    assert!(reads.load(Relaxed) <= listing, "{reads:?} reads, and {listing} to list");
    assert_eq!(find_losses(&client, true).unwrap(), []);
}

/// The key of the one log in the bucket.
fn log_key(place: &Place) -> String {
    place.objects(place.incarnations()[0]).into_iter().find(|key| key.ends_with(".log")).unwrap()
}

#[test]
fn a_loss_is_not_accepted_after_its_file_was_put_back() {
    let place = evicted(1, 4);
    let (key, file) = (log_key(&place), format!("{:020}.log", 0));
    let sound = block_on(place.store.get(&key)).unwrap().0;
    block_on(place.store.put(&key, sound.slice(..sound.len() / 2))).unwrap();
    let (_engine, client) = place.open("data");
    let chosen = decisions(find_losses(&client, true).unwrap());
    fs::write(place.path("data/streams/0/topics/0/partitions/0").join(file), sound).unwrap();
    let outcomes = accept_losses(&client, &chosen, None, |_| Ok(())).unwrap();
    assert!(matches!(outcomes[..], [Err(AcceptError::NotLost)]), "{outcomes:?}");
    assert_eq!(survey_losses(&client, false, None).unwrap()[0].state, LossState::Returned);
}

#[test]
fn no_part_of_an_uncertain_loss_is_accepted() {
    struct Down;
    impl RepairSource for Down {
        fn read(&self, _: u64) -> Pin<Box<dyn Future<Output = Result<Bytes, SourceError>>>> {
            Box::pin(std::future::ready(Err(SourceError::Unavailable("down".to_owned()))))
        }
    }
    let place = evicted(1, 4);
    block_on(place.store.delete(&log_key(&place))).unwrap();
    let (_engine, client) = place.open("data");
    client.log(P).set_repair_source(Some(Arc::new(Down))).wait().unwrap();
    let chosen = [0..4, 2..3].map(|at| Decision { id: LossId::Messages(P, at), evidence: None });
    let outcomes = accept_losses(&client, &chosen, None, |_| Ok(())).unwrap();
    assert!(outcomes.iter().all(|it| matches!(it, Err(AcceptError::Uncertain))), "{outcomes:?}");
    let ids = Vec::from_iter(find_losses(&client, true).unwrap().into_iter().map(|it| it.id));
    assert_eq!(ids, [LossId::Messages(P, 0..4)]);
}

#[test]
fn no_partition_is_searched_after_the_deadline() {
    let (place, gate) = (evicted(12, 4), Arc::new(Semaphore::new(0)));
    let (_engine, client, reads) = open_counting(&place, Arc::clone(&gate));
    let found = survey_losses(&client, true, Some(Duration::from_millis(300))).unwrap();
    let reads = reads.load(Relaxed);
    gate.add_permits(1);
    assert_eq!(Vec::from_iter(found.iter().map(|it| it.state)), [LossState::Unverified; 12]);
    assert!(reads <= 8, "{reads:?}");
}

#[test]
fn a_decision_does_not_cover_a_later_loss_with_the_same_id() {
    let place = Place::filled();
    let lose = || fs::remove_dir_all(place.path("data/streams")).unwrap();
    lose();
    let (engine, client) = place.open("data");
    let chosen = decisions(find_losses(&client, false).unwrap());
    assert!(accept_losses(&client, &chosen, None, |_| Ok(())).unwrap()[0].is_ok());
    assert_eq!(find_losses(&client, false).unwrap(), []);
    drop(engine);
    let (engine, client) = place.open("data");
    append(&client, P, 8..13, 2);
    until_evicted(&client, 1);
    drop(engine);
    lose();
    let (_engine, client) = place.open("data");
    let outcomes = accept_losses(&client, &chosen, None, |_| panic!("not confirmed")).unwrap();
    assert!(matches!(outcomes[..], [Err(AcceptError::Changed)]), "{outcomes:?}");
}
