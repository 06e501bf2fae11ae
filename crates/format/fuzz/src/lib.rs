//! Turns fuzzer input into valid batches. Random bytes never have correct checksums, so without
//! this repair the fuzzer would not reach the code after the checksum checks.
//!
//! This code follows the specification's tables and does not use the crate's encoders, so that an
//! encoder bug cannot mask itself.

use corelog_format::checksum::xxh3;

const BATCH_HEADER_LEN: usize = 256;
const FRAME_HEADER_LEN: usize = 48;

/// Selects the parts of a batch to repair. All other bytes are left unchanged.
#[derive(Debug, Clone, Copy)]
pub struct RepairOptions {
    /// Repair the reserved bytes, the lengths and the count, so that the frames cover the bytes
    /// exactly.
    pub fix_layout: bool,
    /// Make the offset deltas consecutive, starting from this value.
    pub first_offset_delta: Option<u32>,
    /// Remove the user headers, which would otherwise be random bytes.
    pub remove_user_headers: bool,
    /// Recompute the frame checksums.
    pub fix_frame_checksums: bool,
    /// Recompute the batch checksum.
    pub fix_batch_checksum: bool,
}

impl From<[u8; 2]> for RepairOptions {
    fn from([flags, delta]: [u8; 2]) -> Self {
        let set = |bit: u32| flags & (1 << bit) == 0;
        RepairOptions {
            fix_layout: set(0),
            first_offset_delta: set(1).then_some(if set(2) { 0 } else { u32::from(delta) }),
            remove_user_headers: set(3),
            fix_frame_checksums: set(4),
            fix_batch_checksum: set(5),
        }
    }
}

/// Applies the selected repairs to `bytes`, unless they are too short to be a batch.
pub fn repair_batch(bytes: &mut [u8], repairs: RepairOptions) {
    if bytes.len() < BATCH_HEADER_LEN + FRAME_HEADER_LEN {
        return;
    }
    if repairs.fix_layout {
        bytes[52..BATCH_HEADER_LEN].fill(0);
        let length = bytes.len() as u64;
        bytes[32..40].copy_from_slice(&length.to_le_bytes());
    }
    let mut sums = Vec::new();
    let mut at = BATCH_HEADER_LEN;
    let mut count = 0_u32;
    while bytes.len() - at >= FRAME_HEADER_LEN {
        let end = repair_frame(&mut bytes[at..], count, repairs);
        sums.extend_from_slice(&bytes[at..at + 8]);
        (at, count) = (at + end, count + 1);
    }
    if repairs.fix_layout {
        bytes[48..52].copy_from_slice(&count.to_le_bytes());
    }
    if repairs.fix_batch_checksum {
        let covered = [&bytes[..40], &bytes[48..52], &sums].concat();
        bytes[40..48].copy_from_slice(&xxh3(&covered).to_le_bytes());
    }
}

/// Repairs the frame at the start of `rest`, and returns its length.
fn repair_frame(rest: &mut [u8], index: u32, repairs: RepairOptions) -> usize {
    let body = rest.len() - FRAME_HEADER_LEN;
    let length = |rest: &[u8], at: usize| {
        u32::from_le_bytes([rest[at], rest[at + 1], rest[at + 2], rest[at + 3]]) as usize
    };
    let mut headers = length(rest, 32);
    let mut payload = length(rest, 36);
    if repairs.remove_user_headers {
        headers = 0;
    }
    if repairs.fix_layout {
        rest[40..48].fill(0);
        headers %= body + 1;
        payload %= body - headers + 1;
        // If the remaining bytes are too few for another frame, add them to this frame's payload.
        if body - headers - payload < FRAME_HEADER_LEN {
            payload = body - headers;
        }
    }
    rest[32..36].copy_from_slice(&(headers as u32).to_le_bytes());
    rest[36..40].copy_from_slice(&(payload as u32).to_le_bytes());
    if let Some(from) = repairs.first_offset_delta {
        rest[24..28].copy_from_slice(&from.wrapping_add(index).to_le_bytes());
    }
    let end = FRAME_HEADER_LEN + (headers + payload).min(body);
    if repairs.fix_frame_checksums {
        let sum = xxh3(&rest[8..end]);
        rest[..8].copy_from_slice(&sum.to_le_bytes());
    }
    end
}
