//! Faults of whole volumes: they are replaced by empty ones, return in an older state, or fill up.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::thread::sleep;
use std::time::Duration;

use corelog_interop::disk::{SimulatedDisk, run_command};
use corelog_interop::wait_for;
use corelog_io::sim::Rng;

use crate::damage_recovery::recover_damaged_node;
use crate::harness::{Harness, ProcessState};
use crate::network::LinkState;
use crate::partition_model::LOST_BATCH_VIOLATION;
use crate::random::RngExt;
use crate::scratch_stream::ScratchStream;
use crate::session::{SLOW_CONSUMER_PARTITION, partition_directory};
use crate::{damage_matrix, segment_files};

const FULL_DISK_DETECTION_TIMEOUT: Duration = Duration::from_secs(30);
/// How long to wait for a node to apply an entry where the test continues even if it does not.
const BEST_EFFORT_CATCH_UP_WAIT: Duration = Duration::from_secs(10);
/// Three of the short checkpoint intervals, after which a node has purged its applied entries.
const RAFT_LOG_PURGE_WAIT: Duration = Duration::from_secs(3);
/// A batch of this size is stored only in its partition, and not in the Raft WAL.
const LARGE_PAYLOAD_BYTES: u64 = 70_000;
const SMALL_PAYLOAD_BYTES: u64 = 100;

/// Restarts each node in turn with an empty `streams/`, as soon as the previous node is ready.
pub fn wipe_streams_dir_of_each_node(
    harness: &mut Harness,
    random: &mut Rng,
) -> Result<(), String> {
    harness
        .all_nodes()
        .into_iter()
        .for_each(|node| harness.set_all_links_of(node, LinkState::Throttled));
    for node in harness.all_nodes() {
        let data = harness.cluster.nodes[node].data_dir.clone();
        restart_with_replaced_streams_dir(harness, node, None, random)?;
        harness.cluster.await_ready_leader()?;
        // Skip tiered nodes, whose missing segments may be in the bucket.
        let mut kept = (0..SLOW_CONSUMER_PARTITION).filter(|_| harness.buckets[node].is_none());
        if let Some(path) = kept.find_map(|at| {
            segment_files::first_segment_after_offset_gap(&data.join(partition_directory(at)))
        }) {
            return Err(format!("node {node} is ready with a hole before {}", path.display()));
        }
    }
    harness.operator.read_all(random.number_in_range(0..SLOW_CONSUMER_PARTITION))
}

/// Restarts a node with the directory `volume` as its `streams/`, or without one.
pub fn restart_with_replaced_streams_dir(
    harness: &mut Harness,
    node: usize,
    volume: Option<&Path>,
    random: &mut Rng,
) -> Result<(), String> {
    let streams = harness.cluster.nodes[node].data_dir.join("streams");
    harness
        .halt_nodes_and_wait(&[node], random.pick(&[ProcessState::Dead, ProcessState::Stopping]))?;
    damage_matrix::remove_if_exists(&streams);
    if let Some(volume) = volume {
        fs::rename(volume, streams).unwrap();
    }
    harness.disks.get(node).map(SimulatedDisk::sync).transpose()?;
    harness.resume_or_restart(node, true)
}

/// Kills the leader while it has an unreplicated batch, whose offset the other nodes then reuse.
/// The node restarts with an empty `streams/`, catches up, and restarts again with its old
/// `streams/`. When it is then made the leader, it must serve the acknowledged messages instead of
/// the unreplicated batch.
pub fn remount_stale_volume(
    harness: &mut Harness,
    later_sends: usize,
    random: &mut Rng,
) -> Result<(), String> {
    let stream = ScratchStream::create_empty(harness, 1, random)?;
    let node = kill_leader_with_unreplicated_batch(harness, &stream)?;
    let data = harness.cluster.nodes[node].data_dir.clone();
    let volume = data.with_file_name("unmounted");
    fs::rename(data.join("streams"), &volume).unwrap();
    // With two messages in a batch, the old volume ends in the middle of a committed batch.
    let count = if later_sends == 0 { 1 } else { random.pick(&[1, 2]) };
    for _ in 0..=later_sends {
        stream.send_until_acknowledged(
            harness,
            count,
            random.pick(&[SMALL_PAYLOAD_BYTES, LARGE_PAYLOAD_BYTES]),
        )?;
    }
    harness.set_all_links_of(node, LinkState::Open);
    harness.resume_or_restart(node, true)?;
    harness.cluster.await_ready_leader()?;
    sleep(RAFT_LOG_PURGE_WAIT);
    harness.append_to_fault_log(&format!(
        "  node {node}: its volume returns, with {}",
        stream.relative_partition_dir.display()
    ));
    restart_with_replaced_streams_dir(harness, node, Some(&volume), random)?;
    harness.make_leader(node)?;
    stream.verify_all_messages(harness)?;
    recover_damaged_node(harness, node, true)?;
    stream.delete(harness)
}

/// Isolates the leader and kills it once it has written a large batch to `stream`. Returns that node.
fn kill_leader_with_unreplicated_batch(
    harness: &mut Harness,
    stream: &ScratchStream,
) -> Result<usize, String> {
    // On a busy machine, the leader's lease may end before the send arrives.
    for _ in 0..8 {
        let leader = harness.cluster.await_ready_leader()?;
        stream.send_until_acknowledged(harness, 1, SMALL_PAYLOAD_BYTES)?;
        harness.set_all_links_of(leader, LinkState::Closed);
        let is_acknowledged = stream.try_send_one_message(harness, LARGE_PAYLOAD_BYTES);
        harness.halt_nodes_and_wait(&[leader], ProcessState::Dead)?;
        let log = segment_files::read_log_from_offset(
            &harness.cluster.nodes[leader].data_dir.join(&stream.relative_partition_dir),
            0,
        );
        let last_bytes = segment_files::parse_batches(&log)
            .last()
            .map_or(0, |last| last.byte_range.len() as u64);
        if !is_acknowledged && last_bytes > LARGE_PAYLOAD_BYTES {
            return Ok(leader);
        }
        harness.set_all_links_of(leader, LinkState::Open);
        harness.resume_or_restart(leader, true)?;
    }
    Err("no isolated leader wrote a batch".to_owned())
}

/// Tests that batches survive when their only copies are on nodes that were down:
///
/// 1. A bare majority acknowledges batches while the other nodes' disks are full.
/// 2. All but one node of that majority are killed.
/// 3. The remaining node loses its disk.
/// 4. The killed nodes restart, and must still have the batches.
pub fn lose_disk_while_others_are_full(
    harness: &mut Harness,
    random: &mut Rng,
) -> Result<(), String> {
    // Use the short checkpoint interval everywhere, so that restarted nodes need a snapshot.
    for node in harness.all_nodes() {
        if !harness.has_short_checkpoint_interval[node] {
            harness.halt_nodes_and_wait(&[node], ProcessState::Dead)?;
            harness.resume_or_restart(node, true)?;
        }
    }
    let leader = harness.cluster.await_ready_leader()?;
    let mut nodes = harness.other_nodes(leader);
    random.shuffle(&mut nodes);
    let lost = std::mem::replace(&mut nodes[0], leader);
    let (returning, full) = nodes.split_at(nodes.len() / 2);
    for &node in full {
        exhaust_disk(harness, node, random)?;
    }
    let at = random.number_in_range(0..SLOW_CONSUMER_PARTITION);
    (0..10).try_for_each(|_| harness.operator.send(at, true).map(drop))?;
    let index = harness.committed_index()?;
    // Send one more batch, which no checkpoint should cover.
    harness.operator.send(at, true)?;
    harness.halt_nodes_and_wait(returning, ProcessState::Dead)?;
    if full
        .iter()
        .all(|&node| harness.await_applied(node, index, BEST_EFFORT_CATCH_UP_WAIT).is_ok())
    {
        harness.append_to_fault_log("  the full nodes have caught up");
        sleep(RAFT_LOG_PURGE_WAIT);
    }
    harness.halt_nodes_and_wait(&[lost], ProcessState::Dead)?;
    returning.iter().try_for_each(|&node| harness.resume_or_restart(node, true))?;
    if random.once_in(2) {
        // Let the restarted nodes contact the full nodes before space is freed.
        let _ = harness.await_applied(leader, index + 1, BEST_EFFORT_CATCH_UP_WAIT);
    }
    harness.disks.iter().for_each(SimulatedDisk::remove_filler_file);
    harness
        .operator
        .read_all(at)
        .map_err(|why| format!("{LOST_BATCH_VIOLATION} with one disk: {why}"))?;
    harness.cluster.await_ready_leader()?;
    harness.wipe_and_replace_node(lost, true)?;
    harness.cluster.await_ready_leader().map(drop)
}

/// Fills a follower's disk so that it falls behind, and then stops other nodes until there is no
/// majority without it. The cluster must serve again once the follower has space.
pub fn make_quorum_need_follower_with_full_disk(
    harness: &mut Harness,
    full: usize,
    random: &mut Rng,
) -> Result<(), String> {
    exhaust_disk(harness, full, random)?;
    let stream = ScratchStream::create_filled(harness, 2, random)?;
    let mut others = harness.other_nodes(full);
    random.shuffle(&mut others);
    let (lost, rest) = others.split_at(harness.all_nodes().len() / 2);
    harness
        .halt_nodes_and_wait(lost, random.pick(&[ProcessState::Dead, ProcessState::Stopping]))?;
    if random.once_in(3) {
        harness.halt_nodes_and_wait(rest, ProcessState::Dead)?;
        rest.iter().try_for_each(|&node| harness.resume_or_restart(node, true))?;
    }
    // The delay sometimes exceeds the 10 s after which a leader that cannot commit stops serving.
    sleep(random.duration_in_ms_range(0..12_000));
    harness.append_to_fault_log(&format!("  node {full}: has space"));
    harness.disks[full].remove_filler_file();
    harness.check_send_and_poll()?;
    stream.store_consumer_offset(harness)?;
    stream.verify_all_messages(harness)?;
    harness.operator.read_all(random.number_in_range(0..SLOW_CONSUMER_PARTITION))?;
    stream.delete(harness)?;
    harness.undo_faults(random)?;
    harness.cluster.await_ready_leader().map(drop)
}

/// Puts the leader's `streams/` on a separate volume and fills that. The node must hand over
/// leadership without pausing.
pub fn fill_leaders_streams_volume(
    harness: &mut Harness,
    node: usize,
    random: &mut Rng,
) -> Result<(), String> {
    let point = harness.directory.join(format!("volume-{}", random.next_u64()));
    let volume = SimulatedDisk::new(&point)?;
    let moved = point.join("streams");
    let streams = harness.cluster.nodes[node].data_dir.join("streams");
    let relocate =
        |from: &Path, to: &Path| run_command(Command::new("mv").arg("-T").args([from, to]));
    harness.halt_nodes_and_wait(&[node], ProcessState::Stopping)?;
    relocate(&streams, &moved)?;
    fs::create_dir(&streams).unwrap();
    run_command(Command::new("mount").arg("--bind").args([&moved, &streams]))?;
    let mut fill = || {
        harness.resume_or_restart(node, true)?;
        harness.make_leader(node)?;
        volume.fill_leaving_free(volume.free_and_total_bytes().1 / 20);
        await_disk_full_report(harness, node)?;
        (0..20).try_for_each(|_| harness.operator.send(0, true).map(drop))?;
        match harness.cluster.nodes[node].cluster_metric("pauses_total") {
            Some(0) => Ok(()),
            count => Err(format!("node {node} has paused {count:?} times on a full volume")),
        }
    };
    let result = fill();
    harness.halt_nodes_and_wait(&[node], ProcessState::Stopping)?;
    run_command(Command::new("umount").arg("--lazy").arg(&streams))?;
    relocate(&moved, &streams)?;
    harness.disks[node].sync()?;
    drop(volume);
    damage_matrix::remove_if_exists(&point.with_extension("img"));
    result.and(harness.resume_or_restart(node, true))
}

/// Leaves less than half of the node's disk reserve free, so that the node falls behind.
fn exhaust_disk(harness: &mut Harness, node: usize, random: &mut Rng) -> Result<(), String> {
    let reserve = harness.disks[node].free_and_total_bytes().1 / 8;
    harness.disks[node].fill_leaving_free(reserve / random.pick(&[3, 16]));
    await_disk_full_report(harness, node)
}

fn await_disk_full_report(harness: &mut Harness, node: usize) -> Result<(), String> {
    harness.append_to_fault_log(&format!("  node {node}: nearly full"));
    let reports_full = || {
        harness.cluster.nodes[node].ready_endpoint_body().filter(|it| it.contains("nearly full"))
    };
    wait_for("a full disk in /ready", FULL_DISK_DETECTION_TIMEOUT, reports_full).map(drop)
}
