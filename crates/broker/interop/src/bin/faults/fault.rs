//! The kinds of fault, their order in a round, and how each is injected. `--only` selects a kind by
//! its variant's name. `Fault::inject` shows what each kind does.

use std::fs::File;
use std::io::{Read, Seek, SeekFrom};
use std::thread::sleep;
use std::time::{Duration, Instant};

use corelog_interop::wait_for;
use corelog_io::sim::Rng;

use crate::backup::{self, RunningBackup};
use crate::clock::YEAR_SECONDS;
use crate::harness::{Harness, ProcessState, SNAPSHOT_RECEIVED_EVENT, SNAPSHOT_STARTED_EVENT};
use crate::network::LinkState;
use crate::operator_client::Retention;
use crate::random::RngExt;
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

/// Failures of processes, links and power, each with its relative probability. Faults that take
/// long to run have low weights.
pub const TRANSIENT_FAULT_WEIGHTS: &[(Fault, usize)] = &[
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

/// The remaining kinds of fault, with their weights.
pub const SCENARIO_FAULT_WEIGHTS: &[(Fault, usize)] = &[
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

/// Draws `count` faults and groups them into episodes. The faults of an episode overlap and are
/// healed together. Every kind occurs at least once, if `count` allows it.
pub fn plan_overlapping_fault_groups(
    count: usize,
    kinds: &[(Fault, usize)],
    random: &mut Rng,
) -> Vec<Vec<Fault>> {
    let weighted: Vec<Fault> = kinds.iter().flat_map(|&(it, weight)| vec![it; weight]).collect();
    let mut faults: Vec<Fault> = kinds.iter().map(|(fault, _)| *fault).collect();
    faults.resize_with(count.max(kinds.len()), || random.pick(&weighted));
    random.shuffle(&mut faults);
    let mut episodes: Vec<Vec<Fault>> = Vec::new();
    for fault in faults.into_iter().take(count) {
        let fits = |episode: &Vec<Fault>| {
            // At most three faults, so that the last one still finds a running node.
            let is_last = matches!(episode.last(), Some(Fault::KillAll | Fault::PowerCutAll));
            episode.len() < 3 && !is_last && !fault.needs_healthy_cluster()
        };
        match episodes.last_mut() {
            Some(episode) if fits(episode) && !random.once_in(8) => episode.push(fault),
            _ => episodes.push(vec![fault]),
        }
    }
    episodes
}

impl Fault {
    pub fn needs_simulated_disks(self) -> bool {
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

    /// Whether the fault needs a healthy cluster with a leader, and so must be the first in its
    /// group of overlapping faults.
    fn needs_healthy_cluster(self) -> bool {
        use Fault::*;
        let overlaps = matches!(
            self,
            KillOne | KillAll | Freeze | Restart | CutOneWay | LoseReplies | SlowLinks
        );
        !overlaps && !matches!(self, PowerCutOne | PowerCutAll | FullDisk)
    }

    /// Injects the fault, and leaves it in effect for a random time.
    pub fn inject(self, harness: &mut Harness, random: &mut Rng) -> Result<(), String> {
        let leader = if self.needs_healthy_cluster() {
            Some(harness.cluster.await_ready_leader()?)
        } else {
            harness.leader_index()
        };
        harness.append_to_fault_log(&format!("{self:?}, leader {leader:?}"));
        let any = random.pick(&harness.running_nodes());
        let leader = leader.unwrap_or(any);
        let follower = random.pick(&harness.other_nodes(leader));
        let cut = random.pick(&[LinkState::Closed, LinkState::Stalled]);
        match self {
            Fault::KillOne => harness.signal_nodes(&[any], ProcessState::Dead)?,
            Fault::KillLeader => harness.signal_nodes(&[leader], ProcessState::Dead)?,
            Fault::KillAll => harness.signal_nodes(&harness.all_nodes(), ProcessState::Dead)?,
            Fault::Freeze => harness.signal_nodes(&[any], ProcessState::Frozen)?,
            Fault::Restart => harness.signal_nodes(&[any], ProcessState::Stopping)?,
            Fault::CutOneWay if random.once_in(3) => harness.set_link(follower, leader, cut),
            Fault::CutOneWay => harness.set_link(leader, follower, cut),
            Fault::LoseReplies => {
                harness.set_link(leader, follower, LinkState::DropsReplies);
                if random.once_in(2) {
                    for other in harness.other_nodes(leader) {
                        harness.set_link(leader, other, LinkState::DropsReplies);
                    }
                }
            }
            Fault::IsolateLeader => {
                harness.set_all_links_of(leader, cut);
                sleep(random.duration_in_ms_range(1500..3500));
            }
            Fault::IsolateAndKillLeader => {
                harness.set_all_links_of(leader, LinkState::Closed);
                sleep(random.duration_in_ms_range(400..1000));
                harness.signal_nodes(&[leader], ProcessState::Dead)?;
                // Wait for a successor, so that the old leader's uncommitted entries are discarded.
                harness.cluster.nodes[leader].kill();
                harness.cluster.await_ready_leader()?;
            }
            Fault::PurgeWhileLagging => {
                let [_, follower] = force_snapshot_transfer(harness, random)?;
                let installed =
                    || harness.cluster.nodes[follower].cluster_metric("snapshots_total");
                let some = || installed().filter(|&count| count > 0);
                wait_for("a snapshot in the metrics", Duration::from_secs(60), some)?;
            }
            Fault::KillDuringSnapshot => kill_during_snapshot(harness, random)?,
            Fault::Replace => harness.wipe_and_replace_node(any, random.once_in(2))?,
            Fault::PowerCutOne => cut_power(harness, &[any], random)?,
            Fault::PowerCutAll => cut_power(harness, &harness.all_nodes(), random)?,
            Fault::FullDisk => {
                harness.append_to_fault_log(&format!("  node {any}: disk full"));
                harness.disks[any].fill();
                // After this delay the node has freed its ballast (space reserved for a full disk),
                // so fill that space too.
                sleep(Duration::from_millis(300));
                harness.disks[any].fill();
                sleep(random.duration_in_ms_range(500..1500));
            }
            Fault::SlowLinks => {
                harness.set_all_links_of(any, LinkState::Slow);
                sleep(random.duration_in_ms_range(500..1500));
            }
            Fault::Backup => {
                harness.append_to_fault_log(&format!("  node {any}: backup"));
                let path = harness.directory.join("backup");
                harness.backup = Some(RunningBackup::start(
                    harness.broker_command(any),
                    path,
                    &harness.round_state,
                ));
            }
            Fault::ChangeRetention => {
                harness.set_retention(random.pick(&[
                    Retention::Long,
                    Retention::Short,
                    Retention::BySize,
                ]))?;
            }
            Fault::Depose => {
                harness.make_leader(follower)?;
                harness.round_state.await_progress_of_all_clients()?;
            }
            Fault::ClockJump => {
                let node = random.pick(&[leader, follower]);
                harness.shift_clock(
                    node,
                    random.pick(&[-YEAR_SECONDS, -3600, -10, 10, 3600, YEAR_SECONDS]),
                );
                sleep(random.duration_in_ms_range(500..3000));
                harness.check_send_and_poll()?;
                // Reset the clock now. Combined with a second fault, it could leave no majority
                // with correct clocks.
                harness.shift_clock(node, 0);
                harness.cluster.await_ready_leader()?;
            }
            Fault::ExpireByClock => retention::jump_node_clock_past_expiry(harness, follower)?,
            Fault::MissLongerExpiry => {
                retention::raise_expiry_while_node_is_isolated(harness, follower)?
            }
            Fault::MissDeletion => {
                retention::expire_messages_while_node_is_isolated(harness, follower)?
            }
            Fault::JoinWhileHeld => {
                retention::replace_node_while_consumer_blocks_retention(harness, follower)?
            }
            Fault::UnequalDisks => {
                deletion::delete_while_majority_disks_are_full(harness, leader, random)?
            }
            Fault::EmptyStreams => volumes::wipe_streams_dir_of_each_node(harness, random)?,
            Fault::FullFollower => {
                volumes::make_quorum_need_follower_with_full_disk(harness, follower, random)?
            }
            Fault::FullVolume => volumes::fill_leaders_streams_volume(harness, any, random)?,
            Fault::StaleVolume => volumes::remount_stale_volume(harness, 0, random)?,
            Fault::StaleVolumeWithLaterSends => volumes::remount_stale_volume(harness, 10, random)?,
            Fault::LostBesideFull => volumes::lose_disk_while_others_are_full(harness, random)?,
            Fault::BackupWhileRefilling => {
                backup::back_up_during_repair_from_peers(harness, follower, random)?
            }
            Fault::SwapAddresses => {
                harness.swap_addresses(any, random.pick(&harness.other_nodes(any)), random)?
            }
            Fault::RestartDuringGrace => {
                deletion::restart_during_deletion_grace_period(harness, random)?
            }
            Fault::RotLeader => damage::inject_bit_rot(harness, &[leader], random)?,
            Fault::RotEverywhere => damage::inject_bit_rot(harness, &harness.all_nodes(), random)?,
            Fault::DamageVoter => {
                damage::damage_raft_log_before_election(harness, follower, random)?
            }
            Fault::Damage => damage::inject_next_damage_case(harness, random)?,
        }
        harness.check_logs_for_unexpected_errors()?;
        // Occasionally leave the fault in effect for longer than an election takes.
        let is_long = random.once_in(12);
        sleep(random.duration_in_ms_range(if is_long { 2000..4000 } else { 0..500 }));
        Ok(())
    }
}

/// Restarts leaders until one has the short checkpoint interval, and returns it.
fn ensure_leader_checkpoints_often(harness: &mut Harness) -> Result<usize, String> {
    loop {
        let leader = harness.cluster.await_ready_leader()?;
        if harness.has_short_checkpoint_interval[leader] {
            return Ok(leader);
        }
        harness.signal_nodes(&[leader], ProcessState::Stopping)?;
        harness.resume_or_restart(leader, true)?;
    }
}

/// Cuts a follower off until the log has been purged past it. Returns the leader and the follower
/// as soon as the snapshot has begun to arrive.
fn force_snapshot_transfer(harness: &mut Harness, random: &mut Rng) -> Result<[usize; 2], String> {
    // Three checkpoint intervals suffice, unless the machine is busy.
    for lag in [3, 6, 12] {
        let leader = ensure_leader_checkpoints_often(harness)?;
        let follower = random.pick(&harness.other_nodes(leader));
        harness.set_all_links_of(follower, LinkState::Closed);
        sleep(Duration::from_secs(lag));
        let started = log_event_waiter(harness, follower, SNAPSHOT_STARTED_EVENT);
        harness.set_all_links_of(follower, LinkState::Open);
        if started() {
            return Ok([leader, follower]);
        }
    }
    Err("a follower that lagged by many checkpoints got no snapshot".to_owned())
}

/// Kills the follower or the leader during a snapshot's transfer, or during its installation.
fn kill_during_snapshot(harness: &mut Harness, random: &mut Rng) -> Result<(), String> {
    let [leader, follower] = force_snapshot_transfer(harness, random)?;
    let victim = if random.once_in(4) { leader } else { follower };
    let delay = random.duration_in_ms_range(0..60);
    if random.once_in(2) {
        log_event_waiter(harness, follower, SNAPSHOT_RECEIVED_EVENT)();
    }
    sleep(delay);
    harness.signal_nodes(&[victim], ProcessState::Dead)
}

/// Returns a function that waits up to 3 s for the node to log `event` after this call, and returns
/// whether it did.
fn log_event_waiter(
    harness: &Harness,
    node: usize,
    event: &'static str,
) -> impl FnOnce() -> bool + use<> {
    let mut log = File::open(&harness.cluster.nodes[node].log_file).unwrap();
    log.seek(SeekFrom::End(0)).unwrap();
    move || {
        let begin = Instant::now();
        let mut bytes = Vec::new();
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

/// Cuts the power of `nodes`. The processes are killed first, so that none acknowledges a sync that
/// its disk has ignored.
fn cut_power(harness: &mut Harness, nodes: &[usize], random: &mut Rng) -> Result<(), String> {
    harness.signal_nodes(nodes, ProcessState::Unpowered)?;
    // SIGKILL takes a moment to reach threads on other CPUs.
    sleep(Duration::from_millis(1));
    nodes.iter().for_each(|&node| harness.disks[node].cut_power(random));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_short_plan_has_every_fault_kind_and_is_determined_by_its_seed() {
        let kinds = [TRANSIENT_FAULT_WEIGHTS, SCENARIO_FAULT_WEIGHTS].concat();
        let plan = || plan_overlapping_fault_groups(kinds.len(), &kinds, &mut Rng::new(7)).concat();
        assert!(kinds.iter().all(|(fault, _)| plan().contains(fault)));
        assert_eq!(plan(), plan());
    }
}
