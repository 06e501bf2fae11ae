//! The replicated files that a node needs to start: credentials, the catalog and partition directories.

use std::fs;

use super::healing::{LARGE, assert_serves, formed, send_all};
use crate::nodes::Nodes;
use crate::accounts::create_user;
use crate::messages::topic;
use crate::observe::{get, until};
use crate::program::Program;

/// Restarts node 2 after `damage`, and waits until it has caught up.
fn restart_after(nodes: &mut Nodes, damage: impl FnOnce(&Nodes)) {
    nodes.settle();
    nodes.stop(2);
    damage(nodes);
    nodes.start(2);
    nodes.settle();
}

#[test]
fn damaged_credential_files_are_rewritten() {
    let (mut nodes, mut client) = formed(&[]);
    create_user(&mut client, "alice", &[0]).done();
    // Byte 14 is the version.
    for (name, at) in [("users", 60), ("users", 14), ("root-password", 0)] {
        let path = nodes.path("2").join(name);
        let sound = fs::read(nodes.path("0").join(name)).unwrap();
        let mut damaged = sound.clone();
        damaged[at] ^= 2;
        restart_after(&mut nodes, |_| fs::write(&path, &damaged).unwrap());
        assert!(fs::read(&path).unwrap() == sound, "{name}, byte {at}");
        assert!(fs::read(path.with_extension("damaged")).unwrap() == damaged);
    }
}

#[test]
fn the_catalog_and_partition_directories_are_restored_from_the_peers() {
    let (mut nodes, mut client) = formed(&[]);
    let (catalog, mut older) = (nodes.path("2/catalog.redb"), Vec::new());
    send_all(&mut client, 0..2, LARGE);
    // The node also misses a purge, so its partition is one that the leader no longer lists.
    restart_after(&mut nodes, |_| {
        older = fs::read(&catalog).unwrap();
        fs::remove_file(&catalog).unwrap();
        client.ask(135, &topic()).done();
        send_all(&mut client, 0..5, LARGE);
    });
    assert!(!nodes.log(2).contains("directory_"));
    restart_after(&mut nodes, |_| fs::write(&catalog, &older).unwrap());
    restart_after(&mut nodes, |_| fs::write(&catalog, &older[..5000]).unwrap());
    restart_after(&mut nodes, |nodes| fs::remove_dir_all(nodes.path("2/streams")).unwrap());
    nodes.run(&["--data", "2", "--scrub"]).unwrap();
    for node in [1, 0] {
        nodes.command(2, &["remove", &nodes.peer(node)]).unwrap();
        nodes.kill(node);
    }
    assert_serves(&nodes, 0..5);
}

#[test]
fn a_node_that_has_lost_a_directory_still_votes_for_its_batches() {
    let (mut nodes, mut client) = formed(&[]);
    nodes.settle();
    nodes.kill(2);
    send_all(&mut client, 0..1, LARGE);
    (0..2).for_each(|node| nodes.kill(node));
    fs::remove_dir_all(nodes.path("1/streams")).unwrap();
    (1..3).for_each(|node| nodes.start(node));
    until("waiting for node 0", || nodes.log(1).contains("may have it is unavailable"));
    nodes.start(0);
    nodes.settle();
    assert_serves(&nodes, 0..1);
}

#[test]
fn a_node_that_waits_for_a_catalog_is_alive_but_not_ready() {
    let (mut nodes, _client) = formed(&[]);
    nodes.settle();
    (0..3).for_each(|node| nodes.kill(node));
    fs::remove_file(nodes.path("2/catalog.redb")).unwrap();
    let (http, mut command) =
        (nodes.metrics(2), nodes.program(&["--data", "2", "--cluster-secret-file", "secret"]));
    command.args([
        "--listen",
        &nodes.address(2).to_string(),
        "--metrics",
        &http.to_string(),
        "--cluster-listen",
        &nodes.peer(2),
    ]);
    let _node =
        Program(command.stderr(fs::File::create(nodes.path("2.log")).unwrap()).spawn().unwrap());
    until("waiting", || nodes.log(2).contains("catalog_wanted"));
    assert_eq!((get(http, "/health").0, get(http, "/ready").0), (200, 503));
}
