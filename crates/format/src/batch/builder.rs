//! The batch builder for producers.
//!
//! Frames are written directly at their final position, and hashed while they are in the CPU's cache.
//! A frame's checksum covers its `timestamp_delta`, which counts from the batch's earliest message.
//! That is assumed to be the first one. If it is not, finishing corrects the deltas and checksums.

use crate::USER_HEADERS_BYTES_MAX;
use crate::checksum::{self, BufferedXxh3};
use crate::layout::frame_header as at;

use super::{
    AsMessage, BATCH_BYTES_MAX, BATCH_HEADER_LEN, BatchHeader, BuildError, FRAME_HEADER_LEN, Frame,
    Message,
};

/// The maximum number of bytes that `build` preallocates for frames. It caps an estimate that is
/// based on the first frame.
const PREALLOCATION_BYTES_MAX: usize = 4 << 20;

/// Encodes messages into a batch, the unit of an append. It can be reused after
/// [`BatchBuilder::finish`].
///
/// ```
/// use corelog_format::{BatchBuilder, Message, admit};
///
/// let mut builder = BatchBuilder::new();
/// builder.push(Message::new(b"hello").id(1).origin_timestamp(1_700_000_000_000_000))?;
/// builder.push(Message::new(b"world").id(2).origin_timestamp(1_700_000_000_000_250))?;
/// let batch = builder.finish()?;
/// assert_eq!(admit(&batch)?.message_count(), 2);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug, Default)]
pub struct BatchBuilder {
    /// Space for the batch header, followed by the frames. Empty until the first message is pushed.
    bytes: Vec<u8>,
    message_count: u32,
    /// The first, the earliest and the latest origin timestamp. Valid only if the batch has messages.
    first_origin_timestamp: u64,
    earliest_origin_timestamp: u64,
    latest_origin_timestamp: u64,
    /// The length of the batch that [`BatchBuilder::finish`] has just returned, or 0.
    previous_batch_len: usize,
}

impl BatchBuilder {
    /// Creates an empty builder, without allocating.
    pub fn new() -> Self {
        BatchBuilder::default()
    }

    /// Creates an empty builder with capacity for a batch of `bytes` bytes, including the header.
    pub fn with_capacity(bytes: usize) -> Self {
        let bytes = bytes.min(BATCH_BYTES_MAX as usize);
        BatchBuilder { bytes: Vec::with_capacity(bytes), ..BatchBuilder::default() }
    }

    /// Encodes `messages` as one batch.
    ///
    /// # Errors
    /// As [`BatchBuilder::push`] and [`BatchBuilder::finish`].
    pub fn build<'a>(
        messages: impl IntoIterator<Item = Message<'a>>,
    ) -> Result<Vec<u8>, BuildError> {
        BatchBuilder::build_from(messages, Vec::with_capacity)
    }

    /// Like [`BatchBuilder::build`]. It takes no item after the one that is refused. `allocate`
    /// returns an empty buffer for a batch of the given estimated length.
    pub(super) fn build_from(
        messages: impl IntoIterator<Item: AsMessage>,
        allocate: impl FnOnce(usize) -> Vec<u8>,
    ) -> Result<Vec<u8>, BuildError> {
        let mut messages = messages.into_iter();
        let first = messages.next().ok_or(BuildError::Empty)?;
        let first = first.as_message();
        // Messages tend to have similar sizes, so an estimate from the first message usually avoids
        // reallocations.
        let frames = first.min_frame_len().saturating_mul(messages.size_hint().0.saturating_add(1));
        let bytes = allocate(BATCH_HEADER_LEN + frames.min(PREALLOCATION_BYTES_MAX));
        let mut builder = BatchBuilder { bytes, ..BatchBuilder::default() };
        builder.push(first)?;
        messages.try_for_each(|message| builder.push(message.as_message()))?;
        let mut batch = builder.finish()?;
        // The engine's memory limits count a batch's length and not its capacity, so release the
        // excess of an overestimate.
        batch.shrink_to(2 * batch.len());
        Ok(batch)
    }

    /// Messages pushed since the last finish.
    pub fn message_count(&self) -> u32 {
        self.message_count
    }

    /// The encoded size of the batch so far in bytes, or 0 if it is empty.
    pub fn batch_length(&self) -> usize {
        self.bytes.len()
    }

    /// Copies a message into the batch. Its `offset_delta` is its index in the batch.
    ///
    /// # Errors
    /// `BatchFull` or `SpanTooLong` if the message needs a new batch, and `MessageTooLong` or
    /// `UserHeaders` if it is invalid: see [`BuildError`]. The builder is then unchanged.
    pub fn push(&mut self, message: Message<'_>) -> Result<(), BuildError> {
        let (earliest, latest) = self.min_max_timestamps_including(message.origin_timestamp)?;
        // Check the size before copying anything. This does not count user headers that are not
        // encoded yet, so `put_frame` checks again after encoding them.
        self.check_frame_fits(message.payload.len().saturating_add(message.encoded_headers_len()))?;
        let before = self.bytes.len();
        if let Err(error) = self.put_frame(&message) {
            self.bytes.truncate(before);
            return Err(error);
        }
        self.message_count += 1;
        (self.earliest_origin_timestamp, self.latest_origin_timestamp) = (earliest, latest);
        Ok(())
    }

    fn put_frame(&mut self, message: &Message<'_>) -> Result<(), BuildError> {
        let frame_len = message.min_frame_len();
        if self.message_count == 0 {
            // This batch is probably as long as the previous batch, so reserving that length
            // usually avoids reallocations.
            let expected = std::mem::take(&mut self.previous_batch_len);
            self.bytes.reserve(expected.max(BATCH_HEADER_LEN + frame_len));
            self.bytes.resize(BATCH_HEADER_LEN, 0);
            self.first_origin_timestamp = message.origin_timestamp;
        }
        let start = self.bytes.len();
        self.bytes.reserve(frame_len);
        let mut header = [0; FRAME_HEADER_LEN];
        self.bytes.extend_from_slice(&header);
        self.bytes.extend_from_slice(message.payload);
        let headers_start = self.bytes.len();
        message
            .put_headers(&mut self.bytes, USER_HEADERS_BYTES_MAX)
            .map_err(BuildError::UserHeaders)?;
        let headers_length = self.bytes.len() - headers_start;
        check_batch_size_limit(start, self.bytes.len())?;

        // The delta of an earlier message wraps around, and does so again when it is corrected.
        let delta = message.origin_timestamp.wrapping_sub(self.first_origin_timestamp);
        at::TIMESTAMP_DELTA.put_u32(&mut header, delta as u32);
        at::ID.put_u128(&mut header, message.id);
        at::OFFSET_DELTA.put_u32(&mut header, self.message_count);
        // Both lengths fit in a u32, because `check_batch_size_limit` limits the batch to 64 MiB.
        at::USER_HEADERS_LENGTH.put_u32(&mut header, headers_length as u32);
        at::PAYLOAD_LENGTH.put_u32(&mut header, message.payload.len() as u32);
        self.bytes[start..start + FRAME_HEADER_LEN].copy_from_slice(&header);
        fill_checksum(&mut self.bytes[start..]);
        Ok(())
    }

    /// Fails if a frame with `body` bytes of payload and user headers would exceed the batch size
    /// limit.
    fn check_frame_fits(&self, body: usize) -> Result<(), BuildError> {
        let start = self.bytes.len().max(BATCH_HEADER_LEN);
        check_batch_size_limit(start, start.saturating_add(FRAME_HEADER_LEN).saturating_add(body))
    }

    /// Returns the earliest and latest origin timestamp after adding a message with timestamp
    /// `origin`.
    fn min_max_timestamps_including(&self, origin: u64) -> Result<(u64, u64), BuildError> {
        if self.message_count == 0 {
            return Ok((origin, origin));
        }
        let earliest = self.earliest_origin_timestamp.min(origin);
        let latest = self.latest_origin_timestamp.max(origin);
        let span_us = latest - earliest;
        let max_us = u64::from(u32::MAX);
        if span_us > max_us {
            return Err(BuildError::SpanTooLong { span_us, max_us });
        }
        Ok((earliest, latest))
    }

    /// Returns the encoded batch and empties the builder. The header's partition, offset and
    /// timestamp are zero; the engine sets them on append.
    ///
    /// # Errors
    /// [`BuildError::Empty`] if no message was pushed.
    pub fn finish(&mut self) -> Result<Vec<u8>, BuildError> {
        let mut out = Vec::new();
        self.finish_into(&mut out)?;
        self.previous_batch_len = out.len();
        Ok(out)
    }

    /// Like [`BatchBuilder::finish`], but replaces `out` with the batch and reuses the old
    /// allocation of `out` for the next one. Alternating two buffers in this way avoids allocation.
    ///
    /// # Errors
    /// [`BuildError::Empty`] if no message was pushed. `out` is then unchanged.
    pub fn finish_into(&mut self, out: &mut Vec<u8>) -> Result<(), BuildError> {
        if self.message_count == 0 {
            return Err(BuildError::Empty);
        }
        let mut header = BatchHeader {
            partition_id: 0,
            base_offset: 0,
            base_timestamp: 0,
            origin_timestamp: self.earliest_origin_timestamp,
            batch_length: self.bytes.len() as u64,
            batch_checksum: 0,
            message_count: self.message_count,
        };
        header.batch_checksum = self.finish_frames(&header);
        self.bytes[..BATCH_HEADER_LEN].copy_from_slice(&header.encode());
        std::mem::swap(&mut self.bytes, out);
        self.clear();
        Ok(())
    }

    /// Makes the frames' deltas count from the earliest message, and returns the batch checksum.
    fn finish_frames(&mut self, header: &BatchHeader) -> u64 {
        let mut sums = BufferedXxh3::new();
        sums.push(&header.checksummed_bytes());
        // `push` has rejected any message whose delta would not fit in a u32.
        let correction = (self.first_origin_timestamp - self.earliest_origin_timestamp) as u32;
        let mut rest = &mut self.bytes[BATCH_HEADER_LEN..];
        while !rest.is_empty() {
            let (len, sum) = match Frame::split_first(rest, 0) {
                Ok((frame, _)) => (frame.bytes().len(), frame.checksum().to_le_bytes()),
                Err(error) => unreachable!("the builder wrote these frames: {error}"),
            };
            let (frame, after) = rest.split_at_mut(len);
            sums.push(&if correction == 0 { sum } else { add_to_delta(frame, correction) });
            rest = after;
        }
        sums.finish()
    }

    /// Removes all messages and keeps the allocation.
    pub fn clear(&mut self) {
        self.bytes.clear();
        self.message_count = 0;
    }
}

/// Fails if a frame at bytes `start..end` would make the batch exceed the size limit.
fn check_batch_size_limit(start: usize, end: usize) -> Result<(), BuildError> {
    let bytes = end as u64;
    let max = BATCH_BYTES_MAX;
    if bytes <= max {
        return Ok(());
    }
    let alone = (BATCH_HEADER_LEN + (end - start)) as u64;
    Err(if alone > max {
        BuildError::MessageTooLong { bytes: alone, max }
    } else {
        BuildError::BatchFull { bytes, max }
    })
}

/// Raises the frame's timestamp delta, and returns its new checksum.
fn add_to_delta(frame: &mut [u8], us: u32) -> [u8; 8] {
    if let Some(header) = frame.first_chunk_mut::<FRAME_HEADER_LEN>() {
        let delta = at::TIMESTAMP_DELTA.get_u32(header).wrapping_add(us);
        at::TIMESTAMP_DELTA.put_u32(header, delta);
    }
    fill_checksum(frame)
}

fn fill_checksum(frame: &mut [u8]) -> [u8; 8] {
    let sum = checksum::xxh3(&frame[at::CHECKSUM.end()..]).to_le_bytes();
    frame[at::CHECKSUM.at..at::CHECKSUM.end()].copy_from_slice(&sum);
    sum
}
