//! One connection: frames in, answers out, one after the other.

use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::rc::Rc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_lite::future::or;

use crate::limits::{Claim, Ended, Life, OWN_BODY, Room};
use crate::net::migration::{Arrivals, Moving};
use crate::net::socket::Socket;
use crate::serve::dismissal::{Dismissal, Refused};
use crate::serve::{self, Here};
use crate::session::Session;
use crate::wire::answer::Answer;
use crate::wire::foreign::Foreign;
use crate::wire::frame::{FrameError, HEADER_LEN, Request, eviction, frame_len, reply};
use crate::wire::status::Status;

/// Requests that are served in one go where a client has sent many. Nothing of them may ever wait,
/// and other connections want their turn.
const IN_ONE_GO: u32 = 16;

/// The longest pause between two attempts of a poll that waits for the object store.
const FETCH_PAUSE_MAX: Duration = Duration::from_millis(250);

/// How long a client of the legacy protocol has to log in and read its refusal.
const LEGACY_TIMEOUT: Duration = Duration::from_secs(1);

/// Why a connection ended that its client did not end.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ConnectionError {
    #[error(transparent)]
    Io(#[from] io::Error),
    /// What follows cannot be told apart.
    #[error(transparent)]
    Frame(FrameError),
    /// There are as many connections as there may be.
    #[error(
        "connection limit of {0} reached; raise --connections, --connections-per-shard or the \
         open file limit"
    )]
    TooMany(usize),
    #[error(transparent)]
    Dismissed(#[from] Dismissal),
    #[error("TLS handshake failed: {0}")]
    Handshake(io::Error),
    /// It took too long for something, or the broker stops.
    #[error(transparent)]
    Ended(Ended),
}

impl ConnectionError {
    /// True where nothing is wrong with the connection.
    pub(crate) fn is_of_a_stop(&self) -> bool {
        matches!(self, ConnectionError::Ended(Ended::Stopping))
    }
}

/// How a connection has left its shard in order.
pub(crate) enum Left {
    /// Its client has ended it.
    Closed,
    /// It goes on on another shard.
    Moved,
}

/// The session of a new connection.
///
/// # Errors
/// There are too many.
pub(crate) fn admit(
    here: &Here,
    peer: SocketAddr,
    local: SocketAddr,
) -> Result<Session, ConnectionError> {
    let may = &here.shared.may;
    if here.lives.count() > may.connections_per_shard {
        return Err(ConnectionError::TooMany(may.connections_per_shard));
    }
    let seat = here.shared.clients.seat(peer, may.connections);
    let seat = seat.ok_or(ConnectionError::TooMany(may.connections))?;
    Ok(Session::new(seat, peer, local, here.groups.clone()))
}

/// Serves a connection until its client ends it, it moves, or the broker stops. Dropped, it ends at
/// once.
///
/// # Errors
/// Those of the socket, and a frame whose length nobody can believe.
pub(crate) async fn run(
    here: &Rc<Here>,
    life: &Life,
    mut socket: Socket,
    mut session: Session,
) -> Result<Left, ConnectionError> {
    let may = &here.shared.may;
    let counters = here.counters();
    if let Some(certificate) = here.shared.tls.as_ref().filter(|_| !socket.is_encrypted()) {
        life.handshaking();
        let accepted = Box::pin(socket.accept_tls(certificate.config(), &here.handshakes)).await;
        if !accepted.map_err(ConnectionError::Handshake)? {
            return Ok(Left::Closed);
        }
    }
    let mut refused = Refused::default();
    let mut in_turn = 0..IN_ONE_GO;
    loop {
        if in_turn.next().is_none() {
            here.shard.yield_now().await;
            in_turn = 0..IN_ONE_GO;
        }
        if here.lives.stopping().is_given() {
            life.closing();
            socket.finish().await?;
            return Err(ConnectionError::Ended(Ended::Stopping));
        }
        life.idle();
        let header = match socket.header(session.login.is_none()).await {
            Ok(Some(header)) => header,
            Ok(None) => return Ok(Left::Closed),
            Err(error) => return Err(Box::pin(refuse(here, &mut socket, error)).await),
        };
        let header: &[u8; HEADER_LEN] = header[..].try_into().expect("so many bytes were received");
        let len = frame_len(header, may.frame_bytes).map_err(ConnectionError::Frame)?;
        let mut request = Request::decode(header);
        let body_len = len - HEADER_LEN;
        let mut body = Bytes::new();
        let (mut room, mut reserved) = (None, None);
        if body_len > OWN_BODY && session.user().is_none() {
            socket.skip(body_len).await?;
            // No answer to a stranger depends on such a body.
            if let Ok(request) = &mut request {
                request.checksum = 0;
            }
        } else if body_len > OWN_BODY {
            life.serving();
            let memory = room.insert(here.frames.take(body_len).await);
            if here.frames.is_oversized(body_len) {
                reserved = Some(here.shared.oversized.for_frame(body_len, &counters.frames).await);
            }
            life.receiving();
            body = memory.fill(async |buffer| socket.receive_exact(buffer).await).await?;
            // A poll must not hold the memory that it may wait for. The rest of such a body is padding.
            if reserved.is_some()
                && let Ok(request) = &mut request
                && request.is_poll()
            {
                (body, request.checksum) = (Bytes::copy_from_slice(&body[..OWN_BODY]), 0);
                reserved = None;
            }
        } else if body_len > 0 {
            body = socket.body(body_len).await?;
        }
        life.serving();
        counters.received_bytes.add(len as u64);
        match request {
            Ok(request) => {
                counters.request(request.operation, request.code);
                let (answer, _taken) = answer(here, &mut session, &request, body).await;
                refused.check(&here.shared, &request, &answer)?;
                life.stranger(session.user().is_none());
                drop((room, reserved));
                life.replying();
                let bytes = len + answer.views_len();
                socket.send(frame(here, &request, &session, answer)).await?;
                if let Some(there) = better_shard(here, &mut session, bytes) {
                    there.send(Moving { socket: socket.detach()?, session });
                    return Ok(Left::Moved);
                }
            }
            // Nobody can be answered: the header may not even say to whom.
            Err(why) => {
                counters.passed_over.add(1);
                here.shared.events.frame_passed_over(session.peer, &why);
            }
        }
    }
}

/// Reports `error` to a client of the legacy protocol, if that is its cause.
async fn refuse(here: &Here, socket: &mut Socket, error: io::Error) -> ConnectionError {
    if error.get_ref().and_then(|cause| cause.downcast_ref()) == Some(&Foreign::Legacy) {
        or(here.shard.sleep(LEGACY_TIMEOUT), async { drop(socket.refuse_legacy().await) }).await;
    }
    error.into()
}

/// Where the connection goes on behind a request and a reply of `bytes`, unless that is here.
fn better_shard<'a>(here: &'a Here, session: &mut Session, bytes: usize) -> Option<&'a Arrivals> {
    let partition = session.habit.answered(bytes)?;
    let shared = &*here.shared;
    // Where a shard can be full, nobody moves: it would have to end who was served so far.
    if here.shard.owns(partition) || shared.may.connections_per_shard < shared.may.connections {
        return None;
    }
    let there = shared.arrivals[partition.owner(shared.arrivals.len())].get()?;
    session.habit.follow(partition, &shared.followers).then_some(there)
}

/// The answer, and the memory that it takes until it is sent. Nothing is polled for a client before
/// there is room for whatever it may get.
async fn answer(
    here: &Here,
    session: &mut Session,
    request: &Request,
    body: Bytes,
) -> (Answer, Option<Room>) {
    if !request.is_poll() {
        return (serve::answer(here, session, request, body).await, None);
    }
    let mut began = None;
    loop {
        let sleep = |time| here.shard.sleep(time);
        let mut room =
            session.claim.during(pin!(here.replies.promise(here.poll_bytes)), sleep).await;
        let answer = serve::answer(here, session, request, body.clone()).await;
        if session.claim.is_deferred() {
            drop(room);
            here.shared.oversized.grant(&mut session.claim, &here.counters().replies).await;
            continue;
        }
        // A repeated request may be refused before it uses its share.
        session.claim = Claim::default();
        let is_busy = answer.has(Status::NOT_ACCEPTED) && here.shared.serves();
        if !(is_busy && here.shared.is_tiered) || here.shared.is_stopping() {
            room.settle(answer.views_len());
            return (answer, Some(room));
        }
        // Polls that wait for the store must leave the memory to the others.
        drop(room);
        let waited = began.get_or_insert_with(Instant::now).elapsed();
        if waited >= here.shared.tier_poll_timeout {
            here.shared.events.poll_timed_out(session.peer);
            return (Answer::refused(Status::CANNOT_READ), None);
        }
        here.shard.sleep((waited / 8).clamp(Duration::from_millis(1), FETCH_PAUSE_MAX)).await;
    }
}

/// An answer as it goes to the wire.
fn frame(here: &Here, request: &Request, session: &Session, answer: Answer) -> Vec<Bytes> {
    let counters = here.counters();
    match answer {
        Answer::Evict(why) => {
            counters.evictions.add(1);
            counters.sent_bytes.add(HEADER_LEN as u64);
            vec![Bytes::copy_from_slice(&eviction(request.client, why))]
        }
        Answer::Reply { status, body } => {
            if status != 0 {
                counters.error(status);
            } else if let Some(code) = body.failure {
                counters.error(code);
            }
            counters.sent_bytes.add((HEADER_LEN + body.len()) as u64);
            let op = session.login.as_ref().map_or(0, |login| login.session);
            let operation = request.operation.prepared();
            let header = reply(request, operation, op, status, body.len());
            let mut head = Vec::with_capacity(HEADER_LEN + body.head.len());
            head.extend_from_slice(&header);
            head.extend_from_slice(&body.head);
            let mut views = Vec::with_capacity(1 + body.views.len());
            views.push(Bytes::from(head));
            views.extend(body.views);
            views
        }
    }
}
