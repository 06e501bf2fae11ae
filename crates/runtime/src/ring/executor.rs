//! Creates, runs and drops a thread's executor.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::future::Future;
use std::io;
use std::mem;
use std::os::fd::AsRawFd;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};

use rustix::event::{EventfdFlags, eventfd};
use rustix::thread::CpuSet;

use super::epoll::Epoll;
use super::event_loop::IN_FLIGHT_IO_WAIT_TIMEOUT;
use super::local_state::{self, LocalExecutorState};
use super::memory::BufferPool;
use super::ops::OpTable;
use super::queues::IoBackend;
use super::remote_wake::RemoteWakeQueue;
use super::tasks::{LiveTasks, ignore_panic};
use super::timers::Timers;
use super::uring::Uring;
use crate::io_thread_limits::EPOLL_POOL_THREADS_MAX;
use crate::memory::huge_pages::PoolPages;
use crate::polling::Polling;

/// The settings of an executor.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Options {
    /// The size of the submission queue, which limits the operations submitted per system call. The
    /// kernel rounds it up to a power of two. The completion queue is eight times as large (at
    /// least 64 entries) and limits the operations in flight. Further operations wait in an
    /// overflow queue.
    pub(crate) submission_queue_entries: u32,
    /// The size to which the buffer pool may grow.
    pub(crate) buffer_pool_bytes: usize,
    /// How many bytes of the pool may be registered with the ring.
    pub(crate) memlock_bytes_max: usize,
    /// Whether to put the pool on huge pages if possible.
    pub(crate) huge_pages: bool,
    /// Whether the whole pool is resident from the start.
    pub(crate) prefault: bool,
    pub(crate) polling: Polling,
    /// If set, the executor uses epoll instead of io_uring, and its I/O threads run on these CPUs.
    pub(crate) epoll_io_thread_cpus: Option<CpuSet>,
    /// The most threads in each of those pools.
    pub(crate) epoll_pool_threads_max: usize,
}

impl Default for Options {
    fn default() -> Options {
        Options {
            submission_queue_entries: 256,
            buffer_pool_bytes: 0,
            memlock_bytes_max: usize::MAX,
            huge_pages: true,
            prefault: false,
            polling: Polling { hybrid: true, ..Polling::default() },
            epoll_io_thread_cpus: None,
            epoll_pool_threads_max: EPOLL_POOL_THREADS_MAX,
        }
    }
}

/// A single-threaded executor. Dropping it drops its tasks, and completes or cancels its I/O.
pub(crate) struct Executor {
    local: Rc<LocalExecutorState>,
    polling: Polling,
    /// The result of registering the pool's memory with the ring.
    pool_registration_result: io::Result<()>,
}

impl Executor {
    /// Creates the executor for this thread. Fails if the thread already has one.
    pub(crate) fn new(options: Options) -> io::Result<Executor> {
        if local_state::current().is_some() {
            return Err(io::Error::other("this thread already has a ring executor"));
        }
        let event = eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?;
        let remote = Arc::new(RemoteWakeQueue::new(event));
        let mut queues = match options.epoll_io_thread_cpus {
            Some(cpus) => {
                IoBackend::Epoll(Epoll::new(&remote, cpus, options.epoll_pool_threads_max)?)
            }
            None => IoBackend::Uring(Uring::new(
                options.submission_queue_entries,
                remote.eventfd().as_raw_fd(),
            )?),
        };
        let pool = BufferPool::new(options.buffer_pool_bytes, options.huge_pages)?;
        if options.prefault {
            pool.prefault();
        }
        let registration = queues
            .uring()
            .map_or(Ok(()), |ring| pool.register_with_ring(ring, options.memlock_bytes_max));
        let local = Rc::new(LocalExecutorState {
            remote_wakes: remote,
            run_queue: RefCell::new(VecDeque::new()),
            remotely_woken_tasks: RefCell::new(VecDeque::new()),
            live_tasks: LiveTasks::default(),
            io_backend: RefCell::new(Some(queues)),
            ops: OpTable::default(),
            timers: Rc::new(Timers::default()),
            pool,
            ops_in_flight_when_last_idle: Cell::new(Some(0)),
            loop_iterations: Cell::new(0),
            task_polls: Cell::new(0),
            iteration_end_waiters: RefCell::new(Vec::new()),
            is_closing: Cell::new(false),
        });
        local_state::replace_current(Some(Rc::clone(&local)));
        Ok(Executor { local, polling: options.polling, pool_registration_result: registration })
    }

    /// Returns the type of memory pages that back the pool.
    pub(crate) fn buffer_pool_page_kind(&self) -> PoolPages {
        self.local.pool.page_kind()
    }

    /// Returns the error that kept the pool from being registered with the ring, if any.
    pub(crate) fn pool_registration_error(&self) -> Option<&io::Error> {
        self.pool_registration_result.as_ref().err()
    }

    /// Returns the number of io_uring_enter calls so far.
    #[cfg(test)]
    pub(crate) fn io_uring_enter_count(&self) -> u64 {
        self.local
            .io_backend
            .borrow_mut()
            .as_mut()
            .and_then(IoBackend::uring)
            .map_or(0, |ring| ring.io_uring_enter_count())
    }

    /// Runs `main` to completion, along with spawned tasks. Then runs the ready tasks once more,
    /// and waits up to [`IN_FLIGHT_IO_WAIT_TIMEOUT`] for operations in flight. Unfinished tasks
    /// continue in the next call.
    ///
    /// # Panics
    ///
    /// If `main` panics, or if the kernel fails a call that drives the ring.
    pub(crate) fn run<T>(&self, main: impl Future<Output = T>) -> T {
        let local = &self.local;
        let woken = Arc::new(MainFutureWaker {
            is_woken: AtomicBool::new(true),
            remote_wakes: Arc::clone(&local.remote_wakes),
        });
        let waker = Waker::from(Arc::clone(&woken));
        let mut main = pin!(main);
        let mut cx = Context::from_waker(&waker);
        let output = loop {
            local.begin_iteration();
            if woken.is_woken.swap(false, Ordering::Acquire)
                && let Poll::Ready(output) = main.as_mut().poll(&mut cx)
            {
                break output;
            }
            local.run_tasks();
            local.end_iteration(self.polling, None, &|| woken.is_woken.load(Ordering::Acquire));
        };
        local.run_until_io_completes(IN_FLIGHT_IO_WAIT_TIMEOUT);
        output
    }
}

/// The waker of the future that was passed to [`Executor::run`].
struct MainFutureWaker {
    is_woken: AtomicBool,
    remote_wakes: Arc<RemoteWakeQueue>,
}

impl Wake for MainFutureWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        // Use `swap`, because a plain store would end the release sequence of an earlier wake-up
        // from another thread.
        self.is_woken.swap(true, Ordering::Release);
        self.remote_wakes.wake_event_loop();
    }
}

impl Drop for Executor {
    fn drop(&mut self) {
        let local = &self.local;
        local.is_closing.set(true);
        let dropped = local.try_drop_all_tasks();
        let mut ended = false;
        ignore_panic(|| ended = local.try_finish_or_cancel_all_io());
        // These wakers belong to tasks that have been dropped.
        drop(mem::take(&mut *local.iteration_end_waiters.borrow_mut()));
        local_state::replace_current(None);
        if ended && dropped {
            let queues = local.io_backend.borrow_mut().take();
            drop(queues);
            local.pool.forget_registrations();
        } else {
            // Leak the state: the kernel may still write to its buffers, or another thread may
            // still deliver a woken task.
            mem::forget(Rc::clone(local));
        }
    }
}
