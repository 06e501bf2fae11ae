//! openraft's network layer: sends this node's Raft requests to one peer.

use std::io;
use std::sync::Arc;
use std::time::Instant;

use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream};
use futures_util::{Stream, StreamExt};
use openraft::RaftNetworkFactory;
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{
    Backoff, NetBackoff, NetSnapshot, NetStreamAppend, NetTransferLeader, NetVote, RPCOption,
};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use tokio::sync::{Semaphore, mpsc};

use super::{commit_pacing, snapshot};
use crate::codec::ViaCodec;
use crate::entry::{Addresses, FeatureLevel, Types, Vote, batch_of, estimated_bytes};
use crate::net::frame::Connection;
use crate::net::{
    IO_TIMEOUT, RECONNECT_AFTER_IDLE, RaftCall, Reply, Request, request, unexpected_message,
};
use crate::shared_state::SharedNodeState;
use crate::store::{Checkpoint, Snapshot, Store};
use crate::tasks::boxed;

/// The maximum bytes that are sent to a follower and not yet acknowledged.
const UNACKED_BYTES_MAX: usize = 16 << 20;
/// The maximum number of requests that are sent to a follower and not yet acknowledged.
const UNACKED_REQUESTS_MAX: usize = 32;

type VoteResult = Result<VoteResponse<Types>, RPCError<Types>>;
type AppendRpcResult = Result<AppendResult<Types>, RPCError<Types>>;

pub(crate) struct PeerClientFactory {
    pub(crate) shared: Arc<SharedNodeState>,
    pub(crate) store: Store,
}

impl RaftNetworkFactory<Types> for PeerClientFactory {
    type Network = PeerClient;

    async fn new_client(&mut self, id: u64, node: &Addresses) -> PeerClient {
        let shared = Arc::clone(&self.shared);
        let store = self.store.clone();
        let address = node.peer.clone();
        PeerClient { shared, store, id, address, idle_connection: None }
    }
}

/// The client for one peer. openraft has separate clients for heartbeats, entries and snapshots, so
/// that they do not wait for each other.
pub(crate) struct PeerClient {
    shared: Arc<SharedNodeState>,
    store: Store,
    id: u64,
    address: String,
    /// An idle connection for appends, and the time since which it has been idle.
    idle_connection: Option<(Connection, Instant)>,
}

impl PeerClient {
    async fn call(&self, call: RaftCall) -> io::Result<(Reply, Connection)> {
        let (cluster, from) = self.store.cluster_and_node_id();
        let call = Request::Raft { cluster: cluster.unwrap_or_default(), target: self.id, call };
        boxed(request(&self.shared.options.credentials, from, &self.address(), &call, IO_TIMEOUT))
            .await
    }

    /// Returns the peer's current address, which may differ from the recorded one.
    fn address(&self) -> String {
        self.store.peers.address(self.id).unwrap_or_else(|| self.address.clone())
    }

    fn report_unreachable(&self, error: &io::Error) -> RPCError<Types> {
        self.shared.events.log_peer_unreachable(self.id, &self.address(), error);
        Unreachable::new(error).into()
    }

    async fn request_vote(&self, call: RaftCall) -> VoteResult {
        match self.call(call).await {
            Ok((Reply::Vote(response), _)) => Ok(response),
            other => Err(self.report_unreachable(&other.err().unwrap_or_else(unexpected_message))),
        }
    }

    /// Sends `requests` without waiting for the responses, which go to `responses` in order.
    /// Returns true if the stream has been idle for so long that it must continue on a new
    /// connection, before the follower closes this one. The error is the last response: a rejection
    /// or a failure.
    async fn pipeline_appends_and_check_idle(
        &mut self,
        mut requests: impl Stream<Item = AppendEntriesRequest<Types>> + Unpin,
        responses: &mpsc::Sender<AppendRpcResult>,
    ) -> Result<bool, AppendRpcResult> {
        let idle =
            self.idle_connection.take().filter(|(_, at)| at.elapsed() < *RECONNECT_AFTER_IDLE);
        let failed = |error: io::Error| Err(self.report_unreachable(&error));
        // Use a short timeout for heartbeats on a reused connection. It may be dead, and openraft
        // sends no heartbeat until the previous one has ended.
        let heartbeat_timeout =
            idle.as_ref().map(|_| self.shared.election_timeout().leader_lease_duration() / 2);
        let mut connection = match idle {
            Some((connection, _)) => connection,
            None => self.call(RaftCall::Appends).await.map_err(failed)?.1,
        };
        let Connection { reader, writer } = &mut connection;
        let window = Semaphore::new(UNACKED_BYTES_MAX);
        let (sent, mut awaited) = mpsc::channel(UNACKED_REQUESTS_MAX);
        let send = async {
            let sent = sent;
            while let Ok(slot) = sent.reserve().await {
                let request =
                    match tokio::time::timeout(*RECONNECT_AFTER_IDLE, requests.next()).await {
                        Ok(Some(request)) => ViaCodec(request),
                        Ok(None) => break,
                        Err(_) => return Ok(true),
                    };
                // openraft purges no entry that a stream has yet to send, so end the stream of a
                // follower that lags too far.
                let entries = &request.0.entries;
                let overdue = self.store.state().purge_overdue_below_index;
                if entries.first().is_some_and(|first| first.log_id.index < overdue) {
                    let why = "it lags too far for the log, and gets a snapshot";
                    return Err(failed(io::Error::other(why)));
                }
                let bytes: usize = entries.iter().map(|entry| estimated_bytes(entry, true)).sum();
                let permit = window.acquire_many(bytes.min(UNACKED_BYTES_MAX) as u32).await;
                let bodies = entries.iter().filter_map(|entry| batch_of(entry)?.body.as_deref());
                let bodies: Vec<&[u8]> = bodies.collect();
                writer.send(&request, &bodies, IO_TIMEOUT).await.map_err(failed)?;
                slot.send((permit, heartbeat_timeout.filter(|_| entries.is_empty())));
            }
            Ok(false)
        };
        let receive = async {
            while let Some((_permit, short_timeout)) = awaited.recv().await {
                match reader.receive(short_timeout.unwrap_or(IO_TIMEOUT)).await {
                    Ok(ViaCodec(matched @ Ok(_))) => drop(responses.send(Ok(matched)).await),
                    Ok(ViaCodec(rejected)) => return Err(Ok(rejected)),
                    Err(error) if short_timeout.is_some() => {
                        return Err(Err(Unreachable::new(&error).into()));
                    }
                    Err(error) => return Err(failed(error)),
                }
            }
            Ok(())
        };
        let (is_idle, ()) = tokio::try_join!(send, receive)?;
        self.idle_connection = (!is_idle).then(|| (connection, Instant::now()));
        Ok(is_idle)
    }
}

impl NetStreamAppend<Types> for PeerClient {
    fn stream_append<'s, S>(
        &'s mut self,
        requests: S,
        _: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, AppendRpcResult>, RPCError<Types>>>
    where
        S: Stream<Item = AppendEntriesRequest<Types>> + Send + Unpin + 'static,
    {
        let (responses, mut received) = mpsc::channel(UNACKED_REQUESTS_MAX);
        let drive = stream::once(async move {
            let mut requests = commit_pacing::pace_commit_announcements(requests).boxed();
            let mut ended = Ok(true);
            while matches!(ended, Ok(true)) {
                ended = self.pipeline_appends_and_check_idle(&mut requests, &responses).await;
            }
            if let Err(last) = ended {
                let _ = responses.send(last).await;
            }
        });
        let received = stream::poll_fn(move |context| received.poll_recv(context));
        let both = stream::select(received, drive.filter_map(|()| async { None })).boxed();
        Box::pin(async { Ok(both) })
    }
}

impl NetVote<Types> for PeerClient {
    async fn vote(&mut self, request: VoteRequest<Types>, _: RPCOption) -> VoteResult {
        self.request_vote(RaftCall::Vote(request)).await
    }

    async fn pre_vote(&mut self, request: VoteRequest<Types>, _: RPCOption) -> VoteResult {
        self.request_vote(RaftCall::PreVote(request)).await
    }
}

impl NetTransferLeader<Types> for PeerClient {
    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<Types>,
        _: RPCOption,
    ) -> Result<TransferLeaderResponse<Types>, RPCError<Types>> {
        match self.call(RaftCall::Transfer(request)).await {
            Ok((Reply::Transfer(response), _)) => Ok(response),
            other => Err(self.report_unreachable(&other.err().unwrap_or_else(unexpected_message))),
        }
    }
}

impl NetSnapshot<Types> for PeerClient {
    type SnapshotData = Arc<Checkpoint>;

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        let send = async {
            let level = self.store.state().level;
            let call = match level {
                FeatureLevel::One => RaftCall::Snapshot,
                FeatureLevel::Two => RaftCall::SnapshotWithStarts,
                FeatureLevel::Three => RaftCall::SnapshotWithLevel,
            };
            let (_, connection) = self.call(call).await?;
            snapshot::send(connection, &self.store, vote, &snapshot.snapshot, level).await
        };
        tokio::select! {
            sent = send => sent.map_err(|error| self.report_unreachable(&error).into()),
            closed = cancel => Err(StreamingError::Closed(closed)),
        }
    }
}

impl NetBackoff<Types> for PeerClient {
    fn backoff(&self) -> Option<Backoff> {
        None
    }
}
