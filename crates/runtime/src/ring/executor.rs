//! The executor of a thread: made, run, dropped.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::future::Future;
use std::io;
use std::marker::PhantomData;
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
use super::local::{self, Local};
use super::memory::Pool;
use super::ops::Ops;
use super::queues::Queues;
use super::remote::Remote;
use super::tasks::{Alive, guarded};
use super::timers::Timers;
use super::turns::DRAIN_PATIENCE;
use super::uring::Uring;
use crate::memory::pages::PoolPages;
use crate::polling::Polling;

/// How an executor is made.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Options {
    /// Entries of the ring: as many operations are handed over in one call. The kernel rounds it up
    /// to a power of two. Eight times as many are with the kernel at most, others wait.
    pub(crate) entries: u32,
    /// The size to which the buffer pool may grow.
    pub(crate) pool: usize,
    /// How many bytes of the pool may be registered with the ring.
    pub(crate) lockable: usize,
    /// Whether the pool lies on huge pages where it can.
    pub(crate) huge_pages: bool,
    /// Whether the whole pool is resident from the start.
    pub(crate) prefault: bool,
    pub(crate) polling: Polling,
    /// Use epoll and I/O threads on these CPUs instead of io_uring.
    pub(crate) io_threads: Option<CpuSet>,
}

impl Default for Options {
    fn default() -> Options {
        Options {
            entries: 256,
            pool: 0,
            lockable: usize::MAX,
            huge_pages: true,
            prefault: false,
            polling: Polling { anticipate: true, ..Polling::default() },
            io_threads: None,
        }
    }
}

/// The executor of its thread. Dropping it drops its tasks and ends its I/O.
pub(crate) struct Executor {
    local: Rc<Local>,
    polling: Polling,
    /// Tells whether the pool's memory is registered.
    registered: io::Result<()>,
    /// Local to its thread.
    _not_send: PhantomData<*const ()>,
}

impl Executor {
    /// An executor for this thread, which has none yet.
    pub(crate) fn new(options: Options) -> io::Result<Executor> {
        if local::current().is_some() {
            return Err(io::Error::other("this thread already has a ring executor"));
        }
        let event = eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?;
        let remote = Arc::new(Remote::new(event));
        let mut queues = match options.io_threads {
            Some(cpus) => Queues::Epoll(Epoll::new(&remote, cpus)?),
            None => Queues::Uring(Uring::new(options.entries, remote.event().as_raw_fd())?),
        };
        let pool = Pool::new(options.pool, options.huge_pages)?;
        if options.prefault {
            pool.prefault();
        }
        let registered = queues.uring().map_or(Ok(()), |ring| pool.attach(ring, options.lockable));
        let local = Rc::new(Local {
            remote,
            queue: RefCell::new(VecDeque::new()),
            visitors: RefCell::new(VecDeque::new()),
            alive: Alive::default(),
            queues: RefCell::new(Some(queues)),
            ops: Ops::default(),
            timers: Rc::new(Timers::default()),
            pool,
            idle_with: Cell::new(Some(0)),
            turns: Cell::new(0),
            ran: Cell::new(0),
            turning: RefCell::new(Vec::new()),
            closing: Cell::new(false),
        });
        local::replace(Some(Rc::clone(&local)));
        Ok(Executor { local, polling: options.polling, registered, _not_send: PhantomData })
    }

    /// On what pages the pool lies.
    pub(crate) fn pages(&self) -> PoolPages {
        self.local.pool.pages()
    }

    /// Why the pool is not registered with the ring, where it is not.
    pub(crate) fn unregistered(&self) -> Option<&io::Error> {
        self.registered.as_ref().err()
    }

    /// Calls of io_uring_enter so far.
    #[cfg(test)]
    pub(crate) fn enters(&self) -> u64 {
        self.local
            .queues
            .borrow_mut()
            .as_mut()
            .and_then(Queues::uring)
            .map_or(0, |ring| ring.enters())
    }

    /// Runs `main` to its end, and tasks meanwhile. Then those that are ready are run once more,
    /// and operations under way are waited for, [`DRAIN_PATIENCE`] at most. Other tasks stay, up to
    /// the next call.
    ///
    /// # Panics
    ///
    /// Where `main` does, or the kernel refuses the ring.
    pub(crate) fn run<T>(&self, main: impl Future<Output = T>) -> T {
        let local = &self.local;
        let woken =
            Arc::new(Woken { flag: AtomicBool::new(true), remote: Arc::clone(&local.remote) });
        let waker = Waker::from(Arc::clone(&woken));
        let (mut main, mut cx) = (pin!(main), Context::from_waker(&waker));
        let answer = loop {
            local.begin_turn();
            if woken.flag.swap(false, Ordering::Acquire)
                && let Poll::Ready(answer) = main.as_mut().poll(&mut cx)
            {
                break answer;
            }
            local.run_tasks();
            local.end_turn(self.polling, None, &|| woken.flag.load(Ordering::Acquire));
        };
        local.drain(DRAIN_PATIENCE);
        answer
    }
}

/// The waker of what [`Executor::run`] was given.
struct Woken {
    flag: AtomicBool,
    remote: Arc<Remote>,
}

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        // A store would end the release sequence of an earlier waker.
        self.flag.swap(true, Ordering::Release);
        self.remote.wake();
    }
}

impl Drop for Executor {
    fn drop(&mut self) {
        let local = &self.local;
        local.closing.set(true);
        let dropped = local.drop_tasks();
        let mut ended = false;
        guarded(|| ended = local.end_io());
        // Wakers in there are of tasks that are gone.
        drop(mem::take(&mut *local.turning.borrow_mut()));
        local::replace(None);
        if ended && dropped {
            let queues = local.queues.borrow_mut().take();
            drop(queues);
            local.pool.detach();
        } else {
            // The kernel may still write to what it was given, and a task may still come.
            mem::forget(Rc::clone(local));
        }
    }
}
