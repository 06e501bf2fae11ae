//! The two hash functions of the formats, XXH3-64 and XXH32. Only this file chooses their
//! implementations.
//!
//! xxhash-rust selects its vector code at compile time (SSE2 in a baseline x86-64 build), while
//! twox-hash detects AVX2 at run time. Up to 128 bytes, neither uses vectors and both are equally
//! fast. Above that, twox-hash is faster: 13.9 versus 20.3 ns at 144 bytes, 32 versus 45 ns at 1
//! KiB, and 1.1 versus 2.1 us at 64 KiB (`benches/checksum.rs`, AMD EPYC with AVX2). The input
//! length therefore selects the crate, and no target-cpu flag is needed. Only xxhash-rust can
//! stream without allocating.

use xxhash_rust::xxh3::Xxh3;

/// The longest input that is hashed with xxhash-rust. Longer input uses twox-hash.
const SHORT_INPUT_BYTES_MAX: usize = 128;

/// XXH3-64 with seed 0 over `bytes`.
#[inline]
pub fn xxh3(bytes: &[u8]) -> u64 {
    if bytes.len() <= SHORT_INPUT_BYTES_MAX {
        xxhash_rust::xxh3::xxh3_64(bytes)
    } else {
        twox_hash::XxHash3_64::oneshot(bytes)
    }
}

/// [`xxh3`] over long input that arrives in pieces.
#[derive(Clone, Default)]
pub struct Xxh3Stream(twox_hash::XxHash3_64);

impl Xxh3Stream {
    /// Appends `bytes` to the input.
    pub fn update(&mut self, bytes: &[u8]) {
        std::hash::Hasher::write(&mut self.0, bytes);
    }

    /// The checksum of the input so far.
    pub fn finish(&self) -> u64 {
        std::hash::Hasher::finish(&self.0)
    }
}

/// XXH32 with seed 0 over `bytes`: the key under which a named consumer's offset is stored.
pub fn xxh32(bytes: &[u8]) -> u32 {
    xxhash_rust::xxh32::xxh32(bytes, 0)
}

/// The number of bytes that are buffered before the streaming hasher is started. It is enough for
/// the 44 checksummed bytes of a batch header and 58 frame checksums.
const BUFFER_BYTES: usize = 44 + 8 * 58;

/// Computes XXH3-64 over a sequence of short pieces, without allocating.
///
/// The input of a small batch fits in the buffer and is hashed in one call. This avoids
/// initialising the streaming hasher's 0.5 KiB of state.
pub(crate) struct BufferedXxh3 {
    buffer: [u8; BUFFER_BYTES],
    buffered_len: usize,
    streaming_hasher: Option<Xxh3>,
}

impl BufferedXxh3 {
    #[inline]
    pub(crate) fn new() -> Self {
        BufferedXxh3 { buffer: [0; BUFFER_BYTES], buffered_len: 0, streaming_hasher: None }
    }

    /// Appends a piece.
    #[inline]
    pub(crate) fn push<const N: usize>(&mut self, piece: &[u8; N]) {
        const { assert!(N <= BUFFER_BYTES) };
        if self.buffered_len + N > BUFFER_BYTES {
            self.flush_to_streaming_hasher();
        }
        self.buffer[self.buffered_len..self.buffered_len + N].copy_from_slice(piece);
        self.buffered_len += N;
    }

    #[cold]
    fn flush_to_streaming_hasher(&mut self) {
        let stream = self.streaming_hasher.get_or_insert_with(Xxh3::new);
        stream.update(&self.buffer[..self.buffered_len]);
        self.buffered_len = 0;
    }

    /// The hash of everything pushed.
    pub(crate) fn finish(mut self) -> u64 {
        if self.streaming_hasher.is_none() {
            return xxh3(&self.buffer[..self.buffered_len]);
        }
        self.flush_to_streaming_hasher();
        self.streaming_hasher.map_or(0, |stream| stream.digest())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns pseudo-random bytes. A regular pattern could hide a bug in the hash.
    fn random_bytes(len: usize) -> Vec<u8> {
        corelog_io::sim::Rng::new(0).bytes(len)
    }

    #[test]
    fn hashes_match_known_test_vectors() {
        assert_eq!(xxh3(b""), 0x2d06_8005_38d3_94c2);
        // The checksum in the Iggy server's consumer offset file for offset 41.
        assert_eq!(xxh3(&41_u64.to_le_bytes()), 0xe096_deb7_3c9d_4d58);
        assert_eq!(xxh32(b"key1"), 133_378_825);
        assert_eq!(xxh32(b"a"), 1_426_945_110);
        assert_eq!(xxh32(b"my-consumer"), 2_115_191_887);
    }

    #[test]
    fn both_xxh3_crates_agree_at_every_length() {
        let bytes = random_bytes(4 << 20);
        let larger = [4096, 65_535, 65_536, 65_537, 1 << 20, bytes.len() - 3];
        for len in (0..=2048).chain(larger) {
            // Start at an odd address, because frames are not aligned.
            let input = &bytes[3..3 + len];
            let expected = xxhash_rust::xxh3::xxh3_64(input);
            assert_eq!(twox_hash::XxHash3_64::oneshot(input), expected, "{len} bytes");
            assert_eq!(xxh3(input), expected, "{len} bytes");
        }
    }

    #[test]
    fn hashing_in_pieces_equals_hashing_the_whole_input() {
        let bytes = random_bytes(44 + 8 * 1000);
        let (head, sums) = bytes.split_first_chunk::<44>().expect("longer than a header's part");
        let (sums, _) = sums.as_chunks::<8>();
        for count in (0..200).chain([999, 1000]) {
            let mut pieces = BufferedXxh3::new();
            pieces.push(head);
            sums[..count].iter().for_each(|sum| pieces.push(sum));
            assert_eq!(pieces.finish(), xxh3(&bytes[..44 + 8 * count]), "{count} sums");
        }
    }
}
