//! Accepts connections from other nodes and from commands, and answers them.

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

use crate::action::Step;
use crate::codec::Coded;
use crate::entry::{Level, Types, batch_of, batch_of_mut};
use crate::net::frame::{Connection, Reader, within};
use crate::net::peers::{Query, Response};
use crate::net::{Call, IDLE_TIME, Levels, PATIENCE, Reply, Request};
use crate::replicate::snapshot;
use crate::shared::{Running, Shared};
use crate::{admin, reports, restore};

/// Connections that have not authenticated yet, and those that have.
const HANDSHAKES_MAX: usize = 16;
const CONNECTIONS_MAX: usize = 32;

/// Runs until its runtime ends.
pub(crate) async fn accept_all(listener: TcpListener, shared: Arc<Shared>) {
    let connections = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    let mut handshakes = VecDeque::<JoinHandle<()>>::new();
    loop {
        let Ok((socket, from)) = listener.accept().await else {
            // Descriptors may come back.
            tokio::time::sleep(Duration::from_millis(50)).await;
            continue;
        };
        handshakes.retain(|handshake| !handshake.is_finished());
        // The oldest makes room, so that silent connections cannot keep peers out.
        if handshakes.len() >= HANDSHAKES_MAX
            && let Some(oldest) = handshakes.pop_front()
        {
            oldest.abort();
            let _ = oldest.await;
        }
        let (shared, connections) = (Arc::clone(&shared), Arc::clone(&connections));
        handshakes.push_back(tokio::spawn(async move {
            let accepted = shared.options.credentials.accept(socket).await;
            match (accepted, connections.try_acquire_owned()) {
                // The dialler reports its failures.
                (Ok(connection), Ok(seat)) => drop(tokio::spawn(async move {
                    let _seat = seat;
                    answer(connection, &shared).await
                })),
                (Ok(_), Err(_)) => shared.events.peer_refused(from, &"too many connections"),
                (Err(error), _) => shared.events.peer_refused(from, &error),
            }
        }));
    }
}

async fn answer(mut connection: Connection, shared: &Arc<Shared>) -> io::Result<()> {
    let request = match connection.reader.receive(PATIENCE).await {
        Err(newer) if newer.kind() == io::ErrorKind::Unsupported => {
            return connection.writer.send(&Reply::Refused(newer.to_string()), &[], PATIENCE).await;
        }
        request => request?,
    };
    let problem = || shared.status().problem.clone().unwrap_or_default();
    let reply = match (request, shared.running()) {
        (Request::Admin { action, is_repeated }, _) => {
            admin::answer(shared, action, is_repeated).await
        }
        (Request::Levels, _) => Reply::Levels(Levels {
            current: shared.status().level,
            supported: Level::HIGHEST as u32,
            missing_messages: Some(
                shared.status().members.iter().map(|it| (it.id, it.missing_messages)).collect(),
            ),
        }),
        (Request::Join { .. }, None) => Reply::Admin(Step::Blocked(problem())),
        (_, None) => Reply::Refused(problem()),
        (Request::Join { cluster }, Some(node)) => admin::join(&node, cluster).await,
        (Request::Locate(addresses), Some(node)) => {
            node.store.peers.locate(&addresses).await;
            Reply::Accepted
        }
        (Request::Catalog { cluster }, Some(node)) => restore::export(&node, cluster).await,
        (Request::Raft { cluster, target, call }, Some(node)) => match node.store.identity() {
            (_, id) if id != target => Reply::Refused(format!(
                "node {id} is at this address now; mount the data of node {target}, `add` it at its new address, or `replace` it if its data is lost"
            )),
            (own, _) if own != Some(cluster) => {
                Reply::Refused("the node is not in this cluster".to_owned())
            }
            _ => return answer_raft(connection, &node, call).await,
        },
    };
    connection.writer.send(&reply, &[], PATIENCE).await
}

async fn answer_raft(
    mut connection: Connection,
    node: &Arc<Running>,
    call: Call,
) -> io::Result<()> {
    let reply = match call {
        Call::Vote(_) | Call::PreVote(_) | Call::Transfer(_) if node.store.is_suspect() => {
            Reply::Refused("the node may have lost entries, and does not vote".to_owned())
        }
        Call::Vote(mut request) => {
            // A delayed transfer must not override the lease of a leader of its own term or a later one.
            let followed = node.store.state().own.vote;
            let earlier = followed.filter(|it| it.leader_id.term < request.vote.leader_id.term);
            request.leadership_transfer_from = request.leadership_transfer_from.and(earlier);
            Reply::Vote(node.raft.vote(request).await.map_err(io::Error::other)?)
        }
        Call::PreVote(request) => {
            Reply::Vote(node.raft.pre_vote(request).await.map_err(io::Error::other)?)
        }
        Call::Transfer(request) => Reply::Transfer(
            node.raft.handle_transfer_leader(request).await.map_err(io::Error::other)?,
        ),
        Call::Appends => {
            connection.writer.send(&Reply::Accepted, &[], PATIENCE).await?;
            return append_all(connection, node).await;
        }
        Call::Queries => {
            connection.writer.send(&Reply::Accepted, &[], PATIENCE).await?;
            return answer_queries(connection, node).await;
        }
        Call::Snapshot | Call::SnapshotWithStarts => {
            let level = if matches!(call, Call::Snapshot) { Level::One } else { Level::Two };
            connection.writer.send(&Reply::Accepted, &[], PATIENCE).await?;
            return snapshot::receive(connection, node, level).await;
        }
    };
    connection.writer.send(&reply, &[], PATIENCE).await
}

/// Ends after a rejection. The leader's window bounds what is in flight.
async fn append_all(
    Connection { reader, mut writer }: Connection,
    node: &Arc<Running>,
) -> io::Result<()> {
    let (is_open, closed) = oneshot::channel::<()>();
    let state = (reader, is_open, Arc::clone(node));
    let requests = stream::unfold(state, |(mut reader, is_open, node)| async {
        let mut request = read_append(&mut reader).await.ok()?;
        await_space(&node, &mut request).await.ok()?;
        Some((request, (reader, is_open, node)))
    });
    // While openraft waits for the disk, abandoned heartbeats must not keep their connections.
    let mut responses = pin!(node.raft.stream_append(requests).take_until(closed));
    while let Some(response) = responses.next().await {
        let response = response.map_err(io::Error::other)?;
        if response.is_ok() {
            node.shared.heard_leader();
        }
        writer.send(&Coded(response), &[], PATIENCE).await?;
    }
    Ok(())
}

/// Waits until there is space for the batches that `request` adds to the log.
///
/// A leader searches for the end of this log with requests that repeat entries or leave a gap. Those must not
/// wait, because the deletions that free space arrive only after the search.
async fn await_space(node: &Running, request: &mut AppendEntriesRequest<Types>) -> io::Result<()> {
    let space = &node.shared.space;
    let has_batch = request.entries.iter().any(|entry| batch_of(entry).is_some());
    let is_exhausted = has_batch && space.capacity().is_exhausted();
    if is_exhausted {
        let empty = AppendEntriesRequest { entries: Vec::new(), ..*request };
        if node.raft.append_entries(empty).await.map_err(io::Error::other)?.is_err() {
            // The stream repeats the rejection, after the responses to earlier requests.
            request.entries.clear();
        }
    }
    for entry in &request.entries {
        let Some(batch) = batch_of(entry).filter(|it| !it.is_hollow) else { continue };
        let needed = match is_exhausted {
            true => node.store.bytes_to_append(entry.log_id, batch).await?,
            // An upper bound, which the next measurement corrects.
            false => 2 * u64::from(batch.len),
        };
        space.receive(needed).await?;
    }
    Ok(())
}

async fn answer_queries(
    Connection { mut reader, mut writer }: Connection,
    node: &Running,
) -> io::Result<()> {
    loop {
        let query = reader.receive(*IDLE_TIME).await?;
        let respond = async {
            Ok(match query {
                Query::Report(applied) => reports::report(node, applied),
                Query::Committed(life, offset) => node.store.serve_committed(life, offset).await,
                Query::AcceptedLoss(life, offset) => {
                    node.store.serve_accepted_loss(life, offset).await
                }
                Query::AdoptLoss(life, offsets) => node.store.adopt_loss(life, offsets).await,
                Query::Holdings => Response::Holdings(node.store.holdings().await?),
                Query::Batch(index, batch) => node.store.serve_batch(index, &batch).await,
            })
        };
        writer.send(&within(PATIENCE, respond).await?, &[], PATIENCE).await?;
    }
}

pub(crate) async fn read_append(reader: &mut Reader) -> io::Result<AppendEntriesRequest<Types>> {
    let Coded::<AppendEntriesRequest<Types>>(mut request) = reader.receive(*IDLE_TIME).await?;
    for batch in request.entries.iter_mut().filter_map(batch_of_mut).filter(|it| !it.is_hollow) {
        batch.body = Some(reader.batch(batch.len).await?);
    }
    Ok(request)
}
