//! Generates producer batches. Each message id encodes the batch's number and the message's index,
//! so the oracle can identify a frame from its bytes alone.

use bytes::Bytes;
use corelog_format::{BatchBuilder, Message};
use corelog_io::sim::Rng;

/// Bytes before the first frame of a batch.
const BATCH_HEADER_LEN: usize = 256;

/// The size limits of a partition's generated batches.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct BatchSizes {
    /// The maximum number of messages in a batch. The minimum is 1.
    pub(crate) max_messages: u64,
    /// The approximate maximum of payload bytes in a batch.
    pub(crate) max_bytes: u64,
    /// One batch in this many is up to sixteen times as large.
    pub(crate) large_one_in: u64,
}

/// A batch as a producer sent it.
pub(crate) struct ProducerBatch {
    pub(crate) bytes: Bytes,
    /// The end position of each frame, relative to the start of the first frame.
    pub(crate) frame_end_positions: Vec<usize>,
}

impl ProducerBatch {
    /// Generates batch `number` with random content. Each message id holds `number` and the
    /// message's index in the batch.
    pub(crate) fn random(number: u64, sizes: BatchSizes, rng: &mut Rng) -> Self {
        let count = rng.between(1, sizes.max_messages) as usize;
        let max_bytes =
            if rng.chance(1, sizes.large_one_in) { sizes.max_bytes * 16 } else { sizes.max_bytes };
        let max_payload_len = (max_bytes / count as u64).max(1);
        let mut builder = BatchBuilder::with_capacity(BATCH_HEADER_LEN);
        let mut payload = Vec::new();
        let mut frame_ends = Vec::with_capacity(count);
        for index in 0..count {
            payload.clear();
            let len = rng.below(max_payload_len + 1) as usize;
            // Runs of zeros resemble the unwritten end of a log, and must not be mistaken for it.
            let zeros = rng.chance(1, 16);
            payload.resize(len, 0);
            if !zeros {
                rng.fill(&mut payload);
            }
            let message = Message::new(&payload)
                .id(message_id(number, index))
                .origin_timestamp(1_000 + rng.below(1_000));
            builder.push(message).expect("far below the limits of a batch");
            frame_ends.push(builder.batch_length() - BATCH_HEADER_LEN);
        }
        let bytes = builder.finish().expect("at least one message").into();
        ProducerBatch { bytes, frame_end_positions: frame_ends }
    }

    pub(crate) fn message_count(&self) -> usize {
        self.frame_end_positions.len()
    }

    /// Returns the bytes of the frames `from..to`, as they were sent.
    pub(crate) fn frames(&self, from: usize, to: usize) -> &[u8] {
        let start = if from == 0 { 0 } else { self.frame_end_positions[from - 1] };
        &self.bytes[BATCH_HEADER_LEN + start..BATCH_HEADER_LEN + self.frame_end_positions[to - 1]]
    }

    /// The header as it was sent.
    pub(crate) fn header(&self) -> &[u8] {
        &self.bytes[..BATCH_HEADER_LEN]
    }
}

pub(crate) fn message_id(number: u64, index: usize) -> u128 {
    u128::from(number) << 32 | index as u128
}

/// Returns the batch's number and the message's index in the batch.
pub(crate) fn batch_number_and_message_index(message_id: u128) -> (u64, usize) {
    ((message_id >> 32) as u64, (message_id & 0xffff_ffff) as usize)
}
