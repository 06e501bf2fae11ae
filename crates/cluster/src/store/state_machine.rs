//! openraft's state machine: applies committed entries to the engine.

use std::collections::HashMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use corelog::error::ChangeError;
use futures_util::{Stream, StreamExt};
use openraft::EntryPayload;
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::type_config::alias::StoredMembershipOf;
use tokio::sync::MutexGuard;

use super::checkpoint::PendingCheckpoint;
use super::engine_calls::{PendingCalls, partition_error, retry};
use super::wal::WalWriter;
use super::{Checkpoint, Snapshot, Store};
use crate::entry::{
    ApplyOutcome, Command, Entry, FeatureLevel, LogId, PartitionIncarnation, SnapshotMeta, Types,
    batch_of,
};
use crate::tasks::{boxed, run_blocking};

/// The maximum number of entries that are applied, and then acknowledged, together.
pub(super) const APPLY_CHUNK_ENTRIES: usize = 256;

/// The partitions that have received batches, each with the index of the entry of its last batch.
type LastEntryIndexByPartition = HashMap<PartitionIncarnation, u64>;

impl RaftStateMachine<Types> for Store {
    type SnapshotData = Arc<Checkpoint>;
    type SnapshotBuilder = PendingCheckpoint;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembershipOf<Types>)> {
        let SnapshotMeta { last_log_id, last_membership } =
            self.state().applied_log_id_and_membership.clone();
        Ok((last_log_id, last_membership))
    }

    async fn apply<S>(&mut self, entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + Send,
    {
        let mut chunks = entries.ready_chunks(APPLY_CHUNK_ENTRIES);
        while let Some(chunk) = chunks.next().await {
            self.stop_node_on_error(
                self.apply_entries(chunk.into_iter().collect::<io::Result<_>>()?).await,
            )?;
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> PendingCheckpoint {
        self.capture_checkpoint().await
    }

    async fn install_snapshot(
        &mut self,
        _: &SnapshotMeta,
        snapshot: Arc<Checkpoint>,
    ) -> io::Result<()> {
        self.stop_node_on_error(self.install_staged_snapshot(snapshot).await)
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        Ok(self.state().checkpoint.clone().map(Checkpoint::into_snapshot))
    }
}

impl Store {
    /// Returns a counter that rises while entries are applied. It also rises during a single slow
    /// entry that affects many partitions.
    pub(crate) fn apply_progress_counter(&self) -> u64 {
        self.state().completed_apply_calls + self.catalog.progress()
    }

    pub(super) async fn apply_entries(&self, chunk: Vec<EntryResponder<Types>>) -> io::Result<()> {
        let Some(last) = chunk.last().map(|(entry, _)| entry.log_id) else { return Ok(()) };
        self.wait_until_flushed(last.index).await;
        let mut write_guard = self.write_lock.lock().await;
        let mut touched = LastEntryIndexByPartition::new();
        let mut pending = PendingCalls::for_applying_entries();
        let mut outcomes = Vec::with_capacity(chunk.len());
        for (entry, responder) in &chunk {
            if batch_of(entry).is_none() {
                self.make_applied_batches_visible(&mut touched, &mut pending).await?;
            }
            outcomes.push(match &entry.payload {
                EntryPayload::Normal(Command::Catalog(rows)) => {
                    let applied;
                    let apply = || self.catalog.apply(entry.log_id.index, rows.to_vec());
                    (write_guard, applied) = self.change_catalog(write_guard, apply).await;
                    match applied {
                        Err(ChangeError::Outdated) => ApplyOutcome::BasedOnOutdatedState,
                        applied => {
                            applied.map(|()| ApplyOutcome::Done).map_err(io::Error::other)?
                        }
                    }
                }
                _ => {
                    self.apply_entry(entry, responder.is_some(), &mut touched, &mut pending).await?
                }
            });
            let before =
                self.state().applied_log_id_and_membership.last_log_id.replace(entry.log_id);
            assert!(before < Some(entry.log_id), "{} is applied out of order", entry.log_id);
        }
        self.make_applied_batches_visible(&mut touched, &mut pending).await?;
        drop(write_guard);
        // Finish the calls before acknowledging, so that a client's next poll finds its batch.
        pending.wait_for_all(self).await?;
        self.state().last_fully_applied_index = last.index;
        for ((_, responder), outcome) in chunk.into_iter().zip(outcomes) {
            responder.into_iter().for_each(|responder| responder.send(outcome));
        }
        Ok(())
    }

    /// Makes a change of the catalog. While the change waits for a backup, `write_lock` is released
    /// so that appends and votes can proceed.
    pub(super) async fn change_catalog<'s, F>(
        &'s self,
        mut write_guard: MutexGuard<'s, WalWriter>,
        change: impl Fn() -> F,
    ) -> (MutexGuard<'s, WalWriter>, Result<(), ChangeError>)
    where
        F: IntoFuture<Output = Result<(), ChangeError>>,
    {
        loop {
            let result = retry(&change).await;
            let must_wait = matches!(result, Err(ChangeError::BackupRunning));
            self.state().is_deletion_blocked_by_backup = must_wait;
            if !must_wait {
                return (write_guard, result);
            }
            drop(write_guard);
            tokio::time::sleep(Duration::from_millis(50)).await;
            write_guard = self.write_lock.lock().await;
        }
    }

    /// Applies one entry. `is_own_proposal` means that this node proposed the entry during its
    /// current run.
    async fn apply_entry(
        &self,
        entry: &Entry,
        is_own_proposal: bool,
        touched: &mut LastEntryIndexByPartition,
        pending: &mut PendingCalls,
    ) -> io::Result<ApplyOutcome> {
        let index = entry.log_id.index;
        let command = match &entry.payload {
            EntryPayload::Normal(command) => command,
            EntryPayload::Blank => return Ok(ApplyOutcome::Done),
            EntryPayload::Membership(members) => {
                let members = StoredMembershipOf::<Types>::new(Some(entry.log_id), members.clone());
                self.state().applied_log_id_and_membership.last_membership = members;
                return Ok(ApplyOutcome::Done);
            }
        };
        match command {
            Command::Batch(batch) => {
                assert!(
                    index < *self.flushed_below_index.borrow(),
                    "entry {index} is applied before it is flushed"
                );
                let before = std::mem::replace(
                    &mut self.state().partition_state_mut(batch.partition).applied_end,
                    batch.end,
                );
                if !self.is_current_incarnation(batch.partition) {
                    return Ok(ApplyOutcome::Discarded);
                }
                assert_eq!(
                    before.offset,
                    batch.base,
                    "entry {index} does not continue {}",
                    batch.partition.id()
                );
                touched.insert(batch.partition, index);
                return Ok(ApplyOutcome::StoredAtOffset(batch.base));
            }
            Command::Dropped => return Ok(ApplyOutcome::Discarded),
            Command::Send(_) | Command::Delete(..) | Command::Catalog(_) => {
                unreachable!("{command} is handled earlier")
            }
            Command::Offsets(offsets) => {
                let mut state = self.state();
                for &(partition, consumer, offset) in offsets {
                    let stored = &mut state.partition_state_mut(partition).consumer_offsets;
                    match offset {
                        Some(offset) => stored.insert(consumer, offset),
                        None => stored.remove(&consumer),
                    };
                    // Skip this node's own proposals. Its engine stored the offset before it was
                    // proposed, and may have a later one by now.
                    state.stale_consumer_offsets.extend((!is_own_proposal).then_some(partition));
                }
            }
            Command::Trim(partition, _) if !self.is_current_incarnation(*partition) => {
                return Ok(ApplyOutcome::Discarded);
            }
            Command::Trim(partition, start) => {
                boxed(self.raise_start_offsets(&[(*partition, *start)], pending)).await?
            }
            Command::Starts(starts) => boxed(self.raise_start_offsets(starts, pending)).await?,
            Command::Upgrade(starts) => {
                boxed(self.raise_start_offsets(starts, pending)).await?;
                let mut state = self.state();
                (state.level, state.level_upgrade_entry_index, state.may_lack_oldest_messages) =
                    (state.level.max(FeatureLevel::Two), index, true);
            }
            Command::UpgradeToLevelThree => self.state().level = FeatureLevel::Three,
            Command::Record(base, _) if *base != self.state().versioned_embedder_state.0 => {
                return Ok(ApplyOutcome::BasedOnOutdatedState);
            }
            Command::Record(_, bytes) if index < self.state().embedder_state_version_at_startup => {
                self.state().versioned_embedder_state = (index, bytes.clone());
            }
            Command::Record(_, bytes) => self.replace_embedder_state(index, bytes.clone()).await?,
        }
        Ok(ApplyOutcome::Done)
    }

    /// Makes the applied batches of the `touched` partitions visible, and appends the batches that
    /// are still only in the Raft WAL.
    async fn make_applied_batches_visible(
        &self,
        touched: &mut LastEntryIndexByPartition,
        pending: &mut PendingCalls,
    ) -> io::Result<()> {
        for (partition, index) in std::mem::take(touched) {
            let log = self.engine_client.log(partition.id());
            let end = self.state().partition_state_mut(partition).applied_end.offset;
            // Raise the visible offset before appending, because only visible batches may use the
            // journal.
            pending.submit(Some(partition), || log.set_visible(end)).await;
            self.append_pending_batches(partition, index, pending).await?;
            let mut state = self.state();
            let progress = state.partition_state_mut(partition);
            if progress.stored_end_offset < end {
                return Err(partition_error(partition)(format!(
                    "it ends at {}, below the applied {end}",
                    progress.stored_end_offset
                )));
            }
            (progress.committed_end_offset, progress.needs_flush) =
                (progress.committed_end_offset.max(end), true);
        }
        Ok(())
    }

    pub(super) async fn replace_embedder_state(
        &self,
        version: u64,
        bytes: Bytes,
    ) -> io::Result<()> {
        let record = Arc::clone(&self.embedder_state);
        let contents = bytes.clone();
        run_blocking(move || record.replace(&contents)).await?;
        self.state().versioned_embedder_state = (version, bytes);
        Ok(())
    }
}
