//! Tests the `losses` command in a cluster.

use std::fs;

use super::form_cluster;
use crate::nodes::TestCluster;
use crate::nodes::segments::{LARGE_PAYLOAD_BYTES, flip_bit_in_message, segment_paths};

fn accept_all_losses(nodes: &TestCluster, node: usize) -> Result<String, String> {
    let line = format!("--data {node} losses --full --accept all --yes");
    nodes.run_broker_cli(&Vec::from_iter(line.split(' ')))
}

#[test]
fn a_loss_is_accepted_cluster_wide_and_only_after_every_peer_was_tried() {
    let mut nodes = form_cluster(&[]);
    nodes.send_messages(0..10, LARGE_PAYLOAD_BYTES);
    nodes.await_all_caught_up();
    nodes.stop_all();
    (0..3).for_each(|node| flip_bit_in_message(&nodes.data_dir(node), 1));
    fs::remove_file(&segment_paths(&nodes.data_dir(0))[1]).unwrap();
    assert!(accept_all_losses(&nodes, 0).unwrap_err().contains("start this node"));

    nodes.start_all(0..2);
    nodes.await_logged(0, "segment_repaired");
    assert!(accept_all_losses(&nodes, 0).unwrap_err().contains("not accepted: 1"));
    nodes.await_unready(0, &format!("at {} does not respond", nodes.peer_listen_address(2)));
    let log = nodes.await_logged(0, "repair_failed");
    assert!(!log.contains("accept the loss"), "{log}");

    nodes.start(2);
    nodes.await_all_caught_up();
    assert_eq!(nodes.poll_offsets_and_final_status(0), (vec![0], 4011));
    let follower = nodes.other_running_nodes(nodes.await_leader())[1];
    assert!(accept_all_losses(&nodes, follower).unwrap().contains("peers (damaged too)"));
    assert_eq!(nodes.poll_offsets_and_final_status(0), ([0].into_iter().chain(2..10).collect(), 0));
    for node in 0..3 {
        nodes.run_broker_cli(&["--data", &node.to_string(), "losses"]).unwrap();
        nodes.http(node).await_metric("corelog_damaged_segments", |count| count == 0.0);
    }
}

#[test]
fn polls_still_skip_a_lost_message_after_the_leader_that_accepted_the_loss_is_killed() {
    let mut nodes = form_cluster(&[]);
    nodes.send_messages(0..6, LARGE_PAYLOAD_BYTES);
    nodes.await_all_caught_up();
    nodes.stop_all();
    (0..3).for_each(|node| flip_bit_in_message(&nodes.data_dir(node), 1));
    nodes.start_all(0..3);
    nodes.await_all_caught_up();
    let leader = nodes.await_leader();
    assert!(accept_all_losses(&nodes, leader).unwrap().contains("Accepted"));
    nodes.kill(leader);
    assert_eq!(nodes.poll_offsets_and_final_status(0), (vec![0, 2, 3, 4, 5], 0));
}
