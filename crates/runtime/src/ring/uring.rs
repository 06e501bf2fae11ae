//! The two queues shared with the kernel: entries go in, completions come out, one call for both.
#![allow(unsafe_code, reason = "hands memory to the kernel; contracts in docs/unsafe.md")]

use std::collections::VecDeque;
use std::io;
use std::os::fd::RawFd;
use std::ptr;

use io_uring::types::{CancelBuilder, Fd, SubmitArgs, Timespec};
use io_uring::{EnterFlags, IoUring, cqueue, opcode, squeue};

use super::request::{Completion, Wait};

/// Marks the number of a wait, which may never end: it takes no room from the others.
const WAIT_FLAG: u64 = 1 << 62;

/// Completions that are of no operation carry these numbers; operations count from 0.
const EVENTFD_KEY: u64 = u64::MAX;
const CANCEL_ALL_KEY: u64 = u64::MAX - 1;
const CANCEL_WAIT_KEY: u64 = u64::MAX - 2;

/// Room that is kept in the completion queue for entries that are of no operation.
const RESERVED_COMPLETIONS: usize = 8;

/// A ring, and what did not fit into it.
pub(super) struct Uring {
    ring: IoUring,
    /// Entries that wait for room: the kernel is never given more than its completion queue holds,
    /// but for waits. Should many of those end at once, it keeps their completions elsewhere.
    backlog: VecDeque<squeue::Entry>,
    /// Entries of operations that the kernel has, or finds in the queue.
    in_flight: usize,
    /// As many of these are waits, or cancel some.
    waits: usize,
    /// The others, at most.
    in_flight_max: usize,
    /// The descriptor by which other threads wake the loop.
    eventfd: RawFd,
    /// Whether the kernel watches it.
    is_eventfd_armed: bool,
    /// Calls of io_uring_enter.
    enter_count: u64,
}

impl Uring {
    /// A ring with `entries` entries that watches `event`.
    pub(super) fn new(entries: u32, eventfd: RawFd) -> io::Result<Uring> {
        let ring = build_ring(entries)?;
        if !ring.params().is_feature_ext_arg() || !ring.params().is_feature_nodrop() {
            let text = "the kernel's io_uring is too old for the ring runtime: Linux 5.11 or newer \
                        is needed";
            return Err(io::Error::new(io::ErrorKind::Unsupported, text));
        }
        let in_flight_max =
            (ring.params().cq_entries() as usize).saturating_sub(RESERVED_COMPLETIONS).max(1);
        Ok(Uring {
            ring,
            backlog: VecDeque::new(),
            in_flight: 0,
            waits: 0,
            in_flight_max,
            eventfd,
            is_eventfd_armed: false,
            enter_count: 0,
        })
    }

    /// Creates the table of registered buffers, with `count` empty entries.
    pub(super) fn create_buffer_table(&self, count: usize) -> io::Result<()> {
        let empty = vec![libc::iovec { iov_base: ptr::null_mut(), iov_len: 0 }; count];
        // SAFETY: the entries name no memory.
        unsafe { self.ring.submitter().register_buffers(&empty) }
    }

    /// Registers a chunk of the pool at `index`, which faults it in and pins it until the ring is gone.
    pub(super) fn register_memory(&self, index: u16, chunk: libc::iovec) -> io::Result<()> {
        // SAFETY: the executor keeps the pool longer than the ring. The kernel pins the pages, so
        // they could not be reused even if they were unmapped.
        unsafe { self.ring.submitter().register_buffers_update(index.into(), &[chunk], None) }
    }

    /// Queues the operation with the number `key`.
    ///
    /// # Safety
    ///
    /// Memory and file that the entry names stay as they are until [`Uring::take`] has brought the
    /// completion with its key, or for ever.
    pub(super) unsafe fn push(&mut self, entry: squeue::Entry, key: u64) {
        self.queue(entry.user_data(key));
    }

    /// Waits until `fd` is readable. Waits may never end, so they do not count against the limit
    /// of operations in flight.
    ///
    /// # Safety
    ///
    /// As for [`Uring::push`].
    pub(super) unsafe fn push_wait(&mut self, fd: RawFd, key: u64) {
        let entry = opcode::PollAdd::new(Fd(fd), libc::POLLIN as u32).build();
        self.queue(entry.user_data(key | WAIT_FLAG));
    }

    fn queue(&mut self, entry: squeue::Entry) {
        if self.backlog.is_empty() && self.has_capacity(&entry) {
            self.push_now(&entry);
        } else {
            self.backlog.push_back(entry);
        }
    }

    fn has_capacity(&mut self, entry: &squeue::Entry) -> bool {
        let is_within_limit =
            is_wait(entry.get_user_data()) || self.file_ops_in_flight() < self.in_flight_max;
        is_within_limit && !self.ring.submission().is_full()
    }

    /// Operations in flight that are no waits.
    fn file_ops_in_flight(&self) -> usize {
        self.in_flight - self.waits
    }

    /// Puts an entry for which there is room into the kernel's queue.
    fn push_now(&mut self, entry: &squeue::Entry) {
        // SAFETY: by the contract of `push`.
        if unsafe { self.ring.submission().push(entry) }.is_ok() {
            self.in_flight += 1;
            self.waits += usize::from(is_wait(entry.get_user_data()));
        } else {
            self.backlog.push_front(entry.clone());
        }
    }

    /// Moves what waits into the kernel's queue as far as there is room. True where it is only the
    /// queue that has too little.
    fn flush_backlog(&mut self) -> bool {
        if !self.is_eventfd_armed && !self.ring.submission().is_full() {
            let watch = opcode::PollAdd::new(Fd(self.eventfd), libc::POLLIN as u32).multi(true);
            let watch = watch.build().user_data(EVENTFD_KEY);
            // SAFETY: the entry names no memory, and a descriptor that outlives the ring.
            self.is_eventfd_armed = unsafe { self.ring.submission().push(&watch) }.is_ok();
        }
        while let Some(entry) = self.backlog.pop_front() {
            if !self.has_capacity(&entry) {
                self.backlog.push_front(entry);
                return self.ring.submission().is_full();
            }
            self.push_now(&entry);
        }
        !self.is_eventfd_armed
    }

    /// Operations that have not ended.
    pub(super) fn outstanding_ops(&self) -> usize {
        self.in_flight + self.backlog.len()
    }

    /// Of these, all but the waits that the kernel has.
    pub(super) fn outstanding_file_ops(&self) -> usize {
        self.file_ops_in_flight() + self.backlog.len()
    }

    /// Whether the kernel has something for us: a completion, or work that ends in one.
    pub(super) fn has_events(&mut self) -> bool {
        let needs_enter = {
            let entries = self.ring.submission();
            entries.taskrun() || entries.cq_overflow()
        };
        needs_enter || !self.ring.completion().is_empty()
    }

    /// Hands to the kernel what is queued, has it do what it has put off, and waits for a
    /// completion. Without anything to do, and without a wait, it is no call.
    pub(super) fn enter(&mut self, wait: Wait) -> io::Result<()> {
        // Nothing may sleep here that has room there: what the kernel has by now may never end.
        while self.flush_backlog() {
            self.enter_once(Wait::NonBlocking)?;
            if self.ring.submission().is_full() {
                // It is short of something, and took nothing: the loop comes again.
                return Ok(());
            }
        }
        self.enter_once(wait)
    }

    fn enter_once(&mut self, wait: Wait) -> io::Result<()> {
        let (queued, needs_enter) = {
            let entries = self.ring.submission();
            (entries.len(), entries.taskrun() || entries.cq_overflow())
        };
        if wait == Wait::NonBlocking && queued == 0 && !needs_enter {
            return Ok(());
        }
        self.enter_count += 1;
        let submitter = self.ring.submitter();
        let entered = match wait {
            Wait::NonBlocking => {
                let flags = if needs_enter { EnterFlags::GETEVENTS } else { EnterFlags::empty() };
                // SAFETY: no argument is given, and the entries are as `push` was promised.
                unsafe { submitter.enter::<libc::sigset_t>(queued as u32, 0, flags.bits(), None) }
            }
            Wait::Forever => submitter.submit_and_wait(1),
            Wait::AtMost(time) => {
                let time = Timespec::from(time);
                submitter.submit_with_args(1, &SubmitArgs::new().timespec(&time))
            }
        };
        match entered {
            Ok(_) => Ok(()),
            Err(error) => match error.raw_os_error() {
                // A signal; the time is over; or the kernel is short of memory or room, and what it
                // did not take is still queued.
                Some(libc::EINTR | libc::ETIME | libc::EBUSY) => Ok(()),
                Some(libc::EAGAIN) => {
                    std::thread::yield_now();
                    Ok(())
                }
                _ => Err(error),
            },
        }
    }

    /// Fills `into` with operations that have ended, and answers how many those are: fewer than it
    /// has room for only where there are no more.
    pub(super) fn take(&mut self, into: &mut [Completion]) -> usize {
        let mut count = 0;
        let mut completions = self.ring.completion();
        while count < into.len() {
            let Some(completion) = completions.next() else { break };
            match completion.user_data() {
                EVENTFD_KEY => self.is_eventfd_armed = cqueue::more(completion.flags()),
                CANCEL_ALL_KEY => {}
                CANCEL_WAIT_KEY => {
                    self.in_flight -= 1;
                    self.waits -= 1;
                }
                number => {
                    self.waits -= usize::from(is_wait(number));
                    into[count] =
                        Completion { key: number & !WAIT_FLAG, result: completion.result() };
                    count += 1;
                }
            }
        }
        self.in_flight -= count;
        count
    }

    /// Asks the kernel to end the wait with the number `key`, which has not ended: its completion
    /// comes all the same. The request stands behind it in every queue, and in front of what gets the
    /// number next. It takes no room either.
    pub(super) fn cancel_wait(&mut self, key: u64) {
        self.queue(opcode::AsyncCancel::new(key | WAIT_FLAG).build().user_data(CANCEL_WAIT_KEY));
    }

    /// Asks the kernel to end whatever is under way and can be ended.
    pub(super) fn cancel_all(&mut self) {
        let cancel =
            opcode::AsyncCancel2::new(CancelBuilder::any()).build().user_data(CANCEL_ALL_KEY);
        // SAFETY: the entry names neither memory nor a file. Where there is no room, it is asked
        // again.
        let _ = unsafe { self.ring.submission().push(&cancel) };
    }

    /// Calls of io_uring_enter so far.
    #[cfg(test)]
    pub(super) fn enter_count(&self) -> u64 {
        self.enter_count
    }
}

impl Drop for Uring {
    fn drop(&mut self) {
        // The kernel closes a ring in the background, which would keep its memory locked. An error means that it has none.
        let _ = self.ring.submitter().unregister_buffers();
    }
}

/// Whether the number is of a wait, or of a request to end one.
fn is_wait(number: u64) -> bool {
    number & WAIT_FLAG != 0
}

/// A ring by one thread for itself, whose completions are made when the thread asks for them: it is
/// not interrupted at its work. Older kernels get what they know of that.
fn build_ring(entries: u32) -> io::Result<IoUring> {
    let completions = entries.saturating_mul(8).max(64);
    let base = || {
        let mut builder = IoUring::builder();
        builder.setup_clamp().setup_cqsize(completions).dontfork();
        builder
    };
    let mut newest = base();
    // Linux 6.1.
    newest.setup_single_issuer().setup_defer_taskrun().setup_taskrun_flag().setup_submit_all();
    let mut newer = base();
    // Linux 5.19.
    newer.setup_coop_taskrun().setup_taskrun_flag().setup_submit_all();
    for builder in [newest, newer] {
        match builder.build(entries) {
            Err(error) if error.raw_os_error() == Some(libc::EINVAL) => {}
            other => return other,
        }
    }
    base().build(entries)
}
