//! Recovery of the replicated files that a node needs to start: credentials, the catalog and
//! partition directories.

use std::fs;

use corelog_testkit::copy_at_one_moment;
use corelog_testkit::wait::until;

use super::form_cluster;
use super::links::Links;
use crate::accounts::SECRET;
use crate::client::{join, name};
use crate::messages::topic;
use crate::nodes::Nodes;
use crate::nodes::leader_client::{Refusal, label, try_send};
use crate::nodes::segments::{LARGE, PARTITION, await_stored};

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
    let mut nodes = form_cluster(&[]);
    nodes.change(141, &join([&name("alice"), &name(SECRET), &[1, 0]]));
    nodes.settle();
    // Byte 14 of the users file is its format version.
    for (name, at) in [("users", 60), ("users", 14), ("root-password", 0)] {
        let path = nodes.data(2).join(name);
        let intact = fs::read(nodes.data(0).join(name)).unwrap();
        let mut damaged = intact.clone();
        damaged[at] ^= 2;
        restart_after(&mut nodes, |_| fs::write(&path, &damaged).unwrap());
        assert!(fs::read(&path).unwrap() == intact, "{name}, byte {at}");
        assert!(fs::read(path.with_extension("damaged")).unwrap() == damaged);
    }
}

#[test]
fn the_catalog_and_partition_directories_are_restored_from_the_peers() {
    let mut nodes = form_cluster(&[]);
    let (catalog, mut older) = (nodes.path("2/catalog.redb"), Vec::new());
    nodes.send_all(0..2, LARGE);
    // The topic is also purged while the node is down, so the node's partition directory has an
    // incarnation that the leader's catalog no longer lists.
    restart_after(&mut nodes, |nodes| {
        older = fs::read(&catalog).unwrap();
        fs::remove_file(&catalog).unwrap();
        nodes.change(135, &topic());
        nodes.send_all(0..5, LARGE);
    });
    assert!(!nodes.log(2).contains("directory_"));
    restart_after(&mut nodes, |_| fs::write(&catalog, &older).unwrap());
    restart_after(&mut nodes, |_| fs::write(&catalog, &older[..5000]).unwrap());
    restart_after(&mut nodes, |nodes| fs::remove_dir_all(nodes.path("2/streams")).unwrap());
    nodes.run(&["--data", "2", "--scrub"]).unwrap();
    nodes.keep_only(2);
    nodes.assert_serves(0..5);
}

#[test]
fn a_node_that_has_lost_a_directory_still_votes_for_its_batches() {
    let mut nodes = form_cluster(&[]);
    nodes.settle();
    nodes.kill(2);
    nodes.send_all(0..1, LARGE);
    (0..2).for_each(|node| nodes.kill(node));
    fs::remove_dir_all(nodes.path("1/streams")).unwrap();
    nodes.start_all(1..3);
    nodes.await_log(1, "may have it is unavailable");
    nodes.start(0);
    nodes.settle();
    nodes.assert_serves(0..1);
}

#[test]
fn a_node_that_waits_for_a_catalog_is_alive_but_not_ready() {
    let mut nodes = form_cluster(&[]);
    nodes.settle();
    (0..3).for_each(|node| nodes.kill(node));
    fs::remove_file(nodes.path("2/catalog.redb")).unwrap();
    nodes.spawn(2);
    nodes.process(2).await_log("catalog_wanted");
    assert_eq!((nodes.http(2).get("/health").0, nodes.ready(2).0), (200, 503));
}

#[test]
fn a_node_is_ready_only_after_it_has_copied_its_missing_messages() {
    let mut nodes = Nodes::new();
    let links = Links::form(&mut nodes, 3);
    nodes.create(1, &[]);
    nodes.send_all(0..6, LARGE);
    for node in 0..3 {
        nodes.settle();
        nodes.stop(node);
        let leader = nodes.leader();
        nodes.settle();
        fs::remove_dir_all(nodes.data(node).join("streams")).unwrap();
        links.change(|conditions| conditions.drops_batches = true);
        nodes.start(node);
        let status = || nodes.command(leader, &["status"]).unwrap();
        until("what remains", status, |it| it.contains("has 6 messages left to copy"));
        nodes.await_unready(node, "6 messages left");
        links.change(|conditions| conditions.drops_batches = false);
    }
    nodes.keep_only(2);
    nodes.assert_serves(0..6);
}

#[test]
fn a_volume_that_has_missed_a_purge_is_brought_up_to_date() {
    let mut nodes = form_cluster(&[]);
    let (streams, volume) = (nodes.path("2/streams"), nodes.path("volume"));
    nodes.send_all(0..2, LARGE);
    restart_after(&mut nodes, |_| fs::rename(&streams, &volume).unwrap());
    nodes.change(135, &topic());
    nodes.send_all(0..3, LARGE);
    restart_after(&mut nodes, |_| {
        fs::remove_dir_all(&streams).unwrap();
        fs::rename(&volume, &streams).unwrap();
    });
    assert!(nodes.data(2).join(PARTITION).with_extension("kept-1").join("manifest").exists());
    assert!(!nodes.log(2).contains("rebuild-catalog"));
    nodes.keep_only(2);
    nodes.assert_serves(0..3);
}

#[test]
fn a_returning_volume_does_not_bring_back_an_unacknowledged_send() {
    const ABANDONED: u64 = 99;
    let mut nodes = Nodes::new();
    nodes.options = vec!["--cluster-checkpoint", "100ms", "--stop-timeout", "0s"];
    let links = Links::form(&mut nodes, 3);
    nodes.create(1, &[]);
    nodes.send_all(0..2, 100);
    nodes.settle();
    links.change(|conditions| conditions.drops_batches = true);
    let payload = label(ABANDONED) + &"x".repeat(LARGE);
    let node = nodes.on_leader(|leader| {
        let mut client = nodes.try_log_in(leader)?;
        // The leader's leadership lease is still valid just after its links are cut, so it accepts
        // and stores the send. It cannot commit it, and later closes the connection.
        links.change(|it| it.cut = nodes.others(leader).iter().map(|to| (leader, *to)).collect());
        match try_send(&mut client, 0, &payload).unwrap_err() {
            Refusal::Closed => Ok(leader),
            refusal => {
                links.change(|it| it.cut.clear());
                Err(refusal)
            }
        }
    });
    await_stored(&nodes.data(node), ABANDONED);
    nodes.kill(node);
    let (streams, volume) = (nodes.data(node).join("streams"), nodes.path("volume"));
    fs::rename(&streams, &volume).unwrap();
    links.change(|it| (it.cut, it.drops_batches) = (Vec::new(), false));
    nodes.send_all(2..3, 100);
    nodes.start(node);
    // Restore the old `streams` directory, which holds the uncommitted message at offset 2, three
    // times. In the first case its log is as long as the committed one, and in the others it is
    // shorter. The last case also removes `cluster/forks`, which records the offsets that were
    // reassigned, because earlier releases did not write it.
    for (later_sends, has_forks) in [(3..3, true), (3..5, true), (5..5, false)] {
        nodes.send_all(later_sends, 100);
        nodes.settle();
        (0..2).for_each(|_| nodes.await_checkpoint(node, || nodes.commit_entry()));
        nodes.kill(node);
        copy_at_one_moment(&volume, &streams);
        if has_forks {
            let backup = nodes.run(&["--data", &node.to_string(), "--backup", "backup"]);
            assert!(backup.as_ref().is_err_and(|it| it.contains("abandoned")), "{backup:?}");
            let _ = fs::remove_dir_all(nodes.path("backup"));
        } else {
            fs::remove_dir_all(nodes.data(node).join("cluster/forks")).unwrap();
        }
        nodes.start(node);
        nodes.settle();
        await_stored(&nodes.data(node), 2);
    }
    assert_eq!(nodes.log(node).matches("00000000000000000002.stale-3-").count(), 3);
    nodes.keep_only(node);
    nodes.assert_serves(0..5);
}
