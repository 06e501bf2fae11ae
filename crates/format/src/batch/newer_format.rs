//! Recognises stored batches of a newer format, whose header has an idempotent producer section in
//! its reserved bytes.

use std::ops::Range;

use super::frame_iteration::for_each_frame;
use super::{BATCH_HEADER_LEN, BatchHeader};
use crate::checksum::BufferedXxh3;
use crate::{FormatError, FormatErrorKind};

/// The byte ranges of the producer section's flag, producer id, epoch and sequence. The batch
/// checksum covers them.
const PRODUCER_FIELD_BYTE_RANGES: [Range<usize>; 4] = [52..53, 56..64, 64..66, 68..72];
/// From this byte on, a header of any known format is zero.
pub(crate) const PRODUCER_SECTION_END: usize = PRODUCER_FIELD_BYTE_RANGES[3].end;

impl BatchHeader {
    /// As [`BatchHeader::parse`], but also accepts a header with a producer section, which it
    /// ignores.
    ///
    /// # Errors
    /// The errors of [`BatchHeader::parse`].
    pub fn parse_any(bytes: &[u8]) -> Result<Self, FormatError> {
        Self::parse(bytes).or_else(|why| {
            let header = bytes.first_chunk::<BATCH_HEADER_LEN>();
            let mut plain = *header
                .filter(|header| header[PRODUCER_FIELD_BYTE_RANGES[0].start] == 1)
                .ok_or(why)?;
            PRODUCER_FIELD_BYTE_RANGES.into_iter().for_each(|field| plain[field].fill(0));
            Self::parse(&plain).map_err(|_| why)
        })
    }
}

/// Returns a `NewerFormat` error if `batch` verifies when its producer section is included, and
/// `None` if it is damaged.
pub(crate) fn detect_newer_format(header: &BatchHeader, batch: &[u8]) -> Option<FormatError> {
    let mut sums = BufferedXxh3::new();
    sums.push(&header.checksummed_bytes());
    PRODUCER_FIELD_BYTE_RANGES.into_iter().flatten().for_each(|at| sums.push(&[batch[at]]));
    let frames = for_each_frame(batch, header.message_count, |located| {
        sums.push(located.frame.checksum_bytes());
        located.frame.check_checksum(located.position)
    });
    let kind =
        FormatErrorKind::NewerFormat { len: header.batch_length, end_offset: header.end_offset()? };
    let why =
        FormatError::new(PRODUCER_FIELD_BYTE_RANGES[0].start as u64, "idempotent_producer", kind);
    (frames.is_ok() && sums.finish() == header.batch_checksum).then_some(why)
}
