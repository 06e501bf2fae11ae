//! A verified batch and its frames.

use std::iter::FusedIterator;

use super::unverified::FrameWellFormedness;
use super::{BATCH_HEADER_LEN, BatchHeader, Frame};

/// A batch that was verified through [`super::UnverifiedBatch`], and whose frames can be read.
#[derive(Debug, Clone, Copy)]
pub struct Batch<'a> {
    header: BatchHeader,
    bytes: &'a [u8],
    frame_well_formedness: FrameWellFormedness,
}

impl<'a> Batch<'a> {
    pub(super) fn new(
        header: BatchHeader,
        bytes: &'a [u8],
        conformance: FrameWellFormedness,
    ) -> Self {
        Batch { header, bytes, frame_well_formedness: conformance }
    }

    /// The header.
    pub fn header(&self) -> &BatchHeader {
        &self.header
    }

    /// The whole batch, header included.
    pub fn bytes(&self) -> &'a [u8] {
        self.bytes
    }

    /// The frames in order.
    pub fn frames(&self) -> Frames<'a> {
        let rest = &self.bytes[BATCH_HEADER_LEN..];
        Frames { remaining_bytes: rest, remaining_frames: self.header.message_count }
    }

    /// Whether the `offset_delta`s are 0, 1, 2, ..., as producers must send them. This can be false
    /// for a slice, or for a batch that the Iggy server stored.
    pub fn deltas_are_index(&self) -> bool {
        self.frame_well_formedness.offset_deltas_match_indices
    }

    /// True if all user headers are well-formed. It can be false only for a batch that an Iggy
    /// server stored.
    pub fn user_headers_well_formed(&self) -> bool {
        self.frame_well_formedness.user_headers_well_formed
    }

    /// Offset of the first message: `base_offset` plus the first frame's `offset_delta`, or
    /// `u64::MAX` on overflow.
    pub fn first_offset(&self) -> u64 {
        let delta = self.frames().next().map_or(0, |frame| frame.offset_delta());
        self.header.base_offset.saturating_add(u64::from(delta))
    }
}

/// The frames of a verified batch, in order.
#[derive(Debug, Clone)]
pub struct Frames<'a> {
    remaining_bytes: &'a [u8],
    remaining_frames: u32,
}

impl<'a> Iterator for Frames<'a> {
    type Item = Frame<'a>;

    #[inline]
    fn next(&mut self) -> Option<Frame<'a>> {
        self.remaining_frames = self.remaining_frames.checked_sub(1)?;
        match Frame::split_first(self.remaining_bytes, 0) {
            Ok((frame, rest)) => {
                self.remaining_bytes = rest;
                Some(frame)
            }
            Err(error) => unreachable!("verification walked these frames already: {error}"),
        }
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.remaining_frames as usize, Some(self.remaining_frames as usize))
    }
}

impl ExactSizeIterator for Frames<'_> {}
impl FusedIterator for Frames<'_> {}
