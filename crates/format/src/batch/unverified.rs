//! A batch that has not been verified yet. Its frames are accessible only after verification.

use crate::checksum::BufferedXxh3;
use crate::layout::batch_header;
use crate::{FormatError, FormatErrorKind};

use super::admit::check_batch_checksum;
use super::frame_iteration::{LocatedFrame, for_each_frame};
use super::{BATCH_HEADER_LEN, Batch, BatchHeader};

/// A batch with a well-formed header and all of its bytes. Its frames and checksums have not been
/// checked.
#[derive(Debug)]
pub struct UnverifiedBatch<'a> {
    header: BatchHeader,
    bytes: &'a [u8],
}

impl<'a> UnverifiedBatch<'a> {
    /// Parses `bytes` as exactly one batch.
    ///
    /// # Errors
    /// As [`BatchHeader::parse`]; `Truncated` or `Trailing` when `batch_length` is not the length
    /// of `bytes`.
    pub fn new(bytes: &'a [u8]) -> Result<Self, FormatError> {
        let (batch, rest) = Self::split_first(bytes)?;
        if !rest.is_empty() {
            let kind = FormatErrorKind::Trailing { extra: rest.len() as u64 };
            return Err(FormatError::new(batch.bytes.len() as u64, "batch_length", kind));
        }
        Ok(batch)
    }

    /// Parses the batch at the start of `bytes`, and returns it with the remaining bytes.
    ///
    /// # Errors
    /// As [`BatchHeader::parse`]; `Truncated` if `batch_length` exceeds the length of `bytes`.
    pub fn split_first(bytes: &'a [u8]) -> Result<(Self, &'a [u8]), FormatError> {
        let header = BatchHeader::parse(bytes)?;
        if header.batch_length > bytes.len() as u64 {
            let field = batch_header::BATCH_LENGTH;
            let needed = header.batch_length;
            let have = bytes.len() as u64;
            let kind = FormatErrorKind::Truncated { needed, have };
            return Err(FormatError::new(field.at as u64, field.name, kind));
        }
        let (bytes, rest) = bytes.split_at(header.batch_length as usize);
        Ok((UnverifiedBatch { header, bytes }, rest))
    }

    /// The header. It is well-formed, but its values are unverified.
    pub fn header(&self) -> &BatchHeader {
        &self.header
    }

    /// Verifies everything: that the frames fill the batch exactly, that reserved bytes are zero,
    /// the frame and batch checksums, and the structure of user headers. The `offset_delta`s must
    /// be consecutive, but may start at any value, because a slice keeps the stored deltas.
    ///
    /// # Errors
    /// The first violation, with its byte position in the batch.
    pub fn verify(self) -> Result<Batch<'a>, FormatError> {
        let mut first_delta = 0;
        self.verify_with_frame_callback(
            FrameWellFormedness::default(),
            |located, conformance, sums| {
                let delta = u64::from(located.frame.offset_delta());
                if located.index == 0 {
                    first_delta = delta;
                }
                located.frame.check_checksum(located.position)?;
                located
                    .frame
                    .check_offset_delta(located.position, first_delta + u64::from(located.index))?;
                located.frame.check_user_headers(located.position)?;
                conformance.offset_deltas_match_indices &= delta == u64::from(located.index);
                sums.push(located.frame.checksum_bytes());
                Ok(())
            },
        )
    }

    /// Verifies a batch from a segment: layout, reserved bytes and both kinds of checksums. The
    /// Iggy server does not validate `offset_delta`s or user headers, so irregular ones are
    /// accepted. [`Batch::deltas_are_index`] and [`Batch::user_headers_well_formed`] report them.
    ///
    /// # Errors
    /// The first violation, with its byte position in the batch.
    pub fn verify_stored(self) -> Result<Batch<'a>, FormatError> {
        self.verify_with_frame_callback(
            FrameWellFormedness::default(),
            |located, conformance, sums| {
                located.frame.check_checksum(located.position)?;
                conformance.record_frame(located);
                sums.push(located.frame.checksum_bytes());
                Ok(())
            },
        )
    }

    /// Like [`UnverifiedBatch::verify_stored`], but checks no checksums. The frames can be
    /// iterated, but their contents may be damaged.
    ///
    /// # Errors
    /// The first violation, with its byte position in the batch.
    pub fn verify_layout(self) -> Result<Batch<'a>, FormatError> {
        let mut conformance = FrameWellFormedness::default();
        for_each_frame(self.bytes, self.header.message_count, |located| {
            conformance.record_frame(located);
            Ok(())
        })?;
        Ok(self.into_batch(conformance))
    }

    /// Like [`UnverifiedBatch::verify_stored`], but does not check the frames against their
    /// checksums, so their contents may be damaged.
    ///
    /// # Errors
    /// The first violation, with its byte position in the batch.
    pub fn verify_batch_checksum(self) -> Result<Batch<'a>, FormatError> {
        self.verify_with_frame_callback(
            FrameWellFormedness::default(),
            |located, conformance, sums| {
                conformance.record_frame(located);
                sums.push(located.frame.checksum_bytes());
                Ok(())
            },
        )
    }

    /// Calls `each` for every frame, then verifies the batch checksum over the frame checksums that
    /// `each` has collected.
    #[inline(always)]
    fn verify_with_frame_callback(
        self,
        mut conformance: FrameWellFormedness,
        mut each: impl FnMut(
            &LocatedFrame<'a>,
            &mut FrameWellFormedness,
            &mut BufferedXxh3,
        ) -> Result<(), FormatError>,
    ) -> Result<Batch<'a>, FormatError> {
        let mut sums = BufferedXxh3::new();
        sums.push(&self.header.checksummed_bytes());
        for_each_frame(self.bytes, self.header.message_count, |located| {
            each(located, &mut conformance, &mut sums)
        })?;
        check_batch_checksum(&self.header, sums.finish())?;
        Ok(self.into_batch(conformance))
    }

    fn into_batch(self, conformance: FrameWellFormedness) -> Batch<'a> {
        Batch::new(self.header, self.bytes, conformance)
    }
}

/// Records whether a batch has irregularities that do not count as damage.
#[derive(Debug, Clone, Copy)]
pub(super) struct FrameWellFormedness {
    pub(super) offset_deltas_match_indices: bool,
    pub(super) user_headers_well_formed: bool,
}

impl Default for FrameWellFormedness {
    fn default() -> Self {
        FrameWellFormedness { offset_deltas_match_indices: true, user_headers_well_formed: true }
    }
}

impl FrameWellFormedness {
    #[inline(always)]
    fn record_frame(&mut self, located: &LocatedFrame<'_>) {
        self.offset_deltas_match_indices &= located.frame.offset_delta() == located.index;
        self.user_headers_well_formed &= located.frame.check_user_headers(located.position).is_ok();
    }
}

const _: () = assert!(BATCH_HEADER_LEN == batch_header::LEN);
