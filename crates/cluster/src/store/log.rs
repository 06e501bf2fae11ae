//! openraft's log store.
//!
//! The leader assigns each batch its offsets and timestamp here, when the entry is appended. A
//! proposal that openraft refuses therefore leaves no gap in its partition's offsets. openraft
//! reads entries only through the store.

use std::io;
use std::time::Instant;

use corelog::internal::format::BATCH_HEADER_LEN;
use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::{EntryPayload, LogState};

use super::Store;
use super::engine_calls::PendingCalls;
use super::state::{EntrySlot, HardState, StoreState};
use super::wal::{self, WalRecord};
use super::writer::WriteJob;
use crate::clock;
use crate::entry::{Batch, Command, Entry, LogId, Types, UnstampedBatch, Vote};
use crate::tasks::spawn;

impl RaftLogStorage<Types> for Store {
    type LogReader = Store;

    async fn get_log_state(&mut self) -> io::Result<LogState<Types>> {
        let state = self.state();
        Ok(LogState { last_purged_log_id: state.last_purged, last_log_id: state.last_log_id() })
    }

    async fn get_log_reader(&mut self) -> Store {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        self.wait_until_all_flushed().await;
        let began = Instant::now();
        self.save_hard_state(|hard_state| hard_state.vote = Some(*vote)).await?;
        self.state().vote_save_time = began.elapsed();
        Ok(())
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Types>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + Send,
    {
        let mut state = self.state();
        let mut indexes = Vec::new();
        for mut entry in entries {
            entry.payload = match entry.payload {
                EntryPayload::Normal(Command::Send(send)) => {
                    EntryPayload::Normal(self.assign_offsets_and_timestamp(&mut state, *send))
                }
                EntryPayload::Normal(Command::Delete(planned_at, plans)) => EntryPayload::Normal(
                    self.command_for_still_valid_deletions(&mut state, planned_at, plans),
                ),
                other => other,
            };
            assert!(
                !state.entries_by_index.contains_key(&entry.log_id.index),
                "{} overwrites",
                entry.log_id
            );
            indexes.push(entry.log_id.index);
            state.push(EntrySlot { entry, wal_offset: None, is_batch_stored_in_wal: false });
        }
        self.write_jobs
            .send(WriteJob { entry_indexes: indexes, callback })
            .map_err(|_| io::Error::other("the writer has ended"))
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        self.stop_node_on_error(self.truncate_log(last.map_or(0, |last| last.index + 1)).await)
    }

    async fn purge(&mut self, last: LogId) -> io::Result<()> {
        // Wait only for the purged entries. Later ones may be delayed by a long catalog change,
        // which must not hold up the heartbeats.
        let end = self.state().last_log_id().map_or(0, |it| it.index);
        self.wait_until_flushed(last.index.min(end)).await;
        self.state().purge_entries_through(last);
        // Deleting files must not hold up openraft's core.
        let store = self.clone();
        spawn(async move { store.stop_node_on_error(store.trim_wal().await) });
        Ok(())
    }
}

impl Store {
    fn assign_offsets_and_timestamp(
        &self,
        state: &mut StoreState,
        send: UnstampedBatch,
    ) -> Command {
        let UnstampedBatch { partition, validation_proof: mut admitted, mut bytes } = send;
        if !self.is_current_incarnation(partition) {
            return Command::Dropped;
        }
        let tail = state.partition_state_mut(partition).end_in_raft_log;
        let now_us = clock::now_us();
        let timestamp = state
            .clock_bounds
            .map_or(now_us, |clock| clock.clamp_time(now_us))
            .max(tail.timestamp + 1);
        let header = admitted.stamp(partition.id().partition.into(), tail.offset, timestamp);
        bytes[..BATCH_HEADER_LEN].copy_from_slice(&header);
        Command::Batch(Batch {
            body: Some(bytes.into()),
            ..Batch::new(partition, admitted.header())
        })
    }

    /// Waits until the entry at `index` is flushed, if the log has it.
    pub(super) async fn wait_until_flushed(&self, index: u64) {
        if self.state().entries_by_index.contains_key(&index) {
            let _ = self.flushed_below_index.subscribe().wait_for(|flushed| *flushed > index).await;
        }
    }

    pub(super) async fn wait_until_all_flushed(&self) {
        let last = self.state().last_log_id();
        if let Some(last) = last {
            self.wait_until_flushed(last.index).await;
        }
    }

    /// Applies `change` to the node's hard state and stores it durably. Returns the offset of its
    /// record in the Raft WAL.
    pub(crate) async fn save_hard_state(
        &self,
        change: impl FnOnce(&mut HardState),
    ) -> io::Result<u64> {
        let save = async {
            let mut wal = self.write_lock.lock().await;
            let mut pending = PendingCalls::default();
            let mut hard_state = self.state().hard_state.clone();
            let id = hard_state.id;
            let term = hard_state.vote.map(|it| it.leader_id);
            change(&mut hard_state);
            assert!([0, hard_state.id].contains(&id), "the node's id changes");
            assert!(
                hard_state.vote.map(|it| it.leader_id) >= term,
                "the node's vote must not decrease"
            );
            let at = wal.add_hard_state(&hard_state, &mut pending).await?;
            wal.submit_buffered_messages(&mut pending).await?;
            pending.wait_for_all(self).await?;
            self.save_identity(|identity| identity.copy_from(&hard_state)).await?;
            self.state().hard_state = hard_state;
            Ok(at)
        };
        self.stop_node_on_error(save.await)
    }

    pub(super) async fn truncate_log(&self, from: u64) -> io::Result<()> {
        self.wait_until_all_flushed().await;
        let mut wal = self.write_lock.lock().await;
        let mut pending = PendingCalls::default();
        wal.add_record(&WalRecord::Truncate(from), &mut pending).await?;
        wal.submit_buffered_messages(&mut pending).await?;
        pending.wait_for_all(self).await?;
        self.state().truncate_entries_from(from);
        self.flushed_below_index.send_modify(|flushed| *flushed = from.min(*flushed));
        self.truncate_partitions(|progress| progress.end_in_raft_log.offset).await
    }

    /// Deletes the Raft WAL's records of purged entries, if a checkpoint covers them.
    pub(super) async fn trim_wal(&self) -> io::Result<()> {
        let hard_state_at = self.save_hard_state(|_| {}).await?;
        let first = {
            let state = self.state();
            if state.last_purged > state.checkpoint.as_ref().and_then(|it| it.meta.last_log_id) {
                return Ok(());
            }
            state.entries_by_index.values().next().and_then(|slot| slot.wal_offset)
        };
        wal::trim(&self.wal_client, first.unwrap_or(hard_state_at).min(hard_state_at)).await
    }
}
