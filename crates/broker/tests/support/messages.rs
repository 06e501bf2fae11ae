//! Requests that create a topic, send messages and poll them.

use corelog_format::UnverifiedBatch;

use crate::client::{Client, Reply, encode_name, encode_string_id, join};
use corelog::{BatchBuilder, Message};

/// The name of the test topic.
pub(crate) const TOPIC: &str = "orders";
/// The name of the test topic's stream.
pub(crate) const STREAM: &str = "shop";

/// Options for a topic whose sends are durable, and that needs few bytes to seal a segment.
pub(crate) const DURABLE_1_MIB_SEGMENTS: &[(&str, &str)] =
    &[("segment_size", "1MiB"), ("durability", "persisted")];

impl Client {
    /// Creates the stream and the topic.
    pub(crate) fn create_test_topic(&mut self, partitions: u32, options: &[(&str, &str)]) {
        self.execute(128, &encode_name(STREAM)).expect_ok();
        let body = encode_create_topic(STREAM, partitions, TOPIC, &options_block(options));
        self.execute(132, &body).expect_ok();
    }

    /// Sends `payloads` as one batch to `partition`.
    pub(crate) fn send_to(&mut self, partition: u32, payloads: &[&str]) -> Reply {
        send(self, &partition_selector(partition), payloads)
    }

    /// As [`Client::send_to`], and asserts that the send is acknowledged.
    #[track_caller]
    pub(crate) fn send_ok(&mut self, partition: u32, payloads: &[&str]) {
        assert_eq!(self.send_to(partition, payloads).status(), 0);
    }

    /// Polls without a commit, which must succeed.
    pub(crate) fn poll(&mut self, partition: u32, from: PollFrom, count: u32) -> PollReply {
        parse_poll(&self.query(100, &poll_body(partition, from, count)))
    }

    /// Checks that partition 0 has each offset's `payload` from `next` on, and returns its end.
    pub(crate) fn verify_messages(&mut self, mut next: u64, payload: fn(u64) -> String) -> u64 {
        let (messages, status) = poll_to_end(0, next, |body| self.query(100, body));
        for (offset, text) in messages {
            assert!(offset == next && text == payload(next), "offset {offset}, expected {next}");
            next += 1;
        }
        assert_eq!(status, 0, "at offset {next}");
        next
    }
}

/// Passes polls from offset `next` on to `query`, until an error or an empty reply. Returns the
/// messages and the last status.
pub(crate) fn poll_to_end(
    partition: u32,
    mut next: u64,
    mut query: impl FnMut(&[u8]) -> Reply,
) -> (Vec<(u64, String)>, u32) {
    let mut all = Vec::new();
    loop {
        let reply = query(&poll_body(partition, PollFrom::Offset(next), 100));
        let messages = if reply.status() == 0 { parse_poll(&reply).messages } else { Vec::new() };
        let Some((last, _)) = messages.last() else { return (all, reply.status()) };
        next = last + 1;
        all.extend(messages);
    }
}

pub(crate) fn encode_create_topic(
    stream: &str,
    partitions: u32,
    topic: &str,
    options: &[u8],
) -> Vec<u8> {
    join([&encode_string_id(stream), &partitions.to_le_bytes(), &encode_name(topic), options])
}

/// Encodes the creation of the group `g` in the test topic.
pub(crate) fn encode_group_creation() -> Vec<u8> {
    join([&encode_topic_path(), &encode_name("g")])
}

/// Encodes the identifiers of the group `g` in the test topic.
pub(crate) fn encoded_group_path() -> Vec<u8> {
    join([&encode_topic_path(), &encode_string_id("g")])
}

/// Encodes the send of one message.
pub(crate) fn send_body(partition: u32, payload: &str) -> Vec<u8> {
    encode_send(&partition_selector(partition), 1, &encode_batch(&[payload]))
}

/// Encodes a poll of [`ENCODED_CONSUMER`] that commits nothing.
pub(crate) fn poll_body(partition: u32, from: PollFrom, count: u32) -> Vec<u8> {
    encode_poll(&ENCODED_CONSUMER, Some(partition), from, count, false)
}

/// Encodes the identifiers of the test stream and topic.
pub(crate) fn encode_topic_path() -> Vec<u8> {
    join([&encode_string_id(STREAM), &encode_string_id(TOPIC)])
}

/// Encodes a batch with one message per payload.
pub(crate) fn encode_batch(payloads: &[&str]) -> Vec<u8> {
    let mut batch = BatchBuilder::new();
    for payload in payloads {
        batch.push(Message::new(payload.as_bytes())).unwrap();
    }
    batch.finish().unwrap().to_vec()
}

/// Encodes the body of a send. `partitioning` is already in wire format.
pub(crate) fn encode_send(partitioning: &[u8], messages: u32, batch: &[u8]) -> Vec<u8> {
    let metadata = join([&encode_topic_path(), partitioning, &messages.to_le_bytes()]);
    join([&(metadata.len() as u32).to_le_bytes(), &metadata, batch])
}

/// Encodes a partitioning that selects `partition`.
pub(crate) fn partition_selector(partition: u32) -> Vec<u8> {
    join([&[2, 4], &partition.to_le_bytes()])
}

/// Sends `payloads` as one batch.
pub(crate) fn send(client: &mut Client, partitioning: &[u8], payloads: &[&str]) -> Reply {
    client.execute(160, &encode_send(partitioning, payloads.len() as u32, &encode_batch(payloads)))
}

/// The polling strategy, which selects the first message of a poll.
#[derive(Clone, Copy)]
pub(crate) enum PollFrom {
    Offset(u64),
    Timestamp(u64),
    First,
    Last,
    Next,
}

/// Encodes the body of a poll. `consumer` is already in wire format.
pub(crate) fn encode_poll(
    consumer: &[u8],
    partition: Option<u32>,
    from: PollFrom,
    count: u32,
    auto_commit: bool,
) -> Vec<u8> {
    let (kind, value) = match from {
        PollFrom::Offset(offset) => (1, offset),
        PollFrom::Timestamp(time) => (2, time),
        PollFrom::First => (3, 0),
        PollFrom::Last => (4, 0),
        PollFrom::Next => (5, 0),
    };
    let mut flagged = vec![u8::from(partition.is_some())];
    flagged.extend_from_slice(&partition.unwrap_or(0).to_le_bytes());
    let strategy = join([&[kind], &value.to_le_bytes()]);
    let end = join([&count.to_le_bytes(), &[u8::from(auto_commit)]]);
    join([consumer, &encode_topic_path(), &flagged, &strategy, &end])
}

/// The wire encoding of the consumer with id 1.
pub(crate) const ENCODED_CONSUMER: [u8; 7] = [1, 1, 4, 1, 0, 0, 0];

/// A parsed reply to a poll.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct PollReply {
    pub(crate) partition: u32,
    pub(crate) last_offset: u64,
    /// The offset and payload of each message.
    pub(crate) messages: Vec<(u64, String)>,
}

/// Parses a poll's reply and verifies every checksum.
pub(crate) fn parse_poll(reply: &Reply) -> PollReply {
    assert_eq!(reply.status(), 0, "{reply:?}");
    let body = &reply.body;
    let count = u32::from_le_bytes(body[12..16].try_into().unwrap());
    let mut messages = Vec::new();
    let mut rest = &body[16..];
    while !rest.is_empty() {
        let (batch, remaining) = UnverifiedBatch::split_first(rest).unwrap();
        let base = batch.header().base_offset;
        let batch = batch.verify_stored().unwrap();
        for frame in batch.frames() {
            let payload = String::from_utf8(frame.payload().to_vec()).unwrap();
            messages.push((base + u64::from(frame.offset_delta()), payload));
        }
        rest = remaining;
    }
    assert_eq!(messages.len(), count as usize);
    PollReply {
        partition: u32::from_le_bytes(body[..4].try_into().unwrap()),
        last_offset: u64::from_le_bytes(body[4..12].try_into().unwrap()),
        messages,
    }
}

/// Encodes an options block with string values.
pub(crate) fn options_block(options: &[(&str, &str)]) -> Vec<u8> {
    let mut block = corelog::internal::format::OptionsBuilder::new();
    for (key, value) in options {
        block.push(key, corelog::internal::format::HeaderValue::String(value)).unwrap();
    }
    block.block().bytes().to_vec()
}
