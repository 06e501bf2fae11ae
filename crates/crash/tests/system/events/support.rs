//! An engine with one shard and one topic, and batches for it.

use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use corelog::{BatchBuilder, Client, Engine, EngineBuilder, Message, PartitionId, TopicConfig};
use corelog_crash::checker::small_engine_builder;

use super::subscriber;

/// The partition that all tests use.
pub(crate) const PARTITION: PartitionId = PartitionId::new(0, 0, 0);

/// Returns a builder for one shard. I/O only counts as slow after a minute, because other tests
/// load the machine.
pub(crate) fn builder(data: &Path) -> EngineBuilder {
    subscriber::install();
    small_engine_builder(data, 1).slow_io(Duration::from_secs(60))
}

/// Opens the engine and creates one topic with the smallest segment size.
pub(crate) fn open_with_topic(builder: EngineBuilder) -> (Engine, Client) {
    let engine = builder.open().expect("a healthy disk");
    let client = engine.client();
    client.catalog().create_stream("only").wait().expect("it is the first");
    let config = TopicConfig { segment_bytes: 1 << 20, ..TopicConfig::default() };
    client.catalog().create_topic(0, "topic", config).wait().expect("it is the first");
    (engine, client)
}

/// Returns a batch with one message of `len` bytes.
pub(crate) fn batch(len: usize) -> Bytes {
    BatchBuilder::build([Message::new(&vec![7; len]).id(1)]).expect("it fits").into()
}

/// Returns the path of a segment's log file in [`PARTITION`].
pub(crate) fn segment_path(data: &Path, segment: u64) -> PathBuf {
    partition_dir(data).join(format!("{segment:020}.log"))
}

/// Returns the directory of [`PARTITION`].
pub(crate) fn partition_dir(data: &Path) -> PathBuf {
    data.join("streams/0/topics/0/partitions/0")
}
