//! Clusters whose followers have smaller disks than their leader.
//!
//! A leader admits sends based on free-space measurements that are up to half a second old, so it
//! refuses some with status 58 although there is space.

use std::fs::{self, File};
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use corelog_testkit::broker::Signal;
use corelog_testkit::small_disk::{self, MountGuard};
use corelog_testkit::wait::until;
use rustix::fs::{FallocateFlags, fallocate, statvfs};
use rustix::process::{WaitOptions, waitpid};
use tempfile::TempDir;

use crate::client::{encode_string_id, join};
use crate::launch::temp_dir;
use crate::messages::{ENCODED_CONSUMER, STREAM, encode_topic_path};
use crate::nodes::TestCluster;
use crate::nodes::leader_client::{RetryableError, encode_store_offset, try_send};
use crate::nodes::segments::base_offsets;

const DISK_MIB: usize = 64;
/// A small batch is stored both in the Raft log and in its partition. A large one is stored only in
/// its partition.
const SMALL_PAYLOAD_BYTES: usize = 60_000;
const LARGE_PAYLOAD_BYTES: usize = 500_000;

type MountedDisk = ((PathBuf, MountGuard), TempDir);

fn mount_small_disk() -> MountedDisk {
    let dir = temp_dir();
    (small_disk::mount_ext4(dir.path(), DISK_MIB as u64), dir)
}

/// Fills `disk` until only `thousandths` of it are free. The broker tries to keep 125 thousandths
/// free as a reserve.
fn fill_disk_leaving_free(disk: &Path, thousandths: u64) {
    let space = statvfs(disk).unwrap();
    let filler = File::create(disk.join("taken")).unwrap();
    let bytes = (space.f_bavail - space.f_blocks * thousandths / 1000) * space.f_frsize;
    fallocate(filler, FallocateFlags::empty(), 0, bytes).unwrap();
}

/// Puts a directory of node 0 on `disk`.
fn symlink_dir_to_disk(nodes: &TestCluster, name: &str, disk: &Path) {
    let link = nodes.data_dir(0).join(name);
    fs::create_dir_all(link.parent().unwrap()).unwrap();
    symlink(disk, link).unwrap();
}

/// Forms a cluster in which nodes 1, 2 and 0 get the `disks`, in that order.
fn form_cluster_on_disks(disks: &[MountedDisk], checkpoint: &'static str) -> TestCluster {
    let mut nodes = TestCluster::new();
    nodes.extra_args = vec!["--cluster-checkpoint", checkpoint];
    for (((disk, _), _), node) in disks.iter().zip([1, 2, 0]) {
        symlink(disk, nodes.data_dir(node)).unwrap();
    }
    nodes.start_and_bootstrap(3);
    nodes
}

#[test]
fn sends_are_refused_early_enough_that_nearly_full_nodes_can_still_commit_a_deletion() {
    let disks = [mount_small_disk(), mount_small_disk()];
    let nodes = form_cluster_on_disks(&disks, "1s");
    let is_full =
        || nodes.readiness_status_and_body(0).1.contains("no reachable majority has disk space");
    for (partitions, len) in [(1, LARGE_PAYLOAD_BYTES), (16, SMALL_PAYLOAD_BYTES)] {
        nodes.create_test_topic(partitions, &[]);
        let payload = "x".repeat(len);
        let mut sent = 0;
        while nodes.retry_with_leader_client(|client| {
            match try_send(client, sent % partitions, &payload) {
                Err(RetryableError::NotAccepted) if sent > 0 && is_full() => Ok(false),
                result => result.map(|()| true),
            }
        }) {
            sent += 1;
        }
        nodes.execute_on_leader(130, &encode_string_id(STREAM));
        nodes.await_all_caught_up();
    }
}

#[test]
fn a_stream_can_be_deleted_after_another_program_fills_the_disks_of_two_of_three_nodes() {
    let disks = [mount_small_disk(), mount_small_disk()];
    let nodes = form_cluster_on_disks(&disks, "1s");
    nodes.create_test_topic(1, &[]);
    nodes.send_messages(0..24, LARGE_PAYLOAD_BYTES);
    nodes.await_all_caught_up();
    for (node, ((disk, _), _)) in (1..).zip(&disks) {
        let filler = File::create(disk.join("taken")).unwrap();
        let process = nodes.process(node);
        // Freeze the node while its disk is filled. A running node would react by freeing its
        // ballast, the space that it preallocates for a full disk. ext4 retries a failed
        // allocation, so the filler would take that space too.
        process.signal(Signal::STOP);
        waitpid(Some(process.pid()), WaitOptions::UNTRACED).unwrap();
        fallocate(filler, FallocateFlags::empty(), 0, 1 << 30).expect_err("it fills the disk");
        process.signal(Signal::CONT);
        let free = || statvfs(disk).map(|space| space.f_bavail * space.f_frsize).unwrap();
        until("the space of the ballast", free, |bytes| *bytes > 1 << 20);
        // If a checkpoint has failed on the full disk, the node is paused for a while. Wait until
        // it reports a nearly full disk instead.
        nodes.await_unready(node, "nearly full");
    }
    nodes.execute_on_leader(130, &encode_string_id(STREAM));
    nodes.await_all_caught_up();
}

/// Fills the disk of node 1 with batches of `len` bytes, each of which it stores `copies` times.
/// Then deletes them with the given request, and waits for the node to catch up.
fn assert_full_disk_follower_resumes_after_request(
    (operation, body): (u8, &[u8]),
    len: usize,
    copies: usize,
) {
    let disks = [mount_small_disk()];
    let nodes = form_cluster_on_disks(&disks, "1h");
    nodes.create_test_topic(1, &[("segment_size", "4MiB")]);
    nodes.send_messages(0..((DISK_MIB << 20) / (len * copies)) as u64, len);
    nodes.await_unready(1, "full");
    nodes.execute_on_leader(operation, body);
    nodes.await_all_caught_up();
}

#[test]
fn a_follower_with_a_full_disk_catches_up_in_an_idle_cluster_after_a_topic_is_deleted() {
    assert_full_disk_follower_resumes_after_request(
        (134, &encode_topic_path()),
        SMALL_PAYLOAD_BYTES,
        2,
    );
}

#[test]
fn a_follower_with_a_full_disk_catches_up_in_an_idle_cluster_after_segments_are_deleted() {
    assert_full_disk_follower_resumes_after_request(
        (138, &join([&encode_topic_path(), &0_u32.to_le_bytes(), &1000_u32.to_le_bytes()])),
        LARGE_PAYLOAD_BYTES,
        1,
    );
}

#[test]
fn a_tiered_node_low_on_disk_space_evicts_segments_and_keeps_accepting_sends() {
    let ((disk, _mounted), _dir) = &mount_small_disk();
    let mut nodes = TestCluster::new();
    nodes.extra_args = vec!["--tier", nodes.path("bucket").display().to_string().leak()];
    symlink_dir_to_disk(&nodes, "streams", disk);
    nodes.start_and_bootstrap(1);
    nodes.create_test_topic(1, &[("segment_size", "1MiB")]);
    nodes.send_messages(0..20, LARGE_PAYLOAD_BYTES);
    fill_disk_leaving_free(disk, 117);
    until("an evicted segment", || base_offsets(&nodes.data_dir(0)), |bases| !bases.contains(&0));
    nodes.send_messages(20..21, LARGE_PAYLOAD_BYTES);
}

#[test]
fn free_space_is_monitored_on_every_volume_of_a_node() {
    for name in ["streams", "streams/0/topics/0/partitions/0", "cluster"] {
        let ((disk, _mounted), _dir) = &mount_small_disk();
        let mut nodes = TestCluster::new();
        symlink_dir_to_disk(&nodes, name, disk);
        nodes.start_and_bootstrap(1);
        nodes.create_test_topic(1, &[]);
        fill_disk_leaving_free(disk, 100);
        nodes.await_unready(0, &format!("add space to 0/{name}"));
        assert_eq!(try_send(&mut nodes.log_in(0), 0, "x"), Err(RetryableError::NotAccepted));
        // Dropping the nodes checks that their directories hold only what the format defines.
        fs::remove_file(disk.join("taken")).unwrap();
    }
}

/// Returns a cluster whose node 1 has a full disk, so that only nodes 0 and 2 have the messages 1
/// to 20. Node 0 is killed before it has checkpointed them. Nodes 1 and 2 checkpoint every 100 ms,
/// so they soon purge their Raft entries.
fn cluster_with_full_disk_follower(disk: &Path, len: usize) -> TestCluster {
    let mut nodes = TestCluster::new();
    symlink(disk, nodes.data_dir(1)).unwrap();
    for (node, checkpoint) in [(0, "1h"), (1, "100ms"), (2, "100ms")] {
        nodes.extra_args = vec!["--cluster-checkpoint", checkpoint];
        nodes.start(node);
    }
    nodes.bootstrap_running_nodes(3);
    nodes.create_test_topic(1, &[("segment_size", "1MiB")]);
    nodes.send_messages(0..1, len);
    nodes.await_all_caught_up();
    fill_disk_leaving_free(disk, 55);
    nodes.await_unready(1, "full");
    nodes.send_messages(1..21, len);
    nodes.kill(0);
    nodes
}

#[test]
fn small_messages_survive_the_loss_of_one_node_while_another_nodes_disk_is_full() {
    let ((disk, _mounted), _dir) = &mount_small_disk();
    let mut nodes = cluster_with_full_disk_follower(disk, 100);
    // The small batches fit into the disk space that node 1 keeps in reserve, so it can catch up
    // and form a majority with node 2.
    assert_eq!(nodes.poll_offsets_and_final_status(0), ((0..21).collect(), 0));
    nodes.write_and_await_checkpoint(1, || {
        nodes.execute_on_leader(161, &encode_store_offset(&ENCODED_CONSUMER, 20))
    });
    nodes.kill(2);
    nodes.start(0);
    assert_eq!(nodes.poll_offsets_and_final_status(0), ((0..21).collect(), 0));
    assert_eq!(nodes.stored_offset(&ENCODED_CONSUMER), Some(20));
}

#[test]
fn large_messages_survive_the_loss_of_one_node_while_another_nodes_disk_is_full() {
    let ((disk, _mounted), _dir) = &mount_small_disk();
    let mut nodes = cluster_with_full_disk_follower(disk, LARGE_PAYLOAD_BYTES);
    nodes.await_unready(2, "sends are refused");
    let transfers = || nodes.log_output(1).matches("snapshot_started").count();
    let before = transfers();
    until("a repeated transfer to node 1", transfers, |count| *count > before);
    assert!(
        nodes.applied_index(1) < nodes.applied_index(2),
        "it has confirmed batches that do not fit"
    );
    nodes.kill(2);
    nodes.start(0);
    fs::remove_file(disk.join("taken")).unwrap();
    nodes.assert_serves(0..21);
}

/// Fills the `disk` of node 1, which is down, and restarts the cluster without node 2. The new leader
/// does not know where the log of node 1 ends, and searches for that with requests that carry batches.
fn restart_with_full_disk_follower(nodes: &mut TestCluster, disk: &Path) {
    nodes.await_all_caught_up();
    fill_disk_leaving_free(disk, 55);
    nodes.kill(2);
    nodes.kill(0);
    nodes.start_all(0..2);
}

/// Restarts node 0 with another interval between checkpoints.
fn set_checkpoint_interval(nodes: &mut TestCluster, interval: &'static str) {
    nodes.kill(0);
    nodes.extra_args = vec!["--cluster-checkpoint", interval];
    nodes.start(0);
}

/// Waits until node 0 has checkpointed and purged the entries that its Raft log has now.
fn await_raft_log_purge(nodes: &TestCluster) {
    nodes.await_all_caught_up();
    // Three checkpoints are needed: the first may have begun before this call, and each one purges
    // only the entries that the previous checkpoint covers.
    (0..3).for_each(|_| nodes.write_and_await_checkpoint(0, || nodes.commit_dummy_raft_entry()));
}

/// Returns a cluster whose node 1 is down. That node has a large batch but no checkpoint of it, and
/// lacks a later entry.
fn cluster_with_lagging_follower(disks: &[MountedDisk]) -> TestCluster {
    let mut nodes = form_cluster_on_disks(disks, "1h");
    nodes.create_test_topic(1, &[("segment_size", "1MiB")]);
    // Wait until every node has created the partition. Only then is a large batch written directly
    // to the partition, bypassing the Raft log.
    nodes.await_all_caught_up();
    nodes.send_messages(0..1, 8 * LARGE_PAYLOAD_BYTES);
    nodes.await_all_caught_up();
    nodes.kill(1);
    nodes.commit_dummy_raft_entry();
    nodes
}

#[test]
fn a_follower_with_a_full_disk_accepts_resent_entries_that_it_already_stores() {
    let disks = [mount_small_disk()];
    let mut nodes = cluster_with_lagging_follower(&disks);
    restart_with_full_disk_follower(&mut nodes, &disks[0].0.0);
    assert_eq!(nodes.poll_offsets_and_final_status(0), (vec![0], 0));
}

#[test]
fn a_follower_with_a_full_disk_installs_a_snapshot_of_batches_that_it_already_stores() {
    let disks = [mount_small_disk()];
    let mut nodes = cluster_with_lagging_follower(&disks);
    set_checkpoint_interval(&mut nodes, "100ms");
    await_raft_log_purge(&nodes);
    fill_disk_leaving_free(&disks[0].0.0, 55);
    nodes.kill(2);
    nodes.start(1);
    nodes.commit_dummy_raft_entry();
    assert_eq!(nodes.poll_offsets_and_final_status(0), (vec![0], 0));
}

#[test]
fn a_follower_with_a_full_disk_gets_the_deletions_that_it_missed_from_a_new_leader() {
    let disks = [mount_small_disk()];
    let options = [("segment_size", "1MiB")];
    let mut nodes = form_cluster_on_disks(&disks, "100ms");
    nodes.create_test_topic(1, &options);
    nodes.send_messages(0..20, LARGE_PAYLOAD_BYTES);
    nodes.await_all_caught_up();
    nodes.kill(1);
    nodes.execute_on_leader(130, &encode_string_id(STREAM));
    nodes.create_test_topic(1, &options);
    await_raft_log_purge(&nodes);
    set_checkpoint_interval(&mut nodes, "1h");
    nodes.send_messages(0..1, 8 * LARGE_PAYLOAD_BYTES);
    restart_with_full_disk_follower(&mut nodes, &disks[0].0.0);
    assert_eq!(nodes.poll_offsets_and_final_status(0), (vec![0], 0));
}

#[test]
fn a_pending_send_for_which_both_followers_lack_space_does_not_block_a_stream_deletion() {
    let disks = [mount_small_disk(), mount_small_disk(), mount_small_disk()];
    let nodes = form_cluster_on_disks(&disks, "1s");
    nodes.create_test_topic(1, &[]);
    nodes.await_all_caught_up();
    fill_disk_leaving_free(&disks[0].0.0, 40);
    nodes.await_unready(1, "full");
    let leader = until("a leader with space", || nodes.await_leader(), |leader| *leader != 1);
    let client = nodes.try_log_in(leader);
    let follower = nodes.process(2 - leader);
    // The leader admits the send based on the free space that this follower last reported.
    follower.signal(Signal::STOP);
    waitpid(Some(follower.pid()), WaitOptions::UNTRACED).unwrap();
    client
        .and_then(|mut client| try_send(&mut client, 0, &"x".repeat(8 * LARGE_PAYLOAD_BYTES)))
        .unwrap_err();
    fill_disk_leaving_free(&nodes.data_dir(2 - leader), 40);
    follower.signal(Signal::CONT);
    nodes.execute_on_leader(130, &encode_string_id(STREAM));
    assert!(nodes.query(200, &encode_string_id(STREAM)).body.is_empty());
}

#[test]
fn adding_a_node_whose_disk_is_too_small_fails_and_names_the_remedy() {
    let ((disk, _mounted), _dir) = &mount_small_disk();
    let mut nodes = TestCluster::new();
    symlink(disk, nodes.data_dir(1)).unwrap();
    fill_disk_leaving_free(disk, 300);
    nodes.start_and_bootstrap(1);
    nodes.create_test_topic(1, &[("segment_size", "1MiB")]);
    nodes.send_messages(0..40, LARGE_PAYLOAD_BYTES);
    nodes.start(1);
    let replace = || nodes.replace(0, 0, 1);
    let refusal = replace().unwrap_err();
    assert!(refusal.contains("add space to 1"), "{refusal}");
    fs::remove_file(disk.join("taken")).unwrap();
    replace().unwrap();
    nodes.kill(0);
    nodes.assert_serves(0..40);
}

/// As a voter, it would make the cluster refuse every send.
#[test]
fn a_node_with_a_nearly_full_disk_gets_no_vote_although_it_has_every_entry() {
    let ((disk, _mounted), _dir) = &mount_small_disk();
    let mut nodes = TestCluster::new();
    symlink(disk, nodes.data_dir(1)).unwrap();
    nodes.start_and_bootstrap(1);
    nodes.start(1);
    fill_disk_leaving_free(disk, 120);
    nodes.await_unready(1, "nearly full");
    let add = ["add", &nodes.peer_listen_address(1)];
    let refusal = nodes.run_cluster_command(0, &add).unwrap_err();
    assert!(refusal.contains("add space to 1"), "{refusal}");
    nodes.create_test_topic(1, &[]);
    nodes.send_messages(0..1, 100);
    fs::remove_file(disk.join("taken")).unwrap();
}
