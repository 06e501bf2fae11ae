//! Handles: single messages, backward readers, readers of all partitions, and readers at a truncation.

use std::thread;
use std::time::{Duration, UNIX_EPOCH};

use corelog::error::{TailError, TopicError};
use corelog::{Ack, Engine, Reader, Record, Topic, TopicConfig};
use corelog_testkit::wait::until;
use futures_lite::StreamExt;
use futures_lite::future::{block_on, poll_once};

use crate::handles::{append_numbers, create_carts, offsets, open_orders, open_orders_with};
use crate::support::*;

fn create_three_carts(engine: &Engine) -> (Topic, [Topic; 3]) {
    let carts = create_carts(engine, 3);
    let partitions = [0, 1, 2].map(|number| carts.partition(number).unwrap());
    (carts, partitions)
}

fn offsets_by_partition(reader: impl Iterator<Item = corelog::Result<Record>>) -> [Vec<u64>; 3] {
    let mut all: [Vec<u64>; 3] = Default::default();
    reader.map(Result::unwrap).for_each(|it| all[it.partition() as usize].push(it.offset()));
    all
}

/// The offsets that `reader` returns before its error, and that error.
fn read_until_error(reader: Reader) -> (Vec<u64>, corelog::Error) {
    let mut items = Vec::from_iter(reader);
    let error = items.pop().unwrap().unwrap_err();
    (offsets(items.into_iter()), error)
}

fn truncated_to(error: &corelog::Error) -> Option<u64> {
    match error.downcast_ref() {
        Some(TailError::Truncated { end, .. }) => Some(*end),
        _ => None,
    }
}

#[test]
fn get_returns_exactly_the_stored_message_and_covers_unawaited_changes() {
    let (_engine, orders) = open_orders("get");
    let get = |offset| orders.get(offset).wait().unwrap().map(|it| it.payload().to_vec());
    append_numbers(&orders, 5);
    assert_eq!([3, 5, u64::MAX].map(get), [Some(b"3".to_vec()), None, None]);
    let _unawaited = (orders.append("late"), orders.trim(2));
    assert_eq!([1, 2, 5].map(get), [None, Some(b"2".to_vec()), Some(b"late".to_vec())]);
}

#[test]
fn a_reversed_reader_returns_its_remaining_messages_newest_first() {
    let (_engine, orders) = open_orders("rev_ranges");
    assert_eq!(offsets(orders.read(..).rev()), []);
    // The large messages make a chunk exceed its estimate.
    orders.append_all(vec![vec![7; 50_000]; 40]).wait().unwrap();
    append_numbers(&orders, 2000);
    orders.trim(3).wait().unwrap();
    let time = orders.get(40).wait().unwrap().unwrap().timestamp();
    let since = |us| orders.read_since(UNIX_EPOCH + Duration::from_micros(us));
    let mut begun = orders.read(..50);
    assert_eq!(offsets(begun.by_ref().take(2)), [3, 4]);
    let readers = [
        (orders.read(..), 3..2040),
        (orders.read(1..=45), 3..46),
        (orders.read(2030..9999), 2030..2040),
        (orders.read(..2), 0..0),
        (orders.read(9999..), 0..0),
        (orders.read_last(2), 2038..2040),
        (since(time), 40..2040),
        (since(u64::MAX), 0..0),
        (begun, 5..50),
    ];
    append_numbers(&orders, 1);
    for (reader, expected) in readers {
        assert_eq!(offsets(reader.rev()), Vec::from_iter(expected.rev()));
    }
    let all = || orders.read(..);
    for reader in [all().rev().follow(), all().follow().rev(), all().rev().rev()] {
        let (_, error) = read_until_error(reader);
        assert!(matches!(error.downcast_ref(), Some(TopicError::NotReversible)), "{error}");
    }
}

#[test]
fn a_reversed_reader_reports_a_trim_or_damage_after_the_messages_that_follow_it() {
    let dir = fresh_dir("rev_losses");
    let engine = builder(&dir, 1).open().unwrap();
    let config = TopicConfig { segment_bytes: 1 << 20, ..TopicConfig::default() };
    let orders = engine.create_topic("shop", "orders", config).wait().unwrap();
    for batch in 0..12 {
        orders.append_all(vec![vec![batch; 10_000]; 10]).wait().unwrap();
    }
    let reader = orders.read(..).rev();
    orders.trim(15).wait().unwrap();
    let (read, error) = read_until_error(reader);
    assert_eq!(read, Vec::from_iter((15..120).rev()));
    assert!(
        matches!(error.downcast_ref(), Some(TailError::Overtaken { missed, .. }) if *missed == (0..15))
    );

    drop(engine);
    // This is in the batch of the offsets 10 to 19.
    overwrite(&segment_path(&dir, orders.id().unwrap(), 0), 150_000, b"rot");
    let (_engine, orders) = open_orders_with(builder(&dir, 1));
    let (read, error) = read_until_error(orders.read(..).rev());
    assert_eq!(read, Vec::from_iter((20..120).rev()));
    assert!(matches!(error.downcast_ref(), Some(TailError::Poll(_))), "{error}");
    assert!(orders.get(15).wait().unwrap_err().to_string().contains("shop/orders"));
    assert!(orders.get(14).wait().unwrap().is_none());
}

#[test]
fn a_reader_and_a_consumer_cover_all_partitions_in_order_within_each() {
    let (engine, _) = open_orders("all_partitions");
    let (carts, partitions) = create_three_carts(&engine);
    let worker = carts.consumer("worker").wait().unwrap();
    append_numbers(&partitions[0], 3000);
    append_numbers(&partitions[2], 2);
    let all = [Vec::from_iter(0..3000), vec![], vec![0, 1]];
    assert_eq!(offsets_by_partition(carts.read(..)), all);
    assert_eq!(
        offsets_by_partition(carts.read_last(2).rev()),
        [vec![2999, 2998], vec![], vec![1, 0]]
    );
    for record in worker.read().map(Result::unwrap).filter(|it| [1, 2997].contains(&it.offset())) {
        worker.commit_record(&record).wait().unwrap();
    }
    assert_eq!(offsets_by_partition(worker.read()), [vec![2998, 2999], vec![], vec![]]);
    assert_eq!(partitions[2].consumer("worker").wait().unwrap().position().wait().unwrap(), 2);
    assert!(worker.commit(0).wait().unwrap_err().to_string().contains("select one"));
}

#[test]
fn a_reader_of_many_partitions_that_is_reversed_midway_returns_each_message_once() {
    let engine = builder(&fresh_dir("reverse_midway"), 1).open().unwrap();
    let carts = create_carts(&engine, 12);
    for number in 0..12 {
        carts.partition(number).unwrap().append_all(["cart"; 5]).wait().unwrap();
    }
    let all = Vec::from_iter((0..60).map(|number| (number / 5, u64::from(number % 5))));
    for forwards in 0..60 {
        let mut reader = carts.read(..);
        let mut records = Vec::from_iter(reader.by_ref().take(forwards));
        records.extend(reader.rev());
        let records = records.into_iter().map(Result::unwrap);
        let mut found = Vec::from_iter(records.map(|record| (record.partition(), record.offset())));
        found.sort_unstable();
        assert_eq!(found, all, "reversed after {forwards}");
    }
}

#[test]
fn a_follower_of_all_partitions_continues_after_a_timeout_and_ends_with_the_engine() {
    let (engine, _) = open_orders("follow_all_partitions");
    let (carts, partitions) = create_three_carts(&engine);
    let mut timed = [0, 1].map(|ms| carts.read(..).follow_for(Duration::from_millis(ms)));
    let mut endless = carts.read(..).follow();
    for number in [1, 0, 2] {
        assert!(timed.iter_mut().all(|reader| reader.next().is_none()));
        append_numbers(&partitions[number], 2);
        let mut expected: [Vec<u64>; 3] = Default::default();
        expected[number] = vec![0, 1];
        assert_eq!(offsets_by_partition(&mut timed[0]), expected);
        // A wait that began before the append may time out first.
        let timed = std::iter::repeat_with(|| timed[1].next()).flatten();
        assert_eq!(offsets_by_partition(timed.take(2)), expected);
        assert_eq!(offsets_by_partition(endless.by_ref().take(2)), expected);
    }
    drop(engine);
    assert!(endless.next().is_none() && timed[1].next().unwrap().is_err());
}

#[test]
fn a_stream_does_not_end_on_the_timeout_that_its_own_next_reports() {
    let (engine, orders) = open_orders("stream_timeout");
    let mut stream = orders.read(..).follow_for(Duration::ZERO).into_stream();
    assert!(block_on(stream.next()).is_none());
    let waiting = thread::spawn(move || (block_on(StreamExt::next(&mut stream)), stream));
    let polls = || engine.stats().wait().unwrap().shards.iter().map(|it| it.polls_in_flight).sum();
    until("it waits", polls, |polls: &usize| *polls == 1 || waiting.is_finished());
    orders.append("late").wait().unwrap();
    let (next, mut stream) = waiting.join().unwrap();
    assert_eq!(next.unwrap().unwrap().offset(), 0);
    assert!(block_on(poll_once(StreamExt::next(&mut stream))).is_none());
    assert!(block_on(stream.next()).is_none());
}

#[test]
fn no_reader_returns_a_truncated_message_and_those_beyond_the_truncation_fail() {
    let (engine, _) = open_orders("readers_at_truncation");
    let (carts, [log, ..]) = create_three_carts(&engine);
    append_numbers(&log, 10);
    let after = |mut reader: Reader, count| {
        assert_eq!(reader.by_ref().take(count).count(), count);
        reader
    };
    let below = [log.read(..), carts.read(..)].map(|reader| after(reader, 5));
    let reversed_below = after(log.read(..).rev(), 5);
    let beyond = [(log.read(..), 6), (carts.read(..), 6), (log.read(..).rev(), 4)];
    let beyond = beyond.map(|(reader, count)| after(reader, count));
    let follower = after(log.read(..).follow(), 10);
    let follower = thread::spawn(|| read_until_error(follower));
    log.truncate(5).wait().unwrap();
    let followed = follower.join().unwrap();
    log.append_all(["new"; 2]).wait().unwrap();
    for reader in below {
        assert_eq!(Vec::from_iter(reader.map(|it| it.unwrap().payload().to_vec())), [b"new"; 2]);
    }
    assert_eq!(offsets(reversed_below), [4, 3, 2, 1, 0]);
    for (read, error) in beyond.map(read_until_error).into_iter().chain([followed]) {
        assert_eq!((read, truncated_to(&error)), (vec![], Some(5)), "{error}");
    }
}

#[test]
fn a_consumer_cannot_commit_the_truncated_messages_that_it_has_read() {
    let (_engine, orders) = open_orders("commit_after_truncation");
    let orders = orders.with_ack(Ack::Written);
    append_numbers(&orders, 10);
    let [ahead, behind] = ["ahead", "behind"].map(|name| orders.consumer(name).wait().unwrap());
    let stale = ahead.read().nth(7).unwrap().unwrap();
    let mut reader = behind.read();
    reader.nth(2).unwrap().unwrap();
    orders.truncate(5).wait().unwrap();
    append_numbers(&orders, 5);
    let error = ahead.clone().commit_record(&stale).wait().unwrap_err();
    assert!(error.to_string().contains("truncated"), "{error}");
    ahead.commit(4).wait().unwrap();
    behind.commit_record(&reader.last().unwrap().unwrap()).wait().unwrap();
    assert_eq!(offsets(ahead.read()), [5, 6, 7, 8, 9]);
    ahead.commit(7).wait().unwrap();
}
