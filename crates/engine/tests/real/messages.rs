//! Tests of iterating over polled messages, of the consumer lag that a poll reports, and of
//! appending polled batches to another partition.

use std::fs;

use corelog::error::AppendError;
use corelog::internal::format::checksum::xxh3;
use corelog::internal::format::{BatchHeader, UnverifiedBatch};
use corelog::{Ack, BatchBuilder, Client, HeaderValue, Message, Poll, Record, TopicConfig};

use crate::support::*;

/// Builds a batch in which message `n` has id `100 + n`, origin timestamp `5000 - n`, payload
/// `[n; len]` and header `n`.
fn numbered_batch(numbers: std::ops::Range<u8>, len: usize) -> Vec<u8> {
    let mut batch = BatchBuilder::new();
    for n in numbers {
        let payload = vec![n; len];
        let headers = [("n", HeaderValue::Uint8(n))];
        let message = Message::new(&payload).id(100 + u128::from(n)).headers(&headers);
        batch.push(message.origin_timestamp(5_000 - u64::from(n))).unwrap();
    }
    batch.finish().unwrap()
}

fn assert_is_message_number(record: &Record, n: u8, len: usize) {
    assert_eq!(record.id(), 100 + u128::from(n));
    assert_eq!(record.origin_timestamp(), 5_000 - u64::from(n));
    assert!(record.payload() == vec![n; len], "payload of {n}");
    let headers: Vec<_> = record.headers().iter().map(Result::unwrap).collect();
    assert_eq!(headers, [("n", HeaderValue::Uint8(n))]);
}

/// Reads from `next` to the end of the log, with at most `count` messages per poll.
fn read_to_end(client: &Client, mut next: u64, count: u32) -> Vec<Record> {
    let mut read = Vec::new();
    loop {
        let poll = Poll::offset(next).max_messages(count).max_bytes(8 << 20);
        let records = polled(client, PARTITION, poll);
        assert_eq!(records.iter().count(), records.messages() as usize);
        read.extend(records.iter().map(Result::unwrap));
        if records.lag() == 0 {
            return read;
        }
        next = records.next_offset();
    }
}

#[test]
fn every_offset_range_is_read_correctly_from_memory_and_from_disk() {
    const PAYLOAD_BYTES: usize = 150_000;
    let dir = fresh_dir("messages_ranges");
    let (mut engine, mut client) = open_with_topic(&dir, 1, TopicConfig::default());
    let append = |range| {
        client.append(PARTITION, numbered_batch(range, PAYLOAD_BYTES), Ack::Written).wait().unwrap()
    };
    let times = [0..4, 4..8, 8..12].map(|range| append(range).base_timestamp);
    for _ in ["memory", "disk"] {
        for (start, count) in (0..12_u8).flat_map(|start| [1, 3, 12].map(|count| (start, count))) {
            let read = read_to_end(&client, start.into(), count);
            assert_eq!(read.len(), usize::from(12 - start));
            for (n, record) in (start..).zip(read) {
                assert_eq!(record.offset(), u64::from(n));
                assert_eq!(record.timestamp(), times[usize::from(n / 4)]);
                assert_is_message_number(&record, n, PAYLOAD_BYTES);
                assert!(record.into_payload() == vec![n; PAYLOAD_BYTES]);
            }
        }
        engine.close_blocking().unwrap();
        (engine, client) = reopen_and_assert_clean_shutdown(&dir, 1);
    }
}

#[test]
fn record_payloads_point_into_the_polled_buffers_without_a_copy() {
    let (_engine, client) =
        open_with_topic(&fresh_dir("messages_views"), 1, TopicConfig::default());
    client.append(PARTITION, numbered_batch(0..5, 100), Ack::Durable).wait().unwrap();
    let records = polled(&client, PARTITION, Poll::offset(2));
    let payloads: Vec<_> = records.iter().map(|record| record.unwrap().into_payload()).collect();
    assert_eq!(payloads.len(), 3);
    for payload in payloads {
        let holds = |slice: &corelog::Bytes| slice.as_ptr_range().contains(&payload.as_ptr());
        assert!(records.slices().iter().any(holds));
    }
}

/// Sets `offset_delta` to 7 in every frame. The Iggy server stores such batches, because it keeps
/// the deltas that a producer sent.
fn with_wrong_offset_deltas(mut bytes: Vec<u8>) -> Vec<u8> {
    let batch = UnverifiedBatch::new(&bytes).unwrap().verify().unwrap();
    let lengths: Vec<_> = batch.frames().map(|frame| frame.bytes().len()).collect();
    let mut header = BatchHeader { base_timestamp: 1, ..*batch.header() };
    let mut covered = [&header.encode()[..40], &header.message_count.to_le_bytes()].concat();
    let mut at = 256;
    for len in lengths {
        let frame = &mut bytes[at..at + len];
        frame[24..28].copy_from_slice(&7_u32.to_le_bytes());
        let sum = xxh3(&frame[8..]).to_le_bytes();
        frame[..8].copy_from_slice(&sum);
        covered.extend(sum);
        at += len;
    }
    header.batch_checksum = xxh3(&covered);
    bytes[..256].copy_from_slice(&header.encode());
    bytes
}

#[test]
fn messages_in_an_iggy_segment_get_consecutive_offsets_despite_wrong_offset_deltas() {
    let dir = fresh_dir("messages_adopted");
    let partition = partition_dir(&dir, PARTITION);
    fs::create_dir_all(&partition).unwrap();
    let segment = with_wrong_offset_deltas(numbered_batch(0..4, 10));
    fs::write(partition.join("00000000000000000000.log"), segment).unwrap();
    let (_engine, client) = open_and_adopt_segments(&dir);
    let adopted = polled(&client, PARTITION, Poll::first());
    let again = adopted.batches().next().unwrap().unwrap().to_appendable().unwrap();
    client.append(PARTITION, again, Ack::Appended).wait().unwrap();
    let read = read_to_end(&client, 1, 100);
    assert_eq!(read.len(), 7);
    for (n, record) in (1..).zip(read) {
        assert_eq!(record.offset(), u64::from(n));
        assert_is_message_number(&record, n % 4, 10);
    }
}

#[test]
fn a_poll_at_or_beyond_the_end_of_the_log_reports_zero_lag() {
    let (_engine, client) = open_with_topic(&fresh_dir("messages_lag"), 1, TopicConfig::default());
    client.append(PARTITION, tagged_batch(0, 5, 10), Ack::Appended).wait().unwrap();
    let poll = |offset| polled(&client, PARTITION, Poll::offset(offset).max_messages(2));
    assert_eq!([0, 3, 5, 1_000_000].map(|offset| poll(offset).lag()), [3, 0, 0, 0]);
    let beyond = poll(1_000_000);
    assert_eq!((beyond.next_offset(), beyond.end_offset()), (1_000_000, 5));
    assert_eq!(beyond.iter().count(), 0);
}

#[test]
fn a_batch_polled_from_its_middle_can_be_appended_again() {
    let (_engine, client) = open_with_topic(&fresh_dir("messages_again"), 1, default_partitions(2));
    let copy = nth_partition(1);
    client.append(PARTITION, numbered_batch(0..6, 20), Ack::Appended).wait().unwrap();
    let records = polled(&client, PARTITION, Poll::offset(2).max_messages(3));
    let sliced = records.batches().next().unwrap().unwrap();
    let verbatim = client.append(copy, sliced.bytes().to_vec(), Ack::Appended).wait();
    assert!(matches!(verbatim, Err(AppendError::Refused(_))));

    client.append(copy, sliced.to_appendable().unwrap(), Ack::Appended).wait().unwrap();
    let read: Vec<_> = records.iter().map(Result::unwrap).collect();
    let rebuilt = BatchBuilder::build(read.iter().map(Record::to_message)).unwrap();
    client.append(copy, rebuilt, Ack::Appended).wait().unwrap();

    let copied = polled(&client, copy, Poll::first());
    assert_eq!(copied.messages(), 6);
    for (n, record) in [2, 3, 4, 2, 3, 4].into_iter().zip(copied) {
        assert_is_message_number(&record.unwrap(), n, 20);
    }
}

#[test]
fn re_encoding_a_corrupt_polled_batch_does_not_make_it_valid_for_appending() {
    let mut damaged = with_wrong_offset_deltas(numbered_batch(0..2, 10));
    let appendable = |bytes: &[u8]| {
        UnverifiedBatch::new(bytes).unwrap().verify_layout().unwrap().to_appendable()
    };
    assert_eq!(appendable(&damaged), numbered_batch(0..2, 10));
    damaged[256 + 48] ^= 1;
    assert_eq!(corelog::internal::format::admit(&appendable(&damaged)).unwrap_err().at, 256);
}
