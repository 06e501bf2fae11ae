//! Slicing a batch for a poll: a new header over a range of unchanged frames.

use std::ops::Range;

use crate::checksum::BufferedXxh3;

use super::{BATCH_HEADER_LEN, Batch, BatchHeader, FRAME_HEADER_LEN};
use crate::layout::frame_header;

/// A range of frames and a new header, which together form a valid batch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Slice {
    /// The new header. `batch_length`, `message_count` and `batch_checksum` describe the selected
    /// frames. The other fields are copied from the stored batch.
    pub header: [u8; BATCH_HEADER_LEN],
    /// The byte range of the frames in the original batch.
    pub frames: Range<usize>,
    /// The number of selected frames.
    pub message_count: u32,
}

impl Batch<'_> {
    /// Selects frames by index (not offset). Returns `None` if the range is empty or out of bounds.
    ///
    /// Only frame headers are read. The frames are unchanged, including `offset_delta` and
    /// checksum. Selecting all frames yields the original header.
    pub fn slice(&self, frames: Range<u32>) -> Option<Slice> {
        if frames.is_empty() || frames.end > self.header().message_count {
            return None;
        }
        let frame_at =
            |at: usize| *self.bytes()[at..].first_chunk().expect("the layout is verified");
        Some(Slice::locate(self.header(), BATCH_HEADER_LEN, frames, frame_at))
    }
}

impl Slice {
    /// Like [`Batch::slice`], for a batch whose layout is verified but whose bytes need not be
    /// contiguous in memory. Index 0 of `frames` is the frame at byte `from` of the batch.
    /// `frame_at` returns the frame header at a given byte position. Only the frame headers between
    /// `from` and the end of the slice are read.
    pub fn locate(
        stored: &BatchHeader,
        from: usize,
        frames: Range<u32>,
        frame_at: impl Fn(usize) -> [u8; FRAME_HEADER_LEN],
    ) -> Slice {
        let after = |at: usize| {
            let frame = frame_at(at);
            let lengths = [frame_header::PAYLOAD_LENGTH, frame_header::USER_HEADERS_LENGTH];
            at + FRAME_HEADER_LEN
                + lengths.iter().map(|field| field.get_u32(&frame) as usize).sum::<usize>()
        };
        let message_count = frames.end - frames.start;
        let start = (0..frames.start).fold(from, |at, _| after(at));
        let end = frames.fold(start, |at, _| after(at));
        let batch_length = (BATCH_HEADER_LEN + end - start) as u64;
        let mut header = BatchHeader { batch_length, message_count, ..*stored };
        let mut sums = BufferedXxh3::new();
        let mut at = start;
        sums.push(&header.checksummed_bytes());
        while at < end {
            sums.push(&frame_header::CHECKSUM.get_u64(&frame_at(at)).to_le_bytes());
            at = after(at);
        }
        header.batch_checksum = sums.finish();
        Slice { header: header.encode(), frames: start..end, message_count }
    }
}
