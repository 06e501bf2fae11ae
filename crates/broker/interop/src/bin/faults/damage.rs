//! Faults that damage stored data. Each leaves a sound copy of every batch, and ends when the
//! damage is repaired.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread::sleep;
use std::time::Duration;

use corelog_interop::wait_for;
use corelog_io::sim::Rng;

use crate::disk::run;
use crate::logs::{self, ENTRY_LOG};
use crate::matrix::{self, Case, Damage};
use crate::random::RngExt;
use crate::remedy::{UNREPAIRED, recover};
use crate::rig::{Condition, Rig};
use crate::session::{HELD, PARTITIONS, directory};

/// Applies the next case of the matrix for which some node has a file.
pub fn next_case(rig: &mut Rig, random: &mut Rng) -> Result<(), String> {
    for _ in 0..2 * rig.cases.len() {
        let case = rig.cases[0];
        rig.cases.rotate_left(1);
        let pairs = rig.all().into_iter().map(|n| (0..PARTITIONS.len()).map(move |at| (n, at)));
        let mut pairs: Vec<_> = pairs.flatten().collect();
        random.shuffle(&mut pairs);
        let found = pairs.into_iter().find_map(|(node, at)| {
            let (data, bucket) = (&rig.cluster.nodes[node].data, rig.buckets[node].as_deref());
            Some((node, at, case.find(data, bucket, &directory(at), random)?))
        });
        let Some((node, at, path)) = found else { continue };
        rig.note(&format!("  node {node}: {case}, {}", path.display()));
        if apply(rig, case, node, at, &path, random).map_err(|why| format!("{why} ({case})"))? {
            rig.shared.count(&format!("damage: {case}"), 1);
            return Ok(());
        }
    }
    Err("no node has a file for the chosen cases; try another seed".to_owned())
}

/// Returns false if the file was deleted or emptied before it could be damaged.
fn apply(
    rig: &mut Rig,
    case: Case,
    node: usize,
    at: usize,
    path: &Path,
    random: &mut Rng,
) -> Result<bool, String> {
    let older = rig.directory.join("older");
    let copy = |from: &Path, to: &Path| run(Command::new("cp").arg("-a").args([from, to]));
    if case.damage == Damage::Older {
        rig.strike(&[node], Condition::Frozen)?;
        // Writes in flight complete.
        sleep(Duration::from_millis(100));
        matrix::remove(&older);
        let copied = copy(path, &older);
        rig.revive(node, true)?;
        if copied.is_err() {
            return Ok(false);
        }
        // Often enough to seal and upload a segment.
        for _ in 0..random.within(1..16) {
            rig.operator.send(at, true)?;
        }
        sleep(random.millis(200..2000));
    }
    rig.halt(&[node], random.pick(&[Condition::Dead, Condition::Stopping]))?;
    // An older state looks like a crash, so it is safe only once the others have a leader.
    rig.check_service()?;
    rig.is_damaged[node] = true;
    let position = matrix::used_byte(path, random);
    rig.note(&format!("  damaged; byte {position:?} of {:?}", path.metadata().map(|it| it.len())));
    let applied = match case.damage {
        Damage::Lost => matrix::remove(path),
        Damage::Flipped => position.and_then(|at| matrix::flip(path, at, random)),
        Damage::Truncated => position.map(|len| {
            File::options().write(true).open(path).unwrap().set_len(len as u64).unwrap();
        }),
        Damage::Older => matrix::remove(path).map(|()| drop(copy(&older, path).unwrap())),
    };
    rig.disks.get(node).map(|disk| disk.sync()).transpose()?;
    rig.revive(node, !random.once_in(4))?;
    if case.is_latent() {
        rig.elect(node)?;
        rig.operator.read(at).map_err(|why| format!("{UNREPAIRED}: {why}"))?;
    }
    recover(rig, node, case.is_self_healing)?;
    if random.once_in(4) {
        rig.elect(node)?;
        rig.operator.read(at)?;
    }
    Ok(applied.is_some())
}

/// Flips a bit on each of `nodes`, in different batches of one partition. Consumers must get past
/// them before any scrub.
pub fn rot(rig: &mut Rig, nodes: &[usize], random: &mut Rng) -> Result<(), String> {
    let (at, mut taken) = (random.within(0..HELD), Vec::new());
    for _ in 0..nodes.len() + 2 {
        rig.operator.send(at, true)?;
    }
    let end = rig.shared.ledger(at).end();
    // Keeps the damage out of the block that a running node rewrites.
    rig.operator.send(at, true)?;
    if nodes.len() > 1 && random.once_in(2) {
        rig.halt(nodes, Condition::Dead)?;
    }
    for &node in nodes {
        let mut batches = stored(&rig.cluster.nodes[node].data.join(directory(at)));
        batches.pop();
        batches.retain(|(_, batch)| batch.offsets.end <= end && !taken.contains(&batch.offsets));
        random.shuffle(&mut batches);
        for (path, batch) in batches {
            let byte = random.within(batch.bytes);
            if matrix::flip(&path, byte, random).is_some() {
                rig.note(&format!("  {:?}: byte {byte} of {}", batch.offsets, path.display()));
                rig.shared.count("batches with a flipped bit", 1);
                taken.push(batch.offsets);
                break;
            }
        }
    }
    rig.heal(random)?;
    rig.check_service()?;
    rig.operator.read(at).map_err(|why| format!("{UNREPAIRED}: {why}"))?;
    nodes.iter().try_for_each(|&node| recover(rig, node, true))
}

/// Commits batches on a bare majority, damages one in the entry log of `voter`, and offers `voter`
/// an election with the nodes that never had them.
pub fn damage_voter(rig: &mut Rig, voter: usize, random: &mut Rng) -> Result<(), String> {
    // A checkpoint would make the entries unnecessary.
    rig.halt(&[voter], Condition::Dead)?;
    rig.revive(voter, false)?;
    let (leader, mut behind) = (rig.cluster.ready()?, rig.all());
    behind.retain(|node| ![leader, voter].contains(node));
    behind.truncate(rig.all().len() / 2);
    rig.halt(&behind, Condition::Dead)?;
    let at = random.within(0..HELD);
    // Few, so that they often stay above the durable mark, where damage resembles a torn write.
    let sent = (0..random.within(1..6))
        .map(|_| rig.operator.send(at, false))
        .collect::<Result<Vec<_>, _>>()?;
    rig.halt(&rig.running(), Condition::Dead)?;
    // A node that lacks the first of them has no reason to refuse its vote.
    let batch = if random.once_in(3) { random.pick(&sent) } else { sent[0] };
    let segments = logs::files(&rig.cluster.nodes[voter].data.join(ENTRY_LOG), "log");
    let found = segments.iter().rev().find_map(|path| {
        let bytes = fs::read(path).unwrap();
        let used = &bytes[..logs::batches(&bytes).last()?.bytes.end];
        Some((path, used.windows(8).rposition(|it| it == batch.number.to_le_bytes())?))
    });
    // A node that was catching up may have received the batch in a snapshot.
    if let Some((path, byte)) = found {
        rig.note(&format!("  byte {byte} of {}", path.display()));
        rig.is_damaged[voter] = matrix::flip(path, byte, random).is_some();
        rig.shared.count("entries with a flipped bit", 1);
    }
    behind.iter().chain([&voter]).try_for_each(|&node| rig.revive(node, true))?;
    behind.iter().try_for_each(|&node| rig.cluster.nodes[node].listening())?;
    if wait_for("an election", Duration::from_secs(6), || rig.leader()).is_ok() {
        rig.operator.read(at)?;
    }
    rig.heal(random)?;
    rig.operator.read(at)?;
    recover(rig, voter, true)
}

/// The batches in a partition's local segments.
fn stored(partition: &Path) -> Vec<(PathBuf, logs::Stored)> {
    let of = |path: PathBuf| {
        let batches = logs::batches(&fs::read(&path).unwrap_or_default());
        batches.into_iter().map(move |batch| (path.clone(), batch))
    };
    logs::files(partition, "log").into_iter().flat_map(of).collect()
}
