//! Ordering guarantees: a producer's appends keep their order, and readers see no gaps.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};

use corelog::calls::Call;
use corelog::error::AppendError;
use corelog::{Ack, Appended, Poll};

use crate::support::{
    PARTITION, SentBatch, assert_same_batches, fresh_dir, open_with_topic, poll_to_end,
    small_segments_config, tagged_batch,
};

#[test]
fn pipelined_appends_keep_their_order() {
    let dir = fresh_dir("pipelined");
    let (engine, client) = open_with_topic(&dir, 2, small_segments_config());
    let bytes: Vec<_> = (0..1_000).map(|tag| tagged_batch(tag, 2, 1_000)).collect();
    let call = |bytes: &bytes::Bytes| client.append(PARTITION, bytes.clone(), Ack::Written);
    let calls: Vec<_> = bytes.iter().map(call).collect();
    let await_ack = |(bytes, call): (&bytes::Bytes, Call<Appended, AppendError>)| SentBatch {
        bytes: bytes.clone(),
        acknowledgement: call.wait().expect("it fits"),
    };
    let sent: Vec<_> = bytes.iter().zip(calls).map(await_ack).collect();
    for (number, sent) in sent.iter().enumerate() {
        assert_eq!(sent.acknowledgement.base_offset, 2 * number as u64);
    }
    assert_same_batches(PARTITION, &sent, &poll_to_end(&client, PARTITION, 0, 1 << 20));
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
        let append_all = |thread: u64, client: corelog::Client| {
            let mut in_flight = VecDeque::new();
            let mut acks = Vec::new();
            for nth in 0..BATCHES_PER_THREAD {
                let tag = thread * BATCHES_PER_THREAD + nth;
                let ack = [Ack::Appended, Ack::Written, Ack::Durable][(tag % 3) as usize];
                let bytes = tagged_batch(tag, 1 + (tag % 4) as u32, 100 + tag as usize % 900);
                in_flight.push_back((tag, client.append(PARTITION, bytes, ack)));
                while in_flight.len() > (tag % 5) as usize {
                    let (tag, call) = in_flight.pop_front().expect("there is one");
                    let Appended { base_offset, message_count, .. } = call.wait().expect("it fits");
                    acks.push((base_offset, message_count, tag));
                }
            }
            for (tag, call) in in_flight {
                let Appended { base_offset, message_count, .. } = call.wait().expect("it fits");
                acks.push((base_offset, message_count, tag));
            }
            assert!(acks.is_sorted(), "thread {thread}: in the order of its calls");
            acks
        };
        let threads: Vec<_> = (0..THREADS)
            .map(|thread| {
                let client = client.clone();
                scope.spawn(move || append_all(thread, client))
            })
            .collect();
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
    let dir = crate::support::partition_dir(&dir, PARTITION);
    let mut stored = acks.iter();
    for log in crate::support::file_names(&dir, ".log") {
        let bytes = std::fs::read(dir.join(&log)).expect("it can be read");
        let mut end = 0;
        for step in corelog_format::scan(&bytes, 0, corelog_format::Expect::default()) {
            match step {
                corelog_format::Step::Batch { at, batch: found, .. } => {
                    let (base_offset, message_count, tag) = stored.next().expect("no more");
                    let header = found.header();
                    assert_eq!(header.base_offset, *base_offset, "{log}");
                    let len = 100 + *tag as usize % 900;
                    assert!(found.bytes()[256..] == tagged_batch(*tag, *message_count, len)[256..]);
                    end = at + found.bytes().len() as u64;
                }
                corelog_format::Step::End { at } => assert_eq!(at, bytes.len() as u64, "{log}"),
                other => panic!("{log}: {other:?}"),
            }
        }
        assert_eq!(end, bytes.len() as u64, "{log} ends with its last batch");
    }
    assert_eq!(stored.count(), 0, "every batch is in a file, once");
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
                    let records = client.poll(PARTITION, poll).wait().expect("nothing is damaged");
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
