//! A smoke test of three nodes, and tests of single-node clusters. All other multi-node tests are
//! system tests.

mod groups;
mod single_node;

use crate::nodes::Nodes;
use crate::nodes::segments::LARGE;

#[test]
fn three_nodes_keep_every_message_when_the_leader_is_lost() {
    let mut nodes = Nodes::new();
    nodes.form(3);
    nodes.create(1, &[]);
    nodes.send_all(0..4, 10);
    nodes.send_all(4..5, LARGE);
    nodes.kill(nodes.leader());
    nodes.assert_serves(0..5);
}
