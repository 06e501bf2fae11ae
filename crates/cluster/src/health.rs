//! Decides from what a node knows whether it is ready, trusted and fit to lead. No I/O, and no clock.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use crate::entry::{LeaderId, LogId};
use crate::net::peers::{Applied, Report};
use crate::timing::Timing;
use crate::{Member, Role, Status};

/// A node is catching up if it takes longer to apply a committed entry, or lacks more bytes.
const LAG_TIME: Duration = Duration::from_secs(2);
const LAG_BYTES: u64 = 64 << 20;
/// An exhausted follower gives the others this long to commit an entry without it.
const COMMIT_TIME: Duration = Duration::from_secs(1);
/// A leader stops serving if committing or applying its next entry makes no progress for this long.
const STALL: Duration = Duration::from_secs(10);

const SUSPECT: &str = "this node is suspect: it may have lost entries, and does not vote until it has caught up \
    with a leader. An election needs a running majority without this mark; if there can be none, run \
    `corelog-broker cluster force-init` on the most current node";
const OUTSIDE: &str = "this node is in no cluster; initialise it, or add it to one";
const REMOVED: &str =
    "this node was removed from its cluster; stop it, or `add` it again on a member";
const FULL: &str = "the disk is nearly full, so this node accepts no sends";
pub(crate) const MAJORITY_FULL: &str = "no reachable majority has disk space, so sends are refused; \
    delete or purge a topic, or add space to the nodes whose disks are nearly full";
const MAJORITY_BEHIND: &str = "no reachable majority has disk space, so sends are refused, and so are \
    deletions; add space to the nodes whose disks are nearly full";

/// What a node knows at one moment.
#[derive(Debug, Default)]
pub(crate) struct View {
    /// Without its problem.
    pub(crate) status: Status,
    /// Of the reachable peers.
    pub(crate) reports: BTreeMap<u64, Report>,
    pub(crate) applied_by_peers: BTreeMap<u64, Applied>,
    /// See [`Store::apply_steps`](crate::store::Store::apply_steps).
    pub(crate) apply_steps: u64,
    /// The index of the last membership in its log.
    pub(crate) membership_index: u64,
    pub(crate) is_joined: bool,
    pub(crate) is_suspect: bool,
    pub(crate) serves: bool,
    /// The leader that it has voted for, and its own last applied entry.
    pub(crate) voted: Option<LeaderId>,
    pub(crate) applied: Option<LogId>,
    /// That leader has committed an entry of its own, so its commit index is complete.
    pub(crate) is_commit_known: bool,
    pub(crate) is_receiving: bool,
    /// It has yet to look for holes at the starts of its partitions.
    pub(crate) are_starts_unchecked: bool,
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
    pub(crate) vote_time: Duration,
}

#[derive(Debug)]
pub(crate) struct Decision {
    /// Every reason why the node is not ready.
    pub(crate) problem: Option<String>,
    /// The others commit nothing without it, as far as it can tell.
    pub(crate) is_needed: bool,
    pub(crate) regains_trust: bool,
    /// Why it hands over now.
    pub(crate) hands_over: Option<&'static str>,
    /// It leads, and its followers respond to heartbeats but store nothing.
    pub(crate) is_stuck: bool,
    pub(crate) ends_term: bool,
}

/// Measures how long a position takes to reach a goal that moves on.
#[derive(Default)]
struct Delay(Option<(u64, Instant)>);

impl Delay {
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
    catching_up: Delay,
    applying: Delay,
    committing: Delay,
    sending: Delay,
    /// The apply steps of each voter at the last view.
    steps: BTreeMap<u64, u64>,
    is_current: bool,
    /// The end of its leader's log, as first reported during this run.
    trusted_at: Option<LogId>,
}

impl Health {
    pub(crate) fn decide(&mut self, view: &View, now: Instant) -> Decision {
        let Status { role, applied, lag, .. } = view.status;
        let (committed, leads) = (applied + lag, role == Role::Leader);
        let last = view.voted.and_then(|leader| view.reports.get(&leader.node_id)?.last);
        // A suspect node has kept its vote, so no earlier leader counts. Whatever it had acknowledged and may
        // be committed is therefore in this leader's log, at or before that entry.
        let mut reported = self.trusted_at.into_iter().chain(last);
        self.trusted_at = reported.find(|it| Some(it.leader_id) == view.voted);
        let has_entries = self.trusted_at.is_some() && view.applied >= self.trusted_at;

        self.note_progress(view);
        let is_stalled = self.applying.update(applied, committed.min(applied + 1), now) > STALL;
        let is_stalled = self.applying.0.take_if(|_| is_stalled).is_some() && leads;
        let committing =
            self.committing.update(committed, last.map_or(u64::MAX, |it| it.index), now);
        let next = committed + u64::from(leads && view.has_uncommitted);
        let is_stuck =
            self.sending.update(committed, next, now) > STALL && self.sending.0.is_some();
        let has_fit_successor = successor(&view.status, &view.reports).is_some_and(|it| it.1);
        let impairment = view.impairment().filter(|_| view.serves && has_fit_successor);
        Decision {
            problem: view.problem(self.keeps_up(view, now) || leads),
            is_needed: committing > COMMIT_TIME && !leads && role != Role::None,
            regains_trust: view.is_suspect && has_entries && !view.is_receiving,
            hands_over: is_stalled.then_some("its disk is stalled").or(impairment),
            is_stuck,
            ends_term: is_stuck && view.has_blocked_send,
        }
    }

    /// Restarts the stall timers while a long entry, such as the creation of many partitions, makes progress.
    /// A voter stores no further entries meanwhile, so it also delays commits.
    fn note_progress(&mut self, view: &View) {
        let own = view.status.id;
        let peers = view.applied_by_peers.iter().map(|(id, it)| (*id, it.steps));
        self.steps.retain(|id, _| view.status.voters().any(|it| it.id == *id));
        for (id, steps) in peers.chain([(own, view.apply_steps)]) {
            if self.steps.insert(id, steps).is_some_and(|before| before < steps) {
                self.sending.0 = None;
                self.applying.0.take_if(|_| id == own);
            }
        }
    }

    fn keeps_up(&mut self, view: &View, now: Instant) -> bool {
        let Status { applied, lag, lag_bytes, .. } = view.status;
        let is_known = view.is_commit_known && view.status.leader().is_some();
        let delay = self.catching_up.update(applied, if is_known { applied + lag } else { 0 }, now);
        let has_arrived = self.is_current || self.catching_up.0.is_none();
        self.is_current = is_known && has_arrived && delay <= LAG_TIME;
        self.is_current && (lag_bytes <= LAG_BYTES || lag == 0) && !view.are_starts_unchecked
    }
}

/// The follower that should lead next, and whether it reports itself as fit.
pub(crate) fn successor(status: &Status, reports: &BTreeMap<u64, Report>) -> Option<(u64, bool)> {
    let report = |it: &Member| reports.get(&it.id).copied().unwrap_or_default();
    let can_lead =
        |it: &&Member| it.role == Role::Follower && !it.is_silent && !report(it).is_suspect;
    let best = status.voters().filter(can_lead).min_by_key(|it| (!report(it).is_fit, it.lag))?;
    Some((best.id, report(best).is_fit))
}

impl View {
    /// Why another node should lead instead of this one.
    pub(crate) fn impairment(&self) -> Option<&'static str> {
        let all = [
            (self.full_disk.is_some(), FULL),
            (self.is_clock_wrong, "its clock differs from the majority's by more than 2 s"),
            (self.awaits_backup, "a deletion waits for its backup"),
        ];
        all.into_iter().find_map(|(holds, why)| holds.then_some(why))
    }

    /// A removed node may never receive the entry that removes it, so the peers' latest membership decides.
    fn is_removed(&self) -> bool {
        let latest = self.applied_by_peers.values().max_by_key(|it| it.membership_index);
        let omits = |it: &Applied| {
            it.membership_index >= self.membership_index
                && !it.members.is_empty()
                && !it.members.contains(&self.status.id)
        };
        latest.is_some_and(omits) && self.status.leader().is_none()
    }

    fn problem(&self, keeps_up: bool) -> Option<String> {
        if self.is_removed() {
            return Some(REMOVED.to_owned());
        }
        let (missing, has_leader) = (self.missing_messages, self.status.leader().is_some());
        let has_quorum = if self.status.role == Role::Leader { self.serves } else { has_leader };
        let exclusion = match (self.status.role, has_quorum) {
            (Role::None, _) if !self.is_joined => Some(OUTSIDE),
            (Role::None, _) if self.status.members.is_empty() => {
                Some("this node is waiting for its first snapshot")
            }
            (Role::None, _) => Some("this node is not a member of its cluster"),
            (Role::Leader, false) => Some("this leader has no majority, or is not ready yet"),
            (Role::Follower | Role::Learner, false) => Some("no leader is reachable"),
            (_, true) => (!keeps_up || self.is_receiving).then_some("this node is catching up"),
        };
        let no_space = if has_quorum { MAJORITY_FULL } else { MAJORITY_BEHIND };
        let own = [
            self.is_suspect.then(|| SUSPECT.to_owned()),
            exclusion.map(str::to_owned),
            self.slow_network().or_else(|| self.slow_disk()).filter(|_| !has_quorum),
            self.full_disk.as_ref().map(|at| format!("{FULL}; add space to {}", at.display())),
            self.is_majority_full.then(|| no_space.to_owned()),
            (missing > 0)
                .then(|| format!("this node has {missing} messages left to check or copy")),
        ];
        let needs_peers = !has_quorum || missing > 0;
        let peers = self.status.voters().filter(|it| needs_peers && it.id != self.status.id);
        let peers = peers.map(|it| self.obstacle(it, has_quorum));
        let all: Vec<String> = own.into_iter().chain(peers).flatten().collect();
        (!all.is_empty()).then(|| all.join("; "))
    }

    /// What keeps a peer from helping this node.
    fn obstacle(&self, Member { id, addresses, .. }: &Member, has_quorum: bool) -> Option<String> {
        let what = match self.reports.get(id) {
            None if has_quorum => "does not respond (start it, or `remove` it if it is lost)",
            None => "does not respond (start it, or `add` its new address)",
            Some(_) if has_quorum => return None,
            Some(Report { is_suspect: true, .. }) => "may have lost entries, and does not vote",
            Some(Report { last: Some(_), .. }) => "leads (if this node has moved, `add` it)",
            Some(_) => return None,
        };
        Some(format!("node {id} at {} {what}", addresses.peer))
    }

    /// The cause and the remedy, if the network is too slow for the election timeout.
    pub(crate) fn slow_network(&self) -> Option<String> {
        self.advice("a round trip to a peer", self.round_trip, Timing::for_round_trip)
    }

    /// The same for the disk. Without a majority there is no election, and the last vote may be old.
    fn slow_disk(&self) -> Option<String> {
        let is_up = |it: &&Member| it.id == self.status.id || self.reports.contains_key(&it.id);
        let can_elect =
            2 * self.status.voters().filter(is_up).count() > self.status.voters().count();
        self.advice("storing a vote", self.vote_time, Timing::for_vote).filter(|_| can_elect)
    }

    fn advice(&self, what: &str, time: Duration, needed: fn(Duration) -> Timing) -> Option<String> {
        let needed = Some(needed(time).0).filter(|it| *it > self.election_timeout)?;
        let (millis, seconds) = (time.as_millis(), needed.as_secs() + 1);
        Some(format!(
            "{what} takes {millis} ms; set cluster_election_timeout to {seconds}s on every node"
        ))
    }
}
