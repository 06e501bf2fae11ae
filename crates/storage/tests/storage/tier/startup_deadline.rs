//! At startup, appends wait until their partition has been compared with the bucket. These tests
//! cover the deadline for that wait, with many partitions.

use std::fmt;
use std::ops::Range;

use corelog_io::store::{ObjectStore, Request, Upload, Version};
use corelog_io::task::join_all;
use corelog_storage::{Condition, Operation, Verdict};

use super::*;

const DEADLINE: Duration = Duration::from_secs(5);
const SLOW_STORE_DELAY: Duration = Duration::from_secs(2);
const HUNG_STORE_DELAY: Duration = Duration::from_secs(600);

/// A store that delays whole-object reads. Like the real store, it serves 24 at a time, in order.
struct SlowStore {
    store: SimStore,
    platform: SimPlatform,
    delay: Duration,
    /// When each connection becomes free.
    connections_free_at: Cell<[Duration; 24]>,
}

impl fmt::Debug for SlowStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.location())
    }
}

impl ObjectStore for SlowStore {
    fn location(&self) -> &str {
        self.store.location()
    }

    fn get(&self, key: &str) -> Request<(Bytes, Version)> {
        let clock = corelog_io::Platform::clock(&self.platform);
        let mut free_at = self.connections_free_at.get();
        free_at.sort();
        let wait = free_at[0].saturating_sub(clock.elapsed()) + self.delay;
        free_at[0] = clock.elapsed() + wait;
        self.connections_free_at.set(free_at);
        let delay = clock.sleep(wait);
        let request = self.store.get(key);
        Box::pin(async move {
            delay.await;
            request.await
        })
    }

    fn get_range(&self, key: &str, range: Range<u64>) -> Request<Bytes> {
        self.store.get_range(key, range)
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

/// Creates 200 partitions with the incarnations from 1 on, and opens them again with a slow store.
#[expect(clippy::arc_with_non_send_sync, reason = "only a real store crosses threads")]
async fn restart_with_slow_store(
    world: &TestWorld,
    shards: usize,
    delay: Duration,
    ownership: &Arc<Ownership>,
) -> Vec<Log> {
    let platform = world.sim.platform();
    let new_shards = || {
        Vec::from_iter((0..shards).map(|_| Shared::new(platform.clone(), SharedLimits::default())))
    };
    let open = |shards: &[Shared<SimPlatform>], incarnation: u64| {
        let dir = default_location().dir.with_file_name(incarnation.to_string());
        let shared = shards[incarnation as usize % shards.len()].clone();
        let location = Location { dir, incarnation, ..default_location() };
        async move { open_at(&shared, location, LogConfig::default()).await }
    };
    let first = new_shards();
    let second = new_shards();
    for incarnation in 1..=200 {
        open(&first, incarnation).await.close().await.unwrap();
    }
    let store: Arc<dyn ObjectStore> = Arc::new(SlowStore {
        store: world.store.clone(),
        platform: platform.clone(),
        delay,
        connections_free_at: Cell::default(),
    });
    for shard in &second {
        shard.use_tier(Arc::clone(&store), Arc::clone(ownership), world.config.clone());
    }
    join_all((1..=200).map(|incarnation| open(&second, incarnation))).await
}

/// Appends to each log and sleeps for just over `wait`. Returns the numbers of stored and of
/// refused appends.
async fn append_and_count_stored_and_refused(
    world: &TestWorld,
    logs: &[Log],
    wait: Duration,
) -> (usize, usize) {
    let replies =
        Vec::from_iter(logs.iter().map(|log| append(log, &batch(0, &[1]), Ack::Appended)));
    world.sim.clock().sleep(wait + Duration::from_millis(100)).await;
    let count = |is_ok| {
        replies.iter().filter(|reply| reply.get().is_some_and(|it| it.is_ok() == is_ok)).count()
    };
    (count(true), count(false))
}

fn passes_readiness_check(log: &Log) -> bool {
    log.stats().verdict(Operation::Ready) == Verdict::Proceed
}

#[test]
fn appends_wait_at_most_five_seconds_whatever_the_number_of_shards() {
    for (shards, delay) in [(1, SLOW_STORE_DELAY), (8, SLOW_STORE_DELAY), (8, HUNG_STORE_DELAY)] {
        TestWorld::new().run(async |world| {
            let logs = restart_with_slow_store(world, shards, delay, &Arc::default()).await;
            assert!(!logs.iter().any(passes_readiness_check));
            let counts = append_and_count_stored_and_refused(world, &logs, DEADLINE).await;
            assert_eq!(counts, (200, 0));
            assert!(logs.iter().all(passes_readiness_check));
        });
    }
}

#[test]
fn a_partition_with_a_waiting_append_is_compared_with_the_bucket_first() {
    for shards in [1, 8] {
        TestWorld::new().run(async |world| {
            let logs =
                restart_with_slow_store(world, shards, SLOW_STORE_DELAY, &Arc::default()).await;
            let counts =
                append_and_count_stored_and_refused(world, &logs[192..], SLOW_STORE_DELAY).await;
            assert_eq!(counts, (8, 0));
        });
    }
}

#[test]
fn appends_are_refused_at_the_deadline_if_any_partition_is_behind_the_bucket() {
    TestWorld::new().run(async |world| {
        // Only the last partition is up to date with the bucket.
        for incarnation in 1..200 {
            let manifest = RemoteManifest { incarnation, start: 10, ..RemoteManifest::default() };
            world.store.put(&manifest_key(incarnation), manifest.encode().into()).await.unwrap();
        }
        let logs = restart_with_slow_store(world, 2, SLOW_STORE_DELAY, &Arc::default()).await;
        let counts = append_and_count_stored_and_refused(world, &logs[..199], DEADLINE).await;
        assert_eq!(counts, (0, 199));
        world.sleep_secs(60).await;
        assert_eq!(logs[199].condition(), Condition::Serving);
    });
}

#[test]
fn appends_to_a_fenced_directory_or_a_backup_are_refused_at_the_deadline() {
    for case in ["fenced in this run", "fenced before", "backup"] {
        let world = TestWorld::new();
        let ownership = Arc::<Ownership>::default();
        world.sim.run(async {
            match case {
                "backup" => ownership.restrictions.set_backup(),
                "fenced before" => ownership.restrictions.set_superseded(),
                _ => {
                    let catalog = RemoteCatalog { owner: 9, ..RemoteCatalog::default() };
                    world.store.put("catalog", catalog.encode().into()).await.unwrap();
                    let owner = world.bucket_owner.get();
                    let bucket = Bucket::new(world.store.shared(), ownership.clone(), owner, 0);
                    assert!(matches!(bucket.check().await, Err(TierError::Fenced)));
                }
            }
            let logs = restart_with_slow_store(&world, 2, HUNG_STORE_DELAY, &ownership).await;
            let counts = append_and_count_stored_and_refused(&world, &logs, DEADLINE).await;
            assert_eq!(counts, (0, 200), "{case}");
        });
    }
}

#[test]
fn a_directory_stops_counting_as_outdated_once_no_partition_is_behind_the_bucket() {
    TestWorld::new().run(async |world| {
        let open_other = async |shared| {
            let dir = default_location().dir.with_file_name("other");
            let location = Location { dir, incarnation: 4, ..default_location() };
            open_at(&shared, location, LogConfig::default()).await
        };
        let node = world.start_node().await;
        open_other(node.shared.clone()).await.close().await.unwrap();
        node.log.close().await.unwrap();
        let ahead = RemoteManifest { incarnation: 3, start: 10, ..RemoteManifest::default() };
        world.store.put(&manifest_key(3), ahead.encode().into()).await.unwrap();
        let node = world.start_node().await;
        for (is_behind, condition) in [(true, Condition::BehindBucket), (false, Condition::Serving)]
        {
            if !is_behind {
                world.remove_object(&manifest_key(3));
            }
            world.clear_store_faults();
            world.sleep_secs(30).await;
            assert_eq!(node.log.condition(), condition);
            world.start_store_outage(Duration::ZERO);
            let other = open_other(node.shared.clone()).await;
            world.sleep_secs(10).await;
            assert_eq!(other.condition(), condition);
            other.close().await.unwrap();
        }
    });
}
