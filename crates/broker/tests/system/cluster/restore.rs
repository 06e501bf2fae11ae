//! Recovery of the replicated files that a node needs to start: credentials, the catalog and
//! partition directories.

use std::fs;
use std::path::Path;

use corelog_testkit::copy_consistent_snapshot;
use corelog_testkit::wait::until;

use super::form_cluster;
use super::links::NetworkProxies;
use crate::accounts::USER_PASSWORD;
use crate::client::{encode_name, join};
use crate::messages::encode_topic_path;
use crate::nodes::TestCluster;
use crate::nodes::segments::{LARGE_PAYLOAD_BYTES, PARTITION_DIR, await_message_in_segment};

/// Restarts node 2 after `damage`, and waits until it has caught up.
fn damage_and_restart_node(nodes: &mut TestCluster, damage: impl FnOnce(&TestCluster)) {
    nodes.await_all_caught_up();
    nodes.stop(2);
    damage(nodes);
    nodes.start(2);
    nodes.await_all_caught_up();
}

#[test]
fn damaged_credential_files_are_rewritten() {
    let mut nodes = form_cluster(&[]);
    nodes.execute_on_leader(
        141,
        &join([&encode_name("alice"), &encode_name(USER_PASSWORD), &[1, 0]]),
    );
    nodes.await_all_caught_up();
    // Byte 14 of the users file is its format version.
    for (name, at) in [("users", 60), ("users", 14), ("root-password", 0)] {
        let path = nodes.data_dir(2).join(name);
        let intact = fs::read(nodes.data_dir(0).join(name)).unwrap();
        let mut damaged = intact.clone();
        damaged[at] ^= 2;
        damage_and_restart_node(&mut nodes, |_| fs::write(&path, &damaged).unwrap());
        assert!(fs::read(&path).unwrap() == intact, "{name}, byte {at}");
        assert!(fs::read(path.with_extension("damaged")).unwrap() == damaged);
    }
}

#[test]
fn the_catalog_and_partition_directories_are_restored_from_the_peers() {
    let mut nodes = form_cluster(&[]);
    let catalog = nodes.path("2/catalog.redb");
    let mut older = Vec::new();
    nodes.send_messages(0..2, LARGE_PAYLOAD_BYTES);
    // The topic is also purged while the node is down, so the node's partition directory has an
    // incarnation that the leader's catalog no longer lists.
    damage_and_restart_node(&mut nodes, |nodes| {
        older = fs::read(&catalog).unwrap();
        fs::remove_file(&catalog).unwrap();
        nodes.execute_on_leader(135, &encode_topic_path());
        nodes.send_messages(0..5, LARGE_PAYLOAD_BYTES);
    });
    assert!(!nodes.log_output(2).contains("directory_"));
    damage_and_restart_node(&mut nodes, |_| fs::write(&catalog, &older).unwrap());
    damage_and_restart_node(&mut nodes, |_| fs::write(&catalog, &older[..5000]).unwrap());
    damage_and_restart_node(&mut nodes, |nodes| {
        fs::remove_dir_all(nodes.path("2/streams")).unwrap()
    });
    nodes.run_broker_cli(&["--data", "2", "scrub"]).unwrap();
    nodes.remove_all_members_except(2);
    nodes.assert_serves(0..5);
}

#[test]
fn a_committed_batch_survives_an_election_among_nodes_that_lost_or_never_had_its_data() {
    let mut nodes = form_cluster(&[]);
    nodes.await_all_caught_up();
    nodes.kill(2);
    nodes.send_messages(0..1, LARGE_PAYLOAD_BYTES);
    (0..2).for_each(|node| nodes.kill(node));
    fs::remove_dir_all(nodes.path("1/streams")).unwrap();
    nodes.start_all(1..3);
    nodes.await_logged(1, "may have it is unavailable");
    nodes.start(0);
    nodes.await_all_caught_up();
    nodes.assert_serves(0..1);
}

#[test]
fn a_node_that_waits_for_a_catalog_is_alive_but_not_ready() {
    let mut nodes = form_cluster(&[]);
    nodes.await_all_caught_up();
    (0..3).for_each(|node| nodes.kill(node));
    fs::remove_file(nodes.path("2/catalog.redb")).unwrap();
    nodes.spawn(2);
    nodes.process(2).await_log("catalog_wanted");
    assert_eq!((nodes.http(2).get("/health").0, nodes.readiness_status_and_body(2).0), (200, 503));
}

#[test]
fn a_node_is_ready_only_after_it_has_copied_its_missing_messages() {
    let mut nodes = TestCluster::new();
    let links = NetworkProxies::start_cluster_behind_proxies(&mut nodes, 3);
    nodes.create_test_topic(1, &[]);
    nodes.send_messages(0..6, LARGE_PAYLOAD_BYTES);
    for node in 0..3 {
        nodes.await_all_caught_up();
        nodes.stop(node);
        let leader = nodes.await_leader();
        nodes.await_all_caught_up();
        fs::remove_dir_all(nodes.data_dir(node).join("streams")).unwrap();
        links.drop_large_batches(true);
        nodes.start(node);
        let status = || nodes.run_cluster_command(leader, &["status"]).unwrap();
        until("what remains", status, |it| it.contains("has 6 messages left to copy"));
        nodes.await_unready(node, "6 messages left");
        links.drop_large_batches(false);
    }
    nodes.remove_all_members_except(2);
    nodes.assert_serves(0..6);
}

#[test]
fn a_streams_directory_restored_from_before_a_topic_purge_is_brought_up_to_date() {
    let mut nodes = form_cluster(&[]);
    let streams = nodes.path("2/streams");
    let volume = nodes.path("volume");
    nodes.send_messages(0..2, LARGE_PAYLOAD_BYTES);
    damage_and_restart_node(&mut nodes, |_| fs::rename(&streams, &volume).unwrap());
    nodes.execute_on_leader(135, &encode_topic_path());
    nodes.send_messages(0..3, LARGE_PAYLOAD_BYTES);
    damage_and_restart_node(&mut nodes, |_| {
        fs::remove_dir_all(&streams).unwrap();
        fs::rename(&volume, &streams).unwrap();
    });
    assert!(
        nodes.data_dir(2).join(PARTITION_DIR).with_extension("kept-1").join("manifest").exists()
    );
    assert!(!nodes.log_output(2).contains("rebuild-catalog"));
    nodes.remove_all_members_except(2);
    nodes.assert_serves(0..3);
}

/// Kills a leader that has an uncommitted send at offset 2, commits another message there, and
/// starts the node without its `streams` directory, which is kept as `volume`. Returns that node.
fn start_former_leader_without_its_volume() -> (TestCluster, NetworkProxies, usize) {
    let mut nodes = TestCluster::new();
    nodes.extra_args = vec!["--cluster-checkpoint", "100ms", "--stop-timeout", "0s"];
    let links = NetworkProxies::start_cluster_behind_proxies(&mut nodes, 3);
    nodes.create_test_topic(1, &[]);
    nodes.send_messages(0..2, 100);
    nodes.await_all_caught_up();
    let node = links.isolate_leader_with_uncommitted_send(&nodes);
    nodes.kill(node);
    let streams = nodes.data_dir(node).join("streams");
    let volume = nodes.path("volume");
    fs::rename(&streams, &volume).unwrap();
    links.reconnect_all();
    nodes.send_messages(2..3, 100);
    nodes.start(node);
    (nodes, links, node)
}

#[test]
fn a_volume_that_appears_under_a_running_node_is_not_adopted() {
    let (mut nodes, _links, node) = start_former_leader_without_its_volume();
    nodes.await_all_caught_up();
    let streams = nodes.data_dir(node).join("streams");
    let volume = nodes.path("volume");
    await_message_in_segment(&nodes.data_dir(node), 2);
    let segment = |streams: &Path| {
        let dir = streams.join(PARTITION_DIR.strip_prefix("streams/").unwrap());
        fs::read(dir.join(format!("{:020}.log", 0))).unwrap()
    };
    let before = segment(&volume);
    fs::rename(&streams, nodes.path("hidden")).unwrap();
    fs::rename(&volume, &streams).unwrap();
    nodes.await_logged(node, "files_removed");
    nodes.send_messages(3..6, LARGE_PAYLOAD_BYTES);
    // The node pauses at its first write. Its recovery must then fail too.
    let progress =
        || (nodes.log_output(node).matches("node_paused").count(), segment(&streams) != before);
    until("a failed recovery", progress, |(pauses, has_changed)| *pauses >= 2 || *has_changed);
    nodes.kill(node);
    assert!(segment(&streams) == before, "the node has changed the volume");
    nodes.start(node);
    nodes.await_all_caught_up();
    nodes.remove_all_members_except(node);
    nodes.assert_serves(0..6);
}

#[test]
fn restoring_an_old_streams_directory_does_not_bring_back_an_uncommitted_send() {
    let (mut nodes, _links, node) = start_former_leader_without_its_volume();
    let streams = nodes.data_dir(node).join("streams");
    let volume = nodes.path("volume");
    // Restore the old `streams` directory, which holds the uncommitted message at offset 2, three
    // times. In the first case its log is as long as the committed one, and in the others it is
    // shorter. The last case also removes `cluster/forks`, which records the offsets that were
    // reassigned, because earlier releases did not write it.
    for (later_sends, has_forks) in [(3..3, true), (3..5, true), (5..5, false)] {
        nodes.send_messages(later_sends, 100);
        nodes.await_all_caught_up();
        (0..2).for_each(|_| {
            nodes.write_and_await_checkpoint(node, || nodes.commit_dummy_raft_entry())
        });
        nodes.kill(node);
        copy_consistent_snapshot(&volume, &streams);
        if has_forks {
            let backup = nodes.run_broker_cli(&["--data", &node.to_string(), "backup", "backup"]);
            assert!(backup.as_ref().is_err_and(|it| it.contains("abandoned")), "{backup:?}");
            let _ = fs::remove_dir_all(nodes.path("backup"));
        } else {
            fs::remove_dir_all(nodes.data_dir(node).join("cluster/forks")).unwrap();
        }
        nodes.start(node);
        nodes.await_all_caught_up();
        await_message_in_segment(&nodes.data_dir(node), 2);
    }
    assert_eq!(nodes.log_output(node).matches("00000000000000000002.stale-3-").count(), 3);
    nodes.remove_all_members_except(node);
    nodes.assert_serves(0..5);
}
