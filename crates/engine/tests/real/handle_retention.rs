//! Size and age limits that are set through handles.

use std::time::Duration;

use corelog::internal::TopicUpdate;
use corelog::{Ack, Engine, Topic, TopicConfig};
use corelog_testkit::wait::until;

use crate::handles::{append_numbers, open_orders, open_orders_with};
use crate::support::*;

const MIB: u64 = 1 << 20;

fn append_mib(topic: &Topic, mib: u64) {
    let topic = topic.with_ack(Ack::Written);
    (0..4 * mib).for_each(|_| _ = topic.append(vec![7; 1 << 18]).wait().unwrap());
}

fn segment_bytes(engine: &Engine, topic: &str) -> u64 {
    engine.client().catalog().topic("shop", topic).unwrap().options.config().segment_bytes
}

#[track_caller]
fn wait_for_size_near(topic: &Topic, limit: u64) {
    let is_near = |bytes: &u64| (limit * 3 / 4..=limit * 5 / 4).contains(bytes);
    until("the size is near its limit", || topic.size().wait().unwrap(), is_near);
}

#[test]
fn a_size_limit_resizes_the_segments_of_an_open_topic_and_survives_a_restart() {
    let dir = fresh_dir("handle_size_limit");
    let (engine, orders) = open_orders_with(builder(&dir, 1));
    append_mib(&orders, 3);
    orders.set_max_bytes(10 * MIB).wait().unwrap();
    append_mib(&orders, 20);
    wait_for_size_near(&orders, 10 * MIB);
    drop(engine);

    let (engine, orders) = open_orders_with(builder(&dir, 1));
    append_mib(&orders, 10);
    wait_for_size_near(&orders, 10 * MIB);
    for (limit, bytes) in [(Some(MIB), MIB), (Some(800 * MIB), 100 * MIB), (None, 1024 * MIB)] {
        orders.set_max_bytes(limit).wait().unwrap();
        assert_eq!(segment_bytes(&engine, "orders"), bytes);
    }
    orders.set_max_bytes(MIB - 1).wait().unwrap_err();
}

#[test]
fn a_size_limit_selects_the_segment_size_unless_that_is_given() {
    let (engine, _) = open_orders("handle_segment_size");
    let catalog = engine.client().catalog();
    let limited = |mib| TopicConfig { max_topic_size: Some(mib * MIB), ..TopicConfig::default() };
    for (name, config, mib) in [
        ("small", limited(16), 2),
        ("large", limited(2048), 256),
        ("shared", TopicConfig { partitions: 4, ..limited(64) }, 2),
        ("given", TopicConfig { segment_bytes: 8 * MIB, ..limited(16) }, 8),
    ] {
        for _ in 0..2 {
            engine.topic_with("shop", name, config.clone()).wait().unwrap();
        }
        assert_eq!(segment_bytes(&engine, name), mib * MIB, "{name}");
    }
    engine.topic("shop", "given").unwrap().set_max_bytes(4 * MIB).wait().unwrap_err();

    // The catalog changes the segment size only for a limit that is below it.
    for (name, limit, mib) in [("below", 16, 2), ("above", 2048, 1024)] {
        for _ in 0..2 {
            catalog.ensure_topic("shop", name, limited(limit)).wait().unwrap();
        }
        assert_eq!(segment_bytes(&engine, name), mib * MIB, "{name}");
    }
    let update = TopicUpdate::new().max_topic_size(32 * MIB);
    catalog.alter_topic("shop", "above", update).wait().unwrap();
    assert_eq!(segment_bytes(&engine, "above"), 4 * MIB);
    catalog.alter_topic("shop", "above", TopicUpdate::new().max_topic_size(None)).wait().unwrap();
    assert_eq!(segment_bytes(&engine, "above"), 1024 * MIB);
}

#[test]
fn an_idle_consumer_holds_retention_until_it_is_deleted() {
    let (engine, orders) = open_orders_with(builder(&fresh_dir("handle_age_limit"), 1));
    append_numbers(&orders, 10);
    let idle = orders.consumer("idle").wait().unwrap();
    idle.commit(0).wait().unwrap();
    orders.set_max_age(Duration::from_nanos(1_000_001)).wait().unwrap();
    let hold = || engine.client().stats().wait().unwrap().shards[0].partitions[0].1.retention_hold;
    until("the consumer holds retention", hold, Option::is_some);
    assert_eq!(orders.offsets().wait().unwrap(), 0..10);
    idle.delete().wait().unwrap();
    until("the messages expire", || orders.offsets().wait().unwrap(), |all| *all == (10..10));
}
