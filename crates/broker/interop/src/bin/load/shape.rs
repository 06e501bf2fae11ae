//! What is measured, and the messages it is measured with.

use bytes::Bytes;
use corelog_io::sim::Rng;
use iggy::prelude::{IggyMessage, PolledMessages};

/// Payload of a message, bytes.
pub const PAYLOAD: usize = 1000;

/// Header of a frame of the wire, and of a batch in it, bytes.
pub const HEADER: usize = 256;
/// Header of a message, bytes.
const MESSAGE_HEADER: usize = 48;

/// What clients do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Activity {
    /// Each sends to a partition of its own, one batch after the other.
    Send,
    /// Each polls a partition of its own from its beginning to its end.
    Poll,
    /// Each polls the last batches of its partition again and again.
    PollTail,
}

/// A number of clients that do one thing in batches of so many messages.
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
    /// Bytes of a request and of its reply, as they go over the wire.
    pub fn frame_sizes(&self) -> (usize, usize) {
        let batch = HEADER + self.batch as usize * (MESSAGE_HEADER + PAYLOAD);
        // Names, routing, confirmations: a few dozen.
        match self.activity {
            Activity::Send => (HEADER + 40 + batch, HEADER + 24),
            Activity::Poll | Activity::PollTail => (HEADER + 50, HEADER + 16 + batch),
        }
    }

    /// Payload that one request moves, bytes.
    pub fn payload_bytes(&self) -> u64 {
        u64::from(self.batch) * PAYLOAD as u64
    }
}

/// The batch that client `number` sends again and again, of `len` messages.
pub fn messages(number: usize, len: u32) -> Vec<IggyMessage> {
    let message =
        |index| IggyMessage::builder().payload(payload(number, u64::from(index))).build().unwrap();
    (0..len).map(message).collect()
}

/// The payload of a message by its client and its place in the batch: nothing in it repeats soon.
fn payload(number: usize, index: u64) -> Bytes {
    Bytes::from(Rng::new((number as u64) << 32 | index).bytes(PAYLOAD))
}

/// Checks that `polled` goes on at `offset`, with the messages that client `number` has sent in
/// batches of `batch`; of the payloads, the first and the last one.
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
