//! Readiness notification for a shard's sockets: one epoll set, and a task that wakes the tasks
//! waiting on them.
//!
//! While events keep arriving, the task polls the set without blocking, and yields in between so
//! that the woken tasks run. When there are none, the shard's reactor waits on the epoll
//! descriptor. A busy shard thus pays one system call for all ready sockets instead of one each.
//!
//! The set is edge-triggered, so readiness is remembered until a system call finds the socket empty
//! or full.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::rc::Rc;
use std::task::{Poll, Waker};

use corelog::ShardContext;
use rustix::buffer::spare_capacity;
use rustix::event::{Timespec, epoll};
use rustix::io::Errno;

/// The limit on events per `epoll_wait` call.
const EVENTS_PER_EPOLL_WAIT_MAX: usize = 256;

/// The limit on consecutive `epoll_wait` calls before the task waits in the shard's reactor. The
/// reactor must run regularly, because it delivers disk completions.
const CONSECUTIVE_EPOLL_WAITS_MAX: u32 = 8;

/// The epoll set of one shard. It is local to the shard's thread.
pub(crate) struct SocketPoller {
    epoll: OwnedFd,
    table: RefCell<ReadinessTable>,
}

/// The sockets' readiness, indexed by their epoll token. Tokens are reused, so a stale event can
/// cause one harmless spurious wake-up.
#[derive(Default)]
struct ReadinessTable {
    slots: Vec<Option<Rc<SocketReadiness>>>,
    free_slots: Vec<usize>,
}

/// The readiness of one socket.
struct SocketReadiness {
    reads: DirectionReadiness,
    writes: DirectionReadiness,
    /// Whether the peer has hung up or the socket has failed. No further event will arrive, so the
    /// socket stays ready.
    has_hung_up: Cell<bool>,
}

/// The readiness for either reading or writing.
struct DirectionReadiness {
    /// True until a system call shows that the socket is not ready.
    is_ready: Cell<bool>,
    waker: RefCell<Option<Waker>>,
}

/// A socket's registration with the poller, until this is dropped.
pub(crate) struct PollerRegistration {
    poller: Rc<SocketPoller>,
    token: usize,
    readiness: Rc<SocketReadiness>,
}

impl SocketPoller {
    /// Creates an empty set, without a task that polls it.
    ///
    /// # Errors
    /// No file descriptor is available.
    pub(crate) fn new() -> io::Result<Rc<SocketPoller>> {
        let epoll = epoll::create(epoll::CreateFlags::CLOEXEC)?;
        Ok(Rc::new(SocketPoller { epoll, table: RefCell::default() }))
    }

    /// Creates an empty set, and spawns a task on `shard` that polls it until the engine closes.
    ///
    /// # Errors
    /// No file descriptor is available.
    pub(crate) fn start(shard: &ShardContext) -> io::Result<Rc<SocketPoller>> {
        let poller = SocketPoller::new()?;
        let context = shard.clone();
        let task_poller = Rc::clone(&poller);
        shard.spawn(async move { task_poller.run(&context).await });
        Ok(poller)
    }

    /// Registers the non-blocking `socket`. Closing the socket removes it from the set.
    ///
    /// # Errors
    /// The kernel is out of memory, or its limit on epoll watches was reached.
    pub(crate) fn add(self: &Rc<Self>, socket: BorrowedFd<'_>) -> io::Result<PollerRegistration> {
        use epoll::EventFlags;
        let side = || DirectionReadiness { is_ready: Cell::new(true), waker: RefCell::default() };
        let readiness = Rc::new(SocketReadiness {
            reads: side(),
            writes: side(),
            has_hung_up: Cell::new(false),
        });
        let token = self.table.borrow_mut().insert(Rc::clone(&readiness));
        let registration = PollerRegistration { poller: Rc::clone(self), token, readiness };
        let events = EventFlags::IN | EventFlags::OUT | EventFlags::RDHUP | EventFlags::ET;
        epoll::add(&self.epoll, socket, epoll::EventData::new_u64(token as u64), events)?;
        Ok(registration)
    }

    async fn run(&self, shard: &ShardContext) {
        let mut events = Vec::with_capacity(EVENTS_PER_EPOLL_WAIT_MAX);
        let mut rounds = 0;
        loop {
            self.poll_events(&mut events);
            rounds += 1;
            if events.is_empty() || rounds == CONSECUTIVE_EPOLL_WAITS_MAX {
                self.wait(shard).await;
                rounds = 0;
            } else {
                shard.yield_now().await;
            }
        }
    }

    /// Collects pending events in `events` without blocking, and wakes the tasks that wait for
    /// them.
    pub(crate) fn poll_events(&self, events: &mut Vec<epoll::Event>) {
        events.clear();
        let now = Timespec { tv_sec: 0, tv_nsec: 0 };
        let result = epoll::wait(&self.epoll, spare_capacity(events), Some(&now));
        assert!(matches!(result, Ok(_) | Err(Errno::INTR)), "epoll_wait failed: {result:?}");
        events.iter().for_each(|event| self.dispatch(event));
    }

    /// Waits in the shard's reactor until the epoll set has events.
    async fn wait(&self, shard: &ShardContext) {
        match shard.readable(self.epoll.as_fd()) {
            Ok(readable) => readable.await,
            // Waiting in the reactor needs a file descriptor, and none is available. Poll at short
            // intervals instead, until a closing connection frees one.
            Err(_) => shard.sleep(std::time::Duration::from_millis(1)).await,
        }
    }

    fn dispatch(&self, event: &epoll::Event) {
        use epoll::EventFlags;
        let readiness = self.table.borrow().slots.get(event.data.u64() as usize).cloned().flatten();
        let Some(readiness) = readiness else { return };
        let flags = event.flags;
        let ended = EventFlags::RDHUP | EventFlags::HUP | EventFlags::ERR;
        if flags.intersects(ended) {
            readiness.has_hung_up.set(true);
        }
        if flags.intersects(ended | EventFlags::IN) {
            readiness.reads.wake();
        }
        if flags.intersects(ended | EventFlags::OUT) {
            readiness.writes.wake();
        }
    }
}

impl ReadinessTable {
    fn insert(&mut self, readiness: Rc<SocketReadiness>) -> usize {
        match self.free_slots.pop() {
            Some(token) => {
                self.slots[token] = Some(readiness);
                token
            }
            None => {
                self.slots.push(Some(readiness));
                self.slots.len() - 1
            }
        }
    }
}

impl DirectionReadiness {
    fn wake(&self) {
        self.is_ready.set(true);
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }

    async fn ready(&self) {
        poll_fn(|cx| {
            if self.is_ready.get() {
                return Poll::Ready(());
            }
            self.waker.replace(Some(cx.waker().clone()));
            Poll::Pending
        })
        .await;
    }
}

impl PollerRegistration {
    /// Removes the registered `socket` from the set without closing it.
    ///
    /// # Errors
    /// `epoll_ctl` failed.
    pub(crate) fn deregister(self, socket: BorrowedFd<'_>) -> io::Result<()> {
        Ok(epoll::delete(&self.poller.epoll, socket)?)
    }

    /// Whether the socket may have data to receive.
    pub(crate) fn is_readable(&self) -> bool {
        self.readiness.reads.is_ready.get()
    }

    /// Waits until there may be something to receive. One task at a time may wait.
    pub(crate) async fn readable(&self) {
        self.readiness.reads.ready().await;
    }

    /// Waits until the send buffer may have free space. One task at a time may wait.
    pub(crate) async fn writable(&self) {
        self.readiness.writes.ready().await;
    }

    /// Records that a receive would have blocked, or did not fill its buffer.
    pub(crate) fn clear_readable(&self) {
        // After a hang-up no further event arrives, so the socket must stay ready.
        self.readiness.reads.is_ready.set(self.readiness.has_hung_up.get());
    }

    /// Records that the socket's send buffer is full.
    pub(crate) fn clear_writable(&self) {
        self.readiness.writes.is_ready.set(self.readiness.has_hung_up.get());
    }
}

impl Drop for PollerRegistration {
    fn drop(&mut self) {
        let mut table = self.poller.table.borrow_mut();
        table.slots[self.token] = None;
        table.free_slots.push(self.token);
    }
}
