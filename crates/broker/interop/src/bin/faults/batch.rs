//! Self-describing test batches: each payload identifies its batch, and the rest of the payload is
//! derived from that.

use crate::random::RngExt;
use std::sync::LazyLock;

use corelog_io::sim::Rng;
use iggy::prelude::*;

/// The length of a payload's header: the batch's number, message count and payload length, and the
/// message's index.
const PAYLOAD_HEADER_LEN: usize = 32;

/// Random bytes. After its header, a payload is a slice of these.
static RANDOM_FILLER_BYTES: LazyLock<Vec<u8>> = LazyLock::new(|| {
    let mut random = Rng::new(0);
    (0..1 << 17).flat_map(|_| random.next_u64().to_le_bytes()).collect()
});

/// The content of one send. No batch is sent twice, so none may be stored twice.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Batch {
    pub number: u64,
    /// The number of messages.
    pub count: u64,
    /// The length of each payload, in bytes.
    len: u64,
}

impl Batch {
    /// Creates a random batch. A large batch is near or above the size at which the Raft WAL stores
    /// only a reference to it. A small batch is stored in the Raft WAL itself.
    pub fn new(random: &mut Rng, is_large: bool) -> Batch {
        let count = random.number_in_range(1..12);
        let bytes = match is_large {
            true if random.once_in(40) => random.number_in_range(500_000..1_000_000),
            true => random.number_in_range(60_000..140_000),
            false => random.number_in_range(0..4000),
        };
        Batch {
            number: random.next_u64(),
            count: count as u64,
            len: (bytes / count).max(PAYLOAD_HEADER_LEN) as u64,
        }
    }

    /// A batch of `count` messages of `len` bytes.
    pub fn with_size(number: u64, count: u64, len: u64) -> Batch {
        Batch { number, count, len: len.max(PAYLOAD_HEADER_LEN as u64) }
    }

    pub fn total_payload_bytes(self) -> u64 {
        self.count * self.len
    }

    pub fn messages(self) -> Vec<IggyMessage> {
        let message = |index| IggyMessage::builder().payload(self.payload(index).into()).build();
        (0..self.count).map(|index| message(index).unwrap()).collect()
    }

    /// Returns the batch of a payload and the message's index in it, or `None` if the payload is
    /// damaged.
    pub fn parse_batch_and_message_index(payload: &[u8]) -> Option<(Batch, u64)> {
        let head = payload.get(..PAYLOAD_HEADER_LEN)?;
        let [number, count, len, index] =
            [0, 8, 16, 24].map(|at| u64::from_le_bytes(head[at..at + 8].try_into().unwrap()));
        let batch = Batch { number, count, len };
        let fits = index < count
            && len == payload.len() as u64
            && payload.len() < RANDOM_FILLER_BYTES.len();
        (fits && batch.payload(index) == payload).then_some((batch, index))
    }

    fn payload(self, index: u64) -> Vec<u8> {
        let mut payload = [self.number, self.count, self.len, index].map(u64::to_le_bytes).concat();
        let rest = self.len as usize - PAYLOAD_HEADER_LEN;
        let from =
            Rng::new(self.number ^ index).number_in_range(0..RANDOM_FILLER_BYTES.len() - rest);
        payload.extend_from_slice(&RANDOM_FILLER_BYTES[from..from + rest]);
        payload
    }
}
