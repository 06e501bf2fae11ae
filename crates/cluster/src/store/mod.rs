//! Raft's log and state machine, on the engine.
//!
//! | file | job |
//! | --- | --- |
//! | `state` | the entries and each partition's positions, in memory |
//! | `wal`, `wal_files` | the entry log on disk |
//! | `identity` | the node's id and vote, twice, outside the entry log |
//! | `log`, `writer`, `reader` | openraft's log: appends, their writes, and reads for replication |
//! | `place` | puts batches into their partitions |
//! | `footprint` | the disk space that a leader's batches would take |
//! | `discard` | takes batches out of their partitions, and sets the unproven ones aside |
//! | `machine` | openraft's state machine |
//! | `checkpoint` | the applied state as a file, which is also the snapshot |
//! | `staging` | receives the batches of a snapshot |
//! | `gaps` | proves this node's batches where a snapshot has none |
//! | `starts` | the partitions' replicated starts |
//! | `copies` | reads batches from this node or a peer, and for a peer |
//! | `replay` | reads the entry log at a start, and decides whether damage has cost entries |
//! | `suspect` | a node that may have lost entries |
//! | `recover` | makes the partitions match the entry log at a start |
//! | `forks` | tells a partition's current directory from stale copies of it |
//! | `proof`, `witnesses` | prove each partition's history at a start, with the peers' help if necessary |
//! | `salvage` | proves quarantined batches, for this node and its peers |
//! | `shortened` | keeps the evidence of damage across an interrupted start |
//! | `history` | the members and the catalog's rows, before the engine opens |
//! | `found` | makes the node a cluster of one |
//! | `backup` | what a backup of this node must hold |
//! | `calls` | retries of engine calls |
//!
//! # Invariants
//!
//! 1. An entry is flushed when its record and its batch are durable. A large batch is only in its
//!    partition, hidden. A small one is in the entry log, and reaches its partition when it is applied
//!    or a large one follows it.
//! 2. An entry is applied only after it is flushed on this node. So whatever was visible is committed, and
//!    recovery never truncates it.
//! 3. The entry log is truncated before the partitions. A start truncates them to it, unless
//!    the node is suspect.
//! 4. Applying an entry again changes nothing. A start applies all entries after the checkpoint.
//! 5. No follower holds back retention or deletions. An entry whose batch they removed is sent *hollow*.
//! 6. At level 2, only a committed start deletes. Committed offsets that are missing above it are a hole,
//!    which the engine repairs from the peers.
//! 7. A batch is destroyed only if the leader has another in its place, the log ends before it, or a committed
//!    start has deleted it.
//! 8. An offset alone proves nothing. A start makes a partition visible only after it has proven its history.

pub(crate) mod backup;
mod batch_reads;
mod bootstrap;
mod checkpoint;
mod discard;
mod engine_calls;
mod footprint;
mod forks;
mod gaps;
mod history;
mod history_check;
mod identity;
mod log;
mod partition_writes;
mod peer_evidence;
mod reader;
mod recover;
mod replay;
mod salvage;
mod shortened;
mod staging;
mod start_offsets;
mod state;
mod state_machine;
mod suspect;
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
pub(crate) use checkpoint::{Checkpoint, FILE_NAMES as CHECKPOINT_FILES, Snapshot};
pub(crate) use engine_calls::retry;
pub(crate) use history::StoredHistory;
pub(crate) use peer_evidence::WAITING_FOR_PEER;
pub(crate) use shortened::mark_lost;
pub(crate) use wal_files::{DIR_NAME as WAL_DIRECTORY, open as open_wal};
pub(crate) use writer::BY_REFERENCE_BYTES_MIN;

use self::state::{PartitionProgress, State};
use self::wal::Wal;
use crate::Record;
use crate::entry::PartitionIncarnation;
use crate::net::peers::Peers;
use crate::sync::lock;

/// The log and the state machine of one run of a node. Clones share them.
#[derive(Clone)]
pub(crate) struct Store(Arc<Inner>);

pub(crate) struct Inner {
    pub(crate) client: Client,
    pub(crate) catalog: Catalog,
    pub(crate) record: Arc<dyn Record>,
    pub(crate) peers: Peers,
    dir: PathBuf,
    state: Mutex<State>,
    /// Held while calls that change the entry log, a partition or the catalog are made, to order them.
    write_lock: tokio::sync::Mutex<Wal>,
    wal_client: Client,
    quarantine: Arc<tokio::sync::Mutex<corelog::Quarantine>>,
    /// Held while the checkpoint file is replaced.
    checkpoint_lock: tokio::sync::Mutex<()>,
    /// As it is stored.
    identity: tokio::sync::Mutex<identity::Identity>,
    write_jobs: mpsc::UnboundedSender<writer::WriteJob>,
    /// The entries below this index are flushed.
    pub(crate) flushed: watch::Sender<u64>,
    failure: watch::Sender<Option<String>>,
}

impl std::ops::Deref for Store {
    type Target = Inner;

    fn deref(&self) -> &Inner {
        &self.0
    }
}

impl Store {
    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }

    /// This node's cluster and id.
    pub(crate) fn identity(&self) -> (Option<u128>, u64) {
        let state = self.state();
        (state.hard_state.cluster, state.hard_state.id)
    }

    pub(crate) fn with_progress<T>(
        &self,
        partition: PartitionIncarnation,
        access: impl FnOnce(&mut PartitionProgress) -> T,
    ) -> T {
        access(self.state().progress_mut(partition))
    }

    /// False for a life that has ended, or whose creation is not applied yet.
    pub(crate) fn is_current(&self, partition: PartitionIncarnation) -> bool {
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

    /// The log of `life`, if that is current. It never reaches the next life.
    pub(crate) fn partition_log(&self, partition: PartitionIncarnation) -> Option<Log> {
        // Pinned before the check.
        Some(self.client.log(partition.id())).filter(|_| self.is_current(partition))
    }

    /// Passes `result` on. An error ends this run of the node: memory and disk may disagree after it.
    pub(crate) fn fail_on_error<T>(&self, result: io::Result<T>) -> io::Result<T> {
        if let Err(error) = &result {
            self.failure
                .send_modify(|failure| *failure = failure.take().or(Some(error.to_string())));
        }
        result
    }

    /// Ends with the first error that [`Store::check`] has seen.
    pub(crate) async fn wait_for_failure(&self) -> String {
        let mut failure = self.failure.subscribe();
        let failure = failure.wait_for(Option::is_some).await;
        failure.ok().and_then(|failure| failure.clone()).unwrap_or_default()
    }
}
