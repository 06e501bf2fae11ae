//! Appends that wait for capacity, and joinable tasks.

use std::rc::Rc;
use std::thread;

use corelog::error::AppendError;
use corelog::internal::RunError;
use corelog::{Ack, Engine, Limits};
use futures_lite::future::{block_on, poll_once, zip};

use crate::support::*;

fn open_engine(name: &str, limits: Limits) -> Engine {
    open_and_create_topic(builder(&fresh_dir(name), 2).limits(limits), small_partitions(4)).0
}

#[test]
fn sends_keep_their_order_whichever_in_flight_limit_is_reached() {
    for (name, limits) in [
        ("send_mailbox", Limits { mailbox_requests: 1, ..small_limits() }),
        ("send_shard", Limits { appends_in_flight: 1, ..small_limits() }),
        ("send_client", Limits { client_requests_in_flight: 1, ..small_limits() }),
    ] {
        let engine = open_engine(name, limits);
        let clients = [engine.client(), engine.client()];
        thread::scope(|scope| {
            for partition in 0..4 {
                let mut producer =
                    clients[partition as usize / 3].producer(nth_partition(partition));
                scope.spawn(move || {
                    let send =
                        |_| producer.send(tagged_batch(0, 1, 9), Ack::Written).wait().unwrap();
                    for (offset, call) in (0..).zip([(); 100].map(send)) {
                        assert_eq!(call.wait().unwrap().base_offset, offset);
                    }
                });
            }
        });
    }
}

#[test]
fn waiting_sends_proceed_in_order_and_a_dropped_one_stores_nothing() {
    let engine = open_engine("send_turns", Limits { appends_in_flight: 1, ..small_limits() });
    let offsets = engine.run_on_shard(PARTITION.owner(2), |shard| async move {
        let send = || {
            Box::pin(async {
                shard.send(PARTITION, tagged_batch(0, 1, 9), Ack::Written).await?.await
            })
        };
        let [mut first, mut dropped, mut second, third] = [(); 4].map(|()| send());
        for waiting in [&mut first, &mut dropped, &mut second] {
            assert!(poll_once(waiting).await.is_none());
        }
        let first = first.await;
        drop(dropped);
        let (third, second) = zip(third, second).await;
        [first, second, third].map(|result| result.unwrap().base_offset)
    });
    assert_eq!(block_on(offsets).unwrap(), [0, 1, 2]);
}

#[test]
fn a_send_future_that_is_not_polled_does_not_block_another_client() {
    let engine = open_engine("send_parked", Limits { appends_in_flight: 1, ..small_limits() });
    let [mut producer, mut other] = [(); 2].map(|()| engine.client().producer(PARTITION));
    let mut parked =
        Box::pin(async move { producer.send(tagged_batch(0, 1, 9), Ack::Written).await?.await });
    // Run on the partition's shard, where `first` cannot complete before `parked` is polled. So
    // `parked` finds the only in-flight slot taken and has to wait.
    let started = engine.run_on_shard(PARTITION.owner(2), |shard| async move {
        let first = shard.append(PARTITION, tagged_batch(0, 1, 9), Ack::Written);
        assert!(poll_once(&mut parked).await.is_none());
        (first, parked)
    });
    let (first, parked) = block_on(started).unwrap();
    first.wait().unwrap();
    let call = other.send(tagged_batch(0, 1, 9), Ack::Written).wait().unwrap();
    assert_eq!(call.wait().unwrap().base_offset, 1);
    assert_eq!(block_on(parked).unwrap().base_offset, 2);
}

#[test]
fn a_send_fails_for_an_invalid_batch_and_when_the_engine_closes() {
    let engine = open_engine("send_closed", Limits { appends_in_flight: 1, ..small_limits() });
    let mut producer = engine.client().producer(PARTITION);
    assert!(matches!(producer.send(vec![1; 9], Ack::Written).wait(), Err(AppendError::Refused(_))));
    let sending = async move {
        loop {
            if let Err(error) = producer.send(tagged_batch(0, 1, 9), Ack::Durable).await {
                return error;
            }
        }
    };
    let sender = thread::spawn(|| block_on(sending));
    engine.client().flush(PARTITION, Ack::Durable).wait().unwrap();
    drop(engine);
    assert!(matches!(sender.join().unwrap(), AppendError::Closed));
}

#[test]
fn a_joinable_task_returns_its_value_or_its_panic() {
    let engine = open_engine("joinable", small_limits());
    let results = engine.run_on_shard(0, |shard| async move {
        let panicked = shard.spawn_joinable(async { None::<u8>.into_iter().max().unwrap() });
        let local = shard.spawn_joinable(async { Rc::new(7) });
        (*local.await.unwrap(), panicked.await)
    });
    assert!(matches!(block_on(results), Ok((7, Err(RunError::Panicked)))));
}
