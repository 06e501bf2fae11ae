//! Mistakes in setting up a cluster, and ways of leaving a cluster.

use std::fs;
use std::net::TcpStream;

use crate::client::{encode_name, encode_string_id};
use crate::nodes::TestCluster;
use crate::nodes::leader_client::{payload_prefix, try_send};
use crate::nodes::segments::await_message_in_segment;

#[test]
fn nodes_with_another_secret_or_existing_data_cannot_be_added() {
    let mut nodes = TestCluster::new();
    nodes.start_with(1, &[]);
    nodes.execute_on_leader(128, &encode_name("precious"));
    nodes.stop(1);
    fs::write(nodes.path("other"), "another secret of the tests").unwrap();
    nodes.start_all(0..2);
    nodes.start_with(
        2,
        &["--cluster-listen", &nodes.peer_listen_address(2), "--cluster-secret-file", "other"],
    );
    let refusal = |words: &[&str]| nodes.run_cluster_command(0, words).unwrap_err();
    assert!(refusal(&["add", &nodes.peer_listen_address(1)]).contains("run `init` first"));
    nodes.await_unready(0, "in no cluster; initialise it, or add it to one\nrole: none");
    assert!(
        nodes.run_cluster_command(2, &["init"]).unwrap_err().contains("another cluster secret")
    );
    nodes.run_cluster_command(0, &["init"]).unwrap();
    assert!(refusal(&["add", &nodes.peer_listen_address(2)]).contains("another cluster secret"));
    assert!(refusal(&["add", &nodes.peer_listen_address(1)]).contains("it has data"));
    assert!(refusal(&["remove", "17"]).contains("no member has the id"));
    nodes.run_cluster_command(1, &["init"]).unwrap();
    assert!(refusal(&["add", &nodes.peer_listen_address(1)]).contains("another cluster;"));
    assert_eq!(
        nodes.run_cluster_command(0, &["init"]).unwrap().lines().count(),
        3,
        "it is still alone"
    );
    assert!(!nodes.log_in(1).query(200, &encode_string_id("precious")).body.is_empty());
    nodes.await_logged(2, "peer_refused");
}

#[test]
fn a_wiped_node_must_be_replaced_and_a_survivor_can_start_a_new_cluster() {
    let mut nodes = TestCluster::new();
    nodes.start_and_bootstrap(3);
    nodes.create_test_topic(1, &[]);
    nodes.send_messages(0..1, 10);
    nodes.kill(1);
    fs::remove_dir_all(nodes.data_dir(1)).unwrap();
    nodes.start(1);
    let refusal = nodes.run_broker_cli(&["--data", "1", "backup", "wiped"]).unwrap_err();
    assert!(refusal.contains("incomplete: this node "), "{refusal}");
    assert!(nodes.add(0, 1).unwrap_err().contains("use `replace`"));
    let replaced = nodes.replace(2, 1, 1).unwrap();
    assert_eq!(replaced.lines().count(), 5);
    nodes.await_all_caught_up();
    assert!(nodes.run_cluster_command(1, &["force-init"]).unwrap_err().contains("has a leader"));
    await_message_in_segment(&nodes.data_dir(1), 0);
    // Only nodes 0 and 1 get the next message, and node 1 may not have applied it.
    nodes.kill(2);
    nodes.send_messages(1..2, 10);
    (0..2).for_each(|node| nodes.kill(node));

    for args in [&["--data", "1"][..], &["--data", "1", "rebuild-catalog"]] {
        assert!(nodes.run_broker_cli(args).unwrap_err().contains("belongs to a cluster"));
    }
    fs::remove_dir_all(nodes.data_dir(2)).unwrap();
    nodes.run_broker_cli(&["--data", "1", "backup", "2"]).unwrap();
    nodes.start_with(2, &[]);
    assert_eq!(nodes.poll_offsets_and_final_status(0).0[0], 0);
    nodes.kill(2);

    // Use a checkpoint interval that is longer than the leadership lease. A send after the next
    // checkpoint then shows that the sole remaining node keeps serving beyond its first lease.
    nodes.extra_args = vec!["--cluster-checkpoint", "2s"];
    nodes.start(1);
    assert_eq!(nodes.run_cluster_command(1, &["force-init"]).unwrap().lines().count(), 3);
    nodes.write_and_await_checkpoint(1, || nodes.execute_on_leader(128, &encode_name("other")));
    try_send(&mut nodes.log_in(1), 0, &payload_prefix(2)).unwrap();
    nodes.assert_serves(0..3);
    assert!(!nodes.query(200, &encode_string_id("other")).body.is_empty());

    fs::remove_dir_all(nodes.data_dir(0)).unwrap();
    nodes.start(0);
    let silent: Vec<_> =
        (0..40).map(|_| TcpStream::connect(nodes.peer_listen_address(0)).unwrap()).collect();
    nodes.add(1, 0).unwrap();
    drop(silent);
    nodes.remove_all_members_except(0);
    nodes.assert_serves(0..3);
}

#[test]
fn a_removed_node_reports_its_removal_and_can_be_added_again() {
    let mut nodes = TestCluster::new();
    nodes.start_and_bootstrap(3);
    nodes.kill(2);
    for node in [2, 1] {
        nodes.run_cluster_command(0, &["remove", &nodes.peer_listen_address(node)]).unwrap();
    }
    nodes.start(2);
    for node in [2, 1] {
        nodes.await_unready(node, "was removed from its cluster");
    }
    nodes.kill(2);
    let refusal = nodes.run_broker_cli(&["--data", "1", "backup", "stale"]).unwrap_err();
    assert!(refusal.contains("the backup is incomplete"), "{refusal}");
    nodes.add(0, 1).unwrap();
    nodes.await_all_caught_up();
}
