//! Periodically collects the node's state, renews its leader lease, and carries out the decisions
//! of `health`.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use openraft::async_runtime::WatchReceiver;
use openraft::{Instant as _, RaftMetrics};

use crate::clock::{MajorityClockBounds, highest_reached_by_majority, now_us};
use crate::entry::{FeatureLevel, Types, batch_of};
use crate::health::{self, HealthTracker, NodeView};
use crate::shared_state::RunningNode;
use crate::sync::lock;
use crate::tasks::spawn;
use crate::{Member, Role, Status, disk_space, events};

const CHECK_INTERVAL: Duration = Duration::from_millis(20);
/// A checkpoint is also due after this many entries, or bytes of the Raft WAL.
const CHECKPOINT_AFTER_ENTRIES: u64 = 100_000;
const CHECKPOINT_AFTER_BYTES: usize = 128 << 20;
/// The longest checkpoint interval while a follower is out of disk space. Deletions can reach such
/// a follower only through a snapshot.
const LOW_SPACE_CHECKPOINT_INTERVAL: Duration = Duration::from_secs(5);

/// The error with which a leader steps down when no majority has disk space for its uncommitted
/// appends. The other nodes can then elect a leader whose log lacks those appends.
pub(crate) const APPEND_BLOCKED_ON_SPACE_ERROR: &str =
    "no majority has disk space for its last sends";

type Metrics = RaftMetrics<Types>;

/// Checks the node's state and acts on it, periodically. Runs until openraft stops or the leader
/// must step down.
pub(crate) async fn monitor_node(node: &RunningNode) -> io::Result<()> {
    let shared = &node.shared;
    let began = Instant::now();
    let mut health = HealthTracker::default();
    let mut warned = LoggedWarnings::default();
    let mut last_served_at = began;
    let mut clearing_suspect = None;
    let mut is_stuck = false;
    let mut checkpoints = CheckpointScheduler {
        last_requested_at: began,
        last_checkpoint_index: None,
        requested_purge_index: 0,
        followers_in_snapshot_catch_up: BTreeSet::new(),
    };
    let installed = shared.status().snapshots;
    // Until openraft has served a request, its metrics may be placeholders without members.
    node.raft.is_initialized().await.map_err(io::Error::other)?;
    loop {
        let metrics: Metrics = node.raft.metrics().borrow_watched().clone();
        metrics.running_state.clone().map_err(io::Error::other)?;
        update_peers_and_clock_bounds(node, &metrics);
        let limit = majority_cumulative_bytes_limit(node, &metrics);
        shared.disk_space.set_majority_cumulative_bytes_limit(limit);
        shared.set_leader_lease_end(leader_lease_end(node, &metrics).filter(|_| !is_stuck));
        node.raft.runtime_config().elect(!node.store.may_have_lost_entries());
        if shared.is_serving_as_leader() {
            last_served_at = Instant::now();
        } else if last_served_at.elapsed() > shared.election_timeout().unreachable_timeout() {
            shared.abandon_writes_signal.send_replace(());
        }
        let view = collect_node_view(node, &metrics, limit == 0);
        let decision = health.decide(&view, Instant::now());
        node.is_fit_to_lead.store(
            view.reason_not_to_lead().is_none() && decision.not_ready_reasons.is_none(),
            Relaxed,
        );
        shared.disk_space.is_node_needed_for_commit.store(decision.is_needed_for_commit, Relaxed);
        is_stuck = decision.is_replication_stalled;
        warned.log_new_warnings(&view);
        if decision.should_resume_voting && clearing_suspect.is_none() {
            let store = node.store.clone();
            clearing_suspect = Some(spawn(async move {
                store.stop_node_on_error(store.clear_lost_entries_flag().await)
            }));
        }
        if decision.should_step_down {
            return Err(io::Error::other(APPEND_BLOCKED_ON_SPACE_ERROR));
        } else if let Some(why) = decision.handover_reason {
            try_hand_over_leadership(node, why).await;
        }
        let snapshots = installed + node.store.state().snapshots_installed;
        let status = Status { snapshots, problem: decision.not_ready_reasons, ..view.status };
        let matched = metrics
            .replication
            .iter()
            .flatten()
            .filter(|(id, _)| !is_unresponsive(node, &metrics, **id));
        let lowest_matched = matched.map(|(_, matched)| matched.map_or(0, |it| it.index)).min();
        node.store.evict_cached_batches(lowest_matched.unwrap_or(u64::MAX).min(status.applied) + 1);
        checkpoints.checkpoint_and_purge_if_due(node, &metrics, status.applied).await;
        publish_status(node, status);
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

struct CheckpointScheduler {
    last_requested_at: Instant,
    last_checkpoint_index: Option<u64>,
    /// The index of the last purge that was requested.
    requested_purge_index: u64,
    /// The followers that needed a snapshot, and have not yet replicated beyond the last
    /// checkpoint.
    followers_in_snapshot_catch_up: BTreeSet<u64>,
}

impl CheckpointScheduler {
    async fn checkpoint_and_purge_if_due(
        &mut self,
        node: &RunningNode,
        metrics: &Metrics,
        applied: u64,
    ) {
        let last = metrics.snapshot.map(|last| last.index);
        // The entries since the previous checkpoint are kept for followers that lag slightly.
        if let Some(upto) = std::mem::replace(&mut self.last_checkpoint_index, last)
            .filter(|before| Some(*before) != last)
        {
            self.purge_raft_log(node, upto).await;
        }
        let entries = applied.saturating_sub(last.unwrap_or(0));
        // A snapshot transfer was interrupted, and normal log replication has since supplied the
        // rest of its data. Take a checkpoint soon, because until then the files on disk still show
        // an incomplete transfer.
        let ends_staging = node.store.has_staged_batches() && !node.store.is_receiving_snapshot();
        let is_urgent = {
            let state = node.store.state();
            entries >= CHECKPOINT_AFTER_ENTRIES
                || ends_staging
                || state.wal_bytes_since_checkpoint >= CHECKPOINT_AFTER_BYTES
                || state
                    .checkpoint
                    .as_ref()
                    .is_some_and(|stored| stored.feature_level() < state.level)
        };
        let mut interval = node.shared.options.checkpoint_every;
        if metrics
            .replication
            .iter()
            .flatten()
            .any(|(id, _)| node.store.peers.is_disk_exhausted(*id))
        {
            interval = interval.min(LOW_SPACE_CHECKPOINT_INTERVAL);
        } else if node.shared.disk_space.remaining().dir_on_full_disk.is_none()
            && node.store.state().missing_messages > 0
        {
            // This node lacks some messages, so postpone the checkpoint, which would purge Raft
            // entries. An offline node may hold the last copy of those messages, and when it
            // returns it needs the entries to prove that its copy is committed.
            interval = Duration::MAX;
        }
        let is_due = !self.has_follower_in_snapshot_catch_up(node, metrics)
            && self.last_requested_at.elapsed() >= interval;
        if entries > 0 && (is_urgent || is_due) {
            self.last_requested_at = Instant::now();
            let _ = node.raft.trigger().snapshot().await;
        } else if let Some(last) = last.filter(|last| is_due && self.requested_purge_index < *last)
        {
            // Purge up to the last checkpoint, because an idle cluster takes no further checkpoint,
            // and a follower may lack the disk space to keep the entries.
            self.purge_raft_log(node, last).await;
        }
    }

    async fn purge_raft_log(&mut self, node: &RunningNode, upto: u64) {
        node.store.state().purge_overdue_below_index =
            std::mem::replace(&mut self.requested_purge_index, upto);
        let _ = node.raft.trigger().purge_log(upto).await;
    }

    /// True while a follower that responds is catching up from a snapshot. Further checkpoints
    /// would purge the entries that it needs next, so each slow transfer would make another
    /// transfer necessary.
    fn has_follower_in_snapshot_catch_up(&mut self, node: &RunningNode, metrics: &Metrics) -> bool {
        let followers = metrics.replication.iter().flatten().filter(|(id, matched)| {
            let was_restoring =
                self.followers_in_snapshot_catch_up.contains(id) && **matched <= metrics.snapshot;
            (was_restoring || **matched < metrics.purged)
                && !is_unresponsive(node, metrics, **id)
                && !node.store.peers.is_disk_exhausted(**id)
        });
        self.followers_in_snapshot_catch_up = followers.map(|(id, _)| *id).collect();
        !self.followers_in_snapshot_catch_up.is_empty()
    }
}

/// The conditions that were logged and still hold, so that each is logged only once.
#[derive(Default)]
struct LoggedWarnings {
    reason_not_to_lead: Option<&'static str>,
    majority_lacks_disk_space: bool,
    is_network_slow: bool,
    can_upgrade: bool,
}

impl LoggedWarnings {
    fn log_new_warnings(&mut self, view: &NodeView) {
        let reason_not_to_lead = view.reason_not_to_lead();
        let is_full = view.majority_lacks_disk_space;
        let slow = view.slow_network_advice();
        if std::mem::replace(&mut self.reason_not_to_lead, reason_not_to_lead) != reason_not_to_lead
        {
            reason_not_to_lead.into_iter().for_each(events::log_node_unfit_to_lead);
        }
        if !std::mem::replace(&mut self.majority_lacks_disk_space, is_full) && is_full {
            events::log_appends_refused(health::MAJORITY_DISK_FULL_MESSAGE);
        }
        if !std::mem::replace(&mut self.is_network_slow, slow.is_some()) {
            slow.as_deref().into_iter().for_each(events::log_network_slow);
        }
        let Status { level, members, .. } = &view.status;
        let highest = FeatureLevel::HIGHEST as u32;
        let supporting =
            1 + view.peer_reports.values().filter(|it| it.supported_level >= highest).count();
        let can_upgrade = *level < highest && view.is_serving && supporting == members.len();
        if !std::mem::replace(&mut self.can_upgrade, can_upgrade) && can_upgrade {
            events::log_upgrade_available(highest);
        }
    }
}

/// Updates the peers' addresses and the bounds on this node's clock.
fn update_peers_and_clock_bounds(node: &RunningNode, metrics: &Metrics) {
    let peers = &node.store.peers;
    let members = &metrics.membership_config;
    let mut state = node.store.state();
    let addresses = members.nodes().map(|(id, addresses)| (*id, &addresses.peer)).collect();
    peers.set_members((state.hard_state.cluster.unwrap_or_default(), metrics.id), &addresses);
    let clocks = members.voter_ids().filter_map(|id| peers.estimated_clock_range_us(id)).collect();
    state.clock_bounds = MajorityClockBounds::new(clocks, members.voter_ids().count());
}

/// Returns the highest value that a majority of every voter set has reached. `value_of` gives each
/// voter's value.
fn highest_reached_by_quorum<T: Ord>(
    metrics: &Metrics,
    value_of: impl Fn(u64) -> Option<T>,
) -> Option<T> {
    let configs = [&metrics.membership_config, &metrics.committed_membership_config];
    let sets = configs.into_iter().flat_map(|config| config.get_joint_config());
    let values = |voters: &BTreeSet<u64>| voters.iter().filter_map(|id| value_of(*id)).collect();
    sets.map(|voters| highest_reached_by_majority(values(voters), voters.len())).min()?
}

/// On a leader, returns when it sent the last request that the node `id` has acknowledged.
fn last_acked_request_sent_at(metrics: &Metrics, id: u64) -> Option<Instant> {
    let sent = metrics.heartbeat.as_ref()?.get(&id).copied().flatten();
    let now = Instant::now();
    if id == metrics.id { Some(now) } else { now.checked_sub(sent?.into_inner().elapsed()) }
}

/// Returns the end of the leader lease, until which this node may serve clients.
fn leader_lease_end(node: &RunningNode, metrics: &Metrics) -> Option<Instant> {
    let leader = node.leader_id_if_leading()?;
    let is_ready = *lock(&node.ready_to_serve_term) == Some(leader)
        && *lock(&node.resigned_term) != Some(leader);
    // A leader that removes itself has no lease, because its successor does not wait for the lease
    // to expire.
    let stays = metrics.membership_config.voter_ids().any(|id| id == metrics.id);
    let end = highest_reached_by_quorum(metrics, |id| {
        Some(
            last_acked_request_sent_at(metrics, id)? + node.store.peers.leader_lease_granted_by(id),
        )
    });
    end.filter(|_| is_ready && stays && metrics.vote.leader_id == leader)
}

/// Returns the highest cumulative total of appended bytes for which a majority of the voters has
/// disk space. Only voters that currently follow this leader count.
fn majority_cumulative_bytes_limit(node: &RunningNode, metrics: &Metrics) -> u64 {
    let peers = &node.store.peers;
    let granted = |id| {
        last_acked_request_sent_at(metrics, id)
            .filter(|sent| sent.elapsed() < peers.leader_lease_granted_by(id))?;
        Some(peers.report_details_and_local_append_bytes(id).map_or(u64::MAX, |(it, done)| {
            disk_space::cumulative_append_bytes_limit(done, it.spare_bytes)
        }))
    };
    highest_reached_by_quorum(metrics, granted).unwrap_or(u64::MAX)
}

pub(crate) fn is_sole_voter(metrics: &Metrics) -> bool {
    [&metrics.membership_config, &metrics.committed_membership_config]
        .iter()
        .all(|config| config.voter_ids().eq([metrics.id]))
}

fn is_unresponsive(node: &RunningNode, metrics: &Metrics, id: u64) -> bool {
    let timeout = node.shared.election_timeout().unreachable_timeout();
    match &metrics.heartbeat {
        _ if id == metrics.id => false,
        Some(_) => {
            last_acked_request_sent_at(metrics, id).is_none_or(|sent| sent.elapsed() > timeout)
        }
        None if metrics.current_leader != Some(id) => false,
        None => Instant::now()
            .checked_sub(timeout)
            .is_some_and(|since| !node.shared.has_heard_leader_since(since)),
    }
}

fn build_status(node: &RunningNode, metrics: &Metrics) -> Status {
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
            is_silent: is_unresponsive(node, metrics, *id),
            missing_messages: match *id == metrics.id {
                true => node.store.state().missing_messages,
                false => {
                    node.store.peers.catch_up_progress(*id).map_or(0, |it| it.0.missing_messages)
                }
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
        leader.and_then(|id| node.store.peers.recent_report(id)).map_or(0, |it| it.ahead_bytes);
    status
}

fn collect_node_view(node: &RunningNode, metrics: &Metrics, is_majority_full: bool) -> NodeView {
    let status = build_status(node, metrics);
    let is_receiving_snapshot = node.store.is_receiving_snapshot();
    let apply_steps = node.store.apply_progress_counter();
    let state = node.store.state();
    let own_us = now_us();
    let uncommitted =
        state.entries_by_index.range(status.applied + status.lag + 1..).map(|it| &it.1.entry);
    let has_send = || uncommitted.clone().any(|it| batch_of(it).is_some());
    let other_vote = |id| node.store.peers.recent_report(id).filter(|it| !it.is_suspect).map(drop);
    let level_allows_holes = state.level >= FeatureLevel::Two;
    let applied_by = |id| Some((id, node.store.peers.catch_up_progress(id)?.0.applied));
    NodeView {
        status,
        peer_reports: node.store.peers.recent_reports(),
        apply_progress_by_peer: node.store.peers.ids().into_iter().filter_map(applied_by).collect(),
        apply_progress_counter: apply_steps,
        last_membership_entry_index: metrics.membership_config.log_id().map_or(0, |it| it.index),
        has_joined_cluster: state.hard_state.cluster.is_some(),
        may_have_lost_entries: state.hard_state.is_suspect,
        is_serving: node.shared.is_serving_as_leader(),
        voted_for: state.hard_state.vote.map(|vote| vote.leader_id),
        last_applied: state.applied_log_id_and_membership.last_log_id,
        is_commit_index_known: metrics
            .cluster_committed
            .is_some_and(|it| it.leader_id == metrics.vote.leader_id),
        is_receiving_snapshot,
        may_lack_oldest_messages: state.may_lack_oldest_messages && level_allows_holes,
        missing_messages: state.missing_messages,
        dir_on_full_disk: node.shared.disk_space.remaining().dir_on_full_disk,
        majority_lacks_disk_space: is_majority_full,
        has_uncommitted_entries: uncommitted.clone().next().is_some(),
        has_append_blocked_on_space: is_majority_full
            && has_send()
            && highest_reached_by_quorum(metrics, other_vote).is_some(),
        is_clock_wrong: state.clock_bounds.is_some_and(|clock| clock.clamp_time(own_us) != own_us),
        is_deletion_blocked_by_backup: state.is_deletion_blocked_by_backup,
        election_timeout: node.shared.options.election_timeout,
        peer_round_trip: node.store.peers.farthest_peer_round_trip(),
        vote_save_time: state.vote_save_time,
    }
}

fn publish_status(node: &RunningNode, status: Status) {
    let before = node.shared.status();
    let events = &node.shared.events;
    if status.role != before.role || (status.role == Role::Leader && status.term != before.term) {
        events.log_role_changed(status.id, status.role, status.term);
    }
    let membership = |status: &Status| {
        status.members.iter().map(|it| (it.id, it.role == Role::Learner)).collect::<Vec<_>>()
    };
    if membership(&status) != membership(&before) {
        let learners = status.members.iter().filter(|it| it.role == Role::Learner).count();
        events.log_members_changed(status.members.len() - learners, learners);
    }
    *lock(&node.shared.status) = Arc::new(status);
}

pub(crate) fn next_leader_id_and_fitness(node: &RunningNode) -> Option<(u64, bool)> {
    health::next_leader_id_and_fitness(&node.shared.status(), &node.store.peers.recent_reports())
}

/// Replicates the consumer offsets, and requests that openraft transfer leadership to the follower
/// that [`next_leader_id_and_fitness`] selects. Returns false if this node is not the leader, has
/// no successor, or the request fails.
pub(crate) async fn try_hand_over_leadership(node: &RunningNode, why: &str) -> bool {
    node.shared.replicate_offsets_now.notify_one();
    tokio::time::sleep(CHECK_INTERVAL).await;
    let Some((leader, (next, _))) =
        node.leader_id_if_leading().zip(next_leader_id_and_fitness(node))
    else {
        return false;
    };
    // Stop serving first, because the successor does not wait for this node's lease to expire.
    *lock(&node.resigned_term) = Some(leader);
    node.shared.set_leader_lease_end(None);
    events::log_leadership_handover(next, why);
    node.raft.trigger().transfer_leader(next).await.is_ok()
}
