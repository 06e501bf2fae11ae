//! Recovery from damaged files on one or several nodes.

use std::fs;
use std::path::{Path, PathBuf};

use corelog_testkit::small_disk::run;
use corelog_testkit::wait::until;

use super::form_cluster;
use crate::messages::options_block;
use crate::nodes::Nodes;
use crate::nodes::segments::{LARGE, PARTITION, await_stored, flip_bit, segments};

#[test]
fn a_node_with_a_damaged_entry_log_cannot_outvote_an_intact_one() {
    let mut nodes = form_cluster(&[]);
    nodes.settle();
    nodes.stop(2);
    nodes.send_all(0..50, 10);
    (0..2).for_each(|node| nodes.kill(node));
    flip_bit(&nodes.path("1/cluster/log"), 3);
    nodes.start_all(1..3);
    nodes.await_log(2, "may have lost entries");
    nodes.await_unready(1, "suspect");
    nodes.await_unready(2, "does not vote");
    nodes.start(0);
    nodes.assert_serves(0..50);
    nodes.keep_only(1);
    nodes.assert_serves(0..50);
}

#[test]
fn a_suspect_majority_stays_unavailable_until_force_init() {
    let mut nodes = form_cluster(&[]);
    nodes.send_all(0..5, 10);
    nodes.settle();
    nodes.stop_all();
    (0..2).for_each(|node| flip_bit(&nodes.data(node).join("cluster/log"), 3));
    nodes.start_all(0..2);
    for node in 0..2 {
        nodes.await_unready(node, "corelog-broker cluster force-init");
    }
    nodes.command(1, &["force-init"]).unwrap();
    nodes.assert_serves(0..5);
}

#[test]
fn nodes_that_are_damaged_in_different_ranges_repair_each_other() {
    let mut nodes = form_cluster(&[]);
    nodes.send_all(0..14, LARGE);
    nodes.settle();
    nodes.stop_all();
    let bytes =
        |root: &Path| segments(root).iter().map(|path| fs::read(path).unwrap()).collect::<Vec<_>>();
    let intact = bytes(&nodes.data(0)).concat();
    flip_bit(&nodes.data(0), 5);
    fs::remove_file(&segments(&nodes.data(1))[0]).unwrap();
    fs::remove_file(nodes.data(1).join(PARTITION).join("manifest")).unwrap();
    flip_bit(&nodes.data(2), 6);
    fs::remove_file(&segments(&nodes.data(2))[3]).unwrap();
    nodes.start_all(0..3);
    nodes.assert_serves(0..14);
    nodes.settle();
    for node in ["0", "1", "2"] {
        nodes.run(&["--data", node, "scrub"]).unwrap();
    }
    nodes.stop_all();
    for node in 0..3 {
        assert!(bytes(&nodes.data(node)).concat() == intact, "node {node}");
    }
}

#[test]
fn a_refill_logs_no_error_even_across_a_restart_but_corruption_does() {
    let mut nodes = form_cluster(&["--cluster-checkpoint", "100ms"]);
    nodes.send_all(0..6, LARGE);
    nodes.settle();
    nodes.await_checkpoint(2, || nodes.commit_entry());
    nodes.stop_all();
    fs::remove_dir_all(nodes.data(2).join("streams")).unwrap();
    nodes.start(2);
    let record = nodes.data(2).join(PARTITION).join("00000000000000000000.damaged");
    until("a record of the hole", || record.exists(), |exists| *exists);
    nodes.stop(2);
    nodes.start_all([2, 0, 1]);
    nodes.settle();
    let log = nodes.await_log(2, "segment_repaired");
    assert!(log.contains("partition_refilling"), "{log}");
    // Ignore errors about unavailable peers: on a slow machine, node 2 may try to copy the
    // partition before the other nodes have started.
    let is_alarm = |line: &&str| line.contains(" ERROR ") && !line.contains("is unavailable");
    assert_eq!(log.lines().find(is_alarm), None);
    assert_eq!(nodes.http(2).metric("corelog_corrupt_reads_total"), 0.0);
    flip_bit(&nodes.data(2), 1);
    nodes.run(&["--data", "2", "scrub"]).unwrap();
    nodes.await_log(2, "ERROR corelog::damage scrub_found_damage");
}

#[test]
fn a_node_that_returns_with_the_last_copy_repairs_the_others_after_later_sends() {
    let mut nodes = form_cluster(&["--cluster-checkpoint", "1h"]);
    nodes.settle();
    nodes.stop(2);
    nodes.options = vec!["--cluster-checkpoint", "100ms"];
    nodes.start(2);
    nodes.settle();
    nodes.stop(1);
    nodes.send_all(0..10, 70_000);
    nodes.send_all(10..20, 100);
    nodes.settle();
    // Wait for two checkpoints, because the first may have begun before the last send and so may
    // not cover it.
    (0..2).for_each(|_| nodes.await_checkpoint(2, || nodes.commit_entry()));
    nodes.kill(0);
    nodes.kill(2);
    fs::remove_dir_all(nodes.data(2).join(PARTITION)).unwrap();
    nodes.start_all(1..3);
    nodes.send_all(20..25, 100);
    nodes.await_unready(1, "messages left");
    nodes.start(0);
    nodes.settle();
    nodes.assert_serves(0..25);
}

/// Replaces the only undamaged node. Message 5 is then lost everywhere, and messages 1 and 2 on one
/// node each.
fn replace_the_only_intact_node(checkpoint: &'static str) {
    let mut nodes = form_cluster(&["--cluster-checkpoint", checkpoint]);
    nodes.send_all(0..10, LARGE);
    nodes.settle();
    nodes.stop_all();
    for (node, offset) in [(0, 1), (1, 2), (0, 5), (1, 5)] {
        flip_bit(&nodes.data(node), offset);
    }
    fs::remove_dir_all(nodes.data(2)).unwrap();
    nodes.start_all(0..3);
    nodes.command(0, &["replace", &nodes.peer(2), &nodes.peer(2)]).unwrap();
    nodes.keep_only(2);
    assert_eq!(nodes.consume(0), ((0..5).collect(), 4011));
    assert_eq!(nodes.consume(6), ((6..10).collect(), 0));
}

#[test]
fn a_new_node_catching_up_by_entries_gets_intact_copies_and_a_gap_for_lost_data() {
    replace_the_only_intact_node("1h");
}

#[test]
fn a_new_node_catching_up_by_snapshot_gets_intact_copies_and_a_gap_for_lost_data() {
    replace_the_only_intact_node("100ms");
}

#[test]
fn a_follower_with_a_rolled_back_directory_catches_up() {
    let mut nodes = form_cluster(&[]);
    nodes.stop(2);
    run(std::process::Command::new("cp").arg("-a").args([nodes.data(2), nodes.path("older")]));
    nodes.start(2);
    nodes.send_all(0..5, LARGE);
    nodes.settle();
    nodes.stop(2);
    fs::remove_dir_all(nodes.data(2)).unwrap();
    fs::rename(nodes.path("older"), nodes.data(2)).unwrap();
    nodes.start(2);
    nodes.keep_only(2);
    nodes.assert_serves(0..5);
}

/// Checks that batch 3 is repaired when its only intact copy is in the quarantine of node 1, which
/// has also lost the Raft entries that refer to the batch.
fn heal_from_a_peers_quarantine(is_checkpointed: bool) {
    let mut nodes = Nodes::new();
    nodes.options = vec!["--cluster-checkpoint", "1h"];
    nodes.start_all(1..3);
    if is_checkpointed {
        nodes.options = vec!["--cluster-checkpoint", "100ms"];
    }
    nodes.start(0);
    nodes.join(3);
    nodes.create(1, &options_block(&[("segment_size", "4MiB")]));
    nodes.send_all(0..1, LARGE);
    nodes.settle();
    nodes.stop(2);
    let with_bytes = |path: PathBuf| (fs::read(&path).unwrap(), path);
    let marks = [0, 1].map(|node| with_bytes(nodes.data(node).join(PARTITION).join("manifest")));
    let (earlier, entries) = with_bytes(segments(&nodes.path("1/cluster/log")).pop().unwrap());
    nodes.send_all(1..7, LARGE);
    // If `is_checkpointed`, send three more messages. Each causes a new checkpoint on node 0, which
    // then purges the Raft entries of the earlier batches.
    let end = if is_checkpointed { 10 } else { 7 };
    for offset in 7..end {
        nodes.await_checkpoint(0, || nodes.send_all(offset..offset + 1, LARGE));
    }
    (0..2).for_each(|node| nodes.kill(node));
    marks.iter().for_each(|(bytes, path)| fs::write(path, bytes).unwrap());
    flip_bit(&nodes.data(0), 3);
    flip_bit(&nodes.data(1), 1);
    let mut bytes = fs::read(&entries).unwrap();
    let first_new = bytes.iter().zip(&earlier).take_while(|(now, then)| now == then).count();
    bytes[first_new + corelog::format::BATCH_HEADER_LEN] ^= 1;
    fs::write(entries, bytes).unwrap();

    nodes.start_all([0, 2]);
    if !is_checkpointed {
        nodes.await_log(0, "may have it is unavailable (node");
    }
    nodes.start(1);
    nodes.settle();
    nodes.await_log(1, "may have lost acknowledged entries");
    nodes.assert_serves(0..end);
    (0..3).for_each(|node| await_stored(&nodes.data(node), 3));
}

#[test]
fn the_batch_of_an_entry_is_repaired_from_a_peers_quarantine() {
    heal_from_a_peers_quarantine(false);
}

#[test]
fn a_checkpointed_batch_is_repaired_from_a_peers_quarantine() {
    heal_from_a_peers_quarantine(true);
}

#[test]
fn a_leader_whose_files_are_removed_while_running_recovers_after_a_restart() {
    let mut nodes = form_cluster(&[]);
    nodes.send_all(0..2, LARGE);
    nodes.settle();
    let node = nodes.leader();
    fs::rename(nodes.data(node).join(PARTITION), nodes.path("away")).unwrap();
    nodes.await_unready(node, "removed, moved or replaced");
    nodes.send_all(2..4, LARGE);
    nodes.kill(node);
    nodes.start(node);
    nodes.keep_only(node);
    nodes.assert_serves(0..4);
}
