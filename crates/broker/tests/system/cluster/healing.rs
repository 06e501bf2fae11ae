//! Recovery from damaged files on one or several nodes.

use std::fs;
use std::path::{Path, PathBuf};

use corelog_testkit::small_disk::run_command;
use corelog_testkit::wait::until;

use super::form_cluster;
use crate::nodes::TestCluster;
use crate::nodes::segments::{
    LARGE_PAYLOAD_BYTES, PARTITION_DIR, await_message_in_segment, flip_bit_in_message,
    segment_paths,
};

#[test]
fn a_node_with_a_damaged_raft_log_does_not_vote_so_no_committed_message_is_lost() {
    let mut nodes = form_cluster(&[]);
    nodes.await_all_caught_up();
    nodes.stop(2);
    nodes.send_messages(0..50, 10);
    (0..2).for_each(|node| nodes.kill(node));
    flip_bit_in_message(&nodes.path("1/cluster/log"), 3);
    nodes.start_all(1..3);
    nodes.await_logged(2, "may have lost entries");
    nodes.await_unready(1, "suspect");
    nodes.await_unready(2, "does not vote");
    nodes.start(0);
    nodes.assert_serves(0..50);
    nodes.remove_all_members_except(1);
    nodes.assert_serves(0..50);
}

#[test]
fn a_majority_with_damaged_raft_logs_stays_unavailable_until_force_init() {
    let mut nodes = form_cluster(&[]);
    nodes.send_messages(0..5, 10);
    nodes.await_all_caught_up();
    nodes.stop_all();
    (0..2).for_each(|node| flip_bit_in_message(&nodes.data_dir(node).join("cluster/log"), 3));
    nodes.start_all(0..2);
    for node in 0..2 {
        nodes.await_unready(node, "corelog-broker cluster force-init");
    }
    nodes.run_cluster_command(1, &["force-init"]).unwrap();
    nodes.assert_serves(0..5);
}

#[test]
fn nodes_that_are_damaged_in_different_ranges_repair_each_other() {
    let mut nodes = form_cluster(&[]);
    nodes.send_messages(0..14, LARGE_PAYLOAD_BYTES);
    nodes.await_all_caught_up();
    nodes.stop_all();
    let bytes = |root: &Path| {
        segment_paths(root).iter().map(|path| fs::read(path).unwrap()).collect::<Vec<_>>()
    };
    let intact = bytes(&nodes.data_dir(0)).concat();
    flip_bit_in_message(&nodes.data_dir(0), 5);
    fs::remove_file(&segment_paths(&nodes.data_dir(1))[0]).unwrap();
    fs::remove_file(nodes.data_dir(1).join(PARTITION_DIR).join("manifest")).unwrap();
    flip_bit_in_message(&nodes.data_dir(2), 6);
    fs::remove_file(&segment_paths(&nodes.data_dir(2))[3]).unwrap();
    nodes.start_all(0..3);
    nodes.assert_serves(0..14);
    nodes.await_all_caught_up();
    for node in ["0", "1", "2"] {
        nodes.run_broker_cli(&["--data", node, "scrub"]).unwrap();
    }
    nodes.stop_all();
    for node in 0..3 {
        assert!(bytes(&nodes.data_dir(node)).concat() == intact, "node {node}");
    }
}

#[test]
fn copying_a_lost_partition_from_peers_logs_no_error_but_later_corruption_does() {
    let mut nodes = form_cluster(&["--cluster-checkpoint", "100ms"]);
    nodes.send_messages(0..6, LARGE_PAYLOAD_BYTES);
    nodes.await_all_caught_up();
    nodes.write_and_await_checkpoint(2, || nodes.commit_dummy_raft_entry());
    nodes.stop_all();
    fs::remove_dir_all(nodes.data_dir(2).join("streams")).unwrap();
    nodes.start(2);
    let record = nodes.data_dir(2).join(PARTITION_DIR).join("00000000000000000000.damaged");
    until("a record of the hole", || record.exists(), |exists| *exists);
    nodes.stop(2);
    nodes.start_all([2, 0, 1]);
    nodes.await_all_caught_up();
    let log = nodes.await_logged(2, "segment_repaired");
    assert!(log.contains("partition_refilling"), "{log}");
    // Ignore errors about unavailable peers: on a slow machine, node 2 may try to copy the
    // partition before the other nodes have started.
    let is_alarm = |line: &&str| line.contains(" ERROR ") && !line.contains("is unavailable");
    assert_eq!(log.lines().find(is_alarm), None);
    assert_eq!(nodes.http(2).metric("corelog_corrupt_reads_total"), 0.0);
    flip_bit_in_message(&nodes.data_dir(2), 1);
    nodes.run_broker_cli(&["--data", "2", "scrub"]).unwrap();
    nodes.await_logged(2, "ERROR corelog::damage scrub_found_damage");
}

#[test]
fn nodes_recover_missing_older_messages_once_the_only_node_that_has_them_restarts() {
    let mut nodes = form_cluster(&["--cluster-checkpoint", "1h"]);
    nodes.await_all_caught_up();
    nodes.stop(2);
    nodes.extra_args = vec!["--cluster-checkpoint", "100ms"];
    nodes.start(2);
    nodes.await_all_caught_up();
    nodes.stop(1);
    nodes.send_messages(0..10, 70_000);
    nodes.send_messages(10..20, 100);
    nodes.await_all_caught_up();
    // Wait for two checkpoints, because the first may have begun before the last send and so may
    // not cover it.
    (0..2).for_each(|_| nodes.write_and_await_checkpoint(2, || nodes.commit_dummy_raft_entry()));
    nodes.kill(0);
    nodes.kill(2);
    fs::remove_dir_all(nodes.data_dir(2).join(PARTITION_DIR)).unwrap();
    nodes.start_all(1..3);
    nodes.send_messages(20..25, 100);
    nodes.await_unready(1, "messages left");
    nodes.start(0);
    nodes.await_all_caught_up();
    nodes.assert_serves(0..25);
}

/// Replaces the only undamaged node. Message 5 is then lost everywhere, and messages 1 and 2 on one
/// node each.
fn check_replacing_the_only_intact_node(checkpoint: &'static str) {
    let mut nodes = form_cluster(&["--cluster-checkpoint", checkpoint]);
    nodes.send_messages(0..10, LARGE_PAYLOAD_BYTES);
    nodes.await_all_caught_up();
    nodes.stop_all();
    for (node, offset) in [(0, 1), (1, 2), (0, 5), (1, 5)] {
        flip_bit_in_message(&nodes.data_dir(node), offset);
    }
    fs::remove_dir_all(nodes.data_dir(2)).unwrap();
    nodes.start_all(0..3);
    nodes.replace(0, 2, 2).unwrap();
    nodes.remove_all_members_except(2);
    assert_eq!(nodes.poll_offsets_and_final_status(0), ((0..5).collect(), 4011));
    assert_eq!(nodes.poll_offsets_and_final_status(6), ((6..10).collect(), 0));
}

#[test]
fn a_new_node_catching_up_by_raft_log_gets_every_message_that_is_intact_on_some_peer() {
    check_replacing_the_only_intact_node("1h");
}

#[test]
fn a_new_node_catching_up_by_snapshot_gets_every_message_that_is_intact_on_some_peer() {
    check_replacing_the_only_intact_node("100ms");
}

#[test]
fn a_follower_with_a_rolled_back_directory_catches_up() {
    let mut nodes = form_cluster(&[]);
    nodes.stop(2);
    run_command(
        std::process::Command::new("cp").arg("-a").args([nodes.data_dir(2), nodes.path("older")]),
    );
    nodes.start(2);
    nodes.send_messages(0..5, LARGE_PAYLOAD_BYTES);
    nodes.await_all_caught_up();
    nodes.stop(2);
    fs::remove_dir_all(nodes.data_dir(2)).unwrap();
    fs::rename(nodes.path("older"), nodes.data_dir(2)).unwrap();
    nodes.start(2);
    nodes.remove_all_members_except(2);
    nodes.assert_serves(0..5);
}

/// Checks that batch 3 is repaired when its only intact copy is in the quarantine of node 1, which
/// has also lost the Raft entries that refer to the batch.
fn check_repair_from_a_peers_quarantine(is_checkpointed: bool) {
    let mut nodes = TestCluster::new();
    nodes.extra_args = vec!["--cluster-checkpoint", "1h"];
    nodes.start_all(1..3);
    if is_checkpointed {
        nodes.extra_args = vec!["--cluster-checkpoint", "100ms"];
    }
    nodes.start(0);
    nodes.bootstrap_running_nodes(3);
    nodes.create_test_topic(1, &[("segment_size", "4MiB")]);
    nodes.send_messages(0..1, LARGE_PAYLOAD_BYTES);
    nodes.await_all_caught_up();
    nodes.stop(2);
    let with_bytes = |path: PathBuf| (fs::read(&path).unwrap(), path);
    let marks =
        [0, 1].map(|node| with_bytes(nodes.data_dir(node).join(PARTITION_DIR).join("manifest")));
    let (earlier, entries) = with_bytes(segment_paths(&nodes.path("1/cluster/log")).pop().unwrap());
    nodes.send_messages(1..7, LARGE_PAYLOAD_BYTES);
    // If `is_checkpointed`, send three more messages. Each causes a new checkpoint on node 0, which
    // then purges the Raft entries of the earlier batches.
    let end = if is_checkpointed { 10 } else { 7 };
    for offset in 7..end {
        nodes.write_and_await_checkpoint(0, || {
            nodes.send_messages(offset..offset + 1, LARGE_PAYLOAD_BYTES)
        });
    }
    (0..2).for_each(|node| nodes.kill(node));
    marks.iter().for_each(|(bytes, path)| fs::write(path, bytes).unwrap());
    flip_bit_in_message(&nodes.data_dir(0), 3);
    flip_bit_in_message(&nodes.data_dir(1), 1);
    let mut bytes = fs::read(&entries).unwrap();
    let first_new = bytes.iter().zip(&earlier).take_while(|(now, then)| now == then).count();
    bytes[first_new + corelog::internal::format::BATCH_HEADER_LEN] ^= 1;
    fs::write(entries, bytes).unwrap();

    nodes.start_all([0, 2]);
    if !is_checkpointed {
        nodes.await_logged(0, "may have it is unavailable (node");
    }
    nodes.start(1);
    nodes.await_all_caught_up();
    nodes.await_logged(1, "may have lost acknowledged entries");
    nodes.assert_serves(0..end);
    (0..3).for_each(|node| await_message_in_segment(&nodes.data_dir(node), 3));
}

#[test]
fn a_batch_that_is_not_yet_checkpointed_is_repaired_from_a_peers_quarantine() {
    check_repair_from_a_peers_quarantine(false);
}

#[test]
fn a_checkpointed_batch_is_repaired_from_a_peers_quarantine() {
    check_repair_from_a_peers_quarantine(true);
}

#[test]
fn a_leader_whose_files_are_removed_while_running_recovers_after_a_restart() {
    let mut nodes = form_cluster(&[]);
    nodes.send_messages(0..2, LARGE_PAYLOAD_BYTES);
    nodes.await_all_caught_up();
    let node = nodes.await_leader();
    fs::rename(nodes.data_dir(node).join(PARTITION_DIR), nodes.path("away")).unwrap();
    nodes.await_unready(node, "removed, moved or replaced");
    nodes.send_messages(2..4, LARGE_PAYLOAD_BYTES);
    nodes.kill(node);
    nodes.start(node);
    nodes.remove_all_members_except(node);
    nodes.assert_serves(0..4);
}
