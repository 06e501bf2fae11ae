//! Template batches, and the computation of the checksums of batches derived from them.

use corelog_format::layout::frame_header;
use corelog_format::{
    BATCH_HEADER_LEN, BatchBuilder, BatchHeader, BuildError, FRAME_HEADER_LEN, Message,
    UnverifiedBatch, checksum,
};
use corelog_io::sim::Rng;

use super::{BatchId, Sizes, random_in_range};

/// The total length of the header fields that a batch's checksum covers.
const CHECKSUMMED_HEADER_LEN: usize = 44;

/// The origin timestamp of the first message, in microseconds. It is constant so that a seed always
/// produces the same bytes.
const ORIGIN_TIMESTAMP_US: u64 = 1_750_000_000_000_000;

/// A prebuilt batch from which a producer's batches are derived.
#[derive(Debug)]
pub(super) struct BatchTemplate {
    bytes: Vec<u8>,
    header: BatchHeader,
    /// The concatenated checksums of the frames, eight bytes each.
    frame_checksums: Vec<u8>,
    /// The end position of each frame, relative to the start of the first frame.
    frame_end_positions: Vec<usize>,
}

impl BatchTemplate {
    /// Builds a batch with random sizes within `sizes`. The payloads are random.
    pub(super) fn new(rng: &mut Rng, sizes: &Sizes) -> Result<BatchTemplate, BuildError> {
        let count =
            random_in_range(rng, u64::from(sizes.messages.start), u64::from(sizes.messages.end));
        let mut builder = BatchBuilder::new();
        let mut payload = Vec::new();
        let mut frame_ends = Vec::new();
        for message in 0..count {
            let len = random_in_range(rng, sizes.payload.start as u64, sizes.payload.end as u64);
            payload.clear();
            payload.resize(len as usize, 0);
            rng.fill(&mut payload);
            let id = u128::from(rng.next_u64()) << 64 | u128::from(rng.next_u64());
            let time = ORIGIN_TIMESTAMP_US + message;
            let message = Message::new(&payload).id(id).origin_timestamp(time);
            builder.push(message)?;
        }
        let bytes = builder.finish()?;
        let header = BatchHeader::parse(&bytes).expect("the builder makes batches");
        let mut frame_checksums = Vec::new();
        let mut at = 0;
        let batch = UnverifiedBatch::new(&bytes).and_then(UnverifiedBatch::verify);
        for frame in batch.expect("the builder makes batches").frames() {
            frame_checksums.extend_from_slice(&frame.bytes()[..frame_header::CHECKSUM.end()]);
            at += frame.bytes().len();
            frame_ends.push(at);
        }
        Ok(BatchTemplate { bytes, header, frame_checksums, frame_end_positions: frame_ends })
    }

    /// Returns the whole encoded batch.
    pub(super) fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Returns the batch header as the producer built it.
    pub(super) fn header(&self) -> &BatchHeader {
        &self.header
    }

    pub(super) fn message_count(&self) -> u32 {
        self.header.message_count
    }

    /// Returns the encoded frames, without the batch header.
    pub(super) fn frames(&self) -> &[u8] {
        &self.bytes[BATCH_HEADER_LEN..]
    }

    /// Returns the length of the first frame in bytes.
    pub(super) fn first_frame_len(&self) -> usize {
        self.frame_end_positions[0]
    }

    /// Returns the position of frame `index`, relative to the first frame. If `index` is the
    /// message count, returns the end of the last frame.
    pub(super) fn frame_start(&self, index: u32) -> usize {
        if index == 0 { 0 } else { self.frame_end_positions[index as usize - 1] }
    }

    /// Returns the header that the first frame has in batch `id`.
    pub(super) fn first_frame_header(&self, id: BatchId) -> [u8; FRAME_HEADER_LEN] {
        let mut frame = self.frames()[..self.first_frame_len()].to_vec();
        write_batch_id(&mut frame, id);
        *frame.first_chunk().expect("a frame begins with its header")
    }

    /// Returns the expected stored header for frames `first..first + count` of batch `id`. The
    /// fields that storage assigns are taken from `stamped`.
    pub(super) fn expected_stored_header(
        &self,
        id: BatchId,
        first: u32,
        count: u32,
        stamped: &BatchHeader,
    ) -> BatchHeader {
        let frames_len = self.frame_start(first + count) - self.frame_start(first);
        let header = BatchHeader {
            partition_id: stamped.partition_id,
            base_offset: stamped.base_offset,
            base_timestamp: stamped.base_timestamp,
            batch_length: (BATCH_HEADER_LEN + frames_len) as u64,
            message_count: count,
            ..self.header
        };
        let mut sums =
            self.frame_checksums[first as usize * 8..(first + count) as usize * 8].to_vec();
        if first == 0 {
            let frame_header = self.first_frame_header(id);
            sums[..8].copy_from_slice(&frame_header[..frame_header::CHECKSUM.end()]);
        }
        BatchHeader { batch_checksum: batch_checksum(&header, &sums), ..header }
    }
}

/// Writes `id` into a frame and updates the frame's checksum.
pub(super) fn write_batch_id(frame: &mut [u8], id: BatchId) {
    frame[frame_header::ID.at..frame_header::ID.end()].copy_from_slice(&id.encode().to_le_bytes());
    let sum = checksum::xxh3(&frame[frame_header::CHECKSUM.end()..]);
    frame[..frame_header::CHECKSUM.end()].copy_from_slice(&sum.to_le_bytes());
}

/// Computes the batch checksum over six header fields and the frames' checksums (see
/// `crates/format/FORMAT.md`).
fn batch_checksum(header: &BatchHeader, frame_checksums: &[u8]) -> u64 {
    let mut summed = Vec::with_capacity(CHECKSUMMED_HEADER_LEN + frame_checksums.len());
    for number in [
        header.partition_id,
        header.base_offset,
        header.base_timestamp,
        header.origin_timestamp,
        header.batch_length,
    ] {
        summed.extend_from_slice(&number.to_le_bytes());
    }
    summed.extend_from_slice(&header.message_count.to_le_bytes());
    summed.extend_from_slice(frame_checksums);
    checksum::xxh3(&summed)
}
