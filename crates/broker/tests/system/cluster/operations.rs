//! The root password, the secret and the level of a running cluster.

use std::fs;
use std::path::Path;

use super::failover::payloads;
use super::healing::{assert_serves, send_all};
use crate::nodes::Nodes;
use crate::client::Client;
use crate::messages::create;
use crate::observe::until;
use crate::running::PASSWORD;

#[test]
fn the_holder_of_the_secret_resets_the_root_password() {
    let mut nodes = Nodes::new();
    nodes.form();
    let mut reset = nodes.program(&[
        "--cluster-listen",
        &nodes.peer(2),
        "--cluster-secret-file",
        "plain",
        "--cluster",
        "reset-password",
    ]);
    let refused = reset.env_remove("CORELOG_ROOT_PASSWORD").output().unwrap();
    assert!(
        String::from_utf8_lossy(&refused.stderr).contains("new password in CORELOG_ROOT_PASSWORD")
    );
    assert!(reset.env("CORELOG_ROOT_PASSWORD", "a new one").output().unwrap().status.success());
    nodes.stop(0);
    let leader = nodes.address(nodes.leader());
    Client::connect(leader).log_in("a new one").done();
    assert_ne!(Client::connect(leader).log_in(PASSWORD).eviction(), 0);
    fs::write(nodes.path("0/root-password"), "junk").unwrap();
    nodes.start(0);
    nodes.settle();
    Client::connect(nodes.address(0)).log_in("a new one").done();
}

#[test]
fn the_secret_changes_one_node_at_a_time() {
    let (mut nodes, mut sent) = (Nodes::new(), 0);
    nodes.form();
    create(&mut nodes.log_in(0), 1, &[]);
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
            send_all(&mut nodes.log_in(nodes.leader()), sent..sent + 1, 10);
            sent += 1;
            nodes.start(node);
            nodes.settle();
        }
    }
    assert_serves(&nodes, 0..9);
    assert!((0..3).all(|node| !nodes.log(node).contains("another cluster secret")));
    assert!(nodes.command(0, &["status"]).unwrap_err().contains("another cluster secret"));
}

#[test]
fn a_released_cluster_stays_at_level_1_until_it_is_upgraded() {
    let mut nodes = Nodes::new();
    let archive = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/format-5.tar.gz");
    corelog_testkit::archive::extract(&archive, &nodes.path(""));
    fs::rename(nodes.path("killed"), nodes.path("0")).unwrap();
    (0..2).for_each(|node| nodes.start(node));
    for node in 0..2 {
        let status = nodes.command(0, &["add", &nodes.peer(node)]).unwrap();
        assert!(status.contains("Level 1; run `--cluster upgrade`"), "{status}");
    }
    until("logged", || nodes.log(0).contains("run `--cluster upgrade`"));
    let checkpoint = nodes.path("1/cluster/checkpoint");
    assert_eq!(fs::read(&checkpoint).unwrap()[12], 1);
    assert!(nodes.command(1, &["upgrade"]).unwrap().contains("Level 2."));
    until("stored", || fs::read(&checkpoint).unwrap()[12] == 2);
    nodes.command(0, &["remove", &nodes.peer(0)]).unwrap();
    nodes.stop(0);
    assert_eq!(
        payloads(&mut nodes.log_in(nodes.leader())),
        ["before", "small", "LLLLLLLL", "last"]
    );
}

#[test]
fn a_sole_voter_hands_over_before_it_is_replaced() {
    let mut nodes = Nodes::new();
    (0..2).for_each(|node| nodes.start(node));
    nodes.command(0, &["init"]).unwrap();
    nodes.command(0, &["replace", &nodes.peer(0), &nodes.peer(1)]).unwrap();
    assert_eq!((nodes.metric(0, "corelog_broker_cluster_leader"), nodes.leader()), (0, 1));
    until("logged", || nodes.log(0).contains("it is being removed"));
}

#[test]
fn a_force_init_that_has_failed_does_not_take_effect_later() {
    let mut nodes = Nodes::new();
    nodes.form();
    (1..3).for_each(|node| nodes.stop(node));
    until("without a majority", || nodes.ready(0).0 == 503);
    // The next run cannot store its identity.
    let obstacle = nodes.path("0/cluster/node");
    fs::remove_file(&obstacle).unwrap();
    fs::create_dir(&obstacle).unwrap();
    let args = [
        "--cluster-listen",
        &nodes.peer(0),
        "--cluster-secret-file",
        "plain",
        "--cluster",
        "force-init",
    ];
    let command = crate::program::Program(nodes.program(&args).spawn().unwrap());
    until("paused", || nodes.ready(0).1.contains("cannot write"));
    drop(command);
    fs::remove_dir(&obstacle).unwrap();
    until("running", || !nodes.ready(0).1.contains("paused"));
    assert!(nodes.command(0, &["status"]).unwrap().contains(&nodes.peer(2)));
}

#[test]
fn the_backup_of_a_member_starts_a_cluster_of_its_own() {
    let mut nodes = Nodes::new();
    nodes.form();
    let mut client = nodes.log_in(0);
    create(&mut client, 1, &[]);
    send_all(&mut client, 0..3, 10);
    nodes.run(&["--data", "0", "--backup", "3"]).unwrap();
    (0..3).for_each(|node| nodes.kill(node));
    nodes.start(3);
    nodes.command(3, &["init"]).unwrap();
    assert_serves(&nodes, 0..3);
}

#[test]
fn format_6_keeps_its_starts_and_its_suspect_mark() {
    let archive = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/format-6.tar.gz");
    for directory in ["closed", "killed", "suspect"] {
        let mut nodes = Nodes::new();
        corelog_testkit::archive::extract(&archive, &nodes.path(""));
        fs::rename(nodes.path(directory), nodes.path("0")).unwrap();
        nodes.start(0);
        if directory == "suspect" {
            until("suspect", || nodes.ready(0).1.contains("suspect"));
            nodes.command(0, &["force-init"]).unwrap();
        }
        assert_serves(&nodes, 8..11);
        assert_eq!(nodes.metric(0, "corelog_broker_cluster_level"), 2);
    }
}
