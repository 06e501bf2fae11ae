//! Whether this node and its peers can do their part: reports, disk space, clocks and catching up.

use std::collections::HashMap;
use std::io;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use tokio::task::JoinHandle;

use crate::clock::now_us;
use crate::entry::{Level, LogId};
use crate::net::peers::Report;
use crate::shared::Running;
use crate::timing::Timing;

const REPORT_EVERY: Duration = Duration::from_millis(400);
const LOOK_EVERY: Duration = Duration::from_millis(50);
/// Space for deletions and checkpoints: this much of the disk, or an eighth if that is less.
const RESERVE_BYTES: u64 = 512 << 20;
/// A node is catching up if it takes longer to apply a committed entry, or lacks more bytes.
const LAG_TIME: Duration = Duration::from_secs(2);
const LAG_BYTES: u64 = 64 << 20;

pub(crate) const FULL: &str = "the disk is nearly full, so this node accepts no sends";
pub(crate) const SUSPECT: &str = "this node is suspect: it may have lost entries, and does not vote until it has caught up \
    with a leader. An election needs a running majority without this mark; if there can be none, run \
    `--cluster force-init` on the most current node";

/// This node's report for a peer that has applied the entries below `applied`.
pub(crate) fn report(node: &Running, applied: u64) -> Report {
    let (leader, state) = (node.leadership(), node.store.state());
    Report {
        supported: Level::HIGHEST as u32,
        clock_us: now_us(),
        election_timeout_ms: node.shared.options.election_timeout.as_millis() as u64,
        is_suspect: state.own.is_suspect,
        is_fit: node.is_fit.load(Ordering::Relaxed),
        last: state.last().filter(|last| Some(last.leader_id) == leader),
        ahead_bytes: leader.map_or(0, |_| state.applied_bytes_from(applied)),
    }
}

/// Keeps the peers' reports current. Never ends.
pub(crate) async fn collect_reports(node: &Running) {
    let mut asked = HashMap::<u64, JoinHandle<()>>::new();
    loop {
        asked.retain(|_, task| !task.is_finished());
        for id in node.store.peers.ids() {
            let (store, applied) = (node.store.clone(), node.store.state().next_to_apply());
            asked.entry(id).or_insert_with(|| {
                tokio::spawn(async move {
                    store.peers.refresh(id, applied).await;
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

/// Keeps `is_full` current.
pub(crate) async fn watch_disk(node: &Running) -> io::Result<()> {
    loop {
        let data = node.shared.options.data.clone();
        let disk = crate::sync::blocking(move || Ok(rustix::fs::statvfs(data)?)).await?;
        let (free, total) = (disk.f_bavail * disk.f_frsize, disk.f_blocks * disk.f_frsize);
        node.shared.is_full.store(free < RESERVE_BYTES.min(total / 8), Ordering::Relaxed);
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// Why another node should lead instead of this one.
pub(crate) fn impairment(node: &Running) -> Option<&'static str> {
    let (state, own_us) = (node.store.state(), now_us());
    if node.shared.is_full.load(Ordering::Relaxed) {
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
    (needed > node.shared.timing()).then(|| {
        format!(
            "a round trip to a peer takes {} ms; set cluster_election_timeout to {}s on every node",
            round_trip.as_millis(),
            needed.0.as_secs() + 1
        )
    })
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
