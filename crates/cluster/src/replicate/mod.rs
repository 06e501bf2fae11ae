//! Sends the log to other nodes: `peer` is openraft's network, and `snapshot` transfers snapshots.

mod commit_pacing;
pub(crate) mod peer;
pub(crate) mod snapshot;
