//! Changing the root password, the secret and the feature level of a running cluster.

use std::fs;

use corelog_testkit::wait::until;

use super::form_cluster;
use crate::client::{Client, PASSWORD};
use crate::launch::{ExpectExit, PASSWORD_VARIABLE};
use crate::nodes::TestCluster;

#[test]
fn the_root_password_can_be_reset_with_only_the_cluster_secret() {
    let mut nodes = TestCluster::new();
    nodes.start_and_bootstrap(3);
    let reset = nodes.cluster_command_launcher(2, &["reset-password"]);
    let refused = reset.clone().env_remove(PASSWORD_VARIABLE).run_to_exit();
    assert!(refused.log.contains("new password in CORELOG_ROOT_PASSWORD"), "{refused}");
    reset.env(PASSWORD_VARIABLE, "a new one").expect_exit(0, "");
    let old = nodes.await_leader();
    nodes.stop(old);
    let leader = nodes.await_leader();
    nodes.try_log_in_with(leader, &["iggy", "a new one"]).unwrap();
    assert_ne!(Client::connect(nodes.client_address(leader)).log_in(PASSWORD).eviction_reason(), 0);
    fs::write(nodes.data_dir(old).join("root-password"), "junk").unwrap();
    nodes.start(old);
    nodes.await_all_caught_up();
    nodes.try_log_in_with(old, &["iggy", "a new one"]).unwrap();
}

#[test]
fn the_cluster_secret_can_be_rotated_one_node_at_a_time() {
    let mut nodes = TestCluster::new();
    let mut sent = 0;
    nodes.start_and_bootstrap(3);
    nodes.create_test_topic(1, &[]);
    let old = "a secret of the tests";
    let new = "another secret of the tests";
    for (first, second) in [(old, Some(new)), (new, Some(old)), (new, None)] {
        fs::write(nodes.path("secret"), first).unwrap();
        nodes.extra_args.clear();
        if let Some(second) = second {
            fs::write(nodes.path("second"), second).unwrap();
            nodes.extra_args = vec!["--cluster-second-secret-file", "second"];
        }
        for node in 0..3 {
            nodes.stop(node);
            nodes.send_messages(sent..sent + 1, 10);
            sent += 1;
            nodes.start(node);
            nodes.await_all_caught_up();
        }
    }
    nodes.assert_serves(0..9);
    assert!((0..3).all(|node| !nodes.log_output(node).contains("another cluster secret")));
    assert!(
        nodes.run_cluster_command(0, &["status"]).unwrap_err().contains("another cluster secret")
    );
}

#[test]
fn a_cluster_from_an_earlier_release_stays_at_feature_level_1_until_it_is_upgraded() {
    let mut nodes = TestCluster::from_fixture("format-5.tar.gz", "killed");
    nodes.start_all(0..2);
    for node in 0..2 {
        let status = nodes.add(0, node).unwrap();
        assert!(status.contains("Level 1; run `corelog-broker cluster upgrade`"), "{status}");
    }
    nodes.await_logged(0, "run `corelog-broker cluster upgrade`");
    let checkpoint = nodes.path("1/cluster/checkpoint");
    let level = || fs::read(&checkpoint).unwrap()[12];
    assert_eq!(level(), 1);
    assert!(nodes.run_cluster_command(1, &["upgrade"]).unwrap().contains("Level 3."));
    until("a checkpoint of level 3", level, |level| *level == 3);
    nodes.remove_all_members_except(1);
    assert_eq!(nodes.poll_payload_prefixes(), ["before", "small", "LLLLLLLL", "last"]);
}

#[test]
fn a_sole_voter_transfers_leadership_before_it_is_replaced() {
    let mut nodes = TestCluster::new();
    nodes.start_all(0..2);
    nodes.run_cluster_command(0, &["init"]).unwrap();
    nodes.replace(0, 0, 1).unwrap();
    assert_eq!(nodes.await_leader(), 1, "node 0 is asked first");
    nodes.await_logged(0, "it is being removed");
}

#[test]
fn a_force_init_that_has_failed_does_not_take_effect_later() {
    let mut nodes = TestCluster::new();
    nodes.start_and_bootstrap(3);
    let survivor = nodes.await_leader();
    let others = nodes.other_running_nodes(survivor);
    others.iter().for_each(|node| nodes.kill(*node));
    let has_no_leader = |why: &str| why.contains("no majority") || why.contains("no leader");
    until(
        "the loss of the majority",
        || nodes.readiness_status_and_body(survivor).1,
        |why| has_no_leader(why),
    );
    // Make the node unable to store its identity file.
    let obstacle = nodes.data_dir(survivor).join("cluster/node");
    fs::remove_file(&obstacle).unwrap();
    fs::create_dir(&obstacle).unwrap();
    let command = nodes.cluster_command_launcher(survivor, &["force-init"]).spawn();
    nodes.await_unready(survivor, "cannot write");
    command.kill();
    fs::remove_dir(&obstacle).unwrap();
    until(
        "the end of the pause",
        || nodes.readiness_status_and_body(survivor).1,
        |why| !why.contains("paused"),
    );
    assert!(
        nodes
            .run_cluster_command(survivor, &["status"])
            .unwrap()
            .contains(&nodes.peer_listen_address(others[1]))
    );
}

#[test]
fn a_node_restarted_without_its_peers_reports_its_last_raft_entry_in_its_status() {
    let mut nodes = form_cluster(&[]);
    nodes.send_messages(0..5, 10);
    let survivor = nodes.await_leader();
    let applied = nodes.http(survivor).metrics().try_sum("corelog_broker_cluster_applied_index");
    (0..3).for_each(|node| nodes.kill(node));
    nodes.start(survivor);
    let status = || nodes.run_cluster_command(survivor, &["status"]).unwrap();
    let status = until("the end of the log", status, |it| it.contains("with entry "));
    let last = status.split_once("with entry ").unwrap().1.split_once('.').unwrap().0;
    assert!(last.parse::<f64>().unwrap() >= applied.unwrap(), "{applied:?}: {status}");
}

#[test]
fn the_backup_of_a_member_starts_a_cluster_of_its_own() {
    let mut nodes = form_cluster(&[]);
    nodes.send_messages(0..3, 10);
    nodes.run_broker_cli(&["--data", &nodes.await_leader().to_string(), "backup", "3"]).unwrap();
    (0..3).for_each(|node| nodes.kill(node));
    nodes.start(3);
    nodes.run_cluster_command(3, &["init"]).unwrap();
    nodes.assert_serves(0..3);
}
