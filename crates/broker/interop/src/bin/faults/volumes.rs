//! Faults of whole volumes: they are replaced by empty ones, or fill up.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use corelog_interop::wait_for;

use crate::deletion::Scratch;
use crate::disk::{Disk, run};
use crate::network::Link;
use crate::random::Random;
use crate::rig::{Condition, Rig};
use crate::session::{HELD, directory};
use crate::{logs, matrix};

const NOTICE_MAX: Duration = Duration::from_secs(30);

/// Each node in turn restarts with an empty `streams/`, as soon as the one before is ready.
pub fn empty_streams(rig: &mut Rig, random: &mut Random) -> Result<(), String> {
    rig.all().into_iter().for_each(|node| rig.set_links(node, Link::Throttled));
    for node in rig.all() {
        let data = rig.cluster.nodes[node].data.clone();
        rig.halt(&[node], random.pick(&[Condition::Dead, Condition::Stopping]))?;
        matrix::remove(&data.join("streams"));
        rig.disks.get(node).map(Disk::sync).transpose()?;
        rig.revive(node, true)?;
        rig.cluster.ready()?;
        // A tiered node may fill its holes in the bucket.
        let mut kept = (0..HELD).filter(|_| rig.buckets[node].is_none());
        if let Some(path) = kept.find_map(|at| logs::after_hole(&data.join(directory(at)))) {
            return Err(format!("node {node} is ready with a hole before {}", path.display()));
        }
    }
    rig.operator.read(random.within(0..HELD))
}

/// A follower falls behind for lack of space, and then a majority needs it. Only sends may fail.
pub fn full_follower(rig: &mut Rig, full: usize, random: &mut Random) -> Result<(), String> {
    let reserve = rig.disks[full].space().1 / 8;
    rig.disks[full].leave(reserve / random.pick(&[3, 16]));
    await_full(rig, full)?;
    let (stream, mut others) = (Scratch::create(rig, 2, random)?, rig.others(full));
    random.shuffle(&mut others);
    let (lost, rest) = others.split_at(rig.all().len() / 2);
    rig.halt(lost, random.pick(&[Condition::Dead, Condition::Stopping]))?;
    if random.once_in(3) {
        rig.halt(rest, Condition::Dead)?;
        rest.iter().try_for_each(|&node| rig.revive(node, true))?;
    }
    stream.store_offset(rig)?;
    rig.note("  an offset is stored");
    rig.operator.read(random.within(0..HELD))?;
    stream.delete(rig)?;
    rig.heal(random)?;
    rig.cluster.ready().map(drop)
}

/// The leader has `streams/` on a volume of its own, which fills up. It must hand over without a pause.
pub fn full_volume(rig: &mut Rig, node: usize, random: &mut Random) -> Result<(), String> {
    let point = rig.directory.join(format!("volume-{}", random.next()));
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

fn await_full(rig: &mut Rig, node: usize) -> Result<(), String> {
    rig.note(&format!("  node {node}: nearly full"));
    let says_so = || rig.cluster.nodes[node].readiness().filter(|it| it.contains("nearly full"));
    wait_for("a full disk in /ready", NOTICE_MAX, says_so).map(drop)
}
