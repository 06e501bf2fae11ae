//! Links that are distant, slow, partly cut or quiet.

use std::thread::sleep;
use std::time::Duration;

use super::healing::{LARGE, assert_serves, send_all};
use super::links::Links;
use crate::nodes::Nodes;
use crate::messages::create;
use crate::observe::until;

const APPLIED: &str = "corelog_broker_cluster_applied_index";

#[test]
fn a_long_round_trip_is_named_and_the_advised_timeout_works() {
    let mut nodes = Nodes::new();
    nodes.options = vec!["--cluster-election-timeout", "1500ms"];
    let links = Links::form(&mut nodes, 3);
    links.change(|conditions| conditions.delay = Duration::from_millis(150));
    until("advised", || {
        nodes.ready(0).1.contains("set cluster_election_timeout to 5s on every node")
    });
    nodes.options = vec!["--cluster-election-timeout", "5s"];
    for node in 0..3 {
        nodes.kill(node);
        links.start(&mut nodes, node);
    }
    let mut client = nodes.log_in(nodes.leader());
    create(&mut client, 1, &[]);
    send_all(&mut client, 0..3, 10);
    nodes.settle();
    assert_serves(&nodes, 0..3);
}

#[test]
fn a_node_is_not_ready_before_it_has_caught_up() {
    let mut nodes = Nodes::new();
    let links = Links::form(&mut nodes, 3);
    nodes.stop(2);
    let mut client = nodes.log_in(0);
    create(&mut client, 1, &[]);
    send_all(&mut client, 0..20, LARGE);
    links.change(|conditions| conditions.throttled = Some(2));
    links.start(&mut nodes, 2);
    until("behind", || nodes.metric(2, "corelog_broker_cluster_lag_bytes") > LARGE as u64);
    until("ready", || nodes.ready(2).0 == 200);
    assert_eq!(nodes.metric(2, APPLIED), nodes.metric(0, APPLIED));
}

#[test]
fn a_slow_follower_does_not_keep_the_leader_from_purging_its_log() {
    let mut nodes = Nodes::new();
    nodes.options = vec!["--cluster-checkpoint", "100ms"];
    let links = Links::form(&mut nodes, 3);
    links.change(|conditions| conditions.throttled = Some(2));
    let (mut client, mut sent) = (nodes.log_in(0), 0);
    create(&mut client, 1, &[]);
    let snapshots = || nodes.log(2).matches("catching up from a snapshot").count();
    until("the snapshot of its join logged", || snapshots() > 0);
    let before = snapshots();
    until("a snapshot", || {
        send_all(&mut client, sent..sent + 1, 3 * LARGE);
        sent += 1;
        snapshots() > before
    });
    until("logged", || nodes.log(0).contains("lags too far"));
    links.change(|conditions| conditions.throttled = None);
    nodes.settle();
}

#[test]
fn a_leader_that_reaches_one_follower_of_four_is_replaced() {
    let mut nodes = Nodes::new();
    let links = Links::form(&mut nodes, 5);
    nodes.kill(4);
    links.change(|conditions| conditions.cut = vec![(0, 2), (0, 3)]);
    until("another leader", || nodes.leader() != 0);
    create(&mut nodes.log_in(nodes.leader()), 1, &[]);
}

#[test]
fn a_quiet_cluster_keeps_its_connections() {
    let mut nodes = Nodes::new();
    nodes.form();
    create(&mut nodes.log_in(0), 1, &[]);
    nodes.settle();
    let before = nodes.log(0).len();
    sleep(Duration::from_secs(32));
    send_all(&mut nodes.log_in(nodes.leader()), 0..1, 10);
    nodes.settle();
    assert!(!nodes.log(0)[before..].contains("a request to another node failed"));
}
