//! The contents of a block device, in memory. Only non-zero blocks are stored, and clones share
//! them, so that a thousand images of one device cost little more than one.

use std::collections::HashMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

const BLOCK_BYTES: usize = 4096;

/// The contents of a fixed-size device. Unwritten bytes are zero.
#[derive(Debug, Clone)]
pub struct DiskImage {
    blocks_by_number: HashMap<u64, Arc<[u8; BLOCK_BYTES]>>,
    len: u64,
}

impl DiskImage {
    /// Creates an empty device of `len` bytes.
    ///
    /// # Panics
    /// Unless `len` is a multiple of 4096.
    pub fn new(len: u64) -> Self {
        assert!(len.is_multiple_of(BLOCK_BYTES as u64), "{len} bytes are not whole blocks");
        DiskImage { blocks_by_number: HashMap::new(), len }
    }

    /// Returns the device's size in bytes.
    pub fn len(&self) -> u64 {
        self.len
    }

    /// Whether the device's size is zero.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Fills `into` from position `at`. Bytes beyond the end read as zeros.
    pub fn read(&self, at: u64, into: &mut [u8]) {
        for (block, inside, range) in split_into_blocks(at, into.len()) {
            match self.blocks_by_number.get(&block) {
                Some(stored) => {
                    into[range.clone()].copy_from_slice(&stored[inside..][..range.len()])
                }
                None => into[range].fill(0),
            }
        }
    }

    /// Stores `bytes` at position `at`.
    ///
    /// # Panics
    /// If the write extends beyond the device's end, which the kernel never requests.
    pub fn write(&mut self, at: u64, bytes: &[u8]) {
        assert!(at + bytes.len() as u64 <= self.len, "{} bytes at {at}", bytes.len());
        for (block, inside, range) in split_into_blocks(at, bytes.len()) {
            let piece = &bytes[range];
            let all_zero = piece.iter().all(|byte| *byte == 0);
            if all_zero
                && (piece.len() == BLOCK_BYTES || !self.blocks_by_number.contains_key(&block))
            {
                self.blocks_by_number.remove(&block);
                continue;
            }
            let stored =
                self.blocks_by_number.entry(block).or_insert_with(|| Arc::new([0; BLOCK_BYTES]));
            Arc::make_mut(stored)[inside..][..piece.len()].copy_from_slice(piece);
        }
    }

    /// Writes the device to the sparse file `path`.
    ///
    /// # Errors
    /// The file's I/O errors.
    pub fn save(&self, path: &Path) -> io::Result<()> {
        let file = File::create(path)?;
        file.set_len(self.len)?;
        for (block, bytes) in &self.blocks_by_number {
            file.write_all_at(&bytes[..], block * BLOCK_BYTES as u64)?;
        }
        Ok(())
    }

    /// Reads an image that [`DiskImage::save`] has written.
    ///
    /// # Errors
    /// The file's I/O errors.
    pub fn load(path: &Path) -> io::Result<Self> {
        let file = File::open(path)?;
        let mut image = DiskImage::new(file.metadata()?.len());
        let mut bytes = vec![0; 256 * BLOCK_BYTES];
        let mut at = 0;
        while at < image.len {
            let len = bytes.len().min((image.len - at) as usize);
            file.read_exact_at(&mut bytes[..len], at)?;
            image.write(at, &bytes[..len]);
            at += len as u64;
        }
        Ok(image)
    }
}

/// Splits the `len` bytes at position `at` at block boundaries. Yields each piece's block number,
/// its position in that block, and its range within the `len` bytes.
fn split_into_blocks(
    at: u64,
    len: usize,
) -> impl Iterator<Item = (u64, usize, std::ops::Range<usize>)> {
    let mut done = 0;
    std::iter::from_fn(move || {
        let inside = ((at + done as u64) % BLOCK_BYTES as u64) as usize;
        let range = done..len.min(done + BLOCK_BYTES - inside);
        let block = (at + done as u64) / BLOCK_BYTES as u64;
        done = range.end;
        (!range.is_empty()).then_some((block, inside, range))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_return_written_bytes_at_any_alignment() {
        let mut image = DiskImage::new(16 * BLOCK_BYTES as u64);
        let mut plain = vec![0u8; 16 * BLOCK_BYTES];
        for (number, (at, len)) in
            [(0, 512), (4_000, 200), (8_192, 4_096), (3_584, 9_728), (65_024, 512)]
                .iter()
                .enumerate()
        {
            let bytes = vec![number as u8 + 1; *len];
            image.write(*at as u64, &bytes);
            plain[*at..at + len].copy_from_slice(&bytes);
        }
        // Write zeros over part of a block, over a whole block, and over unwritten blocks.
        for (at, len) in [(4_096 + 512, 512), (8_192, 4_096), (32_768, 8_192)] {
            image.write(at as u64, &vec![0; len]);
            plain[at..at + len].fill(0);
        }
        let mut read = vec![9; plain.len()];
        image.read(0, &mut read);
        assert!(read == plain);
        let mut part = vec![9; 700];
        image.read(3_900, &mut part);
        assert!(part == plain[3_900..4_600]);
        assert!(
            !image.blocks_by_number.contains_key(&2) && !image.blocks_by_number.contains_key(&8),
            "zeros are free"
        );
    }

    #[test]
    fn a_clone_is_unaffected_by_later_writes() {
        let mut image = DiskImage::new(2 * BLOCK_BYTES as u64);
        image.write(0, &[1; 600]);
        let before = image.clone();
        image.write(512, &[2; 512]);
        let mut bytes = [0; 1024];
        before.read(0, &mut bytes);
        assert!(bytes[..600] == [1; 600] && bytes[600..] == [0; 424]);
    }

    #[test]
    fn an_image_round_trips_through_a_file() {
        let file = tempfile::NamedTempFile::new().expect("a temporary file");
        let mut image = DiskImage::new(600 * BLOCK_BYTES as u64);
        image.write(300 * BLOCK_BYTES as u64 + 512, &[7; 5_000]);
        image.save(file.path()).expect("it is written");
        let loaded = DiskImage::load(file.path()).expect("it is read");
        assert_eq!((loaded.len, loaded.blocks_by_number), (image.len, image.blocks_by_number));
    }
}
