//! Decides whether an interrupted write explains an invalid batch. Performs no I/O.
//!
//! Writes end at a batch or block boundary, are padded with zeros, and replace zeros. A sector that
//! missed its write therefore reads as zeros from the start of the batch to the end of the sector:
//! it is *blank*. A batch is torn if the first part of it that fails its check overlaps a blank
//! sector, or if all that it lacks is beyond the end of the file.

use std::ops::Range;

use corelog_format::checksum::xxh3;
use corelog_format::layout::{batch_header, frame_header};
use corelog_format::{BATCH_HEADER_LEN, BatchHeader, FRAME_HEADER_LEN, Mark, first_nonzero};

/// The smallest unit that a device writes atomically.
pub(crate) const SECTOR_BYTES: usize = 512;
/// Recovery truncates a tail in two steps. The first leaves this many bytes, so that an interrupted
/// truncation is noticed and repeated.
pub(crate) const BYTES_LEFT_BY_FIRST_TRUNCATION_STEP: u64 = 1;
/// The maximum number of bytes hashed in the search for a flipped bit in a frame. This is enough
/// for any frame of up to 8 KiB.
const BIT_FLIP_SEARCH_HASHED_BYTES_MAX: usize = 1 << 29;
/// The two length fields of a frame header.
const FRAME_LENGTH_FIELDS: Range<usize> =
    frame_header::USER_HEADERS_LENGTH.at..frame_header::RESERVED.at;

/// Records which sectors of a batch contain only zeros.
struct ZeroedSectors {
    /// The position of the batch in its first sector.
    batch_start_in_sector: usize,
    is_zeroed_by_sector: Vec<bool>,
}

impl ZeroedSectors {
    fn new(bytes: &[u8], position: u64) -> ZeroedSectors {
        let start_in_sector = (position % SECTOR_BYTES as u64) as usize;
        let (first, rest) = bytes.split_at(SECTOR_BYTES - start_in_sector);
        let sectors = [first].into_iter().chain(rest.chunks(SECTOR_BYTES));
        ZeroedSectors {
            batch_start_in_sector: start_in_sector,
            is_zeroed_by_sector: sectors.map(|sector| first_nonzero(sector).is_none()).collect(),
        }
    }

    fn contains(&self, position_in_batch: usize) -> bool {
        self.is_zeroed_by_sector[(self.batch_start_in_sector + position_in_batch) / SECTOR_BYTES]
    }

    fn overlaps(&self, mut range: Range<usize>) -> bool {
        range.any(|at| self.contains(at))
    }
}

/// Whether the batch at `end` may be a torn write. `bytes` holds its header, its body if the header
/// is valid, and the rest of the last sector. `stored` is the number of bytes that the file has
/// from `end` on. `may_be_short` is set if a crash could have left the file ending inside the
/// batch.
pub(super) fn is_torn(
    mut bytes: Vec<u8>,
    partition_id: u32,
    end: Mark,
    stored: u64,
    may_be_short: bool,
) -> bool {
    let blanks = ZeroedSectors::new(&bytes, end.position);
    let known = [u64::from(partition_id), end.next_offset].map(u64::to_le_bytes).concat();
    if !may_be_short && stored < BATCH_HEADER_LEN as u64 {
        return false;
    }
    if let Some(wrong) = known.iter().zip(&bytes).position(|(known, found)| known != found) {
        return blanks.contains(wrong);
    }
    if blanks.overlaps(known.len()..batch_header::RESERVED.at) {
        return true;
    }
    let Ok(header) = BatchHeader::parse(&bytes) else { return false };
    if !may_be_short && stored < header.batch_length {
        return false;
    }
    bytes.truncate(header.batch_length as usize);
    let mut at = BATCH_HEADER_LEN;
    for _ in 0..header.message_count {
        match first_frame(&bytes[at..]) {
            None => return false,
            Some(frame) if has_valid_checksum(frame) => at += frame.len(),
            Some(frame) => {
                // Checking the frame's stated extent is enough. If a zeroed sector has reduced the
                // stated length, that sector overlaps the frame header, which is within `range`.
                let range = at..at + frame.len();
                return blanks.overlaps(range.clone())
                    && !has_flipped_bit(&mut bytes, range, &blanks);
            }
        }
    }
    // The bytes beyond the end of the file were read as zeros, which may be what they should hold.
    at == bytes.len() && stored < header.batch_length
}

/// The frame at the start of `bytes`, if its stated length fits.
fn first_frame(bytes: &[u8]) -> Option<&[u8]> {
    let lengths = bytes.get(FRAME_LENGTH_FIELDS)?.as_chunks().0.iter();
    let len: usize = lengths.map(|length| u32::from_le_bytes(*length) as usize).sum();
    bytes.get(..FRAME_HEADER_LEN + len)
}

fn has_valid_checksum(frame: &[u8]) -> bool {
    frame.split_first_chunk().is_some_and(|(sum, rest)| u64::from_le_bytes(*sum) == xxh3(rest))
}

/// Whether flipping one bit outside the blank sectors makes the frame in `range` valid. That proves
/// that the zeros are real content, and that the write was not torn.
fn has_flipped_bit(batch: &mut [u8], range: Range<usize>, blanks: &ZeroedSectors) -> bool {
    let start = range.start;
    let written = |range: Range<usize>| range.filter(|at| !blanks.contains(*at));
    let is_cheap =
        8 * written(range.clone()).count() * range.len() <= BIT_FLIP_SEARCH_HASHED_BYTES_MAX;
    let searched = if is_cheap {
        range
    } else {
        start + FRAME_LENGTH_FIELDS.start..start + FRAME_LENGTH_FIELDS.end
    };
    written(searched).any(|at| {
        (0..8).any(|bit| {
            batch[at] ^= 1 << bit;
            let is_found = first_frame(&batch[start..]).is_some_and(has_valid_checksum);
            batch[at] ^= 1 << bit;
            is_found
        })
    })
}
