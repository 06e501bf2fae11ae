//! Sends the log to other nodes: `peer` is openraft's network, and `snapshot` transfers snapshots.

mod commits;
pub(crate) mod peer;
pub(crate) mod snapshot;
