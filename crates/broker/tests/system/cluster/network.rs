//! Clusters whose links have high latency or low bandwidth, are partly cut, or are idle.

use std::time::Duration;

use corelog_testkit::wait::until;

use super::links::NetworkProxies;
use crate::nodes::TestCluster;
use crate::nodes::segments::LARGE_PAYLOAD_BYTES;

#[test]
fn high_latency_logs_a_recommended_election_timeout_with_which_the_cluster_works() {
    let mut nodes = TestCluster::new();
    let links = NetworkProxies::start_cluster_behind_proxies(&mut nodes, 3);
    links.change_conditions(|conditions| conditions.delay = Duration::from_millis(50));
    let restart = |nodes: &mut TestCluster, timeout| {
        (0..3).for_each(|node| nodes.kill(node));
        nodes.extra_args = vec!["--cluster-election-timeout", timeout];
        nodes.start_all(0..3);
    };
    restart(&mut nodes, "500ms");
    nodes.await_logged(0, "set cluster_election_timeout to 2s on every node");
    restart(&mut nodes, "2s");
    nodes.create_test_topic(1, &[]);
    nodes.send_messages(0..3, 10);
    nodes.await_all_caught_up();
    nodes.assert_serves(0..3);
}

#[test]
fn a_node_is_not_ready_before_it_has_caught_up() {
    let mut nodes = TestCluster::new();
    let links = NetworkProxies::start_cluster_behind_proxies(&mut nodes, 3);
    nodes.stop(2);
    nodes.create_test_topic(1, &[]);
    nodes.send_messages(0..6, LARGE_PAYLOAD_BYTES);
    let last = nodes.applied_index(0).max(nodes.applied_index(1));
    links.drop_large_batches(true);
    nodes.start(2);
    nodes
        .http(2)
        .await_metric("corelog_broker_cluster_lag_bytes", |lag| lag > LARGE_PAYLOAD_BYTES as f64);
    assert_eq!(nodes.readiness_status_and_body(2).0, 503);
    links.change_conditions(|conditions| {
        (conditions.closes_connections_on_large_batches, conditions.throttled_node) =
            (false, Some(2))
    });
    nodes.http(2).await_status_and_body("/ready", 200, "");
    assert!(nodes.applied_index(2) >= last);
}

#[test]
fn a_slow_follower_does_not_keep_the_leader_from_purging_its_log() {
    let mut nodes = TestCluster::new();
    nodes.extra_args = vec!["--cluster-checkpoint", "100ms"];
    let links = NetworkProxies::start_cluster_behind_proxies(&mut nodes, 3);
    nodes.create_test_topic(1, &[]);
    nodes.await_all_caught_up();
    let slow = nodes.other_running_nodes(nodes.await_leader())[1];
    links.change_conditions(|conditions| conditions.throttled_node = Some(slow));
    let starts = [0, 1, 2].map(|node| nodes.log_output(node).len());
    let mut sent = 0;
    let send = || {
        // The follower receives at most a third of what is sent, however slow the machine is.
        links.change_conditions(|conditions| {
            conditions.throttle_budget_bytes = Some(LARGE_PAYLOAD_BYTES)
        });
        nodes.send_messages(sent..sent + 3, LARGE_PAYLOAD_BYTES);
        sent += 3;
        [0, 1, 2].map(|node| nodes.log_output(node).split_off(starts[node]))
    };
    until("a snapshot instead of the log", send, |logs| {
        logs[slow].contains("catching up from a snapshot") && logs.concat().contains("lags too far")
    });
    links.change_conditions(|conditions| conditions.throttled_node = None);
    nodes.await_all_caught_up();
}

#[test]
fn a_leader_that_reaches_one_follower_of_four_is_replaced() {
    let mut nodes = TestCluster::new();
    let links = NetworkProxies::start_cluster_behind_proxies(&mut nodes, 5);
    let old = nodes.await_leader();
    let others = nodes.other_running_nodes(old);
    nodes.kill(others[3]);
    links.change_conditions(|conditions| {
        conditions.disconnected_node_pairs = vec![(old, others[1]), (old, others[2])]
    });
    until("another leader", || nodes.await_leader(), |leader| *leader != old);
    nodes.create_test_topic(1, &[]);
}

#[test]
fn an_idle_cluster_renews_its_connections_without_failed_requests() {
    let mut nodes = TestCluster::new();
    nodes.env_vars = &[("CORELOG_TEST_PEER_IDLE_MS", "3000")];
    let links = NetworkProxies::start_cluster_behind_proxies(&mut nodes, 3);
    nodes.create_test_topic(1, &[]);
    nodes.await_all_caught_up();
    let before = links.connections_opened();
    let starts = [0, 1, 2].map(|node| nodes.log_output(node).len());
    // Wait until the connection to each follower has been renewed twice. By then, a follower's
    // timeout for idle connections has passed at least once.
    until(
        "two new connections per follower",
        || links.connections_opened() - before,
        |new| *new >= 4,
    );
    nodes.send_messages(0..1, 10);
    nodes.await_all_caught_up();
    let logs = [0, 1, 2].map(|node| nodes.log_output(node).split_off(starts[node])).concat();
    assert!(!logs.contains("a request to another node failed"), "{logs}");
}
