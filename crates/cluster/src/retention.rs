//! Retention on the leader. The engine works out which segments to delete, and this module
//! replicates each deletion as a new start offset of the partition.

use std::time::Duration;

use corelog::internal::{Deletion, PlannedStart};
use futures_util::future::join_all;

use crate::WriteError;
use crate::clock::{highest_reached_by_majority, now_us};
use crate::entry::{ApplyOutcome, Command, FeatureLevel, PartitionIncarnation};
use crate::shared_state::RunningNode;
use crate::store::retry;
use crate::sync::lock;

/// Partitions whose retention becomes due within this time share one log entry.
const COALESCE_DELAY: Duration = Duration::from_millis(20);
const CONCURRENT_DELETION_PLANS_MAX: usize = 256;
/// The number of attempts at a requested deletion. An attempt fails until the consumer offsets that
/// allow the deletion are replicated.
const DELETE_ATTEMPTS: usize = 20;

/// Proposes deletions for the partitions whose retention is due. Never returns. Failures are
/// ignored, because the engine repeats its notification until a partition's start offset has moved.
pub(crate) async fn propose_due_deletions(node: &RunningNode) {
    let (due, signal) = &node.shared.incarnations_due_for_retention;
    loop {
        signal.notified().await;
        tokio::time::sleep(COALESCE_DELAY).await;
        let due = std::mem::take(&mut *lock(due));
        let mut partitions = node.store.partitions();
        partitions.retain(|partition| due.contains(&partition.incarnation()));
        // If the voters agree on no time, nothing expires by age, but size limits still apply.
        let deletion = Deletion::Retention { now_us: majority_clock_time_us(node).unwrap_or(0) };
        for partitions in partitions.chunks(CONCURRENT_DELETION_PLANS_MAX) {
            let _planning = node.catalog_and_deletion_lock.lock().await;
            let (planned_at, level) = {
                let state = node.store.state();
                (state.next_to_apply(), state.level)
            };
            let plans = join_all(
                partitions.iter().map(|partition| plan_deletion(node, *partition, deletion)),
            )
            .await;
            let plans: Vec<_> = plans.into_iter().flatten().flatten().collect();
            let entries = plans.chunks(if level == FeatureLevel::One {
                1
            } else {
                CONCURRENT_DELETION_PLANS_MAX
            });
            join_all(
                entries
                    .map(|plans| node.shared.propose(Command::Delete(planned_at, plans.to_vec()))),
            )
            .await;
        }
    }
}

/// Commits the deletion of the `count` oldest segments, and deletes this node's files.
pub(crate) async fn delete_segments(
    node: &RunningNode,
    partition: PartitionIncarnation,
    count: u32,
) -> Result<(), WriteError> {
    for _ in 0..DELETE_ATTEMPTS {
        let planning = node.catalog_and_deletion_lock.lock().await;
        let planned_at = node.store.state().next_to_apply();
        let client = node.store.engine_client.pinned();
        let Some(plan) = plan_deletion(node, partition, Deletion::Oldest(count)).await? else {
            return Ok(());
        };
        let outcome = node.shared.propose(Command::Delete(planned_at, vec![plan])).await?;
        drop(planning);
        if outcome == ApplyOutcome::Done {
            // If this fails, the engine deletes the segments later.
            let _ = client.trim_to(partition.id(), plan.1.offset).await;
            return Ok(());
        }
        node.shared.replicate_offsets_now.notify_one();
        tokio::time::sleep(COALESCE_DELAY).await;
    }
    Err(WriteError::NotAccepted)
}

async fn plan_deletion(
    node: &RunningNode,
    partition: PartitionIncarnation,
    deletion: Deletion,
) -> Result<Option<(PartitionIncarnation, PlannedStart)>, WriteError> {
    let log = node.store.partition_log(partition).ok_or(WriteError::UnknownPartition)?;
    let plan = retry(|| log.plan_start(deletion)).await.map_err(|_| WriteError::NotAccepted)?;
    Ok(plan.map(|plan| (partition, plan)))
}

/// Returns the time that the clocks of a majority have reached. Nodes that support only feature
/// level 1 report no clock.
fn majority_clock_time_us(node: &RunningNode) -> Option<u64> {
    let status = node.shared.status();
    let peers = &node.store.peers;
    let clocks = status.voters().filter_map(|voter| match voter.id == status.id {
        true => Some(now_us()),
        false => peers
            .recent_report(voter.id)
            .and(peers.estimated_clock_range_us(voter.id))
            .map(|clock| clock.start),
    });
    highest_reached_by_majority(clocks.collect(), status.voters().count())
}
