//! Checks that a message's bytes are copied once on their way from the producer's batch to the
//! device, and never on their way from the device or the log's memory to a consumer.
//!
//! Copies are counted, not timed, so the result is the same on any machine. `scripts/copies.sh`
//! prints the table.
#![cfg(target_arch = "x86_64")]

mod interpose;

use std::fs;
use std::path::Path;

use bytes::Bytes;
use corelog::{Ack, BatchBuilder, Client, Engine, Message, PartitionId, Poll, TopicConfig};

const BATCHES: usize = 48;
const PARTITION: PartitionId = PartitionId { stream: 0, topic: 0, partition: 0 };

/// The allowed deviation from the expected number of copies per byte. A partly filled disk block is
/// copied again when a later append completes it. The tolerance allows for that, but not for an
/// extra copy of all data.
const COPIES_PER_BYTE_TOLERANCE: f64 = 0.05;

#[test]
fn payloads_are_copied_in_memory_once_when_appended_and_never_when_polled() {
    interpose::assert_copy_counting_works();
    let dir = Path::new(env!("CARGO_TARGET_TMPDIR")).join("copies");
    let _ = fs::remove_dir_all(&dir);
    let engine = Engine::builder(&dir).shards(1).open().unwrap();
    let client = engine.client();
    let stream = client.catalog().create_stream("copies").wait().unwrap();
    let config = TopicConfig { partitions: 1, ..TopicConfig::default() };
    client.catalog().create_topic(stream.id, "copies", config).wait().unwrap();

    // While the disk is congested, the log moves unwritten bytes into larger buffers. These copies
    // depend on the machine, so they are subtracted here. The storage crate's tests bound them on a
    // simulated disk.
    let carried = || client.stats().wait().unwrap().shards[0].counts.bytes_carried;
    let mut rows = Vec::new();
    for (ack, what) in [
        (Ack::Appended, "append, acknowledged when appended"),
        (Ack::Written, "append, acknowledged when written"),
        (Ack::Durable, "append, acknowledged when durable"),
    ] {
        let sent = batch_with_recognizable_payloads(1000, 1000);
        let carried_before = carried();
        let (bytes, copied) = interpose::count_copied_bytes(|| {
            let bytes = append_repeatedly(&client, &sent, ack);
            // An append that is acknowledged before it is written may be copied later, so flush
            // while still counting.
            client.flush(PARTITION, Ack::Written).wait().unwrap();
            bytes
        });
        rows.push((what, 1.0, bytes, copied - (carried() - carried_before)));
    }
    let small = batch_with_recognizable_payloads(10, 100);
    let (bytes, copied) =
        interpose::count_copied_bytes(|| append_repeatedly(&client, &small, Ack::Written));
    rows.push(("append of 10 x 100 B, acknowledged when written", f64::NAN, bytes, copied));

    let appended: u64 = rows.iter().map(|row| row.2).sum();
    let (bytes, copied) = interpose::count_copied_bytes(|| poll_newest(&client));
    rows.push(("poll of what is in memory", 0.0, bytes, copied));
    drop(client);
    engine.close_blocking().unwrap();

    let engine = Engine::builder(&dir).shards(1).open().unwrap();
    let client = engine.client();
    let (bytes, copied) = interpose::count_copied_bytes(|| poll_all(&client));
    assert_eq!(bytes, appended);
    rows.push(("poll from the disk", 0.0, bytes, copied));
    drop(client);
    engine.close_blocking().unwrap();
    fs::remove_dir_all(dir).unwrap();

    println!("| path | bytes | copied | copies per byte |\n| --- | --- | --- | --- |");
    for (what, _, bytes, copied) in &rows {
        println!("| {what} | {bytes} | {copied} | {:.3} |", *copied as f64 / *bytes as f64);
    }
    for (what, expected, bytes, copied) in rows {
        let copies = copied as f64 / bytes as f64;
        // Small batches have no expected value, because the number of times that a partly filled
        // block is rewritten depends on the disk.
        if !expected.is_nan() {
            let is_within_tolerance = (copies - expected).abs() < COPIES_PER_BYTE_TOLERANCE;
            assert!(
                is_within_tolerance,
                "{what}: {copies:.3} copies per byte, expected {expected}"
            );
        }
    }
}

/// Builds a batch whose payloads the copy counter recognises.
fn batch_with_recognizable_payloads(messages: usize, payload: usize) -> Bytes {
    let payload = vec![interpose::PAYLOAD_FILL_BYTE; payload];
    let mut batch = BatchBuilder::new();
    for _ in 0..messages {
        batch.push(Message::new(&payload)).unwrap();
    }
    batch.finish().unwrap().into()
}

/// Appends the batch `BATCHES` times. Returns the total bytes appended.
fn append_repeatedly(client: &Client, batch: &Bytes, ack: Ack) -> u64 {
    for _ in 0..BATCHES {
        client.append(PARTITION, batch.clone(), ack).wait().unwrap();
    }
    (BATCHES * batch.len()) as u64
}

/// Polls the newest messages repeatedly. Returns the total bytes of the replies.
fn poll_newest(client: &Client) -> u64 {
    let one = |_| {
        let poll = Poll::last(10).max_bytes(64 << 10);
        let records = client.poll(PARTITION, poll).wait().unwrap();
        records.slices().iter().map(|slice| slice.len() as u64).sum::<u64>()
    };
    (0..1000).map(one).sum()
}

/// Polls the whole log from its first message. Returns the total bytes of the replies.
fn poll_all(client: &Client) -> u64 {
    let mut offset = 0;
    let mut bytes = 0;
    loop {
        let poll = Poll::offset(offset).max_bytes(2 << 20);
        let records = client.poll(PARTITION, poll).wait().unwrap();
        bytes += records.slices().iter().map(|slice| slice.len() as u64).sum::<u64>();
        if records.next_offset() == offset {
            return bytes;
        }
        offset = records.next_offset();
    }
}
