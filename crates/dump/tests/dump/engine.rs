//! Test helpers that fill a data directory through a real engine.

use std::path::Path;

use corelog::consumers::ConsumerKey;
use corelog::{Ack, Engine, Message, PartitionId, TopicConfig};

use crate::support::ScratchDir;

pub(crate) const JOURNAL_BYTES: usize = 256 << 10;

pub(crate) fn open_engine(dir: &Path) -> Engine {
    Engine::builder(dir).shards(1).open().unwrap()
}

/// Opens an engine that journals every small write, or none.
pub(crate) fn open_with_journal(dir: &Path, has_journal: bool) -> Engine {
    let builder = Engine::builder(dir).shards(1).journal_bytes(JOURNAL_BYTES);
    builder.journal_above(0).journal(has_journal).open().unwrap()
}

/// Creates the topic `s/t`, with segments of 1 MiB. With a journal, a partition has no directory
/// until it is used.
pub(crate) fn with_topic(engine: Engine, partitions: u32) -> Engine {
    let config = TopicConfig { partitions, segment_bytes: 1 << 20, ..TopicConfig::default() };
    engine.client().catalog().ensure_topic("s", "t", config).wait().unwrap();
    engine
}

/// Appends a batch of one message to a partition of the first topic.
pub(crate) fn append(engine: &Engine, partition: u32, payload: &[u8], ack: Ack) {
    let id = PartitionId::new(0, 0, partition);
    engine.client().append_messages(id, [Message::new(payload)], ack).wait().unwrap();
}

/// Appends a batch of one message durably.
pub(crate) fn append_to(engine: &Engine, id: PartitionId, payload: &[u8]) {
    engine.client().append_messages(id, [Message::new(payload)], Ack::Durable).wait().unwrap();
}

/// Stores an offset of group 0 in the first partition.
pub(crate) fn store_group_offset(engine: &Engine, offset: u64) {
    let id = PartitionId::new(0, 0, 0);
    engine.client().store_offset(id, ConsumerKey::group(0), offset, Ack::Durable).wait().unwrap();
}

/// Opens an engine with one message in each partition. The payload is the stream, topic and
/// partition id.
pub(crate) fn populated_engine(has_journal: bool) -> (ScratchDir, Engine) {
    let scratch = ScratchDir::new();
    let engine = open_with_journal(&scratch, has_journal);
    let catalog = engine.client().catalog();
    for (stream, topics) in [("shop", ["orders", "0"]), ("lab", ["runs", "orders"])] {
        catalog.create_stream(stream).wait().unwrap();
        for topic in topics {
            let config = TopicConfig { partitions: 2, ..TopicConfig::default() };
            let (s, t) = catalog.create_topic(stream, topic, config).wait().unwrap();
            for p in 0..2 {
                append_to(&engine, PartitionId::new(s, t, p), format!("{s}{t}{p}").as_bytes());
            }
        }
    }
    (scratch, engine)
}

/// The directory of a [`populated_engine`] that was closed.
pub(crate) fn populated_dir(has_journal: bool) -> ScratchDir {
    let (scratch, engine) = populated_engine(has_journal);
    engine.close_blocking().unwrap();
    scratch
}
