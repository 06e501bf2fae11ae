//! Stores that limit writes or are down at startup.

use std::collections::HashMap;
use std::fs;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use corelog::Bytes;
use corelog::internal::store::{Request, Upload, Version};
use corelog::tier::Tier;
use corelog_testkit::wait::until;
use corelog_tier::{ObjectStore, Store, StoreError, StoreErrorKind};

use crate::support::{
    Fixture, open_with_client, tier_status, wait_for_catalog_upload, wait_for_tier_status,
};

#[derive(Debug)]
struct RateLimitedStore {
    store: Store,
    /// The minimum time between two writes of a key, including writes whose condition fails.
    min_write_interval: Duration,
    last_write_by_key: Mutex<HashMap<String, Instant>>,
    fails_reads: Arc<AtomicBool>,
}

fn refused_request<T: 'static>() -> Request<T> {
    Box::pin(async { Err(StoreError::new(StoreErrorKind::Unavailable, "refused")) })
}

impl RateLimitedStore {
    fn new(fixture: &Fixture, interval: Duration) -> RateLimitedStore {
        let (last_writes, fails_reads) = Default::default();
        RateLimitedStore {
            store: fixture.store.clone(),
            min_write_interval: interval,
            last_write_by_key: last_writes,
            fails_reads,
        }
    }

    fn write_unless_rate_limited<T: 'static>(
        &self,
        key: &str,
        request: impl FnOnce() -> Request<T>,
    ) -> Request<T> {
        let mut written = self.last_write_by_key.lock().unwrap();
        if written.get(key).is_some_and(|at| at.elapsed() < self.min_write_interval) {
            return refused_request();
        }
        written.insert(key.to_owned(), Instant::now());
        request()
    }
}

impl ObjectStore for RateLimitedStore {
    fn location(&self) -> &str {
        self.store.location()
    }

    fn get(&self, key: &str) -> Request<(Bytes, Version)> {
        if self.fails_reads.load(Ordering::Relaxed) {
            refused_request()
        } else {
            self.store.get(key)
        }
    }

    fn get_range(&self, key: &str, range: Range<u64>) -> Request<Bytes> {
        self.store.get_range(key, range)
    }

    fn put(&self, key: &str, bytes: Bytes) -> Request<()> {
        self.write_unless_rate_limited(key, || self.store.put(key, bytes))
    }

    fn put_if(&self, key: &str, bytes: Bytes, expected: Option<&Version>) -> Request<Version> {
        self.write_unless_rate_limited(key, || self.store.put_if(key, bytes, expected))
    }

    fn upload(&self, key: &str) -> Request<Box<dyn Upload>> {
        self.write_unless_rate_limited(key, || self.store.upload(key))
    }

    fn delete(&self, key: &str) -> Request<()> {
        self.write_unless_rate_limited(key, || self.store.delete(key))
    }

    fn list(&self, directory: &str) -> Request<Vec<(String, u64)>> {
        self.store.list(directory)
    }
}

#[test]
fn startup_and_catalog_publication_need_only_one_write_per_key_per_second() {
    let fixture = Fixture::new();
    let tier = Tier::new(RateLimitedStore::new(&fixture, Duration::from_secs(1)));
    let (_engine, client) = open_with_client(fixture.builder("data").tier(tier));
    for name in ["first", "second"] {
        client.catalog().create_stream(name).wait().unwrap();
        let tried = wait_for_tier_status(&client, "tried", |it| it.is_current || it.errors > 0);
        assert_eq!(tried.errors, 0);
    }
}

#[test]
fn an_embedder_file_recreated_during_a_store_outage_does_not_replace_the_buckets_copy() {
    let fixture = Fixture::new();
    let open = |tier: Tier| {
        open_with_client(
            fixture.builder("data").tier(tier.checked_file("users", |it| it.ends_with(b"."))),
        )
    };
    let path = fixture.path("data/users");
    let is_stored = |catalog: &Bytes| catalog.ends_with(b"alice.");
    let (engine, client) = open(fixture.tier());
    wait_for_catalog_upload(&client);
    fs::write(&path, "alice.").unwrap();
    until("stored", || fixture.bucket_catalog_bytes().unwrap(), is_stored);
    engine.close_blocking().unwrap();
    fs::remove_file(&path).unwrap();
    fs::remove_file(fixture.path("data/catalog.tier")).unwrap();

    let store = RateLimitedStore::new(&fixture, Duration::ZERO);
    let fails_reads = Arc::clone(&store.fails_reads);
    fails_reads.store(true, Ordering::Relaxed);
    let (engine, client) = open(Tier::new(store));
    fs::write(&path, "nobody.").unwrap();
    fails_reads.store(false, Ordering::Relaxed);
    wait_for_catalog_upload(&client);
    assert!(
        is_stored(&fixture.bucket_catalog_bytes().unwrap()) && tier_status(&client).lost_files == 1
    );
    engine.close_blocking().unwrap();
    fs::remove_file(&path).unwrap();
    let _running = open(fixture.tier());
    assert_eq!(fs::read(&path).unwrap(), b"alice.");
}
