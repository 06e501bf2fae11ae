//! The request handling that is specific to a cluster node: directing clients to the leader, and
//! replicating writes.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use corelog::PartitionId;
use corelog::consumers::ConsumerKey;
use corelog_cluster::{Cluster, Member};

use super::access::AccessPermit;
use super::forced_reconnect::{self, has_heard_leader_within};
use super::{HandlerResult, ShardServer, login};
use crate::session::Session;
use crate::wire::command::{MalformedBody, Reader, TopicPath};
use crate::wire::frame::Request;
use crate::wire::operation::{Operation, Query};
use crate::wire::response::{self, NodeInfo, Response, encode_send_confirmation, put_u64};
use crate::wire::status::{self, Failure, Status};

const NOT_ACCEPTED: Failure = Failure::InReplyHeader(Status::NOT_ACCEPTED);
/// A metadata request waits for the leader until the leader has been silent for this long.
const LEADER_SILENCE_MAX: Duration = Duration::from_secs(4);
const LEADER_WAIT_MIN: Duration = Duration::from_millis(500);
const LEADER_CHECK_INTERVAL: Duration = Duration::from_millis(25);

/// Returns the refusal of a node that is not the serving leader, or `None` for a request that every
/// member handles.
pub(super) async fn non_leader_refusal(
    server: &ShardServer,
    session: &Session,
    request: &Request,
) -> Option<Response> {
    let is_served_by_any_node =
        [Query::Ping as u32, Query::GetClusterMetadata as u32].contains(&request.query_code);
    match request.operation {
        // This status closes the connection, so the client tries another node.
        Operation::Register
            if should_refuse_login(server, server.shared.cluster.as_ref()?).await =>
        {
            Some(Response::error_in_header(Status::NOT_DONE))
        }
        Operation::Register | Operation::Logout => None,
        Operation::NonReplicated if is_served_by_any_node => None,
        _ => session.login.as_ref().map(|_| NOT_ACCEPTED.into()),
    }
}

/// Whether to refuse a login. A node that has not joined a cluster refuses, because it knows
/// neither the users nor another node. A node without a leader refuses if it has recently
/// disconnected clients to move them to another node, because they would otherwise reconnect to it
/// and stay.
async fn should_refuse_login(server: &ShardServer, cluster: &Cluster) -> bool {
    cluster.status().members.is_empty()
        || (forced_reconnect::has_recently_disconnected_client(&server.shared)
            && !wait_for_leader_message(server, cluster, LEADER_WAIT_MIN).await
            && !cluster.serves())
}

/// Waits for the leader's next message, and returns whether one arrived. Gives up once the leader
/// has been silent for `silence`, or this node starts serving.
async fn wait_for_leader_message(
    server: &ShardServer,
    cluster: &Cluster,
    silence: Duration,
) -> bool {
    let began = Instant::now();
    let mut has_heard = false;
    while !cluster.serves()
        && !has_heard
        && (began.elapsed() < LEADER_WAIT_MIN || has_heard_leader_within(cluster, silence))
        && !server.shared.is_stopping()
    {
        has_heard = cluster.has_heard_leader_since(began);
        // Sleep even after a message has arrived, because `cluster.status()` reports the leader
        // only after a short delay.
        server.shard.sleep(LEADER_CHECK_INTERVAL).await;
    }
    has_heard
}

/// GET_CLUSTER_METADATA. A follower first waits for a message from the leader, because a client
/// that is directed to a dead leader loses seconds.
pub(super) async fn get_metadata(server: &ShardServer, local: SocketAddr) -> Response {
    let Some(cluster) = &server.shared.cluster else {
        let local_address = || (local.ip().to_canonical().to_string(), local.port());
        let (host, port) =
            server.shared.advertised_address.as_deref().map_or_else(local_address, host_and_port);
        return Response::success(response::encode_single_node_cluster(host, port));
    };
    let has_heard = wait_for_leader_message(server, cluster, LEADER_SILENCE_MAX).await;
    let status = cluster.status();
    let leader = match cluster.serves() {
        true => Some(status.id),
        false => status.leader().map(|leader| leader.id).filter(|id| has_heard && *id != status.id),
    };
    let nodes: Vec<_> =
        status.members.iter().map(|member| node_info(member, leader == Some(member.id))).collect();
    Response::success(response::encode_cluster("corelog", &nodes))
}

fn host_and_port(address: &str) -> (String, u16) {
    let (host, port) = address.rsplit_once(':').unwrap_or((address, ""));
    (host.trim_matches(['[', ']']).to_owned(), port.parse().unwrap_or(0))
}

fn node_info(member: &Member, is_leader: bool) -> NodeInfo {
    let (host, port) = host_and_port(&member.addresses.client);
    NodeInfo {
        name: member.id.to_string(),
        host,
        port,
        is_leader,
        is_healthy: is_leader || !member.is_silent,
    }
}

/// GET_POLL_ROUTING and GET_CONSUMER_OFFSET_ROUTING. Only the leader handles them, and it serves
/// every partition.
pub(super) fn handle_routing_query(
    server: &ShardServer,
    session: &Session,
    request: &Request,
) -> HandlerResult {
    let status = server.shared.cluster.as_ref().ok_or(NOT_ACCEPTED)?.status();
    let own = status.members.iter().find(|member| member.id == status.id).ok_or(NOT_ACCEPTED)?;
    let number = session.login.as_ref().ok_or(NOT_ACCEPTED)?.session_number;
    let mut out = request.client_id.to_le_bytes().to_vec();
    // The response has a session field and a commit watermark field. Both get the session number,
    // because this broker's replies carry the session number as their commit number.
    [number, number].into_iter().for_each(|number| put_u64(&mut out, number));
    response::encode_node(&mut out, &node_info(own, true));
    Ok(Response::success(out))
}

/// ATTACH_CONSUMER_SESSION. Lets this connection use the consumer group memberships of another
/// connection on which the same user is logged in.
pub(super) fn attach_consumer_session(
    server: &ShardServer,
    session: &mut Session,
    body: &[u8],
) -> HandlerResult {
    let (chosen, rest) = body.split_first_chunk().ok_or(MalformedBody)?;
    let number = Reader::new(rest).u64()?;
    let user = session.user().ok_or(NOT_ACCEPTED)?.id;
    let client = login::user_scoped_client_id(user, u128::from_le_bytes(*chosen));
    // Refuse if the other session is not logged in on this node. The client then repeats its
    // routing query on its main connection.
    let login =
        session.login.as_mut().filter(|_| server.shared.clients.is_logged_in(client, user, number));
    login.ok_or(NOT_ACCEPTED)?.client_id_for_groups = client;
    Ok(Response::empty())
}

/// Returns the incarnation of `partition`, if it still belongs to the topic at `path`.
pub(super) fn authorized_partition_incarnation(
    server: &ShardServer,
    permit: AccessPermit<'_>,
    path: TopicPath<'_>,
    partition: PartitionId,
) -> Result<u64, Failure> {
    let incarnation = server.catalog.incarnation(partition);
    permit.check_covers_topic(server, partition.stream, partition.topic)?;
    incarnation
        .filter(|_| server.find_partition(path, partition.partition) == Ok(partition))
        .ok_or(NOT_ACCEPTED)
}

pub(super) async fn append_replicated(
    cluster: &Cluster,
    partition: PartitionId,
    incarnation: u64,
    batch: &[u8],
) -> HandlerResult {
    match cluster.append(partition, incarnation, batch).await {
        Ok(base_offset) => Ok(Response::success(encode_send_confirmation(partition, base_offset))),
        Err(error) => Err(Failure::InReplyHeader(status::from_cluster_error(error))),
    }
}

/// A guard around an engine call that may change a consumer offset. Dropping it replicates the
/// offset.
pub(super) struct ConsumerOffsetReplicationGuard<'a>(
    Option<(&'a Cluster, PartitionId, ConsumerKey)>,
);

impl<'a> ConsumerOffsetReplicationGuard<'a> {
    /// Creates the guard. It does nothing on a single node, or if `may_change` is false.
    pub(super) fn new(
        server: &'a ShardServer,
        partition: PartitionId,
        consumer: ConsumerKey,
        may_change: bool,
    ) -> Self {
        ConsumerOffsetReplicationGuard(
            server
                .shared
                .cluster
                .as_ref()
                .filter(|_| may_change)
                .map(|cluster| (cluster, partition, consumer)),
        )
    }

    /// Drops the guard, and skips the replication if `is_unchanged`.
    pub(super) fn replicate_unless(mut self, is_unchanged: bool) {
        self.0.take_if(|_| is_unchanged);
    }

    /// Waits until the offset is durable on a majority.
    pub(super) async fn wait_replicated(mut self) -> Result<(), Status> {
        let Some((cluster, partition, consumer)) = self.0.take() else { return Ok(()) };
        cluster.offset_stored(partition, consumer).await.map_err(status::from_cluster_error)
    }
}

impl Drop for ConsumerOffsetReplicationGuard<'_> {
    fn drop(&mut self) {
        if let Some((cluster, partition, consumer)) = self.0 {
            cluster.offset_moved(partition, consumer);
        }
    }
}
