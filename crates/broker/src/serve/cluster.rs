//! What a node of a cluster does differently: it leads clients to the leader, and replicates writes.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use corelog::PartitionId;
use corelog::consumers::ConsumerKey;
use corelog_cluster::{Cluster, Member};

use super::access::Permit;
use super::dismissal::{self, has_heard_within};
use super::{Answered, Here, login};
use crate::session::Session;
use crate::wire::answer::{self, Answer, Node, confirmation, put_u64};
use crate::wire::command::{Reader, TopicPath, Undecodable};
use crate::wire::frame::Request;
use crate::wire::operation::{Operation, Question};
use crate::wire::status::{self, Failure, Status};

const NOT_ACCEPTED: Failure = Failure::Refused(Status::NOT_ACCEPTED);
/// A request for the metadata waits until the leader has been silent for this long.
const ELECTION_TIME: Duration = Duration::from_secs(4);
const WAIT_MIN: Duration = Duration::from_millis(500);
const LOOK_EVERY: Duration = Duration::from_millis(25);

/// The answer of a node that does not serve, or `None` for a request that every member answers.
pub(super) async fn refusal(here: &Here, session: &Session, request: &Request) -> Option<Answer> {
    let is_open =
        [Question::Ping as u32, Question::GetClusterMetadata as u32].contains(&request.code);
    match request.operation {
        // The connection is closed, and the client moves on.
        Operation::Register if refuses_login(here, here.shared.cluster.as_ref()?).await => {
            Some(Answer::refused(Status::NOT_DONE))
        }
        Operation::Register | Operation::Logout => None,
        Operation::NonReplicated if is_open => None,
        _ => session.login.as_ref().map(|_| NOT_ACCEPTED.into()),
    }
}

/// A node without members knows neither the users nor another node. One without a leader would hold
/// the clients that it has just dismissed.
async fn refuses_login(here: &Here, cluster: &Cluster) -> bool {
    cluster.status().members.is_empty()
        || (dismissal::is_recent(&here.shared)
            && !hears_leader(here, cluster, WAIT_MIN).await
            && !cluster.serves())
}

/// Waits for the leader's next message, until it has been silent for `silence` or this node serves.
async fn hears_leader(here: &Here, cluster: &Cluster, silence: Duration) -> bool {
    let (began, mut has_heard) = (Instant::now(), false);
    while !cluster.serves()
        && !has_heard
        && (began.elapsed() < WAIT_MIN || has_heard_within(cluster, silence))
        && !here.shared.is_stopping()
    {
        has_heard = cluster.has_heard_leader_since(began);
        // After that, the status needs a moment to name the leader.
        here.shard.sleep(LOOK_EVERY).await;
    }
    has_heard
}

/// GET_CLUSTER_METADATA. A follower first waits for a sign of life from the leader, because a client that
/// is sent to a dead one loses seconds.
pub(super) async fn metadata(here: &Here, local: SocketAddr) -> Answer {
    let Some(cluster) = &here.shared.cluster else {
        let reached = || (local.ip().to_canonical().to_string(), local.port());
        let (host, port) = here.shared.advertised.as_deref().map_or_else(reached, host_and_port);
        return Answer::plain(answer::cluster(host, port));
    };
    let has_heard = hears_leader(here, cluster, ELECTION_TIME).await;
    let status = cluster.status();
    let leader = match cluster.serves() {
        true => Some(status.id),
        false => status.leader().map(|leader| leader.id).filter(|id| has_heard && *id != status.id),
    };
    let nodes: Vec<_> =
        status.members.iter().map(|member| node(member, leader == Some(member.id))).collect();
    Answer::plain(answer::nodes("corelog", &nodes))
}

fn host_and_port(address: &str) -> (String, u16) {
    let (host, port) = address.rsplit_once(':').unwrap_or((address, ""));
    (host.trim_matches(['[', ']']).to_owned(), port.parse().unwrap_or(0))
}

fn node(member: &Member, is_leader: bool) -> Node {
    let (host, port) = host_and_port(&member.addresses.client);
    Node {
        name: member.id.to_string(),
        host,
        port,
        is_leader,
        is_healthy: is_leader || !member.is_silent,
    }
}

/// GET_POLL_ROUTING and GET_CONSUMER_OFFSET_ROUTING. Only the leader answers, and it has every partition.
pub(super) fn route(here: &Here, session: &Session, request: &Request) -> Answered {
    let status = here.shared.cluster.as_ref().ok_or(NOT_ACCEPTED)?.status();
    let own = status.members.iter().find(|member| member.id == status.id).ok_or(NOT_ACCEPTED)?;
    let number = session.login.as_ref().ok_or(NOT_ACCEPTED)?.session;
    let mut out = request.client.to_le_bytes().to_vec();
    // Replies carry the session number as their commit, so it is also the watermark.
    [number, number].into_iter().for_each(|number| put_u64(&mut out, number));
    answer::node(&mut out, &node(own, true));
    Ok(Answer::plain(out))
}

/// ATTACH_CONSUMER_SESSION: this connection acts with the group memberships of another login of its user.
pub(super) fn attach(here: &Here, session: &mut Session, body: &[u8]) -> Answered {
    let (chosen, rest) = body.split_first_chunk().ok_or(Undecodable)?;
    let (number, user) = (Reader::new(rest).u64()?, session.user().ok_or(NOT_ACCEPTED)?.id);
    let client = login::client_id(user, u128::from_le_bytes(*chosen));
    // The client then asks for the route again, on its main connection.
    let login =
        session.login.as_mut().filter(|_| here.shared.clients.is_logged_in(client, user, number));
    login.ok_or(NOT_ACCEPTED)?.member = client;
    Ok(Answer::empty())
}

/// The incarnation of `partition`, if that is still of the topic at `path`.
pub(super) fn incarnation(
    here: &Here,
    permit: Permit<'_>,
    path: TopicPath<'_>,
    partition: PartitionId,
) -> Result<u64, Failure> {
    let incarnation = here.catalog.incarnation(partition);
    permit.confirm(here, partition.stream, partition.topic)?;
    incarnation
        .filter(|_| here.partition(path, partition.partition) == Ok(partition))
        .ok_or(NOT_ACCEPTED)
}

pub(super) async fn send(
    cluster: &Cluster,
    partition: PartitionId,
    incarnation: u64,
    batch: &[u8],
) -> Answered {
    match cluster.append(partition, incarnation, batch).await {
        Ok(base_offset) => Ok(Answer::plain(confirmation(partition, base_offset))),
        Err(error) => Err(Failure::Refused(status::of_write(error))),
    }
}

/// An offset that a call may change in the engine. When this is dropped, it is replicated.
pub(super) struct Moving<'a>(Option<(&'a Cluster, PartitionId, ConsumerKey)>);

impl<'a> Moving<'a> {
    /// It does nothing on a single node, or unless `may_move`.
    pub(super) fn new(
        here: &'a Here,
        partition: PartitionId,
        who: ConsumerKey,
        may_move: bool,
    ) -> Self {
        Moving(
            here.shared
                .cluster
                .as_ref()
                .filter(|_| may_move)
                .map(|cluster| (cluster, partition, who)),
        )
    }

    /// Nothing has changed if `is_unchanged`.
    pub(super) fn unless(mut self, is_unchanged: bool) {
        self.0.take_if(|_| is_unchanged);
    }

    /// Waits until the offset is durable on a majority.
    pub(super) async fn replicated(mut self) -> Result<(), Status> {
        let Some((cluster, partition, who)) = self.0.take() else { return Ok(()) };
        cluster.offset_stored(partition, who).await.map_err(status::of_write)
    }
}

impl Drop for Moving<'_> {
    fn drop(&mut self) {
        if let Some((cluster, partition, who)) = self.0 {
            cluster.offset_moved(partition, who);
        }
    }
}
