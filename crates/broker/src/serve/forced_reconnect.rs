//! Closes connections to make clients of the released Iggy SDKs leave a node that cannot serve
//! them.
//!
//! Status 58 (`NOT_ACCEPTED`) is not enough: it redirects a client only if this node knows the
//! leader, and never in response to a routing query. A closed connection makes the client
//! reconnect: first to this node, and to another node if that login fails.

use std::time::{Duration, Instant};

use corelog_cluster::Cluster;

use crate::shared_state::SharedState;
use crate::sync::lock;
use crate::wire::frame::Request;
use crate::wire::operation::{Operation, Query};
use crate::wire::response::Response;
use crate::wire::status::Status;

/// How long a node without contact to a leader responds with `NOT_ACCEPTED` before it closes the
/// connection. A leader handover takes less time.
const LEADERLESS_DISCONNECT_DELAY: Duration = Duration::from_secs(1);
/// How long a node without a leader refuses logins after it has disconnected a client, which may
/// reconnect during the election.
///
/// A new client retries its login after 5 s, and learns the other nodes' addresses only once it is
/// logged in. This period is shorter, so that the retry can succeed.
const LOGIN_REFUSAL_PERIOD_AFTER_DISCONNECT: Duration = Duration::from_secs(4);

/// Why a connection is closed instead of getting a response.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DisconnectReason {
    /// The request may or may not have been applied. If this were reported as a status, the client
    /// would retry, and mistake a follower's refusal for the request's outcome.
    #[error("this node has no majority or no cluster, so the outcome of a request is unknown")]
    RequestOutcomeUnknown,
    #[error("this node does not lead, so the client must reconnect to another")]
    NotLeader,
}

/// The time at which a connection's current streak of refusals began.
#[derive(Default)]
pub(crate) struct NotLeaderRefusalTimer(Option<Instant>);

impl NotLeaderRefusalTimer {
    /// Fails if the connection must be closed instead of getting `response`.
    #[inline]
    pub(crate) fn check_connection_may_stay_open(
        &mut self,
        shared: &SharedState,
        request: &Request,
        response: &Response,
    ) -> Result<(), DisconnectReason> {
        let Some(cluster) = &shared.cluster else { return Ok(()) };
        let since = self.0.take();
        let why = if response.has_status(Status::NOT_DONE) {
            DisconnectReason::RequestOutcomeUnknown
        } else if response.has_status(Status::NOT_ACCEPTED) && !cluster.serves() {
            let waited = self.0.insert(since.unwrap_or_else(Instant::now)).elapsed();
            if !is_routing_query(request)
                && (waited < LEADERLESS_DISCONNECT_DELAY
                    || has_heard_leader_within(cluster, LEADERLESS_DISCONNECT_DELAY))
            {
                return Ok(());
            }
            DisconnectReason::NotLeader
        } else {
            return Ok(());
        };
        if request.operation != Operation::Register {
            *lock(&shared.last_failover_disconnect_at) = Some(Instant::now());
        }
        Err(why)
    }
}

fn is_routing_query(request: &Request) -> bool {
    let codes = [Query::GetPollRouting as u32, Query::GetConsumerOffsetRouting as u32];
    request.operation == Operation::NonReplicated && codes.contains(&request.query_code)
}

/// Whether this node disconnected a client so recently that a login may come from that client
/// reconnecting.
pub(super) fn has_recently_disconnected_client(shared: &SharedState) -> bool {
    lock(&shared.last_failover_disconnect_at)
        .is_some_and(|at| at.elapsed() < LOGIN_REFUSAL_PERIOD_AFTER_DISCONNECT)
}

pub(super) fn has_heard_leader_within(cluster: &Cluster, time: Duration) -> bool {
    Instant::now().checked_sub(time).is_none_or(|since| cluster.has_heard_leader_since(since))
}
