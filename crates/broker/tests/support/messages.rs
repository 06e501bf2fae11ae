//! Requests that create a topic, send messages and poll them.

use corelog_format::UnverifiedBatch;

use crate::client::{Client, Reply, encode_name, encode_string_id, join};
use corelog::{BatchBuilder, Message};

/// The name of the test topic.
pub(crate) const TOPIC: &str = "orders";
/// The name of the test topic's stream.
pub(crate) const STREAM: &str = "shop";

/// Creates the stream and the topic.
pub(crate) fn create_test_topic(client: &mut Client, partitions: u32, options: &[u8]) {
    client.execute(128, &encode_name(STREAM)).expect_ok();
    let body =
        join([&encode_string_id(STREAM), &partitions.to_le_bytes(), &encode_name(TOPIC), options]);
    client.execute(132, &body).expect_ok();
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
