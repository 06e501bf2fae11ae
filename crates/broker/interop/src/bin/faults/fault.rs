//! The kinds of fault, the order in which they come, and how each is made.

use std::fs::File;
use std::io::{Read, Seek, SeekFrom};
use std::thread::sleep;
use std::time::{Duration, Instant};

use corelog_interop::wait_for;

use crate::network::Link;
use crate::random::Random;
use crate::rig::{Condition, NODES, Rig, SNAPSHOT_RECEIVED, SNAPSHOT_STARTED};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    KillOne,
    KillLeader,
    KillAll,
    Freeze,
    Restart,
    CutOneWay,
    LoseReplies,
    IsolateLeader,
    IsolateAndKillLeader,
    PurgeWhileLagging,
    KillDuringSnapshot,
    Replace,
    PowerCutOne,
    PowerCutAll,
    FullDisk,
}

/// Each kind and its weight. The slow ones are rare.
const WEIGHTS: [(Fault, usize); 15] = [
    (Fault::KillOne, 8),
    (Fault::KillLeader, 4),
    (Fault::KillAll, 2),
    (Fault::Freeze, 8),
    (Fault::Restart, 4),
    (Fault::CutOneWay, 10),
    (Fault::LoseReplies, 8),
    (Fault::IsolateLeader, 2),
    (Fault::IsolateAndKillLeader, 2),
    (Fault::PurgeWhileLagging, 1),
    (Fault::KillDuringSnapshot, 2),
    (Fault::Replace, 1),
    (Fault::PowerCutOne, 6),
    (Fault::PowerCutAll, 4),
    (Fault::FullDisk, 3),
];

/// Draws `count` faults, in episodes: those of an episode overlap and are healed together.
/// Every kind comes once before any comes twice.
pub fn plan(count: usize, has_disks: bool, random: &mut Random) -> Vec<Vec<Fault>> {
    let kinds = WEIGHTS.into_iter().filter(|(fault, _)| has_disks || !fault.needs_disks());
    let mut unused: Vec<Fault> = kinds.clone().map(|(fault, _)| fault).collect();
    let weighted: Vec<Fault> = kinds.flat_map(|(fault, weight)| vec![fault; weight]).collect();
    let mut episodes: Vec<Vec<Fault>> = Vec::new();
    for _ in 0..count {
        let fault = match unused.len() {
            0 => random.pick(&weighted),
            left => unused.swap_remove(random.within(0..left)),
        };
        let fits = |episode: &Vec<Fault>| {
            // After two nodes are down, a third fault still finds one that runs.
            let is_last = matches!(episode.last(), Some(Fault::KillAll | Fault::PowerCutAll));
            episode.len() < 3 && !is_last && !fault.needs_health()
        };
        match episodes.last_mut() {
            Some(episode) if fits(episode) && !random.once_in(8) => episode.push(fault),
            _ => episodes.push(vec![fault]),
        }
    }
    episodes
}

impl Fault {
    fn needs_disks(self) -> bool {
        matches!(self, Fault::PowerCutOne | Fault::PowerCutAll | Fault::FullDisk)
    }

    /// Whether it needs a leader, and so begins an episode.
    fn needs_health(self) -> bool {
        use Fault::*;
        matches!(
            self,
            KillLeader
                | IsolateLeader
                | IsolateAndKillLeader
                | PurgeWhileLagging
                | KillDuringSnapshot
                | Replace
        )
    }

    /// Makes the fault, and leaves it in effect for a while.
    pub fn inject(self, rig: &mut Rig, random: &mut Random) -> Result<(), String> {
        let leader = if self.needs_health() { Some(rig.cluster.ready()?) } else { rig.leader() };
        rig.note(&format!("{self:?}, leader {leader:?}"));
        let any = random.pick(&rig.running());
        let leader = leader.unwrap_or(any);
        let follower = (leader + random.within(1..3)) % 3;
        let cut = random.pick(&[Link::Closed, Link::Stalled]);
        match self {
            Fault::KillOne => rig.strike(&[any], Condition::Dead)?,
            Fault::KillLeader => rig.strike(&[leader], Condition::Dead)?,
            Fault::KillAll => rig.strike(&NODES, Condition::Dead)?,
            Fault::Freeze => rig.strike(&[any], Condition::Frozen)?,
            Fault::Restart => rig.strike(&[any], Condition::Stopping)?,
            Fault::CutOneWay if random.once_in(3) => set(rig, follower, leader, cut),
            Fault::CutOneWay => set(rig, leader, follower, cut),
            Fault::LoseReplies => {
                set(rig, leader, follower, Link::Deaf);
                if random.once_in(2) {
                    set(rig, leader, 3 - leader - follower, Link::Deaf);
                }
            }
            Fault::IsolateLeader => {
                isolate(rig, leader, cut);
                sleep(random.millis(1500..3500));
            }
            Fault::IsolateAndKillLeader => {
                isolate(rig, leader, Link::Closed);
                sleep(random.millis(400..1000));
                rig.strike(&[leader], Condition::Dead)?;
                // Its log must lose against a successor's.
                rig.cluster.nodes[leader].kill();
                rig.cluster.ready()?;
            }
            Fault::PurgeWhileLagging => {
                let [_, follower] = force_snapshot(rig, random)?;
                let installed = || rig.cluster.nodes[follower].metric("snapshots_total");
                let some = || installed().filter(|&count| count > 0);
                wait_for("a snapshot in the metrics", Duration::from_secs(60), some)?;
            }
            Fault::KillDuringSnapshot => kill_during_snapshot(rig, random)?,
            Fault::Replace => replace(rig, any, random)?,
            Fault::PowerCutOne => cut_power(rig, &[any], random)?,
            Fault::PowerCutAll => cut_power(rig, &NODES, random)?,
            Fault::FullDisk => {
                rig.note(&format!("  node {any}: disk full"));
                rig.disks[any].fill();
                sleep(random.millis(500..1500));
            }
        }
        // Some last longer than an election.
        let is_long = random.once_in(12);
        sleep(random.millis(if is_long { 2000..4000 } else { 0..500 }));
        Ok(())
    }
}

fn set(rig: &mut Rig, source: usize, target: usize, link: Link) {
    rig.network.state().links[source][target] = link;
    rig.note(&format!("  link {source} -> {target}: {link:?}"));
}

fn isolate(rig: &mut Rig, node: usize, link: Link) {
    for other in NODES.into_iter().filter(|&other| other != node) {
        set(rig, node, other, link);
        set(rig, other, node, link);
    }
}

/// Restarts leaders until one has the short checkpoint interval, and returns it.
fn purging_leader(rig: &mut Rig) -> Result<usize, String> {
    loop {
        let leader = rig.cluster.ready()?;
        if rig.purges_soon[leader] {
            return Ok(leader);
        }
        rig.strike(&[leader], Condition::Stopping)?;
        rig.revive(leader, true)?;
    }
}

/// Cuts a follower off until the log has been purged past it. Returns the leader and the follower
/// as soon as the snapshot has begun to arrive.
fn force_snapshot(rig: &mut Rig, random: &mut Random) -> Result<[usize; 2], String> {
    let step = random.within(1..3);
    // Three checkpoint intervals suffice, unless the machine is busy.
    for lag in [3, 6, 12] {
        let leader = purging_leader(rig)?;
        let follower = (leader + step) % 3;
        isolate(rig, follower, Link::Closed);
        sleep(Duration::from_secs(lag));
        let started = logged(rig, follower, SNAPSHOT_STARTED);
        isolate(rig, follower, Link::Open);
        if started() {
            return Ok([leader, follower]);
        }
    }
    Err("a follower that lagged by many checkpoints got no snapshot".to_owned())
}

/// Kills the follower or the leader during a snapshot's transfer, or during its installation.
fn kill_during_snapshot(rig: &mut Rig, random: &mut Random) -> Result<(), String> {
    let [leader, follower] = force_snapshot(rig, random)?;
    let victim = if random.once_in(4) { leader } else { follower };
    let delay = random.millis(0..60);
    if random.once_in(2) {
        logged(rig, follower, SNAPSHOT_RECEIVED)();
    }
    sleep(delay);
    rig.strike(&[victim], Condition::Dead)
}

/// Returns a function that waits a while for a node to log `event` after this call.
fn logged(rig: &Rig, node: usize, event: &'static str) -> impl FnOnce() -> bool + use<> {
    let mut log = File::open(&rig.cluster.nodes[node].log).unwrap();
    log.seek(SeekFrom::End(0)).unwrap();
    move || {
        let (begin, mut bytes) = (Instant::now(), Vec::new());
        while begin.elapsed() < Duration::from_secs(3) {
            if log.read_to_end(&mut bytes).unwrap() > 0
                && String::from_utf8_lossy(&bytes).contains(event)
            {
                return true;
            }
            sleep(Duration::from_millis(1));
        }
        false
    }
}

fn replace(rig: &mut Rig, node: usize, random: &mut Random) -> Result<(), String> {
    let (id, address) = (rig.network.state().ids[node], rig.cluster.nodes[node].advertised.clone());
    rig.wipe(node)?;
    rig.revive(node, true)?;
    rig.cluster.nodes[node].listening()?;
    let old = if random.once_in(2) { id.to_string() } else { address.clone() };
    rig.cluster.command((node + random.within(1..3)) % 3, &["replace", &old, &address])?;
    rig.learn_ids()?;
    if rig.network.state().ids[node] == id {
        return Err(format!("the wiped node {node} is a member under its old id"));
    }
    Ok(())
}

/// The processes go first: none may acknowledge a sync that its disk has ignored.
fn cut_power(rig: &mut Rig, nodes: &[usize], random: &mut Random) -> Result<(), String> {
    rig.strike(nodes, Condition::Unpowered)?;
    // SIGKILL takes a moment to reach threads on other CPUs.
    sleep(Duration::from_millis(1));
    nodes.iter().for_each(|&node| rig.disks[node].cut_power(random));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_short_plan_has_every_kind_and_follows_from_its_seed() {
        let plan = |has_disks| plan(WEIGHTS.len(), has_disks, &mut Random(7)).concat();
        assert!(WEIGHTS.iter().all(|(fault, _)| plan(true).contains(fault)));
        assert!(!plan(false).into_iter().any(Fault::needs_disks));
        assert_eq!(plan(true), plan(true));
    }
}
