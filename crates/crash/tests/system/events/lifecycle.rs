//! Events of a healthy engine as it opens, fills, trims and closes, and the event for a task that
//! panics.

use std::fs;

use corelog::internal::RunError;
use corelog::{Ack, TopicConfig};
use corelog_crash::runtime;
use corelog_testkit::wait::until;

use super::subscriber::{LoggedEvent, await_event, events_named};
use super::support::{PARTITION, batch, builder, open_with_topic, segment_path};
use crate::mounted_disk::temp_dir;

#[test]
fn a_healthy_engine_logs_its_lifecycle_events() {
    let dir = temp_dir();
    let data = dir.path().join("data");
    let (engine, client) = open_with_topic(builder(&data));
    let opened = await_event(&data, "engine_opened");
    opened
        .assert_field("shards", "1")
        .assert_field("partitions", "0")
        .assert_field("not_clean", "0");
    opened.assert_field("direct_io", "true").assert_field("suppressed", "0");
    assert!(
        opened.field_equals("runtime", runtime::chosen().name()) && opened.has_plausible_duration(),
        "{opened:?}"
    );
    let created = await_event(&data, "partition_created");
    for field in ["shard", "stream", "topic", "partition"] {
        created.assert_field(field, "0");
    }

    for _ in 0..3 {
        client.append(PARTITION, batch(600_000), Ack::Durable).wait().expect("it fits");
    }
    let sealed = await_event(&data, "segment_sealed");
    sealed.assert_field("segment", "0").assert_field("next", "2");
    let sealed_bytes = fs::metadata(segment_path(&data, 0)).expect("it is there").len();
    assert!(
        sealed_bytes > 1_200_000 && sealed.numeric_field("bytes") == sealed_bytes,
        "{sealed:?}"
    );
    client.delete_segments(PARTITION, 1).wait().expect("there is one");
    let dropped = await_event(&data, "segments_dropped");
    dropped.assert_field("segments", "1").assert_field("start", "2");

    assert!(events_named(&data, "engine_closed").is_empty());
    engine.close_blocking().expect("nothing is wrong");
    let closed = events_named(&data, "engine_closed");
    assert!(closed.len() == 1 && closed[0].has_plausible_duration(), "{closed:?}");

    let engine = builder(&data).open().expect("it was closed");
    let opened = await_event(&data, "partition_opened");
    opened.assert_field("row", "whole");
    // Startup reads the active segment, which holds one batch.
    assert!((600_000..2_000_000).contains(&opened.numeric_field("bytes_read")), "{opened:?}");
    assert!(events_named(&data, "partition_recovered").is_empty());
    assert_eq!(events_named(&data, "engine_opened")[1].numeric_field("partitions"), 1);
    engine.close_blocking().expect("nothing is wrong");
}

/// The ids all differ, so swapped fields would be noticed.
#[test]
fn partition_events_carry_the_stream_topic_and_partition_ids() {
    let dir = temp_dir();
    let data = dir.path().join("data");
    let (engine, client) = open_with_topic(builder(&data));
    let catalog = client.catalog();
    catalog.create_stream("second").wait().expect("it is new");
    for (name, partitions) in [("a", 1), ("b", 1), ("c", 4)] {
        let config = TopicConfig { partitions, ..TopicConfig::default() };
        catalog.create_topic(1, name, config).wait().expect("it is new");
    }
    let created = events_named(&data, "partition_created");
    let numbers = |event: &LoggedEvent| {
        ["stream", "topic", "partition"].map(|field| event.numeric_field(field))
    };
    let last = created.iter().find(|event| numbers(event) == [1, 2, 3]);
    assert!(last.expect("it was created").field_equals("shard", "0"), "{created:?}");
    assert_eq!(created.len(), 7, "{created:?}");
    engine.close_blocking().expect("nothing is wrong");
}

#[test]
fn a_task_panic_on_a_shard_is_logged_once() {
    let dir = temp_dir();
    let data = dir.path().join("data");
    let (engine, client) = open_with_topic(builder(&data).shards(2));
    let ended = engine.run_on_shard(1, |shard| async move {
        shard.spawn(async { panic!("a guest") });
        shard.yield_now().await;
    });
    let runtime = tokio::runtime::Builder::new_current_thread().build().expect("it is small");
    let ended: Result<(), RunError> = runtime.block_on(ended);
    ended.expect("the panic is the other task's");
    let panicked = await_event(&data, "task_panicked");
    panicked.assert_field("shard", "1").assert_contains("panic", "a guest");
    until(
        "one panic",
        || client.totals().wait().expect("the engine runs").panics,
        |panics| *panics == 1,
    );
    assert_eq!(events_named(&data, "task_panicked").len(), 1);
    engine.close_blocking().expect("the shard lives");
}
