//! Changing the root password, the secret and the feature level of a running cluster.

use std::fs;

use corelog_testkit::wait::until;

use super::form_cluster;
use crate::client::{Client, PASSWORD};
use crate::launch::PASSWORD_VARIABLE;
use crate::nodes::Nodes;

#[test]
fn the_holder_of_the_secret_resets_the_root_password() {
    let mut nodes = Nodes::new();
    nodes.form(3);
    let reset = nodes.administer(2, &["reset-password"]);
    let refused = reset.clone().env_remove(PASSWORD_VARIABLE).run();
    assert!(refused.log.contains("new password in CORELOG_ROOT_PASSWORD"), "{refused}");
    reset.env(PASSWORD_VARIABLE, "a new one").run().success();
    let old = nodes.leader();
    nodes.stop(old);
    let leader = nodes.leader();
    nodes.try_log_in_with(leader, &["iggy", "a new one"]).unwrap();
    assert_ne!(Client::connect(nodes.address(leader)).log_in(PASSWORD).eviction_reason(), 0);
    fs::write(nodes.data(old).join("root-password"), "junk").unwrap();
    nodes.start(old);
    nodes.settle();
    nodes.try_log_in_with(old, &["iggy", "a new one"]).unwrap();
}

#[test]
fn the_cluster_secret_can_be_rotated_one_node_at_a_time() {
    let (mut nodes, mut sent) = (Nodes::new(), 0);
    nodes.form(3);
    nodes.create(1, &[]);
    let (old, new) = ("a secret of the tests", "another secret of the tests");
    for (first, second) in [(old, Some(new)), (new, Some(old)), (new, None)] {
        fs::write(nodes.path("secret"), first).unwrap();
        nodes.options.clear();
        if let Some(second) = second {
            fs::write(nodes.path("second"), second).unwrap();
            nodes.options = vec!["--cluster-second-secret-file", "second"];
        }
        for node in 0..3 {
            nodes.stop(node);
            nodes.send_all(sent..sent + 1, 10);
            sent += 1;
            nodes.start(node);
            nodes.settle();
        }
    }
    nodes.assert_serves(0..9);
    assert!((0..3).all(|node| !nodes.log(node).contains("another cluster secret")));
    assert!(nodes.command(0, &["status"]).unwrap_err().contains("another cluster secret"));
}

#[test]
fn a_released_cluster_stays_at_level_1_until_it_is_upgraded() {
    let mut nodes = Nodes::from_fixture("format-5.tar.gz", "killed");
    nodes.start_all(0..2);
    for node in 0..2 {
        let status = nodes.command(0, &["add", &nodes.peer(node)]).unwrap();
        assert!(status.contains("Level 1; run `corelog-broker cluster upgrade`"), "{status}");
    }
    nodes.await_log(0, "run `corelog-broker cluster upgrade`");
    let checkpoint = nodes.path("1/cluster/checkpoint");
    let level = || fs::read(&checkpoint).unwrap()[12];
    assert_eq!(level(), 1);
    assert!(nodes.command(1, &["upgrade"]).unwrap().contains("Level 2."));
    until("a checkpoint of level 2", level, |level| *level == 2);
    nodes.keep_only(1);
    assert_eq!(nodes.payloads(), ["before", "small", "LLLLLLLL", "last"]);
}

#[test]
fn a_sole_voter_hands_over_before_it_is_replaced() {
    let mut nodes = Nodes::new();
    nodes.start_all(0..2);
    nodes.command(0, &["init"]).unwrap();
    nodes.command(0, &["replace", &nodes.peer(0), &nodes.peer(1)]).unwrap();
    assert_eq!(nodes.leader(), 1, "node 0 is asked first");
    nodes.await_log(0, "it is being removed");
}

#[test]
fn a_force_init_that_has_failed_does_not_take_effect_later() {
    let mut nodes = Nodes::new();
    nodes.form(3);
    let survivor = nodes.leader();
    let others = nodes.others(survivor);
    others.iter().for_each(|node| nodes.kill(*node));
    let has_no_leader = |why: &str| why.contains("no majority") || why.contains("no leader");
    until("the loss of the majority", || nodes.ready(survivor).1, |why| has_no_leader(why));
    // Make the node unable to store its identity file.
    let obstacle = nodes.data(survivor).join("cluster/node");
    fs::remove_file(&obstacle).unwrap();
    fs::create_dir(&obstacle).unwrap();
    let command = nodes.administer(survivor, &["force-init"]).spawn();
    nodes.await_unready(survivor, "cannot write");
    command.kill();
    fs::remove_dir(&obstacle).unwrap();
    until("the end of the pause", || nodes.ready(survivor).1, |why| !why.contains("paused"));
    assert!(nodes.command(survivor, &["status"]).unwrap().contains(&nodes.peer(others[1])));
}

#[test]
fn a_restarted_survivor_reports_the_end_of_its_log() {
    let mut nodes = form_cluster(&[]);
    nodes.send_all(0..5, 10);
    let survivor = nodes.leader();
    let applied = nodes.http(survivor).metrics().find("corelog_broker_cluster_applied_index");
    (0..3).for_each(|node| nodes.kill(node));
    nodes.start(survivor);
    let status = || nodes.command(survivor, &["status"]).unwrap();
    let status = until("the end of the log", status, |it| it.contains("with entry "));
    let last = status.split_once("with entry ").unwrap().1.split_once('.').unwrap().0;
    assert!(last.parse::<f64>().unwrap() >= applied.unwrap(), "{applied:?}: {status}");
}

#[test]
fn the_backup_of_a_member_starts_a_cluster_of_its_own() {
    let mut nodes = form_cluster(&[]);
    nodes.send_all(0..3, 10);
    nodes.run(&["--data", &nodes.leader().to_string(), "backup", "3"]).unwrap();
    (0..3).for_each(|node| nodes.kill(node));
    nodes.start(3);
    nodes.command(3, &["init"]).unwrap();
    nodes.assert_serves(0..3);
}
