//! Makes released clients leave a node that cannot serve them.
//!
//! Status 58 moves them only if this node can name the leader, and never after a routing request. A
//! closed connection makes them reconnect: first to this node, and to another if that login fails.

use std::time::{Duration, Instant};

use corelog_cluster::Cluster;

use crate::shared::SharedState;
use crate::sync::lock;
use crate::wire::frame::Request;
use crate::wire::operation::{Operation, Query};
use crate::wire::response::Response;
use crate::wire::status::Status;

/// How long a client gets status 58 from a node that hears no leader. A handover takes less.
const LEADERLESS_GRACE: Duration = Duration::from_secs(1);
/// How long logins fail after a dismissal: clients may return once more during the election. A new
/// client needs a login to learn the other addresses, and repeats it after 5 s.
const LOGIN_PAUSE: Duration = Duration::from_secs(4);

/// Why a connection is closed instead of answered.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Dismissal {
    /// Told so, a client would repeat the request, and take the answer of a follower for its outcome.
    #[error("this node has no majority or no cluster, so the outcome of a request is unknown")]
    OutcomeUnknown,
    #[error("this node does not lead, so the client must reconnect to another")]
    NotLeader,
}

/// When a connection's current run of refusals began.
#[derive(Default)]
pub(crate) struct RefusalStreak(Option<Instant>);

impl RefusalStreak {
    /// Fails if the connection must be closed instead of getting `answer`.
    #[inline]
    pub(crate) fn check(
        &mut self,
        shared: &SharedState,
        request: &Request,
        response: &Response,
    ) -> Result<(), Dismissal> {
        let Some(cluster) = &shared.cluster else { return Ok(()) };
        let since = self.0.take();
        let why = if response.has_status(Status::NOT_DONE) {
            Dismissal::OutcomeUnknown
        } else if response.has_status(Status::NOT_ACCEPTED) && !cluster.serves() {
            let waited = self.0.insert(since.unwrap_or_else(Instant::now)).elapsed();
            if !is_routing(request)
                && (waited < LEADERLESS_GRACE || has_heard_leader_within(cluster, LEADERLESS_GRACE))
            {
                return Ok(());
            }
            Dismissal::NotLeader
        } else {
            return Ok(());
        };
        if request.operation != Operation::Register {
            *lock(&shared.last_dismissal) = Some(Instant::now());
        }
        Err(why)
    }
}

fn is_routing(request: &Request) -> bool {
    let codes = [Query::GetPollRouting as u32, Query::GetConsumerOffsetRouting as u32];
    request.operation == Operation::NonReplicated && codes.contains(&request.code)
}

/// True while a login may be that of a dismissed client.
pub(super) fn was_recently_dismissed(shared: &SharedState) -> bool {
    lock(&shared.last_dismissal).is_some_and(|at| at.elapsed() < LOGIN_PAUSE)
}

pub(super) fn has_heard_leader_within(cluster: &Cluster, time: Duration) -> bool {
    Instant::now().checked_sub(time).is_none_or(|since| cluster.has_heard_leader_since(since))
}
