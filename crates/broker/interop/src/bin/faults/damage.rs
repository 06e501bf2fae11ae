//! Faults that damage stored data. Each leaves an intact copy of every batch, and ends when the
//! damage is repaired.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread::sleep;
use std::time::Duration;

use corelog_interop::disk::run_command;
use corelog_interop::wait_for;
use corelog_io::sim::Rng;

use crate::damage_matrix::{self, Damage, DamageCase};
use crate::damage_recovery::{UNREPAIRED_DAMAGE_VIOLATION, recover_damaged_node};
use crate::harness::{Harness, ProcessState};
use crate::random::RngExt;
use crate::segment_files::{self, RAFT_LOG_DIR};
use crate::session::{SLOW_CONSUMER_PARTITION, TOPIC_PARTITION_PAIRS, partition_directory};

/// Applies the next case of the matrix for which some node has a file.
pub fn inject_next_damage_case(harness: &mut Harness, random: &mut Rng) -> Result<(), String> {
    for _ in 0..2 * harness.damage_cases.len() {
        let case = harness.damage_cases[0];
        harness.damage_cases.rotate_left(1);
        let pairs = harness
            .all_nodes()
            .into_iter()
            .map(|n| (0..TOPIC_PARTITION_PAIRS.len()).map(move |at| (n, at)));
        let mut pairs: Vec<_> = pairs.flatten().collect();
        random.shuffle(&mut pairs);
        let found = pairs.into_iter().find_map(|(node, at)| {
            let data = &harness.cluster.nodes[node].data_dir;
            let bucket = harness.buckets[node].as_deref();
            Some((
                node,
                at,
                case.pick_path_to_damage(data, bucket, &partition_directory(at), random)?,
            ))
        });
        let Some((node, at, path)) = found else { continue };
        harness.append_to_fault_log(&format!("  node {node}: {case}, {}", path.display()));
        if try_damage_then_await_recovery(harness, case, node, at, &path, random)
            .map_err(|why| format!("{why} ({case})"))?
        {
            harness.round_state.add_to_counter(&format!("damage: {case}"), 1);
            return Ok(());
        }
    }
    Err("no node has a file for the chosen cases; try another seed".to_owned())
}

/// Damages `path` on `node`, and waits for the node to recover. Returns false if the file was
/// deleted or emptied before it could be damaged.
fn try_damage_then_await_recovery(
    harness: &mut Harness,
    case: DamageCase,
    node: usize,
    partition_index: usize,
    path: &Path,
    random: &mut Rng,
) -> Result<bool, String> {
    let older = harness.directory.join("older");
    let copy = |from: &Path, to: &Path| run_command(Command::new("cp").arg("-a").args([from, to]));
    if case.damage == Damage::Older {
        harness.signal_nodes(&[node], ProcessState::Frozen)?;
        // Let writes in flight complete.
        sleep(Duration::from_millis(100));
        damage_matrix::remove_if_exists(&older);
        let copied = copy(path, &older);
        harness.resume_or_restart(node, true)?;
        if copied.is_err() {
            return Ok(false);
        }
        // This is often enough data to seal and upload a segment.
        for _ in 0..random.number_in_range(1..16) {
            harness.operator.send(partition_index, true)?;
        }
        sleep(random.duration_in_ms_range(200..2000));
    }
    let halt = match case.is_removed_by_clean_stop() {
        true => ProcessState::Dead,
        false => random.pick(&[ProcessState::Dead, ProcessState::Stopping]),
    };
    harness.halt_nodes_and_wait(&[node], halt)?;
    // A node whose files are rolled back cannot tell that from a crash, so it would vote although
    // it lacks acknowledged entries. Wait until the other nodes have a leader before damaging it.
    harness.check_send_and_poll()?;
    harness.is_node_damaged[node] = true;
    let position = damage_matrix::pick_nonzero_byte_position(path, random);
    harness.append_to_fault_log(&format!(
        "  damaged; byte {position:?} of {:?}",
        path.metadata().map(|it| it.len())
    ));
    let truncate =
        |len: usize| File::options().write(true).open(path).unwrap().set_len(len as u64).unwrap();
    let applied = match case.damage {
        Damage::Lost => damage_matrix::remove_if_exists(path),
        Damage::Flipped => position.and_then(|at| damage_matrix::flip_bit(path, at, random)),
        Damage::Truncated => position.map(truncate),
        Damage::Emptied => position.map(|_| truncate(0)),
        Damage::Older => {
            damage_matrix::remove_if_exists(path).map(|()| drop(copy(&older, path).unwrap()))
        }
    };
    harness.disks.get(node).map(|disk| disk.sync()).transpose()?;
    harness.resume_or_restart(node, !random.once_in(4))?;
    if case.may_go_undetected_until_poll() {
        harness.make_leader(node)?;
        harness
            .operator
            .read_all(partition_index)
            .map_err(|why| format!("{UNREPAIRED_DAMAGE_VIOLATION}: {why}"))?;
    }
    recover_damaged_node(harness, node, case.is_self_healing)?;
    if random.once_in(4) {
        harness.make_leader(node)?;
        harness.operator.read_all(partition_index)?;
    }
    Ok(applied.is_some())
}

/// Flips a bit on each of `nodes`, in different batches of one partition. Consumers must be able to
/// read those batches before any scrub runs.
pub fn inject_bit_rot(
    harness: &mut Harness,
    nodes: &[usize],
    random: &mut Rng,
) -> Result<(), String> {
    let at = random.number_in_range(0..SLOW_CONSUMER_PARTITION);
    let mut taken = Vec::new();
    for _ in 0..nodes.len() + 2 {
        harness.operator.send(at, true)?;
    }
    let end = harness.round_state.partition_model(at).end_offset();
    // Send one more batch, so that the batches to damage are not in the log's last disk block. A
    // running node rewrites that block, which would undo the damage.
    harness.operator.send(at, true)?;
    if nodes.len() > 1 && random.once_in(2) {
        harness.halt_nodes_and_wait(nodes, ProcessState::Dead)?;
    }
    for &node in nodes {
        let mut batches =
            stored_batches(&harness.cluster.nodes[node].data_dir.join(partition_directory(at)));
        batches.pop();
        batches.retain(|(_, batch)| batch.offsets.end <= end && !taken.contains(&batch.offsets));
        random.shuffle(&mut batches);
        for (path, batch) in batches {
            let byte = random.number_in_range(batch.byte_range);
            if damage_matrix::flip_bit(&path, byte, random).is_some() {
                harness.append_to_fault_log(&format!(
                    "  {:?}: byte {byte} of {}",
                    batch.offsets,
                    path.display()
                ));
                harness.round_state.add_to_counter("batches with a flipped bit", 1);
                taken.push(batch.offsets);
                break;
            }
        }
    }
    harness.undo_faults(random)?;
    harness.check_send_and_poll()?;
    harness.operator.read_all(at).map_err(|why| format!("{UNREPAIRED_DAMAGE_VIOLATION}: {why}"))?;
    nodes.iter().try_for_each(|&node| recover_damaged_node(harness, node, true))
}

/// Commits batches on a bare majority and damages one of them in the Raft WAL of `voter`. Then
/// restarts `voter` with only the nodes that never had the batches, so that they could hold an
/// election.
pub fn damage_raft_log_before_election(
    harness: &mut Harness,
    voter: usize,
    random: &mut Rng,
) -> Result<(), String> {
    // Restart the voter with the long checkpoint interval. Damage to its Raft entries would have no
    // effect once a checkpoint covers them.
    harness.halt_nodes_and_wait(&[voter], ProcessState::Dead)?;
    harness.resume_or_restart(voter, false)?;
    let leader = harness.cluster.await_ready_leader()?;
    let mut lagging = harness.all_nodes();
    lagging.retain(|node| ![leader, voter].contains(node));
    lagging.truncate(harness.all_nodes().len() / 2);
    harness.halt_nodes_and_wait(&lagging, ProcessState::Dead)?;
    let at = random.number_in_range(0..SLOW_CONSUMER_PARTITION);
    // Send only a few batches, so that they often stay above the durable mark, where damage
    // resembles a torn write.
    let sent = (0..random.number_in_range(1..6))
        .map(|_| harness.operator.send(at, false))
        .collect::<Result<Vec<_>, _>>()?;
    harness.halt_nodes_and_wait(&harness.running_nodes(), ProcessState::Dead)?;
    // Prefer to damage the first batch. The voter then loses all of the new entries, so Raft's
    // comparison of logs would not keep it from voting for a lagging node.
    let batch = if random.once_in(3) { random.pick(&sent) } else { sent[0] };
    let segments = segment_files::files_with_extension(
        &harness.cluster.nodes[voter].data_dir.join(RAFT_LOG_DIR),
        "log",
    );
    let found = segments.iter().rev().find_map(|path| {
        let bytes = fs::read(path).unwrap();
        let used = &bytes[..segment_files::parse_batches(&bytes).last()?.byte_range.end];
        Some((path, used.windows(8).rposition(|it| it == batch.number.to_le_bytes())?))
    });
    // A node that was catching up may have received the batch in a snapshot.
    if let Some((path, byte)) = found {
        harness.append_to_fault_log(&format!("  byte {byte} of {}", path.display()));
        harness.is_node_damaged[voter] = damage_matrix::flip_bit(path, byte, random).is_some();
        harness.round_state.add_to_counter("entries with a flipped bit", 1);
    }
    lagging.iter().chain([&voter]).try_for_each(|&node| harness.resume_or_restart(node, true))?;
    lagging.iter().try_for_each(|&node| harness.cluster.nodes[node].await_listening())?;
    if wait_for("an election", Duration::from_secs(6), || harness.leader_index()).is_ok() {
        harness.operator.read_all(at)?;
    }
    harness.undo_faults(random)?;
    harness.operator.read_all(at)?;
    recover_damaged_node(harness, voter, true)
}

/// The batches in a partition's local segments.
fn stored_batches(partition: &Path) -> Vec<(PathBuf, segment_files::StoredBatch)> {
    let of = |path: PathBuf| {
        let batches = segment_files::parse_batches(&fs::read(&path).unwrap_or_default());
        batches.into_iter().map(move |batch| (path.clone(), batch))
    };
    segment_files::files_with_extension(partition, "log").into_iter().flat_map(of).collect()
}
