//! The handle through which the embedder changes replicated state.

use std::io;
use std::ops::Range;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use corelog::PartitionId;
use corelog::consumers::ConsumerKey;
use corelog::error::ChangeError;
use corelog::internal::format::admit;
use corelog::streams::Catalog;
use tokio::sync::oneshot;

use crate::entry::{ApplyOutcome, Command, FeatureLevel, PartitionIncarnation, UnstampedBatch};
use crate::error::{COMMAND_BYTES_MAX, WriteError};
use crate::shared_state::SharedNodeState;
use crate::sync::lock;
use crate::tasks::boxed;
use crate::{Status, engine_callbacks, retention};

/// Changes the state of a cluster through its [`Node`](crate::Node). It is cheap to clone, and its
/// futures work on any thread and runtime. Dropping a future does not cancel a change that was
/// proposed.
#[derive(Clone)]
pub struct Cluster(pub(crate) Arc<SharedNodeState>);

impl Cluster {
    /// True while this node is the leader, has applied the entries of all earlier terms, and holds
    /// a lease from a majority. Its engine then shows every acknowledged change. A call costs one
    /// read of the clock.
    pub fn serves(&self) -> bool {
        self.0.is_serving_as_leader()
    }

    /// Returns this node's view of the cluster. [`Status::applied`] includes every change that the
    /// node has acknowledged.
    pub fn status(&self) -> Arc<Status> {
        let mut status = self.0.status();
        let finished =
            self.0.running_node().map_or(0, |node| node.store.state().last_fully_applied_index);
        if finished > status.applied {
            let status = Arc::make_mut(&mut status);
            status.lag = status.lag.saturating_sub(finished - status.applied);
            status.applied = finished;
        }
        status
    }

    /// True if a leader has contacted this node after `since`. A leader does so several times a
    /// second.
    pub fn has_heard_leader_since(&self, since: Instant) -> bool {
        self.0.has_heard_leader_since(since)
    }

    /// Appends a producer's batch to the partition with this [incarnation](Catalog::incarnation), and
    /// returns its base offset once it is durable on a majority and visible here. It waits while 128 MiB
    /// are in flight.
    ///
    /// # Errors
    /// See [`WriteError`].
    pub async fn append(
        &self,
        partition: PartitionId,
        incarnation: u64,
        batch: &[u8],
    ) -> Result<u64, WriteError> {
        let admitted = admit(batch)?;
        if lock(&self.0.incarnations_refusing_appends).contains(&incarnation) {
            return Err(WriteError::NotAccepted);
        }
        let node = self.0.running_node().ok_or(WriteError::NotAccepted)?;
        let append = pin!(async {
            let _admission = self
                .0
                .disk_space
                .try_reserve_for_append(batch.len())
                .ok_or(WriteError::NotAccepted)?;
            let send = UnstampedBatch {
                partition: PartitionIncarnation::new(partition, incarnation),
                validation_proof: admitted,
                bytes: batch.to_vec(),
            };
            #[cfg(feature = "canary")]
            if let Some(base) =
                crate::early_ack_canary::ack_before_replication(&self.0, &send).await
            {
                return Ok(base);
            }
            match self.0.propose(Command::Send(Box::new(send))).await? {
                ApplyOutcome::StoredAtOffset(base) => Ok(base),
                _ => Err(WriteError::UnknownPartition),
            }
        });
        node.append_budget
            .run_with_reservation(batch.len(), append)
            .await
            .unwrap_or(Err(WriteError::NotAccepted))
    }

    /// Returns the engine's catalog, set up to replicate its changes. A catalog change that fails
    /// with `Busy` was not made, like a write that fails with [`WriteError::NotAccepted`]. One that
    /// fails with `Closed` may still take effect, like a write that fails with
    /// [`WriteError::Unknown`].
    pub fn catalog(&self) -> Catalog {
        let shared = Arc::clone(&self.0);
        self.0.engine_client.catalog().proposing(move |proposal| {
            match shared.catalog_proposals.try_reserve() {
                Ok(permit) if shared.is_serving_as_leader() => permit.send(proposal),
                _ => proposal.refuse(ChangeError::Busy),
            }
        })
    }

    /// Whether the cluster has feature level 3. Below it, a [`ConsumerKey`] must have no name, and
    /// a new group must not hold retention before its first commit.
    pub fn has_level_three(&self) -> bool {
        if self.0.has_level_three.load(Ordering::Relaxed) {
            return true;
        }
        let level = self.0.running_node().map(|node| node.store.state().level);
        let has_level_three = level >= Some(FeatureLevel::Three);
        self.0.has_level_three.fetch_or(has_level_three, Ordering::Relaxed);
        has_level_three
    }

    /// Replicates the consumer offset that was just stored or deleted in this node's engine.
    ///
    /// # Errors
    /// [`WriteError::Unknown`] if replication could not be confirmed. If the change turns out not
    /// to be replicated, the engine's offset is reset to the last replicated value.
    pub async fn offset_stored(
        &self,
        partition: PartitionId,
        consumer: ConsumerKey,
    ) -> Result<(), WriteError> {
        let (done, replicated) = oneshot::channel();
        let mut abandoned = self.0.abandon_writes_signal.subscribe();
        self.record_offset_change(partition, consumer, Some(done));
        self.0.replicate_offsets_now.notify_one();
        tokio::select! {
            biased;
            result = replicated => result.map_err(|_| WriteError::Unknown),
            _ = abandoned.changed() => Err(WriteError::Unknown),
        }
    }

    /// Replicates, within a second, an offset that a poll has committed in this node's engine.
    pub fn offset_moved(&self, partition: PartitionId, consumer: ConsumerKey) {
        self.record_offset_change(partition, consumer, None);
    }

    fn record_offset_change(
        &self,
        partition: PartitionId,
        consumer: ConsumerKey,
        waiter: Option<oneshot::Sender<()>>,
    ) {
        match self.0.engine_client.catalog().incarnation(partition) {
            Some(incarnation) => {
                let mut changed = lock(&self.0.changed_consumer_offsets);
                let waiters = changed
                    .entry((
                        PartitionIncarnation::new(partition, incarnation),
                        consumer.without_name(),
                    ))
                    .or_default();
                waiters.retain(|waiter| !waiter.is_closed());
                waiters.extend(waiter);
            }
            // The partition no longer exists. Its consumer offsets are deleted with it on every
            // node, so there is nothing to replicate.
            None => drop(waiter.map(|waiter| waiter.send(()))),
        }
    }

    /// Like [`corelog::Client::delete_segments`], but on every node. Nothing is deleted before the
    /// deletion is committed.
    ///
    /// # Errors
    /// See [`WriteError`].
    pub async fn delete_segments(
        &self,
        partition: PartitionId,
        incarnation: u64,
        count: u32,
    ) -> Result<(), WriteError> {
        let node =
            self.0.running_node().filter(|_| self.serves()).ok_or(WriteError::NotAccepted)?;
        let target = PartitionIncarnation::new(partition, incarnation);
        let runtime = node.runtime.clone();
        let task = runtime
            .spawn(boxed(async move { retention::delete_segments(&node, target, count).await }));
        task.await.unwrap_or(Err(WriteError::Unknown))
    }

    /// Makes the peers record the messages among `offsets` that this node has [accepted as
    /// lost](corelog::repair::accept_loss). On success a majority has stored the decision, so every
    /// later leader finds it.
    ///
    /// # Errors
    /// No majority has recorded the loss. The message gives the reason for each peer that failed.
    pub async fn replicate_loss(
        &self,
        partition: PartitionId,
        offsets: Range<u64>,
    ) -> io::Result<()> {
        let node = self.0.running_node().ok_or_else(|| io::Error::other("this node has paused"))?;
        node.runtime
            .clone()
            .spawn(boxed(engine_callbacks::replicate_accepted_data_loss(node, partition, offsets)))
            .await?
    }

    /// Returns the version of the [`Record`](crate::Record). Read the version before reading the
    /// state that a change is based on.
    pub fn record_version(&self) -> u64 {
        self.0.running_node().map_or(0, |node| node.store.state().versioned_embedder_state.0)
    }

    /// Replaces the state of the [`Record`](crate::Record) on every node, if it still has
    /// `version`.
    ///
    /// # Errors
    /// See [`WriteError`].
    pub async fn replace_record(&self, version: u64, bytes: Vec<u8>) -> Result<(), WriteError> {
        if bytes.len() > COMMAND_BYTES_MAX {
            return Err(WriteError::TooLarge);
        }
        match self.0.propose(Command::Record(version, bytes.into())).await? {
            ApplyOutcome::Done => Ok(()),
            _ => Err(WriteError::NotAccepted),
        }
    }
}
