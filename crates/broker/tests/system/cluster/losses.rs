//! `--losses` in a cluster.

use std::fs;

use super::healing::{LARGE, consume, flip, formed, segments, send_all};
use crate::nodes::Nodes;
use crate::messages::{block, create};
use crate::observe::until;

#[test]
fn a_loss_is_accepted_once_for_all_nodes_and_only_after_all_were_tried() {
    let (mut nodes, mut client) = formed(&[]);
    send_all(&mut client, 0..10, LARGE);
    nodes.settle();
    (0..3).rev().for_each(|node| nodes.stop(node));
    ["0", "1", "2"].into_iter().for_each(|node| flip(&nodes.path(node), 1));
    fs::remove_file(&segments(&nodes.path("0"))[1]).unwrap();
    let accept = |node| ["--data", node, "--losses", "--full", "--accept", "all", "--yes"];
    assert!(nodes.run(&accept("0")).unwrap_err().contains("start this node"));

    (0..2).for_each(|node| nodes.start(node));
    nodes.settle();
    assert!(nodes.run(&accept("0")).unwrap_err().contains("not accepted: 1"));
    until("tried", || {
        ["segment_repaired", "repair_failed"].iter().all(|it| nodes.log(0).contains(it))
    });
    assert!(!nodes.log(0).contains("accept the loss"), "{}", nodes.log(0));

    nodes.start(2);
    nodes.settle();
    assert_eq!(consume(&mut nodes.log_in(nodes.leader()), 0), (vec![0], 4011));
    let follower = if nodes.leader() == 2 { "1" } else { "2" };
    assert!(nodes.run(&accept(follower)).unwrap().contains("peers (damaged too)"));
    let rest = [0].into_iter().chain(2..10).collect();
    assert_eq!(consume(&mut nodes.log_in(nodes.leader()), 0), (rest, 0));
    for node in 0..3 {
        nodes.run(&["--data", &node.to_string(), "--losses"]).unwrap();
        until("no damage counted", || nodes.metric(node, "corelog_damaged_segments") == 0);
    }
}

#[test]
fn a_sole_member_gives_up_a_directory_and_reuses_no_offset() {
    let mut nodes = Nodes::new();
    nodes.start(0);
    nodes.command(0, &["init"]).unwrap();
    let mut client = nodes.log_in(nodes.leader());
    create(&mut client, 1, &block(&[]));
    send_all(&mut client, 0..3, LARGE);
    nodes.stop(0);
    fs::remove_dir_all(nodes.path("0/streams")).unwrap();
    nodes.start(0);
    let accept = ["--data", "0", "--losses", "--accept", "all", "--yes"];
    assert!(nodes.run(&accept).unwrap().contains("Accepted 0/0/0; restart"));
    nodes.kill(0);
    nodes.start(0);
    let mut client = nodes.log_in(nodes.leader());
    send_all(&mut client, 3..4, 10);
    assert!(nodes.run(&accept).unwrap().contains("Accepted 0/0/0:0-2."));
    assert_eq!(consume(&mut client, 0), (vec![3], 0));
}
