//! Lets a running node catch up before its backup begins.

use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use corelog::Client;
use corelog::internal::Expected;
use openraft::async_runtime::WatchReceiver;

use crate::shared_state::RunningNode;
use crate::store::WAITING_FOR_PEER_MESSAGE;
use crate::store::backup::{NodeCatchUpState, backup_requirements};
use crate::{Cluster, Role};

/// How long a backup waits for a running node to find a leader and apply the committed entries.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(10);
const CATCH_UP_CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// Returns what a backup that begins after this call must contain, according to the cluster state
/// in the data directory `data`.
///
/// `client` is a client of the engine that has `data` open. `cluster` is the directory's cluster
/// node, if one is running. Blocks on file I/O, and for up to 10 s while that node catches up.
pub fn expected_in_backup(data: &Path, client: &Client, cluster: Option<&Cluster>) -> Expected {
    let process = cluster.map(|cluster| NodeCatchUpState {
        is_lagging: !wait_and_check_caught_up(cluster),
        needs_peer_to_verify_partitions: cluster
            .status()
            .problem
            .as_ref()
            .is_some_and(|it| it.contains(WAITING_FOR_PEER_MESSAGE)),
        is_receiving_snapshot: cluster
            .0
            .running_node()
            .map(|node| node.store.is_receiving_snapshot()),
    });
    backup_requirements(data, client, &process.unwrap_or_default())
}

fn wait_and_check_caught_up(cluster: &Cluster) -> bool {
    let began = Instant::now();
    let mut goal = None;
    while began.elapsed() < CATCH_UP_TIMEOUT {
        if let Some(node) = cluster.0.running_node() {
            goal = goal.or_else(|| commit_index(&node));
            if node.store.cluster_and_node_id().0.is_none() {
                return false;
            } else if goal.is_some_and(|goal| cluster.status().applied >= goal) {
                return true;
            }
        }
        thread::sleep(CATCH_UP_CHECK_INTERVAL);
    }
    false
}

/// Returns the cluster's commit index. It is known only while a leader is reachable, and after that
/// leader has committed an entry of its own term.
fn commit_index(node: &RunningNode) -> Option<u64> {
    let status = node.shared.status();
    let metrics = node.raft.metrics();
    let has_leader = match status.role {
        Role::None => false,
        Role::Leader => node.shared.is_serving_as_leader(),
        Role::Follower | Role::Learner => status.leader().is_some(),
    };
    let metrics = metrics.borrow_watched();
    let committed = metrics.cluster_committed.max(metrics.local_committed)?;
    (has_leader && committed.leader_id == metrics.vote.leader_id).then_some(committed.index)
}
