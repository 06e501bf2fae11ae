//! Keeps the engine's consumer offsets and the replicated ones equal.
//!
//! On the leader, an offset is changed in the engine first, because the engine validates the change
//! and rejects outdated group members. The changes are then proposed to Raft, many per entry. On
//! any other node, and on a leader before it serves, the replicated offsets are copied to the
//! engine.

use std::collections::BTreeMap;
use std::io;
use std::time::{Duration, Instant};

use corelog::error::{OffsetError, Unavailable};
use corelog::{Ack, Client};
use futures_util::future::try_join_all;

use crate::entry::{Command, Consumer, LeaderId, PartitionIncarnation};
use crate::shared_state::{RunningNode, WaitersByChangedOffset};
use crate::store::retry;
use crate::sync::lock;

const CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// The interval for proposing changed offsets that no caller waits for.
const OFFSET_PROPOSAL_INTERVAL: Duration = Duration::from_millis(250);
/// The longest time that a new leader waits for its engine to accept all replicated offsets.
const NEW_LEADER_OFFSET_SYNC_TIMEOUT: Duration = Duration::from_secs(1);
const CONCURRENT_ENGINE_CALLS_MAX: usize = 256;
const OFFSETS_PER_ENTRY: usize = 1 << 16;

/// Synchronises the offsets until the engine fails. It also marks a new leader as ready to serve.
pub(crate) async fn keep_offsets_in_sync(node: &RunningNode) -> io::Result<()> {
    let (mut proposed_at, mut settled_at) = (Instant::now(), Instant::now());
    loop {
        let is_due =
            tokio::time::timeout(CHECK_INTERVAL, node.shared.replicate_offsets_now.notified())
                .await
                .is_ok();
        let applied =
            node.store.state().applied_log_id_and_membership.last_log_id.map(|last| last.leader_id);
        // Once a leader has applied an entry of its own term, it has applied the entries of all
        // earlier terms.
        let leader = node
            .leader_id_if_leading()
            .filter(|leader| Some(*leader) == applied && !node.store.may_have_lost_entries());
        let ready = *lock(&node.ready_to_serve_term);
        match leader.filter(|_| ready == leader) {
            Some(_) if !is_due && proposed_at.elapsed() < OFFSET_PROPOSAL_INTERVAL => {}
            Some(leader) => {
                proposed_at = Instant::now();
                propose_changed_offsets(node, leader).await?;
            }
            None => {
                *lock(&node.ready_to_serve_term) = None;
                copy_replicated_to_engine(node).await?;
                node.store.request_repair_of_missing_prefixes().await?;
                // The engine rejects a consumer offset until the batch with that offset has reached
                // the partition, so a new leader waits for that before it serves.
                let is_settled =
                    leader.is_none() || node.store.state().stale_consumer_offsets.is_empty();
                settled_at = if is_settled { Instant::now() } else { settled_at };
                *lock(&node.ready_to_serve_term) = leader.filter(|_| {
                    is_settled || settled_at.elapsed() > NEW_LEADER_OFFSET_SYNC_TIMEOUT
                });
            }
        }
    }
}

async fn propose_changed_offsets(node: &RunningNode, leader: LeaderId) -> io::Result<()> {
    let changed: WaitersByChangedOffset =
        std::mem::take(&mut *lock(&node.shared.changed_consumer_offsets));
    let (keys, mut offsets) = (changed.keys().copied().collect::<Vec<_>>(), Vec::new());
    for keys in keys.chunks(CONCURRENT_ENGINE_CALLS_MAX) {
        let read = |&(partition, consumer): &(PartitionIncarnation, Consumer)| async move {
            let found = call_if_incarnation_exists(node, partition, |client| async move {
                retry(|| client.offset(partition.id(), consumer.into())).await
            });
            io::Result::Ok(found.await?.map(|offset| (partition, consumer, offset)))
        };
        offsets.extend(try_join_all(keys.iter().map(read)).await?.into_iter().flatten());
    }
    for offsets in offsets.chunks(OFFSETS_PER_ENTRY) {
        if node.propose_in_term(Command::Offsets(offsets.to_vec()), leader).await.is_err() {
            let mut again = lock(&node.shared.changed_consumer_offsets);
            changed
                .into_iter()
                .for_each(|(key, waiters)| again.entry(key).or_default().extend(waiters));
            return Ok(());
        }
    }
    for waiter in changed.into_values().flatten() {
        let _ = waiter.send(());
    }
    Ok(())
}

/// Writes the replicated offsets to the engine, overwriting any that were not replicated.
async fn copy_replicated_to_engine(node: &RunningNode) -> io::Result<()> {
    let unreplicated = std::mem::take(&mut *lock(&node.shared.changed_consumer_offsets));
    let (mut stale, is_all_stale) = {
        let mut state = node.store.state();
        // After a restart, the replicated offsets are rebuilt by reapplying the entries below
        // `until`. The engine's offsets are newer until that is done, so do not overwrite them.
        if state.resync_consumer_offsets_at_index.is_some_and(|until| state.next_to_apply() < until)
        {
            return Ok(());
        }
        let is_all_stale = state.hard_state.cluster.is_some()
            && state.resync_consumer_offsets_at_index.take().is_some();
        (std::mem::take(&mut state.stale_consumer_offsets), is_all_stale)
    };
    stale.extend(unreplicated.into_keys());
    let partitions = if is_all_stale { node.store.catalog.incarnations() } else { Vec::new() };
    for partitions in partitions.chunks(CONCURRENT_ENGINE_CALLS_MAX) {
        let compare = partitions.iter().map(|(id, incarnation)| {
            find_out_of_sync_consumers(node, PartitionIncarnation::new(*id, *incarnation))
        });
        stale.extend(try_join_all(compare).await?.into_iter().flatten());
    }
    for keys in stale.into_iter().collect::<Vec<_>>().chunks(CONCURRENT_ENGINE_CALLS_MAX) {
        try_join_all(
            keys.iter()
                .map(|&(partition, consumer)| write_offset_to_engine(node, partition, consumer)),
        )
        .await?;
    }
    Ok(())
}

async fn find_out_of_sync_consumers(
    node: &RunningNode,
    partition: PartitionIncarnation,
) -> io::Result<Vec<(PartitionIncarnation, Consumer)>> {
    let found = call_if_incarnation_exists(node, partition, |client| async move {
        retry(|| client.log(partition.id()).offsets()).await
    });
    let found: BTreeMap<Consumer, u64> = found
        .await?
        .into_iter()
        .flatten()
        .map(|(consumer, offset)| (consumer.into(), offset))
        .collect();
    let (state, none) = (node.store.state(), BTreeMap::new());
    let wanted =
        state.partitions.get(&partition).map_or(&none, |progress| &progress.consumer_offsets);
    let all = found.keys().chain(wanted.keys());
    Ok(all
        .filter(|consumer| found.get(consumer) != wanted.get(consumer))
        .map(|consumer| (partition, *consumer))
        .collect())
}

async fn write_offset_to_engine(
    node: &RunningNode,
    partition: PartitionIncarnation,
    consumer: Consumer,
) -> io::Result<()> {
    use corelog::error::storage::OffsetError::{GroupIsGone, NothingStored, OutOfRange, TooMany};
    let offset = node
        .store
        .state()
        .partitions
        .get(&partition)
        .and_then(|progress| progress.consumer_offsets.get(&consumer).copied());
    let put = call_if_incarnation_exists(node, partition, |client| async move {
        let call = || match offset {
            Some(offset) => {
                client.store_offset(partition.id(), consumer.into(), offset, Ack::Appended)
            }
            None => client.delete_offset(partition.id(), consumer.into(), Ack::Appended),
        };
        match retry(call).await {
            Err(OffsetError::Storage(NothingStored | GroupIsGone { .. } | TooMany { .. })) => {
                Ok(())
            }
            // The batch with this offset has not reached the partition yet, so retry later.
            Err(OffsetError::Storage(OutOfRange { .. })) => {
                node.store.state().stale_consumer_offsets.insert((partition, consumer));
                Ok(())
            }
            result => result,
        }
    });
    put.await.map(drop)
}

/// Returns the result of `call`, or `None` if the partition was deleted or purged.
async fn call_if_incarnation_exists<T, F>(
    node: &RunningNode,
    partition: PartitionIncarnation,
    call: impl Fn(Client) -> F,
) -> io::Result<Option<T>>
where
    F: Future<Output = Result<T, OffsetError>>,
{
    loop {
        let client = node.store.engine_client.pinned();
        if !node.store.is_current_incarnation(partition) {
            return Ok(None);
        }
        match call(client).await {
            Ok(result) => return Ok(Some(result)),
            // The catalog lists a partition before it is opened, so retry.
            Err(OffsetError::Unavailable(Unavailable::UnknownPartition(_))) => {}
            Err(_) if !node.store.is_current_incarnation(partition) => return Ok(None),
            Err(error) => return Err(io::Error::other(format!("{}: {error}", partition.id()))),
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}
