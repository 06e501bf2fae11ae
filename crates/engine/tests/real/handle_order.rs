//! Handles: requests take effect in call order, and no failure or missed message goes unreported.

use std::time::Duration;

use corelog::{Ack, Topic, TopicConfig};

use crate::handles::{append_numbers, offsets, open_orders, open_orders_with};
use crate::support::*;

fn append_nothing(topic: &Topic) -> corelog::Pending<std::ops::Range<u64>> {
    topic.append_all(Vec::<&str>::new())
}

#[test]
fn requests_follow_an_append_that_was_not_awaited() {
    let (_engine, orders) = open_orders("order_after_append");
    let worker = orders.consumer("worker").wait().unwrap();
    for offset in 0..40 {
        let ack = [Ack::Durable, Ack::Written, Ack::Appended][offset as usize % 3];
        let append = orders.with_ack(ack).append(vec![7; 100 << (offset % 12)]);
        match offset % 4 {
            0 => worker.commit(offset).wait().unwrap(),
            1 => orders.trim(offset + 1).wait().unwrap(),
            2 => assert_eq!(orders.offsets().wait().unwrap().end, offset + 1),
            _ => assert_eq!(offsets(orders.read(offset..)), [offset]),
        }
        assert_eq!(append.wait().unwrap(), offset);
    }
}

#[test]
fn requests_follow_a_trim_that_was_not_awaited() {
    let (_engine, orders) = open_orders("order_after_trim");
    append_numbers(&orders, 10);
    for start in 1..9 {
        let trim = orders.trim(start);
        match start % 2 {
            0 => assert_eq!(orders.offsets().wait().unwrap(), start..10),
            _ => assert_eq!(offsets(orders.read(0..)), Vec::from_iter(start..10)),
        }
        trim.wait().unwrap();
    }
}

#[test]
fn the_flush_of_a_clone_does_not_hide_a_dropped_failure_from_its_thread() {
    let (engine, orders) = open_orders("order_failure_of_clone");
    drop(append_nothing(&orders));
    std::thread::scope(|it| _ = it.spawn(|| orders.flush().wait().unwrap_err()));
    orders.flush().wait().unwrap_err();
    orders.flush().wait().unwrap();
    engine.close_blocking().unwrap();
}

#[test]
fn no_request_overtakes_a_commit_that_waits_for_an_append() {
    let (engine, orders) = open_orders("order_after_commit");
    let worker = orders.consumer("worker").wait().unwrap();
    append_numbers(&orders, 2);
    let append = orders.append("x");
    let first = worker.commit(2);
    let second = worker.commit(0);
    let position = worker.position();
    let reader = orders.read(..);
    let later = orders.append("y");
    assert_eq!(position.wait().unwrap(), 1);
    assert_eq!(offsets(reader), [0, 1, 2]);
    assert_eq!([append, later].map(|it| it.wait().unwrap()), [2, 3]);
    [first, second].into_iter().for_each(|commit| commit.wait().unwrap());

    let append = orders.append("x");
    let commit = worker.commit(4);
    let last = orders.append("y");
    engine.close_blocking().unwrap();
    commit.wait().unwrap();
    assert_eq!([append, last].map(|it| it.wait().unwrap()), [4, 5]);
}

#[test]
fn no_append_succeeds_after_the_deletion_of_its_topic_was_requested_or_reported() {
    let (engine, _) = open_orders("order_after_deletion");
    for _ in 0..20 {
        let [deleter, watcher] = [(); 2].map(|()| engine.topic("shop", "brief").unwrap());
        let deletion = deleter.delete();
        assert!(deleter.append("x").wait().unwrap_err().to_string().contains("deleted"));
        while watcher.partition_count().is_ok() {}
        assert!(watcher.append("x").wait().unwrap_err().to_string().contains("deleted"));
        deletion.wait().unwrap();
    }
}

#[test]
fn appends_after_an_invalid_one_fail_until_its_thread_has_seen_that() {
    let (engine, orders) = open_orders("order_after_invalid");
    let first = orders.append("a");
    let invalid = append_nothing(&orders);
    let later = orders.append("b");
    let other_thread = std::thread::scope(|it| it.spawn(|| orders.append("c").wait()).join());
    assert_eq!((first.wait().unwrap(), other_thread.unwrap().unwrap()), (0, 1));
    invalid.wait().unwrap_err();
    assert!(!later.wait().unwrap_err().may_be_stored());
    assert_eq!(orders.append("d").wait().unwrap(), 2);
    orders.flush().wait().unwrap();
    engine.close_blocking().unwrap();
}

#[test]
fn a_flush_or_else_the_close_reports_a_failed_append_whose_result_was_dropped() {
    let (engine, orders) = open_orders("order_dropped_failure");
    drop(append_nothing(&orders));
    assert_eq!(orders.append("a").wait().unwrap(), 0);
    let error = orders.flush().wait().unwrap_err();
    assert!(error.to_string().contains("cannot encode") && !error.is_retryable(), "{error}");
    orders.flush().wait().unwrap();

    let deleted = engine.topic("shop", "deleted").unwrap();
    drop(append_nothing(&deleted));
    deleted.delete().wait().unwrap();
    drop(append_nothing(&orders));
    let error = engine.close_blocking().unwrap_err().to_string();
    assert!(error.contains("shop/orders") && !error.contains("shop/deleted"), "{error}");
}

#[test]
fn a_reader_that_is_overtaken_reports_where_to_resume() {
    let (engine, orders) = open_orders("order_overtaken");
    let append_large = || orders.append_all(vec![vec![7; 600_000]; 2]).wait().unwrap();
    (0..5).for_each(|_| _ = append_large());
    let mut begun = orders.read(..);
    let mut waiting = orders.read(3..6);
    let whole = orders.read(..);
    let mut tail = engine.client().tail(orders.id().unwrap(), corelog::Poll::first()).into_iter();
    assert_eq!(begun.next().unwrap().unwrap().offset(), 0);
    assert_eq!(tail.next().unwrap().unwrap().offset(), 0);
    orders.trim(8).wait().unwrap();

    let of_tail = tail.take(3).find_map(Result::err).map(corelog::Error::from);
    for error in [begun.find_map(Result::err), waiting.find_map(Result::err), of_tail] {
        let error = error.expect("it has missed messages").to_string();
        assert!(error.contains("resume at offset 8"), "{error}");
    }
    assert_eq!(offsets(whole), [8, 9]);
    assert_eq!(offsets(orders.read(3..)), [8, 9]);
    assert_eq!(offsets(orders.read_last(5)), [8, 9]);

    let mut reader = orders.read(9..);
    orders.trim(10).wait().unwrap();
    assert!(reader.next().unwrap().unwrap_err().to_string().contains("resume at offset 10"));
}

#[test]
fn topic_with_raises_a_limit_and_refuses_any_other_difference() {
    let engine = builder(&fresh_dir("order_topic_with"), 1).open().unwrap();
    let catalog = engine.client().catalog();
    let hours = |n: u64| Some(Duration::from_hours(n));
    let config = |mib: u64, age| TopicConfig {
        max_topic_size: Some(mib << 20),
        message_expiry: hours(age),
        partitions: 2,
        ..TopicConfig::default()
    };
    let open = |config| engine.topic_with("shop", "carts", config).wait().map(drop);
    let stored = || {
        let stored = catalog.topic("shop", "carts").unwrap().options;
        (stored.config().max_topic_size, stored.config().message_expiry)
    };
    open(TopicConfig { enforce_fsync: true, ..config(8, 1) }).unwrap();
    open(config(64, 2)).unwrap();
    assert_eq!(stored(), (Some(64 << 20), hours(2)));
    for (config, remedy) in [
        (config(8, 3), "set_max_bytes"),
        (config(128, 1), "set_max_age"),
        (TopicConfig { partitions: 3, ..config(128, 3) }, "partitions"),
    ] {
        let error = open(config).unwrap_err().to_string();
        assert!(error.contains(remedy), "{error}");
    }
    open(TopicConfig::default()).unwrap();
    assert_eq!(stored(), (Some(64 << 20), hours(2)));

    engine.topic("shop", "unlimited").unwrap();
    let limited = TopicConfig { partitions: 1, ..config(8, 1) };
    engine.topic_with("shop", "unlimited", limited).wait().unwrap_err();
}

#[test]
fn a_reader_passes_a_loss_once_it_is_accepted() {
    let dir = fresh_dir("order_accepted_loss");
    let open = || open_orders_with(builder(&dir, 1));
    let (engine, orders) = open();
    ["first", "second", "third"].iter().for_each(|it| _ = orders.append(*it).wait().unwrap());
    engine.close_blocking().unwrap();
    let log = segment_path(&dir, orders.id().unwrap(), 0);
    let mut bytes = std::fs::read(&log).unwrap();
    let at = bytes.windows(6).position(|it| it == b"second").unwrap();
    bytes[at] ^= 1;
    std::fs::write(log, bytes).unwrap();

    let (engine, orders) = open();
    assert!(orders.read(..).any(|it| it.is_err()));
    let id = corelog::internal::LossId::Messages(orders.id().unwrap(), 1..2);
    corelog::repair::accept_loss(&engine.client(), &id).unwrap();
    assert_eq!(offsets(orders.read(..)), [0, 2]);
}
