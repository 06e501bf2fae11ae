//! Entries of an `.index` file, which give the positions of batches. They are only hints, and must
//! be checked against the log.

use crate::layout::index_entry as at;

/// The size of an index entry in bytes.
pub const INDEX_ENTRY_LEN: usize = at::LEN;

/// Up to this length, an active segment may have an empty index, which takes no block. One read
/// covers such a segment. The file still exists, because Iggy refuses a log without one.
pub const UNINDEXED_SEGMENT_BYTES_MAX: u64 = 4096;

/// The position of a batch in a segment. It is trusted only after that batch is verified.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IndexEntry {
    /// The batch's `base_offset`.
    pub base_offset: u64,
    /// The batch's `base_timestamp`, in microseconds.
    pub base_timestamp: u64,
    /// First byte of the batch in the `.log` file.
    pub position: u64,
}

impl IndexEntry {
    /// Encodes the entry.
    pub fn encode(&self) -> [u8; INDEX_ENTRY_LEN] {
        let mut record = [0; INDEX_ENTRY_LEN];
        at::BASE_OFFSET.put_u64(&mut record, self.base_offset);
        at::BASE_TIMESTAMP.put_u64(&mut record, self.base_timestamp);
        at::POSITION.put_u64(&mut record, self.position);
        record
    }

    /// Decodes an entry. This cannot fail.
    pub fn decode(record: &[u8; INDEX_ENTRY_LEN]) -> Self {
        IndexEntry {
            base_offset: at::BASE_OFFSET.get_u64(record),
            base_timestamp: at::BASE_TIMESTAMP.get_u64(record),
            position: at::POSITION.get_u64(record),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_index_entry_is_encoded_as_three_little_endian_numbers() {
        let entry = IndexEntry { base_offset: 0x0102, base_timestamp: u64::MAX, position: 1 << 40 };
        let mut expected = [0; 24];
        expected[..2].copy_from_slice(&[2, 1]);
        expected[8..16].fill(0xff);
        expected[21] = 1;
        assert_eq!(entry.encode(), expected);
        assert_eq!(IndexEntry::decode(&expected), entry);
    }
}
