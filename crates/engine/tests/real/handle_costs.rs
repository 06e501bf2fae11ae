//! What the requests of handles cost, in bytes and counts.

use std::cell::Cell;
use std::path::Path;
use std::time::Duration;

use corelog::internal::Counts;
use corelog::{Ack, Engine, Limits, Poll, Topic};
use corelog_testkit::wait::until;
use futures_lite::future::{block_on, poll_once};

use crate::handles::{create_carts, open_orders, open_orders_with};
use crate::support::*;

fn counts(engine: &Engine) -> Counts {
    engine.stats().wait().unwrap().shards[0].counts
}

/// Opens a log that is not cached, of `batches` batches with `messages` messages of `len` bytes each.
fn open_log(dir: &Path, batches: usize, messages: usize, len: usize) -> (Engine, Topic) {
    let open = || {
        let engine = builder(dir, 1).open().unwrap();
        let orders = engine.topic("shop", "orders").unwrap().with_ack(Ack::Appended);
        (engine, orders)
    };
    let (engine, orders) = open();
    let payload = vec![7; len];
    (0..batches).for_each(|_| drop(orders.append_all(vec![&payload; messages])));
    engine.close_blocking().unwrap();
    open()
}

#[test]
fn one_message_costs_one_read_of_at_most_32_kib_and_a_scan_needs_few_polls() {
    let (engine, orders) = open_log(&fresh_dir("point_reads"), 3000, 10, 200);
    for offset in (0..100).map(|number| number * 7919 % 30_000) {
        let before = counts(&engine);
        let record = match offset % 3 {
            0 => orders.get(offset).wait().transpose(),
            1 => orders.read(offset..).next(),
            _ => orders.read(..=offset).rev().next(),
        };
        assert_eq!(record.unwrap().unwrap().offset(), offset);
        let after = counts(&engine);
        let bytes = after.disk_read_bytes - before.disk_read_bytes;
        assert!(
            bytes <= 32 << 10 && after.disk_reads <= before.disk_reads + 1,
            "{offset}: {bytes}"
        );
    }
    // The log has 8 MiB, which fetches that do not grow would read in 500 polls.
    for reader in [orders.read(..), orders.read(..).rev()] {
        let before = counts(&engine).polls;
        assert_eq!(reader.count(), 30_000);
        let polls = counts(&engine).polls - before;
        assert!(polls <= 32, "{polls}");
    }
}

#[test]
fn a_scan_fetches_ahead_by_one_poll() {
    let (engine, orders) = open_log(&fresh_dir("fetch_ahead"), 8, 100, 10_000);
    let mut reader = orders.read(..).into_stream();
    for offset in 0..=400 {
        assert_eq!(block_on(reader.next()).unwrap().unwrap().offset(), offset);
    }
    until("the sixth batch is fetched", || counts(&engine).polled_messages, |count| *count >= 600);
    let _blocked = block_shard(&engine, 0);
    let fetched = std::iter::from_fn(|| block_on(poll_once(reader.next())));
    assert!(fetched.map(|record| record.unwrap().unwrap().offset()).eq(401..600));
}

#[test]
fn what_was_fetched_ahead_is_discarded_by_a_reversal_and_by_a_truncation() {
    let (engine, orders) = open_log(&fresh_dir("fetch_ahead_discarded"), 8, 100, 10_000);
    let [reversed, truncated] = [1, 2].map(|readers| {
        let mut reader = orders.read(..);
        assert_eq!(reader.by_ref().take(401).count(), 401);
        until("it fetches ahead", || counts(&engine).polled_messages, |it| *it >= readers * 600);
        reader
    });
    assert!(reversed.rev().map(|record| record.unwrap().offset()).eq((401..800).rev()));
    orders.truncate(550).wait().unwrap();
    assert!(truncated.map(|record| record.unwrap().offset()).eq(401..550));
}

#[test]
fn a_thousand_lagging_readers_share_one_budget() {
    let (engine, orders) = open_log(&fresh_dir("lagging_readers"), 3, 20, 50_000);
    // Alone, each would have fetched a whole batch by then.
    let mut readers = Vec::from_iter((0..1000).map(|_| orders.read(9..)));
    readers.iter_mut().for_each(|reader| assert_eq!(reader.take(12).count(), 12));
    let unread_bytes = (counts(&engine).polled_messages - 12_000) * 50_000;
    assert!(unread_bytes <= 48 << 20, "{unread_bytes}");

    drop(readers);
    let before = counts(&engine).polls;
    assert_eq!(orders.read(..).count(), 60);
    assert!(counts(&engine).polls - before <= 6, "dropped readers have returned their shares");
}

#[test]
fn a_reader_of_many_partitions_reads_each_large_batch_from_the_device_once() {
    let dir = fresh_dir("many_lagging_partitions");
    let open = || builder(&dir, 1).limits(Limits::default()).open().unwrap();
    let engine = open();
    let carts = create_carts(&engine, 96).with_ack(Ack::Appended);
    for number in 0..96 {
        drop(carts.partition(number).unwrap().append_all(vec![&[7; 10_000]; 100]));
    }
    engine.close_blocking().unwrap();

    let engine = open();
    let carts = create_carts(&engine, 96).with_ack(Ack::Appended);
    for reader in [carts.read(..), carts.read(..).follow(), carts.read(..).rev()] {
        let before = counts(&engine).disk_read_bytes;
        assert_eq!(reader.map(Result::unwrap).take(9600).count(), 9600);
        let bytes = counts(&engine).disk_read_bytes - before;
        assert!(bytes <= 96 * 1_250_000, "{bytes}");
    }
}

#[test]
fn neither_lagging_nor_idle_partitions_keep_a_follower_from_the_others() {
    let engine = builder(&fresh_dir("turns_of_partitions"), 1).open().unwrap();
    let carts = create_carts(&engine, 21).with_ack(Ack::Appended);
    let partition = |number| carts.partition(number).unwrap();
    for number in 0..10 {
        (0..32).for_each(|_| drop(partition(number).append(vec![7; 64 << 10])));
    }
    partition(20).append("last").wait().unwrap();
    // These take so much of the budget that the follower fetches one message at a time.
    let mut others = Vec::from_iter((0..600).map(|_| partition(20).read(..)));
    others.iter_mut().for_each(|reader| assert!(reader.next().is_some()));

    for changes_timeout in [false, true] {
        let mut follower = carts.read(..);
        let mut partitions = Vec::new();
        for number in 0..321 {
            let extra = if changes_timeout { number } else { 0 };
            follower = follower.follow_for(Duration::from_secs(60 + extra));
            partitions.push(follower.next().unwrap().unwrap().partition());
        }
        let position = partitions.iter().position(|number| *number == 20).unwrap();
        assert!(position <= 200, "{position}, {changes_timeout}");
    }
}

#[test]
fn a_follower_beyond_the_limit_of_long_polls_gets_its_message() {
    let limits = Limits { polls_in_flight: 1, ..small_limits() };
    let engine = builder(&fresh_dir("follower_beyond_limit"), 1).limits(limits).open().unwrap();
    let [idle, orders] = ["idle", "orders"].map(|name| engine.topic("shop", name).unwrap());
    let _waiting = engine.client().poll(idle.id().unwrap(), Poll::first().max_wait(Duration::MAX));
    let mut follower = orders.read(..).follow().into_stream();
    assert!(block_on(poll_once(follower.next())).is_none());
    orders.append("late").wait().unwrap();
    until("it arrives", || block_on(poll_once(follower.next())), Option::is_some);
}

#[test]
fn a_record_stays_readable_after_a_close() {
    let (engine, orders) = open_log(&fresh_dir("close_with_record"), 1, 10, 10_000);
    let record = orders.get(3).wait().unwrap().unwrap();
    assert_eq!(engine.stats().wait().unwrap().memory[0].leases, 1);
    engine.close_blocking().unwrap();
    assert_eq!(record.payload(), [7; 10_000]);
}

#[test]
fn an_oversized_append_stops_its_iterator_at_the_limit() {
    let (_engine, orders) = open_orders("oversized_append");
    let taken = Cell::new(0);
    let payload = vec![7; 1 << 20];
    let messages = std::iter::repeat_n(&payload, 100_000_000);
    orders.append_all(messages.inspect(|_| taken.update(|count| count + 1))).wait().unwrap_err();
    assert_eq!(taken.get(), 64);
    assert_eq!(orders.offsets().wait().unwrap(), 0..0);
}

#[test]
fn held_requests_beyond_a_limit_are_sent_without_being_awaited() {
    let (engine, orders) = open_orders_with(builder(&fresh_dir("held_requests"), 1));
    orders.append("one").wait().unwrap();
    let size = orders.size().wait().unwrap();
    let blocked = block_shard(&engine, 0);
    let held = Vec::from_iter((0..5000).map(|_| (orders.size(), orders.get(0))));
    let last = orders.size();
    drop(blocked);
    last.wait().unwrap();
    // A request that was sent only now would fail.
    engine.close_blocking().unwrap();
    for (held_size, record) in held {
        assert_eq!(held_size.wait().unwrap(), size);
        assert_eq!(record.wait().unwrap().unwrap().payload(), b"one");
    }
}
