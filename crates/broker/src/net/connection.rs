//! One connection: frames in, answers out, one after the other.

use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::rc::Rc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_lite::future::or;

use crate::limits::{BudgetPermit, CloseReason, ConnectionActivity, INLINE_BODY_MAX, PollClaim};
use crate::net::migration::{MigratingConnection, MigrationQueue};
use crate::net::socket::Socket;
use crate::serve::dismissal::{Dismissal, RefusalStreak};
use crate::serve::{self, ShardServer};
use crate::session::Session;
use crate::wire::foreign::ForeignProtocol;
use crate::wire::frame::{
    FrameError, HEADER_LEN, Request, encode_eviction, encode_reply_header, frame_len,
};
use crate::wire::response::Response;
use crate::wire::status::Status;

/// Requests that are served in one go where a client has sent many. Nothing of them may ever wait,
/// and other connections want their turn.
const REQUESTS_PER_YIELD: u32 = 16;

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
    ClosedByBroker(CloseReason),
}

impl ConnectionError {
    /// True where nothing is wrong with the connection.
    pub(crate) fn is_shutdown(&self) -> bool {
        matches!(self, ConnectionError::ClosedByBroker(CloseReason::Stopping))
    }
}

/// How a connection has left its shard in order.
pub(crate) enum ConnectionExit {
    /// Its client has ended it.
    Closed,
    /// It goes on on another shard.
    Migrated,
}

/// The session of a new connection.
///
/// # Errors
/// There are too many.
pub(crate) fn admit(
    server: &ShardServer,
    peer: SocketAddr,
    local: SocketAddr,
) -> Result<Session, ConnectionError> {
    let limits = &server.shared.client_limits;
    if server.connections.count() > limits.connections_per_shard {
        return Err(ConnectionError::TooMany(limits.connections_per_shard));
    }
    let registration = server.shared.clients.register(peer, limits.connections);
    let registration = registration.ok_or(ConnectionError::TooMany(limits.connections))?;
    Ok(Session::new(registration, peer, local, server.groups.clone()))
}

/// Serves a connection until its client ends it, it moves, or the broker stops. Dropped, it ends at
/// once.
///
/// # Errors
/// Those of the socket, and a frame whose length nobody can believe.
pub(crate) async fn run(
    server: &Rc<ShardServer>,
    activity: &ConnectionActivity,
    mut socket: Socket,
    mut session: Session,
) -> Result<ConnectionExit, ConnectionError> {
    let limits = &server.shared.client_limits;
    let counters = server.counters();
    if let Some(certificate) = server.shared.tls.as_ref().filter(|_| !socket.is_encrypted()) {
        activity.start_handshake();
        let accepted =
            Box::pin(socket.accept_tls(certificate.config(), &server.handshake_permits)).await;
        if !accepted.map_err(ConnectionError::Handshake)? {
            return Ok(ConnectionExit::Closed);
        }
    }
    let mut refused = RefusalStreak::default();
    let mut until_yield = 0..REQUESTS_PER_YIELD;
    loop {
        if until_yield.next().is_none() {
            server.shard.yield_now().await;
            until_yield = 0..REQUESTS_PER_YIELD;
        }
        if server.connections.stop_signal().is_set() {
            activity.start_closing();
            socket.close_gracefully().await?;
            return Err(ConnectionError::ClosedByBroker(CloseReason::Stopping));
        }
        activity.become_idle();
        let header = match socket.receive_header(session.login.is_none()).await {
            Ok(Some(header)) => header,
            Ok(None) => return Ok(ConnectionExit::Closed),
            Err(error) => return Err(Box::pin(refuse_if_legacy(server, &mut socket, error)).await),
        };
        let header: &[u8; HEADER_LEN] = header[..].try_into().expect("so many bytes were received");
        let len = frame_len(header, limits.frame_bytes).map_err(ConnectionError::Frame)?;
        let mut request = Request::decode(header);
        let body_len = len - HEADER_LEN;
        let mut body = Bytes::new();
        let (mut permit, mut reserved) = (None, None);
        if body_len > INLINE_BODY_MAX && session.user().is_none() {
            socket.skip(body_len).await?;
            // No answer to a stranger depends on such a body.
            if let Ok(request) = &mut request {
                request.checksum = 0;
            }
        } else if body_len > INLINE_BODY_MAX {
            activity.start_serving();
            let memory = permit.insert(server.frame_memory.reserve(body_len).await);
            if server.frame_memory.is_oversized(body_len) {
                reserved = Some(
                    server
                        .shared
                        .oversized
                        .reserve_for_frame(body_len, &counters.frame_budget)
                        .await,
                );
            }
            activity.start_receiving();
            body = memory.fill(async |buffer| socket.receive_exact(buffer).await).await?;
            // A poll must not hold the memory that it may wait for. The rest of such a body is padding.
            if reserved.is_some()
                && let Ok(request) = &mut request
                && request.is_poll()
            {
                (body, request.checksum) = (Bytes::copy_from_slice(&body[..INLINE_BODY_MAX]), 0);
                reserved = None;
            }
        } else if body_len > 0 {
            body = socket.receive_body(body_len).await?;
        }
        activity.start_serving();
        counters.received_bytes.add(len as u64);
        match request {
            Ok(request) => {
                counters.record_request(request.operation, request.code);
                let (answer, _taken) =
                    handle_with_reply_memory(server, &mut session, &request, body).await;
                refused.check(&server.shared, &request, &answer)?;
                activity.set_unauthenticated(session.user().is_none());
                drop((permit, reserved));
                activity.start_replying();
                let bytes = len + answer.views_len();
                socket.send(encode_response(server, &request, &session, answer)).await?;
                if let Some(target) = migration_target(server, &mut session, bytes) {
                    target.send(MigratingConnection { socket: socket.detach()?, session });
                    return Ok(ConnectionExit::Migrated);
                }
            }
            // Nobody can be answered: the header may not even say to whom.
            Err(why) => {
                counters.ignored_frames.add(1);
                server.shared.events.frame_passed_over(session.peer, &why);
            }
        }
    }
}

/// Reports `error` to a client of the legacy protocol, if that is its cause.
async fn refuse_if_legacy(
    server: &ShardServer,
    socket: &mut Socket,
    error: io::Error,
) -> ConnectionError {
    if error.get_ref().and_then(|cause| cause.downcast_ref()) == Some(&ForeignProtocol::Legacy) {
        or(server.shard.sleep(LEGACY_TIMEOUT), async { drop(socket.refuse_legacy().await) }).await;
    }
    error.into()
}

/// Where the connection goes on behind a request and a reply of `bytes`, unless that is here.
fn migration_target<'a>(
    server: &'a ShardServer,
    session: &mut Session,
    bytes: usize,
) -> Option<&'a MigrationQueue> {
    let partition = session.affinity.record_response(bytes)?;
    let shared = &*server.shared;
    // Where a shard can be full, nobody moves: it would have to end who was served so far.
    if server.shard.owns(partition)
        || shared.client_limits.connections_per_shard < shared.client_limits.connections
    {
        return None;
    }
    let target = shared.migration_queues[partition.owner(shared.migration_queues.len())].get()?;
    session.affinity.try_take_slots(partition, &shared.migrated_connections).then_some(target)
}

/// The answer, and the memory that it takes until it is sent. Nothing is polled for a client before
/// there is room for whatever it may get.
async fn handle_with_reply_memory(
    server: &ShardServer,
    session: &mut Session,
    request: &Request,
    body: Bytes,
) -> (Response, Option<BudgetPermit>) {
    if !request.is_poll() {
        return (serve::handle_request(server, session, request, body).await, None);
    }
    let mut began = None;
    loop {
        let sleep = |time| server.shard.sleep(time);
        let mut permit = session
            .poll_claim
            .hold_during(pin!(server.reply_memory.acquire_provisional(server.poll_bytes)), sleep)
            .await;
        let answer = serve::handle_request(server, session, request, body.clone()).await;
        if session.poll_claim.is_deferred() {
            drop(permit);
            server
                .shared
                .oversized
                .grant(&mut session.poll_claim, &server.counters().reply_budget)
                .await;
            continue;
        }
        // A repeated request may be refused before it uses its share.
        session.poll_claim = PollClaim::default();
        let is_busy = answer.has_status(Status::NOT_ACCEPTED) && server.shared.is_serving();
        if !(is_busy && server.shared.is_tiered) || server.shared.is_stopping() {
            permit.settle(answer.views_len());
            return (answer, Some(permit));
        }
        // Polls that wait for the store must leave the memory to the others.
        drop(permit);
        let waited = began.get_or_insert_with(Instant::now).elapsed();
        if waited >= server.shared.tier_poll_timeout {
            server.shared.events.poll_timed_out(session.peer);
            return (Response::refused(Status::CANNOT_READ), None);
        }
        server.shard.sleep((waited / 8).clamp(Duration::from_millis(1), FETCH_PAUSE_MAX)).await;
    }
}

/// An answer as it goes to the wire.
fn encode_response(
    server: &ShardServer,
    request: &Request,
    session: &Session,
    response: Response,
) -> Vec<Bytes> {
    let counters = server.counters();
    match response {
        Response::Evict(why) => {
            counters.evictions.add(1);
            counters.sent_bytes.add(HEADER_LEN as u64);
            vec![Bytes::copy_from_slice(&encode_eviction(request.client, why))]
        }
        Response::Reply { status, body } => {
            if status != 0 {
                counters.record_error(status);
            } else if let Some(code) = body.failure {
                counters.record_error(code);
            }
            counters.sent_bytes.add((HEADER_LEN + body.len()) as u64);
            let op = session.login.as_ref().map_or(0, |login| login.session);
            let operation = request.operation.reply_code();
            let header = encode_reply_header(request, operation, op, status, body.len());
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
