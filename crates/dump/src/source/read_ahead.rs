//! Sequential read-ahead for one file. Dedicated threads keep several O_DIRECT reads in flight.
//!
//! A single read at a time leaves the device idle between reads, and buffered reads evict a
//! production server's data from the page cache. This module avoids both, at the cost of one copy.
//! If the file system does not support O_DIRECT, the reads go through the cache.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread::{self, JoinHandle};

use rustix::fs::{Mode, OFlags};

/// The size of one read. Larger reads are no faster, and smaller ones need more system calls.
pub(crate) const CHUNK_BYTES: u64 = 1 << 20;
/// The number of reader threads, each with one read in flight.
const READER_THREAD_COUNT: usize = 4;
/// The maximum number of chunks in memory per file, including chunks being read.
const CHUNKS_AHEAD: u64 = 8;
/// A small stack is enough, because the threads only read into heap buffers.
const STACK_BYTES: usize = 64 << 10;
/// The alignment that O_DIRECT requires of positions, lengths and buffers.
const BLOCK_BYTES: usize = 4096;

/// A sequential reader of a file that prefetches chunks in background threads.
#[derive(Debug)]
pub(crate) struct ReadAhead {
    shared: Arc<Shared>,
    threads: Vec<JoinHandle<()>>,
    /// The chunk that is being consumed.
    current: Option<Chunk>,
    /// The file position of the next byte to return.
    position: u64,
}

/// The data of one read, beginning at `file_position`.
#[derive(Debug)]
struct Chunk {
    file_position: u64,
    len: usize,
    buffer: ChunkBuffer,
}

/// A buffer that is aligned to `BLOCK_BYTES`.
#[derive(Debug)]
struct ChunkBuffer {
    bytes: Vec<u8>,
    aligned_start: usize,
}

#[derive(Debug)]
struct Shared {
    direct_file: Option<File>,
    buffered_file: File,
    file_len: u64,
    state: Mutex<State>,
    /// Signalled when a chunk has been read or consumed, and on shutdown.
    state_changed: Condvar,
}

#[derive(Debug)]
struct State {
    /// The position of the next chunk that no thread has started to read.
    next_read_position: u64,
    /// The position of the chunk that the consumer requested last. It limits the read-ahead.
    consumer_position: u64,
    ready_chunks_by_position: BTreeMap<u64, io::Result<Chunk>>,
    free_buffers: Vec<ChunkBuffer>,
    is_stopped: bool,
}

impl ChunkBuffer {
    fn new() -> ChunkBuffer {
        let bytes = vec![0; CHUNK_BYTES as usize + BLOCK_BYTES];
        let start = bytes.as_ptr().align_offset(BLOCK_BYTES);
        ChunkBuffer { bytes, aligned_start: start }
    }

    fn aligned_bytes_mut(&mut self) -> &mut [u8] {
        &mut self.bytes[self.aligned_start..self.aligned_start + CHUNK_BYTES as usize]
    }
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
        let next = position / CHUNK_BYTES * CHUNK_BYTES;
        let state = State {
            next_read_position: next,
            consumer_position: next,
            ready_chunks_by_position: BTreeMap::new(),
            free_buffers: Vec::new(),
            is_stopped: false,
        };
        let shared = Arc::new(Shared {
            direct_file: reopen_direct(file),
            buffered_file: file.try_clone()?,
            file_len: len,
            state: Mutex::new(state),
            state_changed: Condvar::new(),
        });
        let mut threads = Vec::new();
        for _ in 0..READER_THREAD_COUNT {
            let shared = Arc::clone(&shared);
            let thread =
                thread::Builder::new().name("read ahead".to_string()).stack_size(STACK_BYTES);
            threads.push(thread.spawn(move || shared.run_reader())?);
        }
        Ok(ReadAhead { shared, threads, current: None, position })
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
            let previous = self.current.take();
            self.current =
                self.shared.take_chunk(previous, self.position / CHUNK_BYTES * CHUNK_BYTES)?;
        }
        let Some(chunk) = &mut self.current else { return Ok(0) };
        let from = (self.position - chunk.file_position) as usize;
        let available = chunk.len.saturating_sub(from).min(into.len());
        into[..available]
            .copy_from_slice(&chunk.buffer.aligned_bytes_mut()[from..from + available]);
        self.position += available as u64;
        Ok(available)
    }
}

impl Drop for ReadAhead {
    fn drop(&mut self) {
        self.shared.lock().is_stopped = true;
        self.shared.state_changed.notify_all();
        for thread in self.threads.drain(..) {
            // The reader threads do not panic, so there is no result to report.
            let _ = thread.join();
        }
    }
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits for the chunk at `start` and returns it. The buffer of the `previous` chunk is
    /// recycled.
    fn take_chunk(&self, previous: Option<Chunk>, start: u64) -> io::Result<Option<Chunk>> {
        let mut state = self.lock();
        state.free_buffers.extend(previous.map(|chunk| chunk.buffer));
        state.consumer_position = start;
        self.state_changed.notify_all();
        if start >= self.file_len {
            return Ok(None);
        }
        loop {
            if let Some(read) = state.ready_chunks_by_position.remove(&start) {
                return read.map(Some);
            }
            state = self.state_changed.wait(state).unwrap_or_else(PoisonError::into_inner);
        }
    }

    /// The loop of a reader thread: reads the next chunk whenever the read-ahead limit allows it.
    fn run_reader(&self) {
        let mut state = self.lock();
        loop {
            if state.is_stopped || state.next_read_position >= self.file_len {
                return;
            }
            if state.next_read_position >= state.consumer_position + CHUNKS_AHEAD * CHUNK_BYTES {
                state = self.state_changed.wait(state).unwrap_or_else(PoisonError::into_inner);
                continue;
            }
            let start = state.next_read_position;
            state.next_read_position += CHUNK_BYTES;
            let buffer = state.free_buffers.pop();
            drop(state);
            let read = self.read(buffer.unwrap_or_else(ChunkBuffer::new), start);
            state = self.lock();
            state.ready_chunks_by_position.insert(start, read);
            self.state_changed.notify_all();
        }
    }

    /// Reads the chunk at `start`. It is short only at the end of the file.
    fn read(&self, mut buffer: ChunkBuffer, start: u64) -> io::Result<Chunk> {
        let want = CHUNK_BYTES.min(self.file_len - start) as usize;
        let mut len = 0;
        while len < want {
            // After a short direct read the position is unaligned, so continue with a buffered
            // read.
            let file = self
                .direct_file
                .as_ref()
                .filter(|_| len % BLOCK_BYTES == 0)
                .unwrap_or(&self.buffered_file);
            match file.read_at(&mut buffer.aligned_bytes_mut()[len..], start + len as u64) {
                Ok(0) => break,
                Ok(n) => len += n,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                // A file system may accept O_DIRECT at open but reject the read.
                Err(error)
                    if error.kind() == io::ErrorKind::InvalidInput && len % BLOCK_BYTES == 0 =>
                {
                    match self
                        .buffered_file
                        .read_at(&mut buffer.aligned_bytes_mut()[len..], start + len as u64)?
                    {
                        0 => break,
                        n => len += n,
                    }
                }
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
    use crate::testing::TemporaryFile;

    #[test]
    fn read_ahead_returns_the_files_bytes_from_any_position() {
        let len = 10 * CHUNK_BYTES as usize + 77;
        let bytes: Vec<u8> = (0..len).map(|i| (i * 7 + i / 251) as u8).collect();
        let file = TemporaryFile::create("ahead", &bytes);
        let file = File::open(&file.0).expect("opened");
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
        let file = TemporaryFile::create("ahead-dropped", &vec![3; 20 * CHUNK_BYTES as usize]);
        let file = File::open(&file.0).expect("opened");
        let mut ahead = ReadAhead::new(&file, 20 * CHUNK_BYTES, 0).expect("threads");
        ahead.read(&mut [0; 100]).expect("read");
        let shared = Arc::clone(&ahead.shared);
        drop(ahead);
        assert_eq!(Arc::strong_count(&shared), 1);
    }

    #[test]
    fn reading_a_truncated_file_stops_at_its_new_end() {
        let file = TemporaryFile::create("ahead-cut", &vec![3; 2 * CHUNK_BYTES as usize]);
        let opened = File::options().write(true).read(true).open(&file.0).expect("opened");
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
