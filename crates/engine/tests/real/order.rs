//! Ordering guarantees: a producer's appends keep their order, and readers see no gaps.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};

use corelog::{Ack, Appended, Poll};

use crate::journal_support::AckedBatches;
use crate::support::*;

#[test]
fn pipelined_appends_keep_their_order() {
    let dir = fresh_dir("pipelined");
    let (engine, client) = open_with_topic(&dir, 2, small_segments_config());
    let mut ledger = AckedBatches::default();
    let batches = (0..1_000).map(|tag| (PARTITION, tagged_batch(tag, 2, 1_000)));
    ledger.append_at_once(&client, batches, Ack::Written);
    ledger.assert_stored(&client);
    engine.close_blocking().expect("nothing is wrong");
}

/// Sixteen threads each append a thousand batches to one partition, with several in flight at once.
/// Each offset is assigned once, and the files hold exactly the acknowledged batches.
#[test]
fn sixteen_concurrent_appenders_get_unique_contiguous_offsets() {
    const THREADS: u64 = 16;
    const BATCHES_PER_THREAD: u64 = 1_000;
    let dir = fresh_dir("sixteen");
    let (engine, client) = open_with_topic(&dir, 2, small_segments_config());
    let mut acks: Vec<(u64, u32, u64)> = std::thread::scope(|scope| {
        let client = &client;
        let append_all = move |thread: u64| {
            let mut in_flight = VecDeque::new();
            let mut acks = Vec::new();
            for nth in 0..BATCHES_PER_THREAD {
                let tag = thread * BATCHES_PER_THREAD + nth;
                let ack = [Ack::Appended, Ack::Written, Ack::Durable][(tag % 3) as usize];
                let bytes = tagged_batch(tag, 1 + (tag % 4) as u32, 100 + tag as usize % 900);
                in_flight.push_back((tag, client.append(PARTITION, bytes, ack)));
                let depth = if nth + 1 < BATCHES_PER_THREAD { tag % 5 } else { 0 };
                while in_flight.len() > depth as usize {
                    let (tag, call) = in_flight.pop_front().expect("there is one");
                    let Appended { base_offset, message_count, .. } = call.wait().expect("it fits");
                    acks.push((base_offset, message_count, tag));
                }
            }
            assert!(acks.is_sorted(), "thread {thread}: in the order of its calls");
            acks
        };
        let threads: Vec<_> =
            (0..THREADS).map(|thread| scope.spawn(move || append_all(thread))).collect();
        threads.into_iter().flat_map(|thread| thread.join().expect("no panic")).collect()
    });
    acks.sort_unstable();
    let mut next = 0;
    for (base_offset, message_count, tag) in &acks {
        assert_eq!(*base_offset, next, "batch {tag}");
        next += u64::from(*message_count);
    }
    assert_eq!(acks.len() as u64, THREADS * BATCHES_PER_THREAD);
    assert_eq!(client.watermarks(PARTITION).wait().expect("it is open").appended(), next);
    engine.close_blocking().expect("nothing is wrong");

    // Scan the segment files directly, without the engine.
    let stored = batches_in_closed_segments(&dir, PARTITION);
    assert_eq!(stored.len(), acks.len(), "every batch is in a file, once");
    for (found, (base_offset, message_count, tag)) in stored.iter().zip(acks) {
        assert_eq!(corelog_format::BatchHeader::parse(found).unwrap().base_offset, base_offset);
        assert!(found[256..] == tagged_batch(tag, message_count, 100 + tag as usize % 900)[256..]);
    }
}

/// Readers follow the end of a log that two producers write to. Every poll continues where the
/// previous one ended, across segment rolls, from memory and from disk.
#[test]
fn readers_see_no_gap_while_producers_append() {
    let dir = fresh_dir("no_gap");
    let (engine, client) = open_with_topic(&dir, 2, small_segments_config());
    let done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let producers: Vec<_> = (0..2)
            .map(|producer| {
                let client = client.clone();
                scope.spawn(move || {
                    let mut before = None;
                    for tag in 0..300 {
                        let bytes = tagged_batch(producer << 32 | tag, 1 + tag as u32 % 3, 8_000);
                        let appended = client.append(PARTITION, bytes, Ack::Appended).wait();
                        let offset = Some(appended.expect("it fits").base_offset);
                        assert!(offset > before, "a producer's own appends are in order");
                        before = offset;
                    }
                })
            })
            .collect();
        for start in [Poll::first(), Poll::offset(0).max_bytes(30_000)] {
            let client = client.clone();
            let done = &done;
            scope.spawn(move || {
                let mut next = 0;
                let mut tags = [0, 0];
                loop {
                    let last_round = done.load(Ordering::Acquire);
                    let poll =
                        if next == 0 { start } else { Poll::offset(next).max_bytes(100_000) };
                    let records = polled(&client, PARTITION, poll);
                    if records.is_empty() {
                        if last_round {
                            break;
                        }
                        continue;
                    }
                    assert_eq!(records.first_offset(), Some(next), "a gap");
                    next = records.next_offset();
                    for batch in records.batches() {
                        let batch = batch.expect("a header");
                        let batch = batch.verify().expect("whole");
                        let id = batch.frames().next().expect("a frame").id() >> 32;
                        let producer = (id >> 32) as usize;
                        let tag = id as u32;
                        assert_eq!(tag, tags[producer], "producer {producer}'s batches in order");
                        tags[producer] += 1;
                    }
                }
                assert_eq!(tags, [300, 300]);
            });
        }
        producers.into_iter().for_each(|producer| producer.join().expect("no panic"));
        done.store(true, Ordering::Release);
    });
    engine.close_blocking().expect("nothing is wrong");
}
