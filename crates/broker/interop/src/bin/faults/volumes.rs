//! Faults of whole volumes: they are replaced by empty ones, return in an older state, or fill up.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::thread::sleep;
use std::time::Duration;

use corelog_interop::wait_for;
use corelog_io::sim::Rng;

use crate::disk::{Disk, run};
use crate::ledger::LOST;
use crate::network::Link;
use crate::random::RngExt;
use crate::remedy::recover;
use crate::rig::{Condition, Rig};
use crate::scratch::Scratch;
use crate::session::{HELD, directory};
use crate::{logs, matrix};

const NOTICE_MAX: Duration = Duration::from_secs(30);
/// How long a fault waits for a step that the cluster is free not to take.
const OPPORTUNITY: Duration = Duration::from_secs(10);
/// Three of the short checkpoint intervals, after which a node has purged its applied entries.
const PURGE: Duration = Duration::from_secs(3);
/// A batch of this size is stored only in its partition, and not in the entry log.
const LARGE_BYTES: u64 = 70_000;
const SMALL_BYTES: u64 = 100;

/// Each node in turn restarts with an empty `streams/`, as soon as the one before is ready.
pub fn empty_streams(rig: &mut Rig, random: &mut Rng) -> Result<(), String> {
    rig.all().into_iter().for_each(|node| rig.set_links(node, Link::Throttled));
    for node in rig.all() {
        let data = rig.cluster.nodes[node].data.clone();
        restart_with_streams(rig, node, None, random)?;
        rig.cluster.ready()?;
        // A tiered node may fill its holes in the bucket.
        let mut kept = (0..HELD).filter(|_| rig.buckets[node].is_none());
        if let Some(path) = kept.find_map(|at| logs::after_hole(&data.join(directory(at)))) {
            return Err(format!("node {node} is ready with a hole before {}", path.display()));
        }
    }
    rig.operator.read(random.within(0..HELD))
}

/// Restarts a node with the directory `volume` as its `streams/`, or without one.
pub fn restart_with_streams(
    rig: &mut Rig,
    node: usize,
    volume: Option<&Path>,
    random: &mut Rng,
) -> Result<(), String> {
    let streams = rig.cluster.nodes[node].data.join("streams");
    rig.halt(&[node], random.pick(&[Condition::Dead, Condition::Stopping]))?;
    matrix::remove(&streams);
    if let Some(volume) = volume {
        fs::rename(volume, streams).unwrap();
    }
    rig.disks.get(node).map(Disk::sync).transpose()?;
    rig.revive(node, true)
}

/// The leader dies with an unreplicated batch, whose offset the others reuse. It refills an empty
/// `streams/` and then gets its old one back. As leader it must serve the acknowledged messages.
pub fn stale_volume(rig: &mut Rig, later_sends: usize, random: &mut Rng) -> Result<(), String> {
    let stream = Scratch::empty(rig, 1, random)?;
    let node = kill_with_unreplicated_batch(rig, &stream)?;
    let data = rig.cluster.nodes[node].data.clone();
    let volume = data.with_file_name("unmounted");
    fs::rename(data.join("streams"), &volume).unwrap();
    // With two messages in a batch, the old volume ends in the middle of a committed batch.
    let count = if later_sends == 0 { 1 } else { random.pick(&[1, 2]) };
    for _ in 0..=later_sends {
        stream.send(rig, count, random.pick(&[SMALL_BYTES, LARGE_BYTES]))?;
    }
    rig.set_links(node, Link::Open);
    rig.revive(node, true)?;
    rig.cluster.ready()?;
    sleep(PURGE);
    rig.note(&format!("  node {node}: its volume returns, with {}", stream.directory.display()));
    restart_with_streams(rig, node, Some(&volume), random)?;
    rig.elect(node)?;
    stream.check(rig)?;
    recover(rig, node, true)?;
    stream.delete(rig)
}

/// Isolates the leader and kills it once it has written a large batch to `stream`. Returns that node.
fn kill_with_unreplicated_batch(rig: &mut Rig, stream: &Scratch) -> Result<usize, String> {
    // On a busy machine, the leader's lease may end before the send arrives.
    for _ in 0..8 {
        let leader = rig.cluster.ready()?;
        stream.send(rig, 1, SMALL_BYTES)?;
        rig.set_links(leader, Link::Closed);
        let is_acknowledged = stream.send_once(rig, LARGE_BYTES);
        rig.halt(&[leader], Condition::Dead)?;
        let log = logs::log(&rig.cluster.nodes[leader].data.join(&stream.directory), 0);
        let last_bytes = logs::batches(&log).last().map_or(0, |last| last.bytes.len() as u64);
        if !is_acknowledged && last_bytes > LARGE_BYTES {
            return Ok(leader);
        }
        rig.set_links(leader, Link::Open);
        rig.revive(leader, true)?;
    }
    Err("no isolated leader wrote a batch".to_owned())
}

/// A bare majority acknowledges batches while the other nodes are full. All but one of that majority
/// die, and return only after that one has lost its disk. They then hold the last copies.
pub fn lost_beside_full(rig: &mut Rig, random: &mut Rng) -> Result<(), String> {
    // Nodes that return must need a snapshot.
    for node in rig.all() {
        if !rig.purges_soon[node] {
            rig.halt(&[node], Condition::Dead)?;
            rig.revive(node, true)?;
        }
    }
    let leader = rig.cluster.ready()?;
    let mut nodes = rig.others(leader);
    random.shuffle(&mut nodes);
    let lost = std::mem::replace(&mut nodes[0], leader);
    let (returning, full) = nodes.split_at(nodes.len() / 2);
    for &node in full {
        exhaust(rig, node, random)?;
    }
    let at = random.within(0..HELD);
    (0..10).try_for_each(|_| rig.operator.send(at, true).map(drop))?;
    let index = rig.committed_index()?;
    // No checkpoint should cover this one.
    rig.operator.send(at, true)?;
    rig.halt(returning, Condition::Dead)?;
    if full.iter().all(|&node| rig.await_applied(node, index, OPPORTUNITY).is_ok()) {
        rig.note("  the full nodes have caught up");
        sleep(PURGE);
    }
    rig.halt(&[lost], Condition::Dead)?;
    returning.iter().try_for_each(|&node| rig.revive(node, true))?;
    if random.once_in(2) {
        // They meet the full nodes before those get space.
        let _ = rig.await_applied(leader, index + 1, OPPORTUNITY);
    }
    rig.disks.iter().for_each(Disk::free);
    rig.operator.read(at).map_err(|why| format!("{LOST} with one disk: {why}"))?;
    rig.cluster.ready()?;
    rig.replace(lost, true)?;
    rig.cluster.ready().map(drop)
}

/// A follower falls behind for lack of space, and then a majority needs it. That majority must serve
/// once the follower has space again.
pub fn full_follower(rig: &mut Rig, full: usize, random: &mut Rng) -> Result<(), String> {
    exhaust(rig, full, random)?;
    let (stream, mut others) = (Scratch::create(rig, 2, random)?, rig.others(full));
    random.shuffle(&mut others);
    let (lost, rest) = others.split_at(rig.all().len() / 2);
    rig.halt(lost, random.pick(&[Condition::Dead, Condition::Stopping]))?;
    if random.once_in(3) {
        rig.halt(rest, Condition::Dead)?;
        rest.iter().try_for_each(|&node| rig.revive(node, true))?;
    }
    // Sometimes longer than a leader waits for a commit.
    sleep(random.millis(0..12_000));
    rig.note(&format!("  node {full}: has space"));
    rig.disks[full].free();
    rig.check_service()?;
    stream.store_offset(rig)?;
    stream.check(rig)?;
    rig.operator.read(random.within(0..HELD))?;
    stream.delete(rig)?;
    rig.heal(random)?;
    rig.cluster.ready().map(drop)
}

/// The leader has `streams/` on a volume of its own, which fills up. It must hand over without a pause.
pub fn full_volume(rig: &mut Rig, node: usize, random: &mut Rng) -> Result<(), String> {
    let point = rig.directory.join(format!("volume-{}", random.next_u64()));
    let (volume, moved) = (Disk::new(&point)?, point.join("streams"));
    let streams = rig.cluster.nodes[node].data.join("streams");
    let relocate = |from: &Path, to: &Path| run(Command::new("mv").arg("-T").args([from, to]));
    rig.halt(&[node], Condition::Stopping)?;
    relocate(&streams, &moved)?;
    fs::create_dir(&streams).unwrap();
    run(Command::new("mount").arg("--bind").args([&moved, &streams]))?;
    let mut fill = || {
        rig.revive(node, true)?;
        rig.elect(node)?;
        volume.leave(volume.space().1 / 20);
        await_full(rig, node)?;
        (0..20).try_for_each(|_| rig.operator.send(0, true).map(drop))?;
        match rig.cluster.nodes[node].metric("pauses_total") {
            Some(0) => Ok(()),
            count => Err(format!("node {node} has paused {count:?} times on a full volume")),
        }
    };
    let result = fill();
    rig.halt(&[node], Condition::Stopping)?;
    run(Command::new("umount").arg("--lazy").arg(&streams))?;
    relocate(&moved, &streams)?;
    rig.disks[node].sync()?;
    drop(volume);
    matrix::remove(&point.with_extension("img"));
    result.and(rig.revive(node, true))
}

/// Leaves a node less than half of its reserve, so that it falls behind.
fn exhaust(rig: &mut Rig, node: usize, random: &mut Rng) -> Result<(), String> {
    let reserve = rig.disks[node].space().1 / 8;
    rig.disks[node].leave(reserve / random.pick(&[3, 16]));
    await_full(rig, node)
}

fn await_full(rig: &mut Rig, node: usize) -> Result<(), String> {
    rig.note(&format!("  node {node}: nearly full"));
    let says_so = || rig.cluster.nodes[node].readiness().filter(|it| it.contains("nearly full"));
    wait_for("a full disk in /ready", NOTICE_MAX, says_so).map(drop)
}
