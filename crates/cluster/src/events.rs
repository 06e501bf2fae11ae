//! Events for the operator. `docs/cluster.md` lists them; their names and fields stay.

use std::fmt::Display;
use std::net::SocketAddr;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use tracing::{error, info, warn};

use crate::Role;
use crate::sync::lock;

const TARGET: &str = "corelog::cluster";
/// A warning about one subject is repeated this often at most.
const REPEAT_AFTER: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(crate) struct Events {
    /// The subjects of recent warnings: a node's id, or 0 for strangers.
    recent: Mutex<Vec<(u64, Instant)>>,
}

impl Events {
    fn is_due(&self, subject: u64) -> bool {
        let mut recent = lock(&self.recent);
        recent.retain(|(_, at)| at.elapsed() < REPEAT_AFTER);
        let is_due = recent.iter().all(|(other, _)| *other != subject);
        recent.extend(is_due.then(|| (subject, Instant::now())));
        is_due
    }

    pub(crate) fn role_changed(&self, node: u64, role: Role, term: u64) {
        info!(name: "role_changed", target: TARGET, { node, %role, term }, "this node's role has changed");
    }

    pub(crate) fn members_changed(&self, voters: usize, learners: usize) {
        info!(name: "members_changed", target: TARGET, { voters, learners }, "the cluster's members have changed");
    }

    pub(crate) fn snapshot_started(&self, partitions: usize) {
        info!(name: "snapshot_started", target: TARGET, { partitions }, "catching up from a snapshot");
    }

    pub(crate) fn snapshot_received(&self, bytes: u64) {
        info!(name: "snapshot_received", target: TARGET, { bytes }, "the snapshot is complete");
    }

    pub(crate) fn peer_unreachable(&self, node: u64, address: &str, error: &dyn Display) {
        if self.is_due(node) {
            warn!(name: "peer_unreachable", target: TARGET, { node, address, %error }, "a request to another node failed");
        }
    }

    pub(crate) fn peer_refused(&self, peer: SocketAddr, error: &dyn Display) {
        if self.is_due(0) {
            warn!(name: "peer_refused", target: TARGET, { %peer, %error }, "a connection to the cluster port was refused");
        }
    }

    pub(crate) fn node_paused(&self, error: &str, pause: Duration) {
        let pause_ms = pause.as_millis() as u64;
        error!(name: "node_paused", target: TARGET, { error, pause_ms }, "this node has left replication, and recovers after a pause");
    }
}
