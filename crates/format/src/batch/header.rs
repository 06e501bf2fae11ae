//! The 256-byte batch header: parsing and validation, encoding, and the fields that the batch
//! checksum covers.

use crate::layout::batch_header as at;
use crate::{FormatError, FormatErrorKind};

use super::FRAME_HEADER_LEN;

/// The size of a batch header in bytes.
pub const BATCH_HEADER_LEN: usize = at::LEN;

/// The maximum size of a batch, including its header. It equals the Iggy server's request size
/// limit.
pub const BATCH_BYTES_MAX: u64 = 64 * 1024 * 1024;

/// The number of header bytes that the batch checksum covers: bytes 0..40 and the message count.
pub(crate) const CHECKSUMMED_HEADER_LEN: usize = at::BATCH_LENGTH.end() + at::MESSAGE_COUNT.size;

/// The position of the flag that indicates an idempotent producer section, which newer producers
/// write.
const IDEMPOTENT_FLAG_POSITION: usize = 52;

/// The fields of a batch header; see `FORMAT.md` for their bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BatchHeader {
    /// The partition's id, set by the engine on append.
    pub partition_id: u64,
    /// The offset of the first message, set by the engine on append.
    pub base_offset: u64,
    /// The server time in microseconds, set by the engine on append.
    pub base_timestamp: u64,
    /// Earliest producer time among the messages, in microseconds.
    pub origin_timestamp: u64,
    /// The total length of the header and the frames, in bytes.
    pub batch_length: u64,
    /// XXH3-64 over the other fields and the frames' checksums.
    pub batch_checksum: u64,
    /// Number of frames.
    pub message_count: u32,
}

impl BatchHeader {
    /// Reads a header from the first 256 bytes of `bytes` and validates it without looking at the
    /// frames: reserved bytes are zero, at least one message, and `256 + 48 * message_count <=
    /// batch_length <= BATCH_BYTES_MAX`.
    ///
    /// No checksum is verified.
    ///
    /// # Errors
    /// `Truncated` on fewer than 256 bytes, `NotZero` on reserved bytes (the field is
    /// `idempotent_producer` if byte 52 flags a newer producer's section), `OutOfRange` on
    /// `batch_length` and `message_count`.
    pub fn parse(bytes: &[u8]) -> Result<Self, FormatError> {
        let Some(record) = bytes.first_chunk::<BATCH_HEADER_LEN>() else {
            let needed = BATCH_HEADER_LEN as u64;
            let have = bytes.len() as u64;
            let kind = FormatErrorKind::Truncated { needed, have };
            return Err(FormatError::new(0, "batch_header", kind));
        };
        check_reserved(record)?;
        let header = Self::decode_unvalidated(record);
        header.check_sizes()?;
        Ok(header)
    }

    /// Decodes the fields without validating them.
    fn decode_unvalidated(record: &[u8; BATCH_HEADER_LEN]) -> Self {
        BatchHeader {
            partition_id: at::PARTITION_ID.get_u64(record),
            base_offset: at::BASE_OFFSET.get_u64(record),
            base_timestamp: at::BASE_TIMESTAMP.get_u64(record),
            origin_timestamp: at::ORIGIN_TIMESTAMP.get_u64(record),
            batch_length: at::BATCH_LENGTH.get_u64(record),
            batch_checksum: at::BATCH_CHECKSUM.get_u64(record),
            message_count: at::MESSAGE_COUNT.get_u32(record),
        }
    }

    fn check_sizes(&self) -> Result<(), FormatError> {
        let min = (BATCH_HEADER_LEN + FRAME_HEADER_LEN) as u64;
        if !(min..=BATCH_BYTES_MAX).contains(&self.batch_length) {
            let found = self.batch_length;
            let kind = FormatErrorKind::OutOfRange { found, min, max: BATCH_BYTES_MAX };
            return Err(field_error(&at::BATCH_LENGTH, kind));
        }
        let max = (self.batch_length - BATCH_HEADER_LEN as u64) / FRAME_HEADER_LEN as u64;
        let found = u64::from(self.message_count);
        if !(1..=max).contains(&found) {
            return Err(field_error(
                &at::MESSAGE_COUNT,
                FormatErrorKind::OutOfRange { found, min: 1, max },
            ));
        }
        Ok(())
    }

    /// Encodes the header, with zeros in the reserved bytes.
    pub fn encode(&self) -> [u8; BATCH_HEADER_LEN] {
        let mut record = [0; BATCH_HEADER_LEN];
        at::PARTITION_ID.put_u64(&mut record, self.partition_id);
        at::BASE_OFFSET.put_u64(&mut record, self.base_offset);
        at::BASE_TIMESTAMP.put_u64(&mut record, self.base_timestamp);
        at::ORIGIN_TIMESTAMP.put_u64(&mut record, self.origin_timestamp);
        at::BATCH_LENGTH.put_u64(&mut record, self.batch_length);
        at::BATCH_CHECKSUM.put_u64(&mut record, self.batch_checksum);
        at::MESSAGE_COUNT.put_u32(&mut record, self.message_count);
        record
    }

    /// The offset after the batch's last message, `base_offset + message_count`, or `None` on overflow.
    pub fn end_offset(&self) -> Option<u64> {
        self.base_offset.checked_add(u64::from(self.message_count))
    }

    /// Returns the header bytes that the batch checksum covers: the five u64 fields before the
    /// checksum, then the message count.
    pub(crate) fn checksummed_bytes(&self) -> [u8; CHECKSUMMED_HEADER_LEN] {
        let record = self.encode();
        let head = at::BATCH_LENGTH.end();
        let mut out = [0; CHECKSUMMED_HEADER_LEN];
        out[..head].copy_from_slice(&record[..head]);
        out[head..].copy_from_slice(&record[at::MESSAGE_COUNT.at..at::MESSAGE_COUNT.end()]);
        out
    }
}

fn check_reserved(record: &[u8; BATCH_HEADER_LEN]) -> Result<(), FormatError> {
    // OR-ing all bytes takes only a few vector instructions. The exact position is searched only if
    // the header is rejected.
    let reserved = &record[at::RESERVED.at..];
    if reserved.iter().fold(0, |all, byte| all | byte) == 0 {
        return Ok(());
    }
    let position = reserved.iter().position(|&byte| byte != 0).unwrap_or(0) + at::RESERVED.at;
    let name = if position == IDEMPOTENT_FLAG_POSITION {
        "idempotent_producer"
    } else {
        at::RESERVED.name
    };
    Err(FormatError::new(
        position as u64,
        name,
        FormatErrorKind::NotZero { found: record[position] },
    ))
}

fn field_error(field: &crate::layout::Field, kind: FormatErrorKind) -> FormatError {
    FormatError::new(field.at as u64, field.name, kind)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample_header() -> BatchHeader {
        BatchHeader {
            partition_id: 3,
            base_offset: 42,
            base_timestamp: 1_700_000_000_000_500,
            origin_timestamp: 1_700_000_000_000_000,
            batch_length: 363,
            batch_checksum: 0x2a94_5cf3_96eb_e9c4,
            message_count: 2,
        }
    }

    #[test]
    fn a_header_round_trips_through_encode_and_parse() {
        assert_eq!(BatchHeader::parse(&sample_header().encode()), Ok(sample_header()));
    }

    #[test]
    fn input_shorter_than_a_header_is_reported_as_truncated() {
        let bytes = sample_header().encode();
        for len in 0..BATCH_HEADER_LEN {
            let error = BatchHeader::parse(&bytes[..len]).unwrap_err();
            let kind = FormatErrorKind::Truncated { needed: 256, have: len as u64 };
            assert_eq!(error, FormatError::new(0, "batch_header", kind));
        }
    }

    #[test]
    fn every_reserved_byte_must_be_zero() {
        for position in 52..BATCH_HEADER_LEN {
            let mut bytes = sample_header().encode();
            bytes[position] = 1;
            let name = if position == 52 { "idempotent_producer" } else { "reserved" };
            let expected =
                FormatError::new(position as u64, name, FormatErrorKind::NotZero { found: 1 });
            assert_eq!(BatchHeader::parse(&bytes), Err(expected));
        }
    }

    #[test]
    fn batch_length_and_message_count_must_be_consistent() {
        let cases: &[(u64, u32, &str)] = &[
            (0, 1, "batch_length"),
            (1, 1, "batch_length"),
            (255, 1, "batch_length"),
            (256, 1, "batch_length"),
            (303, 1, "batch_length"),
            (BATCH_BYTES_MAX + 1, 1, "batch_length"),
            (0x7fff_ffff, 1, "batch_length"),
            (1 << 63, 1, "batch_length"),
            (u64::MAX, u32::MAX, "batch_length"),
            (304, 0, "message_count"),
            (304, 2, "message_count"),
            (351, 2, "message_count"),
            (BATCH_BYTES_MAX, u32::MAX, "message_count"),
        ];
        for &(batch_length, message_count, field) in cases {
            let header = BatchHeader { batch_length, message_count, ..sample_header() };
            let error = BatchHeader::parse(&header.encode()).unwrap_err();
            assert_eq!(error.field, field, "{batch_length} {message_count}");
        }
        for (batch_length, message_count) in [(304, 1), (352, 2), (BATCH_BYTES_MAX, 1)] {
            let header = BatchHeader { batch_length, message_count, ..sample_header() };
            assert_eq!(BatchHeader::parse(&header.encode()), Ok(header));
        }
    }

    #[test]
    fn end_offset_returns_none_on_overflow() {
        let near = BatchHeader { base_offset: u64::MAX - 2, ..sample_header() };
        assert_eq!(near.end_offset(), Some(u64::MAX));
        assert_eq!(BatchHeader { base_offset: u64::MAX - 1, ..near }.end_offset(), None);
    }
}
