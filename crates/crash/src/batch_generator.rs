//! Generates batches from a seed. The checker regenerates each stored batch and compares it byte
//! for byte.
//!
//! Each message's id contains the key of its batch, so a stored batch identifies itself, and its
//! expected contents follow from that key.

use bytes::Bytes;
use corelog::{BatchBuilder, Message, PartitionId, Records};
use corelog_format::{
    BATCH_HEADER_LEN, BatchHeader, FRAME_HEADER_LEN, HeaderValue, UnverifiedBatch,
};
use corelog_io::sim::Rng;
use serde::{Deserialize, Serialize};

/// The default maximum size of a batch. One such batch is enough to trigger a write in the topics
/// with low write thresholds, and fills a large part of the smallest segment (1 MiB).
const DEFAULT_MAX_BATCH_BYTES: usize = 300 << 10;
/// The earliest origin timestamp of any message, in microseconds since the Unix epoch.
const MIN_ORIGIN_TIMESTAMP_US: u64 = 1_700_000_000_000_000;

/// Identifies a batch within a partition. The same key always has the same bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct BatchKey {
    /// The producer's id.
    pub producer: u32,
    /// The producer's sequence number for the batch. It increases with each append, also across
    /// restarts.
    pub number: u64,
}

impl BatchKey {
    /// Returns the key of the `nth` batch of `producer` in one run of the process. Later runs have
    /// higher numbers.
    pub fn new(producer: u32, run_number: u32, nth: u32) -> BatchKey {
        BatchKey { producer, number: u64::from(run_number) << 32 | u64::from(nth) }
    }

    fn message_id(self, index: u32) -> u128 {
        u128::from(self.producer) << 96 | u128::from(self.number) << 32 | u128::from(index)
    }

    fn from_message_id(id: u128) -> BatchKey {
        BatchKey { producer: (id >> 96) as u32, number: (id >> 32) as u64 }
    }
}

/// A deterministic generator of batches: their bytes depend only on the seed, the size limit, the
/// partition and the key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BatchGenerator {
    seed: u64,
    max_batch_bytes: usize,
}

/// A stored batch whose frames match those generated for `key`, byte for byte.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct IdentifiedBatch {
    /// The key found in the batch.
    pub key: BatchKey,
    /// The header, as the engine stamped it. The batch and frame checksums have been verified.
    pub header: BatchHeader,
}

/// Describes how stored bytes differ from the batch that was submitted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Mismatch {
    /// A description of the expected value.
    pub expected: String,
    /// A description of the actual value.
    pub found: String,
}

impl BatchGenerator {
    /// Returns a generator for `seed`, with batches of up to about 300 KiB.
    pub fn new(seed: u64) -> BatchGenerator {
        BatchGenerator { seed, max_batch_bytes: DEFAULT_MAX_BATCH_BYTES }
    }

    /// Limits batches to about `bytes`. The share of small batches does not change.
    #[must_use]
    pub fn with_max_batch_bytes(self, bytes: usize) -> BatchGenerator {
        BatchGenerator { max_batch_bytes: bytes.max(1 << 10), ..self }
    }

    /// Returns the seed.
    pub fn seed(&self) -> u64 {
        self.seed
    }

    /// Generates the batch for `key` in `partition`, as its producer sends it.
    pub fn batch(&self, partition: PartitionId, key: BatchKey) -> Bytes {
        let PartitionId { stream, topic, partition } = partition;
        let place = [stream, topic, partition, key.producer].map(u64::from);
        let mut random =
            Rng::from_words(&[self.seed, place[0], place[1], place[2], place[3], key.number]);
        let mut builder = BatchBuilder::new();
        let mut payload = Vec::new();
        for (place, len) in self.payload_lengths(&mut random).into_iter().enumerate() {
            payload.clear();
            fill_payload(&mut random, &mut payload, len);
            let origin = MIN_ORIGIN_TIMESTAMP_US + random.below(1 << 30);
            let message = Message::new(&payload).id(key.message_id(place as u32));
            let message = message.origin_timestamp(origin);
            let number = HeaderValue::Uint64(key.number);
            let headers = [("number", number), ("kind", HeaderValue::String("crash"))];
            let headers = if random.once_in(8) { &headers[..] } else { &[] };
            builder.push(message.headers(headers)).expect("far below the limits of a batch");
        }
        builder.finish().expect("it has a message").into()
    }

    /// Picks the payload lengths of one batch. They vary where batches begin and end: inside a
    /// block, at a sector or block boundary, or across several buffers.
    fn payload_lengths(&self, random: &mut Rng) -> Vec<usize> {
        let (frames, max_len) = match random.below(16) {
            0..=4 => (1, 200),
            5..=8 => (random.between(1, 20), 1_000),
            9..=10 => (random.between(100, 400), 40),
            11..=12 => return vec![payload_len_near_sector_boundary(random)],
            13 => (random.between(1, 8), 8 << 10),
            14 => (random.between(1, 3), self.max_batch_bytes as u64 / 3),
            _ => (1, self.max_batch_bytes as u64),
        };
        let max_len = max_len.min(self.max_batch_bytes as u64 / frames);
        (0..frames).map(|_| random.below(max_len + 1) as usize).collect()
    }

    /// Checks that `bytes`, one batch read from `partition`, is complete, valid and identical to
    /// the batch generated for its key. The caller must check offsets and timestamps.
    ///
    /// # Errors
    /// A [`Mismatch`] that describes the difference.
    pub fn identify_and_verify(
        &self,
        partition: PartitionId,
        bytes: &[u8],
    ) -> Result<IdentifiedBatch, Mismatch> {
        let mismatch =
            |expected: &str, found: String| Mismatch { expected: expected.into(), found };
        let verified = UnverifiedBatch::new(bytes).and_then(UnverifiedBatch::verify_stored);
        let batch = verified.map_err(|error| mismatch("a valid batch", error.to_string()))?;
        let header = *batch.header();
        let first = batch.frames().next().map_or(0, |frame| frame.id());
        let key = BatchKey::from_message_id(first);
        if header.partition_id != u64::from(partition.partition) {
            let of = format!("{key:?} stamped as of partition {}", header.partition_id);
            return Err(mismatch("a batch of this partition", of));
        }
        let generated = self.batch(partition, key);
        let sent = BatchHeader::parse(&generated).expect("a generated batch has a valid header");
        let BatchHeader { partition_id, base_offset, base_timestamp, batch_checksum, .. } = header;
        let stamped =
            BatchHeader { partition_id, base_offset, base_timestamp, batch_checksum, ..sent };
        if header != stamped {
            return Err(mismatch(&format!("{key:?} with {stamped:?}"), format!("{header:?}")));
        }
        // Comparing slices is much faster than the search below.
        if bytes[BATCH_HEADER_LEN..] == generated[BATCH_HEADER_LEN..] {
            return Ok(IdentifiedBatch { key, header });
        }
        match (BATCH_HEADER_LEN..bytes.len()).find(|at| bytes[*at] != generated[*at]) {
            None => Ok(IdentifiedBatch { key, header }),
            Some(at) => {
                let expected = format!("{key:?} with {:#04x} at its byte {at}", generated[at]);
                Err(mismatch(&expected, format!("{:#04x}", bytes[at])))
            }
        }
    }
}

/// Checks that `records` begin at `from` and match the generated batches, without gaps. Returns the
/// offset after the last message.
pub(crate) fn verified_end_offset(
    generator: BatchGenerator,
    partition: PartitionId,
    from: u64,
    records: &Records,
) -> Result<u64, String> {
    let mut next = from;
    for batch in records.batches() {
        let batch = batch.map_err(|error| format!("at {next}: {error}"))?;
        let stored = generator.identify_and_verify(partition, batch.bytes());
        let header = stored.map_err(|mismatch| format!("at {next}: {mismatch:?}"))?.header;
        if header.base_offset != next {
            return Err(format!("served offset {} at {next}", header.base_offset));
        }
        next += u64::from(header.message_count);
    }
    match next == records.next_offset() {
        true => Ok(next),
        false => Err(format!("ended at {next} but reports {}", records.next_offset())),
    }
}

/// Returns a payload length that makes a one-message batch end within two bytes of a block or
/// sector boundary.
fn payload_len_near_sector_boundary(random: &mut Rng) -> usize {
    let unit = random.pick(&[512, 4096]);
    let end = unit * random.between(1, 8) + random.below(5) - 2;
    (end as usize).saturating_sub(BATCH_HEADER_LEN + FRAME_HEADER_LEN)
}

/// Fills a payload with random bytes, or occasionally with data that could mislead recovery: zeros
/// look like the unwritten end of a log, and an embedded batch could be found by a scan for
/// batches.
fn fill_payload(random: &mut Rng, payload: &mut Vec<u8>, len: usize) {
    match random.below(32) {
        0 | 1 => payload.resize(len, 0),
        2 => {
            let mut inner = BatchBuilder::new();
            while payload.len() < len {
                inner.push(Message::new(b"a batch in a payload")).expect("it is small");
                payload.extend_from_slice(&inner.finish().expect("it has a message"));
            }
            payload.truncate(len);
        }
        _ => payload.extend(random.bytes(len)),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    const PARTITION: PartitionId = PartitionId::new(0, 1, 2);

    /// Returns the batch with its header stamped, as the engine would store it.
    fn with_stamped_header(bytes: &[u8]) -> Vec<u8> {
        let mut admitted = corelog_format::admit(bytes).expect("our batches are admitted");
        let mut stored = bytes.to_vec();
        stored[..BATCH_HEADER_LEN].copy_from_slice(&admitted.stamp(2, 17, 1_000));
        stored
    }

    #[test]
    fn a_batch_depends_only_on_seed_partition_and_key() {
        let generator = BatchGenerator::new(7);
        let key = BatchKey::new(3, 1, 4);
        assert_eq!(generator.batch(PARTITION, key), generator.batch(PARTITION, key));
        let others = [
            BatchGenerator::new(8).batch(PARTITION, key),
            generator.batch(PartitionId::new(0, 1, 3), key),
            generator.batch(PARTITION, BatchKey::new(3, 1, 5)),
            generator.batch(PARTITION, BatchKey::new(3, 2, 4)),
            generator.batch(PARTITION, BatchKey::new(4, 1, 4)),
        ];
        assert!(others.iter().all(|other| *other != generator.batch(PARTITION, key)));
    }

    #[test]
    fn batch_sizes_cover_small_large_and_sector_boundary_cases() {
        let generator = BatchGenerator::new(1);
        let lens: Vec<usize> = (0..400)
            .map(|nth| generator.batch(PARTITION, BatchKey::new(0, 0, nth)).len())
            .collect();
        assert!(lens.iter().any(|len| *len < 400));
        assert!(lens.iter().any(|len| *len > 200 << 10));
        assert!(lens.iter().all(|len| *len < 320 << 10));
        let at_edges: BTreeSet<usize> =
            lens.iter().map(|len| (len + 2) % 512).filter(|over| *over < 5).collect();
        assert_eq!(at_edges.len(), 5, "two below to two above an edge");
    }

    #[test]
    fn verification_accepts_a_generated_batch_and_rejects_any_changed_byte() {
        let generator = BatchGenerator::new(1);
        for nth in 0..40 {
            let key = BatchKey::new(0, 0, nth);
            let stored = with_stamped_header(&generator.batch(PARTITION, key));
            let recognised =
                generator.identify_and_verify(PARTITION, &stored).expect("nothing was changed");
            assert_eq!((recognised.key, recognised.header.base_offset), (key, 17));
        }
        let stored = with_stamped_header(&generator.batch(PARTITION, BatchKey::new(0, 0, 0)));
        for at in 0..stored.len() {
            let mut changed = stored.clone();
            changed[at] ^= 0x10;
            assert!(
                generator.identify_and_verify(PARTITION, &changed).is_err(),
                "byte {at} was changed"
            );
        }
    }

    /// These batches have valid checksums, but are not the ones that were submitted.
    #[test]
    fn verification_rejects_valid_batches_of_another_seed_or_partition() {
        let key = BatchKey::new(0, 0, 0);
        let other = with_stamped_header(&BatchGenerator::new(2).batch(PARTITION, key));
        let mismatch = BatchGenerator::new(1)
            .identify_and_verify(PARTITION, &other)
            .expect_err("the batch is from another seed");
        assert!(mismatch.expected.contains("number: 0"), "{mismatch:?}");
        let here = with_stamped_header(&BatchGenerator::new(1).batch(PARTITION, key));
        let there = PartitionId::new(0, 1, 3);
        let mismatch = BatchGenerator::new(1)
            .identify_and_verify(there, &here)
            .expect_err("the batch is for partition 2");
        assert!(mismatch.found.contains("partition 2"), "{mismatch:?}");
    }
}
