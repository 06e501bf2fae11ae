//! Determines what a backup of a node must hold. It only reads, so the node may be running.

use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use corelog::Client;
use corelog::backup::Expected;

use super::checkpoint::{Checkpoint, NAMES};
use super::forks::may_be_stale;
use super::identity::Identity;
use super::witnesses::WAITING;
use crate::{Cluster, DIRECTORY, Role};

/// How long a backup waits for a running node to find a leader and apply the committed entries.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(10);
const CHECK_EVERY: Duration = Duration::from_millis(20);

/// What the cluster's state in `data` requires of a backup that begins after this call. `client` belongs
/// to the engine of `data`, and `cluster` to its node if that is running. Blocks.
pub fn expected_in_backup(data: &Path, client: &Client, cluster: Option<&Cluster>) -> Expected {
    let dir = data.join(DIRECTORY);
    let is_outside = Identity::load(&dir).is_some_and(|it| it.cluster.is_none());
    let is_current = !is_outside && cluster.is_none_or(catches_up);
    // Entries can complete an interrupted snapshot, which the files show only after the next checkpoint.
    let is_receiving = cluster.and_then(|it| it.0.running()).map(|node| node.store.is_receiving());
    let identity = Identity::load(&dir);
    let copies = NAMES.iter().filter_map(|name| Checkpoint::read(&dir.join(name)).ok()?);
    let checkpoint = copies.max_by_key(Checkpoint::index);
    let index = checkpoint.as_ref().and_then(Checkpoint::index);
    let problem = match identity {
        // A single broker's data is complete while it waits for `init`.
        Some(it) if it.cluster.is_none() => {
            client.catalog().streams().is_empty().then_some("is empty and in no cluster")
        }
        Some(it) if it.is_suspect || it.checkpointed > index => Some("may have lost entries"),
        Some(it) if checkpoint.is_none() || is_receiving.unwrap_or(it.staging_until > index) => {
            Some("has not received its whole snapshot")
        }
        _ if is_unproven(data, client, cluster) => {
            Some("may hold messages of an abandoned history")
        }
        _ => (!is_current).then_some("has not caught up with a leader"),
    };
    let mut expected = Expected::default();
    expected.warning = problem
        .map(|it| format!("this node {it}, so back up another node, or this one once it is ready"));
    if let Some(Checkpoint { lives, starts, .. }) = checkpoint {
        expected
            .committed
            .extend(lives.iter().map(|(life, end, _)| (life.incarnation(), 0..end.offset)));
        for (life, start) in starts.into_iter().flatten() {
            expected.committed.entry(life.incarnation()).or_default().start = start;
        }
    }
    expected
}

/// A node replicates only after it has proven the history of its partitions.
fn is_unproven(data: &Path, client: &Client, cluster: Option<&Cluster>) -> bool {
    let waits = |it: &Cluster| it.status().problem.as_ref().is_some_and(|it| it.contains(WAITING));
    cluster.is_none_or(|it| it.0.running().is_none())
        && (cluster.is_some_and(waits) || may_be_stale(data, &client.catalog()))
}

fn catches_up(cluster: &Cluster) -> bool {
    let (began, mut committed) = (Instant::now(), None);
    loop {
        let status = cluster.status();
        // Only a member that hears from a leader, or leads a majority, knows its lag.
        let is_known = match status.role {
            Role::None => false,
            Role::Leader => cluster.serves(),
            Role::Follower | Role::Learner => status.leader().is_some(),
        };
        committed = committed.or(is_known.then_some(status.applied + status.lag));
        let is_current = committed.is_some_and(|it| status.applied >= it);
        if is_current || began.elapsed() >= CATCH_UP_TIMEOUT {
            return is_current;
        }
        thread::sleep(CHECK_EVERY);
    }
}
