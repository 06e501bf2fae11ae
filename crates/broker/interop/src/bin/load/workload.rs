//! The workloads, and the messages that they send.

use bytes::Bytes;
use corelog_io::sim::Rng;
use iggy::prelude::{IggyMessage, PolledMessages};

/// The length of a message's payload, in bytes.
pub const PAYLOAD: usize = 1000;

/// The length of a wire frame's header, and also of a batch header, in bytes.
pub const HEADER: usize = 256;
/// The length of a message header, in bytes.
const MESSAGE_HEADER: usize = 48;

/// The kind of request that a workload's clients make.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Activity {
    /// Each client sends batches to its own partition, one at a time.
    Send,
    /// Each client polls its own partition from beginning to end.
    Poll,
    /// Each client repeatedly polls the last batches of its partition.
    PollTail,
}

/// A workload: the number of clients, their kind of request, and the batch size.
#[derive(Debug, Clone, Copy)]
pub struct Shape {
    pub name: &'static str,
    pub clients: usize,
    /// Messages per measured request.
    pub batch: u32,
    /// Messages per batch in the log.
    pub stored_batch: u32,
    pub activity: Activity,
}

pub const SHAPES: [Shape; 15] = [
    producers("2 producers x 1,000", 2, 1000),
    consumers("2 consumers x 1,000", 2, 1000, 1000),
    Shape {
        activity: Activity::PollTail,
        ..consumers("2 consumers x 1,000 in memory", 2, 1000, 1000)
    },
    consumers("2 consumers x 100", 2, 100, 100),
    consumers("4 consumers x 100", 4, 100, 100),
    consumers("8 consumers x 100", 8, 100, 100),
    consumers("32 consumers x 100", 32, 100, 100),
    consumers("64 consumers x 100", 64, 100, 100),
    consumers("256 consumers x 100", 256, 100, 100),
    consumers("8 consumers x 10 of 1,000", 8, 10, 1000),
    consumers("8 consumers x 1", 8, 1, 1),
    producers("8 producers x 1", 8, 1),
    producers("8 producers x 10", 8, 10),
    producers("8 producers x 100", 8, 100),
    producers("8 producers x 1,000", 8, 1000),
];

const fn producers(name: &'static str, clients: usize, batch: u32) -> Shape {
    Shape { name, clients, batch, stored_batch: batch, activity: Activity::Send }
}

const fn consumers(name: &'static str, clients: usize, batch: u32, stored_batch: u32) -> Shape {
    Shape { name, clients, batch, stored_batch, activity: Activity::Poll }
}

impl Shape {
    /// Returns the sizes of a request and of its reply on the wire, in bytes.
    pub fn frame_sizes(&self) -> (usize, usize) {
        let batch = HEADER + self.batch as usize * (MESSAGE_HEADER + PAYLOAD);
        // The small constants approximate the rest of each body, such as the stream and topic
        // names.
        match self.activity {
            Activity::Send => (HEADER + 40 + batch, HEADER + 24),
            Activity::Poll | Activity::PollTail => (HEADER + 50, HEADER + 16 + batch),
        }
    }

    /// Returns the payload bytes that one request transfers.
    pub fn payload_bytes(&self) -> u64 {
        u64::from(self.batch) * PAYLOAD as u64
    }
}

/// Returns the batch of `len` messages that client `number` sends repeatedly.
pub fn messages(number: usize, len: u32) -> Vec<IggyMessage> {
    let message =
        |index| IggyMessage::builder().payload(payload(number, u64::from(index))).build().unwrap();
    (0..len).map(message).collect()
}

/// Returns a pseudo-random payload that is derived from the client's number and the message's index
/// in the batch.
fn payload(number: usize, index: u64) -> Bytes {
    Bytes::from(Rng::new((number as u64) << 32 | index).bytes(PAYLOAD))
}

/// Checks that `polled` has consecutive offsets from `offset`. Also compares the first and last
/// payload with those that client `number` sent in batches of `batch` messages.
pub fn check(polled: &PolledMessages, offset: u64, number: usize, batch: u32) {
    for (expected, message) in (offset..).zip(&polled.messages) {
        assert_eq!(message.header.offset, expected, "stream {number}");
    }
    for message in polled.messages.first().iter().chain(&polled.messages.last()) {
        let offset = message.header.offset;
        let sent = payload(number, offset % u64::from(batch));
        assert_eq!(message.payload, sent, "message {offset} of stream {number}");
    }
}
