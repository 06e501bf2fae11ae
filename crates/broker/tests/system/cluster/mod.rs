//! Clusters of several broker processes. At most two of these tests should run at a time.

mod address_changes;
mod backup;
mod failover;
mod full_leader;
mod healing;
mod links;
mod losses;
mod network;
mod operations;
mod restore;
mod retention;
mod setup;
mod unequal_disks;

use crate::nodes::TestCluster;

/// Forms a cluster of three nodes with a topic whose segments have 1 MiB. A stopping leader does
/// not wait for a successor.
fn form_cluster(options: &[&'static str]) -> TestCluster {
    let mut nodes = TestCluster::new();
    nodes.extra_args = [options, &["--stop-timeout", "0s"]].concat();
    nodes.start_and_bootstrap(3);
    nodes.create_test_topic(1, &[("segment_size", "1MiB")]);
    nodes
}
