//! Exchanges reports with the peers, and counts the messages that this node lacks.

use std::collections::HashMap;
use std::io;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use tokio::task::JoinHandle;

use crate::clock::now_us;
use crate::entry::FeatureLevel;
use crate::net::peers::{ApplyProgressReport, NodeReport, NodeReportDetails, QueryResponse};
use crate::shared_state::RunningNode;
use crate::tasks::spawn;

const REPORT_INTERVAL: Duration = Duration::from_millis(400);
const PEER_LIST_CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// Missing messages are counted this often, and ten times as often while there are any.
const MISSING_MESSAGE_COUNT_INTERVAL: Duration = Duration::from_secs(2);

/// Returns this node's report for a peer that has applied the entries below `applied`.
pub(crate) fn build_own_report(node: &RunningNode, applied: u64) -> QueryResponse {
    let is_receiving = node.store.is_receiving_snapshot();
    let capacity = node.shared.disk_space.remaining();
    let steps = node.store.apply_progress_counter();
    let leader = node.leader_id_if_leading();
    let status = node.shared.status();
    let state = node.store.state();
    let report = NodeReport {
        supported_level: FeatureLevel::HIGHEST as u32,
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
        .map(|progress| progress.committed_end_offset);
    let membership = &state.applied_log_id_and_membership.last_membership;
    let details = NodeReportDetails {
        spare_bytes: capacity.bytes_available_for_appends(),
        is_exhausted: capacity.is_exhausted(),
        client: node.shared.options.addresses.client.clone(),
        position: (state.next_to_apply(), staged.fold(0, u64::saturating_add)),
        missing_messages: state.missing_messages,
        problem: status.problem.clone(),
        applied: ApplyProgressReport {
            steps,
            membership_index: membership.log_id().map_or(0, |it| it.index),
            members: membership.nodes().map(|(id, _)| *id).collect(),
        },
    };
    QueryResponse::Report(report, details)
}

/// Periodically refreshes the peers' reports. Never returns.
pub(crate) async fn poll_peer_reports(node: &RunningNode) {
    let mut requests = HashMap::<u64, JoinHandle<()>>::new();
    loop {
        requests.retain(|_, task| !task.is_finished());
        for id in node.store.peers.ids() {
            let store = node.store.clone();
            let applied = node.store.state().next_to_apply();
            let completed = node.shared.disk_space.completed_append_bytes();
            requests.entry(id).or_insert_with(|| {
                spawn(async move {
                    store.peers.refresh_report(id, applied, completed).await;
                    tokio::time::sleep(REPORT_INTERVAL).await;
                })
            });
        }
        tokio::time::sleep(PEER_LIST_CHECK_INTERVAL).await;
    }
}

/// Periodically counts the messages that this node lacks. Runs until the engine fails.
pub(crate) async fn count_missing_messages_periodically(node: &RunningNode) -> io::Result<()> {
    let mut counted = Instant::now();
    loop {
        tokio::time::sleep(MISSING_MESSAGE_COUNT_INTERVAL / 10).await;
        if counted.elapsed() > MISSING_MESSAGE_COUNT_INTERVAL
            || node.store.state().missing_messages > 0
        {
            node.store.recount_missing_messages().await?;
            counted = Instant::now();
        }
    }
}
