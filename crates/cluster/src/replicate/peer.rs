//! openraft's network: the requests of this node to one other.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream};
use futures_util::{Stream, StreamExt};
use openraft::RaftNetworkFactory;
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{
    Backoff, NetBackoff, NetSnapshot, NetStreamAppend, NetTransferLeader, NetVote, RPCOption,
};
use openraft::raft::{
    AppendEntriesRequest, SnapshotResponse, StreamAppendError, StreamAppendResult,
    TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse,
};
use tokio::sync::{Semaphore, mpsc};
use tokio::task::JoinHandle;

use super::{commits, snapshot};
use crate::codec::Coded;
use crate::entry::{Addresses, Level, Types, Vote, batch_of, weight};
use crate::net::frame::Connection;
use crate::net::{Call, PATIENCE, REDIAL_AFTER, Reply, Request, request, unexpected};
use crate::shared::Shared;
use crate::store::{Checkpoint, Snapshot, Store};

/// Bytes that are sent to a follower and not yet acknowledged.
const WINDOW_BYTES: usize = 16 << 20;
/// Likewise, requests.
const WINDOW_REQUESTS: usize = 32;

type Appended = Result<StreamAppendResult<Types>, RPCError<Types>>;

#[derive(PartialEq, Eq)]
enum Ended {
    Complete,
    /// The requests continue on a new connection, before the follower closes this one.
    Quiet,
}

pub(crate) struct Network {
    pub(crate) shared: Arc<Shared>,
    pub(crate) store: Store,
}

impl RaftNetworkFactory<Types> for Network {
    type Network = Peer;

    async fn new_client(&mut self, id: u64, node: &Addresses) -> Peer {
        let (shared, store, address) =
            (Arc::clone(&self.shared), self.store.clone(), node.peer.clone());
        Peer { target: Target { shared, store, id, address }, idle: None, dialling: None }
    }
}

#[derive(Clone)]
struct Target {
    shared: Arc<Shared>,
    store: Store,
    id: u64,
    address: String,
}

/// openraft has one for heartbeats, one for entries and one for snapshots, so neither waits for another.
pub(crate) struct Peer {
    target: Target,
    /// A connection for appends that has nothing in flight.
    idle: Option<(Connection, Instant)>,
    /// It outlives a heartbeat, whose deadline may be shorter than a handshake.
    dialling: Option<JoinHandle<io::Result<(Reply, Connection)>>>,
}

impl Target {
    async fn call(self, call: Call) -> io::Result<(Reply, Connection)> {
        let (from, cluster) = {
            let state = self.store.state();
            (state.own.id, state.own.cluster.unwrap_or_default())
        };
        let call = Request::Raft { cluster, target: self.id, call };
        request(&self.shared.options.credentials, from, &self.address(), &call, PATIENCE).await
    }

    /// openraft keeps its clients when a member's address changes.
    fn address(&self) -> String {
        self.store.peers.address(self.id).unwrap_or_else(|| self.address.clone())
    }

    fn failed(&self, error: &io::Error) -> RPCError<Types> {
        self.shared.events.peer_unreachable(self.id, &self.address(), error);
        Unreachable::new(error).into()
    }

    async fn vote(&self, call: Call) -> Result<VoteResponse<Types>, RPCError<Types>> {
        match self.clone().call(call).await {
            Ok((Reply::Vote(response), _)) => Ok(response),
            other => Err(self.failed(&other.err().unwrap_or_else(unexpected))),
        }
    }
}

impl Peer {
    async fn connection(&mut self) -> io::Result<Connection> {
        if let Some((connection, _)) =
            self.idle.take().filter(|(_, at)| at.elapsed() < *REDIAL_AFTER)
        {
            return Ok(connection);
        }
        let dial = || tokio::spawn(self.target.clone().call(Call::Appends));
        let dialled = self.dialling.get_or_insert_with(dial).await;
        self.dialling = None;
        Ok(dialled??.1)
    }

    /// Sends `requests` without waiting for the responses, which go to `responses` in order.
    async fn pipeline(
        &mut self,
        mut requests: impl Stream<Item = AppendEntriesRequest<Types>> + Unpin,
        responses: &mpsc::Sender<Appended>,
    ) -> io::Result<Ended> {
        let mut connection = self.connection().await?;
        let (Connection { reader, writer }, window) =
            (&mut connection, Semaphore::new(WINDOW_BYTES));
        let (sent, mut awaited) = mpsc::channel(WINDOW_REQUESTS);
        let send = async {
            let sent = sent;
            while let Ok(turn) = sent.reserve().await {
                let request = match tokio::time::timeout(*REDIAL_AFTER, requests.next()).await {
                    Ok(Some(request)) => Coded(request),
                    Ok(None) => break,
                    Err(_) => return Ok(Ended::Quiet),
                };
                // openraft purges no entry that a stream has yet to send.
                let overdue = self.target.store.state().overdue_below;
                if request.0.entries.first().is_some_and(|first| first.log_id.index < overdue) {
                    return Err(io::Error::other(
                        "it lags too far for the log, and gets a snapshot",
                    ));
                }
                let bytes: usize = request.0.entries.iter().map(|entry| weight(entry, true)).sum();
                let room = window.acquire_many(bytes.min(WINDOW_BYTES) as u32).await;
                let bodies: Vec<&[u8]> = request
                    .0
                    .entries
                    .iter()
                    .filter_map(|entry| batch_of(entry)?.body.as_deref())
                    .collect();
                let sent_at = Instant::now();
                writer.send(&request, &bodies, PATIENCE).await?;
                turn.send((room, request.0.vote.leader_id, sent_at));
            }
            Ok(Ended::Complete)
        };
        let receive = async {
            while let Some((_room, leader, sent_at)) = awaited.recv().await {
                let Coded::<StreamAppendResult<Types>>(response) = reader.receive(PATIENCE).await?;
                if !matches!(response, Err(StreamAppendError::HigherVote(_))) {
                    self.target.store.peers.acknowledge(self.target.id, leader, sent_at);
                }
                let is_rejected = response.is_err();
                let _ = responses.send(Ok(response)).await;
                if is_rejected {
                    // The follower closes the connection, and openraft drops this.
                    std::future::pending::<()>().await;
                }
            }
            Ok(())
        };
        let (ended, ()) = tokio::try_join!(send, receive)?;
        self.idle = (ended == Ended::Complete).then(|| (connection, Instant::now()));
        Ok(ended)
    }
}

impl NetStreamAppend<Types> for Peer {
    fn stream_append<'s, S>(
        &'s mut self,
        requests: S,
        _: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, Appended>, RPCError<Types>>>
    where
        S: Stream<Item = AppendEntriesRequest<Types>> + Send + Unpin + 'static,
    {
        let (responses, mut received) = mpsc::channel(WINDOW_REQUESTS);
        let drive = stream::once(async move {
            let mut requests = commits::paced(requests).boxed();
            let mut ended = Ok(Ended::Quiet);
            while matches!(ended, Ok(Ended::Quiet)) {
                ended = self.pipeline(&mut requests, &responses).await;
            }
            if let Err(error) = ended {
                let _ = responses.send(Err(self.target.failed(&error))).await;
            }
        });
        let received = stream::poll_fn(move |context| received.poll_recv(context));
        let both = stream::select(received, drive.filter_map(|()| async { None }));
        // Nothing follows an error or a rejection.
        let output = stream::unfold(Some(both.boxed()), |both| async {
            let mut both = both?;
            let next: Appended = both.next().await?;
            let rest = matches!(next, Ok(Ok(_))).then_some(both);
            Some((next, rest))
        });
        Box::pin(async { Ok(output.boxed()) })
    }
}

impl NetVote<Types> for Peer {
    async fn vote(
        &mut self,
        request: VoteRequest<Types>,
        _: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        self.target.vote(Call::Vote(request)).await
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<Types>,
        _: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        self.target.vote(Call::PreVote(request)).await
    }
}

impl NetTransferLeader<Types> for Peer {
    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<Types>,
        _: RPCOption,
    ) -> Result<TransferLeaderResponse<Types>, RPCError<Types>> {
        match self.target.clone().call(Call::Transfer(request)).await {
            Ok((Reply::Transfer(response), _)) => Ok(response),
            other => Err(self.target.failed(&other.err().unwrap_or_else(unexpected))),
        }
    }
}

impl NetSnapshot<Types> for Peer {
    type SnapshotData = Arc<Checkpoint>;

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        let send = async {
            let level = self.target.store.state().level;
            let call = if level == Level::One { Call::Snapshot } else { Call::SnapshotWithStarts };
            let (_, connection) = self.target.clone().call(call).await?;
            snapshot::send(connection, &self.target.store, vote, &snapshot.snapshot, level).await
        };
        tokio::select! {
            sent = send => sent.map_err(|error| self.target.failed(&error).into()),
            closed = cancel => Err(StreamingError::Closed(closed)),
        }
    }
}

impl NetBackoff<Types> for Peer {
    fn backoff(&self) -> Option<Backoff> {
        Some(Backoff::new(std::iter::repeat(Duration::from_millis(200))))
    }
}
