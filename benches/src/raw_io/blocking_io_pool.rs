//! The baseline without io_uring: one thread per request in flight, each making blocking calls.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, IoSlice};
use std::os::unix::fs::FileExt;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, LazyLock};
use std::thread;

use corelog::machine::Runtime;
use rustix::io::{Errno, ReadWriteFlags, pwritev2};

use super::ring::{IoCompletion, WriteSync};

/// The maximum number of threads. With a deeper queue, slots share threads.
const THREADS_MAX: usize = 256;

/// Whether the engine falls back to epoll, in which case the raw I/O baseline uses threads.
pub(super) fn uses_blocking_threads() -> bool {
    static IS_IO_URING_UNAVAILABLE: LazyLock<bool> =
        LazyLock::new(|| Runtime::best_available() == Runtime::Epoll);
    *IS_IO_URING_UNAVAILABLE
}

pub(super) struct BlockingRequest {
    pub(super) buffer_slot: usize,
    pub(super) file: Arc<File>,
    /// The slot's bytes, which the ring lends until the completion.
    pub(super) buffer: &'static mut [u8],
    pub(super) position: u64,
    /// The sync mode of a write, or `None` for a read.
    pub(super) sync_mode_if_write: Option<WriteSync>,
}

impl BlockingRequest {
    /// Makes the blocking calls and returns the same completions as io_uring would produce. It
    /// consumes the request, so the loan of the buffer ends before a completion can be seen.
    fn perform(self) -> impl Iterator<Item = IoCompletion> {
        let BlockingRequest { buffer_slot, file, buffer, position, sync_mode_if_write } = self;
        let write = |flags| Ok(pwritev2(&*file, &[IoSlice::new(buffer)], position, flags)?);
        let transferred = match sync_mode_if_write {
            Some(WriteSync::Dsync) => write(ReadWriteFlags::DSYNC),
            Some(_) => write(ReadWriteFlags::empty()),
            None => file.read_at(buffer, position),
        };
        let synced =
            (sync_mode_if_write == Some(WriteSync::LinkedFdatasync)).then(|| match transferred {
                Ok(_) => file.sync_data().map(|()| 0),
                Err(_) => Err(Errno::CANCELED.into()),
            });
        let completion = |is_fdatasync, result: io::Result<usize>| IoCompletion {
            buffer_slot,
            is_fdatasync,
            transferred_bytes: result.map(|bytes| bytes as u32),
        };
        [completion(false, transferred)].into_iter().chain(synced.map(|it| completion(true, it)))
    }
}

/// A pool of threads that perform blocking I/O. The threads exit when the pool is dropped.
pub(super) struct BlockingIoPool {
    /// Each thread's request channel. Empty if there is only one slot: the caller then makes the
    /// blocking calls itself.
    request_senders: Vec<Sender<BlockingRequest>>,
    unsubmitted_requests: Vec<BlockingRequest>,
    completion_channel: (Sender<IoCompletion>, Receiver<IoCompletion>),
    received_completions: VecDeque<IoCompletion>,
}

impl BlockingIoPool {
    pub(super) fn start(slots: usize) -> io::Result<BlockingIoPool> {
        let completion_channel = channel();
        let start = |_| {
            let (sender, requests) = channel::<BlockingRequest>();
            let done = completion_channel.0.clone();
            let serve = move || {
                requests.iter().flat_map(BlockingRequest::perform).try_for_each(|it| done.send(it))
            };
            thread::Builder::new().name("baseline-io".to_owned()).spawn(serve).map(|_| sender)
        };
        let count = if slots == 1 { 0 } else { slots.min(THREADS_MAX) };
        let request_senders = (0..count).map(start).collect::<io::Result<_>>()?;
        Ok(BlockingIoPool {
            request_senders,
            unsubmitted_requests: Vec::new(),
            completion_channel,
            received_completions: VecDeque::new(),
        })
    }

    /// Queues a request, which the next `submit` starts.
    pub(super) fn push(&mut self, request: BlockingRequest) {
        self.unsubmitted_requests.push(request);
    }

    /// Starts the queued requests, and waits until `min_completions` completions are available.
    pub(super) fn submit(&mut self, min_completions: usize) {
        for request in self.unsubmitted_requests.drain(..) {
            match request.buffer_slot.checked_rem(self.request_senders.len()) {
                Some(thread) => {
                    self.request_senders[thread].send(request).expect("the thread is running")
                }
                None => self.received_completions.extend(request.perform()),
            }
        }
        let missing = min_completions.saturating_sub(self.received_completions.len());
        self.received_completions.extend(self.completion_channel.1.iter().take(missing));
    }

    pub(super) fn next_completion(&mut self) -> Option<IoCompletion> {
        self.received_completions.pop_front().or_else(|| self.completion_channel.1.try_recv().ok())
    }
}
