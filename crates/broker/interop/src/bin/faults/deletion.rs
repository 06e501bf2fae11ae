//! Faults that can obstruct a deletion: disks that fill up, and restarts during its grace period.
//! Each fault uses its own stream.

use std::thread::sleep;
use std::time::{Duration, Instant};

use corelog_interop::{Node, id, wait_for};
use corelog_io::sim::Rng;
use iggy::prelude::*;

use crate::harness::{Harness, ProcessState};
use crate::random::RngExt;
use crate::scratch_stream::{BATCH_BYTES, MIB, ScratchStream, TOPIC};
use crate::segment_files;

/// The grace period before an object is deleted. It is longer than a node runs between its
/// restarts.
const DELETION_GRACE_PERIOD: Duration = Duration::from_secs(8);
const DELETION_TIMEOUT: Duration = Duration::from_secs(90);

/// Fills the disks of a majority, but not the leader's. The cluster must refuse sends and still
/// perform deletions.
pub fn delete_while_majority_disks_are_full(
    harness: &mut Harness,
    leader: usize,
    random: &mut Rng,
) -> Result<(), String> {
    let stream = ScratchStream::create_filled(harness, 8, random)?;
    let mut small = harness.other_nodes(leader);
    random.shuffle(&mut small);
    small.truncate(harness.all_nodes().len() / 2 + 1);
    let reserve = harness.disks[leader].free_and_total_bytes().1 / 8;
    harness.append_to_fault_log(&format!("  nodes {small:?}: small disks"));
    if random.once_in(2) {
        // Leave one node so little space that it stops storing batches, and needs a snapshot later.
        harness.disks[small[0]].fill_leaving_free(reserve / 3);
    }
    // Reduce the free space with each send, because a tiered node frees space by evicting segments.
    let is_refused = (0..64).any(|step| {
        small.iter().for_each(|&node| {
            harness.disks[node].fill_leaving_free(reserve + 8 * MIB - step * MIB)
        });
        sleep(Duration::from_millis(100));
        let reports_refusal = |node: &Node| {
            node.ready_endpoint_body().is_some_and(|it| it.contains("sends are refused"))
        };
        !stream.try_send_one_message(harness, BATCH_BYTES)
            && harness.cluster.nodes.iter().any(reports_refusal)
    });
    if !is_refused {
        return Err("sends went on although a majority of the disks was nearly full".to_owned());
    }
    stream.delete(harness)?;
    sleep(Duration::from_secs(1));
    if small.iter().any(|&node| harness.disks[node].free_and_total_bytes().0 > reserve + 16 * MIB) {
        harness.check_send_and_poll()?;
    }
    Ok(())
}

/// Restarts a tiered node at intervals shorter than its grace period. The node must still delete an
/// object, but not before the period ends.
pub fn restart_during_deletion_grace_period(
    harness: &mut Harness,
    random: &mut Rng,
) -> Result<(), String> {
    let tiered: Vec<_> =
        harness.all_nodes().into_iter().filter(|&it| harness.buckets[it].is_some()).collect();
    let node = random.pick(&tiered);
    let stream = ScratchStream::create_filled(harness, 1, random)?;
    let restart = |harness: &mut Harness, random: &mut Rng| {
        harness.halt_nodes_and_wait(
            &[node],
            random.pick(&[ProcessState::Dead, ProcessState::Stopping]),
        )?;
        harness.resume_or_restart(node, true)?;
        harness.cluster.nodes[node].await_listening()
    };
    let partition = harness.cluster.nodes[node].data_dir.join(&stream.relative_partition_dir);
    let object = wait_for("an evicted segment", DELETION_TIMEOUT, || {
        let prefix =
            segment_files::partition_dir_in_bucket(&partition, harness.buckets[node].as_ref()?)?;
        let is_evicted = !partition.join(format!("{:020}.log", 0)).exists();
        segment_files::files_with_extension(&prefix, "log")
            .into_iter()
            .next()
            .filter(|_| is_evicted)
    })?;
    harness.cluster.nodes[node]
        .args
        .push(format!("--tier-delete-after={}s", DELETION_GRACE_PERIOD.as_secs()));
    restart(harness, random)?;
    let begin = Instant::now();
    let is_whole = random.once_in(2);
    harness.append_to_fault_log(&format!(
        "  deleting {}, with its stream: {is_whole}",
        object.display()
    ));
    if is_whole {
        stream.delete(harness)?;
    } else {
        let name = id(&stream.name);
        let topic = id(TOPIC);
        harness.operator.request_with_retries("deleting segments", async |it| {
            it.delete_segments(&name, &topic, 0, 2).await
        })?;
    }
    while wait_for("a deletion", random.duration_in_ms_range(2000..5000), || {
        (!object.exists()).then_some(())
    })
    .is_err()
    {
        if begin.elapsed() > DELETION_TIMEOUT {
            return Err(format!("node {node} never deleted {}", object.display()));
        }
        harness.round_state.add_to_counter("restarts during a grace period", 1);
        restart(harness, random)?;
    }
    if begin.elapsed() < DELETION_GRACE_PERIOD {
        return Err(format!("node {node} deleted {} during its grace period", object.display()));
    }
    harness.cluster.nodes[node].args.pop();
    restart(harness, random)?;
    stream.delete(harness)
}
