//! Whether this node and its peers can do their part: reports, disk space, clocks and catching up.

use std::collections::HashMap;
use std::io;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use openraft::RaftMetrics;
use openraft::async_runtime::WatchReceiver;
use tokio::task::JoinHandle;

use crate::clock::{now_us, reached_by_majority};
use crate::entry::{Entry, Level, LogId, Types, batch_of};
use crate::net::peers::{Details, Report, Response};
use crate::shared::Running;
use crate::space::{FULL, cost, limit};
use crate::store::Store;
use crate::timing::Timing;

const REPORT_EVERY: Duration = Duration::from_millis(400);
const LOOK_EVERY: Duration = Duration::from_millis(50);
/// A node is catching up if it takes longer to apply a committed entry, or lacks more bytes.
const LAG_TIME: Duration = Duration::from_secs(2);
const LAG_BYTES: u64 = 64 << 20;

pub(crate) const SUSPECT: &str = "this node is suspect: it may have lost entries, and does not vote until it has caught up \
    with a leader. An election needs a running majority without this mark; if there can be none, run \
    `--cluster force-init` on the most current node";

/// This node's report for a peer that has applied the entries below `applied`.
pub(crate) fn report(node: &Running, applied: u64) -> Response {
    let (leader, state) = (node.leadership(), node.store.state());
    let report = Report {
        supported: Level::HIGHEST as u32,
        clock_us: now_us(),
        election_timeout_ms: node.shared.options.election_timeout.as_millis() as u64,
        is_suspect: state.own.is_suspect,
        is_fit: node.is_fit.load(Ordering::Relaxed),
        last: state.last().filter(|last| Some(last.leader_id) == leader),
        ahead_bytes: leader.map_or(0, |_| state.applied_bytes_from(applied)),
    };
    let details = Details {
        spare_bytes: node.shared.space.spare_bytes(),
        is_exhausted: node.shared.space.is_exhausted(),
        client: node.shared.options.addresses.client.clone(),
    };
    Response::Report(report, Some(details))
}

/// Keeps the peers' reports current. Never ends.
pub(crate) async fn collect_reports(node: &Running) {
    let mut asked = HashMap::<u64, JoinHandle<()>>::new();
    loop {
        asked.retain(|_, task| !task.is_finished());
        for id in node.store.peers.ids() {
            let (store, applied) = (node.store.clone(), node.store.state().next_to_apply());
            let completed = node.shared.space.completed();
            asked.entry(id).or_insert_with(|| {
                tokio::spawn(async move {
                    store.peers.refresh(id, applied, completed).await;
                    tokio::time::sleep(REPORT_EVERY).await;
                })
            });
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

/// Removes a suspect mark once the node has applied the last entry that its leader had during this run.
///
/// The node has kept its vote, so no earlier leader counts. Whatever it had acknowledged and may be
/// committed is therefore in this leader's log, at or before that entry. Runs until the disk fails.
pub(crate) async fn regain_trust(node: &Running) -> io::Result<()> {
    let (store, mut target) = (&node.store, None::<LogId>);
    while store.is_suspect() {
        let leader = store.state().own.vote.map(|vote| vote.leader_id);
        let reported = leader.and_then(|leader| store.peers.report(leader.node_id)?.last);
        target = target.into_iter().chain(reported).find(|last| Some(last.leader_id) == leader);
        if target.is_some() && !store.is_receiving() && store.state().applied.last_log_id >= target
        {
            store.trust().await?;
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
    std::future::pending().await
}

/// Waits until a follower may store `entries`. A deletion cannot overtake uncommitted batches, so even
/// an exhausted node takes those.
pub(crate) async fn receive_entries(node: &Running, entries: &[Entry]) -> io::Result<()> {
    let cost_of = |entry| Some(cost(batch_of(entry)?.body.as_ref()?.len()));
    let Some(first) = entries.iter().find(|entry| cost_of(entry).is_some()) else { return Ok(()) };
    let is_needed = || node.raft.metrics().borrow_watched().cluster_committed < Some(first.log_id);
    node.shared.space.receive(entries.iter().filter_map(cost_of).sum(), is_needed).await
}

/// Sets the limit that a majority of the voters grants, of those that follow this leader now.
pub(crate) fn update_limit(node: &Running, metrics: &RaftMetrics<Types>) {
    let (peers, leader, now) = (&node.store.peers, node.leadership(), Instant::now());
    let granted = |id: &u64| match *id == metrics.id {
        true => Some(u64::MAX),
        false => (peers.lease(*id, leader?)? > now).then(|| {
            peers.space(*id).map_or(u64::MAX, |(completed, spare)| limit(completed, spare))
        }),
    };
    let configs = metrics.membership_config.get_joint_config().iter();
    let limits = configs.filter_map(|voters| {
        reached_by_majority(voters.iter().filter_map(granted).collect(), voters.len())
    });
    node.shared.space.set_majority_limit(limits.min().unwrap_or(u64::MAX));
}

/// Why another node should lead instead of this one.
pub(crate) fn impairment(node: &Running) -> Option<&'static str> {
    let (state, own_us) = (node.store.state(), now_us());
    if node.shared.space.is_full() {
        Some(FULL)
    } else if state.clock.is_some_and(|clock| clock.correct(own_us) != own_us) {
        Some("its clock differs from the majority's by more than 2 s")
    } else {
        state.awaits_backup.then_some("a deletion waits for its backup")
    }
}

/// The cause and the remedy, if the network is too slow for the election timeout.
pub(crate) fn slow_network(node: &Running) -> Option<String> {
    let round_trip = node.store.peers.round_trip();
    let needed = Timing::for_round_trip(round_trip);
    (needed > node.shared.timing()).then(|| advice("a round trip to a peer", round_trip, needed))
}

/// The same for the disk. It explains a failing election, but one slow vote does not merit a warning.
pub(crate) fn slow_disk(store: &Store, timing: Timing) -> Option<String> {
    let storing = store.state().vote_time;
    let needed = Timing::for_vote(storing);
    (needed > timing).then(|| advice("storing a vote", storing, needed))
}

fn advice(what: &str, time: Duration, needed: Timing) -> String {
    let (millis, seconds) = (time.as_millis(), needed.0.as_secs() + 1);
    format!("{what} takes {millis} ms; set cluster_election_timeout to {seconds}s on every node")
}

/// Measures how long a node takes to apply an entry that it knows to be committed.
#[derive(Default)]
pub(crate) struct CatchUp {
    /// That entry, and since when it is known.
    target: Option<(u64, Instant)>,
    is_current: bool,
}

impl CatchUp {
    /// True if the node keeps up. `committed` is `None` while it hears no leader.
    pub(crate) fn update(
        &mut self,
        applied: u64,
        committed: Option<u64>,
        lag_bytes: u64,
        now: Instant,
    ) -> bool {
        let Some(committed) = committed else {
            *self = CatchUp::default();
            return false;
        };
        let (target, since) = *self.target.get_or_insert((committed, now));
        self.is_current = (self.is_current || applied >= target) && now - since <= LAG_TIME;
        self.target.take_if(|_| applied >= target);
        self.is_current && (lag_bytes <= LAG_BYTES || applied >= committed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_is_current_only_while_it_applies_entries_promptly() {
        let (mut catch_up, began) = (CatchUp::default(), Instant::now());
        for (second, applied, committed, bytes, expected) in [
            (0, 0, Some(600), 0, false),
            (9, 600, Some(700), 0, false),
            (9, 650, Some(700), 0, false),
            (10, 700, Some(710), 0, true),
            (10, 705, Some(710), 0, true),
            (11, 706, Some(720), LAG_BYTES + 1, false),
            (13, 709, Some(720), 0, false),
            (13, 720, None, 0, false),
            (14, 720, Some(720), 0, true),
        ] {
            let now = began + Duration::from_secs(second);
            assert_eq!(
                catch_up.update(applied, committed, bytes, now),
                expected,
                "{second} s, {applied}"
            );
        }
    }
}
