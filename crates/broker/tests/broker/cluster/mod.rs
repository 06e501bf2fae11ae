//! A smoke test of three nodes, and tests of single-node clusters. All other multi-node tests are
//! system tests.

mod groups;
mod single_node;

use crate::nodes::TestCluster;
use crate::nodes::segments::LARGE_PAYLOAD_BYTES;

#[test]
fn three_nodes_keep_every_message_when_the_leader_is_lost() {
    let mut nodes = TestCluster::new();
    nodes.start_and_bootstrap(3);
    nodes.create_test_topic(1, &[]);
    nodes.send_messages(0..4, 10);
    nodes.send_messages(4..5, LARGE_PAYLOAD_BYTES);
    nodes.kill(nodes.await_leader());
    nodes.assert_serves(0..5);
}
