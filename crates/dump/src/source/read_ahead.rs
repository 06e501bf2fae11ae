//! Sequential read-ahead for one file. Dedicated threads keep several O_DIRECT reads in flight.
//!
//! A single read at a time leaves the device idle between reads, and buffered reads evict a
//! production server's data from the page cache. This module avoids both, at the cost of one copy.
//! If the file system does not support O_DIRECT, the reads go through the cache.

use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread::{self, JoinHandle};

use corelog_io::BLOCK;
use rustix::fs::{Mode, OFlags};

/// The size of one read. Larger reads are no faster, and smaller ones need more system calls.
pub(crate) const CHUNK_BYTES: u64 = 1 << 20;
/// The number of reader threads, each with one read in flight.
const READER_THREAD_COUNT: usize = 4;
/// The number of chunks that each thread may have in memory, including the one being read.
const CHUNKS_PER_THREAD: usize = 2;
/// A small stack is enough, because the threads only read into heap buffers.
const STACK_BYTES: usize = 64 << 10;

/// A sequential reader of a file that prefetches chunks in background threads.
pub(crate) struct ReadAhead {
    /// The threads take turns, beginning with the first.
    readers: VecDeque<Reader>,
    /// The chunk that is being consumed.
    current: Option<Chunk>,
    /// The file position of the next byte to return.
    position: u64,
}

/// A thread that reads every [`READER_THREAD_COUNT`]th chunk while it has a free buffer.
struct Reader {
    chunks: Receiver<io::Result<Chunk>>,
    free_buffers: Sender<Vec<u8>>,
    thread: JoinHandle<()>,
}

/// The data of one read, beginning at `file_position`.
struct Chunk {
    file_position: u64,
    len: usize,
    buffer: Vec<u8>,
}

/// The part of `buffer` that holds a chunk. O_DIRECT requires it to be aligned to a block.
fn aligned(buffer: &mut [u8]) -> &mut [u8] {
    let start = buffer.as_ptr().align_offset(BLOCK);
    &mut buffer[start..][..CHUNK_BYTES as usize]
}

struct SharedFile {
    direct: Option<File>,
    buffered: File,
    len: u64,
}

/// Opens the same file again with O_DIRECT. Returns `None` if that is not possible.
fn reopen_direct(file: &File) -> Option<File> {
    use std::os::fd::AsRawFd;
    let path = format!("/proc/self/fd/{}", file.as_raw_fd());
    let flags = OFlags::RDONLY | OFlags::CLOEXEC | OFlags::DIRECT;
    rustix::fs::open(path, flags, Mode::empty()).map(File::from).ok()
}

impl ReadAhead {
    /// Starts reading ahead in the first `len` bytes of `file`, beginning at `position`.
    pub(crate) fn new(file: &File, len: u64, position: u64) -> io::Result<ReadAhead> {
        let file =
            Arc::new(SharedFile { direct: reopen_direct(file), buffered: file.try_clone()?, len });
        let mut ahead = ReadAhead { readers: VecDeque::new(), current: None, position };
        for first in (position / CHUNK_BYTES..).take(READER_THREAD_COUNT) {
            let file = Arc::clone(&file);
            let (filled, chunks) = channel();
            let (free_buffers, recycled) = channel();
            let read_chunks = move || {
                let starts =
                    (first * CHUNK_BYTES..len).step_by(READER_THREAD_COUNT * CHUNK_BYTES as usize);
                let new = (0..CHUNKS_PER_THREAD).map(|_| vec![0; CHUNK_BYTES as usize + BLOCK]);
                let mut reads = starts.zip(new.chain(recycled));
                // An error means that the consumer is gone.
                let _ = reads.try_for_each(|(start, buffer)| filled.send(file.read(buffer, start)));
            };
            let thread =
                thread::Builder::new().name("read ahead".to_string()).stack_size(STACK_BYTES);
            ahead.readers.push_back(Reader {
                chunks,
                free_buffers,
                thread: thread.spawn(read_chunks)?,
            });
        }
        Ok(ahead)
    }

    /// The file position of the next byte to return.
    pub(crate) fn position(&self) -> u64 {
        self.position
    }

    /// Copies the next bytes from one chunk, and waits for that chunk if necessary. Returns 0 only
    /// at the end of the file.
    pub(crate) fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let holds = |chunk: &Chunk, at: u64| at < chunk.file_position + CHUNK_BYTES;
        if self.current.as_ref().is_none_or(|chunk| !holds(chunk, self.position)) {
            if let Some(previous) = self.current.take() {
                // The thread has ended if it has no chunk left to read.
                let _ = self.readers[0].free_buffers.send(previous.buffer);
                self.readers.rotate_left(1);
            }
            self.current = self.readers[0].chunks.recv().ok().transpose()?;
        }
        let Some(chunk) = &mut self.current else { return Ok(0) };
        let from = (self.position - chunk.file_position) as usize;
        let available = chunk.len.saturating_sub(from).min(into.len());
        into[..available].copy_from_slice(&aligned(&mut chunk.buffer)[from..from + available]);
        self.position += available as u64;
        Ok(available)
    }
}

impl Drop for ReadAhead {
    fn drop(&mut self) {
        // Close all channels first, so that the threads stop together.
        for thread in Vec::from_iter(self.readers.drain(..).map(|reader| reader.thread)) {
            // The reader threads do not panic, so there is no result to report.
            let _ = thread.join();
        }
    }
}

impl SharedFile {
    /// Reads the chunk at `start`. It is short only at the end of the file.
    fn read(&self, mut buffer: Vec<u8>, start: u64) -> io::Result<Chunk> {
        let want = CHUNK_BYTES.min(self.len - start) as usize;
        let mut len = 0;
        while len < want {
            // After a short direct read the position is unaligned, so continue with a buffered
            // read.
            let direct = self.direct.as_ref().filter(|_| len % BLOCK == 0);
            let mut read_from =
                |file: &File| file.read_at(&mut aligned(&mut buffer)[len..], start + len as u64);
            let read = match direct.map(&mut read_from) {
                // A file system may accept O_DIRECT at open but reject the read.
                Some(Err(error)) if error.kind() == io::ErrorKind::InvalidInput => None,
                read => read,
            };
            match read.unwrap_or_else(|| read_from(&self.buffered)) {
                Ok(0) => break,
                Ok(n) => len += n,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        // Ignore bytes that were appended after the file was opened.
        Ok(Chunk { file_position: start, len: len.min(want), buffer })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::temporary_file;

    #[test]
    fn read_ahead_returns_the_files_bytes_from_any_position() {
        let len = 10 * CHUNK_BYTES as usize + 77;
        let bytes: Vec<u8> = (0..len).map(|i| (i * 7 + i / 251) as u8).collect();
        let file = temporary_file(&bytes);
        let file = File::open(&file).expect("opened");
        for from in [0, 1, CHUNK_BYTES as usize - 1, 3 * CHUNK_BYTES as usize + 5, len - 1, len] {
            let mut ahead = ReadAhead::new(&file, len as u64, from as u64).expect("threads");
            let mut read = vec![0; len - from];
            let mut filled = 0;
            while filled < read.len() {
                let end = (filled + 300_000).min(read.len());
                let n = ahead.read(&mut read[filled..end]).expect("read");
                assert!(n > 0, "from {from}: {filled}");
                filled += n;
            }
            assert!(read == bytes[from..], "from {from}");
            assert_eq!(ahead.position(), len as u64);
            assert_eq!(ahead.read(&mut [0; 8]).expect("the end"), 0);
        }
    }

    #[test]
    fn dropping_the_reader_early_stops_its_threads() {
        let file = temporary_file(&vec![3; 20 * CHUNK_BYTES as usize]);
        let path = file.canonicalize().expect("it exists");
        let file = File::open(&path).expect("opened");
        let mut ahead = ReadAhead::new(&file, 20 * CHUNK_BYTES, 0).expect("threads");
        ahead.read(&mut [0; 100]).expect("read");
        // The threads keep their descriptors open until the last one ends.
        let descriptors = || {
            let all = std::fs::read_dir("/proc/self/fd").expect("listed").flatten();
            all.filter(|it| it.path().read_link().is_ok_and(|it| it == path)).count()
        };
        assert!(descriptors() > 1);
        drop(ahead);
        assert_eq!(descriptors(), 1);
    }

    #[test]
    fn reading_a_truncated_file_stops_at_its_new_end() {
        let file = temporary_file(&vec![3; 2 * CHUNK_BYTES as usize]);
        let opened = File::options().write(true).read(true).open(&file).expect("opened");
        opened.set_len(CHUNK_BYTES + 10).expect("truncated");
        let mut ahead = ReadAhead::new(&opened, 2 * CHUNK_BYTES, 0).expect("threads");
        let mut total = 0;
        let mut buffer = vec![0; 1 << 16];
        loop {
            match ahead.read(&mut buffer).expect("read") {
                0 => break,
                n => total += n as u64,
            }
        }
        assert_eq!(total, CHUNK_BYTES + 10);
    }
}
