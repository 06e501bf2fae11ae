//! The request loop of one connection: reads a frame and sends its response, one at a time.

use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::rc::Rc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_lite::future::or;

use corelog::internal::boxed;

use crate::limits::{
    BudgetPermit, CloseReason, ConnectionActivity, ConnectionPhase, PollMemoryReservation,
    UNBUDGETED_BODY_BYTES_MAX,
};
use crate::log::events;
use crate::net::migration::{MigratingConnection, MigrationQueue};
use crate::net::socket::Socket;
use crate::serve::forced_reconnect::{DisconnectReason, NotLeaderRefusalTimer};
use crate::serve::{self, ShardServer};
use crate::session::Session;
use crate::wire::foreign_protocol::ForeignProtocol;
use crate::wire::frame::{
    FrameError, HEADER_LEN, Request, encode_eviction, encode_reply_header, frame_len,
};
use crate::wire::response::Response;
use crate::wire::status::Status;

/// The number of requests that a connection serves before it yields. With pipelined requests its
/// task might never have to wait, and would then starve other connections.
const REQUESTS_PER_YIELD: u32 = 16;

/// The longest pause between two attempts of a poll that waits for the object store.
const TIER_POLL_RETRY_DELAY_MAX: Duration = Duration::from_millis(250);

/// How long to wait for a client that has closed its connection to acknowledge the last reply.
const LAST_REPLY_ACKNOWLEDGEMENT_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a client of the unsupported legacy protocol gets to send its login and read the error
/// response.
const LEGACY_CLIENT_REFUSAL_TIMEOUT: Duration = Duration::from_secs(1);

/// Why a connection ended, other than by a clean close from its client.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ConnectionError {
    #[error(transparent)]
    Io(#[from] io::Error),
    /// A frame has an invalid length, so the following frames cannot be delimited.
    #[error(transparent)]
    Frame(FrameError),
    /// The connection limit was reached.
    #[error(
        "connection limit of {0} reached; raise --connections, --connections-per-shard or the \
         open file limit"
    )]
    TooManyConnections(usize),
    #[error(transparent)]
    ClosedForFailover(#[from] DisconnectReason),
    #[error("TLS handshake failed: {0}")]
    Handshake(io::Error),
    /// A timeout expired, or the broker is shutting down.
    #[error(transparent)]
    ClosedByBroker(CloseReason),
}

impl ConnectionError {
    /// Whether the connection was closed only because the broker is shutting down.
    pub(crate) fn is_shutdown(&self) -> bool {
        matches!(self, ConnectionError::ClosedByBroker(CloseReason::Stopping))
    }
}

/// How a connection left its shard without an error.
pub(crate) enum ConnectionExit {
    /// The client closed the connection.
    Closed,
    /// The connection migrated to another shard.
    Migrated,
}

/// Registers a new connection and returns its session.
///
/// # Errors
/// A connection limit was reached.
pub(crate) fn admit_connection(
    server: &ShardServer,
    peer: SocketAddr,
    local: SocketAddr,
) -> Result<Session, ConnectionError> {
    let limits = &server.shared.client_limits;
    if let Some(max) = limits.connections_per_shard.filter(|max| server.connections.count() > *max)
    {
        return Err(ConnectionError::TooManyConnections(max));
    }
    let registration = server.shared.clients.register(peer, limits.connections);
    let registration =
        registration.ok_or(ConnectionError::TooManyConnections(limits.connections))?;
    Ok(Session::new(registration, peer, local, server.groups.clone()))
}

/// Serves a connection until its client closes it, it migrates, or the broker closes it.
///
/// # Errors
/// A socket error, a frame with an invalid length, or the broker's reason for closing.
pub(crate) async fn serve_connection(
    server: &Rc<ShardServer>,
    activity: &ConnectionActivity,
    mut socket: Socket,
    mut session: Session,
) -> Result<ConnectionExit, ConnectionError> {
    let closed_by_broker =
        async { Err(ConnectionError::ClosedByBroker(activity.close_requested().await)) };
    let served = run_request_loop(server, activity, &mut socket, &mut session);
    let exit = match or(closed_by_broker, served).await {
        Ok(Some(target)) => {
            target.send(MigratingConnection { socket: socket.detach()?, session });
            return Ok(ConnectionExit::Migrated);
        }
        Ok(None) => Ok(ConnectionExit::Closed),
        Err(error) => Err(error),
    };
    let Some(commit) = session.unconfirmed_commit.take() else { return exit };
    let is_delivered = match &exit {
        Ok(_) => boxed(has_client_received_everything(server, &socket)).await,
        Err(error) => error.is_shutdown() && commit.is_reply_sent && !socket.has_failed(),
    };
    if is_delivered {
        commit.confirm();
    } else {
        let undone = boxed(commit.undo(server));
        drop((session, socket));
        undone.await;
    }
    exit
}

/// Whether a client that has closed its side of the connection has received all replies. The end of
/// its stream does not prove that, because it may have closed before the last reply arrived.
async fn has_client_received_everything(server: &ShardServer, socket: &Socket) -> bool {
    let began = Instant::now();
    if socket.shut_down_writes().is_err() {
        return false;
    }
    // The connection ends when the client acknowledges the end of our stream, or resets it.
    while socket.peer_addr().is_ok() {
        if began.elapsed() > LAST_REPLY_ACKNOWLEDGEMENT_TIMEOUT {
            return false;
        }
        server.shard.sleep((began.elapsed() / 4).max(Duration::from_millis(1))).await;
    }
    !socket.has_failed()
}

/// Serves requests. Returns the queue of the shard that the connection must migrate to, or `None`
/// if the client has closed it.
async fn run_request_loop<'a>(
    server: &'a Rc<ShardServer>,
    activity: &ConnectionActivity,
    socket: &mut Socket,
    session: &mut Session,
) -> Result<Option<&'a MigrationQueue>, ConnectionError> {
    let limits = &server.shared.client_limits;
    let counters = server.counters();
    if let Some(certificate) = server.shared.tls.as_ref().filter(|_| !socket.is_encrypted()) {
        activity.enter(ConnectionPhase::Handshaking);
        let accepted = boxed(
            socket.accept_tls_unless_closed(certificate.config(), &server.tls_handshake_permits),
        )
        .await;
        if !accepted.map_err(ConnectionError::Handshake)? {
            return Ok(None);
        }
    }
    let mut refused = NotLeaderRefusalTimer::default();
    let mut until_yield = 0..REQUESTS_PER_YIELD;
    loop {
        if until_yield.next().is_none() {
            server.shard.yield_now().await;
            until_yield = 0..REQUESTS_PER_YIELD;
        }
        if server.connections.stop_signal().initialized() {
            activity.enter(ConnectionPhase::Closing);
            socket.close_gracefully().await?;
            return Err(ConnectionError::ClosedByBroker(CloseReason::Stopping));
        }
        activity.enter(ConnectionPhase::Idle);
        let header = match socket.receive_header(session.login.is_none()).await {
            Ok(Some(header)) => header,
            Ok(None) => return Ok(None),
            Err(error) => {
                return Err(boxed(refuse_if_legacy_protocol(server, socket, error)).await);
            }
        };
        if let Some(commit) = session.unconfirmed_commit.take() {
            commit.confirm();
        }
        let header: &[u8; HEADER_LEN] = header[..].try_into().expect("a whole header was received");
        let len = frame_len(header, limits.frame_bytes).map_err(ConnectionError::Frame)?;
        let mut request = Request::decode(header);
        let body_len = len - HEADER_LEN;
        let mut body = Bytes::new();
        let mut permit = None;
        let mut reserved = None;
        if body_len > UNBUDGETED_BODY_BYTES_MAX && session.user().is_none() {
            socket.skip(body_len).await?;
            // The body was discarded, so skip its checksum. No response to an unauthenticated
            // client depends on such a long body.
            if let Ok(request) = &mut request {
                request.body_checksum = 0;
            }
        } else if body_len > UNBUDGETED_BODY_BYTES_MAX {
            activity.enter(ConnectionPhase::Serving);
            let memory = permit.insert(server.frame_memory.reserve(body_len).await);
            if server.frame_memory.is_oversized(body_len) {
                reserved = Some(
                    server
                        .shared
                        .oversized_batch_budget
                        .reserve_for_frame(body_len, &counters.frame_budget)
                        .await,
                );
            }
            activity.enter(ConnectionPhase::Receiving);
            body = memory.fill(async |buffer| socket.receive_exact(buffer).await).await?;
            // A poll must not hold a reservation from the budget for oversized batches, because it
            // may wait for that same budget for its reply, and would deadlock. A poll request is
            // short and the rest of such a long body is only padding, so keep a copy of its start
            // and release the reservation.
            if reserved.is_some()
                && let Ok(request) = &mut request
                && request.is_poll()
            {
                (body, request.body_checksum) =
                    (Bytes::copy_from_slice(&body[..UNBUDGETED_BODY_BYTES_MAX]), 0);
                reserved = None;
            }
        } else if body_len > 0 {
            body = socket.receive_body(body_len).await?;
        }
        activity.enter(ConnectionPhase::Serving);
        counters.received_bytes.add(len as u64);
        match request {
            Ok(request) => {
                counters.record_request(request.operation, request.query_code);
                let (response, _reply_permit) =
                    handle_within_reply_budget(server, session, &request, body).await;
                refused.check_connection_may_stay_open(&server.shared, &request, &response)?;
                activity.set_unauthenticated(session.user().is_none());
                drop((permit, reserved));
                activity.enter(ConnectionPhase::Replying);
                let bytes = len + response.batch_bytes();
                socket.send(encode_response(server, &request, session, response)).await?;
                if let Some(commit) = &mut session.unconfirmed_commit {
                    commit.is_reply_sent = true;
                }
                if let Some(target) = migration_target(server, session, bytes) {
                    return Ok(Some(target));
                }
            }
            // Send no response, because an invalid header may not even identify the client.
            Err(why) => {
                counters.frames_with_invalid_header.add(1);
                events::log_invalid_frame_ignored(session.peer, &why);
            }
        }
    }
}

/// Converts `error` to a [`ConnectionError`]. If its cause is a client of the unsupported legacy
/// protocol, that client is first sent an error response.
async fn refuse_if_legacy_protocol(
    server: &ShardServer,
    socket: &mut Socket,
    error: io::Error,
) -> ConnectionError {
    if error.get_ref().and_then(|cause| cause.downcast_ref()) == Some(&ForeignProtocol::LegacyIggy)
    {
        or(server.shard.sleep(LEGACY_CLIENT_REFUSAL_TIMEOUT), async {
            drop(socket.refuse_legacy_protocol_client().await)
        })
        .await;
    }
    error.into()
}

/// Records a request and its reply of `bytes` in total. Returns the queue of the shard that the
/// connection should migrate to, if any.
fn migration_target<'a>(
    server: &'a ShardServer,
    session: &mut Session,
    bytes: usize,
) -> Option<&'a MigrationQueue> {
    let partition = session.partition_affinity.record_response(bytes)?;
    let shared = &*server.shared;
    // Migration is disabled under a per-shard connection limit, because a full target shard would
    // have to close an established connection.
    let limits = &shared.client_limits;
    if server.shard.owns(partition)
        || limits.connections_per_shard.is_some_and(|max| max < limits.connections)
    {
        return None;
    }
    let target = shared.migration_queues[partition.owner(shared.migration_queues.len())].get()?;
    session
        .partition_affinity
        .try_reserve_migration_quota(partition, &shared.migration_quotas)
        .then_some(target)
}

/// Returns the response, and the permit for the memory that it occupies until it is sent. A poll
/// starts only after memory for its largest possible reply is reserved.
async fn handle_within_reply_budget(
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
            .poll_reservation
            .hold_until_done_or_timeout(
                pin!(server.reply_memory.acquire_estimated(server.poll_bytes_max)),
                sleep,
            )
            .await;
        let response = serve::handle_request(server, session, request, body.clone()).await;
        if session.poll_reservation.must_wait_for_memory() {
            drop(permit);
            server
                .shared
                .oversized_batch_budget
                .wait_for_poll_memory(
                    &mut session.poll_reservation,
                    &server.counters().reply_budget,
                )
                .await;
            continue;
        }
        // Release any memory that is still reserved for an oversized batch. A poll that waited for
        // that memory may have been refused on its retry, before using it.
        session.poll_reservation = PollMemoryReservation::default();
        let is_busy = response.has_status(Status::NOT_ACCEPTED)
            && server.shared.is_standalone_or_serving_leader();
        if !(is_busy && server.shared.is_tiered) || server.shared.is_stopping() {
            permit.set_actual_size(response.batch_bytes());
            return (response, Some(permit));
        }
        // Release the reply memory for other polls while this one waits for the object store.
        drop(permit);
        let waited = began.get_or_insert_with(Instant::now).elapsed();
        if waited >= server.shared.tier_poll_timeout {
            events::log_poll_timed_out(session.peer);
            return (Response::error_in_header(Status::CANNOT_READ), None);
        }
        server
            .shard
            .sleep((waited / 8).clamp(Duration::from_millis(1), TIER_POLL_RETRY_DELAY_MAX))
            .await;
    }
}

/// Encodes a response as the buffers of one frame, and updates the counters.
fn encode_response(
    server: &ShardServer,
    request: &Request,
    session: &Session,
    response: Response,
) -> Vec<Bytes> {
    let counters = server.counters();
    match response {
        Response::EvictClient(why) => {
            counters.session_evictions.add(1);
            counters.sent_bytes.add(HEADER_LEN as u64);
            vec![Bytes::copy_from_slice(&encode_eviction(request.client_id, why))]
        }
        Response::Reply { status, body } => {
            if status != 0 {
                counters.record_error(status);
            } else if let Some(code) = body.error_code {
                counters.record_error(code);
            }
            counters.sent_bytes.add((HEADER_LEN + body.len()) as u64);
            let session_number = session.login.as_ref().map_or(0, |login| login.session_number);
            let operation = request.operation.operation_code_in_reply();
            let header =
                encode_reply_header(request, operation, session_number, status, body.len());
            let mut head = Vec::with_capacity(HEADER_LEN + body.bytes_before_batches.len());
            head.extend_from_slice(&header);
            head.extend_from_slice(&body.bytes_before_batches);
            let mut views = Vec::with_capacity(1 + body.batch_slices.len());
            views.push(Bytes::from(head));
            views.extend(body.batch_slices);
            views
        }
    }
}
