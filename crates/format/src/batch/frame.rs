//! One message frame: 48 header bytes, the payload, then the user headers.

use crate::layout::frame_header as at;
use crate::{FormatError, FormatErrorKind, UserHeaders, checksum, tlv};

/// The distance in bytes by which prefetching runs ahead of the frame that is being hashed.
const PREFETCH_DISTANCE_BYTES: usize = 4096;

/// The size of a frame header in bytes.
pub const FRAME_HEADER_LEN: usize = at::LEN;

/// A frame of a verified batch, borrowed from its bytes.
#[derive(Clone, Copy)]
pub struct Frame<'a> {
    /// The whole frame. Its length matches the payload and user header lengths in its header.
    bytes: &'a [u8],
    payload_end: usize,
}

impl<'a> Frame<'a> {
    /// Splits the first frame off `rest`, after checking that it fits and that its reserved bytes
    /// are zero. `base` is the position of `rest` in the batch. Positions in errors are relative to
    /// the batch.
    #[inline(always)]
    pub(super) fn split_first(
        rest: &'a [u8],
        base: usize,
    ) -> Result<(Self, &'a [u8]), FormatError> {
        let Some(header) = rest.first_chunk::<FRAME_HEADER_LEN>() else {
            return Err(truncated_header_error(rest.len(), base));
        };
        let payload_length = at::PAYLOAD_LENGTH.get_u32(header);
        let user_headers_length = at::USER_HEADERS_LENGTH.get_u32(header);
        // The sum of two u32 values and 48 cannot overflow a u64, and usize has 64 bits on all
        // supported platforms.
        let payload_end = FRAME_HEADER_LEN as u64 + u64::from(payload_length);
        let end = payload_end + u64::from(user_headers_length);
        if end > rest.len() as u64 {
            return Err(length_overrun_error(header, rest.len(), base));
        }
        if at::RESERVED.get_u64(header) != 0 {
            return Err(reserved_not_zero_error(header, base));
        }
        let (bytes, rest) = rest.split_at(end as usize);
        Ok((Frame { bytes, payload_end: payload_end as usize }, rest))
    }

    #[inline(always)]
    fn header(&self) -> &'a [u8; FRAME_HEADER_LEN] {
        match self.bytes.first_chunk() {
            Some(header) => header,
            None => unreachable!("split_first gives no frame without its header"),
        }
    }

    /// Compares the stored checksum with the frame's bytes.
    #[inline(always)]
    pub(super) fn check_checksum(&self, base: usize) -> Result<(), FormatError> {
        // The CPU's prefetcher stops at page boundaries, so prefetch the following frames
        // explicitly. Skip this for a batch's first frame, so that a batch with a single message
        // prefetches nothing.
        if base > super::BATCH_HEADER_LEN {
            for line in (0..self.bytes.len().min(PREFETCH_DISTANCE_BYTES)).step_by(64) {
                let ahead = self.bytes.as_ptr().wrapping_add(PREFETCH_DISTANCE_BYTES + line);
                branches::prefetch_read_data::<_, 0>(ahead);
            }
        }
        let computed = checksum::xxh3(&self.bytes[at::CHECKSUM.end()..]);
        let found = self.checksum();
        if computed != found {
            let kind = FormatErrorKind::Checksum { expected: computed, found };
            return Err(FormatError::new((base + at::CHECKSUM.at) as u64, at::CHECKSUM.name, kind));
        }
        Ok(())
    }

    /// Checks the structure of the user headers.
    #[inline(always)]
    pub(super) fn check_user_headers(&self, base: usize) -> Result<(), FormatError> {
        if self.payload_end == self.bytes.len() {
            return Ok(());
        }
        match tlv::check_structure(self.user_headers_block()) {
            Ok(_) => Ok(()),
            Err(error) => Err(error.inside((base + self.payload_end) as u64)),
        }
    }

    /// Checks that `offset_delta` has the value required by the frame's index in the batch.
    #[inline(always)]
    pub(super) fn check_offset_delta(&self, base: usize, required: u64) -> Result<(), FormatError> {
        let found = u64::from(self.offset_delta());
        if found != required {
            let kind = FormatErrorKind::Mismatch { expected: required, found };
            let position = (base + at::OFFSET_DELTA.at) as u64;
            return Err(FormatError::new(position, at::OFFSET_DELTA.name, kind));
        }
        Ok(())
    }

    /// The stored bytes of the frame checksum, which are an input to the batch checksum.
    #[inline(always)]
    pub(super) fn checksum_bytes(&self) -> &'a [u8; 8] {
        match self.bytes.first_chunk() {
            Some(sum) => sum,
            None => unreachable!("split_first gives no frame without its header"),
        }
    }

    /// The frame at the front of `bytes`. Only its layout is checked, not its checksum.
    ///
    /// # Errors
    /// The frame does not fit in `bytes`, or its reserved bytes are not zero.
    #[inline]
    pub fn parse(bytes: &'a [u8]) -> Result<Self, FormatError> {
        Frame::split_first(bytes, 0).map(|(frame, _)| frame)
    }

    /// Returns the frame at the start of `bytes` if it is complete and its checksum matches. Use it
    /// to search after damage, when batch boundaries are unknown.
    pub fn whole(bytes: &'a [u8]) -> Option<Self> {
        let (frame, _) = Frame::split_first(bytes, 0).ok()?;
        frame.check_checksum(0).ok()?;
        Some(frame)
    }

    /// Returns the `offset_delta` and the total frame length that the frame header at the start of
    /// `bytes` declares. Returns `None` if the header is incomplete or its reserved bytes are not
    /// zero. Nothing else is checked.
    pub fn stated(bytes: &[u8]) -> Option<(u32, u64)> {
        let header = bytes.first_chunk::<FRAME_HEADER_LEN>()?;
        let lengths = u64::from(at::PAYLOAD_LENGTH.get_u32(header))
            + u64::from(at::USER_HEADERS_LENGTH.get_u32(header));
        let is_reserved_zero = at::RESERVED.get_u64(header) == 0;
        is_reserved_zero
            .then(|| (at::OFFSET_DELTA.get_u32(header), FRAME_HEADER_LEN as u64 + lengths))
    }

    /// The stored checksum: XXH3-64 of the rest of the frame.
    #[inline]
    pub fn checksum(&self) -> u64 {
        at::CHECKSUM.get_u64(self.header())
    }

    /// The message id that the producer chose. It may be 0.
    pub fn id(&self) -> u128 {
        at::ID.get_u128(self.header())
    }

    /// The message's offset, relative to the batch's `base_offset`.
    #[inline]
    pub fn offset_delta(&self) -> u32 {
        at::OFFSET_DELTA.get_u32(self.header())
    }

    /// The message's producer timestamp in microseconds, relative to the batch's
    /// `origin_timestamp`.
    pub fn timestamp_delta(&self) -> u32 {
        at::TIMESTAMP_DELTA.get_u32(self.header())
    }

    /// The payload.
    pub fn payload(&self) -> &'a [u8] {
        &self.bytes[FRAME_HEADER_LEN..self.payload_end]
    }

    /// The user headers, which are decoded on iteration. Empty if the message has none.
    pub fn user_headers(&self) -> UserHeaders<'a> {
        UserHeaders::from_verified(self.user_headers_block())
    }

    #[inline(always)]
    fn user_headers_block(&self) -> &'a [u8] {
        &self.bytes[self.payload_end..]
    }

    /// The encoded frame.
    pub fn bytes(&self) -> &'a [u8] {
        self.bytes
    }
}

impl std::fmt::Debug for Frame<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Frame")
            .field("id", &self.id())
            .field("offset_delta", &self.offset_delta())
            .field("timestamp_delta", &self.timestamp_delta())
            .field("payload_bytes", &self.payload().len())
            .field("user_headers_bytes", &self.user_headers_block().len())
            .finish()
    }
}

#[cold]
fn truncated_header_error(have: usize, base: usize) -> FormatError {
    let kind = FormatErrorKind::Truncated { needed: FRAME_HEADER_LEN as u64, have: have as u64 };
    FormatError::new(base as u64, "frame_header", kind)
}

/// Returns the error for the first length field, payload or user headers, that exceeds the
/// available bytes.
#[cold]
fn length_overrun_error(header: &[u8; FRAME_HEADER_LEN], have: usize, base: usize) -> FormatError {
    let left = (have - FRAME_HEADER_LEN) as u64;
    let payload = u64::from(at::PAYLOAD_LENGTH.get_u32(header));
    let (field, found, max) = if payload > left {
        (at::PAYLOAD_LENGTH, payload, left)
    } else {
        let found = u64::from(at::USER_HEADERS_LENGTH.get_u32(header));
        (at::USER_HEADERS_LENGTH, found, left - payload)
    };
    let kind = FormatErrorKind::OutOfRange { found, min: 0, max };
    FormatError::new((base + field.at) as u64, field.name, kind)
}

#[cold]
fn reserved_not_zero_error(header: &[u8; FRAME_HEADER_LEN], base: usize) -> FormatError {
    let reserved = &header[at::RESERVED.at..at::RESERVED.end()];
    let first = reserved.iter().position(|&byte| byte != 0).unwrap_or(0);
    let kind = FormatErrorKind::NotZero { found: reserved[first] };
    FormatError::new((base + at::RESERVED.at + first) as u64, at::RESERVED.name, kind)
}
