//! Message contents: generated from a seed, different for every batch, and verifiable when read
//! back.
//!
//! A few template batches are built once with the producers' batch builder. Each batch is a
//! template whose first frame has an id that encodes the producer, partition and sequence number.
//! Deriving a batch recomputes only one frame's checksum, so a producer spends its time on
//! appending. The `check` module verifies the batches that are read back.

mod batch_buffer_pool;
mod template;

use std::ops::Range;

use corelog_format::{BatchHeader, BuildError, FRAME_HEADER_LEN};
use corelog_io::sim::Rng;
use serde::{Deserialize, Serialize};

pub use self::batch_buffer_pool::Outbox;
use self::template::BatchTemplate;

/// The number of templates if all batches have the same size. A few are enough: batches start at
/// varying positions within a disk block, so even batches from the same template give blocks with
/// different bytes, and a misplaced block is detected.
const FIXED_SIZE_TEMPLATE_COUNT: usize = 4;

/// The number of templates if sizes are random: enough for their mean size to be near the range's
/// mean. Fewer are built if they exceed [`TEMPLATE_BYTES_LIMIT`].
const RANDOM_SIZE_TEMPLATE_COUNT: usize = 64;

/// The approximate limit on the total size of the templates. The first
/// [`FIXED_SIZE_TEMPLATE_COUNT`] are always built.
const TEMPLATE_BYTES_LIMIT: usize = 64 << 20;

/// How many messages a batch has and how large they are. Ranges are half-open and not empty.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sizes {
    /// The number of messages per batch, at least 1.
    pub messages: Range<u32>,
    /// The payload size of a message in bytes.
    pub payload: Range<usize>,
}

impl Sizes {
    /// Returns sizes with a fixed message count and payload size.
    pub fn fixed(messages: u32, payload_bytes: usize) -> Sizes {
        Sizes { messages: messages..messages + 1, payload: payload_bytes..payload_bytes + 1 }
    }

    fn are_all_batches_same_size(&self) -> bool {
        self.messages.len() == 1 && self.payload.len() == 1
    }
}

/// Identifies a batch by round, producer, partition and sequence number. It is stored as the id of
/// the first message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BatchId {
    /// The number of the benchmark round.
    pub round: u32,
    /// The producer's number.
    pub producer: u16,
    /// The partition's number.
    pub partition: u32,
    /// The zero-based number of this batch among the producer's batches to this partition.
    pub sequence: u32,
}

impl BatchId {
    /// Encodes this as a message id.
    pub fn encode(self) -> u128 {
        u128::from(self.round) << 96
            | u128::from(self.producer) << 64
            | u128::from(self.partition) << 32
            | u128::from(self.sequence)
    }

    /// Decodes a message id. Returns `None` for an id that `encode` cannot produce.
    pub fn decode(id: u128) -> Option<BatchId> {
        let word = |shift: u32| (id >> shift) as u32;
        let producer = u16::try_from(word(64)).ok()?;
        Some(BatchId { round: word(96), producer, partition: word(32), sequence: word(0) })
    }

    /// Returns which of `count` templates this batch uses. Consecutive batches use consecutive
    /// templates.
    fn template_index(self, count: usize) -> usize {
        (self.sequence as usize + self.partition as usize + usize::from(self.producer)) % count
    }
}

/// The contents of all batches of a run, looked up by batch id.
#[derive(Debug)]
pub struct Content {
    templates: Vec<BatchTemplate>,
}

impl Content {
    /// Creates content for batches of `messages` messages (at least 1) with `payload_bytes` random
    /// bytes each.
    pub fn new(seed: u64, messages: u32, payload_bytes: usize) -> Result<Content, BuildError> {
        Content::of(seed, &Sizes::fixed(messages, payload_bytes))
    }

    /// Creates content for batches of the given `sizes`.
    pub fn of(seed: u64, sizes: &Sizes) -> Result<Content, BuildError> {
        let count = if sizes.are_all_batches_same_size() {
            FIXED_SIZE_TEMPLATE_COUNT
        } else {
            RANDOM_SIZE_TEMPLATE_COUNT
        };
        let mut templates = Vec::with_capacity(count);
        let mut bytes = 0;
        for number in 0..count as u64 {
            if number >= FIXED_SIZE_TEMPLATE_COUNT as u64 && bytes > TEMPLATE_BYTES_LIMIT {
                break;
            }
            let template = BatchTemplate::new(&mut Rng::new(seed ^ number << 56), sizes)?;
            bytes += template.bytes().len();
            templates.push(template);
        }
        Ok(Content { templates })
    }

    /// Returns the number of messages in batch `id`.
    pub fn message_count(&self, id: BatchId) -> u32 {
        self.template(id).message_count()
    }

    /// Returns the number of messages in the first `batches` batches with the producer and
    /// partition of `first`.
    pub fn messages_of(&self, first: BatchId, batches: u32) -> u64 {
        let count = self.templates.len() as u32;
        let messages = |sequence| u64::from(self.message_count(BatchId { sequence, ..first }));
        let all: u64 = (0..count).map(messages).sum();
        all * u64::from(batches / count) + (0..batches % count).map(messages).sum::<u64>()
    }

    /// Returns the length of batch `id` in bytes.
    pub fn batch_len(&self, id: BatchId) -> usize {
        self.template(id).bytes().len()
    }

    /// Returns the length of the longest batch in bytes.
    pub fn batch_len_max(&self) -> usize {
        self.templates.iter().map(|template| template.bytes().len()).max().unwrap_or(0)
    }

    /// Returns the mean length of a batch in bytes.
    pub fn batch_len_mean(&self) -> u64 {
        let bytes: usize = self.templates.iter().map(|template| template.bytes().len()).sum();
        (bytes / self.templates.len()) as u64
    }

    /// Returns the mean number of messages per batch.
    pub fn messages_mean(&self) -> f64 {
        let messages = self.templates.iter().map(|one| f64::from(one.message_count()));
        messages.sum::<f64>() / self.templates.len() as f64
    }

    /// Returns all frames of batch `id` except the first. They are identical to the template's.
    pub fn shared_frames(&self, id: BatchId) -> &[u8] {
        let template = self.template(id);
        &template.frames()[template.first_frame_len()..]
    }

    /// Returns the position of frame `index` of batch `id`, relative to the first frame. If `index`
    /// is the message count, returns the end of the last frame.
    pub fn frame_start(&self, id: BatchId, index: u32) -> usize {
        self.template(id).frame_start(index)
    }

    /// Returns the header of the first frame of batch `id`. That frame's payload is the same as in
    /// the template.
    pub fn first_frame_header(&self, id: BatchId) -> [u8; FRAME_HEADER_LEN] {
        self.template(id).first_frame_header(id)
    }

    /// Returns the first frame of the template for batch `id`, without the batch id written into
    /// it.
    pub fn first_frame(&self, id: BatchId) -> &[u8] {
        let template = self.template(id);
        &template.frames()[..template.first_frame_len()]
    }

    /// Returns the expected stored header for frames `first..first + count` of batch `id`. Only the
    /// three fields that storage assigns (partition id, base offset and base timestamp) are taken
    /// from `stamped`.
    pub fn stored_header(
        &self,
        id: BatchId,
        first: u32,
        count: u32,
        stamped: &BatchHeader,
    ) -> BatchHeader {
        self.template(id).expected_stored_header(id, first, count, stamped)
    }

    fn template(&self, id: BatchId) -> &BatchTemplate {
        &self.templates[self.template_index(id)]
    }

    fn template_index(&self, id: BatchId) -> usize {
        id.template_index(self.templates.len())
    }
}

/// Returns a random number in `start..end`, which must not be empty. A range of one number does not
/// advance `rng`. The `verify` command uses this to regenerate the contents of kept files, so its
/// results must never change.
pub(crate) fn random_in_range(rng: &mut corelog_io::sim::Rng, start: u64, end: u64) -> u64 {
    assert!(start < end, "{start}..{end} is empty");
    if end - start == 1 { start } else { start + rng.next_u64() % (end - start) }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use corelog_format::{UnverifiedBatch, admit};

    use super::*;

    fn batch_id(sequence: u32) -> BatchId {
        BatchId { round: 3, producer: 7, partition: 70_000, sequence }
    }

    #[test]
    fn batch_ids_round_trip_through_message_ids() {
        assert_eq!(BatchId::decode(batch_id(9).encode()), Some(batch_id(9)));
        assert_eq!(BatchId::decode(0x1_0000 << 64), None);
    }

    #[test]
    fn every_generated_batch_is_valid_and_unique() {
        for (messages, payload) in [(1, 0), (1, 1), (3, 100), (50, 1000)] {
            let content = Content::new(5, messages, payload).unwrap();
            let mut outbox = Outbox::new(&content);
            let mut seen = std::collections::HashSet::new();
            for sequence in 0..20 {
                let batch = outbox.batch(batch_id(sequence));
                assert_eq!(batch.len(), content.batch_len(batch_id(sequence)));
                assert_eq!(admit(&batch).unwrap().message_count(), messages);
                assert!(seen.insert(batch.to_vec()), "batch {sequence} repeats an earlier one");
            }
        }
    }

    #[test]
    fn generating_a_batch_does_not_overwrite_a_buffer_that_is_still_in_use() {
        let content = Content::new(5, 2, 30).unwrap();
        let mut outbox = Outbox::new(&content);
        let held: Vec<Bytes> = (0..10).map(|sequence| outbox.batch(batch_id(sequence))).collect();
        for (sequence, batch) in held.iter().enumerate() {
            let verified = UnverifiedBatch::new(batch).unwrap().verify().unwrap();
            let first = verified.frames().next().unwrap();
            assert_eq!(BatchId::decode(first.id()), Some(batch_id(sequence as u32)));
        }
    }

    #[test]
    fn released_buffers_are_reused() {
        let content = Content::new(5, 2, 30).unwrap();
        let mut outbox = Outbox::new(&content);
        let mut addresses = std::collections::HashSet::new();
        for sequence in 0..100 {
            addresses.insert(outbox.batch(batch_id(sequence)).as_ptr() as usize);
        }
        assert_eq!(addresses.len(), FIXED_SIZE_TEMPLATE_COUNT);
    }

    #[test]
    fn content_is_repeatable_for_a_seed_and_differs_between_seeds() {
        let bytes = |seed| {
            let content = Content::new(seed, 2, 100).unwrap();
            Outbox::new(&content).batch(batch_id(0)).to_vec()
        };
        assert_eq!(bytes(1), bytes(1));
        assert_ne!(bytes(1), bytes(2));
    }

    #[test]
    fn random_sizes_stay_within_their_ranges_and_cover_most_of_them() {
        let sizes = Sizes { messages: 2..9, payload: 0..500 };
        let content = Content::of(5, &sizes).unwrap();
        let mut outbox = Outbox::new(&content);
        let mut counts = Vec::new();
        let mut payloads = Vec::new();
        for sequence in 0..200 {
            let batch = outbox.batch(batch_id(sequence));
            assert_eq!(batch.len(), content.batch_len(batch_id(sequence)));
            assert!(batch.len() <= content.batch_len_max());
            assert_eq!(
                admit(&batch).unwrap().message_count(),
                content.message_count(batch_id(sequence))
            );
            let batch = UnverifiedBatch::new(&batch).unwrap().verify().unwrap();
            counts.push(batch.header().message_count as usize);
            for frame in batch.frames() {
                payloads.push(frame.payload().len());
            }
        }
        for (drawn, range) in [(counts, 2..9), (payloads, 0..500)] {
            assert!(drawn.iter().all(|one| range.contains(one)), "{range:?}");
            let spread = drawn.iter().max().unwrap() - drawn.iter().min().unwrap();
            assert!(spread >= range.len() * 3 / 4, "{spread} of {range:?}");
        }
    }

    #[test]
    fn the_computed_message_total_equals_the_sum_over_all_batches() {
        let content = Content::of(5, &Sizes { messages: 1..20, ..Sizes::fixed(1, 1) }).unwrap();
        for batches in [0, 1, 63, 64, 65, 1000] {
            let one_by_one: u64 = (0..batches)
                .map(|sequence| u64::from(content.message_count(batch_id(sequence))))
                .sum();
            assert_eq!(content.messages_of(batch_id(0), batches), one_by_one);
        }
    }
}
