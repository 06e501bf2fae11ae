//! Accepts connections from other nodes and from administrative commands, and handles their
//! requests.

use std::collections::VecDeque;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use openraft::raft::AppendEntriesRequest;
use tokio::net::TcpListener;
use tokio::sync::{Semaphore, oneshot};
use tokio::task::JoinHandle;

use crate::admin_action::AdminAttemptOutcome;
use crate::codec::ViaCodec;
use crate::entry::{FeatureLevel, Types, batch_of, batch_of_mut};
use crate::net::frame::{Connection, Reader, with_timeout};
use crate::net::peers::{PeerQuery, QueryResponse};
use crate::net::{FeatureLevelInfo, IDLE_TIMEOUT, IO_TIMEOUT, RaftCall, Reply, Request};
use crate::replicate::snapshot;
use crate::shared_state::{RunningNode, SharedNodeState};
use crate::tasks::{boxed, spawn};
use crate::{admin, peer_reports, restore};

/// The limits on connections that have not authenticated yet, and on authenticated ones.
const CONCURRENT_HANDSHAKES_MAX: usize = 16;
const CONNECTIONS_MAX: usize = 32;

/// Accepts connections until the runtime shuts down.
pub(crate) async fn accept_connections(listener: TcpListener, shared: Arc<SharedNodeState>) {
    let connections = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    let mut handshakes = VecDeque::<JoinHandle<()>>::new();
    loop {
        let Ok((socket, from)) = listener.accept().await else {
            // The process may be out of file descriptors, so retry after a delay.
            tokio::time::sleep(Duration::from_millis(50)).await;
            continue;
        };
        handshakes.retain(|handshake| !handshake.is_finished());
        // Abort the oldest handshake, so that idle connections cannot lock peers out.
        if handshakes.len() >= CONCURRENT_HANDSHAKES_MAX
            && let Some(oldest) = handshakes.pop_front()
        {
            oldest.abort();
            let _ = oldest.await;
        }
        let shared = Arc::clone(&shared);
        let connections = Arc::clone(&connections);
        handshakes.push_back(spawn(async move {
            let accepted = shared.options.credentials.accept(socket).await;
            match (accepted, connections.try_acquire_owned()) {
                // Errors are ignored here, because the connecting side reports them.
                (Ok(connection), Ok(permit)) => drop(spawn(async move {
                    let _permit = permit;
                    handle_connection(connection, &shared).await
                })),
                (Ok(_), Err(_)) => {
                    shared.events.log_incoming_connection_refused(from, &"too many connections")
                }
                (Err(error), _) => shared.events.log_incoming_connection_refused(from, &error),
            }
        }));
    }
}

async fn handle_connection(
    mut connection: Connection,
    shared: &Arc<SharedNodeState>,
) -> io::Result<()> {
    let request = match connection.reader.receive(IO_TIMEOUT).await {
        Err(newer) if newer.kind() == io::ErrorKind::Unsupported => {
            return connection
                .writer
                .send(&Reply::Refused(newer.to_string()), &[], IO_TIMEOUT)
                .await;
        }
        request => request?,
    };
    let problem = || shared.status().problem.clone().unwrap_or_default();
    let reply = match (request, shared.running_node()) {
        (Request::Admin { action, is_repeated }, _) => {
            boxed(admin::handle_command(shared, action, is_repeated)).await
        }
        (Request::Levels, _) => Reply::Levels(FeatureLevelInfo {
            current: shared.status().level,
            supported: FeatureLevel::HIGHEST as u32,
            missing_messages: shared
                .status()
                .members
                .iter()
                .map(|it| (it.id, it.missing_messages))
                .collect(),
        }),
        (Request::Join { .. }, None) => Reply::Admin(AdminAttemptOutcome::Blocked(problem())),
        (_, None) => Reply::Refused(problem()),
        (Request::Join { cluster }, Some(node)) => {
            admin::handle_join_invitation(&node, cluster).await
        }
        (Request::Locate(addresses), Some(node)) => {
            node.store.peers.try_rediscover_unreachable_peers(&addresses).await;
            Reply::Accepted
        }
        (Request::Catalog { cluster }, Some(node)) => restore::export_catalog(&node, cluster).await,
        (Request::Raft { cluster, target, call }, Some(node)) => {
            match node.store.cluster_and_node_id() {
                (_, id) if id != target => Reply::Refused(format!(
                    "node {id} is at this address now; mount the data of node {target}, `add` it at its new address, or `replace` it if its data is lost"
                )),
                (own, _) if own != Some(cluster) => {
                    Reply::Refused("the node is not in this cluster".to_owned())
                }
                _ => return handle_raft_call(connection, &node, call).await,
            }
        }
    };
    connection.writer.send(&reply, &[], IO_TIMEOUT).await
}

async fn handle_raft_call(
    mut connection: Connection,
    node: &Arc<RunningNode>,
    call: RaftCall,
) -> io::Result<()> {
    let reply = match call {
        RaftCall::Vote(_) | RaftCall::PreVote(_) | RaftCall::Transfer(_)
            if node.store.may_have_lost_entries() =>
        {
            Reply::Refused("the node may have lost entries, and does not vote".to_owned())
        }
        RaftCall::Vote(mut request) => {
            // A delayed leadership transfer must not override the lease of a leader of the same
            // term or a later one.
            let followed = node.store.state().hard_state.vote;
            let earlier = followed.filter(|it| it.leader_id.term < request.vote.leader_id.term);
            request.leadership_transfer_from = request.leadership_transfer_from.and(earlier);
            Reply::Vote(node.raft.vote(request).await.map_err(io::Error::other)?)
        }
        RaftCall::PreVote(request) => {
            Reply::Vote(node.raft.pre_vote(request).await.map_err(io::Error::other)?)
        }
        RaftCall::Transfer(request) => Reply::Transfer(
            node.raft.handle_transfer_leader(request).await.map_err(io::Error::other)?,
        ),
        RaftCall::Appends => {
            connection.writer.send(&Reply::Accepted, &[], IO_TIMEOUT).await?;
            return handle_appends(connection, node).await;
        }
        RaftCall::Queries => {
            connection.writer.send(&Reply::Accepted, &[], IO_TIMEOUT).await?;
            return handle_queries(connection, node).await;
        }
        RaftCall::Snapshot | RaftCall::SnapshotWithStarts | RaftCall::SnapshotWithLevel => {
            let level = match call {
                RaftCall::Snapshot => FeatureLevel::One,
                RaftCall::SnapshotWithStarts => FeatureLevel::Two,
                _ => FeatureLevel::Three,
            };
            connection.writer.send(&Reply::Accepted, &[], IO_TIMEOUT).await?;
            return snapshot::receive(connection, node, level).await;
        }
    };
    connection.writer.send(&reply, &[], IO_TIMEOUT).await
}

/// Handles a stream of append requests until one is rejected. The leader's send window bounds the
/// data in flight.
async fn handle_appends(
    Connection { reader, mut writer }: Connection,
    node: &Arc<RunningNode>,
) -> io::Result<()> {
    let (is_open, closed) = oneshot::channel::<()>();
    let state = (reader, is_open, Arc::clone(node));
    let requests = stream::unfold(state, |(mut reader, is_open, node)| async {
        let mut request = read_append_request(&mut reader).await.ok()?;
        wait_for_disk_space(&node, &mut request).await.ok()?;
        Some((request, (reader, is_open, node)))
    });
    // Stop when the leader closes the connection. Otherwise, timed-out heartbeats would hold their
    // connections while openraft waits for the disk.
    let mut responses = pin!(node.raft.stream_append(requests).take_until(closed));
    while let Some(response) = responses.next().await {
        let response = response.map_err(io::Error::other)?;
        if response.is_ok() {
            node.shared.record_leader_contact();
        }
        writer.send(&ViaCodec(response), &[], IO_TIMEOUT).await?;
    }
    Ok(())
}

/// Waits until there is space for the batches that `request` adds to the log.
///
/// A leader searches for the end of this follower's log with requests that repeat entries or leave
/// a gap. Such requests must not wait, because the deletions that free space arrive only after the
/// search.
async fn wait_for_disk_space(
    node: &RunningNode,
    request: &mut AppendEntriesRequest<Types>,
) -> io::Result<()> {
    let space = &node.shared.disk_space;
    let has_batch = request.entries.iter().any(|entry| batch_of(entry).is_some());
    let is_exhausted = has_batch && space.remaining().is_exhausted();
    if is_exhausted {
        let empty = AppendEntriesRequest { entries: Vec::new(), ..*request };
        if node.raft.append_entries(empty).await.map_err(io::Error::other)?.is_err() {
            // The request will be rejected, so it needs no space. The stream sends that rejection,
            // after the responses to earlier requests.
            request.entries.clear();
        }
    }
    for entry in &request.entries {
        let Some(batch) = batch_of(entry).filter(|it| !it.lacks_payload) else { continue };
        let needed = match is_exhausted {
            true => node.store.disk_bytes_needed_for_entry(entry.log_id, batch).await?,
            // Twice the batch's length is an upper bound, which the next measurement of free space
            // corrects.
            false => 2 * u64::from(batch.len),
        };
        space.wait_and_reserve_space(needed).await?;
    }
    Ok(())
}

async fn handle_queries(
    Connection { mut reader, mut writer }: Connection,
    node: &RunningNode,
) -> io::Result<()> {
    loop {
        let query = reader.receive(*IDLE_TIMEOUT).await?;
        let respond = async {
            Ok(match query {
                PeerQuery::Report(applied) => peer_reports::build_own_report(node, applied),
                PeerQuery::Committed(partition, offset) => {
                    node.store.serve_committed_batches(partition, offset).await
                }
                PeerQuery::AcceptedLoss(partition, offset) => {
                    node.store.serve_offsets_accepted_as_lost(partition, offset).await
                }
                PeerQuery::AdoptLoss(partition, offsets) => {
                    node.store.record_offsets_accepted_as_lost(partition, offsets).await
                }
                PeerQuery::StoredRanges => {
                    QueryResponse::StoredRanges(node.store.stored_offset_ranges().await?)
                }
                PeerQuery::Batch(index, batch) => {
                    node.store.serve_batch_of_entry(index, &batch).await
                }
            })
        };
        writer.send(&with_timeout(IO_TIMEOUT, respond).await?, &[], IO_TIMEOUT).await?;
    }
}

pub(crate) async fn read_append_request(
    reader: &mut Reader,
) -> io::Result<AppendEntriesRequest<Types>> {
    let ViaCodec::<AppendEntriesRequest<Types>>(mut request) =
        reader.receive(*IDLE_TIMEOUT).await?;
    for batch in request.entries.iter_mut().filter_map(batch_of_mut).filter(|it| !it.lacks_payload)
    {
        batch.body = Some(reader.read_batch(batch.len).await?);
    }
    Ok(request)
}
