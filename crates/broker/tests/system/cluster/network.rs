//! Clusters whose links have high latency or low bandwidth, are partly cut, or are idle.

use std::time::Duration;

use corelog_testkit::wait::until;

use super::links::Links;
use crate::nodes::Nodes;
use crate::nodes::segments::LARGE;

#[test]
fn a_long_round_trip_is_logged_and_the_advised_timeout_works() {
    let mut nodes = Nodes::new();
    let links = Links::form(&mut nodes, 3);
    links.change(|conditions| conditions.delay = Duration::from_millis(50));
    let restart = |nodes: &mut Nodes, timeout| {
        (0..3).for_each(|node| nodes.kill(node));
        nodes.options = vec!["--cluster-election-timeout", timeout];
        nodes.start_all(0..3);
    };
    restart(&mut nodes, "500ms");
    nodes.await_log(0, "set cluster_election_timeout to 2s on every node");
    restart(&mut nodes, "2s");
    nodes.create(1, &[]);
    nodes.send_all(0..3, 10);
    nodes.settle();
    nodes.assert_serves(0..3);
}

#[test]
fn a_node_is_not_ready_before_it_has_caught_up() {
    let mut nodes = Nodes::new();
    let links = Links::form(&mut nodes, 3);
    nodes.stop(2);
    nodes.create(1, &[]);
    nodes.send_all(0..6, LARGE);
    let last = nodes.applied_index(0).max(nodes.applied_index(1));
    links.change(|conditions| conditions.drops_batches = true);
    nodes.start(2);
    nodes.http(2).await_metric("corelog_broker_cluster_lag_bytes", |lag| lag > LARGE as f64);
    assert_eq!(nodes.ready(2).0, 503);
    links.change(|conditions| (conditions.drops_batches, conditions.throttled) = (false, Some(2)));
    nodes.http(2).await_get("/ready", 200, "");
    assert!(nodes.applied_index(2) >= last);
}

#[test]
fn a_slow_follower_does_not_keep_the_leader_from_purging_its_log() {
    let mut nodes = Nodes::new();
    nodes.options = vec!["--cluster-checkpoint", "100ms"];
    let links = Links::form(&mut nodes, 3);
    nodes.create(1, &[]);
    nodes.settle();
    let slow = nodes.others(nodes.leader())[1];
    links.change(|conditions| conditions.throttled = Some(slow));
    let (starts, mut sent) = ([0, 1, 2].map(|node| nodes.log(node).len()), 0);
    let send = || {
        // The follower receives at most a third of what is sent, however slow the machine is.
        links.change(|conditions| conditions.credit = Some(LARGE));
        nodes.send_all(sent..sent + 3, LARGE);
        sent += 3;
        [0, 1, 2].map(|node| nodes.log(node).split_off(starts[node]))
    };
    until("a snapshot instead of the log", send, |logs| {
        logs[slow].contains("catching up from a snapshot") && logs.concat().contains("lags too far")
    });
    links.change(|conditions| conditions.throttled = None);
    nodes.settle();
}

#[test]
fn a_leader_that_reaches_one_follower_of_four_is_replaced() {
    let mut nodes = Nodes::new();
    let links = Links::form(&mut nodes, 5);
    let old = nodes.leader();
    let others = nodes.others(old);
    nodes.kill(others[3]);
    links.change(|conditions| conditions.cut = vec![(old, others[1]), (old, others[2])]);
    until("another leader", || nodes.leader(), |leader| *leader != old);
    nodes.create(1, &[]);
}

#[test]
fn an_idle_cluster_renews_its_connections_without_failed_requests() {
    let mut nodes = Nodes::new();
    nodes.variables = &[("CORELOG_TEST_PEER_IDLE_MS", "3000")];
    let links = Links::form(&mut nodes, 3);
    nodes.create(1, &[]);
    nodes.settle();
    let (before, starts) = (links.connections(), [0, 1, 2].map(|node| nodes.log(node).len()));
    // Wait until the connection to each follower has been renewed twice. By then, a follower's
    // timeout for idle connections has passed at least once.
    until("two new connections per follower", || links.connections() - before, |new| *new >= 4);
    nodes.send_all(0..1, 10);
    nodes.settle();
    let logs = [0, 1, 2].map(|node| nodes.log(node).split_off(starts[node])).concat();
    assert!(!logs.contains("a request to another node failed"), "{logs}");
}
