//! Keeps the engine's consumer offsets and the replicated ones equal.
//!
//! On the leader, an offset is changed in the engine first, because the engine validates the change
//! and rejects outdated group members. The changes are then proposed to Raft, many per entry. On
//! any other node, and on a leader before it serves, the replicated offsets are copied to the
//! engine.

use std::collections::{BTreeMap, HashSet};
use std::io;
use std::time::{Duration, Instant};

use corelog::consumers::ConsumerKey;
use corelog::internal::{OffsetError, Unavailable};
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
    let mut proposed_at = Instant::now();
    let mut settled_at = Instant::now();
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
    let partitions: HashSet<_> = changed.keys().map(|(partition, _)| *partition).collect();
    let mut offsets = Vec::new();
    for partitions in Vec::from_iter(partitions).chunks(CONCURRENT_ENGINE_CALLS_MAX) {
        let listed = try_join_all(partitions.iter().map(|it| list_offsets(node, *it))).await?;
        for (&partition, both) in partitions.iter().zip(listed) {
            let is_changed = |consumer: Consumer| {
                changed.contains_key(&(partition, ConsumerKey::from(consumer).without_name()))
            };
            let both = both.into_iter().filter(|(consumer, _)| is_changed(*consumer));
            offsets.extend(both.map(|(consumer, it)| (partition, consumer, it.in_engine)));
        }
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
    stale.extend(unreplicated.into_keys().map(|(partition, _)| partition));
    if is_all_stale {
        stale.extend(node.store.partitions());
    }
    for partitions in Vec::from_iter(stale).chunks(CONCURRENT_ENGINE_CALLS_MAX) {
        let listed = try_join_all(partitions.iter().map(|it| list_offsets(node, *it))).await?;
        let mut writes = Vec::new();
        for (&partition, both) in partitions.iter().zip(listed) {
            let differing = both.into_iter().filter(|(_, it)| it.in_engine != it.replicated);
            writes.extend(differing.map(|(consumer, it)| (partition, consumer, it.replicated)));
        }
        // Delete first: while a name or its hash has an offset, the engine takes the other for it.
        let (deletions, stores): (Vec<_>, Vec<_>) =
            writes.into_iter().partition(|(.., offset)| offset.is_none());
        for writes in [deletions, stores] {
            for writes in writes.chunks(CONCURRENT_ENGINE_CALLS_MAX) {
                try_join_all(writes.iter().map(|write| write_offset_to_engine(node, *write)))
                    .await?;
            }
        }
    }
    Ok(())
}

/// The two copies of one consumer's offset.
#[derive(Default)]
struct OffsetCopies {
    in_engine: Option<u64>,
    replicated: Option<u64>,
}

/// Returns the offsets of `partition`, or none if it was deleted or purged.
async fn list_offsets(
    node: &RunningNode,
    partition: PartitionIncarnation,
) -> io::Result<BTreeMap<Consumer, OffsetCopies>> {
    let found = call_if_incarnation_exists(node, partition, |client| async move {
        retry(|| client.log(partition.id()).offsets()).await
    });
    let mut both: BTreeMap<Consumer, OffsetCopies> = BTreeMap::new();
    let Some(found) = found.await? else { return Ok(both) };
    for (consumer, offset) in found {
        both.entry(consumer.into()).or_default().in_engine = Some(offset);
    }
    let state = node.store.state();
    for (consumer, offset) in
        state.partitions.get(&partition).iter().flat_map(|it| &it.consumer_offsets)
    {
        both.entry(*consumer).or_default().replicated = Some(*offset);
    }
    Ok(both)
}

async fn write_offset_to_engine(
    node: &RunningNode,
    (partition, consumer, offset): (PartitionIncarnation, Consumer, Option<u64>),
) -> io::Result<()> {
    use corelog::internal::storage::OffsetError::{
        GroupIsGone, NothingStored, OutOfRange, TooMany,
    };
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
                node.store.state().stale_consumer_offsets.insert(partition);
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
