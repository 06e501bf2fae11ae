//! Handles: finding and creating topics, conditional appends, backups, and the names in errors.

use corelog::error::{AppendError, ChangeError, TopicError};
use corelog::{Engine, Pending, TopicConfig};

use crate::handles::{append_numbers, offsets, open_orders};
use crate::support::*;

fn names(engine: &Engine) -> Vec<String> {
    let topics = engine.topics().wait().unwrap();
    topics.iter().map(|topic| format!("{}:{}", topic.stream(), topic.name())).collect()
}

fn conflict<T>(append: Pending<T>) -> Option<u64> {
    match append.wait().err()?.downcast_ref() {
        Some(AppendError::Conflict { end }) => Some(*end),
        _ => None,
    }
}

#[test]
fn a_lookup_creates_nothing_and_follows_earlier_changes() {
    let (engine, orders) = open_orders("lookup");
    append_numbers(&orders, 2);
    for (stream, topic) in [("shop", "ordrs"), ("shp", "orders"), ("", "")] {
        assert!(engine.get_topic(stream, topic).wait().unwrap().is_none());
    }
    assert_eq!(engine.client().catalog().streams().len(), 1);
    let found = engine.get_topic("shop", "orders").wait().unwrap().unwrap();
    assert_eq!(offsets(found.read(..)), [0, 1]);

    let config = TopicConfig { partitions: 2, enforce_fsync: true, ..TopicConfig::default() };
    let _created = engine.create_topic("a/b", "c/d", config);
    let config = engine.get_topic("a/b", "c/d").wait().unwrap().unwrap().config().unwrap();
    assert!(config.partitions == 2 && config.enforce_fsync);
    assert_eq!(names(&engine), ["a/b:c/d", "shop:orders"]);
    let _deleted = orders.delete();
    assert!(engine.get_topic("shop", "orders").wait().unwrap().is_none());
    assert_eq!(names(&engine), ["a/b:c/d"]);
    orders.config().unwrap_err();
}

#[test]
fn exactly_one_creation_succeeds_and_its_handle_is_never_that_of_a_later_topic() {
    let engine = builder(&fresh_dir("strict_creation"), 1).open().unwrap();
    let create = || engine.create_topic("shop", "orders", TopicConfig::default());
    let [first, second] = [create(), create()];
    let error = second.wait().unwrap_err();
    assert!(matches!(error.downcast_ref(), Some(ChangeError::NameTaken { .. })), "{error}");
    engine.topic("shop", "orders").unwrap().delete().wait().unwrap();
    assert_eq!(create().wait().unwrap().append("new").wait().unwrap(), 0);
    assert!(matches!(first.wait().unwrap_err().downcast_ref(), Some(TopicError::Deleted { .. })));
}

#[test]
fn catalog_changes_beyond_the_limit_are_made_in_order_without_being_awaited() {
    let engine = builder(&fresh_dir("held_changes"), 1).open().unwrap();
    let [orders, other] = ["orders", "other"].map(|name| engine.topic("shop", name).unwrap());
    let blocked = block_shard(&engine, 0);
    // The deletion waits for the shard, and the other changes for the deletion.
    let _deleted = other.delete();
    let _held = Vec::from_iter((0..300).map(|_| engine.get_topic("shop", "none")));
    drop(orders.set_max_bytes(64 << 20));
    let found = engine.get_topic("shop", "orders");
    drop(blocked);
    assert_eq!(found.wait().unwrap().unwrap().config().unwrap().max_topic_size, Some(64 << 20));
}

#[test]
fn a_conditional_append_is_stored_once_and_a_conflict_does_not_fail_the_next() {
    let (engine, orders) = open_orders("append_at");
    assert_eq!(orders.append_at(0, ["a", "b"]).wait().unwrap(), 0..2);
    let [repeated, next, gap] = [0, 2, 9].map(|offset| orders.append_at(offset, ["c", "d"]));
    assert_eq!(conflict(repeated), Some(2));
    assert_eq!(next.wait().unwrap(), 2..4);
    assert_eq!(conflict(gap), Some(4));
    orders.flush().wait().unwrap();
    drop(orders.append_at(0, ["unnoticed"]));
    assert!(orders.flush().wait().unwrap_err().to_string().contains("ends at offset 4"));

    let config = default_partitions(2);
    let carts = engine.create_topic("shop", "carts", config).wait().unwrap();
    engine.client().catalog().purge_stream("shop").wait().unwrap();
    for stale in [orders, carts.partition(1).unwrap()] {
        let error = stale.append_at(0, ["stale"]).wait().unwrap_err();
        assert!(matches!(error.downcast_ref(), Some(AppendError::Replaced)), "{error}");
    }
    assert_eq!(engine.topic("shop", "orders").unwrap().append_at(0, ["e"]).wait().unwrap(), 0..1);
}

#[test]
fn every_error_names_its_stream_and_topic_once() {
    let (engine, orders) = open_orders("error_names");
    let worker = orders.consumer("worker").wait().unwrap();
    let config = default_partitions(2);
    let carts = engine.create_topic("shop", "carts", config.clone()).wait().unwrap();
    let error = carts.partition(1).unwrap().trim(1).wait().unwrap_err().to_string();
    assert!(error.starts_with("topic \"shop/carts\", partition 1: "), "{error}");
    append_numbers(&orders, 2);
    let mut overtaken = orders.read(0..);
    orders.trim(1).wait().unwrap();
    let mut errors = vec![
        overtaken.next().unwrap().err(),
        orders.trim(9).wait().err(),
        orders.append_all([""; 0]).wait().err(),
        orders.append_at(9, [""]).wait().err(),
        orders.set_max_bytes(1).wait().err(),
        orders.consumer("").wait().err(),
        orders.partition(1).err(),
        worker.commit(9).wait().err(),
        engine.topic_with("shop", "orders", config.clone()).wait().err(),
        engine.create_topic("shop", "orders", config).wait().err(),
    ];
    drop(engine);
    errors.extend([orders.get(1).wait().err(), orders.size().wait().err()]);
    errors.extend([orders.flush().wait().err(), worker.read().next().unwrap().err()]);
    for error in errors.into_iter().map(Option::unwrap) {
        assert_eq!(format!("{error:?}").matches("shop/orders").count(), 1, "{error}");
    }
}

#[test]
fn an_engine_reports_its_statistics_and_writes_a_backup() {
    let (engine, orders) = open_orders("engine_backup");
    append_numbers(&orders, 3);
    let shards = engine.stats().wait().unwrap().shards;
    assert_eq!(shards.iter().map(|shard| shard.counts.messages).sum::<u64>(), 3);
    let copy = fresh_dir("engine_backup_copy");
    assert_eq!(engine.backup(&copy).wait().unwrap().partitions, 1);
    assert!(engine.backup_progress().is_none());
    let copy = builder(&copy, 1).open().unwrap();
    assert_eq!(offsets(copy.topics().wait().unwrap()[0].read(..)), [0, 1, 2]);
}
