//! Handles wait at a limit and keep their order, and idle readers and lookups take no capacity.

use std::pin::Pin;
use std::task::{Context, Waker};
use std::time::Duration;

use corelog::internal::Stream;
use corelog::{Ack, Engine, Limits, Message, Poll, TopicConfig};
use corelog_testkit::wait::until;
use futures_lite::future::block_on;

use crate::handles::{append_numbers, offsets, open_orders, open_orders_with};
use crate::support::*;

fn tiny_limits() -> Limits {
    Limits { client_requests_in_flight: 4, mailbox_requests: 3, ..small_limits() }
}

fn open_with_tiny_limits(name: &str) -> (Engine, corelog::Topic) {
    open_orders_with(builder(&fresh_dir(name), 1).limits(tiny_limits()))
}

#[test]
fn requests_beyond_a_limit_wait_in_call_order_whichever_is_awaited_first() {
    let (engine, orders) = open_with_tiny_limits("handle_order");
    let orders = orders.with_ack(Ack::Appended);
    let blocked = block_shard(&engine, 0);
    let mut appends = Vec::from_iter((0..200).map(|_| orders.append("early")));
    let trim = orders.trim(150);
    let bounds = orders.offsets();
    drop(blocked);
    appends.extend((0..2000).map(|_| orders.append("late")));
    for (offset, append) in appends.into_iter().enumerate().rev() {
        assert_eq!(append.wait().unwrap(), offset as u64);
    }
    trim.wait().unwrap();
    assert_eq!(bounds.wait().unwrap().end, 200);
    assert_eq!(offsets(orders.read(..)), Vec::from_iter(150..2200));
}

#[test]
fn a_reader_that_is_created_at_a_limit_starts_where_the_log_ended_then() {
    let (engine, orders) = open_with_tiny_limits("handle_reader_start");
    let blocked = block_shard(&engine, 0);
    let readers = Vec::from_iter((0..20).map(|_| orders.read_last(0).follow_for(Duration::ZERO)));
    let appended = orders.append("next");
    drop(blocked);
    appended.wait().unwrap();
    readers.into_iter().for_each(|reader| assert_eq!(offsets(reader), [0]));
}

#[test]
fn requests_beyond_a_limit_complete_although_their_results_and_the_engine_are_dropped() {
    let dir = fresh_dir("handle_dropped");
    let limits = tiny_limits();
    let engine = builder(&dir, 1).limits(limits).open().unwrap();
    let orders = engine.topic("shop", "orders").unwrap().with_ack(Ack::Appended);
    let blocked = block_shard(&engine, 0);
    (0..1000).for_each(|_| drop(orders.append("dropped")));
    drop(orders.trim(10));
    let closed = engine.close();
    drop(blocked);
    block_on(closed).unwrap();
    assert!(orders.append("late").wait().unwrap_err().to_string().contains("closed"));
    let engine = builder(&dir, 1).open().unwrap();
    assert_eq!(engine.topic("shop", "orders").unwrap().offsets().wait().unwrap(), 10..1000);
}

#[test]
fn a_reader_with_a_timeout_returns_even_if_its_long_polls_are_refused() {
    let limits = Limits { polls_in_flight: 1, ..small_limits() };
    let (engine, orders) =
        open_orders_with(builder(&fresh_dir("handle_busy_follow"), 1).limits(limits));
    let _waiting =
        engine.client().poll(orders.id().unwrap(), Poll::first().max_wait(Duration::MAX));
    assert!(orders.read(..).follow_for(Duration::from_millis(5)).next().is_none());
}

#[test]
fn a_reader_of_several_partitions_times_out_even_if_all_of_its_polls_are_refused() {
    let engine = builder(&fresh_dir("handle_busy_partitions"), 1).open().unwrap();
    let carts = crate::handles::create_carts(&engine, 12);
    let partitions = Vec::from_iter((0..12).map(|number| carts.partition(number).unwrap()));
    let mut reader = carts.read(..).follow_for(Duration::from_millis(5));
    // The reader's own requests for the offsets complete before these.
    partitions.iter().for_each(|partition| assert_eq!(partition.offsets().wait().unwrap(), 0..0));
    let _blocked = block_shard(&engine, 0);
    let id = partitions[0].id().unwrap();
    let polls = std::iter::repeat_with(|| engine.client().poll(id, Poll::first()));
    let _accepted = Vec::from_iter(polls.take_while(|poll| poll.refusal().is_none()));
    assert!(reader.next().is_none());
}

#[test]
fn ten_thousand_idle_tails_leave_the_limits_of_their_client_unused() {
    let engine = builder(&fresh_dir("idle_tails"), 1).open().unwrap();
    let [idle, busy] = ["idle", "busy"].map(|name| engine.topic("shop", name).unwrap());
    let client = engine.client();
    let busy = busy.id().unwrap();
    let waiting = || client.totals().wait().unwrap().shards[0].polls_in_flight;
    let mut tails = Vec::new();
    while tails.len() < 10_000 {
        for _ in 0..2000 {
            let mut tail = client.tail(idle.id().unwrap(), Poll::first());
            let first = Pin::new(&mut tail).poll_next(&mut Context::from_waker(Waker::noop()));
            assert!(first.is_pending());
            tails.push(tail);
        }
        assert_eq!(waiting(), tails.len());
    }
    assert_eq!(client.in_flight(), (0, 0));
    client.append_messages(busy, [Message::new(b"through")], Ack::Written).wait().unwrap();
    assert_eq!(polled(&client, busy, Poll::first()).messages(), 1);
    idle.append("wake").wait().unwrap();
    assert!(tails.iter_mut().all(|tail| block_on(tail.next()).unwrap().is_ok()));
    until("no poll is left", waiting, |polls| *polls == 0);
}

#[test]
fn a_long_poll_from_the_end_delivers_the_next_append() {
    let (engine, orders) = open_orders_with(builder(&fresh_dir("long_poll_last"), 1));
    let client = engine.client();
    append_numbers(&orders, 3);
    let poll = || client.poll(orders.id().unwrap(), Poll::last(0).max_wait(Duration::from_secs(3)));
    // The shard receives both requests at once.
    let blocked = block_shard(&engine, 0);
    let polled = poll();
    let appended = orders.append("at once");
    drop(blocked);
    assert_eq!(polled.wait().unwrap().first_offset(), Some(appended.wait().unwrap()));
}

#[test]
fn an_existing_topic_is_looked_up_while_the_catalog_is_full_of_other_changes() {
    let engine = builder(&fresh_dir("ensure_lookup"), 1).open().unwrap();
    let [orders, other] = ["orders", "other"].map(|name| engine.topic("shop", name).unwrap());
    let catalog = engine.client().catalog();
    let blocked = block_shard(&engine, 0);
    // The deletion waits for the shard, and the other changes for the deletion.
    let deleted = other.delete();
    let queued = Vec::from_iter((0..300).map(|_| catalog.rename_stream("none", "none")));
    for _ in 0..2000 {
        let found = catalog.ensure_topic("shop", "orders", TopicConfig::default()).wait();
        assert_eq!(found.unwrap(), [orders.id().unwrap()]);
    }
    drop((blocked, queued));
    deleted.wait().unwrap();
}

#[test]
fn simultaneous_first_uses_of_a_topic_all_succeed() {
    let (engine, _) = open_orders("handle_first_use");
    let pending = (0..600).map(|_| engine.topic_with("shop", "new", TopicConfig::default()));
    for (offset, topic) in (0..).zip(Vec::from_iter(pending)) {
        let topic = topic.wait().unwrap().with_ack(Ack::Appended);
        assert_eq!(topic.append("x").wait().unwrap(), offset);
    }
}
