//! Wakes an executor that has not run any task yet, without a signal.
//!
//! glommio can park before its first task (see `timers`). No waker or timer exists at that point,
//! and glommio's descriptors are private. But `/proc` shows on which io_uring instance the thread
//! is blocked. That ring has a poll request pending on another of glommio's rings, and cancelling
//! this request ends the wait. This is harmless, because glommio submits a new poll before each
//! sleep. Sending a ring message instead would corrupt glommio's count of requests.
//!
//! Kernels before Linux 6.0 cannot cancel this way. On those, a shard thread that hangs at startup
//! is replaced with a new thread.
#![allow(unsafe_code, reason = "glommio's rings can only be named by number")]

use std::fs::{self, File};
use std::os::fd::RawFd;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::task::Wake;

/// As a waker, ends a thread's wait on a ring. Wake it only while that ring is open.
///
/// It holds the thread's `/proc` `syscall` file, if the process may read that. Unlike a thread id,
/// the open file can never refer to a later thread.
pub(super) struct IoUringWaitInterrupter(Option<File>);

impl IoUringWaitInterrupter {
    pub(super) fn for_this_thread() -> Arc<IoUringWaitInterrupter> {
        Arc::new(IoUringWaitInterrupter(File::open("/proc/thread-self/syscall").ok()))
    }

    /// Whether the thread is blocked on a ring, or its state is unknown.
    pub(super) fn may_be_parked(&self) -> bool {
        self.current_system_call().is_none() || self.io_uring_fd_blocking_thread().is_some()
    }

    /// The number and arguments of the thread's system call, or "running".
    fn current_system_call(&self) -> Option<String> {
        let mut line = [0; 256];
        let len = self.0.as_ref()?.read_at(&mut line, 0).ok()?;
        Some(str::from_utf8(&line[..len]).ok()?.to_owned())
    }

    /// The ring on which the thread is blocked, if any.
    fn io_uring_fd_blocking_thread(&self) -> Option<RawFd> {
        let line = self.current_system_call()?;
        let mut words = line.split(' ');
        words.next().filter(|call| call.parse() == Ok(libc::SYS_io_uring_enter))?;
        RawFd::from_str_radix(words.next()?.strip_prefix("0x")?, 16).ok()
    }
}

impl Wake for IoUringWaitInterrupter {
    fn wake(self: Arc<Self>) {
        if let Some(ring) = self.io_uring_fd_blocking_thread() {
            list_open_io_uring_fds()
                .into_iter()
                .flatten()
                .find(|polled| try_cancel_request_on_fd(ring, *polled));
        }
    }
}

/// Returns the descriptors of all io_uring instances in this process.
fn list_open_io_uring_fds() -> Option<Vec<RawFd>> {
    let ring = |entry: fs::DirEntry| {
        fs::read_link(entry.path()).ok().filter(|to| to.as_os_str() == "anon_inode:[io_uring]")?;
        entry.file_name().to_str()?.parse().ok()
    };
    Some(fs::read_dir("/proc/self/fd").ok()?.flatten().filter_map(ring).collect())
}

/// Cancels a request that `ring` has pending on the descriptor `fd`. Returns whether there was one.
fn try_cancel_request_on_fd(ring: RawFd, fd: RawFd) -> bool {
    const REGISTER_SYNC_CANCEL: u32 = 24;
    const IORING_ASYNC_CANCEL_FD: u32 = 2;
    /// The kernel's `io_uring_sync_cancel_reg`.
    #[repr(C)]
    #[derive(Default)]
    struct SyncCancelArgs {
        user_data: u64,
        fd: RawFd,
        flags: u32,
        timeout: [i64; 2],
        reserved: [u64; 4],
    }
    let cancel = SyncCancelArgs { fd, flags: IORING_ASYNC_CANCEL_FD, ..SyncCancelArgs::default() };
    // SAFETY: the kernel only copies `cancel`, which contains no pointers to other memory.
    unsafe {
        libc::syscall(libc::SYS_io_uring_register, ring, REGISTER_SYNC_CANCEL, &raw const cancel, 1)
            >= 0
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{TryRecvError, channel};
    use std::task::Waker;
    use std::time::Duration;
    use std::{fs, thread};

    use corelog_testkit::wait::until;

    use super::*;

    #[test]
    fn a_parked_executor_is_woken_without_a_signal_handler() {
        let executor = glommio::LocalExecutorBuilder::default().io_memory(0).make().unwrap();
        let waker = Waker::from(IoUringWaitInterrupter::for_this_thread());
        let (stop, stopped) = channel::<()>();
        let watch = thread::spawn(move || {
            while stopped.try_recv() == Err(TryRecvError::Empty) {
                waker.wake_by_ref();
                thread::yield_now();
            }
        });
        // Without wake-ups, the executor needs only a few iterations per sleep.
        let turns = || {
            executor.run(async {
                glommio::timer::sleep(Duration::from_millis(200)).await;
                // Reading the statistics resets them.
                glommio::executor().executor_stats().scheduler_runs()
            })
        };
        until("many turns during one sleep", turns, |turns| *turns > 10);
        stop.send(()).unwrap();
        watch.join().unwrap();
        let status = fs::read_to_string("/proc/self/status").unwrap();
        let caught = status.lines().find_map(|line| line.strip_prefix("SigCgt:")).unwrap();
        let caught = u64::from_str_radix(caught.trim(), 16).unwrap();
        assert_eq!(caught & (1 << (libc::SIGURG - 1)), 0);
    }
}
