//! The metrics of a node of a cluster. `docs/cluster.md` lists them.

use corelog_cluster::{Cluster, Role};

use super::text::{Families, Kind, Metric};

const LEADER: Metric = (
    "corelog_broker_cluster_leader",
    Kind::Gauge,
    "1 while this node leads and serves, otherwise 0.",
);
const ROLE: Metric =
    ("corelog_broker_cluster_role", Kind::Gauge, "1 for this node's role, otherwise 0.");
const TERM: Metric = ("corelog_broker_cluster_term", Kind::Gauge, "The current Raft term.");
const APPLIED: Metric =
    ("corelog_broker_cluster_applied_index", Kind::Gauge, "Index of the last applied entry.");
const LAG: Metric = (
    "corelog_broker_cluster_lag_entries",
    Kind::Gauge,
    "Committed entries that this node has yet to apply.",
);
const LAG_BYTES: Metric = (
    "corelog_broker_cluster_lag_bytes",
    Kind::Gauge,
    "Bytes that the leader has applied and this node has not.",
);
const MISSING: Metric = (
    "corelog_broker_cluster_missing_messages",
    Kind::Gauge,
    "Messages that this node has yet to check or to copy from its peers.",
);
const LEVEL: Metric =
    ("corelog_broker_cluster_level", Kind::Gauge, "The cluster's level, or 0 if it is unknown.");
const SNAPSHOTS: Metric = (
    "corelog_broker_cluster_snapshots_total",
    Kind::Counter,
    "Snapshots that this node has installed.",
);
const PAUSES: Metric = (
    "corelog_broker_cluster_pauses_total",
    Kind::Counter,
    "Times this node has paused after an error.",
);
const PEER_LAG: Metric = (
    "corelog_broker_cluster_peer_lag_entries",
    Kind::Gauge,
    "On the leader, entries that a node lacks.",
);
const PEER_UP: Metric = (
    "corelog_broker_cluster_peer_up",
    Kind::Gauge,
    "On the leader, 1 if a node answers, otherwise 0.",
);

pub(super) fn put(families: &Families, cluster: &Cluster) {
    let status = cluster.status();
    families.put(LEADER, &[], cluster.serves().into());
    for role in [Role::None, Role::Learner, Role::Follower, Role::Leader] {
        families.put(ROLE, &[("role", &role.to_string())], (role == status.role).into());
    }
    families.put(TERM, &[], status.term);
    families.put(APPLIED, &[], status.applied);
    families.put(LAG, &[], status.lag);
    families.put(LAG_BYTES, &[], status.lag_bytes);
    let own = status.members.iter().find(|member| member.id == status.id);
    families.put(MISSING, &[], own.map_or(0, |own| own.missing_messages));
    families.put(LEVEL, &[], status.level.into());
    families.put(SNAPSHOTS, &[], status.snapshots);
    families.put(PAUSES, &[], status.failures);
    for member in &status.members {
        let (Some(lag), id) = (member.lag, member.id.to_string()) else { continue };
        families.put(PEER_LAG, &[("node", &id)], lag);
        families.put(PEER_UP, &[("node", &id)], (!member.is_silent).into());
    }
}
