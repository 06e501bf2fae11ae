//! What the engine asks of the node: to decide on retention, and for other copies of damaged batches.

use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use bytes::Bytes;
use corelog::repair::{AcceptedLoss, RepairSource, SourceError};
use corelog::replication::Coordinator;

use crate::entry::Life;
use crate::net::peers::Query;
use crate::shared::{Running, Shared};
use crate::store::whole_batches;
use crate::sync::lock;

/// A follower applies an entry a little after the leader, so a read waits this long for one that is behind.
const APPLY_TIME: Duration = Duration::from_secs(1);

/// The engine outlives the node, and then deletes and repairs nothing.
pub(crate) struct NodeCoordinator(pub(crate) Weak<Shared>);

impl Coordinator for NodeCoordinator {
    fn retention_due(&self, incarnation: u64) {
        if let Some(shared) = self.0.upgrade().filter(|shared| shared.serves()) {
            let (due, signal) = &shared.retention_due;
            lock(due).insert(incarnation);
            signal.notify_one();
        }
    }

    fn repair_source(&self, incarnation: u64) -> Arc<dyn RepairSource> {
        Arc::new(PeerCopies { shared: self.0.clone(), incarnation })
    }
}

struct PeerCopies {
    shared: Weak<Shared>,
    incarnation: u64,
}

/// Ends a read that the engine has given up.
struct Abort(tokio::task::AbortHandle);

impl Drop for Abort {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl PeerCopies {
    /// Runs `work` on the node's runtime.
    fn spawn<T: Send + 'static, F: Future<Output = Result<T, SourceError>> + Send + 'static>(
        &self,
        work: impl FnOnce(Arc<Running>, Life) -> F + Send + 'static,
    ) -> Pin<Box<dyn Future<Output = Result<T, SourceError>>>> {
        let (node, incarnation) =
            (self.shared.upgrade().and_then(|it| it.running()), self.incarnation);
        Box::pin(async move {
            let paused = || SourceError::Unavailable("this node is not replicating".to_owned());
            let node = node.ok_or_else(paused)?;
            let task = node.runtime.clone().spawn(async move {
                let life =
                    node.store.lives().into_iter().find(|life| life.incarnation() == incarnation);
                work(node, life.ok_or(SourceError::Deleted)?).await
            });
            let _abort = Abort(task.abort_handle());
            task.await.map_err(|_| paused())?
        })
    }
}

impl RepairSource for PeerCopies {
    fn read(&self, offset: u64) -> Pin<Box<dyn Future<Output = Result<Bytes, SourceError>>>> {
        self.spawn(move |node, life| async move { read(&node, life, offset).await })
    }

    fn accepted_loss(&self, offset: u64) -> AcceptedLoss {
        self.spawn(
            move |node, life| async move { node.store.peers.accepted_loss(life, offset).await },
        )
    }
}

async fn read(node: &Running, life: Life, offset: u64) -> Result<Bytes, SourceError> {
    let (store, began) = (&node.store, Instant::now());
    // Above this, the peers may have committed other batches than this node's entries name.
    let committed = store.with_track(life, |track| track.committed);
    if offset >= committed {
        return Err(SourceError::Behind);
    }
    let has_peers = !store.peers.ids().is_empty();
    loop {
        match store.peers.read(&Query::Committed(life, offset)).await {
            Ok(bytes) => {
                let wanted =
                    whole_batches(bytes.clone()).take_while(|(it, _)| it.base_offset < committed);
                return Ok(bytes.slice(..wanted.map(|(_, batch)| batch.len()).sum::<usize>()));
            }
            Err(_) if let Some(own) = store.quarantined_committed(life, offset).await => {
                return Ok(own.into_iter().flat_map(|(_, batch)| batch).collect());
            }
            Err(SourceError::Behind) if has_peers && began.elapsed() < APPLY_TIME => {}
            Err(why) => return Err(why),
        }
        tokio::time::sleep(APPLY_TIME / 10).await;
    }
}
