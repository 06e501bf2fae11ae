//! Log events for the operator. `docs/cluster.md` lists them; their names and fields must not
//! change.

use std::fmt::Display;
use std::net::SocketAddr;
use std::ops::Range;
use std::path::Path;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use corelog::PartitionId;
use tracing::{error, info, warn};

use crate::sync::lock;
use crate::{Addresses, Role};

const TARGET: &str = "corelog::cluster";
/// The minimum interval between two warnings about the same node.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(crate) struct Events {
    /// The subject and time of each recent warning. The subject is a node's id, or 0 for a refused
    /// connection.
    recent_warnings: Mutex<Vec<(u64, Instant)>>,
}

impl Events {
    fn should_warn(&self, subject: u64) -> bool {
        let mut recent = lock(&self.recent_warnings);
        recent.retain(|(_, at)| at.elapsed() < WARNING_INTERVAL);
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
        if self.should_warn(node) {
            warn!(name: "peer_unreachable", target: TARGET, { node, address, %error }, "a request to another node failed");
        }
    }

    pub(crate) fn peer_refused(&self, peer: SocketAddr, error: &dyn Display) {
        if self.should_warn(0) {
            warn!(name: "peer_refused", target: TARGET, { %peer, %error }, "a connection to the cluster port was refused");
        }
    }

    pub(crate) fn node_paused(&self, error: &str, pause: Duration) {
        let pause_ms = pause.as_millis() as u64;
        error!(name: "node_paused", target: TARGET, { error, pause_ms }, "this node has left replication, and recovers after a pause");
    }
}

pub(crate) fn node_suspect(why: &str) {
    error!(name: "node_suspect", target: TARGET, { why }, "this node may have lost acknowledged entries, and does not vote until it has caught up");
}

pub(crate) fn node_trusted() {
    info!(name: "node_trusted", target: TARGET, "this node has caught up, and votes again");
}

pub(crate) fn state_repaired(what: &str) {
    warn!(name: "state_repaired", target: TARGET, { what }, "a damaged file of the cluster was rewritten; check the disk");
}

pub(crate) fn waiting_for_catalog() {
    warn!(name: "catalog_wanted", target: TARGET, "the catalog is lost, damaged or outdated; waiting for the leader's");
}

pub(crate) fn salvage_failed(path: &Path, error: &std::io::Error) {
    warn!(name: "salvage_failed", target: TARGET, { path = %path.display(), %error }, "quarantined batches were not put back, and need a peer's copy");
}

pub(crate) fn batches_quarantined(path: &Path) {
    warn!(name: "batches_set_aside", target: TARGET, { path = %path.display() }, "batches that are not known to be committed were moved to quarantine");
}

pub(crate) fn node_impaired(why: &str) {
    warn!(name: "node_impaired", target: TARGET, { why }, "this node leads only if no other can");
}

pub(crate) fn sends_refused(why: &str) {
    warn!(name: "sends_refused", target: TARGET, { why }, "the cluster keeps its remaining space for deletions");
}

pub(crate) fn member_moved(node: u64, Addresses { peer, client }: &Addresses) {
    info!(name: "member_moved", target: TARGET, { node, peer, client }, "a member's addresses have changed");
}

pub(crate) fn handing_over(successor: u64, why: &str) {
    info!(name: "handing_over", target: TARGET, { successor, why }, "this node is handing over the leadership");
}

pub(crate) fn network_slow(why: &str) {
    warn!(name: "network_slow", target: TARGET, { why }, "the election timeout is too short for this network");
}

pub(crate) fn upgrade_available(level: u32) {
    warn!(name: "upgrade_available", target: TARGET, { level }, "every member supports a higher level; run `corelog-broker cluster upgrade`, after which no node can roll back");
}

pub(crate) fn snapshot_gap(partition: PartitionId, Range { start, end }: Range<u64>) {
    warn!(name: "snapshot_gap", target: TARGET, { %partition, start, end }, "no reachable node has a sound copy of these offsets");
}
