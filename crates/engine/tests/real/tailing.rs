//! `Client::tail`: starting points, backpressure, `Busy`, and the ways in which a tail ends.

use std::pin::Pin;
use std::task::{Context, Waker};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use corelog::error::{PollError, TailError, storage};
use corelog::internal::{BlockingTail, ShardStats, Stream, Tail};
use corelog::{Ack, Client, Engine, Limits, PartitionId, Poll, TopicConfig};
use corelog_testkit::wait::until;
use futures_lite::future::block_on;

use crate::support::*;

type OffsetsOrErrors = Vec<Result<u64, TailError>>;

fn open_with_five_messages(name: &str) -> (Engine, Client) {
    let (engine, client) = open_with_topic(&fresh_dir(name), 1, TopicConfig::default());
    append_and_get_timestamp(&client, 5);
    (engine, client)
}

fn append_and_get_timestamp(client: &Client, count: u32) -> u64 {
    client
        .append(PARTITION, tagged_batch(0, count, 10), Ack::Appended)
        .wait()
        .unwrap()
        .base_timestamp
}

fn shard_stats(client: &Client) -> ShardStats {
    client.totals().wait().unwrap().shards.remove(0)
}

fn take_offsets(tail: &mut BlockingTail, count: usize) -> Vec<u64> {
    tail.take(count).map(|record| record.unwrap().offset()).collect()
}

fn remaining_offsets_or_errors(tail: BlockingTail) -> OffsetsOrErrors {
    tail.map(|record| record.map(|record| record.offset())).collect()
}

/// Starts a tail at the end of the partition on another thread, and waits until its long poll has
/// begun.
fn spawn_waiting_tailing_reader(client: &Client) -> JoinHandle<OffsetsOrErrors> {
    let mut tail = client.tail(PARTITION, Poll::last(1)).into_iter();
    assert_eq!(take_offsets(&mut tail, 1), [4]);
    let thread = thread::spawn(move || remaining_offsets_or_errors(tail));
    until("the tail waits", || shard_stats(client).polls_in_flight, |polls| *polls == 1);
    thread
}

fn is_pending(tail: &mut Tail) -> bool {
    Pin::new(tail).poll_next(&mut Context::from_waker(Waker::noop())).is_pending()
}

#[test]
fn a_tailing_reader_starts_at_the_requested_position_and_follows_appends() {
    let (_engine, client) = open_with_five_messages("tail_starts");
    let starts = [Poll::first(), Poll::offset(3), Poll::last(1), Poll::last(0), Poll::offset(7)];
    let tails = starts.map(|start| client.tail(PARTITION, start.max_messages(2)).into_iter());
    append_and_get_timestamp(&client, 4);
    for (mut tail, first) in tails.into_iter().zip([0, 3, 4, 5, 7]) {
        assert_eq!(take_offsets(&mut tail, 9 - first as usize), Vec::from_iter(first..9));
    }
}

#[test]
fn a_tailing_reader_started_at_the_log_end_sees_the_very_next_append() {
    let (_engine, client) = open_with_five_messages("tail_next_append");
    for offset in (5..405).step_by(2) {
        let first = tagged_batch(0, 1, 10);
        let second = tagged_batch(0, 1, 10);
        let mut tail = client.tail(PARTITION, Poll::last(0)).into_iter();
        drop(client.append(PARTITION, first, Ack::Appended));
        client.append(PARTITION, second, Ack::Appended).wait().unwrap();
        assert_eq!(take_offsets(&mut tail, 1), [offset]);
    }
}

#[test]
fn a_tailing_reader_started_at_a_future_timestamp_skips_earlier_appends() {
    let (_engine, client) = open_with_five_messages("tail_future");
    let start = append_and_get_timestamp(&client, 1) + 300_000;
    let mut tail = client.tail(PARTITION, Poll::timestamp(start)).into_iter();
    let reader = thread::spawn(move || tail.next().unwrap().unwrap());
    let first = until(
        "an append after the start",
        || append_and_get_timestamp(&client, 1),
        |time| *time >= start,
    );
    assert_eq!(reader.join().unwrap().timestamp(), first);
}

#[test]
fn a_tailing_reader_polls_only_on_demand_and_waits_in_one_long_poll() {
    let (_engine, client) = open_with_five_messages("tail_demand");
    let mut tail = client.tail(PARTITION, Poll::first().max_messages(2));
    block_on(tail.next()).unwrap().unwrap();
    // The shard handles this request after any poll that the tail has sent.
    let now = shard_stats(&client);
    assert_eq!((now.counts.polled_messages, now.polls_in_flight), (2, 0));
    (1..5).for_each(|offset| assert_eq!(block_on(tail.next()).unwrap().unwrap().offset(), offset));

    let polls = shard_stats(&client).counts.polls;
    for _ in 0..20 {
        assert!(is_pending(&mut tail));
        until("a poll waits", || shard_stats(&client).polls_in_flight, |polls| *polls == 1);
    }
    until("one poll has begun", || shard_stats(&client).counts.polls, |now| *now == polls + 1);
    drop(tail);
    until("the long poll ends", || shard_stats(&client).polls_in_flight, |polls| *polls == 0);
}

#[test]
fn a_tailing_reader_backs_off_and_retries_while_its_polls_are_refused_as_busy() {
    let limits = Limits { polls_in_flight: 1, ..small_limits() };
    let (_engine, client) = open_and_create_topic(
        builder(&fresh_dir("tail_busy"), 1).limits(limits),
        TopicConfig::default(),
    );
    append_and_get_timestamp(&client, 2);
    let blocker = client.poll(PARTITION, Poll::offset(99).max_wait(Duration::from_secs(600)));
    let start = Instant::now();
    let mut tail = client.tail(PARTITION, Poll::first()).into_iter();
    let reader = thread::spawn(move || take_offsets(&mut tail, 3));
    until("it was refused repeatedly", || shard_stats(&client).refused, |refused| *refused >= 10);
    assert!(start.elapsed() >= Duration::from_millis(200), "eight pauses take 227 ms");
    drop(blocker);
    append_and_get_timestamp(&client, 1);
    assert_eq!(reader.join().unwrap(), [0, 1, 2]);
}

#[test]
fn closing_the_engine_ends_a_tailing_reader_without_an_error() {
    let (engine, client) = open_with_five_messages("tail_close");
    let tail = spawn_waiting_tailing_reader(&client);
    engine.close_blocking().unwrap();
    assert!(matches!(tail.join().unwrap()[..], []));
    assert!(client.tail(PARTITION, Poll::first()).into_iter().next().is_none());
}

#[test]
fn a_tailing_reader_ends_with_one_error_when_its_partition_is_deleted() {
    let (_engine, client) = open_with_five_messages("tail_delete");
    let tail = spawn_waiting_tailing_reader(&client);
    client.catalog().delete_topic(0, 0).wait().unwrap();
    assert!(matches!(tail.join().unwrap()[..], [Err(TailError::Deleted(PARTITION))]));
    let unknown = remaining_offsets_or_errors(
        client.tail(PartitionId::new(3, 3, 3), Poll::first()).into_iter(),
    );
    assert!(matches!(unknown[..], [Err(TailError::Poll(PollError::UnknownPartition(_)))]));
}

#[test]
fn a_tailing_reader_never_continues_in_a_purged_partition() {
    let (_engine, client) = open_with_five_messages("tail_purge");
    let mut idle = client.tail(PARTITION, Poll::first()).into_iter();
    assert_eq!(take_offsets(&mut idle, 5).len(), 5);
    let tail = spawn_waiting_tailing_reader(&client);
    client.catalog().purge_topic(0, 0).wait().unwrap();
    append_and_get_timestamp(&client, 10);
    assert!(matches!(tail.join().unwrap()[..], [Err(TailError::Purged(PARTITION))]));
    assert!(matches!(remaining_offsets_or_errors(idle)[..], [Err(TailError::Purged(PARTITION))]));
}

#[test]
fn a_tailing_reader_stops_at_damage_and_reports_the_offset_to_resume_at() {
    let dir = fresh_dir("tail_damage");
    let (engine, client) = open_with_topic(&dir, 1, TopicConfig::default());
    append_each(&client, PARTITION, 0..10, 5_000, Ack::Written);
    engine.close_blocking().unwrap();
    overwrite(&segment_path(&dir, PARTITION, 0), 8_000, &[0xEE; 64]);
    let (_engine, client) = open_engine(builder(&dir, 1));
    let items = remaining_offsets_or_errors(client.tail(PARTITION, Poll::first()).into_iter());
    let [Ok(0), Err(TailError::Poll(PollError::Storage(error)))] = &items[..] else {
        panic!("{items:?}")
    };
    assert!(matches!(error, storage::PollError::Corrupt { resume_offset: Some(2), .. }));
}

#[test]
fn on_a_shard_an_async_tailing_reader_works_and_a_blocking_one_is_refused() {
    let (engine, client) = open_with_five_messages("tail_on_shard");
    let task = engine.run_on_shard(0, move |_| async move {
        let blocked =
            remaining_offsets_or_errors(client.tail(PARTITION, Poll::first()).into_iter());
        let first = client.tail(PARTITION, Poll::offset(2)).next().await;
        (blocked, first.unwrap().unwrap().offset())
    });
    let (blocked, first) = block_on(task).unwrap();
    assert!(matches!(blocked[..], [Err(TailError::Poll(PollError::OnShard))]));
    assert_eq!(first, 2);
}
