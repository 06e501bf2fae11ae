//! Exchanges reports with the peers, and counts the messages that this node lacks.

use std::collections::HashMap;
use std::io;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use tokio::task::JoinHandle;

use crate::clock::now_us;
use crate::entry::ClusterLevel;
use crate::net::peers::{ApplyReport, NodeReport, ProgressReport, ReportDetails, Response};
use crate::shared_state::RunningNode;

const REPORT_INTERVAL: Duration = Duration::from_millis(400);
const CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// Missing messages are counted this often, and ten times as often while there are any.
const COUNT_INTERVAL: Duration = Duration::from_secs(2);

/// Returns this node's report for a peer that has applied the entries below `applied`.
pub(crate) fn report(node: &RunningNode, applied: u64) -> Response {
    let (is_receiving, capacity) =
        (node.store.is_receiving_snapshot(), node.shared.space.capacity());
    let steps = node.store.apply_steps();
    let (leader, status, state) = (node.leadership(), node.shared.status(), node.store.state());
    let report = NodeReport {
        supported_level: ClusterLevel::HIGHEST as u32,
        clock_us: now_us(),
        election_timeout_ms: node.shared.options.election_timeout.as_millis() as u64,
        is_suspect: state.hard_state.is_suspect,
        is_fit_to_lead: node.is_fit_to_lead.load(Ordering::Relaxed),
        last: state.last_log_id().filter(|last| Some(last.leader_id) == leader),
        ahead_bytes: leader.map_or(0, |_| state.applied_bytes_from(applied)),
    };
    let staged = state
        .partitions
        .values()
        .take_while(|_| is_receiving)
        .map(|progress| progress.committed_end);
    let membership = &state.applied.last_membership;
    let details = ReportDetails {
        spare_bytes: capacity.spare_bytes(),
        is_exhausted: capacity.is_exhausted(),
        client: node.shared.options.addresses.client.clone(),
        progress: Some(ProgressReport {
            position: (state.next_to_apply(), staged.fold(0, u64::saturating_add)),
            missing_messages: state.missing_messages,
            problem: status.problem.clone(),
            applied: Some(ApplyReport {
                steps,
                membership_index: membership.log_id().map_or(0, |it| it.index),
                members: membership.nodes().map(|(id, _)| *id).collect(),
            }),
        }),
    };
    Response::Report(report, Some(details))
}

/// Periodically refreshes the peers' reports. Never returns.
pub(crate) async fn collect(node: &RunningNode) {
    let mut requests = HashMap::<u64, JoinHandle<()>>::new();
    loop {
        requests.retain(|_, task| !task.is_finished());
        for id in node.store.peers.ids() {
            let (store, applied) = (node.store.clone(), node.store.state().next_to_apply());
            let completed = node.shared.space.completed_bytes();
            requests.entry(id).or_insert_with(|| {
                tokio::spawn(async move {
                    store.peers.refresh(id, applied, completed).await;
                    tokio::time::sleep(REPORT_INTERVAL).await;
                })
            });
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

/// Periodically counts the messages that this node lacks. Runs until the engine fails.
pub(crate) async fn count_missing(node: &RunningNode) -> io::Result<()> {
    let mut counted = Instant::now();
    loop {
        tokio::time::sleep(COUNT_INTERVAL / 10).await;
        if counted.elapsed() > COUNT_INTERVAL || node.store.state().missing_messages > 0 {
            node.store.count_missing().await?;
            counted = Instant::now();
        }
    }
}
