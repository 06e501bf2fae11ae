//! A partition releases the memory that it needed for a burst of appends. The test measures the
//! memory of the whole process, so it has its own binary.

#[path = "real/chosen.rs"]
mod chosen;
mod process;

use std::ops::Range;

use bytes::Bytes;
use corelog::{Ack, BatchBuilder, Engine, Limits, Message, PartitionId, TopicConfig};

#[test]
fn partitions_release_their_memory_after_a_burst() {
    let parent = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("the target is writable");
    let dir = parent.path().join("bursts");
    let limits = Limits { active_files: 4, cache_bytes: 4 << 20, ..Limits::default() };
    let builder = Engine::builder(&dir).runtime(chosen::runtime_under_test()).shards(1);
    let engine = builder.limits(limits).open().expect("it is new");
    let client = engine.client();
    let config = TopicConfig { partitions: 500, ..Default::default() };
    client.catalog().create_stream("only").wait().expect("it is new");
    client.catalog().create_topic(0, "only", config).wait().expect("it is new");
    let mut batch = BatchBuilder::new();
    batch.push(Message::new(b"x")).expect("it is small");
    let batch = Bytes::from(batch.finish().expect("there is a message"));
    let bursts = |partitions: Range<u32>| {
        for id in partitions.map(|partition| PartitionId::new(0, 0, partition)) {
            let append = |_| client.append(id, batch.clone(), Ack::Written);
            for call in (0..900).map(append).collect::<Vec<_>>() {
                call.wait().expect("it fits");
            }
        }
        process::resident_bytes() >> 10
    };
    let warm = bursts(0..100);
    let grown = bursts(100..500).saturating_sub(warm);
    engine.close_blocking().expect("nothing failed");
    // The limit of 8 MiB is low enough to detect a leak: merely failing to free the per-batch
    // bookkeeping of these bursts would add 14 MiB.
    assert!(grown < 8 << 10, "{grown} KiB more after bursts to 400 partitions");
}
