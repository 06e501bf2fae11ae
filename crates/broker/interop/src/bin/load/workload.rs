//! The workloads, and the messages that they send.

use bytes::Bytes;
use corelog_io::sim::Rng;
use iggy::prelude::{IggyMessage, PolledMessages};

/// The length of a message's payload, in bytes.
pub const PAYLOAD_BYTES: usize = 1000;

/// The length of a wire frame's header, and also of a batch header, in bytes.
pub const FRAME_OR_BATCH_HEADER_BYTES: usize = 256;
/// The length of a message header, in bytes.
const MESSAGE_HEADER_BYTES: usize = 48;

/// The kind of request that a workload's clients make.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RequestKind {
    /// Each client sends batches to its own partition, one at a time.
    Send,
    /// Each client polls its own partition from beginning to end.
    Poll,
    /// Each client repeatedly polls the last batches of its partition.
    PollTail,
}

/// A workload: the number of clients, their kind of request, and the batch size.
#[derive(Debug, Clone, Copy)]
pub struct Workload {
    pub name: &'static str,
    pub clients: usize,
    /// Messages per measured request.
    pub messages_per_request: u32,
    /// Messages per batch in the log.
    pub messages_per_stored_batch: u32,
    pub request_kind: RequestKind,
}

pub const WORKLOADS: [Workload; 15] = [
    producer_workload("2 producers x 1,000", 2, 1000),
    consumer_workload("2 consumers x 1,000", 2, 1000, 1000),
    Workload {
        request_kind: RequestKind::PollTail,
        ..consumer_workload("2 consumers x 1,000 in memory", 2, 1000, 1000)
    },
    consumer_workload("2 consumers x 100", 2, 100, 100),
    consumer_workload("4 consumers x 100", 4, 100, 100),
    consumer_workload("8 consumers x 100", 8, 100, 100),
    consumer_workload("32 consumers x 100", 32, 100, 100),
    consumer_workload("64 consumers x 100", 64, 100, 100),
    consumer_workload("256 consumers x 100", 256, 100, 100),
    consumer_workload("8 consumers x 10 of 1,000", 8, 10, 1000),
    consumer_workload("8 consumers x 1", 8, 1, 1),
    producer_workload("8 producers x 1", 8, 1),
    producer_workload("8 producers x 10", 8, 10),
    producer_workload("8 producers x 100", 8, 100),
    producer_workload("8 producers x 1,000", 8, 1000),
];

const fn producer_workload(name: &'static str, clients: usize, batch: u32) -> Workload {
    Workload {
        name,
        clients,
        messages_per_request: batch,
        messages_per_stored_batch: batch,
        request_kind: RequestKind::Send,
    }
}

const fn consumer_workload(
    name: &'static str,
    clients: usize,
    batch: u32,
    stored_batch: u32,
) -> Workload {
    Workload {
        name,
        clients,
        messages_per_request: batch,
        messages_per_stored_batch: stored_batch,
        request_kind: RequestKind::Poll,
    }
}

impl Workload {
    /// Returns the sizes of a request and of its reply on the wire, in bytes.
    pub fn request_and_reply_sizes(&self) -> (usize, usize) {
        let batch = FRAME_OR_BATCH_HEADER_BYTES
            + self.messages_per_request as usize * (MESSAGE_HEADER_BYTES + PAYLOAD_BYTES);
        // The small constants approximate the rest of each body, such as the stream and topic
        // names.
        match self.request_kind {
            RequestKind::Send => {
                (FRAME_OR_BATCH_HEADER_BYTES + 40 + batch, FRAME_OR_BATCH_HEADER_BYTES + 24)
            }
            RequestKind::Poll | RequestKind::PollTail => {
                (FRAME_OR_BATCH_HEADER_BYTES + 50, FRAME_OR_BATCH_HEADER_BYTES + 16 + batch)
            }
        }
    }

    /// Returns the payload bytes that one request transfers.
    pub fn payload_bytes_per_request(&self) -> u64 {
        u64::from(self.messages_per_request) * PAYLOAD_BYTES as u64
    }
}

/// Returns the batch of `len` messages that client `number` sends repeatedly.
pub fn batch_for_client(number: usize, len: u32) -> Vec<IggyMessage> {
    let message =
        |index| IggyMessage::builder().payload(payload(number, u64::from(index))).build().unwrap();
    (0..len).map(message).collect()
}

/// Returns a pseudo-random payload that is derived from the client's number and the message's index
/// in the batch.
fn payload(number: usize, index: u64) -> Bytes {
    Bytes::from(Rng::new((number as u64) << 32 | index).bytes(PAYLOAD_BYTES))
}

/// Checks that `polled` has consecutive offsets from `offset`. Also compares the first and last
/// payload with those that client `number` sent in batches of `batch` messages.
pub fn verify_polled_messages(polled: &PolledMessages, offset: u64, number: usize, batch: u32) {
    for (expected, message) in (offset..).zip(&polled.messages) {
        assert_eq!(message.header.offset, expected, "stream {number}");
    }
    for message in polled.messages.first().iter().chain(&polled.messages.last()) {
        let offset = message.header.offset;
        let sent = payload(number, offset % u64::from(batch));
        assert_eq!(message.payload, sent, "message {offset} of stream {number}");
    }
}
