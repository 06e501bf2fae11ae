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
use crate::{Cluster, DIRECTORY};

/// How long a backup waits for a running node to apply the entries that it knows to be committed.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(10);
const CHECK_EVERY: Duration = Duration::from_millis(20);

/// What the cluster's state in `data` requires of a backup that begins after this call. `client` belongs
/// to the engine of `data`, and `cluster` to its node if that is running. Blocks.
pub fn expected_in_backup(data: &Path, client: &Client, cluster: Option<&Cluster>) -> Expected {
    let is_current = cluster.is_none_or(catches_up);
    let dir = data.join(DIRECTORY);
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
        Some(it) if checkpoint.is_none() || it.staging_until > index => {
            Some("has not received its whole snapshot")
        }
        _ if is_unproven(data, client, cluster) => {
            Some("may hold messages of an abandoned history")
        }
        _ => (!is_current).then_some("is catching up"),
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
    let (began, first) = (Instant::now(), cluster.status());
    while cluster.status().applied < first.applied + first.lag {
        if began.elapsed() >= CATCH_UP_TIMEOUT {
            return false;
        }
        thread::sleep(CHECK_EVERY);
    }
    true
}
