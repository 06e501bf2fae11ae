//! The kinds of fault, the order in which they come, and how each is made.

use std::fs::File;
use std::io::{Read, Seek, SeekFrom};
use std::thread::sleep;
use std::time::{Duration, Instant};

use corelog_interop::wait_for;
use corelog_io::sim::Rng;

use crate::backup::{self, Backup};
use crate::clock::YEAR;
use crate::network::Link;
use crate::operator::Retention;
use crate::random::RngExt;
use crate::rig::{Condition, Rig, SNAPSHOT_RECEIVED, SNAPSHOT_STARTED};
use crate::{damage, deletion, retention, volumes};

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
    SlowLinks,
    Backup,
    ChangeRetention,
    Depose,
    ClockJump,
    ExpireByClock,
    MissLongerExpiry,
    MissDeletion,
    JoinWhileHeld,
    UnequalDisks,
    EmptyStreams,
    FullFollower,
    FullVolume,
    StaleVolume,
    StaleVolumeWithLaterSends,
    LostBesideFull,
    BackupWhileRefilling,
    SwapAddresses,
    RestartDuringGrace,
    RotLeader,
    RotEverywhere,
    DamageVoter,
    Damage,
}

/// Failures of processes, links and power, with their weights. The slow ones are rare.
pub const TRANSIENT: &[(Fault, usize)] = &[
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

/// The other kinds.
pub const SCENARIOS: &[(Fault, usize)] = &[
    (Fault::SlowLinks, 5),
    (Fault::Backup, 3),
    (Fault::ChangeRetention, 4),
    (Fault::Depose, 1),
    (Fault::ClockJump, 3),
    (Fault::ExpireByClock, 1),
    (Fault::MissLongerExpiry, 1),
    (Fault::MissDeletion, 1),
    (Fault::JoinWhileHeld, 1),
    (Fault::UnequalDisks, 2),
    (Fault::EmptyStreams, 1),
    (Fault::FullFollower, 3),
    (Fault::FullVolume, 1),
    (Fault::StaleVolume, 1),
    (Fault::StaleVolumeWithLaterSends, 1),
    (Fault::LostBesideFull, 1),
    (Fault::BackupWhileRefilling, 1),
    (Fault::SwapAddresses, 3),
    (Fault::RestartDuringGrace, 1),
    (Fault::RotLeader, 1),
    (Fault::RotEverywhere, 2),
    (Fault::DamageVoter, 1),
    (Fault::Damage, 36),
];

/// Draws `count` faults, in episodes: those of an episode overlap and are healed together.
/// Every kind comes at least once, if `count` allows it.
pub fn plan(count: usize, kinds: &[(Fault, usize)], random: &mut Rng) -> Vec<Vec<Fault>> {
    let weighted: Vec<Fault> = kinds.iter().flat_map(|&(it, weight)| vec![it; weight]).collect();
    let mut faults: Vec<Fault> = kinds.iter().map(|(fault, _)| *fault).collect();
    faults.resize_with(count.max(kinds.len()), || random.pick(&weighted));
    random.shuffle(&mut faults);
    let mut episodes: Vec<Vec<Fault>> = Vec::new();
    for fault in faults.into_iter().take(count) {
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
    pub fn needs_disks(self) -> bool {
        use Fault::*;
        matches!(
            self,
            PowerCutOne
                | PowerCutAll
                | FullDisk
                | UnequalDisks
                | FullFollower
                | FullVolume
                | LostBesideFull
        )
    }

    /// Whether it needs a leader, and so begins an episode.
    fn needs_health(self) -> bool {
        use Fault::*;
        let overlaps = matches!(
            self,
            KillOne | KillAll | Freeze | Restart | CutOneWay | LoseReplies | SlowLinks
        );
        !overlaps && !matches!(self, PowerCutOne | PowerCutAll | FullDisk)
    }

    /// Makes the fault, and leaves it in effect for a while.
    pub fn inject(self, rig: &mut Rig, random: &mut Rng) -> Result<(), String> {
        let leader = if self.needs_health() { Some(rig.cluster.ready()?) } else { rig.leader() };
        rig.note(&format!("{self:?}, leader {leader:?}"));
        let any = random.pick(&rig.running());
        let leader = leader.unwrap_or(any);
        let follower = random.pick(&rig.others(leader));
        let cut = random.pick(&[Link::Closed, Link::Stalled]);
        match self {
            Fault::KillOne => rig.strike(&[any], Condition::Dead)?,
            Fault::KillLeader => rig.strike(&[leader], Condition::Dead)?,
            Fault::KillAll => rig.strike(&rig.all(), Condition::Dead)?,
            Fault::Freeze => rig.strike(&[any], Condition::Frozen)?,
            Fault::Restart => rig.strike(&[any], Condition::Stopping)?,
            Fault::CutOneWay if random.once_in(3) => rig.set_link(follower, leader, cut),
            Fault::CutOneWay => rig.set_link(leader, follower, cut),
            Fault::LoseReplies => {
                rig.set_link(leader, follower, Link::Deaf);
                if random.once_in(2) {
                    for other in rig.others(leader) {
                        rig.set_link(leader, other, Link::Deaf);
                    }
                }
            }
            Fault::IsolateLeader => {
                rig.set_links(leader, cut);
                sleep(random.millis(1500..3500));
            }
            Fault::IsolateAndKillLeader => {
                rig.set_links(leader, Link::Closed);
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
            Fault::Replace => rig.replace(any, random.once_in(2))?,
            Fault::PowerCutOne => cut_power(rig, &[any], random)?,
            Fault::PowerCutAll => cut_power(rig, &rig.all(), random)?,
            Fault::FullDisk => {
                rig.note(&format!("  node {any}: disk full"));
                rig.disks[any].fill();
                // The node has freed its ballast by then.
                sleep(Duration::from_millis(300));
                rig.disks[any].fill();
                sleep(random.millis(500..1500));
            }
            Fault::SlowLinks => {
                rig.set_links(any, Link::Slow);
                sleep(random.millis(500..1500));
            }
            Fault::Backup => {
                rig.note(&format!("  node {any}: backup"));
                let path = rig.directory.join("backup");
                rig.backup = Some(Backup::start(rig.command(any), path, &rig.shared));
            }
            Fault::ChangeRetention => {
                rig.set_retention(random.pick(&[
                    Retention::Long,
                    Retention::Short,
                    Retention::BySize,
                ]))?;
            }
            Fault::Depose => {
                rig.elect(follower)?;
                rig.shared.all_progress()?;
            }
            Fault::ClockJump => {
                let node = random.pick(&[leader, follower]);
                rig.shift_clock(node, random.pick(&[-YEAR, -3600, -10, 10, 3600, YEAR]));
                sleep(random.millis(500..3000));
                rig.check_service()?;
                // With a second fault, no majority could contradict this clock.
                rig.shift_clock(node, 0);
                rig.cluster.ready()?;
            }
            Fault::ExpireByClock => retention::expire_by_clock(rig, follower)?,
            Fault::MissLongerExpiry => retention::miss_longer_expiry(rig, follower)?,
            Fault::MissDeletion => retention::miss_deletion(rig, follower)?,
            Fault::JoinWhileHeld => retention::join_while_held(rig, follower)?,
            Fault::UnequalDisks => deletion::unequal_disks(rig, leader, random)?,
            Fault::EmptyStreams => volumes::empty_streams(rig, random)?,
            Fault::FullFollower => volumes::full_follower(rig, follower, random)?,
            Fault::FullVolume => volumes::full_volume(rig, any, random)?,
            Fault::StaleVolume => volumes::stale_volume(rig, 0, random)?,
            Fault::StaleVolumeWithLaterSends => volumes::stale_volume(rig, 10, random)?,
            Fault::LostBesideFull => volumes::lost_beside_full(rig, random)?,
            Fault::BackupWhileRefilling => backup::while_refilling(rig, follower, random)?,
            Fault::SwapAddresses => {
                rig.swap_addresses(any, random.pick(&rig.others(any)), random)?
            }
            Fault::RestartDuringGrace => deletion::restart_during_grace(rig, random)?,
            Fault::RotLeader => damage::rot(rig, &[leader], random)?,
            Fault::RotEverywhere => damage::rot(rig, &rig.all(), random)?,
            Fault::DamageVoter => damage::damage_voter(rig, follower, random)?,
            Fault::Damage => damage::next_case(rig, random)?,
        }
        rig.check_logs()?;
        // Some last longer than an election.
        let is_long = random.once_in(12);
        sleep(random.millis(if is_long { 2000..4000 } else { 0..500 }));
        Ok(())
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
fn force_snapshot(rig: &mut Rig, random: &mut Rng) -> Result<[usize; 2], String> {
    // Three checkpoint intervals suffice, unless the machine is busy.
    for lag in [3, 6, 12] {
        let leader = purging_leader(rig)?;
        let follower = random.pick(&rig.others(leader));
        rig.set_links(follower, Link::Closed);
        sleep(Duration::from_secs(lag));
        let started = logged(rig, follower, SNAPSHOT_STARTED);
        rig.set_links(follower, Link::Open);
        if started() {
            return Ok([leader, follower]);
        }
    }
    Err("a follower that lagged by many checkpoints got no snapshot".to_owned())
}

/// Kills the follower or the leader during a snapshot's transfer, or during its installation.
fn kill_during_snapshot(rig: &mut Rig, random: &mut Rng) -> Result<(), String> {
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

/// The processes go first: none may acknowledge a sync that its disk has ignored.
fn cut_power(rig: &mut Rig, nodes: &[usize], random: &mut Rng) -> Result<(), String> {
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
        let kinds = [TRANSIENT, SCENARIOS].concat();
        let plan = || plan(kinds.len(), &kinds, &mut Rng::new(7)).concat();
        assert!(kinds.iter().all(|(fault, _)| plan().contains(fault)));
        assert_eq!(plan(), plan());
    }
}
