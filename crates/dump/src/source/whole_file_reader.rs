//! A reader for one pass over a whole file. It buffers the latest data, reads ahead, and skips
//! blocks that the device cannot read.

use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;

use super::read_ahead::ReadAhead;
use super::reader::FileRef;
use crate::failure::Failure;

/// Files shorter than this are read without read-ahead threads.
const READ_AHEAD_FILE_BYTES_MIN: u64 = 8 << 20;
/// After a seek, read-ahead restarts only once this many bytes have been read in order, because the
/// search for the next valid batch after damage seeks often.
const SEQUENTIAL_BYTES_BEFORE_READ_AHEAD: u64 = 4 << 20;
/// The unit in which a range is retried after a read error, because the neighbouring blocks may be
/// readable.
const BLOCK_BYTES: u64 = 4096;
/// The byte that replaces unreadable data. Repeated, it never forms a valid batch length.
const UNREADABLE_FILL_BYTE: u8 = 0xFF;
/// The maximum number of unreadable blocks that are recorded (256 MiB). Further ones are skipped
/// without being listed.
const UNREADABLE_BLOCKS_MAX: usize = 65_536;

/// A buffer with the most recently read part of a file, and the state of its read-ahead.
#[derive(Default)]
pub(super) struct WholeFileReader {
    /// File position of the first byte of `buffer`.
    buffer_file_position: u64,
    buffer: Vec<u8>,
    /// The number of valid bytes in `buffer`.
    filled_bytes: usize,
    /// The total number of bytes read from the file.
    bytes_read: u64,
    /// `None` if the file is too short for read-ahead, and `Some(None)` while the threads are not
    /// running.
    read_ahead: Option<Option<ReadAhead>>,
    /// The number of bytes read in order since the last seek.
    bytes_since_last_seek: u64,
    /// Numbers of blocks that could not be read.
    unreadable_block_numbers: BTreeSet<u64>,
}

impl WholeFileReader {
    pub(super) fn new(len: u64) -> WholeFileReader {
        WholeFileReader {
            read_ahead: (len >= READ_AHEAD_FILE_BYTES_MIN).then_some(None),
            bytes_since_last_seek: SEQUENTIAL_BYTES_BEFORE_READ_AHEAD,
            ..WholeFileReader::default()
        }
    }

    /// Discards the buffered data. `len` is the file's current length.
    pub(super) fn reset(&mut self, len: u64) {
        self.filled_bytes = 0;
        self.read_ahead = (len >= READ_AHEAD_FILE_BYTES_MIN).then_some(None);
    }

    pub(super) fn bytes_read(&self) -> u64 {
        self.bytes_read
    }

    /// Returns the byte ranges that could not be read, with adjacent blocks merged.
    pub(super) fn unreadable_ranges(&self) -> Vec<Range<u64>> {
        let mut ranges: Vec<Range<u64>> = Vec::new();
        for block in &self.unreadable_block_numbers {
            let start = block * BLOCK_BYTES;
            let end = (block + 1) * BLOCK_BYTES;
            match ranges.last_mut() {
                Some(last) if last.end == start => last.end = end,
                _ => ranges.push(start..end),
            }
        }
        ranges
    }

    /// Returns the bytes from `at` up to at least `end`. If they are not buffered, reads up to
    /// `ahead`.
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
        Ok(&self.buffer[(at - self.buffer_file_position) as usize..self.filled_bytes])
    }

    /// Makes the buffer hold `at..end`, and nothing before.
    fn fill(&mut self, input: &FileRef<'_>, at: u64, end: u64) -> Result<(), Failure> {
        let have = self.buffer_file_position + self.filled_bytes as u64;
        if at >= self.buffer_file_position && at < have {
            // Move the buffered bytes from `at` on to the front, so that only new bytes are read.
            let used = (at - self.buffer_file_position) as usize;
            self.buffer.copy_within(used..self.filled_bytes, 0);
            self.filled_bytes -= used;
        } else {
            self.filled_bytes = 0;
            if at != have {
                self.bytes_since_last_seek = 0;
                if let Some(ahead) = &mut self.read_ahead {
                    *ahead = None;
                }
            }
        }
        self.buffer_file_position = at;
        let want = (end - at) as usize;
        if self.buffer.len() < want {
            self.buffer.resize(want, 0);
        }
        while self.filled_bytes < want {
            let position = at + self.filled_bytes as u64;
            let n = self.read_some(input, position, want)?;
            if n == 0 {
                let path = input.path.to_path_buf();
                return Err(Failure::FileShrank { path, old_len: input.len, new_len: position });
            }
            self.filled_bytes += n;
            self.bytes_read += n as u64;
            self.bytes_since_last_seek = self.bytes_since_last_seek.saturating_add(n as u64);
        }
        Ok(())
    }

    /// Reads from `position` into the free part of the buffer, filling it to at most `want` bytes.
    fn read_some(
        &mut self,
        input: &FileRef<'_>,
        position: u64,
        want: usize,
    ) -> Result<usize, Failure> {
        if let Some(ahead) = &mut self.read_ahead {
            if ahead.is_none() && self.bytes_since_last_seek >= SEQUENTIAL_BYTES_BEFORE_READ_AHEAD {
                // If the threads cannot be started, fall back to slower synchronous reads.
                *ahead = ReadAhead::new(input.file, input.len, position).ok();
            }
            if let Some(stream) = ahead.as_mut().filter(|stream| stream.position() == position) {
                match stream.read(&mut self.buffer[self.filled_bytes..want]) {
                    Ok(n) => return Ok(n),
                    // Stop the read-ahead and retry synchronously, to find the unreadable blocks.
                    Err(_) => (*ahead, self.bytes_since_last_seek) = (None, 0),
                }
            }
        }
        loop {
            match input.file.read_at(&mut self.buffer[self.filled_bytes..want], position) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) if is_media_error(&error) => {
                    return Ok(self.read_block_or_mark_unreadable(input.file, position, want));
                }
                read => return read.map_err(Failure::io(input.path, "read")),
            }
        }
    }

    /// Reads one block of a range whose read failed. If this block is unreadable, records it and
    /// fills it with `UNREADABLE_FILL_BYTE`.
    fn read_block_or_mark_unreadable(&mut self, file: &File, position: u64, want: usize) -> usize {
        let to_next = (BLOCK_BYTES - position % BLOCK_BYTES) as usize;
        let len = to_next.min(want - self.filled_bytes);
        let into = &mut self.buffer[self.filled_bytes..self.filled_bytes + len];
        match file.read_at(into, position) {
            Ok(n) if n > 0 => n,
            _ => {
                into.fill(UNREADABLE_FILL_BYTE);
                if self.unreadable_block_numbers.len() < UNREADABLE_BLOCKS_MAX {
                    self.unreadable_block_numbers.insert(position / BLOCK_BYTES);
                }
                len
            }
        }
    }
}

/// Whether the error means that this data is unreadable, as opposed to a problem with accessing the
/// file.
fn is_media_error(error: &io::Error) -> bool {
    use rustix::io::Errno;
    let unreadable = [Errno::IO, Errno::NODATA, Errno::ILSEQ, Errno::BADMSG, Errno::REMOTEIO];
    error.raw_os_error().is_some_and(|code| unreadable.iter().any(|e| e.raw_os_error() == code))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::path::Path;

    /// Reading an unmapped address, such as 0, from /proc/self/mem fails with EIO.
    #[test]
    fn unreadable_data_is_skipped_block_by_block() {
        let path = Path::new("/proc/self/mem");
        let file = File::open(path).expect("our own memory");
        let input = FileRef { file: &file, path, len: 3 * BLOCK_BYTES - 100 };
        let mut whole = WholeFileReader::new(input.len);
        let window = whole.read_window(&input, 10, 5000, input.len).expect("stepped over");
        assert!(
            window.len() as u64 == input.len - 10
                && window.iter().all(|byte| *byte == UNREADABLE_FILL_BYTE)
        );
        assert_eq!(whole.unreadable_ranges(), [Range { start: 0, end: 3 * BLOCK_BYTES }]);
        // Reading the same blocks again adds no range.
        whole.reset(input.len);
        whole.read_window(&input, 0, 100, 100).expect("stepped over");
        assert_eq!(whole.unreadable_ranges().len(), 1);
    }

    #[test]
    fn sequential_and_random_windows_return_the_files_bytes() {
        let len = 3 * READ_AHEAD_FILE_BYTES_MIN as usize + 12_345;
        let bytes: Vec<u8> = (0..len).map(|i| (i * 31 + i / 4099) as u8).collect();
        let file = crate::testing::temporary_file(&bytes);
        let opened = File::open(&file).expect("opened");
        let input = FileRef { file: &opened, path: &file, len: len as u64 };
        let mut whole = WholeFileReader::new(input.len);
        let mut at = 0;
        let jumps = [(5, 100), (len - 9, 9), (1 << 20, 3 << 20), (0, 1), (len / 2, 7 << 20)];
        let runs = (0..len / 300_000).map(|n| (n * 300_000, 299_999));
        for (from, want) in runs.clone().chain(jumps).chain(runs) {
            let end = (from + want).min(len);
            let ahead = (from + want.max(1 << 20)).min(len);
            let window =
                whole.read_window(&input, from as u64, end as u64, ahead as u64).expect("read");
            assert!(window.len() >= end - from && window == &bytes[from..from + window.len()]);
            at += window.len();
        }
        assert!(at > 2 * len / 3 && whole.unreadable_ranges().is_empty());
    }
}
