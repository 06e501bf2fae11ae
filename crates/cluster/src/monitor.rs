//! Turns openraft's metrics into the node's status and lease, and asks for checkpoints.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use openraft::async_runtime::WatchReceiver;
use openraft::{Instant as _, RaftMetrics};

use crate::clock::{Plausible, reached_by_majority};
use crate::entry::{Level, Types};
use crate::health::{self, CatchUp};
use crate::shared::Running;
use crate::sync::lock;
use crate::{Member, Role, Status, events, space};

const LOOK_EVERY: Duration = Duration::from_millis(20);
/// A leader whose own disk holds up committed entries for this long hands over.
const STALL: Duration = Duration::from_secs(10);
/// A checkpoint is also due after this many entries, or bytes of the entry log.
const CHECKPOINT_ENTRIES: u64 = 100_000;
const CHECKPOINT_BYTES: usize = 128 << 20;
/// The longest interval while a follower lacks space, because only a snapshot brings it deletions.
const CHECKPOINT_EXHAUSTED: Duration = Duration::from_secs(5);

type Metrics = RaftMetrics<Types>;

/// Runs until openraft stops.
pub(crate) async fn watch(node: &Running) -> io::Result<()> {
    let (shared, began) = (&node.shared, Instant::now());
    let (mut served, mut progressed) = (began, (began, 0));
    let (mut catch_up, mut warned) = (CatchUp::default(), Warned::default());
    let mut checkpoints =
        Checkpoints { asked: began, last: None, purging: 0, restoring: BTreeSet::new() };
    let installed = shared.status().snapshots;
    // Until openraft has served a request, its metrics may be placeholders without members.
    node.raft.is_initialized().await.map_err(io::Error::other)?;
    loop {
        let metrics: Metrics = node.raft.metrics().borrow_watched().clone();
        metrics.running_state.clone().map_err(io::Error::other)?;
        track_peers(node, &metrics);
        health::update_limit(node, &metrics);
        shared.serve_until(lease(node, &metrics));
        let is_trusted = !node.store.is_suspect();
        node.raft
            .runtime_config()
            .elect(is_trusted && (node.may_vote() || is_sole_voter(&metrics)));
        if shared.serves() {
            served = Instant::now();
        } else if served.elapsed() > shared.timing().silence() {
            shared.abandoned.send_replace(());
        }
        let mut status = status(node, &metrics, &mut catch_up);
        status.snapshots = installed + node.store.state().installed;
        let impairment = health::impairment(node);
        node.is_fit.store(impairment.is_none() && status.problem.is_none(), Ordering::Relaxed);
        warned.update(node, &status, impairment);
        if status.lag == 0 || status.applied != progressed.1 {
            progressed = (Instant::now(), status.applied);
        } else if progressed.0.elapsed() > STALL {
            progressed.0 = Instant::now();
            hand_over(node, "its disk is stalled").await;
        }
        if let Some(why) = impairment
            .filter(|_| shared.serves() && successor(node).is_some_and(|(_, is_fit)| is_fit))
        {
            hand_over(node, why).await;
        }
        let matched =
            metrics.replication.iter().flatten().filter(|(id, _)| !is_silent(node, &metrics, **id));
        let wanted = matched.map(|(_, matched)| matched.map_or(0, |it| it.index)).min();
        node.store.release(wanted.unwrap_or(u64::MAX).min(status.applied) + 1);
        checkpoints.update(node, &metrics, status.applied).await;
        publish(node, status);
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

struct Checkpoints {
    asked: Instant,
    last: Option<u64>,
    /// The index of the last purge that was requested.
    purging: u64,
    /// The followers that needed a snapshot, and have not passed the last checkpoint since.
    restoring: BTreeSet<u64>,
}

impl Checkpoints {
    async fn update(&mut self, node: &Running, metrics: &Metrics, applied: u64) {
        let last = metrics.snapshot.map(|last| last.index);
        // The entries since the checkpoint before stay, for followers that lag a little.
        if let Some(upto) =
            std::mem::replace(&mut self.last, last).filter(|before| Some(*before) != last)
        {
            self.purge(node, upto).await;
        }
        let entries = applied.saturating_sub(last.unwrap_or(0));
        let is_urgent = {
            let state = node.store.state();
            entries >= CHECKPOINT_ENTRIES
                || state.logged_bytes >= CHECKPOINT_BYTES
                || state.checkpoint.as_ref().is_some_and(|stored| stored.level() < state.level)
        };
        let mut interval = node.shared.options.checkpoint_every;
        if metrics.replication.iter().flatten().any(|(id, _)| node.store.peers.is_exhausted(*id)) {
            interval = interval.min(CHECKPOINT_EXHAUSTED);
        }
        let is_due = !self.awaits_follower(node, metrics) && self.asked.elapsed() >= interval;
        if entries > 0 && (is_urgent || is_due) {
            self.asked = Instant::now();
            let _ = node.raft.trigger().snapshot().await;
        } else if let Some(last) = last.filter(|last| is_due && self.purging < *last) {
            // An idle cluster has no next checkpoint, and a follower may have no space for the entries.
            self.purge(node, last).await;
        }
    }

    async fn purge(&mut self, node: &Running, upto: u64) {
        node.store.state().overdue_below = std::mem::replace(&mut self.purging, upto);
        let _ = node.raft.trigger().purge_log(upto).await;
    }

    /// True while a follower that responds is catching up from a snapshot. Further checkpoints would purge
    /// the entries that it needs next, so a slow transfer would be followed by another one for ever.
    fn awaits_follower(&mut self, node: &Running, metrics: &Metrics) -> bool {
        let followers = metrics.replication.iter().flatten().filter(|(id, matched)| {
            let was_restoring = self.restoring.contains(id) && **matched <= metrics.snapshot;
            (was_restoring || **matched < metrics.purged)
                && !is_silent(node, metrics, **id)
                && !node.store.peers.is_exhausted(**id)
        });
        self.restoring = followers.map(|(id, _)| *id).collect();
        !self.restoring.is_empty()
    }
}

/// The conditions that were logged and still hold.
#[derive(Default)]
struct Warned {
    impairment: Option<&'static str>,
    is_majority_full: bool,
    is_network_slow: bool,
    can_upgrade: bool,
}

impl Warned {
    fn update(&mut self, node: &Running, status: &Status, impairment: Option<&'static str>) {
        if std::mem::replace(&mut self.impairment, impairment) != impairment {
            impairment.into_iter().for_each(events::node_impaired);
        }
        let is_full = node.shared.space.is_majority_full();
        if !std::mem::replace(&mut self.is_majority_full, is_full) && is_full {
            events::sends_refused(space::MAJORITY_FULL);
        }
        let slow = health::slow_network(node);
        if !std::mem::replace(&mut self.is_network_slow, slow.is_some()) {
            slow.as_deref().into_iter().for_each(events::network_slow);
        }
        let (peers, highest) = (&node.store.peers, Level::HIGHEST as u32);
        let supports = |id| peers.report(id).is_some_and(|report| report.supported >= highest);
        let can_upgrade =
            status.level < highest && node.shared.serves() && peers.ids().into_iter().all(supports);
        if !std::mem::replace(&mut self.can_upgrade, can_upgrade) && can_upgrade {
            events::upgrade_available(highest);
        }
    }
}

/// Keeps the peers' addresses and the bounds of the clock current.
fn track_peers(node: &Running, metrics: &Metrics) {
    let (peers, members, mut state) =
        (&node.store.peers, &metrics.membership_config, node.store.state());
    let addresses = members.nodes().map(|(id, addresses)| (*id, &addresses.peer)).collect();
    peers.update((state.own.cluster.unwrap_or_default(), metrics.id), &addresses);
    let clocks = members.voter_ids().filter_map(|id| peers.clock_us(id)).collect();
    state.clock = Plausible::new(clocks, members.voter_ids().count());
}

/// Until when this node may serve. openraft's own time of the last quorum does not do: it can credit a
/// response to a later request.
fn lease(node: &Running, metrics: &Metrics) -> Option<Instant> {
    let leader = node.leadership()?;
    let is_ready = *lock(&node.ready) == Some(leader) && *lock(&node.resigned) != Some(leader);
    // A leader that removes itself is succeeded without regard to its lease.
    let stays = metrics.membership_config.voter_ids().any(|id| id == metrics.id);
    let now = (is_ready && stays && metrics.vote.leader_id == leader).then(Instant::now)?;
    let granted = |id: &u64| match *id == metrics.id {
        true => Some(now + node.shared.timing().lease()),
        false => node.store.peers.lease(*id, leader),
    };
    let configs = [&metrics.membership_config, &metrics.committed_membership_config];
    let configs = configs.into_iter().flat_map(|config| config.get_joint_config());
    configs
        .map(|voters| {
            reached_by_majority(voters.iter().filter_map(granted).collect(), voters.len())
        })
        .min()?
}

pub(crate) fn is_sole_voter(metrics: &Metrics) -> bool {
    [&metrics.membership_config, &metrics.committed_membership_config]
        .iter()
        .all(|config| config.voter_ids().eq([metrics.id]))
}

fn is_silent(node: &Running, metrics: &Metrics, id: u64) -> bool {
    let silence = node.shared.timing().silence();
    match &metrics.heartbeat {
        _ if id == metrics.id => false,
        Some(heard) => {
            heard.get(&id).copied().flatten().is_none_or(|at| at.into_inner().elapsed() > silence)
        }
        None if metrics.current_leader != Some(id) => false,
        None => Instant::now()
            .checked_sub(silence)
            .is_some_and(|since| !node.shared.has_heard_leader_since(since)),
    }
}

fn status(node: &Running, metrics: &Metrics, catch_up: &mut CatchUp) -> Status {
    let voters: Vec<u64> = metrics.membership_config.voter_ids().collect();
    let member = |(id, addresses): (&u64, &crate::Addresses)| {
        let matched = metrics.replication.as_ref().and_then(|all| all.get(id));
        let next = |index: Option<u64>| index.map_or(0, |index| index + 1);
        Member {
            id: *id,
            addresses: addresses.clone(),
            role: match voters.contains(id) {
                true if metrics.current_leader == Some(*id) => Role::Leader,
                true => Role::Follower,
                false => Role::Learner,
            },
            lag: matched
                .map(|it| next(metrics.last_log_index).saturating_sub(next(it.map(|it| it.index)))),
            is_silent: is_silent(node, metrics, *id),
        }
    };
    let members: Vec<Member> = metrics.membership_config.nodes().map(member).collect();
    let applied = metrics.last_applied.map_or(0, |last| last.index);
    let committed =
        metrics.cluster_committed.max(metrics.local_committed).map_or(0, |last| last.index);
    let mut status = Status {
        id: metrics.id,
        role: members.iter().find(|it| it.id == metrics.id).map_or(Role::None, |own| own.role),
        term: metrics.current_term,
        applied,
        lag: committed.saturating_sub(applied),
        failures: node.shared.status().failures,
        level: if members.is_empty() { 0 } else { node.store.state().level as u32 },
        members,
        ..Status::default()
    };
    let leader = status.leader().map(|leader| leader.id);
    status.lag_bytes =
        leader.and_then(|id| node.store.peers.report(id)).map_or(0, |it| it.ahead_bytes);
    // A leader's commit index is complete once it has committed an entry of its own.
    let known = metrics
        .cluster_committed
        .filter(|it| leader.is_some() && it.leader_id == metrics.vote.leader_id);
    let is_current =
        catch_up.update(applied, known.map(|_| committed), status.lag_bytes, Instant::now());
    status.problem = problem(node, &status, is_current || status.role == Role::Leader);
    status
}

fn problem(node: &Running, status: &Status, is_current: bool) -> Option<String> {
    let is_joined = node.store.state().own.cluster.is_some();
    let with_cause = |what: &str| {
        // Without a majority there is no election, and the last vote may be old.
        let voters = || status.members.iter().filter(|it| it.role != Role::Learner);
        let is_up = |it: &&Member| it.id == status.id || node.store.peers.report(it.id).is_some();
        let can_elect = voters().filter(is_up).count() > voters().count() / 2;
        let disk = health::slow_disk(&node.store, node.shared.timing()).filter(|_| can_elect);
        let cause = health::slow_network(node).or(disk);
        Some(cause.map_or(what.to_owned(), |why| format!("{what}: {why}")))
    };
    let problem = match status.role {
        _ if node.store.is_suspect() => health::SUSPECT,
        Role::None if !is_joined => "this node is in no cluster; initialise it, or add it to one",
        Role::None if status.members.is_empty() => "this node is waiting for its first snapshot",
        Role::None => "this node is not a member of its cluster",
        Role::Leader if !node.shared.serves() => {
            return with_cause("this leader has no majority, or is not ready yet");
        }
        _ if status.leader().is_none() => {
            let peers = &node.store.peers;
            return match peers
                .ids()
                .into_iter()
                .find(|id| peers.report(*id).is_some_and(|it| it.is_suspect))
            {
                Some(id) => Some(format!(
                    "no leader is reachable: node {id} may have lost entries, and does not vote"
                )),
                None => with_cause("no leader is reachable"),
            };
        }
        _ if node.shared.space.is_full() => space::FULL,
        _ if node.shared.space.is_majority_full() => space::MAJORITY_FULL,
        _ if !is_current || node.store.is_receiving() => "this node is catching up",
        _ => return None,
    };
    Some(problem.to_owned())
}

fn publish(node: &Running, status: Status) {
    let (before, events) = (node.shared.status(), &node.shared.events);
    if status.role != before.role || (status.role == Role::Leader && status.term != before.term) {
        events.role_changed(status.id, status.role, status.term);
    }
    let seats = |status: &Status| {
        status.members.iter().map(|it| (it.id, it.role == Role::Learner)).collect::<Vec<_>>()
    };
    if seats(&status) != seats(&before) {
        let learners = status.members.iter().filter(|it| it.role == Role::Learner).count();
        events.members_changed(status.members.len() - learners, learners);
    }
    *lock(&node.shared.status) = Arc::new(status);
}

/// The follower that should lead next, and whether it reports itself as fit.
pub(crate) fn successor(node: &Running) -> Option<(u64, bool)> {
    let status = node.shared.status();
    let followers = status.members.iter().filter(|it| it.role == Role::Follower && !it.is_silent);
    let reports = followers.map(|it| (it, node.store.peers.report(it.id).unwrap_or_default()));
    let best = reports
        .filter(|(_, report)| !report.is_suspect)
        .min_by_key(|(it, report)| (!report.is_fit, it.lag));
    best.map(|(it, report)| (it.id, report.is_fit))
}

/// Replicates the consumer offsets, and asks openraft to make the [`successor`] the leader. False if this
/// node does not lead, or has none.
pub(crate) async fn hand_over(node: &Running, why: &str) -> bool {
    node.shared.offsets_due.notify_one();
    tokio::time::sleep(LOOK_EVERY).await;
    let Some((leader, (next, _))) = node.leadership().zip(successor(node)) else { return false };
    // The successor does not wait for the lease.
    *lock(&node.resigned) = Some(leader);
    node.shared.serve_until(None);
    events::handing_over(next, why);
    node.raft.trigger().transfer_leader(next).await.is_ok()
}
