//! Wraps an io_uring: queues entries, and submits them and reaps completions in one system call.
#![allow(unsafe_code, reason = "hands memory to the kernel; contracts in crates/UNSAFE.md")]

use std::collections::VecDeque;
use std::io;
use std::os::fd::RawFd;
use std::ptr;

use io_uring::types::{CancelBuilder, Fd, SubmitArgs, Timespec};
use io_uring::{EnterFlags, IoUring, cqueue, opcode, squeue};

use super::request::{Completion, FileIoRequest, WaitLimit};
use crate::memory::memlock::retry_until_refunded;

/// The bit in `user_data` that marks a readiness wait. Such a wait may never complete, so it does
/// not count against the in-flight limit.
const READINESS_WAIT_KEY_BIT: u64 = 1 << 62;

/// The `user_data` values of internal entries. The keys of operations count up from 0.
const EVENTFD_KEY: u64 = u64::MAX;
const CANCEL_ALL_KEY: u64 = u64::MAX - 1;
const CANCEL_READINESS_WAIT_KEY: u64 = u64::MAX - 2;

/// The completion queue slots that are reserved for internal entries.
const RESERVED_COMPLETION_SLOTS: usize = 8;

/// An io_uring, with an overflow queue for entries that do not fit into it.
pub(super) struct Uring {
    ring: IoUring,
    /// Entries that are waiting for capacity. The kernel is never given more operations than its
    /// completion queue holds, apart from readiness waits. If many of those complete at once, the
    /// kernel keeps them in its overflow list.
    overflow_queue: VecDeque<squeue::Entry>,
    /// The number of operations that are in the submission queue or submitted.
    in_flight: usize,
    /// How many of `in_flight` are readiness waits or their cancellations.
    readiness_waits_in_flight: usize,
    /// The limit on operations in flight, not counting `readiness_waits_in_flight`.
    file_ops_in_flight_max: usize,
    /// The eventfd through which other threads wake the event loop.
    eventfd: RawFd,
    /// Whether a multishot poll is armed on the eventfd.
    is_eventfd_armed: bool,
    /// The number of io_uring_enter calls so far.
    io_uring_enter_count: u64,
}

impl Uring {
    /// Creates a ring with `entries` submission entries, which polls `eventfd` for wake-ups.
    pub(super) fn new(entries: u32, eventfd: RawFd) -> io::Result<Uring> {
        let ring = retry_until_refunded(|| build_ring(entries))?;
        if !ring.params().is_feature_ext_arg() || !ring.params().is_feature_nodrop() {
            let text = "the kernel's io_uring is too old for the ring runtime: Linux 5.13 or newer \
                        is needed";
            return Err(io::Error::new(io::ErrorKind::Unsupported, text));
        }
        let in_flight_max =
            (ring.params().cq_entries() as usize).saturating_sub(RESERVED_COMPLETION_SLOTS).max(1);
        Ok(Uring {
            ring,
            overflow_queue: VecDeque::new(),
            in_flight: 0,
            readiness_waits_in_flight: 0,
            file_ops_in_flight_max: in_flight_max,
            eventfd,
            is_eventfd_armed: false,
            io_uring_enter_count: 0,
        })
    }

    /// Creates the table of registered buffers, with `count` empty entries.
    pub(super) fn create_buffer_table(&self, count: usize) -> io::Result<()> {
        let empty = vec![libc::iovec { iov_base: ptr::null_mut(), iov_len: 0 }; count];
        // SAFETY: all entries are null and empty, so they refer to no memory.
        unsafe { self.ring.submitter().register_buffers(&empty) }
    }

    /// Registers a chunk of the pool at `index`, which faults it in and pins it until the ring is
    /// dropped.
    pub(super) fn register_memory(&self, index: u16, chunk: libc::iovec) -> io::Result<()> {
        // SAFETY: the executor keeps the pool alive longer than the ring. The kernel also pins the
        // pages, so they could not be reused even if they were unmapped.
        unsafe { self.ring.submitter().register_buffers_update(index.into(), &[chunk], None) }
    }

    /// Queues an operation whose completion will carry `key`.
    #[inline]
    pub(super) fn push(&mut self, request: FileIoRequest, key: u64) {
        self.enqueue(request.to_submission_entry().user_data(key));
    }

    /// Queues a wait for `fd` to become readable. Such waits may never complete, so they do not
    /// count against the limit on operations in flight.
    ///
    /// # Safety
    ///
    /// `fd` must stay open until [`Uring::take_completions`] has returned the completion with `key`.
    pub(super) unsafe fn push_readiness_wait(&mut self, fd: RawFd, key: u64) {
        let entry = opcode::PollAdd::new(Fd(fd), libc::POLLIN as u32).build();
        self.enqueue(entry.user_data(key | READINESS_WAIT_KEY_BIT));
    }

    fn enqueue(&mut self, entry: squeue::Entry) {
        if self.overflow_queue.is_empty() && self.has_capacity(&entry) {
            self.push_to_submission_queue(&entry);
        } else {
            self.overflow_queue.push_back(entry);
        }
    }

    fn has_capacity(&mut self, entry: &squeue::Entry) -> bool {
        let is_within_limit = is_readiness_wait(entry.get_user_data())
            || self.file_ops_in_flight() < self.file_ops_in_flight_max;
        is_within_limit && !self.ring.submission().is_full()
    }

    /// Returns the number of operations in flight, not counting readiness waits.
    fn file_ops_in_flight(&self) -> usize {
        self.in_flight - self.readiness_waits_in_flight
    }

    /// Pushes an entry onto the submission queue. The caller has checked that there is capacity.
    fn push_to_submission_queue(&mut self, entry: &squeue::Entry) {
        // SAFETY: by the contracts of `FileIoRequest::new` and `push_readiness_wait`, the entry's memory
        // and file stay valid until its completion has been taken.
        if unsafe { self.ring.submission().push(entry) }.is_ok() {
            self.in_flight += 1;
            self.readiness_waits_in_flight += usize::from(is_readiness_wait(entry.get_user_data()));
        } else {
            self.overflow_queue.push_front(entry.clone());
        }
    }

    /// Moves entries from the overflow queue to the submission queue while there is capacity.
    /// Returns true if it stopped because the submission queue is full, so that the caller should
    /// submit and call this again.
    fn flush_overflow_and_check_sq_full(&mut self) -> bool {
        if !self.is_eventfd_armed && !self.ring.submission().is_full() {
            let watch = opcode::PollAdd::new(Fd(self.eventfd), libc::POLLIN as u32).multi(true);
            let watch = watch.build().user_data(EVENTFD_KEY);
            // SAFETY: the entry refers to no memory, and the eventfd outlives the ring.
            self.is_eventfd_armed = unsafe { self.ring.submission().push(&watch) }.is_ok();
        }
        while let Some(entry) = self.overflow_queue.pop_front() {
            if !self.has_capacity(&entry) {
                self.overflow_queue.push_front(entry);
                return self.ring.submission().is_full();
            }
            self.push_to_submission_queue(&entry);
        }
        !self.is_eventfd_armed
    }

    /// Returns the number of operations that have not completed, including those in the overflow
    /// queue.
    pub(super) fn outstanding_ops(&self) -> usize {
        self.in_flight + self.overflow_queue.len()
    }

    /// Returns the number of file operations in flight, plus all entries in the overflow queue,
    /// even those that are readiness waits.
    pub(super) fn outstanding_file_ops(&self) -> usize {
        self.file_ops_in_flight() + self.overflow_queue.len()
    }

    /// Whether a completion is available, or the kernel has deferred work that will produce one.
    pub(super) fn has_events(&mut self) -> bool {
        let needs_enter = {
            let entries = self.ring.submission();
            entries.taskrun() || entries.cq_overflow()
        };
        needs_enter || !self.ring.completion().is_empty()
    }

    /// Submits the queued entries, runs the kernel's deferred work, and waits for a completion as
    /// `wait` allows. Makes no system call if there is nothing to do and no wait.
    pub(super) fn submit_and_wait(&mut self, wait: WaitLimit) -> io::Result<()> {
        // Before sleeping, submit as much of the overflow queue as possible. The operations
        // submitted so far may never complete, and then nothing would wake the loop to submit the
        // rest.
        while self.flush_overflow_and_check_sq_full() {
            self.call_io_uring_enter(WaitLimit::NonBlocking)?;
            if self.ring.submission().is_full() {
                // The kernel is short of resources and accepted nothing. The next iteration
                // retries.
                return Ok(());
            }
        }
        self.call_io_uring_enter(wait)
    }

    fn call_io_uring_enter(&mut self, wait: WaitLimit) -> io::Result<()> {
        let (queued, needs_enter) = {
            let entries = self.ring.submission();
            (entries.len(), entries.taskrun() || entries.cq_overflow())
        };
        if wait == WaitLimit::NonBlocking && queued == 0 && !needs_enter {
            return Ok(());
        }
        self.io_uring_enter_count += 1;
        let submitter = self.ring.submitter();
        let entered = match wait {
            WaitLimit::NonBlocking => {
                let flags = if needs_enter { EnterFlags::GETEVENTS } else { EnterFlags::empty() };
                // SAFETY: no argument pointer is passed, and the queued entries are valid: see
                // `push_to_submission_queue`.
                unsafe { submitter.enter::<libc::sigset_t>(queued as u32, 0, flags.bits(), None) }
            }
            WaitLimit::Forever => submitter.submit_and_wait(1),
            WaitLimit::AtMost(time) => {
                let time = Timespec::from(time);
                submitter.submit_with_args(1, &SubmitArgs::new().timespec(&time))
            }
        };
        match entered {
            Ok(_) => Ok(()),
            Err(error) => match error.raw_os_error() {
                // A signal arrived, the timeout expired, or the kernel is short of memory or queue
                // space. Entries that it did not accept remain queued.
                Some(libc::EINTR | libc::ETIME | libc::EBUSY) => Ok(()),
                Some(libc::EAGAIN) => {
                    std::thread::yield_now();
                    Ok(())
                }
                _ => Err(error),
            },
        }
    }

    /// Fills `into` with completions, and returns their number. It is less than `into.len()` only
    /// if no more are available.
    pub(super) fn take_completions(&mut self, into: &mut [Completion]) -> usize {
        let mut count = 0;
        let mut completions = self.ring.completion();
        while count < into.len() {
            let Some(completion) = completions.next() else { break };
            match completion.user_data() {
                EVENTFD_KEY => self.is_eventfd_armed = cqueue::more(completion.flags()),
                CANCEL_ALL_KEY => {}
                CANCEL_READINESS_WAIT_KEY => {
                    self.in_flight -= 1;
                    self.readiness_waits_in_flight -= 1;
                }
                number => {
                    self.readiness_waits_in_flight -= usize::from(is_readiness_wait(number));
                    into[count] = Completion {
                        op_key: number & !READINESS_WAIT_KEY_BIT,
                        result: completion.result(),
                    };
                    count += 1;
                }
            }
        }
        self.in_flight -= count;
        count
    }

    /// Cancels the pending readiness wait with `key`. The wait still produces a completion. The
    /// cancellation is queued after the wait and before any operation that reuses the key, so it
    /// cannot hit the wrong one. Like the wait, it does not count against the in-flight limit.
    pub(super) fn cancel_wait(&mut self, key: u64) {
        self.enqueue(
            opcode::AsyncCancel::new(key | READINESS_WAIT_KEY_BIT)
                .build()
                .user_data(CANCEL_READINESS_WAIT_KEY),
        );
    }

    /// Requests the cancellation of all operations in flight that can be cancelled.
    pub(super) fn cancel_all(&mut self) {
        let cancel =
            opcode::AsyncCancel2::new(CancelBuilder::any()).build().user_data(CANCEL_ALL_KEY);
        // SAFETY: the entry refers to neither memory nor a file. If the queue is full, the caller
        // tries again.
        let _ = unsafe { self.ring.submission().push(&cancel) };
    }

    /// Returns the number of io_uring_enter calls so far.
    #[cfg(test)]
    pub(super) fn io_uring_enter_count(&self) -> u64 {
        self.io_uring_enter_count
    }
}

impl Drop for Uring {
    fn drop(&mut self) {
        // The kernel closes a ring in the background, which would keep its memory locked for a
        // while. An error means that no buffers are registered.
        let _ = self.ring.submitter().unregister_buffers();
    }
}

/// Whether the `user_data` value belongs to a readiness wait or its cancellation.
fn is_readiness_wait(user_data: u64) -> bool {
    user_data & READINESS_WAIT_KEY_BIT != 0
}

/// Builds a single-issuer ring with deferred task work, so that completions are processed only when
/// the thread requests them and never interrupt it. Falls back to the flags that older kernels
/// support.
fn build_ring(entries: u32) -> io::Result<IoUring> {
    let completions = entries.saturating_mul(8).max(64);
    let base = || {
        let mut builder = IoUring::builder();
        builder.setup_clamp().setup_cqsize(completions).dontfork();
        builder
    };
    let mut newest = base();
    // These flags need Linux 6.1.
    newest.setup_single_issuer().setup_defer_taskrun().setup_taskrun_flag().setup_submit_all();
    let mut newer = base();
    // These flags need Linux 5.19.
    newer.setup_coop_taskrun().setup_taskrun_flag().setup_submit_all();
    for builder in [newest, newer] {
        match builder.build(entries) {
            Err(error) if error.raw_os_error() == Some(libc::EINVAL) => {}
            other => return other,
        }
    }
    base().build(entries)
}
