//! The listener of one shard: it accepts, and each connection begins as a task of the same shard.
//!
//! All shards listen on one address; the kernel deals the connections out, and some move on: see
//! [`migration`](crate::net::migration).

use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsFd, OwnedFd};
use std::rc::Rc;
use std::time::Duration;

use futures_lite::future::or;
use rustix::io::Errno;
use rustix::net::{SocketFlags, accept_with};

use crate::limits::{Ended, Lives, Living};
use crate::net::connection::{self, ConnectionError, Left};
use crate::net::migration::{Arrivals, Moving};
use crate::net::socket::Socket;
use crate::net::sockets::Watched;
use crate::serve::Here;
use crate::session::Session;

/// Rest after a connection that could not be accepted: where descriptors are used up, the next try
/// would fail as well.
const ACCEPT_AGAIN: Duration = Duration::from_millis(50);

/// Between two looks for silent members.
const LOOK_EVERY: Duration = Duration::from_secs(10);

/// Listens, and serves whoever connects until the broker stops.
///
/// # Errors
/// The socket cannot be watched.
pub(crate) fn start(here: &Rc<Here>, socket: OwnedFd) -> io::Result<()> {
    let listener = Listener { watched: here.sockets.add(socket.as_fd())?, socket };
    let serving = Rc::clone(here);
    here.shard.spawn(async move {
        let accept = async {
            loop {
                match listener.accept().await {
                    Ok(accepted) => {
                        serve(&serving, accepted);
                        // Others have their turn, however many connect.
                        serving.shard.yield_now().await;
                    }
                    Err(error) => {
                        // Out of descriptors, or the client is gone already.
                        serving.shared.events.connection_lost(&error);
                        serving.shard.sleep(ACCEPT_AGAIN).await;
                    }
                }
            }
        };
        or(serving.lives.stopping().given(), accept).await;
    });
    Ok(())
}

/// A socket that accepts.
struct Listener {
    watched: Watched,
    socket: OwnedFd,
}

impl Listener {
    async fn accept(&self) -> io::Result<OwnedFd> {
        loop {
            self.watched.readable().await;
            match accept_with(&self.socket, SocketFlags::CLOEXEC | SocketFlags::NONBLOCK) {
                Err(Errno::AGAIN) => self.watched.was_emptied(),
                Err(Errno::INTR) => {}
                accepted => return Ok(accepted?),
            }
        }
    }
}

/// Closes connections that have timed out and frees idle buffers, until the engine closes.
pub(crate) fn look_after_connections(here: &Rc<Here>) {
    let serving = Rc::clone(here);
    here.shard.spawn(async move {
        let Here { shard, lives, frames, replies, shared, .. } = &*serving;
        let interval = Lives::interval(&shared.may);
        loop {
            shard.sleep(interval).await;
            let both = shared.oversized.is_short();
            lives.look(&shared.may, both || frames.is_short(), both || replies.is_short());
            frames.free_idle();
        }
    });
}

/// Stops to accept when the word is given: see [`Lives::stop`].
pub(crate) fn stop_when(here: &Rc<Here>, stopped: oneshot::Receiver<()>) {
    let serving = Rc::clone(here);
    here.shard.spawn(async move {
        if stopped.await.is_ok() {
            serving.lives.stop();
        }
    });
}

/// Looks after the members of groups that are silent, until the engine closes: nobody else gets
/// their partitions otherwise.
pub(crate) fn look_after_members(here: &Rc<Here>) {
    let serving = Rc::clone(here);
    here.shard.spawn(async move {
        loop {
            serving.shard.sleep(LOOK_EVERY).await;
            let Here { groups, shared, .. } = &*serving;
            let now = shared.clients.now();
            for client in shared.clients.end_stale(now, |client| groups.disconnect(client) > 0) {
                shared.events.member_silent(client);
            }
        }
    });
}

/// Begins to serve a connection.
fn serve(here: &Rc<Here>, accepted: OwnedFd) {
    let counters = here.counters();
    counters.accepted.add(1);
    let living = here.lives.begin();
    let socket = Socket::new(accepted, &here.sockets, Rc::clone(living.life()));
    let socket = socket.and_then(|socket| Ok((socket.peer()?, socket.local()?, socket)));
    let (peer, local, socket) = match socket {
        Ok(all) => all,
        Err(error) => {
            counters.ended(Err(None));
            return here.shared.events.connection_lost(&error);
        }
    };
    match connection::admit(here, peer, local) {
        Ok(session) => live(here, living, socket, session),
        Err(error) => left(here, peer, Err(error)),
    }
}

/// Serves the connections that move here, until the engine closes: also while the broker stops, as
/// they have to be ended in order like all others.
///
/// # Errors
/// There is no descriptor left.
pub(crate) fn take_arrivals(here: &Rc<Here>) -> io::Result<()> {
    let arrivals = Arrivals::new()?;
    let watched = here.sockets.add(arrivals.as_fd())?;
    let serving = Rc::clone(here);
    here.shard.spawn(async move {
        let arrivals = serving.shared.arrivals[serving.shard.index()].get_or_init(|| arrivals);
        loop {
            watched.readable().await;
            watched.was_emptied();
            arrivals.take().into_iter().for_each(|moving| arrive(&serving, moving));
        }
    });
    Ok(())
}

fn arrive(here: &Rc<Here>, Moving { socket, session }: Moving) {
    here.counters().moved_in.add(1);
    let living = here.lives.begin();
    living.life().stranger(session.user().is_none());
    // Not idle: a stop must leave it the time to take the answer that it was sent last.
    living.life().serving();
    match socket.attach(&here.sockets, Rc::clone(living.life())) {
        Ok(socket) => live(here, living, socket, session),
        Err(error) => left(here, session.peer, Err(error.into())),
    }
}

/// Serves a connection until it has left, or until the word comes that it has to end.
fn live(here: &Rc<Here>, living: Living, socket: Socket, session: Session) {
    let (serving, peer) = (Rc::clone(here), session.peer);
    here.shard.spawn(async move {
        let ended = async { Err(ConnectionError::Ended(living.life().ended().await)) };
        let how = or(ended, connection::run(&serving, living.life(), socket, session)).await;
        left(&serving, peer, how);
    });
}

/// Counts and tells how a connection has left this shard.
fn left(here: &Here, peer: SocketAddr, how: Result<Left, ConnectionError>) {
    let (counters, events) = (here.counters(), &here.shared.events);
    match &how {
        Ok(Left::Moved) => {}
        Ok(Left::Closed) => counters.ended(Ok(())),
        Err(ConnectionError::Ended(why)) => counters.ended(Err(Some(*why))),
        Err(ConnectionError::Handshake(_)) => counters.ended(Err(Some(Ended::Handshake))),
        Err(ConnectionError::TooMany(_)) => counters.refused.add(1),
        Err(_) => counters.ended(Err(None)),
    }
    match how {
        Err(error @ ConnectionError::TooMany(_)) => events.connection_refused(peer, &error),
        Err(error) if !error.is_of_a_stop() => events.connection_ended(peer, &error),
        _ => {}
    }
}
