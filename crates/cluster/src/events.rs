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

const LOG_TARGET: &str = "corelog::cluster";
/// The minimum interval between two warnings about the same node.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(crate) struct EventLogger {
    /// The subject and time of each recent warning. The subject is a node's id, or 0 for a refused
    /// connection.
    last_warning_by_node: Mutex<Vec<(u64, Instant)>>,
}

impl EventLogger {
    fn should_warn(&self, subject: u64) -> bool {
        let mut recent = lock(&self.last_warning_by_node);
        recent.retain(|(_, at)| at.elapsed() < WARNING_INTERVAL);
        let is_due = recent.iter().all(|(other, _)| *other != subject);
        recent.extend(is_due.then(|| (subject, Instant::now())));
        is_due
    }

    pub(crate) fn log_role_changed(&self, node: u64, role: Role, term: u64) {
        info!(name: "role_changed", target: LOG_TARGET, { node, %role, term }, "this node's role has changed");
    }

    pub(crate) fn log_members_changed(&self, voters: usize, learners: usize) {
        info!(name: "members_changed", target: LOG_TARGET, { voters, learners }, "the cluster's members have changed");
    }

    pub(crate) fn log_snapshot_catch_up_started(&self, partitions: usize) {
        info!(name: "snapshot_started", target: LOG_TARGET, { partitions }, "catching up from a snapshot");
    }

    pub(crate) fn log_snapshot_received(&self, bytes: u64) {
        info!(name: "snapshot_received", target: LOG_TARGET, { bytes }, "the snapshot is complete");
    }

    pub(crate) fn log_peer_unreachable(&self, node: u64, address: &str, error: &dyn Display) {
        if self.should_warn(node) {
            warn!(name: "peer_unreachable", target: LOG_TARGET, { node, address, %error }, "a request to another node failed");
        }
    }

    pub(crate) fn log_incoming_connection_refused(&self, peer: SocketAddr, error: &dyn Display) {
        if self.should_warn(0) {
            warn!(name: "peer_refused", target: LOG_TARGET, { %peer, %error }, "a connection to the cluster port was refused");
        }
    }

    pub(crate) fn log_node_paused(&self, error: &str, pause: Duration) {
        let pause_ms = pause.as_millis() as u64;
        error!(name: "node_paused", target: LOG_TARGET, { error, pause_ms }, "this node has left replication, and recovers after a pause");
    }
}

pub(crate) fn log_node_may_have_lost_entries(why: &str) {
    error!(name: "node_suspect", target: LOG_TARGET, { why }, "this node may have lost acknowledged entries, and does not vote until it has caught up");
}

pub(crate) fn log_node_votes_again() {
    info!(name: "node_trusted", target: LOG_TARGET, "this node has caught up, and votes again");
}

pub(crate) fn log_state_file_repaired(what: &str) {
    warn!(name: "state_repaired", target: LOG_TARGET, { what }, "a damaged file of the cluster was rewritten; check the disk");
}

pub(crate) fn log_waiting_for_catalog() {
    warn!(name: "catalog_wanted", target: LOG_TARGET, "the catalog is lost, damaged or outdated; waiting for the leader's");
}

pub(crate) fn log_restore_from_quarantine_failed(path: &Path, error: &std::io::Error) {
    warn!(name: "salvage_failed", target: LOG_TARGET, { path = %path.display(), %error }, "quarantined batches were not put back, and need a peer's copy");
}

pub(crate) fn log_batches_quarantined(path: &Path) {
    warn!(name: "batches_set_aside", target: LOG_TARGET, { path = %path.display() }, "batches that are not known to be committed were moved to quarantine");
}

pub(crate) fn log_node_unfit_to_lead(why: &str) {
    warn!(name: "node_impaired", target: LOG_TARGET, { why }, "this node leads only if no other can");
}

pub(crate) fn log_appends_refused(why: &str) {
    warn!(name: "sends_refused", target: LOG_TARGET, { why }, "the cluster keeps its remaining space for deletions");
}

pub(crate) fn log_member_address_changed(node: u64, Addresses { peer, client }: &Addresses) {
    info!(name: "member_moved", target: LOG_TARGET, { node, peer, client }, "a member's addresses have changed");
}

pub(crate) fn log_leadership_handover(successor: u64, why: &str) {
    info!(name: "handing_over", target: LOG_TARGET, { successor, why }, "this node is handing over the leadership");
}

pub(crate) fn log_network_slow(why: &str) {
    warn!(name: "network_slow", target: LOG_TARGET, { why }, "the election timeout is too short for this network");
}

pub(crate) fn log_upgrade_available(level: u32) {
    warn!(name: "upgrade_available", target: LOG_TARGET, { level }, "every member supports a higher level; run `corelog-broker cluster upgrade`, after which no node can roll back");
}

pub(crate) fn log_offsets_missing_from_snapshot(
    partition: PartitionId,
    Range { start, end }: Range<u64>,
) {
    warn!(name: "snapshot_gap", target: LOG_TARGET, { %partition, start, end }, "no reachable node has a sound copy of these offsets");
}
