//! Collects what the node knows, renews its lease, and carries out the decisions of `health`.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use openraft::async_runtime::WatchReceiver;
use openraft::{Instant as _, RaftMetrics};

use crate::clock::{Plausible, now_us, reached_by_majority};
use crate::entry::{Level, Types, batch_of};
use crate::health::{self, Health, View};
use crate::shared::Running;
use crate::sync::lock;
use crate::{Member, Role, Status, events, space};

const LOOK_EVERY: Duration = Duration::from_millis(20);
/// A checkpoint is also due after this many entries, or bytes of the entry log.
const CHECKPOINT_ENTRIES: u64 = 100_000;
const CHECKPOINT_BYTES: usize = 128 << 20;
/// The longest interval while a follower lacks space, because only a snapshot brings it deletions.
const CHECKPOINT_EXHAUSTED: Duration = Duration::from_secs(5);

/// The error with which a leader makes way for one whose log lacks those sends.
pub(crate) const BLOCKED_SEND: &str = "no majority has disk space for its last sends";

type Metrics = RaftMetrics<Types>;

/// Runs until openraft stops.
pub(crate) async fn watch(node: &Running) -> io::Result<()> {
    let (shared, began) = (&node.shared, Instant::now());
    let (mut health, mut warned) = (Health::default(), Warned::default());
    let (mut served, mut trusting, mut is_stuck) = (began, None, false);
    let mut checkpoints =
        Checkpoints { asked: began, last: None, purging: 0, restoring: BTreeSet::new() };
    let installed = shared.status().snapshots;
    // Until openraft has served a request, its metrics may be placeholders without members.
    node.raft.is_initialized().await.map_err(io::Error::other)?;
    loop {
        let metrics: Metrics = node.raft.metrics().borrow_watched().clone();
        metrics.running_state.clone().map_err(io::Error::other)?;
        track_peers(node, &metrics);
        let limit = majority_limit(node, &metrics);
        shared.space.set_majority_limit(limit);
        shared.serve_until(lease(node, &metrics).filter(|_| !is_stuck));
        node.raft.runtime_config().elect(!node.store.is_suspect());
        if shared.serves() {
            served = Instant::now();
        } else if served.elapsed() > shared.timing().silence() {
            shared.abandoned.send_replace(());
        }
        let view = view(node, &metrics, limit == 0);
        let decision = health.decide(&view, Instant::now());
        node.is_fit.store(view.impairment().is_none() && decision.problem.is_none(), Relaxed);
        shared.space.is_needed.store(decision.is_needed, Relaxed);
        is_stuck = decision.is_stuck;
        warned.update(&view);
        if decision.regains_trust && trusting.is_none() {
            let store = node.store.clone();
            trusting = Some(tokio::spawn(async move { store.check(store.trust().await) }));
        }
        if decision.ends_term {
            return Err(io::Error::other(BLOCKED_SEND));
        } else if let Some(why) = decision.hands_over {
            hand_over(node, why).await;
        }
        let snapshots = installed + node.store.state().installed;
        let status = Status { snapshots, problem: decision.problem, ..view.status };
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
        // Entries have completed an interrupted transfer, and only a checkpoint records that.
        let ends_staging = node.store.is_staging() && !node.store.is_receiving();
        let is_urgent = {
            let state = node.store.state();
            entries >= CHECKPOINT_ENTRIES
                || ends_staging
                || state.logged_bytes >= CHECKPOINT_BYTES
                || state.checkpoint.as_ref().is_some_and(|stored| stored.level() < state.level)
        };
        let mut interval = node.shared.options.checkpoint_every;
        if metrics.replication.iter().flatten().any(|(id, _)| node.store.peers.is_exhausted(*id)) {
            interval = interval.min(CHECKPOINT_EXHAUSTED);
        } else if node.shared.space.capacity().full.is_none()
            && node.store.state().missing_messages > 0
        {
            // An absent node may hold the last copy, and needs the entries to prove that it is committed.
            interval = Duration::MAX;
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
    fn update(&mut self, view: &View) {
        let (impairment, is_full, slow) =
            (view.impairment(), view.is_majority_full, view.slow_network());
        if std::mem::replace(&mut self.impairment, impairment) != impairment {
            impairment.into_iter().for_each(events::node_impaired);
        }
        if !std::mem::replace(&mut self.is_majority_full, is_full) && is_full {
            events::sends_refused(health::MAJORITY_FULL);
        }
        if !std::mem::replace(&mut self.is_network_slow, slow.is_some()) {
            slow.as_deref().into_iter().for_each(events::network_slow);
        }
        let (Status { level, members, .. }, highest) = (&view.status, Level::HIGHEST as u32);
        let supporting = 1 + view.reports.values().filter(|it| it.supported >= highest).count();
        let can_upgrade = *level < highest && view.serves && supporting == members.len();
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

/// The highest value that a majority of every set of voters grants.
fn by_majority<T: Ord>(metrics: &Metrics, granted: impl Fn(u64) -> Option<T>) -> Option<T> {
    let configs = [&metrics.membership_config, &metrics.committed_membership_config];
    let sets = configs.into_iter().flat_map(|config| config.get_joint_config());
    let grants = |voters: &BTreeSet<u64>| voters.iter().filter_map(|id| granted(*id)).collect();
    sets.map(|voters| reached_by_majority(grants(voters), voters.len())).min()?
}

/// On a leader, when it sent the last request that the node `id` has acknowledged.
fn acknowledged(metrics: &Metrics, id: u64) -> Option<Instant> {
    let sent = metrics.heartbeat.as_ref()?.get(&id).copied().flatten();
    let now = Instant::now();
    if id == metrics.id { Some(now) } else { now.checked_sub(sent?.into_inner().elapsed()) }
}

/// Until when this node may serve.
fn lease(node: &Running, metrics: &Metrics) -> Option<Instant> {
    let leader = node.leadership()?;
    let is_ready = *lock(&node.ready) == Some(leader) && *lock(&node.resigned) != Some(leader);
    // A leader that removes itself is succeeded without regard to its lease.
    let stays = metrics.membership_config.voter_ids().any(|id| id == metrics.id);
    let end =
        by_majority(metrics, |id| Some(acknowledged(metrics, id)? + node.store.peers.lease(id)));
    end.filter(|_| is_ready && stays && metrics.vote.leader_id == leader)
}

/// The limit for sends that a majority grants, of the voters that follow this leader now.
fn majority_limit(node: &Running, metrics: &Metrics) -> u64 {
    let peers = &node.store.peers;
    let granted = |id| {
        acknowledged(metrics, id).filter(|sent| sent.elapsed() < peers.lease(id))?;
        Some(peers.details(id).map_or(u64::MAX, |(it, done)| space::limit(done, it.spare_bytes)))
    };
    by_majority(metrics, granted).unwrap_or(u64::MAX)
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
        Some(_) => acknowledged(metrics, id).is_none_or(|sent| sent.elapsed() > silence),
        None if metrics.current_leader != Some(id) => false,
        None => Instant::now()
            .checked_sub(silence)
            .is_some_and(|since| !node.shared.has_heard_leader_since(since)),
    }
}

fn status(node: &Running, metrics: &Metrics) -> Status {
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
            missing_messages: match *id == metrics.id {
                true => node.store.state().missing_messages,
                false => node.store.peers.progress(*id).map_or(0, |it| it.0.missing_messages),
            },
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
    status
}

fn view(node: &Running, metrics: &Metrics, is_majority_full: bool) -> View {
    let (status, is_receiving) = (status(node, metrics), node.store.is_receiving());
    let apply_steps = node.store.apply_steps();
    let (state, own_us) = (node.store.state(), now_us());
    let uncommitted = state.slots.range(status.applied + status.lag + 1..).map(|it| &it.1.entry);
    let has_send = || uncommitted.clone().any(|it| batch_of(it).is_some());
    let other_vote = |id| node.store.peers.report(id).filter(|it| !it.is_suspect).map(drop);
    let has_holes = state.level >= Level::Two;
    let applied_by = |id| Some((id, node.store.peers.progress(id)?.0.applied?));
    View {
        status,
        reports: node.store.peers.reports(),
        applied_by_peers: node.store.peers.ids().into_iter().filter_map(applied_by).collect(),
        apply_steps,
        membership_index: metrics.membership_config.log_id().map_or(0, |it| it.index),
        is_joined: state.own.cluster.is_some(),
        is_suspect: state.own.is_suspect,
        serves: node.shared.serves(),
        voted: state.own.vote.map(|vote| vote.leader_id),
        applied: state.applied.last_log_id,
        is_commit_known: metrics
            .cluster_committed
            .is_some_and(|it| it.leader_id == metrics.vote.leader_id),
        is_receiving,
        are_starts_unchecked: state.are_starts_unchecked && has_holes,
        missing_messages: state.missing_messages,
        full_disk: node.shared.space.capacity().full,
        is_majority_full,
        has_uncommitted: uncommitted.clone().next().is_some(),
        has_blocked_send: is_majority_full
            && has_send()
            && by_majority(metrics, other_vote).is_some(),
        is_clock_wrong: state.clock.is_some_and(|clock| clock.correct(own_us) != own_us),
        awaits_backup: state.awaits_backup,
        election_timeout: node.shared.options.election_timeout,
        round_trip: node.store.peers.round_trip(),
        vote_time: state.vote_time,
    }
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

pub(crate) fn successor(node: &Running) -> Option<(u64, bool)> {
    health::successor(&node.shared.status(), &node.store.peers.reports())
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
