//! Decides from what a node knows whether it is ready, trusted and fit to lead. No I/O, and no clock.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use crate::entry::{LeaderId, LogId};
use crate::net::peers::{ApplyReport, NodeReport};
use crate::timing::Timing;
use crate::{Member, Role, Status};

/// A node is catching up if it takes longer to apply a committed entry, or lacks more bytes.
const LAG_TIME_MAX: Duration = Duration::from_secs(2);
const LAG_BYTES_MAX: u64 = 64 << 20;
/// An exhausted follower gives the others this long to commit an entry without it.
const COMMIT_WAIT: Duration = Duration::from_secs(1);
/// A leader stops serving if committing or applying its next entry makes no progress for this long.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);

const SUSPECT_MESSAGE: &str = "this node is suspect: it may have lost entries, and does not vote until it has caught up \
    with a leader. An election needs a running majority without this mark; if there can be none, run \
    `corelog-broker cluster force-init` on the most current node";
const NO_CLUSTER_MESSAGE: &str = "this node is in no cluster; initialise it, or add it to one";
const REMOVED_MESSAGE: &str =
    "this node was removed from its cluster; stop it, or `add` it again on a member";
const DISK_FULL_MESSAGE: &str = "the disk is nearly full, so this node accepts no sends";
pub(crate) const MAJORITY_FULL_MESSAGE: &str = "no reachable majority has disk space, so sends are refused; \
    delete or purge a topic, or add space to the nodes whose disks are nearly full";
const MAJORITY_FULL_NO_QUORUM_MESSAGE: &str = "no reachable majority has disk space, so sends are refused, and so are \
    deletions; add space to the nodes whose disks are nearly full";

/// What a node knows at one moment.
#[derive(Debug, Default)]
pub(crate) struct NodeView {
    /// Without its problem.
    pub(crate) status: Status,
    /// Of the reachable peers.
    pub(crate) reports: BTreeMap<u64, NodeReport>,
    pub(crate) applied_by_peers: BTreeMap<u64, ApplyReport>,
    /// See [`Store::apply_steps`](crate::store::Store::apply_steps).
    pub(crate) apply_steps: u64,
    /// The index of the last membership in its log.
    pub(crate) membership_index: u64,
    pub(crate) is_joined: bool,
    pub(crate) is_suspect: bool,
    pub(crate) is_serving: bool,
    /// The leader that it has voted for, and its own last applied entry.
    pub(crate) voted_for: Option<LeaderId>,
    pub(crate) applied: Option<LogId>,
    /// That leader has committed an entry of its own, so its commit index is complete.
    pub(crate) is_commit_known: bool,
    pub(crate) is_receiving_snapshot: bool,
    /// It has yet to look for holes at the starts of its partitions.
    pub(crate) are_start_offsets_unchecked: bool,
    pub(crate) missing_messages: u64,
    pub(crate) full_disk: Option<PathBuf>,
    pub(crate) is_majority_full: bool,
    pub(crate) has_uncommitted: bool,
    /// A full majority holds up a send, and the other voters could elect a leader without it.
    pub(crate) has_blocked_send: bool,
    pub(crate) is_clock_wrong: bool,
    pub(crate) awaits_backup: bool,
    pub(crate) election_timeout: Duration,
    pub(crate) round_trip: Duration,
    pub(crate) vote_save_time: Duration,
}

#[derive(Debug)]
pub(crate) struct HealthDecision {
    /// Every reason why the node is not ready.
    pub(crate) problem: Option<String>,
    /// The others commit nothing without it, as far as it can tell.
    pub(crate) is_needed_for_commit: bool,
    pub(crate) should_clear_suspect: bool,
    /// Why it hands over now.
    pub(crate) handover_reason: Option<&'static str>,
    /// It leads, and its followers respond to heartbeats but store nothing.
    pub(crate) is_stuck: bool,
    pub(crate) should_step_down: bool,
}

/// Measures how long a position takes to reach a goal that moves on.
#[derive(Default)]
struct LagTimer(Option<(u64, Instant)>);

impl LagTimer {
    /// How long the oldest goal has been known. Once it is reached, the next call sets a new one.
    fn update(&mut self, position: u64, goal: u64, now: Instant) -> Duration {
        let (oldest, since) = *self.0.get_or_insert((goal, now));
        self.0.take_if(|_| position >= oldest.min(goal));
        now - since
    }
}

/// What the decisions remember between two views.
#[derive(Default)]
pub(crate) struct Health {
    catch_up_timer: LagTimer,
    apply_timer: LagTimer,
    commit_timer: LagTimer,
    replication_timer: LagTimer,
    /// The apply steps of each voter at the last view.
    last_apply_steps: BTreeMap<u64, u64>,
    is_caught_up: bool,
    /// The end of its leader's log, as first reported during this run.
    catch_up_target: Option<LogId>,
}

impl Health {
    pub(crate) fn decide(&mut self, view: &NodeView, now: Instant) -> HealthDecision {
        let Status { role, applied, lag, .. } = view.status;
        let (committed, leads) = (applied + lag, role == Role::Leader);
        let last = view.voted_for.and_then(|leader| view.reports.get(&leader.node_id)?.last);
        // A suspect node has kept its vote, so no earlier leader counts. Whatever it had acknowledged and may
        // be committed is therefore in this leader's log, at or before that entry.
        let mut reported = self.catch_up_target.into_iter().chain(last);
        self.catch_up_target = reported.find(|it| Some(it.leader_id) == view.voted_for);
        let has_entries = self.catch_up_target.is_some() && view.applied >= self.catch_up_target;

        self.note_progress(view);
        let is_stalled =
            self.apply_timer.update(applied, committed.min(applied + 1), now) > STALL_TIMEOUT;
        let is_stalled = self.apply_timer.0.take_if(|_| is_stalled).is_some() && leads;
        let committing =
            self.commit_timer.update(committed, last.map_or(u64::MAX, |it| it.index), now);
        let next = committed + u64::from(leads && view.has_uncommitted);
        let is_stuck = self.replication_timer.update(committed, next, now) > STALL_TIMEOUT
            && self.replication_timer.0.is_some();
        let has_fit_successor = successor(&view.status, &view.reports).is_some_and(|it| it.1);
        let impairment = view.reason_not_to_lead().filter(|_| view.is_serving && has_fit_successor);
        HealthDecision {
            problem: view.problem(self.update_caught_up(view, now) || leads),
            is_needed_for_commit: committing > COMMIT_WAIT && !leads && role != Role::None,
            should_clear_suspect: view.is_suspect && has_entries && !view.is_receiving_snapshot,
            handover_reason: is_stalled.then_some("its disk is stalled").or(impairment),
            is_stuck,
            should_step_down: is_stuck && view.has_blocked_send,
        }
    }

    /// Restarts the stall timers while a long entry, such as the creation of many partitions, makes progress.
    /// A voter stores no further entries meanwhile, so it also delays commits.
    fn note_progress(&mut self, view: &NodeView) {
        let own = view.status.id;
        let peers = view.applied_by_peers.iter().map(|(id, it)| (*id, it.steps));
        self.last_apply_steps.retain(|id, _| view.status.voters().any(|it| it.id == *id));
        for (id, steps) in peers.chain([(own, view.apply_steps)]) {
            if self.last_apply_steps.insert(id, steps).is_some_and(|before| before < steps) {
                self.replication_timer.0 = None;
                self.apply_timer.0.take_if(|_| id == own);
            }
        }
    }

    fn update_caught_up(&mut self, view: &NodeView, now: Instant) -> bool {
        let Status { applied, lag, lag_bytes, .. } = view.status;
        let is_known = view.is_commit_known && view.status.leader().is_some();
        let delay =
            self.catch_up_timer.update(applied, if is_known { applied + lag } else { 0 }, now);
        let has_arrived = self.is_caught_up || self.catch_up_timer.0.is_none();
        self.is_caught_up = is_known && has_arrived && delay <= LAG_TIME_MAX;
        self.is_caught_up
            && (lag_bytes <= LAG_BYTES_MAX || lag == 0)
            && !view.are_start_offsets_unchecked
    }
}

/// The follower that should lead next, and whether it reports itself as fit.
pub(crate) fn successor(
    status: &Status,
    reports: &BTreeMap<u64, NodeReport>,
) -> Option<(u64, bool)> {
    let report = |it: &Member| reports.get(&it.id).copied().unwrap_or_default();
    let can_lead =
        |it: &&Member| it.role == Role::Follower && !it.is_silent && !report(it).is_suspect;
    let best = status.voters().filter(can_lead).min_by_key(|it| (!report(it).is_fit, it.lag))?;
    Some((best.id, report(best).is_fit))
}

impl NodeView {
    /// Why another node should lead instead of this one.
    pub(crate) fn reason_not_to_lead(&self) -> Option<&'static str> {
        let all = [
            (self.full_disk.is_some(), DISK_FULL_MESSAGE),
            (self.is_clock_wrong, "its clock differs from the majority's by more than 2 s"),
            (self.awaits_backup, "a deletion waits for its backup"),
        ];
        all.into_iter().find_map(|(holds, why)| holds.then_some(why))
    }

    /// A removed node may never receive the entry that removes it, so the peers' latest membership decides.
    fn is_removed(&self) -> bool {
        let latest = self.applied_by_peers.values().max_by_key(|it| it.membership_index);
        let omits = |it: &ApplyReport| {
            it.membership_index >= self.membership_index
                && !it.members.is_empty()
                && !it.members.contains(&self.status.id)
        };
        latest.is_some_and(omits) && self.status.leader().is_none()
    }

    fn problem(&self, keeps_up: bool) -> Option<String> {
        if self.is_removed() {
            return Some(REMOVED_MESSAGE.to_owned());
        }
        let (missing, has_leader) = (self.missing_messages, self.status.leader().is_some());
        let has_quorum =
            if self.status.role == Role::Leader { self.is_serving } else { has_leader };
        let exclusion = match (self.status.role, has_quorum) {
            (Role::None, _) if !self.is_joined => Some(NO_CLUSTER_MESSAGE),
            (Role::None, _) if self.status.members.is_empty() => {
                Some("this node is waiting for its first snapshot")
            }
            (Role::None, _) => Some("this node is not a member of its cluster"),
            (Role::Leader, false) => Some("this leader has no majority, or is not ready yet"),
            (Role::Follower | Role::Learner, false) => Some("no leader is reachable"),
            (_, true) => {
                (!keeps_up || self.is_receiving_snapshot).then_some("this node is catching up")
            }
        };
        let no_space =
            if has_quorum { MAJORITY_FULL_MESSAGE } else { MAJORITY_FULL_NO_QUORUM_MESSAGE };
        let own = [
            self.is_suspect.then(|| SUSPECT_MESSAGE.to_owned()),
            exclusion.map(str::to_owned),
            self.slow_network_advice().or_else(|| self.slow_disk_advice()).filter(|_| !has_quorum),
            self.full_disk
                .as_ref()
                .map(|at| format!("{DISK_FULL_MESSAGE}; add space to {}", at.display())),
            self.is_majority_full.then(|| no_space.to_owned()),
            (missing > 0)
                .then(|| format!("this node has {missing} messages left to check or copy")),
        ];
        let needs_peers = !has_quorum || missing > 0;
        let peers = self.status.voters().filter(|it| needs_peers && it.id != self.status.id);
        let peers = peers.map(|it| self.peer_problem(it, has_quorum));
        let all: Vec<String> = own.into_iter().chain(peers).flatten().collect();
        (!all.is_empty()).then(|| all.join("; "))
    }

    /// What keeps a peer from helping this node.
    fn peer_problem(
        &self,
        Member { id, addresses, .. }: &Member,
        has_quorum: bool,
    ) -> Option<String> {
        let what = match self.reports.get(id) {
            None if has_quorum => "does not respond (start it, or `remove` it if it is lost)",
            None => "does not respond (start it, or `add` its new address)",
            Some(_) if has_quorum => return None,
            Some(NodeReport { is_suspect: true, .. }) => "may have lost entries, and does not vote",
            Some(NodeReport { last: Some(_), .. }) => "leads (if this node has moved, `add` it)",
            Some(_) => return None,
        };
        Some(format!("node {id} at {} {what}", addresses.peer))
    }

    /// The cause and the remedy, if the network is too slow for the election timeout.
    pub(crate) fn slow_network_advice(&self) -> Option<String> {
        self.timeout_advice("a round trip to a peer", self.round_trip, Timing::for_round_trip)
    }

    /// The same for the disk. Without a majority there is no election, and the last vote may be old.
    fn slow_disk_advice(&self) -> Option<String> {
        let is_up = |it: &&Member| it.id == self.status.id || self.reports.contains_key(&it.id);
        let can_elect =
            2 * self.status.voters().filter(is_up).count() > self.status.voters().count();
        self.timeout_advice("storing a vote", self.vote_save_time, Timing::for_vote_save_time)
            .filter(|_| can_elect)
    }

    fn timeout_advice(
        &self,
        what: &str,
        time: Duration,
        needed: fn(Duration) -> Timing,
    ) -> Option<String> {
        let needed = Some(needed(time).0).filter(|it| *it > self.election_timeout)?;
        let (millis, seconds) = (time.as_millis(), needed.as_secs() + 1);
        Some(format!(
            "{what} takes {millis} ms; set cluster_election_timeout to {seconds}s on every node"
        ))
    }
}
