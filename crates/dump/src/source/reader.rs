//! A buffered reader that reads whole aligned blocks, so that it also works with O_DIRECT.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;

use corelog_io::{AlignedBuf, BLOCK, align_down, align_up};

use crate::failure::Failure;

/// A buffer with the most recently read blocks of a file.
pub(super) struct BlockReader {
    buffer: AlignedBuf,
    /// The file position of the first byte of `buffer`, a multiple of the block size.
    buffer_file_position: u64,
    /// The number of valid bytes in `buffer`.
    filled_bytes: usize,
    /// The total number of bytes read from the file.
    pub(super) bytes_read: u64,
}

/// The file to read from, with its path and length.
pub(super) struct FileRef<'a> {
    pub(super) file: &'a File,
    pub(super) path: &'a Path,
    pub(super) len: u64,
}

impl BlockReader {
    pub(super) fn new() -> BlockReader {
        BlockReader {
            buffer: AlignedBuf::new(BLOCK),
            buffer_file_position: 0,
            filled_bytes: 0,
            bytes_read: 0,
        }
    }

    /// Discards what was read and frees a grown buffer.
    pub(super) fn discard_buffer(&mut self) {
        self.filled_bytes = 0;
        if self.buffer.as_ref().len() > 2 * BLOCK {
            self.buffer = AlignedBuf::new(BLOCK);
        }
    }

    /// Returns the bytes from `at` up to at least `end`. If they are not buffered, reads up to
    /// `ahead`. Requires `at <= end <= ahead <= input.len`.
    pub(super) fn read_window(
        &mut self,
        input: &FileRef<'_>,
        at: u64,
        end: u64,
        ahead: u64,
    ) -> Result<&[u8], Failure> {
        if at < self.buffer_file_position
            || end > self.buffer_file_position + self.filled_bytes as u64
        {
            self.fill(input, at, ahead)?;
        }
        let have = (self.buffer_file_position + self.filled_bytes as u64).min(input.len);
        let from = (at - self.buffer_file_position) as usize;
        let to = (have - self.buffer_file_position) as usize;
        Ok(&self.buffer.as_ref()[from.min(to)..to])
    }

    /// Loads the blocks that cover `at..ahead`. Blocks that are already buffered are moved, not
    /// read again.
    fn fill(&mut self, input: &FileRef<'_>, at: u64, ahead: u64) -> Result<(), Failure> {
        let start = align_down(at);
        let bytes = ((align_up(ahead) - start) as usize).max(BLOCK);
        // Keep the complete buffered blocks from `start` on.
        let whole =
            self.buffer_file_position + (self.filled_bytes - self.filled_bytes % BLOCK) as u64;
        let kept = match start >= self.buffer_file_position && start < whole {
            true => {
                (start - self.buffer_file_position) as usize
                    ..(whole - self.buffer_file_position) as usize
            }
            false => 0..0,
        };
        let kept_len = kept.len();
        if bytes > self.buffer.as_ref().len() {
            let mut longer = AlignedBuf::new(bytes);
            longer.as_mut()[..kept_len].copy_from_slice(&self.buffer.as_ref()[kept]);
            self.buffer = longer;
        } else {
            self.buffer.as_mut().copy_within(kept, 0);
        }
        (self.buffer_file_position, self.filled_bytes) = (start, kept_len);
        while self.filled_bytes < bytes {
            let position = start + self.filled_bytes as u64;
            match input.file.read_at(&mut self.buffer.as_mut()[self.filled_bytes..bytes], position)
            {
                Ok(n) => {
                    self.filled_bytes += n;
                    self.bytes_read += n as u64;
                    let new_len = position + n as u64;
                    // A read may end inside a block only at the end of the file.
                    if new_len >= input.len {
                        break;
                    }
                    if n == 0 || !n.is_multiple_of(BLOCK) {
                        let path = input.path.to_path_buf();
                        return Err(Failure::FileShrank { path, old_len: input.len, new_len });
                    }
                }
                Err(e) if e.kind() == std::io::ErrorKind::Interrupted => {}
                Err(e) => return Err(Failure::io(input.path, "read")(e)),
            }
        }
        Ok(())
    }
}
