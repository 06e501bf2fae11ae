//! The sockets of a shard: one epoll set, and a task that wakes whoever waits for one of them.
//!
//! The set is asked without waiting as long as there is something, and between the answers whoever
//! was woken has his turn. Only when there is nothing the shard's reactor waits for the set as a
//! whole: a busy shard pays one system call for all its sockets that are ready, and none for each.
//!
//! The kernel tells of a change once. What it has told is remembered until a call has found the
//! socket empty, or full.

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

/// Changes that are asked for at once.
const EVENTS_MAX: usize = 256;

/// Rounds in a row without the reactor, which has the disk's answers.
const CONSECUTIVE_POLLS_MAX: u32 = 8;

/// The sockets of one shard. Local to its thread.
pub(crate) struct SocketPoller {
    epoll: OwnedFd,
    table: RefCell<ReadinessTable>,
}

/// Sockets by the number that the kernel tells of them. A number is used again: who has it then
/// looks once for nothing.
#[derive(Default)]
struct ReadinessTable {
    slots: Vec<Option<Rc<SocketReadiness>>>,
    free: Vec<usize>,
}

/// What is known of one socket.
struct SocketReadiness {
    reads: DirectionReadiness,
    writes: DirectionReadiness,
    /// The other side has ended: whatever is left has been told of for the last time.
    has_hung_up: Cell<bool>,
}

/// One direction.
struct DirectionReadiness {
    /// As long as nobody has found out that it is not.
    is_ready: Cell<bool>,
    waker: RefCell<Option<Waker>>,
}

/// A socket in the set, until this is dropped.
pub(crate) struct PollerRegistration {
    poller: Rc<SocketPoller>,
    token: usize,
    readiness: Rc<SocketReadiness>,
}

impl SocketPoller {
    /// An empty set that nobody looks into.
    ///
    /// # Errors
    /// There is no descriptor left.
    pub(crate) fn new() -> io::Result<Rc<SocketPoller>> {
        let epoll = epoll::create(epoll::CreateFlags::CLOEXEC)?;
        Ok(Rc::new(SocketPoller { epoll, table: RefCell::default() }))
    }

    /// An empty set; `shard` wakes who waits for its sockets, until the engine closes.
    ///
    /// # Errors
    /// There is no descriptor left.
    pub(crate) fn start(shard: &ShardContext) -> io::Result<Rc<SocketPoller>> {
        let sockets = SocketPoller::new()?;
        let (context, watched) = (shard.clone(), Rc::clone(&sockets));
        shard.spawn(async move { watched.run(&context).await });
        Ok(sockets)
    }

    /// Adds `socket`, which does not block. It leaves the set when it is closed.
    ///
    /// # Errors
    /// The kernel's: no memory, or too many in all sets.
    pub(crate) fn add(self: &Rc<Self>, socket: BorrowedFd<'_>) -> io::Result<PollerRegistration> {
        use epoll::EventFlags;
        let side = || DirectionReadiness { is_ready: Cell::new(true), waker: RefCell::default() };
        let readiness = Rc::new(SocketReadiness {
            reads: side(),
            writes: side(),
            has_hung_up: Cell::new(false),
        });
        let token = self.table.borrow_mut().insert(Rc::clone(&readiness));
        let watched = PollerRegistration { poller: Rc::clone(self), token, readiness };
        let events = EventFlags::IN | EventFlags::OUT | EventFlags::RDHUP | EventFlags::ET;
        epoll::add(&self.epoll, socket, epoll::EventData::new_u64(token as u64), events)?;
        Ok(watched)
    }

    async fn run(&self, shard: &ShardContext) {
        let mut events = Vec::with_capacity(EVENTS_MAX);
        let mut rounds = 0;
        loop {
            self.poll_events(&mut events);
            rounds += 1;
            if events.is_empty() || rounds == CONSECUTIVE_POLLS_MAX {
                self.wait(shard).await;
                rounds = 0;
            } else {
                shard.yield_now().await;
            }
        }
    }

    /// Asks what has changed, into `changes`, and wakes who waits for it.
    pub(crate) fn poll_events(&self, events: &mut Vec<epoll::Event>) {
        events.clear();
        let now = Timespec { tv_sec: 0, tv_nsec: 0 };
        let result = epoll::wait(&self.epoll, spare_capacity(events), Some(&now));
        assert!(matches!(result, Ok(_) | Err(Errno::INTR)), "the set is ours: {result:?}");
        events.iter().for_each(|event| self.dispatch(event));
    }

    /// Lets the reactor wait for the set.
    async fn wait(&self, shard: &ShardContext) {
        match shard.readable(self.epoll.as_fd()) {
            Ok(readable) => readable.await,
            // Without a descriptor for it: others end, and give theirs back.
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
        match self.free.pop() {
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
    /// Takes `socket`, which is the watched one and stays open, out of the set.
    ///
    /// # Errors
    /// The kernel's.
    pub(crate) fn deregister(self, socket: BorrowedFd<'_>) -> io::Result<()> {
        Ok(epoll::delete(&self.poller.epoll, socket)?)
    }

    /// True where nobody knows that there is nothing to receive.
    pub(crate) fn is_readable(&self) -> bool {
        self.readiness.reads.is_ready.get()
    }

    /// Waits until there may be something to receive. One task at a time may wait.
    pub(crate) async fn readable(&self) {
        self.readiness.reads.ready().await;
    }

    /// Waits until there may be room to send. One task at a time may wait.
    pub(crate) async fn writable(&self) {
        self.readiness.writes.ready().await;
    }

    /// A call has found nothing to receive, or less than it had room for.
    pub(crate) fn clear_readable(&self) {
        // After the end there is no further word of anything.
        self.readiness.reads.is_ready.set(self.readiness.has_hung_up.get());
    }

    /// A call has found no room to send, or less than it wanted.
    pub(crate) fn clear_writable(&self) {
        self.readiness.writes.is_ready.set(self.readiness.has_hung_up.get());
    }
}

impl Drop for PollerRegistration {
    fn drop(&mut self) {
        let mut table = self.poller.table.borrow_mut();
        table.slots[self.token] = None;
        table.free.push(self.token);
    }
}
