//! Decides whether a node is ready, may vote, and is fit to lead. It does no I/O and does not read
//! the clock.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use crate::entry::{LeaderId, LogId};
use crate::net::peers::{ApplyProgressReport, NodeReport};
use crate::timing::ElectionTimeout;
use crate::{Member, Role, Status};

/// A node counts as catching up if it needs longer than this to apply a committed entry, or lags by
/// more than `LAG_BYTES_MAX`.
const LAG_TIME_MAX: Duration = Duration::from_secs(2);
const LAG_BYTES_MAX: u64 = 64 << 20;
/// A follower that has run out of disk space gives the other nodes this long to commit an entry
/// without it.
const COMMIT_WITHOUT_THIS_NODE_TIMEOUT: Duration = Duration::from_secs(1);
/// A leader stops serving if committing or applying its next entry makes no progress for this long.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);

const MAY_HAVE_LOST_ENTRIES_MESSAGE: &str = "this node is suspect: it may have lost entries, and does not vote until it has caught up \
    with a leader. An election needs a running majority without this mark; if there can be none, run \
    `corelog-broker cluster force-init` on the most current node";
const NO_CLUSTER_MESSAGE: &str = "this node is in no cluster; initialise it, or add it to one";
const REMOVED_MESSAGE: &str =
    "this node was removed from its cluster; stop it, or `add` it again on a member";
const DISK_FULL_MESSAGE: &str = "the disk is nearly full, so this node accepts no sends";
pub(crate) const MAJORITY_DISK_FULL_MESSAGE: &str = "no reachable majority has disk space, so sends are refused; \
    delete or purge a topic, or add space to the nodes whose disks are nearly full";
const MAJORITY_DISK_FULL_NO_QUORUM_MESSAGE: &str = "no reachable majority has disk space, so sends are refused, and so are \
    deletions; add space to the nodes whose disks are nearly full";

/// The inputs of a health decision: the node's state at one moment.
#[derive(Debug, Default)]
pub(crate) struct NodeView {
    /// The node's status, without `problem`.
    pub(crate) status: Status,
    /// The reports of the reachable peers, by node id.
    pub(crate) peer_reports: BTreeMap<u64, NodeReport>,
    pub(crate) apply_progress_by_peer: BTreeMap<u64, ApplyProgressReport>,
    /// This node's apply progress counter. See
    /// [`Store::apply_progress_counter`](crate::store::Store::apply_progress_counter).
    pub(crate) apply_progress_counter: u64,
    /// The index of the last membership entry in this node's log.
    pub(crate) last_membership_entry_index: u64,
    pub(crate) has_joined_cluster: bool,
    pub(crate) may_have_lost_entries: bool,
    pub(crate) is_serving: bool,
    /// The leader that this node has voted for.
    pub(crate) voted_for: Option<LeaderId>,
    pub(crate) last_applied: Option<LogId>,
    /// Whether the current leader has committed an entry of its own term, so that its commit index
    /// is up to date.
    pub(crate) is_commit_index_known: bool,
    pub(crate) is_receiving_snapshot: bool,
    /// Whether the node still has to check each partition for missing messages between its
    /// committed start offset and the first offset that is stored locally.
    pub(crate) may_lack_oldest_messages: bool,
    pub(crate) missing_messages: u64,
    pub(crate) dir_on_full_disk: Option<PathBuf>,
    pub(crate) majority_lacks_disk_space: bool,
    pub(crate) has_uncommitted_entries: bool,
    /// Whether a producer's append cannot be committed because a majority lacks disk space, while
    /// the other voters could elect a leader without this node.
    pub(crate) has_append_blocked_on_space: bool,
    pub(crate) is_clock_wrong: bool,
    pub(crate) is_deletion_blocked_by_backup: bool,
    pub(crate) election_timeout: Duration,
    pub(crate) peer_round_trip: Duration,
    pub(crate) vote_save_time: Duration,
}

#[derive(Debug)]
pub(crate) struct HealthDecision {
    /// Every reason why the node is not ready.
    pub(crate) not_ready_reasons: Option<String>,
    /// Whether the other nodes appear unable to commit without this node.
    pub(crate) is_needed_for_commit: bool,
    pub(crate) should_resume_voting: bool,
    /// The reason to hand over the leadership now, if any.
    pub(crate) handover_reason: Option<&'static str>,
    /// Whether this node leads, and its followers respond to heartbeats but store no entries.
    pub(crate) is_replication_stalled: bool,
    pub(crate) should_step_down: bool,
}

/// Measures how long a log index, such as the applied index, takes to reach a target. It holds the
/// current target and the time when that target was set.
#[derive(Default)]
struct LagTimer(Option<(u64, Instant)>);

impl LagTimer {
    /// Returns how long the current target has been pending. Once `position` reaches it, the next
    /// call makes `goal` the new target.
    fn update(&mut self, position: u64, goal: u64, now: Instant) -> Duration {
        let (oldest, since) = *self.0.get_or_insert((goal, now));
        self.0.take_if(|_| position >= oldest.min(goal));
        now - since
    }
}

/// The state that is carried from one health decision to the next.
#[derive(Default)]
pub(crate) struct HealthTracker {
    catch_up_timer: LagTimer,
    apply_timer: LagTimer,
    commit_timer: LagTimer,
    replication_timer: LagTimer,
    /// Each voter's apply progress counter at the last decision.
    last_apply_progress_by_voter: BTreeMap<u64, u64>,
    is_caught_up: bool,
    /// The entry that this node must apply before it votes again, if it may have lost entries. It
    /// is the last entry of the leader's log according to that leader's first report.
    entry_to_apply_before_voting: Option<LogId>,
}

impl HealthTracker {
    pub(crate) fn decide(&mut self, view: &NodeView, now: Instant) -> HealthDecision {
        let Status { role, applied, lag, .. } = view.status;
        let committed = applied + lag;
        let leads = role == Role::Leader;
        let last = view.voted_for.and_then(|leader| view.peer_reports.get(&leader.node_id)?.last);
        // Decide when a node that may have lost entries has all of them again. The node still has
        // its vote, so it knows the latest leader from which it can have accepted entries. That
        // leader's log contains every entry that the node had acknowledged and that may be
        // committed. So it is enough to apply up to the last entry that this leader reports.
        let mut reported = self.entry_to_apply_before_voting.into_iter().chain(last);
        self.entry_to_apply_before_voting =
            reported.find(|it| Some(it.leader_id) == view.voted_for);
        let has_entries = self.entry_to_apply_before_voting.is_some()
            && view.last_applied >= self.entry_to_apply_before_voting;

        self.reset_stall_timers_on_progress(view);
        let is_stalled =
            self.apply_timer.update(applied, committed.min(applied + 1), now) > STALL_TIMEOUT;
        let is_stalled = self.apply_timer.0.take_if(|_| is_stalled).is_some() && leads;
        let committing =
            self.commit_timer.update(committed, last.map_or(u64::MAX, |it| it.index), now);
        let next = committed + u64::from(leads && view.has_uncommitted_entries);
        let is_stuck = self.replication_timer.update(committed, next, now) > STALL_TIMEOUT
            && self.replication_timer.0.is_some();
        let has_fit_successor =
            next_leader_id_and_fitness(&view.status, &view.peer_reports).is_some_and(|it| it.1);
        let reason_not_to_lead =
            view.reason_not_to_lead().filter(|_| view.is_serving && has_fit_successor);
        HealthDecision {
            not_ready_reasons: view
                .not_ready_reasons(self.update_and_check_caught_up(view, now) || leads),
            is_needed_for_commit: committing > COMMIT_WITHOUT_THIS_NODE_TIMEOUT
                && !leads
                && role != Role::None,
            should_resume_voting: view.may_have_lost_entries
                && has_entries
                && !view.is_receiving_snapshot,
            handover_reason: is_stalled.then_some("its disk is stalled").or(reason_not_to_lead),
            is_replication_stalled: is_stuck,
            should_step_down: is_stuck && view.has_append_blocked_on_space,
        }
    }

    /// Restarts the stall timers while a slow entry, such as the creation of many partitions, makes
    /// progress. A voter stores no further entries while it applies such an entry, so it also
    /// delays commits.
    fn reset_stall_timers_on_progress(&mut self, view: &NodeView) {
        let own = view.status.id;
        let peers = view.apply_progress_by_peer.iter().map(|(id, it)| (*id, it.steps));
        self.last_apply_progress_by_voter
            .retain(|id, _| view.status.voters().any(|it| it.id == *id));
        for (id, steps) in peers.chain([(own, view.apply_progress_counter)]) {
            if self
                .last_apply_progress_by_voter
                .insert(id, steps)
                .is_some_and(|before| before < steps)
            {
                self.replication_timer.0 = None;
                self.apply_timer.0.take_if(|_| id == own);
            }
        }
    }

    fn update_and_check_caught_up(&mut self, view: &NodeView, now: Instant) -> bool {
        let Status { applied, lag, lag_bytes, .. } = view.status;
        let is_commit_known = view.is_commit_index_known && view.status.leader().is_some();
        let delay = self.catch_up_timer.update(
            applied,
            if is_commit_known { applied + lag } else { 0 },
            now,
        );
        let has_reached_target = self.is_caught_up || self.catch_up_timer.0.is_none();
        self.is_caught_up = is_commit_known && has_reached_target && delay <= LAG_TIME_MAX;
        self.is_caught_up
            && (lag_bytes <= LAG_BYTES_MAX || lag == 0)
            && !view.may_lack_oldest_messages
    }
}

/// Returns the follower that should lead next, and whether it reports itself as fit to lead.
pub(crate) fn next_leader_id_and_fitness(
    status: &Status,
    reports: &BTreeMap<u64, NodeReport>,
) -> Option<(u64, bool)> {
    let report = |it: &Member| reports.get(&it.id).copied().unwrap_or_default();
    let can_lead =
        |it: &&Member| it.role == Role::Follower && !it.is_silent && !report(it).is_suspect;
    let best =
        status.voters().filter(can_lead).min_by_key(|it| (!report(it).is_fit_to_lead, it.lag))?;
    Some((best.id, report(best).is_fit_to_lead))
}

impl NodeView {
    /// Returns a reason why another node should lead instead of this one, if there is any.
    pub(crate) fn reason_not_to_lead(&self) -> Option<&'static str> {
        let all = [
            (self.dir_on_full_disk.is_some(), DISK_FULL_MESSAGE),
            (self.is_clock_wrong, "its clock differs from the majority's by more than 2 s"),
            (self.is_deletion_blocked_by_backup, "a deletion waits for its backup"),
        ];
        all.into_iter().find_map(|(holds, why)| holds.then_some(why))
    }

    /// Whether this node was removed from the cluster. A removed node may never receive the entry
    /// that removes it, so the latest membership that a peer reports decides.
    fn is_removed(&self) -> bool {
        let latest = self.apply_progress_by_peer.values().max_by_key(|it| it.membership_index);
        let omits = |it: &ApplyProgressReport| {
            it.membership_index >= self.last_membership_entry_index
                && !it.members.is_empty()
                && !it.members.contains(&self.status.id)
        };
        latest.is_some_and(omits) && self.status.leader().is_none()
    }

    fn not_ready_reasons(&self, keeps_up: bool) -> Option<String> {
        if self.is_removed() {
            return Some(REMOVED_MESSAGE.to_owned());
        }
        let missing = self.missing_messages;
        let has_leader = self.status.leader().is_some();
        let has_quorum =
            if self.status.role == Role::Leader { self.is_serving } else { has_leader };
        let exclusion = match (self.status.role, has_quorum) {
            (Role::None, _) if !self.has_joined_cluster => Some(NO_CLUSTER_MESSAGE),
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
        let no_space = if has_quorum {
            MAJORITY_DISK_FULL_MESSAGE
        } else {
            MAJORITY_DISK_FULL_NO_QUORUM_MESSAGE
        };
        let own = [
            self.may_have_lost_entries.then(|| MAY_HAVE_LOST_ENTRIES_MESSAGE.to_owned()),
            exclusion.map(str::to_owned),
            self.slow_network_advice().or_else(|| self.slow_disk_advice()).filter(|_| !has_quorum),
            self.dir_on_full_disk
                .as_ref()
                .map(|at| format!("{DISK_FULL_MESSAGE}; add space to {}", at.display())),
            self.majority_lacks_disk_space.then(|| no_space.to_owned()),
            (missing > 0)
                .then(|| format!("this node has {missing} messages left to check or copy")),
        ];
        let needs_peers = !has_quorum || missing > 0;
        let peers = self.status.voters().filter(|it| needs_peers && it.id != self.status.id);
        let peers = peers.map(|it| self.describe_peer_problem(it, has_quorum));
        let all: Vec<String> = own.into_iter().chain(peers).flatten().collect();
        (!all.is_empty()).then(|| all.join("; "))
    }

    /// Describes why a peer cannot help this node to elect a leader or to copy messages.
    fn describe_peer_problem(
        &self,
        Member { id, addresses, .. }: &Member,
        has_quorum: bool,
    ) -> Option<String> {
        let what = match self.peer_reports.get(id) {
            None if has_quorum => "does not respond (start it, or `remove` it if it is lost)",
            None => "does not respond (start it, or `add` its new address)",
            Some(_) if has_quorum => return None,
            Some(NodeReport { is_suspect: true, .. }) => "may have lost entries, and does not vote",
            Some(NodeReport { last: Some(_), .. }) => "leads (if this node has moved, `add` it)",
            Some(_) => return None,
        };
        Some(format!("node {id} at {} {what}", addresses.peer))
    }

    /// Returns a message with the cause and the remedy, if the network is too slow for the election
    /// timeout.
    pub(crate) fn slow_network_advice(&self) -> Option<String> {
        self.election_timeout_advice(
            "a round trip to a peer",
            self.peer_round_trip,
            ElectionTimeout::for_round_trip,
        )
    }

    /// Like `slow_network_advice`, for a slow disk. Returns `None` without a reachable majority,
    /// because no election is held then and the last measurement may be old.
    fn slow_disk_advice(&self) -> Option<String> {
        let is_up =
            |it: &&Member| it.id == self.status.id || self.peer_reports.contains_key(&it.id);
        let can_elect =
            2 * self.status.voters().filter(is_up).count() > self.status.voters().count();
        self.election_timeout_advice(
            "storing a vote",
            self.vote_save_time,
            ElectionTimeout::for_vote_save_time,
        )
        .filter(|_| can_elect)
    }

    fn election_timeout_advice(
        &self,
        what: &str,
        time: Duration,
        needed: fn(Duration) -> ElectionTimeout,
    ) -> Option<String> {
        let needed = Some(needed(time).0).filter(|it| *it > self.election_timeout)?;
        let millis = time.as_millis();
        let seconds = needed.as_secs() + 1;
        Some(format!(
            "{what} takes {millis} ms; set cluster_election_timeout to {seconds}s on every node"
        ))
    }
}
