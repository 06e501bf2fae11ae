//! Shared test helpers: batches, partition locations, and shards on the simulated platform.

use std::path::PathBuf;

use bytes::Bytes;
use corelog_format::{BatchBuilder, Message};
use corelog_io::sim::{Sim, SimPlatform};
use corelog_io::{Platform, Spawn};
use corelog_shard::{
    ClientLimits, CopyOut, PartitionId, Records, Shard, ShardEndpoint, ShardLimits, Shards,
};
use corelog_storage::{From, Location, LogConfig, PollQuery, SharedLimits};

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

/// A query for as many messages from `offset` onwards as one poll can return.
pub(crate) fn query_from(offset: u64) -> PollQuery {
    PollQuery::new(From::Offset(offset), u32::MAX, usize::MAX)
}

/// The id of partition `partition` in the topic that most tests use.
pub(crate) fn id(partition: u32) -> PartitionId {
    PartitionId::new(1, 2, partition)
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
        shards.open(id(partition), location_of(id(partition)), config()).await.unwrap();
    }
    shards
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
