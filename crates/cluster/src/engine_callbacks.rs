//! The engine's callbacks into the node: retention decisions, and fetching the peers' copies of
//! damaged batches.

use std::io;
use std::ops::Range;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use bytes::Bytes;
use corelog::PartitionId;
use corelog::internal::{AcceptedLoss, Coordinator, RepairSource, SourceError};
use futures_util::future::join_all;
use tokio::task::JoinSet;

use crate::entry::PartitionIncarnation;
use crate::net::peers::PeerQuery;
use crate::shared_state::{RunningNode, SharedNodeState};
use crate::store::{retry, verified_batches};
use crate::sync::lock;
use crate::tasks::boxed;

/// A follower applies an entry slightly later than the leader, so a read waits this long for a
/// lagging peer.
const LAGGING_PEER_TIMEOUT: Duration = Duration::from_secs(1);

/// The node's implementation of the engine's `Coordinator`. The reference is weak because the
/// engine outlives the node. Once the node has stopped, the engine deletes and repairs nothing.
pub(crate) struct NodeCoordinator(pub(crate) Weak<SharedNodeState>);

impl Coordinator for NodeCoordinator {
    fn retention_due(&self, incarnation: u64) {
        if let Some(shared) = self.0.upgrade().filter(|shared| shared.is_serving_as_leader()) {
            let (due, signal) = &shared.incarnations_due_for_retention;
            lock(due).insert(incarnation);
            signal.notify_one();
        }
    }

    fn set_appends_refused(&self, incarnation: u64, is_refused: bool) {
        let Some(shared) = self.0.upgrade() else { return };
        let mut refusing = lock(&shared.incarnations_refusing_appends);
        match is_refused {
            true => refusing.insert(incarnation),
            false => refusing.remove(&incarnation),
        };
    }

    fn repair_source(&self, incarnation: u64) -> Arc<dyn RepairSource> {
        Arc::new(PeerRepairSource { shared: self.0.clone(), incarnation })
    }

    fn reserve_for_repair(&self, bytes: u64) -> bool {
        self.0.upgrade().is_none_or(|shared| shared.disk_space.try_reserve_for_repair(bytes))
    }
}

struct PeerRepairSource {
    shared: Weak<SharedNodeState>,
    incarnation: u64,
}

impl PeerRepairSource {
    /// Runs `work` on the node's runtime.
    fn spawn_on_node_runtime<
        T: Send + 'static,
        F: Future<Output = Result<T, SourceError>> + Send + 'static,
    >(
        &self,
        work: impl FnOnce(Arc<RunningNode>, PartitionIncarnation) -> F + Send + 'static,
    ) -> Pin<Box<dyn Future<Output = Result<T, SourceError>>>> {
        let node = self.shared.upgrade().and_then(|it| it.running_node());
        let incarnation = self.incarnation;
        Box::pin(async move {
            let paused = || SourceError::Unavailable("this node is not replicating".to_owned());
            let node = node.ok_or_else(paused)?;
            // Dropping the `JoinSet` cancels a read that the engine has abandoned.
            let mut task = JoinSet::new();
            let runtime = node.runtime.clone();
            let work = async move {
                let partition =
                    node.store.partitions().into_iter().find(|it| it.incarnation() == incarnation);
                work(node, partition.ok_or(SourceError::Deleted)?).await
            };
            task.spawn_on(boxed(work), &runtime);
            task.join_next().await.and_then(Result::ok).ok_or_else(paused)?
        })
    }
}

impl RepairSource for PeerRepairSource {
    fn read(&self, offset: u64) -> Pin<Box<dyn Future<Output = Result<Bytes, SourceError>>>> {
        self.spawn_on_node_runtime(move |node, partition| async move {
            fetch_committed_batches(&node, partition, offset).await
        })
    }

    fn accepted_loss(&self, offset: u64) -> AcceptedLoss {
        self.spawn_on_node_runtime(move |node, partition| async move {
            // While this node catches up, a member that it does not know yet may have the messages.
            if node.store.is_receiving_snapshot() || node.shared.status().members.is_empty() {
                return Err(SourceError::Unavailable("this node is catching up".to_owned()));
            }
            node.store.peers.find_offsets_accepted_as_lost(partition, offset).await
        })
    }
}

async fn fetch_committed_batches(
    node: &RunningNode,
    partition: PartitionIncarnation,
    offset: u64,
) -> Result<Bytes, SourceError> {
    let store = &node.store;
    let began = Instant::now();
    // Only batches below this offset are fetched. Above it, the peers may have committed batches
    // that differ from the batches in this node's log.
    let committed = store.with_partition_state(partition, |progress| progress.committed_end_offset);
    if offset >= committed {
        return Err(SourceError::Behind);
    }
    let has_peers = !store.peers.ids().is_empty();
    loop {
        match store.peers.fetch_batches(&PeerQuery::Committed(partition, offset)).await {
            Ok(bytes) => {
                let wanted = verified_batches(bytes.clone())
                    .take_while(|(it, _)| it.base_offset < committed);
                return Ok(bytes.slice(..wanted.map(|(_, batch)| batch.len()).sum::<usize>()));
            }
            Err(_)
                if let Some(own) =
                    store.committed_batches_in_quarantine(partition, offset).await =>
            {
                return Ok(own.into_iter().flat_map(|(_, batch)| batch).collect());
            }
            Err(SourceError::Behind) if has_peers && began.elapsed() < LAGGING_PEER_TIMEOUT => {}
            Err(why) => return Err(why),
        }
        tokio::time::sleep(LAGGING_PEER_TIMEOUT / 10).await;
    }
}

pub(crate) async fn replicate_accepted_data_loss(
    node: Arc<RunningNode>,
    id: PartitionId,
    offsets: Range<u64>,
) -> io::Result<()> {
    let store = &node.store;
    let status = node.shared.status();
    let log = node.store.engine_client.log(id);
    let Some(incarnation) = store.catalog.incarnation(id) else { return Ok(()) };
    let mut gaps = retry(|| log.accepted_losses()).await.map_err(io::Error::other)?;
    gaps.retain(|gap| gap.start < offsets.end && offsets.start < gap.end);
    let peers: Vec<u64> = status.voters().map(|it| it.id).filter(|id| *id != status.id).collect();
    for gap in gaps {
        let query = PeerQuery::AdoptLoss(PartitionIncarnation::new(id, incarnation), gap);
        let results =
            join_all(peers.iter().map(|id| store.peers.query_lost_offsets(*id, &query))).await;
        let failures: Vec<String> = results.into_iter().filter_map(Result::err).collect();
        if !failures.is_empty() && 2 * failures.len() >= status.voters().count() {
            return Err(io::Error::other(failures.join("; ")));
        }
    }
    Ok(())
}
