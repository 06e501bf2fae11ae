//! Faults that stand in the way of a deletion: disks that fill up, and restarts during its grace period.
//! Each uses a stream of its own.

use std::thread::sleep;
use std::time::{Duration, Instant};

use corelog_interop::{Node, id, wait_for};
use corelog_io::sim::Rng;
use iggy::prelude::*;

use crate::logs;
use crate::random::RngExt;
use crate::rig::{Condition, Rig};
use crate::scratch::{BATCH_BYTES, MIB, Scratch, TOPIC};

/// Longer than a node runs between its restarts.
const GRACE: Duration = Duration::from_secs(8);
const DELETION_MAX: Duration = Duration::from_secs(90);

/// The disks of a majority fill up, but not the leader's. It must refuse sends and still delete.
pub fn unequal_disks(rig: &mut Rig, leader: usize, random: &mut Rng) -> Result<(), String> {
    let (stream, mut small) = (Scratch::create(rig, 8, random)?, rig.others(leader));
    random.shuffle(&mut small);
    small.truncate(rig.all().len() / 2 + 1);
    let reserve = rig.disks[leader].space().1 / 8;
    rig.note(&format!("  nodes {small:?}: small disks"));
    if random.once_in(2) {
        // This one stops storing batches, and needs a snapshot later.
        rig.disks[small[0]].leave(reserve / 3);
    }
    // The limit falls with each send, because a tiered node evicts what it gets.
    let is_refused = (0..64).any(|step| {
        small.iter().for_each(|&node| rig.disks[node].leave(reserve + 8 * MIB - step * MIB));
        sleep(Duration::from_millis(100));
        let says_so =
            |node: &Node| node.readiness().is_some_and(|it| it.contains("sends are refused"));
        !stream.send_once(rig, BATCH_BYTES) && rig.cluster.nodes.iter().any(says_so)
    });
    if !is_refused {
        return Err("sends went on although a majority of the disks was nearly full".to_owned());
    }
    stream.delete(rig)?;
    sleep(Duration::from_secs(1));
    if small.iter().any(|&node| rig.disks[node].space().0 > reserve + 16 * MIB) {
        rig.check_service()?;
    }
    Ok(())
}

/// A tiered node restarts more often than its grace period lasts. It must delete an object, but not early.
pub fn restart_during_grace(rig: &mut Rig, random: &mut Rng) -> Result<(), String> {
    let tiered: Vec<_> = rig.all().into_iter().filter(|&it| rig.buckets[it].is_some()).collect();
    let (node, stream) = (random.pick(&tiered), Scratch::create(rig, 1, random)?);
    let restart = |rig: &mut Rig, random: &mut Rng| {
        rig.halt(&[node], random.pick(&[Condition::Dead, Condition::Stopping]))?;
        rig.revive(node, true)?;
        rig.cluster.nodes[node].listening()
    };
    let partition = rig.cluster.nodes[node].data.join(&stream.directory);
    let object = wait_for("an evicted segment", DELETION_MAX, || {
        let prefix = logs::prefix(&partition, rig.buckets[node].as_ref()?)?;
        let is_evicted = !partition.join(format!("{:020}.log", 0)).exists();
        logs::files(&prefix, "log").into_iter().next().filter(|_| is_evicted)
    })?;
    rig.cluster.nodes[node].args.push(format!("--tier-delete-after={}s", GRACE.as_secs()));
    restart(rig, random)?;
    let (begin, is_whole) = (Instant::now(), random.once_in(2));
    rig.note(&format!("  deleting {}, with its stream: {is_whole}", object.display()));
    if is_whole {
        stream.delete(rig)?;
    } else {
        let (name, topic) = (id(&stream.name), id(TOPIC));
        rig.operator.request("deleting segments", async |it| {
            it.delete_segments(&name, &topic, 0, 2).await
        })?;
    }
    while wait_for("a deletion", random.millis(2000..5000), || (!object.exists()).then_some(()))
        .is_err()
    {
        if begin.elapsed() > DELETION_MAX {
            return Err(format!("node {node} never deleted {}", object.display()));
        }
        rig.shared.count("restarts during a grace period", 1);
        restart(rig, random)?;
    }
    if begin.elapsed() < GRACE {
        return Err(format!("node {node} deleted {} during its grace period", object.display()));
    }
    rig.cluster.nodes[node].args.pop();
    restart(rig, random)?;
    stream.delete(rig)
}
