//! The baseline without io_uring: one thread per request in flight, each making blocking calls.
#![expect(unsafe_code, reason = "hands memory to the kernel; contracts in crates/UNSAFE.md")]

use std::collections::VecDeque;
use std::io;
use std::os::fd::RawFd;
use std::sync::LazyLock;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread;

use corelog::machine::Runtime;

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
    pub(super) fd: RawFd,
    pub(super) buffer: libc::iovec,
    pub(super) position: u64,
    /// The sync mode of a write, or `None` for a read.
    pub(super) sync_mode_if_write: Option<WriteSync>,
}

// SAFETY: the request has exclusive use of its buffer until it completes.
unsafe impl Send for BlockingRequest {}

impl BlockingRequest {
    /// Makes the blocking calls and sends the same completions as io_uring would produce.
    ///
    /// # Safety
    ///
    /// As for [`BlockingIoPool::push`].
    unsafe fn perform(self, done: &Sender<IoCompletion>) {
        let BlockingRequest {
            buffer_slot: slot,
            fd,
            buffer,
            position,
            sync_mode_if_write: write_sync,
        } = self;
        let checked = |result: isize| u32::try_from(result).map_err(|_| io::Error::last_os_error());
        let flags = if write_sync == Some(WriteSync::Dsync) { libc::RWF_DSYNC } else { 0 };
        let call = if write_sync.is_some() { libc::pwritev2 } else { libc::preadv2 };
        // SAFETY: the caller guarantees that `fd` is open, and that the buffer is mapped and not
        // otherwise in use.
        let result = checked(unsafe { call(fd, &buffer, 1, position.cast_signed(), flags) });
        let synced = (write_sync == Some(WriteSync::LinkedFdatasync)).then(|| match result {
            // SAFETY: the descriptor is open, and no memory is passed.
            Ok(_) => checked(unsafe { libc::fdatasync(fd) } as isize),
            Err(_) => Err(io::Error::from_raw_os_error(libc::ECANCELED)),
        });
        let _ = done.send(IoCompletion {
            buffer_slot: slot,
            is_fdatasync: false,
            transferred_bytes: result,
        });
        if let Some(result) = synced {
            let _ = done.send(IoCompletion {
                buffer_slot: slot,
                is_fdatasync: true,
                transferred_bytes: result,
            });
        }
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
            let completion_channel = completion_channel.0.clone();
            // SAFETY: every request comes from `push`, whose caller keeps the file open and the
            // buffer valid until the request completes.
            let serve =
                move || requests.iter().for_each(|it| unsafe { it.perform(&completion_channel) });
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
    ///
    /// # Safety
    ///
    /// Until the request completes, the file must stay open, and the buffer must stay mapped and
    /// not be used otherwise.
    pub(super) unsafe fn push(&mut self, request: BlockingRequest) {
        self.unsubmitted_requests.push(request);
    }

    /// Starts the queued requests, and waits until `min_completions` completions are available.
    pub(super) fn submit(&mut self, min_completions: usize) {
        for request in self.unsubmitted_requests.drain(..) {
            match request.buffer_slot.checked_rem(self.request_senders.len()) {
                Some(thread) => {
                    self.request_senders[thread].send(request).expect("the thread is running")
                }
                // SAFETY: the caller of `push` keeps the file open and the buffer valid until the
                // request completes.
                None => unsafe { request.perform(&self.completion_channel.0) },
            }
        }
        let missing = min_completions.saturating_sub(self.received_completions.len());
        self.received_completions.extend(self.completion_channel.1.iter().take(missing));
    }

    pub(super) fn next_completion(&mut self) -> Option<IoCompletion> {
        self.received_completions.pop_front().or_else(|| self.completion_channel.1.try_recv().ok())
    }
}
