//! Turns a stored or sliced batch back into one that can be appended.

use crate::checksum::{BufferedXxh3, xxh3};
use crate::layout::frame_header as at;

use super::{BATCH_HEADER_LEN, Batch, BatchHeader, FRAME_HEADER_LEN};

impl Batch<'_> {
    /// Returns a copy as a producer would send it, with a zero partition id, base offset and base
    /// timestamp, and with `offset_delta`s that count from 0. Ids, origin timestamps, payloads and
    /// user headers are kept.
    ///
    /// A frame with a wrong checksum or malformed user headers is not repaired, so
    /// [`admit`](crate::admit) still refuses it.
    pub fn to_appendable(&self) -> Vec<u8> {
        let mut header =
            BatchHeader { partition_id: 0, base_offset: 0, base_timestamp: 0, ..*self.header() };
        let mut bytes = self.bytes().to_vec();
        let mut sums = BufferedXxh3::new();
        sums.push(&header.checksummed_bytes());
        let mut start = BATCH_HEADER_LEN;
        for (index, frame) in (0..).zip(self.frames()) {
            let end = start + frame.bytes().len();
            let mut sum = frame.checksum();
            if frame.offset_delta() != index && frame.check_checksum(start).is_ok() {
                sum = set_offset_delta_and_rehash(&mut bytes[start..end], index);
            }
            sums.push(&sum.to_le_bytes());
            start = end;
        }
        header.batch_checksum = sums.finish();
        bytes[..BATCH_HEADER_LEN].copy_from_slice(&header.encode());
        bytes
    }
}

/// Sets the `offset_delta` of a whole frame, and returns its new checksum.
fn set_offset_delta_and_rehash(frame: &mut [u8], delta: u32) -> u64 {
    let header = frame.first_chunk_mut::<FRAME_HEADER_LEN>().expect("the layout is verified");
    at::OFFSET_DELTA.put_u32(header, delta);
    let sum = xxh3(&frame[at::CHECKSUM.end()..]);
    frame[at::CHECKSUM.at..at::CHECKSUM.end()].copy_from_slice(&sum.to_le_bytes());
    sum
}
