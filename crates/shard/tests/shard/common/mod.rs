//! Shared test helpers: batches, partition locations, and shards on the simulated platform.

use std::path::PathBuf;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, Wake, Waker};

use bytes::Bytes;
use corelog_format::{BatchBuilder, Message};
use corelog_io::sim::{Sim, SimPlatform};
use corelog_io::{Platform, Spawn};
use corelog_shard::{
    Call, Client, ClientLimits, ControlError, CopyOut, PartitionId, Records, Shard, ShardEndpoint,
    ShardLimits, Shards,
};
use corelog_storage::{From, Location, LogConfig, OpenReport, PollQuery, SharedLimits};

/// A producer batch of one message for each number.
pub(crate) fn batch(numbers: impl IntoIterator<Item = u64>) -> Bytes {
    let mut builder = BatchBuilder::new();
    for number in numbers {
        builder.push(Message::new(&number.to_le_bytes()).id(number.into())).unwrap();
    }
    builder.finish().unwrap().into()
}

/// Verifies `records` and decodes the numbers that [`batch`] stored in them.
pub(crate) fn message_numbers(records: &Records) -> Vec<u64> {
    let mut numbers = Vec::new();
    for batch in records.batches() {
        let batch = batch.unwrap();
        let verified = batch.verify().unwrap();
        numbers
            .extend(verified.frames().map(|f| u64::from_le_bytes(f.payload().try_into().unwrap())));
    }
    numbers
}

/// Returns the numbers from the start of the partition, as far as one poll reaches.
pub(crate) async fn stored(client: &Client, partition: PartitionId) -> Vec<u64> {
    message_numbers(&client.poll(partition, query_from(0)).await.unwrap())
}

/// A query for as many messages from `offset` onwards as one poll can return.
pub(crate) fn query_from(offset: u64) -> PollQuery {
    PollQuery::new(From::Offset(offset), u32::MAX, usize::MAX)
}

/// The id of partition `partition` in the topic that most tests use.
pub(crate) fn id(partition: u32) -> PartitionId {
    PartitionId::new(1, 2, partition)
}

pub(crate) fn partition_owned_by(shards: &Shards, owner: usize) -> PartitionId {
    (0..).map(id).find(|id| shards.owner(*id) == owner).unwrap()
}

/// The partition's location on the simulated disk.
pub(crate) fn location_of(partition: PartitionId) -> Location {
    Location {
        root: PathBuf::from("/"),
        dir: PathBuf::from(format!("/{}-{}", partition.topic, partition.partition)),
        partition_id: partition.partition,
        incarnation: 1,
    }
}

pub(crate) fn config() -> LogConfig {
    LogConfig { segment_bytes: 1 << 20, ..LogConfig::default() }
}

/// Creates a simulated shard that copies poll results instead of lending its buffers.
pub(crate) fn shard(endpoint: ShardEndpoint, sim: &Sim) -> Shard<SimPlatform, CopyOut> {
    Shard::new(endpoint, sim.platform().clone(), CopyOut, SharedLimits::default())
}

pub(crate) fn start_shards(sim: &Sim, count: usize, limits: &ShardLimits) -> Shards {
    let (shards, endpoints) = Shards::new(count, limits);
    for endpoint in endpoints {
        sim.platform().spawn().spawn(shard(endpoint, sim).run());
    }
    shards
}

/// Starts `count` shards and opens the partitions `0..partitions`.
pub(crate) async fn start_with_partitions(sim: &Sim, count: usize, partitions: u32) -> Shards {
    let shards = start_shards(sim, count, &ShardLimits::default());
    for partition in 0..partitions {
        open(&shards, id(partition)).await.unwrap();
    }
    shards
}

pub(crate) fn open(shards: &Shards, partition: PartitionId) -> Call<OpenReport, ControlError> {
    shards.open(partition, location_of(partition), config())
}

/// Runs `test` in a simulation, after [`start_with_partitions`].
pub(crate) fn run_with_partitions(
    seed: u64,
    count: usize,
    partitions: u32,
    test: impl AsyncFnOnce(&Sim, Shards, Client),
) {
    let sim = Sim::new(seed);
    sim.run(async {
        let shards = start_with_partitions(&sim, count, partitions).await;
        let client = shards.client(&ClientLimits::default());
        test(&sim, shards, client).await;
    });
}

/// Runs `test` in a simulation of one shard with `limits` and the partition 0.
pub(crate) fn run_with_limits(
    seed: u64,
    limits: &ShardLimits,
    test: impl AsyncFnOnce(&Sim, Shards, Client),
) {
    let sim = Sim::new(seed);
    sim.run(async {
        let shards = start_shards(&sim, 1, limits);
        open(&shards, id(0)).await.unwrap();
        let client = shards.client(&ClientLimits::default());
        test(&sim, shards, client).await;
    });
}

pub(crate) async fn close_shards(shards: &Shards) {
    for index in 0..shards.count() {
        let report = shards.close_all(index).await.unwrap();
        assert!(report.failed.is_empty(), "{report:?}");
    }
}

pub(crate) fn limits(requests_in_flight: usize, bytes_in_flight: usize) -> ClientLimits {
    ClientLimits { requests_in_flight, bytes_in_flight }
}

pub(crate) fn now_or_never<T>(future: impl Future<Output = T>) -> Option<T> {
    match pin!(future).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(result) => Some(result),
        Poll::Pending => None,
    }
}

#[derive(Default)]
pub(crate) struct WakeCounter(AtomicUsize);

impl Wake for WakeCounter {
    fn wake(self: Arc<Self>) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }
}

impl WakeCounter {
    pub(crate) fn count(&self) -> usize {
        self.0.load(Ordering::Relaxed)
    }
}

/// Polls `future` once, with `wakes` as its waker.
pub(crate) fn poll<F: Future>(future: Pin<&mut F>, wakes: &Arc<WakeCounter>) -> Poll<F::Output> {
    future.poll(&mut Context::from_waker(&Waker::from(Arc::clone(wakes))))
}

/// Polls `future` once and asserts that it is pending. Returns a counter of its wake-ups.
pub(crate) fn assert_pending(future: Pin<&mut impl Future>) -> Arc<WakeCounter> {
    let wakes = Arc::default();
    assert!(poll(future, &wakes).is_pending());
    wakes
}
