//! The listener of one shard. It accepts connections, and serves each in a task on the same shard.
//!
//! All shards listen on the same address, and the kernel distributes the connections among them. A
//! connection may later move to another shard: see [`migration`](crate::net::migration).

use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsFd, OwnedFd};
use std::rc::Rc;
use std::time::Duration;

use futures_lite::future::or;
use rustix::io::Errno;
use rustix::net::{SocketFlags, accept_with};

use crate::limits::{
    CloseReason, ConnectionPhase, ConnectionTracker, MemoryPressure, TrackedConnection,
};
use crate::log::events;
use crate::net::connection::{self, ConnectionError, ConnectionExit};
use crate::net::migration::{MigratingConnection, MigrationQueue};
use crate::net::poller::PollerRegistration;
use crate::net::socket::Socket;
use crate::serve::ShardServer;
use crate::session::Session;

/// The pause after a failed accept. If descriptors are exhausted, an immediate retry would fail
/// too.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(50);

/// The interval between checks for consumer group members that have stopped sending requests.
const GROUP_MEMBER_EXPIRY_INTERVAL: Duration = Duration::from_secs(10);

/// Spawns the task that accepts and serves connections until the broker stops.
///
/// # Errors
/// The socket cannot be registered with epoll.
pub(crate) fn spawn_accept_loop(server: &Rc<ShardServer>, socket: OwnedFd) -> io::Result<()> {
    let listener = Listener { registration: server.poller.add(socket.as_fd())?, socket };
    let task_server = Rc::clone(server);
    server.shard.spawn(async move {
        let accept = async {
            loop {
                match listener.accept().await {
                    Ok(accepted) => {
                        serve_accepted_connection(&task_server, accepted);
                        // Yield, so that a burst of new connections cannot starve other tasks.
                        task_server.shard.yield_now().await;
                    }
                    Err(error) => {
                        // Out of descriptors, or the client is gone already.
                        events::log_accept_failed(&error);
                        task_server.shard.sleep(ACCEPT_RETRY_DELAY).await;
                    }
                }
            }
        };
        or(task_server.connections.stop_signal().wait(), accept).await;
    });
    Ok(())
}

/// A listening socket and its epoll registration.
struct Listener {
    registration: PollerRegistration,
    socket: OwnedFd,
}

impl Listener {
    async fn accept(&self) -> io::Result<OwnedFd> {
        loop {
            self.registration.readable().await;
            match accept_with(&self.socket, SocketFlags::CLOEXEC | SocketFlags::NONBLOCK) {
                Err(Errno::AGAIN) => self.registration.clear_readable(),
                Err(Errno::INTR) => {}
                accepted => return Ok(accepted?),
            }
        }
    }
}

/// Closes connections that have timed out and frees idle buffers, until the engine closes.
pub(crate) fn spawn_timeout_task(server: &Rc<ShardServer>) {
    let task_server = Rc::clone(server);
    server.shard.spawn(async move {
        let ShardServer { shard, connections, frame_memory, reply_memory, shared, .. } =
            &*task_server;
        let interval = ConnectionTracker::timeout_check_interval(&shared.client_limits);
        loop {
            shard.sleep(interval).await;
            let is_oversized_exhausted = shared.oversized_batch_budget.is_exhausted();
            let pressure = MemoryPressure {
                frame_memory_exhausted: is_oversized_exhausted || frame_memory.is_exhausted(),
                reply_memory_exhausted: is_oversized_exhausted || reply_memory.is_exhausted(),
            };
            connections.enforce_timeouts(&shared.client_limits, pressure);
            frame_memory.free_idle();
        }
    });
}

/// Spawns a task that begins the shard's shutdown when `stopped` fires: see
/// [`ConnectionTracker::begin_shutdown`].
pub(crate) fn spawn_shutdown_task(server: &Rc<ShardServer>, stopped: oneshot::Receiver<()>) {
    let task_server = Rc::clone(server);
    server.shard.spawn(async move {
        if stopped.await.is_ok() {
            task_server.connections.begin_shutdown();
        }
    });
}

/// Spawns a task that removes silent members from their groups, so that their partitions are
/// reassigned. It runs until the engine closes.
pub(crate) fn spawn_group_member_expiry_task(server: &Rc<ShardServer>) {
    let task_server = Rc::clone(server);
    server.shard.spawn(async move {
        loop {
            task_server.shard.sleep(GROUP_MEMBER_EXPIRY_INTERVAL).await;
            let ShardServer { groups, shared, .. } = &*task_server;
            let now = shared.clients.elapsed_secs();
            for client in
                shared.clients.expire_silent_clients(now, |client| groups.disconnect(client) > 0)
            {
                events::log_group_member_timed_out(client);
            }
        }
    });
}

fn serve_accepted_connection(server: &Rc<ShardServer>, accepted: OwnedFd) {
    let counters = server.counters();
    counters.connections_accepted.add(1);
    let tracked = server.connections.track();
    let socket = Socket::new(accepted, &server.poller, Rc::clone(tracked.activity()));
    let socket = socket.and_then(|socket| Ok((socket.peer_addr()?, socket.local_addr()?, socket)));
    let (peer, local, socket) = match socket {
        Ok(all) => all,
        Err(error) => {
            counters.record_connection_closed(Err(None));
            return events::log_accept_failed(&error);
        }
    };
    match connection::admit_connection(server, peer, local) {
        Ok(session) => spawn_connection(server, tracked, socket, session),
        Err(error) => record_exit(server, peer, Err(error)),
    }
}

/// Spawns a task that serves the connections that migrate to this shard. It keeps running during
/// shutdown, because those connections must be closed gracefully too.
///
/// # Errors
/// No file descriptor is available.
pub(crate) fn spawn_migration_receiver(server: &Rc<ShardServer>) -> io::Result<()> {
    let queue = MigrationQueue::new()?;
    let registration = server.poller.add(queue.as_fd())?;
    let task_server = Rc::clone(server);
    server.shard.spawn(async move {
        let queue =
            task_server.shared.migration_queues[task_server.shard.index()].get_or_init(|| queue);
        loop {
            registration.readable().await;
            registration.clear_readable();
            queue
                .take_all()
                .into_iter()
                .for_each(|migrating| serve_migrated_connection(&task_server, migrating));
        }
    });
    Ok(())
}

fn serve_migrated_connection(
    server: &Rc<ShardServer>,
    MigratingConnection { socket, session }: MigratingConnection,
) {
    server.counters().connections_migrated_in.add(1);
    let tracked = server.connections.track();
    tracked.activity().set_unauthenticated(session.user().is_none());
    // Do not start as idle: shutdown would then close the connection before its client has read the
    // last response.
    tracked.activity().enter(ConnectionPhase::Serving);
    match socket.attach(&server.poller, Rc::clone(tracked.activity())) {
        Ok(socket) => spawn_connection(server, tracked, socket, session),
        Err(error) => record_exit(server, session.peer, Err(error.into())),
    }
}

/// Spawns the task that serves a connection until it closes, migrates, or is signalled to close.
fn spawn_connection(
    server: &Rc<ShardServer>,
    tracked: TrackedConnection,
    socket: Socket,
    session: Session,
) {
    let task_server = Rc::clone(server);
    let peer = session.peer;
    server.shard.spawn(async move {
        let exit =
            connection::serve_connection(&task_server, tracked.activity(), socket, session).await;
        record_exit(&task_server, peer, exit);
    });
}

/// Counts and logs how a connection left this shard.
fn record_exit(
    server: &ShardServer,
    peer: SocketAddr,
    exit: Result<ConnectionExit, ConnectionError>,
) {
    let counters = server.counters();
    match &exit {
        Ok(ConnectionExit::Migrated) => {}
        Ok(ConnectionExit::Closed) => counters.record_connection_closed(Ok(())),
        Err(ConnectionError::ClosedByBroker(why)) => {
            counters.record_connection_closed(Err(Some(*why)))
        }
        Err(ConnectionError::Handshake(_)) => {
            counters.record_connection_closed(Err(Some(CloseReason::HandshakeTimeout)))
        }
        Err(ConnectionError::TooManyConnections(_)) => counters.connections_refused.add(1),
        Err(_) => counters.record_connection_closed(Err(None)),
    }
    match exit {
        Err(error @ ConnectionError::TooManyConnections(_)) => {
            events::log_connection_refused(peer, &error)
        }
        Err(error) if !error.is_shutdown() => events::log_abnormal_disconnect(peer, &error),
        _ => {}
    }
}
