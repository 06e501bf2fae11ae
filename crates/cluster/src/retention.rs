//! The leader turns what its engine would delete into committed starts.

use std::time::Duration;

use corelog::replication::{Deletion, PlannedStart};
use futures_util::future::join_all;

use crate::WriteError;
use crate::clock::{now_us, reached_by_majority};
use crate::entry::{Command, Level, Life, Outcome};
use crate::shared::Running;
use crate::store::retry;
use crate::sync::lock;

/// The partitions that become due within this time share an entry.
const COALESCE: Duration = Duration::from_millis(20);
const PLANS_AT_ONCE: usize = 256;
/// How often a requested deletion waits for the consumer offsets that allow it to be replicated.
const ATTEMPTS: usize = 20;

/// Never ends. The engine repeats its notice until a partition's start has moved.
pub(crate) async fn run(node: &Running) {
    let (due, signal) = &node.shared.retention_due;
    loop {
        signal.notified().await;
        tokio::time::sleep(COALESCE).await;
        let (due, mut lives) = (std::mem::take(&mut *lock(due)), node.store.lives());
        lives.retain(|life| due.contains(&life.incarnation()));
        // Size limits apply without an agreed time.
        let deletion = Deletion::Retention { now_us: agreed_time_us(node).unwrap_or(0) };
        for lives in lives.chunks(PLANS_AT_ONCE) {
            let _planning = node.planning.lock().await;
            let (planned_at, level) = {
                let state = node.store.state();
                (state.next_to_apply(), state.level)
            };
            let plans = join_all(lives.iter().map(|life| plan(node, *life, deletion))).await;
            let plans: Vec<_> = plans.into_iter().flatten().flatten().collect();
            let entries = plans.chunks(if level == Level::One { 1 } else { PLANS_AT_ONCE });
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
    node: &Running,
    life: Life,
    count: u32,
) -> Result<(), WriteError> {
    for _ in 0..ATTEMPTS {
        let planning = node.planning.lock().await;
        let (planned_at, client) = (node.store.state().next_to_apply(), node.store.client.pinned());
        let Some(plan) = plan(node, life, Deletion::Oldest(count)).await? else { return Ok(()) };
        let outcome = node.shared.propose(Command::Delete(planned_at, vec![plan])).await?;
        drop(planning);
        if outcome == Outcome::Done {
            // If this fails, the engine deletes them later.
            let _ = client.trim_to(life.id(), plan.1.offset).await;
            return Ok(());
        }
        node.shared.offsets_due.notify_one();
        tokio::time::sleep(COALESCE).await;
    }
    Err(WriteError::NotAccepted)
}

async fn plan(
    node: &Running,
    life: Life,
    deletion: Deletion,
) -> Result<Option<(Life, PlannedStart)>, WriteError> {
    let log = node.store.log(life).ok_or(WriteError::UnknownPartition)?;
    let plan = retry(|| log.plan_start(deletion)).await.map_err(|_| WriteError::NotAccepted)?;
    Ok(plan.map(|plan| (life, plan)))
}

/// The time that the clocks of a majority have reached. Nodes of level 1 report no clock.
fn agreed_time_us(node: &Running) -> Option<u64> {
    let (status, peers) = (node.shared.status(), &node.store.peers);
    let clocks = status.voters().filter_map(|voter| match voter.id == status.id {
        true => Some(now_us()),
        false => peers.report(voter.id).and(peers.clock_us(voter.id)).map(|clock| clock.start),
    });
    reached_by_majority(clocks.collect(), status.voters().count())
}
