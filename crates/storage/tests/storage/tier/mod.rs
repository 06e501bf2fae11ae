//! Tiered storage on the simulated disk and store.

mod conditions;
mod crashes;
mod damage;
mod exact_trim;
mod failed_uploads;
mod last_intact_copy;
mod local_metadata_loss;
mod missing_object_reports;
mod object_repair;
mod reads;
mod regressions;
mod repair;
mod replica;
mod retention;
mod startup_deadline;
mod store_failures;
mod unlisted_objects;

use std::cell::Cell;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;

use corelog_format::FileKind;
use corelog_format::tier::{
    MANIFEST_COPY_FILE, Owner, RemoteCatalog, RemoteManifest, RemotePartition, generation_of_key,
    manifest_key,
};
use corelog_io::sim::{SimStore, StoreFault, StoreOp};
use corelog_storage::{Bucket, Ownership, TierConfig, TierError, TierStats};

use crate::common::*;

/// The test fixture: a simulated disk, an object store and the bucket's owner record, which all
/// survive a crash.
struct TestWorld {
    sim: Sim,
    store: SimStore,
    bucket_owner: Cell<Owner>,
    config: TierConfig,
}

/// The in-memory state of one run of a process, with its open partition.
struct TestNode {
    log: Log,
    shared: Shared<SimPlatform>,
    ownership: Arc<Ownership>,
}

type DiskSnapshot = Vec<(Vec<u8>, PathBuf)>;

fn manifest_copy_path() -> PathBuf {
    partition_file(MANIFEST_COPY_FILE)
}

impl TestWorld {
    /// Creates a fixture in which segments are sealed after half a second, and evicted as soon as
    /// they are published.
    fn new() -> TestWorld {
        let sim = Sim::new(1);
        let mut config = TierConfig::default();
        (config.local_bytes, config.seal_after) = (0, Some(Duration::from_millis(500)));
        config.delete_after = Duration::from_secs(5);
        let store = SimStore::new(sim.platform(), 2);
        let owner = Owner { id: 1, sequence: 0, is_claimed: false };
        TestWorld { sim, store, bucket_owner: Cell::new(owner), config }
    }

    fn run(&self, test: impl AsyncFnOnce(&TestWorld)) {
        self.sim.run(test(self));
    }

    /// Opens the partition without claiming the bucket.
    async fn open_node_without_claiming_bucket(&self) -> TestNode {
        self.open_node_on(default_shared(&self.sim)).await
    }

    /// Opens the partition as a replica, without claiming the bucket.
    async fn open_replica_node(&self) -> TestNode {
        let shared = default_shared(&self.sim);
        shared.open_as_replicas();
        self.open_node_on(shared).await
    }

    async fn open_node_on(&self, shared: Shared<SimPlatform>) -> TestNode {
        let ownership = Arc::default();
        shared.use_tier(self.store.shared(), Arc::clone(&ownership), self.config.clone());
        let log = open_at(&shared, default_location(), LogConfig::default()).await;
        TestNode { log, shared, ownership }
    }

    async fn claim_bucket(&self, node: &TestNode) -> Result<Bucket, TierError> {
        let ownership = Arc::clone(&node.ownership);
        let mut bucket = Bucket::new(self.store.shared(), ownership, self.bucket_owner.get(), 0);
        let remote_partition = RemotePartition {
            stream: 1,
            topic: 2,
            partition: PARTITION_ID,
            incarnation: default_location().incarnation,
        };
        self.publish_catalog(&mut bucket, vec![remote_partition]).await.map(|()| bucket)
    }

    async fn publish_catalog(
        &self,
        bucket: &mut Bucket,
        partitions: Vec<RemotePartition>,
    ) -> Result<(), TierError> {
        let remember = |owner: &Owner| {
            self.bucket_owner.set(*owner);
            Ok(())
        };
        bucket
            .publish(RemoteCatalog { partitions, ..RemoteCatalog::default() }, |_| false, remember)
            .await
    }

    async fn start_node(&self) -> TestNode {
        let node = self.open_node_without_claiming_bucket().await;
        self.claim_bucket(&node).await.unwrap();
        node
    }

    /// Starts a node, and gives its background work `seconds` to run.
    async fn start_node_and_wait(&self, seconds: u64) -> TestNode {
        let node = self.start_node().await;
        self.sleep_secs(seconds).await;
        node
    }

    async fn sleep_secs(&self, seconds: u64) {
        self.sim.clock().sleep(Duration::from_secs(seconds)).await;
    }

    /// Appends `batches` batches, each with two messages of `len` bytes. Then waits long enough for
    /// the segment to be sealed and uploaded.
    async fn append_segment(
        &self,
        node: &TestNode,
        model: &mut LogModel,
        batches: usize,
        len: usize,
    ) {
        for _ in 0..batches {
            model.append(&node.log, batch(model.end_offset(), &[len, len]), Ack::Durable).await;
        }
        self.sleep_secs(2).await;
    }

    /// Calls `append_segment` `count` times on an empty log.
    async fn append_segments(
        &self,
        node: &TestNode,
        count: usize,
        batches: usize,
        len: usize,
    ) -> LogModel {
        let mut model = LogModel::default();
        for _ in 0..count {
            self.append_segment(node, &mut model, batches, len).await;
        }
        model
    }

    async fn start_with_segments(
        &self,
        count: usize,
        batches: usize,
        len: usize,
    ) -> (TestNode, LogModel) {
        let node = self.start_node().await;
        let model = self.append_segments(&node, count, batches, len).await;
        (node, model)
    }

    async fn create_closed_log_with_evicted_segments(&self, count: usize) -> LogModel {
        let (node, model) = self.start_with_evicted_segments(count).await;
        node.log.close().await.unwrap();
        model
    }

    /// Starts a node with `count` evicted segments of ten messages each.
    async fn start_with_evicted_segments(&self, count: usize) -> (TestNode, LogModel) {
        let (node, model) = self.start_with_segments(count, 5, 1_000).await;
        assert_eq!(node.tier_stats().evicted_segments, count as u64);
        (node, model)
    }

    /// Creates a fixture that keeps published segments on the local disk.
    fn without_eviction() -> TestWorld {
        let mut world = TestWorld::new();
        world.config.local_bytes = u64::MAX;
        world
    }

    /// Starts a node with three published segments of ten messages each. A batch has 2,352 bytes.
    async fn start_with_published_segments(&self) -> (TestNode, LogModel) {
        self.start_with_segments(3, 5, 1_000).await
    }

    /// Publishes three segments of ten messages each, and closes the log.
    async fn create_closed_log_with_published_segments(&self) -> LogModel {
        let (node, model) = self.start_with_published_segments().await;
        node.log.close().await.unwrap();
        model
    }

    fn snapshot_disk(&self) -> DiskSnapshot {
        let disk = self.sim.disk();
        disk.files().into_iter().map(|file| (disk.contents(&file).unwrap(), file)).collect()
    }

    fn restore_disk(&self, files: &DiskSnapshot) {
        let disk = self.sim.disk();
        disk.files().iter().for_each(|file| disk.delete(file).unwrap());
        files.iter().for_each(|(bytes, file)| disk.put(file, bytes).unwrap());
    }

    fn delete_local_file(&self, name: &str) {
        self.sim.disk().delete(partition_file(name)).unwrap();
    }

    /// Deletes the bucket's manifest and its local copy.
    fn lose_bucket_manifest_and_copy(&self) {
        self.remove_object(&manifest_key(3));
        self.delete_local_file(MANIFEST_COPY_FILE);
    }

    fn flip_bit_in_segment_object(&self, segment: usize, byte: usize) {
        damage::modify_object(self, &self.object_key(segment, FileKind::Log), |it| it[byte] ^= 1);
    }

    /// Makes the store refuse to write the objects whose keys end with `suffix`.
    fn refuse_writes_of(&self, suffix: &'static str) {
        self.store.set_rule(move |op, key| {
            (matches!(op, StoreOp::Put | StoreOp::PutIf) && key.ends_with(suffix))
                .then_some(StoreFault::Fail(Duration::ZERO))
        });
    }

    fn read_object(&self, key: &str) -> Vec<u8> {
        self.store.with(|objects| objects[key].to_vec())
    }

    fn remove_object(&self, key: &str) {
        self.store.with(|objects| objects.remove(key)).unwrap();
    }

    fn bucket_manifest(&self) -> RemoteManifest {
        let bytes = self.store.with(|objects| objects[&manifest_key(3)].clone());
        RemoteManifest::decode(&bytes, 3).unwrap()
    }

    fn object_key(&self, segment: usize, kind: FileKind) -> String {
        self.bucket_manifest().segments[segment].key(3, kind)
    }

    /// The number of segment and index objects in the store.
    fn object_count(&self) -> usize {
        self.store.with(|objects| objects.keys().filter_map(|key| generation_of_key(key)).count())
    }

    /// Injects `fault` into the next `times` requests of kind `op`. Returns a counter of all
    /// requests of that kind.
    fn inject_store_fault(&self, op: StoreOp, fault: StoreFault, times: u64) -> Rc<Cell<u64>> {
        let requests = Rc::new(Cell::new(0));
        let count = Rc::clone(&requests);
        self.store.set_rule(move |requested, _| {
            count.update(|count| count + u64::from(requested == op));
            (requested == op && count.get() <= times).then_some(fault)
        });
        requests
    }

    fn start_store_outage(&self, failure_delay: Duration) {
        self.store.set_rule(move |_, _| Some(StoreFault::Fail(failure_delay)));
    }

    fn clear_store_faults(&self) {
        self.store.set_rule(|_, _| None);
    }
}

impl TestNode {
    fn tier_stats(&self) -> TierStats {
        self.shared.tier_stats().unwrap()
    }

    async fn assert_serves(&self, model: &LogModel) {
        model.assert_matches(&self.log, &mut Rng::new(3)).await;
    }
}
