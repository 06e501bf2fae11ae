//! Sends the log to other nodes: `peer` is openraft's network, and `snapshot` transfers snapshots.

pub(crate) mod peer;
pub(crate) mod snapshot;
