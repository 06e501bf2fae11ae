//! Opens the store: reads the checkpoint and the Raft WAL, and makes the partitions match them.

use std::collections::{HashMap, HashSet};
use std::fmt::Display;
use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex};

use corelog::Client;
use corelog::internal::storage::OpenError;
use corelog::internal::{ControlError, FailureReason, Quarantine, Unavailable};
use futures_util::future::try_join_all;
use openraft::EntryPayload;
use tokio::sync::{mpsc, watch};

use super::engine_calls::{partition_error, retry};
use super::history_check::PartitionHistoryCheck;
use super::identity::Identity;
use super::replay::WalReplay;
use super::state::{EntrySlot, StoreState};
use super::wal::{ReplayItem, WalWriter};
use super::{Checkpoint, Store, StoreInner, data_loss_markers, wal_files};
use crate::entry::{Command, PartitionIncarnation, batch_of};
use crate::net::peers::Peers;
use crate::sync::random_bytes;
use crate::tasks::{boxed, spawn};
use crate::{Record, canary, events};

/// Returns the error for damage that the node cannot repair by itself.
fn unrepairable_error(why: impl Display) -> io::Error {
    io::Error::other(format!(
        "this node's data is damaged ({why}); start it on an empty directory and replace it in the cluster"
    ))
}

/// Converts the error of a partition that failed to open. It replaces the engine's advice for a
/// missing directory, which suits only a standalone broker.
fn open_error(partition: PartitionIncarnation, error: ControlError) -> io::Error {
    if let ControlError::Unavailable(Unavailable::PartitionFailed(failure)) = &error
        && let FailureReason::Open(cause) = &failure.reason
        && matches!(**cause, OpenError::Missing { .. })
    {
        let why = "its directory is missing; mount it and restart. If its volume is lost, remove the \
                   link to it and restart, which copies the messages from the peers; a node without peers \
                   accepts the loss with `corelog-broker losses`";
        return partition_error(partition)(why);
    }
    partition_error(partition)(error)
}

impl Store {
    /// Opens and recovers the store. `client` belongs to the main engine, and `wal_client` to the
    /// engine of the Raft WAL in `dir`. With `is_force_init`, recovery waits for no peer.
    pub(crate) async fn open(
        client: Client,
        wal_client: Client,
        dir: &Path,
        record: Arc<dyn Record>,
        peers: Peers,
        is_force_init: bool,
    ) -> io::Result<Store> {
        let (checkpoint, mut loss) = match Checkpoint::load_and_repair_copies(dir) {
            Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                (None, Some("the checkpoint is corrupt"))
            }
            loaded => (loaded?, None),
        };
        let mut replay = WalReplay::new(
            checkpoint.as_ref().and_then(Checkpoint::last_log_index).map_or(0, |last| last + 1),
        );
        let writer = WalWriter::replay(wal_client.clone(), |found| replay.process(found)).await?;
        if wal_files::has_lost_tail(dir, writer.next_offset, replay.next_index())? {
            replay.process(ReplayItem::DamagedUpTo(writer.next_offset));
        }
        let identity = Identity::load(dir);
        loss = loss.or(replay.finish_and_detect_loss(identity).map_err(unrepairable_error)?);
        let WalReplay { mut state, flushed_below_index: flushed_below, has_damage, .. } = replay;
        let is_member = state.hard_state.cluster.is_some();
        // The other fields are left empty, so that the save below sees a change and rewrites both
        // copies. That repairs a damaged copy.
        let identity = Identity {
            sequence: identity.map_or(0, |it| it.sequence),
            checkpointed: checkpoint
                .as_ref()
                .and_then(Checkpoint::last_log_index)
                .filter(|_| is_member),
            ..Identity::default()
        };
        // Ignore the checkpoint of a node without a cluster id. It is left over from an interrupted
        // initialisation.
        if let Some(checkpoint) = checkpoint.filter(|_| is_member) {
            checkpoint.restore_into(&mut state);
            state.last_purged = checkpoint.meta.last_log_id;
            state.checkpoint = Some(Arc::new(checkpoint));
        }
        let (write_jobs, to_write) = mpsc::unbounded_channel();
        let store = Store(Arc::new(StoreInner {
            catalog: client.catalog(),
            engine_client: client,
            embedder_state: record,
            dir: dir.to_owned(),
            state: Mutex::new(state),
            write_lock: writer.into(),
            wal_client,
            quarantine: Arc::new(Quarantine::new(dir.parent().unwrap_or(dir)).into()),
            checkpoint_lock: tokio::sync::Mutex::new(()),
            identity: identity.into(),
            peers,
            write_jobs,
            flushed_below_index: watch::Sender::new(0),
            first_fatal_error: watch::Sender::new(None),
        }));
        let loss = loss.or(store
            .is_raft_log_behind_catalog()
            .then_some("the entry log is older than the catalog"));
        let loss = loss.filter(|_| is_member && !canary::is_enabled("trusted-damage"));
        // A node id has 12 digits, which is short enough to read and to type.
        let new_id = 100_000_000_000 + u64::from_le_bytes(random_bytes()?) % 900_000_000_000;
        let is_rewritten = has_damage || loss.is_some();
        if is_rewritten && !store.may_have_lost_entries() {
            wal_files::preserve_damaged_files(dir)?;
        }
        // Durably record that entries may have been lost, before truncation removes the evidence.
        store
            .save_hard_state(|hard_state| {
                hard_state.id = if hard_state.id == 0 { new_id } else { hard_state.id };
                hard_state.is_suspect |= loss.is_some();
            })
            .await?;
        wal_files::clear_quarantine(dir)?;
        if store.may_have_lost_entries() {
            events::log_node_may_have_lost_entries(
                loss.unwrap_or("it was marked before this start"),
            );
        }
        if is_member {
            store.recover(flushed_below, is_force_init).await?;
        }
        if is_rewritten {
            store.rewrite_wal().await?;
            events::log_state_file_repaired("the entry log");
        }
        let writing = store.clone();
        spawn(async move { writing.stop_node_on_error(writing.run_writer(to_write).await) });
        Ok(store)
    }

    /// Makes the partitions match the Raft WAL. The entries below `flushed_below` are known to have
    /// been durable, with their batches.
    async fn recover(&self, flushed_below: u64, is_force_init: bool) -> io::Result<()> {
        self.verify_catalog_covers_checkpoint().await?;
        self.reconcile_embedder_state().await?;
        self.load_forks()?;
        let shortened = self.recover_partitions(is_force_init).await?;
        let contradicted = if self.may_have_lost_entries() {
            self.lowest_raft_index_of_diverged_partitions().await?
        } else {
            None
        };
        let next = contradicted.unwrap_or(self.state().next_index());
        let next =
            self.reconcile_entries_with_missing_batches(next, flushed_below, shortened).await?;
        data_loss_markers::remove_all_markers(&self.dir)?;
        self.flushed_below_index.send_replace(u64::MAX);
        self.truncate_log(next).await?;
        let mut state = self.state();
        let StoreState {
            entries_by_index: slots,
            partitions,
            resync_consumer_offsets_at_index: all_offsets_stale_until,
            ..
        } = &mut *state;
        *all_offsets_stale_until = Some(next);
        for (partition, progress) in
            partitions.iter().filter(|(partition, _)| self.is_current_incarnation(**partition))
        {
            let allowed = progress.committed_end_offset
                ..=progress.end_in_raft_log.offset.max(progress.committed_end_offset);
            assert!(
                allowed.contains(&progress.stored_end_offset),
                "{} does not match the entry log",
                partition.id()
            );
        }
        for (index, slot) in slots.iter() {
            if let Some(batch) =
                batch_of(&slot.entry).filter(|it| slot.is_batch_stored_in_wal || it.lacks_payload)
            {
                partitions
                    .entry(batch.partition)
                    .or_default()
                    .unwritten_batch_entry_indexes
                    .push_back(*index);
            }
        }
        Ok(())
    }

    async fn verify_catalog_covers_checkpoint(&self) -> io::Result<()> {
        if self.catalog.applied().is_some() {
            // This empty change waits for any change that the previous run has left in flight.
            retry(|| self.catalog.apply(0, Vec::new())).await.map_err(io::Error::other)?;
        }
        let needed = self.state().checkpoint.as_ref().and_then(|checkpoint| checkpoint.catalog.0);
        match self.catalog.applied() < needed {
            true => Err(unrepairable_error("the catalog is older than the checkpoint")),
            false => Ok(()),
        }
    }

    /// Finds the Raft entry from which the embedding application's current state (its `Record`)
    /// came. If neither an entry nor the checkpoint matches, the state was lost or changed outside
    /// the cluster, and the checkpoint's state is restored.
    async fn reconcile_embedder_state(&self) -> io::Result<()> {
        let current = self.embedder_state.current();
        let is_source = |slot: &EntrySlot| match &slot.entry.payload {
            EntryPayload::Normal(Command::Record(_, bytes)) => *bytes == current,
            _ => false,
        };
        let (version, bytes) = {
            let mut state = self.state();
            if state.checkpoint.is_none() || state.versioned_embedder_state.1 == current {
                return Ok(());
            } else if let Some((&index, _)) =
                state.entries_by_index.iter().find(|(_, it)| is_source(it))
            {
                state.embedder_state_version_at_startup = index;
                return Ok(());
            }
            state.versioned_embedder_state.clone()
        };
        self.replace_embedder_state(version, bytes).await?;
        events::log_state_file_repaired("the users");
        Ok(())
    }

    /// Whether the catalog has applied an entry that the log lacks. A crash cannot cause that,
    /// because an entry is applied only after it is flushed.
    fn is_raft_log_behind_catalog(&self) -> bool {
        let applied = self.catalog.applied();
        let is_staging = self.has_staged_batches();
        let state = self.state();
        let imported = state.checkpoint.as_ref().and_then(|checkpoint| checkpoint.catalog.0);
        !is_staging && applied > imported && applied >= Some(state.next_index())
    }

    /// Verifies each partition's history, reads its end offset, and makes the batches that are
    /// known to be committed visible. Returns the partitions that have lost committed batches.
    async fn recover_partitions(
        &self,
        is_force_init: bool,
    ) -> io::Result<HashSet<PartitionIncarnation>> {
        let staged = self.state().hard_state.staged.clone();
        for (partition, end) in staged {
            let mut state = self.state();
            let progress = state.partition_state_mut(partition);
            progress.committed_end_offset = progress.committed_end_offset.max(end);
        }
        let history_check = PartitionHistoryCheck::new(self, is_force_init);
        let recover_one = async |&partition: &PartitionIncarnation| {
            let (start, committed) = self.with_partition_state(partition, |progress| {
                (progress.start_offset, progress.committed_end_offset)
            });
            let log = self.engine_client.log(partition.id());
            history_check
                .quarantine_diverging_tail(
                    partition,
                    retry(|| log.bounds()).await.map_err(partition_error(partition))?,
                )
                .await?;
            let bounds =
                retry(|| log.set_visible(committed)).await.map_err(partition_error(partition))?;
            // The engine may have stayed open since the previous run. Its visible offset may then
            // be ahead of the checkpoint.
            self.with_partition_state(partition, |it| {
                (it.stored_end_offset, it.committed_end_offset) =
                    (bounds.end, committed.max(bounds.visible))
            });
            let is_shortened = data_loss_markers::detect_and_mark_committed_data_loss(
                &self.dir, partition, bounds.end, committed,
            )
            .map_err(partition_error(partition))?;
            self.extend_with_quarantined_batches(partition, committed).await?;
            retry(|| log.set_start(start)).await.map_err(partition_error(partition))?;
            io::Result::Ok(is_shortened.then_some(partition))
        };
        let open = async |&partition: &PartitionIncarnation| {
            retry(|| self.engine_client.log(partition.id()).bounds())
                .await
                .map_err(|it| open_error(partition, it))
        };
        let mut shortened = HashSet::new();
        for partitions in self.partitions().chunks(256) {
            try_join_all(partitions.iter().map(&open)).await?;
            // Flush, because appends of the previous run may still be queued, and openraft assumes
            // that every entry in the log is durable.
            boxed(self.flush_partitions(partitions)).await?;
            shortened.extend(
                try_join_all(partitions.iter().map(&recover_one)).await?.into_iter().flatten(),
            );
        }
        Ok(shortened)
    }

    /// Checks the entries below `next` whose batches are missing from their partitions. An entry is
    /// kept if damage explains the loss, and its batch is repaired. Returns the index of the first
    /// entry that was never durable, or else `next`.
    async fn reconcile_entries_with_missing_batches(
        &self,
        mut next: u64,
        flushed_below: u64,
        shortened: HashSet<PartitionIncarnation>,
    ) -> io::Result<u64> {
        let is_staging = self.has_staged_batches();
        let quarantine = self.quarantine.lock().await;
        let mut ends: HashMap<PartitionIncarnation, u64> =
            shortened.into_iter().map(|partition| (partition, 0)).collect();
        {
            let state = self.state();
            for (&index, slot) in state
                .entries_by_index
                .range(..next)
                .filter(|(_, slot)| !slot.is_batch_stored_in_wal)
            {
                let Some(batch) = batch_of(&slot.entry)
                    .filter(|it| !it.lacks_payload && self.is_current_incarnation(it.partition))
                else {
                    continue;
                };
                let partition = batch.partition;
                let stored = state.partitions[&batch.partition].stored_end_offset;
                if stored >= batch.end.offset {
                    continue;
                }
                // While a snapshot is being received, the batch may be missing because the transfer
                // removed it. The snapshot then covers or conflicts with the batch's entry, so the
                // log can be truncated at that entry. The exception is a later membership entry,
                // which must stay so that the node does not vote with an older membership.
                let is_membership =
                    |slot: &EntrySlot| matches!(slot.entry.payload, EntryPayload::Membership(_));
                let is_needed = || {
                    !is_staging
                        || state.entries_by_index.range(index..).any(|(_, it)| is_membership(it))
                };
                let uncommitted = state.partitions[&partition].committed_end_offset..=stored;
                if ends.contains_key(&partition)
                    || (index < flushed_below && is_needed())
                    || quarantine
                        .altered(partition.id())?
                        .iter()
                        .any(|end| uncommitted.contains(end))
                {
                    ends.insert(partition, batch.end.offset);
                } else {
                    next = index;
                    break;
                }
            }
        }
        drop(quarantine);
        for (partition, end) in ends {
            self.extend_with_quarantined_batches(partition, end).await?;
            // Mark older copies of the partition's directory as stale beyond the end of the Raft
            // log. If the lost volume is mounted again, it may hold batches there that no entry
            // refers to.
            let logged_end = self.with_partition_state(partition, |it| {
                it.end_in_raft_log.offset.max(it.committed_end_offset)
            });
            self.record_new_history_fork(partition, logged_end).await?;
            self.mark_dir_with_latest_generation(partition).await?;
        }
        Ok(next)
    }
}
