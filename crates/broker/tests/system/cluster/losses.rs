//! Tests the `losses` command in a cluster.

use std::fs;

use super::form_cluster;
use crate::nodes::Nodes;
use crate::nodes::segments::{LARGE, flip_bit, segments};

fn accept(nodes: &Nodes, node: usize) -> Result<String, String> {
    nodes.run(&["--data", &node.to_string(), "losses", "--full", "--accept", "all", "--yes"])
}

#[test]
fn a_loss_is_accepted_cluster_wide_and_only_after_every_peer_was_tried() {
    let mut nodes = form_cluster(&[]);
    nodes.send_all(0..10, LARGE);
    nodes.settle();
    nodes.stop_all();
    (0..3).for_each(|node| flip_bit(&nodes.data(node), 1));
    fs::remove_file(&segments(&nodes.data(0))[1]).unwrap();
    assert!(accept(&nodes, 0).unwrap_err().contains("start this node"));

    nodes.start_all(0..2);
    nodes.await_log(0, "segment_repaired");
    assert!(accept(&nodes, 0).unwrap_err().contains("not accepted: 1"));
    nodes.await_unready(0, &format!("at {} does not respond", nodes.peer(2)));
    let log = nodes.await_log(0, "repair_failed");
    assert!(!log.contains("accept the loss"), "{log}");

    nodes.start(2);
    nodes.settle();
    assert_eq!(nodes.consume(0), (vec![0], 4011));
    let follower = nodes.others(nodes.leader())[1];
    assert!(accept(&nodes, follower).unwrap().contains("peers (damaged too)"));
    assert_eq!(nodes.consume(0), ([0].into_iter().chain(2..10).collect(), 0));
    for node in 0..3 {
        nodes.run(&["--data", &node.to_string(), "losses"]).unwrap();
        nodes.http(node).await_metric("corelog_damaged_segments", |count| count == 0.0);
    }
}

#[test]
fn an_accepted_loss_survives_the_node_that_accepted_it() {
    let mut nodes = form_cluster(&[]);
    nodes.send_all(0..6, LARGE);
    nodes.settle();
    nodes.stop_all();
    (0..3).for_each(|node| flip_bit(&nodes.data(node), 1));
    nodes.start_all(0..3);
    nodes.settle();
    let leader = nodes.leader();
    assert!(accept(&nodes, leader).unwrap().contains("Accepted"));
    nodes.kill(leader);
    assert_eq!(nodes.consume(0), (vec![0, 2, 3, 4, 5], 0));
}
