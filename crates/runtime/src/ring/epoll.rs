//! The fallback for io_uring: epoll for readiness, and I/O threads for files.
//!
//! The loop sleeps in `ppoll`, because `epoll_wait` rounds its timeout up to a millisecond and older
//! seccomp profiles deny `epoll_pwait2`.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::io;
use std::mem::MaybeUninit;
use std::num::NonZeroU64;
use std::os::fd::{AsFd, OwnedFd};
use std::rc::Rc;
use std::sync::Arc;

use rustix::event::epoll::{self, CreateFlags, EventData, EventFlags};
use rustix::event::{PollFd, PollFlags, Timespec};
use rustix::io::Errno;
use rustix::thread::CpuSet;

use super::file::FileInner;
use super::io_threads::IoThreads;
use super::remote_wake::RemoteWakeQueue;
use super::request::{Completion, FileIoRequest, WaitLimit};

/// Up to this many readiness waits are passed to `ppoll` instead of being added to the epoll set.
/// The embedding application typically waits for one epoll set of its own. Nesting that set in ours
/// would make the kernel walk all its members under a global lock.
const PPOLL_READINESS_WAITS_MAX: usize = 4;

/// The key of the eventfd through which other threads wake the loop.
const WAKE_EVENTFD_KEY: u64 = u64::MAX;

pub(super) struct Epoll {
    epoll_fd: OwnedFd,
    /// One pool per device and direction (true for reads), so that slow syncs do not delay reads
    /// and one disk does not delay another.
    io_threads_by_device_and_is_read: BTreeMap<(u64, bool), IoThreads>,
    remote_wakes: Arc<RemoteWakeQueue>,
    io_thread_cpus: CpuSet,
    pool_threads_max: usize,
    op_keys_and_fds_in_ppoll: [Option<(u64, Rc<FileInner>)>; PPOLL_READINESS_WAITS_MAX],
    fds_in_epoll_by_op_key: HashMap<u64, Rc<FileInner>>,
    /// Completed readiness waits that the event loop has not taken yet.
    completed_readiness_waits: VecDeque<Completion>,
}

impl Epoll {
    /// Creates the epoll backend. Its I/O threads run on `cpus`.
    pub(super) fn new(
        remote: &Arc<RemoteWakeQueue>,
        cpus: CpuSet,
        pool_threads_max: usize,
    ) -> io::Result<Epoll> {
        let set = epoll::create(CreateFlags::CLOEXEC)?;
        // Edge-triggered: each write is an event, and the counter is never read.
        epoll::add(
            &set,
            remote.eventfd(),
            EventData::new_u64(WAKE_EVENTFD_KEY),
            EventFlags::IN | EventFlags::ET,
        )?;
        // The default timer slack of 50 microseconds is as long as the shortest timers, so reduce
        // it.
        let _ = rustix::thread::set_current_timer_slack(NonZeroU64::new(1_000));
        Ok(Epoll {
            epoll_fd: set,
            io_threads_by_device_and_is_read: BTreeMap::new(),
            remote_wakes: Arc::clone(remote),
            io_thread_cpus: cpus,
            pool_threads_max,
            op_keys_and_fds_in_ppoll: Default::default(),
            fds_in_epoll_by_op_key: HashMap::new(),
            completed_readiness_waits: VecDeque::new(),
        })
    }

    /// Hands a file operation to the I/O threads of its device.
    pub(super) fn push(&mut self, request: FileIoRequest, key: u64) {
        let (device, is_read) = request.device_and_is_read();
        let name = if is_read { "corelog-read" } else { "corelog-write" };
        let new = || {
            IoThreads::for_event_loop(
                name,
                Some(Arc::clone(&self.remote_wakes)),
                self.io_thread_cpus,
                self.pool_threads_max,
            )
        };
        let threads = self.io_threads_by_device_and_is_read.entry((device, is_read));
        threads.or_insert_with(new).push(request, key);
    }

    /// Starts waiting until `fd` is readable.
    pub(super) fn push_readiness_wait(&mut self, fd: Rc<FileInner>, key: u64) {
        if let Some(free) = self.op_keys_and_fds_in_ppoll.iter_mut().find(|slot| slot.is_none()) {
            *free = Some((key, fd));
        } else if let Err(error) =
            epoll::add(&self.epoll_fd, &fd, EventData::new_u64(key), EventFlags::IN)
        {
            // epoll rejects some descriptors, such as regular files, which are always readable.
            self.completed_readiness_waits
                .push_back(Completion { op_key: key, result: -error.raw_os_error() });
        } else {
            self.fds_in_epoll_by_op_key.insert(key, fd);
        }
    }

    /// Completes a wait, unless it has completed already.
    fn complete_readiness_wait(&mut self, key: u64, result: i32) {
        if let Some(slot) = self
            .op_keys_and_fds_in_ppoll
            .iter_mut()
            .find(|slot| slot.as_ref().is_some_and(|it| it.0 == key))
        {
            *slot = None;
        } else if let Some(fd) = self.fds_in_epoll_by_op_key.remove(&key) {
            // Remove it explicitly: closing a duplicated descriptor does not remove it from the
            // epoll set.
            let _ = epoll::delete(&self.epoll_fd, fd);
        } else {
            return;
        }
        self.completed_readiness_waits.push_back(Completion { op_key: key, result });
    }

    fn pending_readiness_wait_count(&self) -> usize {
        self.op_keys_and_fds_in_ppoll.iter().flatten().count() + self.fds_in_epoll_by_op_key.len()
    }

    pub(super) fn outstanding_ops(&self) -> usize {
        self.outstanding_file_ops()
            + self.pending_readiness_wait_count()
            + self.completed_readiness_waits.len()
    }

    pub(super) fn outstanding_file_ops(&self) -> usize {
        self.io_threads_by_device_and_is_read.values().map(IoThreads::in_flight).sum()
    }

    fn has_completions(&self) -> bool {
        !self.completed_readiness_waits.is_empty()
            || self.io_threads_by_device_and_is_read.values().any(IoThreads::has_completions)
    }

    pub(super) fn has_events(&mut self) -> bool {
        // An error counts as an event, so that the loop's next call to `wait_for_events` reports
        // it.
        self.has_completions()
            || self.wait_for_events(WaitLimit::NonBlocking).is_err()
            || !self.completed_readiness_waits.is_empty()
    }

    /// Polls for readiness, sleeping as `wait` allows, and completes the waits that are ready. A
    /// completed file operation ends the sleep only if [`RemoteWakeQueue::prepare_to_sleep`] was
    /// called first.
    pub(super) fn wait_for_events(&mut self, wait: WaitLimit) -> io::Result<()> {
        let timeout = match if self.has_completions() { WaitLimit::NonBlocking } else { wait } {
            WaitLimit::NonBlocking if self.pending_readiness_wait_count() == 0 => return Ok(()),
            WaitLimit::NonBlocking => Some(Timespec::default()),
            WaitLimit::AtMost(time) => Timespec::try_from(time).ok(),
            WaitLimit::Forever => None,
        };
        match self.poll_fd_readiness(timeout.as_ref()) {
            Ok(()) | Err(Errno::INTR | Errno::NOMEM) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    fn poll_fd_readiness(&mut self, timeout: Option<&Timespec>) -> Result<(), Errno> {
        let mut keys = [None; PPOLL_READINESS_WAITS_MAX];
        let mut fds = [self.epoll_fd.as_fd(); PPOLL_READINESS_WAITS_MAX + 1];
        let mut len = 1;
        for (key, fd) in self.op_keys_and_fds_in_ppoll.iter().flatten() {
            keys[len - 1] = Some(*key);
            fds[len] = fd.as_fd();
            len += 1;
        }
        let mut fds = fds.map(|fd| PollFd::from_borrowed_fd(fd, PollFlags::IN));
        rustix::event::poll(&mut fds[..len], timeout)?;
        let [is_set_ready, are_ready @ ..] = fds.map(|fd| !fd.revents().is_empty());
        for (key, is_ready) in keys.into_iter().flatten().zip(are_ready) {
            if is_ready {
                self.complete_readiness_wait(key, 0);
            }
        }
        if is_set_ready {
            let mut events = [MaybeUninit::uninit(); 64];
            for event in epoll::wait(&self.epoll_fd, &mut events, Some(&Timespec::default()))?.0 {
                self.complete_readiness_wait({ event.data }.u64(), 0);
            }
        }
        Ok(())
    }

    pub(super) fn take_completions(&mut self, into: &mut [Completion]) -> usize {
        let count = self.completed_readiness_waits.len().min(into.len());
        into.iter_mut()
            .zip(self.completed_readiness_waits.drain(..count))
            .for_each(|(slot, completion)| *slot = completion);
        self.io_threads_by_device_and_is_read
            .values_mut()
            .fold(count, |count, pool| count + pool.take_completions(&mut into[count..]))
    }

    pub(super) fn cancel_wait(&mut self, key: u64) {
        self.complete_readiness_wait(key, -libc::ECANCELED);
    }

    pub(super) fn cancel_all(&mut self) {
        let ppoll_waits = self.op_keys_and_fds_in_ppoll.iter().flatten().map(|(key, _)| key);
        let keys: Vec<u64> =
            ppoll_waits.chain(self.fds_in_epoll_by_op_key.keys()).copied().collect();
        keys.into_iter().for_each(|key| self.cancel_wait(key));
        self.io_threads_by_device_and_is_read.values_mut().for_each(IoThreads::cancel_queued);
    }
}
