//! Raft's log and state machine, built on the engine.
//!
//! The *entry log*, or *Raft WAL*, is the Raft log on disk. Its entries describe batches, whose
//! bytes end up in the partitions. A node is *suspect* if it may have lost entries that it had
//! acknowledged.
//!
//! | file | job |
//! | --- | --- |
//! | `state` | the entries and each partition's positions, in memory |
//! | `wal`, `wal_files` | the entry log on disk |
//! | `identity` | two copies of the node's id and vote, outside the entry log |
//! | `log`, `writer`, `reader` | openraft's log: appends, their writes, and reads for replication |
//! | `partition_writes` | appends batches to their partitions |
//! | `space_estimates` | the disk space that a leader's batches would take |
//! | `discard` | truncates partitions, and quarantines batches that may be committed |
//! | `state_machine` | openraft's state machine |
//! | `checkpoint` | the applied state as a file, which is also the snapshot |
//! | `snapshot_staging` | receives the batches of a snapshot |
//! | `snapshot_gaps` | proves that local batches are committed where a snapshot lacks them |
//! | `start_offsets` | the partitions' replicated start offsets |
//! | `batch_reads` | reads batches from this node or a peer, and serves the peers' reads |
//! | `replay` | reads the entry log at startup, and decides whether damage has lost entries |
//! | `lost_entries` | handles a node that may have lost acknowledged entries |
//! | `recover` | makes the partitions match the entry log at startup |
//! | `history_forks` | distinguishes a partition's current directory from stale copies of it |
//! | `history_check`, `peer_batch_fetcher` | verify each partition's history at startup, with the peers' help if necessary |
//! | `salvage` | finds the quarantined batches that belong to the log, for this node and its peers |
//! | `data_loss_markers` | keeps the evidence of damage across an interrupted startup |
//! | `stored_metadata` | reads the members and the catalog's rows before the engine opens |
//! | `bootstrap` | turns the node into a single-node cluster |
//! | `backup` | determines the data that a backup of this node must hold |
//! | `engine_calls` | retries engine calls |
//!
//! # Invariants
//!
//! 1. An entry is flushed when its record and its batch are durable. A large batch is stored only
//!    in its partition, hidden from consumers. A small batch is stored in the entry log, and
//!    reaches its partition when it is applied or a large batch follows it.
//! 2. An entry is applied only after it is flushed on this node. So every batch that was visible is
//!    committed, and recovery never truncates it.
//! 3. The entry log is truncated before the partitions. Startup truncates the partitions to match
//!    the entry log, unless the node is suspect.
//! 4. Applying an entry again changes nothing. Startup applies all entries after the checkpoint.
//! 5. No follower holds back retention or deletions. An entry whose batch was deleted is sent
//!    without payload (`lacks_payload`).
//! 6. At cluster level 2, only a committed start offset deletes messages. Committed offsets that
//!    are missing above it are a *hole*, which the engine repairs from the peers.
//! 7. A batch is destroyed only if the leader has another batch at its offsets, the log ends before
//!    it, or it is below a committed start offset.
//! 8. An offset alone does not identify a batch. Startup makes a partition visible only after it
//!    has verified the partition's history.

pub(crate) mod backup;
mod batch_reads;
mod bootstrap;
mod checkpoint;
mod data_loss_markers;
mod discard;
mod engine_calls;
mod history_check;
mod history_forks;
mod identity;
mod log;
mod lost_entries;
mod partition_writes;
mod peer_batch_fetcher;
mod reader;
mod recover;
mod replay;
mod salvage;
mod snapshot_gaps;
mod snapshot_staging;
mod space_estimates;
mod start_offsets;
mod state;
mod state_machine;
mod stored_metadata;
#[cfg(test)]
mod tests;
mod wal;
mod wal_files;
mod writer;

use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard};

use corelog::Client;
use corelog::replication::Log;
use corelog::streams::Catalog;
use tokio::sync::{mpsc, watch};

pub(crate) use batch_reads::{ReadOutcome, verified_batches};
pub(crate) use checkpoint::{CHECKPOINT_FILE_NAMES as CHECKPOINT_FILES, Checkpoint, Snapshot};
pub(crate) use data_loss_markers::mark_partition_data_lost;
pub(crate) use engine_calls::retry;
pub(crate) use peer_batch_fetcher::WAITING_FOR_PEER_MESSAGE;
pub(crate) use stored_metadata::StoredClusterMetadata;
pub(crate) use wal_files::{DIR_NAME as WAL_DIRECTORY, open as open_wal};
pub(crate) use writer::WAL_BYPASS_BATCH_BYTES_MIN;

use self::state::{PartitionState, StoreState};
use self::wal::WalWriter;
use crate::Record;
use crate::entry::PartitionIncarnation;
use crate::net::peers::Peers;
use crate::sync::lock;

/// The log and the state machine of one run of a node. Clones share them.
#[derive(Clone)]
pub(crate) struct Store(Arc<StoreInner>);

pub(crate) struct StoreInner {
    pub(crate) engine_client: Client,
    pub(crate) catalog: Catalog,
    pub(crate) embedder_state: Arc<dyn Record>,
    pub(crate) peers: Peers,
    dir: PathBuf,
    state: Mutex<StoreState>,
    /// Held while submitting calls that change the Raft WAL, a partition or the catalog, to keep
    /// them in order. It also owns the Raft WAL's writer.
    write_lock: tokio::sync::Mutex<WalWriter>,
    wal_client: Client,
    quarantine: Arc<tokio::sync::Mutex<corelog::internal::Quarantine>>,
    /// Held while the checkpoint file is replaced.
    checkpoint_lock: tokio::sync::Mutex<()>,
    /// The contents of the identity files, as last stored.
    identity: tokio::sync::Mutex<identity::Identity>,
    write_jobs: mpsc::UnboundedSender<writer::WriteJob>,
    /// The entries below this index are flushed.
    pub(crate) flushed_below_index: watch::Sender<u64>,
    first_fatal_error: watch::Sender<Option<String>>,
}

impl std::ops::Deref for Store {
    type Target = StoreInner;

    fn deref(&self) -> &StoreInner {
        &self.0
    }
}

impl Store {
    pub(crate) fn state(&self) -> MutexGuard<'_, StoreState> {
        lock(&self.state)
    }

    /// Returns this node's cluster id and node id.
    pub(crate) fn cluster_and_node_id(&self) -> (Option<u128>, u64) {
        let state = self.state();
        (state.hard_state.cluster, state.hard_state.id)
    }

    pub(crate) fn with_partition_state<T>(
        &self,
        partition: PartitionIncarnation,
        access: impl FnOnce(&mut PartitionState) -> T,
    ) -> T {
        access(self.state().partition_state_mut(partition))
    }

    /// Whether the catalog has this incarnation. It is false after a deletion or purge, and until
    /// the partition's creation is applied.
    pub(crate) fn is_current_incarnation(&self, partition: PartitionIncarnation) -> bool {
        self.catalog.incarnation(partition.id()) == Some(partition.incarnation())
    }

    /// The partitions in the catalog.
    pub(crate) fn partitions(&self) -> Vec<PartitionIncarnation> {
        self.catalog
            .incarnations()
            .into_iter()
            .map(|(id, incarnation)| PartitionIncarnation::new(id, incarnation))
            .collect()
    }

    /// Returns the log of `partition`, if that incarnation is current. The handle never accesses a
    /// later incarnation.
    pub(crate) fn partition_log(&self, partition: PartitionIncarnation) -> Option<Log> {
        // The handle is pinned to an incarnation before the check, so a concurrent purge cannot
        // redirect it.
        Some(self.engine_client.log(partition.id()))
            .filter(|_| self.is_current_incarnation(partition))
    }

    /// Returns `result` unchanged. An error also ends this run of the node, because memory and disk
    /// may disagree after it.
    pub(crate) fn stop_node_on_error<T>(&self, result: io::Result<T>) -> io::Result<T> {
        if let Err(error) = &result {
            self.first_fatal_error
                .send_modify(|failure| *failure = failure.take().or(Some(error.to_string())));
        }
        result
    }

    /// Waits for the first error that is passed to [`Store::stop_node_on_error`], and returns its
    /// message.
    pub(crate) async fn wait_for_failure(&self) -> String {
        let mut failure = self.first_fatal_error.subscribe();
        let failure = failure.wait_for(Option::is_some).await;
        failure.ok().and_then(|failure| failure.clone()).unwrap_or_default()
    }
}
