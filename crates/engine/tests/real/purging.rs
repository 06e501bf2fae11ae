//! Purging and deleting topics during polls, long polls and appends, and with a damaged manifest.

use std::fs;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use corelog::consumers::ConsumerKey;
use corelog::error::{AppendError, PollError, storage};
use corelog::{Ack, Client, Poll, TopicConfig};
use corelog_format::BatchHeader;
use corelog_testkit::sample_or_full_size;
use corelog_testkit::wait::until;

use crate::support::*;

const CONSUMER: ConsumerKey = ConsumerKey::numbered(1);

/// Whether `error` means that the partition is being purged or was deleted.
fn is_partition_gone(error: &PollError) -> bool {
    matches!(
        error,
        PollError::UnknownPartition(PARTITION)
            | PollError::Closed
            | PollError::Storage(storage::PollError::Closed)
    )
}

/// Appends batches that are tagged with `round`, which is incremented after each purge. Returns the
/// number that were stored.
fn append_until_stopped(client: &Client, round: &AtomicU64, should_stop: &AtomicBool) -> u64 {
    let mut stored = 0;
    while !should_stop.load(Ordering::Relaxed) {
        let tag = round.load(Ordering::SeqCst);
        match client.append(PARTITION, tagged_batch(tag, 1, 20_000), Ack::Written).wait() {
            Ok(_) => stored += 1,
            Err(AppendError::UnknownPartition(_) | AppendError::Storage(_)) => {}
            Err(error) => panic!("{error}"),
        }
    }
    stored
}

/// Reads the log from the start repeatedly, and checks that batches are intact and in order.
/// `round` is incremented after each purge, so a batch with a tag below `round - 1` has survived a
/// purge, and fails the test.
fn poll_and_verify_until_stopped(
    client: &Client,
    round: &AtomicU64,
    should_stop: &AtomicBool,
    wait: Duration,
    served: &AtomicU64,
) {
    let mut next = 0;
    while !should_stop.load(Ordering::Relaxed) {
        let last_ended_round = round.load(Ordering::SeqCst).saturating_sub(1);
        let poll = Poll::offset(next).max_bytes(200_000).max_wait(wait);
        let records = match client.poll(PARTITION, poll).wait() {
            Ok(records) => records,
            Err(error) if is_partition_gone(&error) => {
                next = 0;
                continue;
            }
            Err(error) => panic!("{error}"),
        };
        let mut expected = records.first_offset();
        for stored in verified_batches(&records) {
            let header = BatchHeader::parse(&stored).expect("it was verified");
            assert_eq!(Some(header.base_offset), expected);
            expected = header.end_offset();
            let payload = &stored[stored.len() - 20_000..];
            let text = std::str::from_utf8(&payload[..20]).expect("it is text");
            let tag: u64 = text.split('/').next().expect("a tag").parse().expect("a number");
            assert!(
                tag >= last_ended_round,
                "round {tag} is served after the end of round {last_ended_round}"
            );
            served.fetch_add(1, Ordering::Relaxed);
        }
        next = if records.is_empty() { 0 } else { records.next_offset() };
    }
}

#[test]
fn polls_never_return_batches_from_before_a_purge() {
    let dir = fresh_dir("emptying_meanwhile");
    let (engine, client) = open_with_topic(&dir, 2, small_segments_config());
    let round = AtomicU64::new(1);
    let end = AtomicBool::new(false);
    let served = [0; 3].map(AtomicU64::new);
    thread::scope(|scope| {
        let round = &round;
        let end = &end;
        let client = &client;
        let served = &served;
        let producer = scope.spawn(move || append_until_stopped(client, round, end));
        for (wait, served) in [0, 0, 3_600].map(Duration::from_secs).into_iter().zip(served) {
            scope.spawn(move || poll_and_verify_until_stopped(client, round, end, wait, served));
        }
        // The purge loop runs in its own thread, so that this thread can still stop the producer
        // and the readers if an assertion in the loop fails.
        let rounds = scope.spawn(move || {
            for _ in 0..sample_or_full_size(6, 20) {
                let progress = || {
                    let appended =
                        client.watermarks(PARTITION).wait().map(|marks| marks.appended());
                    (appended.ok(), served.each_ref().map(|count| count.load(Ordering::Relaxed)))
                };
                until(
                    "a sealed segment, and batches for every reader",
                    progress,
                    |(appended, served)| *appended > Some(60) && !served.contains(&0),
                );
                let stored = client.store_offset(PARTITION, CONSUMER, 0, Ack::Durable).wait();
                assert!(stored.is_ok(), "{stored:?}");
                client.catalog().purge_topic(0, 0).wait().expect("it is there");
                // The purge has removed all earlier batches. The new log may still receive batches
                // that are tagged with the old value of `round`, because the producer may have read
                // it before this increment.
                round.fetch_add(1, Ordering::SeqCst);
                let left = client.offset(PARTITION, CONSUMER).wait().expect("it is known");
                assert_eq!(left, None, "a purge deletes stored offsets");
            }
        });
        let rounds = rounds.join();
        client.catalog().delete_topic(0, 0).wait().expect("it is there");
        end.store(true, Ordering::Relaxed);
        rounds.expect("no panic");
        assert!(producer.join().expect("no panic") > 10);
        // The scope ends only if deleting the topic wakes the reader whose poll waits for an hour.
    });
    assert!(client.poll(PARTITION, Poll::first()).wait().is_err());
    engine.close_blocking().expect("nothing is wrong");
}

/// The manifest identifies the incarnation that a directory belongs to. If it is damaged, the old
/// messages must not reappear in the new log after a purge or deletion.
#[test]
fn a_partition_with_a_damaged_manifest_can_be_purged_or_deleted() {
    for delete in [false, true] {
        let dir = fresh_dir(&format!("emptying_unreadable_{delete}"));
        let (engine, client) = open_with_topic(&dir, 1, TopicConfig::default());
        append_one(&client, PARTITION, 1, 100, Ack::Durable);
        engine.close_blocking().expect("nothing is wrong");
        fs::write(partition_dir(&dir, PARTITION).join("manifest"), [0xEE; 8192])
            .expect("it is there");
        let (engine, client) = open_engine(builder(&dir, 1));
        assert_eq!(polled(&client, PARTITION, Poll::first()).messages(), 1);
        fs::write(partition_dir(&dir, PARTITION).join("manifest"), [0xEE; 8192])
            .expect("it is there");
        if delete {
            client.catalog().delete_topic(0, 0).wait().expect("it is there");
            client.catalog().create_topic(0, "0", TopicConfig::default()).wait().expect("it goes");
        } else {
            client.catalog().purge_topic(0, 0).wait().expect("it is there");
        }
        let records = polled(&client, PARTITION, Poll::first());
        assert!(records.is_empty(), "{} messages came back", records.messages());
        engine.close_blocking().expect("nothing is wrong");
    }
}
