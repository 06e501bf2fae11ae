//! The metrics of a node of a cluster. `docs/cluster.md` lists them.

use corelog_cluster::{Cluster, Role};

use super::metric_families::{MetricDescriptor, MetricFamilies};

const LEADER: MetricDescriptor =
    ("corelog_broker_cluster_leader", "1 while this node leads and serves, otherwise 0.");
const ROLE: MetricDescriptor =
    ("corelog_broker_cluster_role", "1 for this node's role, otherwise 0.");
const TERM: MetricDescriptor = ("corelog_broker_cluster_term", "The current Raft term.");
const APPLIED: MetricDescriptor =
    ("corelog_broker_cluster_applied_index", "Index of the last applied entry.");
const LAG: MetricDescriptor =
    ("corelog_broker_cluster_lag_entries", "Committed entries that this node has yet to apply.");
const LAG_BYTES: MetricDescriptor = (
    "corelog_broker_cluster_lag_bytes",
    "Bytes that the leader has applied and this node has not.",
);
const MISSING: MetricDescriptor = (
    "corelog_broker_cluster_missing_messages",
    "Messages that this node has yet to check or to copy from its peers.",
);
const FEATURE_LEVEL: MetricDescriptor =
    ("corelog_broker_cluster_level", "The cluster's level, or 0 if it is unknown.");
const SNAPSHOTS: MetricDescriptor =
    ("corelog_broker_cluster_snapshots_total", "Snapshots that this node has installed.");
const PAUSES: MetricDescriptor =
    ("corelog_broker_cluster_pauses_total", "Times this node has paused after an error.");
const PEER_LAG: MetricDescriptor =
    ("corelog_broker_cluster_peer_lag_entries", "On the leader, entries that a node lacks.");
const PEER_UP: MetricDescriptor =
    ("corelog_broker_cluster_peer_up", "On the leader, 1 if a node answers, otherwise 0.");

pub(super) fn set_cluster_metrics(families: &MetricFamilies, cluster: &Cluster) {
    let status = cluster.status();
    families.set(LEADER, &[], cluster.serves().into());
    for role in [Role::None, Role::Learner, Role::Follower, Role::Leader] {
        families.set(ROLE, &[("role", &role.to_string())], (role == status.role).into());
    }
    families.set(TERM, &[], status.term);
    families.set(APPLIED, &[], status.applied);
    families.set(LAG, &[], status.lag);
    families.set(LAG_BYTES, &[], status.lag_bytes);
    let own = status.members.iter().find(|member| member.id == status.id);
    families.set(MISSING, &[], own.map_or(0, |own| own.missing_messages));
    families.set(FEATURE_LEVEL, &[], status.level.into());
    families.set(SNAPSHOTS, &[], status.snapshots);
    families.set(PAUSES, &[], status.failures);
    for member in &status.members {
        let (Some(lag), id) = (member.lag, member.id.to_string()) else { continue };
        families.set(PEER_LAG, &[("node", &id)], lag);
        families.set(PEER_UP, &[("node", &id)], (!member.is_silent).into());
    }
}
