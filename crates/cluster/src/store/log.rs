//! openraft's log store.
//!
//! The leader stamps each batch here, as it takes its place. A proposal that openraft refuses therefore
//! leaves no gap in its partition's offsets. openraft reads entries only through the store.

use std::io;
use std::time::Instant;

use corelog::format::BATCH_HEADER_LEN;
use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::{EntryPayload, LogState};

use super::Store;
use super::calls::Pending;
use super::state::{Own, Slot, State};
use super::wal::{self, Record};
use super::writer::Job;
use crate::clock;
use crate::entry::{Batch, Command, Entry, LogId, Types, Unstamped, Vote};

impl RaftLogStorage<Types> for Store {
    type LogReader = Store;

    async fn get_log_state(&mut self) -> io::Result<LogState<Types>> {
        let state = self.state();
        Ok(LogState { last_purged_log_id: state.purged, last_log_id: state.last() })
    }

    async fn get_log_reader(&mut self) -> Store {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        self.all_flushed().await;
        let began = Instant::now();
        self.save_own(|own| own.vote = Some(*vote)).await?;
        self.state().vote_time = began.elapsed();
        Ok(())
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Types>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + Send,
    {
        let (mut state, mut indexes) = (self.state(), Vec::new());
        for mut entry in entries {
            entry.payload = match entry.payload {
                EntryPayload::Normal(Command::Send(send)) => {
                    EntryPayload::Normal(self.stamp(&mut state, *send))
                }
                EntryPayload::Normal(Command::Delete(planned_at, plans)) => {
                    EntryPayload::Normal(self.check_deletion(&mut state, planned_at, plans))
                }
                other => other,
            };
            assert!(!state.slots.contains_key(&entry.log_id.index), "{} overwrites", entry.log_id);
            indexes.push(entry.log_id.index);
            state.push(Slot { entry, at: None, is_inline: false });
        }
        self.jobs
            .send(Job { indexes, callback })
            .map_err(|_| io::Error::other("the writer has ended"))
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        self.check(self.truncate(last.map_or(0, |last| last.index + 1)).await)
    }

    async fn purge(&mut self, last: LogId) -> io::Result<()> {
        // Later entries may wait for a long change of the catalog, and must not hold up the heartbeats.
        let end = self.state().last().map_or(0, |it| it.index);
        self.flushed_to(last.index.min(end)).await;
        self.state().purge(last);
        // Deleting files must not hold up openraft's core.
        let store = self.clone();
        tokio::spawn(async move { store.check(store.trim_wal().await) });
        Ok(())
    }
}

impl Store {
    fn stamp(&self, state: &mut State, send: Unstamped) -> Command {
        let Unstamped { life, mut admitted, mut bytes } = send;
        if !self.is_current(life) {
            return Command::Dropped;
        }
        let tail = state.track(life).tail;
        let now_us = clock::now_us();
        let timestamp =
            state.clock.map_or(now_us, |clock| clock.correct(now_us)).max(tail.timestamp + 1);
        let header = admitted.stamp(life.id().partition.into(), tail.offset, timestamp);
        bytes[..BATCH_HEADER_LEN].copy_from_slice(&header);
        Command::Batch(Batch { body: Some(bytes.into()), ..Batch::new(life, admitted.header()) })
    }

    /// Waits until the entry at `index` is flushed, if the log has it.
    pub(super) async fn flushed_to(&self, index: u64) {
        if self.state().slots.contains_key(&index) {
            let _ = self.flushed.subscribe().wait_for(|flushed| *flushed > index).await;
        }
    }

    pub(super) async fn all_flushed(&self) {
        let last = self.state().last();
        if let Some(last) = last {
            self.flushed_to(last.index).await;
        }
    }

    /// Changes what the node knows about itself, durably. Returns the offset of the record.
    pub(crate) async fn save_own(&self, change: impl FnOnce(&mut Own)) -> io::Result<u64> {
        let save = async {
            let (mut wal, mut pending) = (self.disk.lock().await, Pending::default());
            let mut own = self.state().own.clone();
            let (id, term) = (own.id, own.vote.map(|it| it.leader_id));
            change(&mut own);
            assert!([0, own.id].contains(&id), "the node's id changes");
            assert!(own.vote.map(|it| it.leader_id) >= term, "the node's vote goes back");
            let at = wal.own(&own, &mut pending).await?;
            wal.write(&mut pending).await?;
            pending.finish(self).await?;
            self.save_identity(|identity| identity.copy_from(&own)).await?;
            self.state().own = own;
            Ok(at)
        };
        self.check(save.await)
    }

    pub(super) async fn truncate(&self, from: u64) -> io::Result<()> {
        self.all_flushed().await;
        let (mut wal, mut pending) = (self.disk.lock().await, Pending::default());
        wal.record(&Record::Truncate(from), &mut pending).await?;
        wal.write(&mut pending).await?;
        pending.finish(self).await?;
        self.state().truncate(from);
        self.flushed.send_modify(|flushed| *flushed = from.min(*flushed));
        self.cut_all(|track| track.tail.offset).await
    }

    /// Deletes the records of purged entries, if a checkpoint covers them.
    pub(super) async fn trim_wal(&self) -> io::Result<()> {
        let own_at = self.save_own(|_| {}).await?;
        let first = {
            let state = self.state();
            if state.purged > state.checkpoint.as_ref().and_then(|it| it.meta.last_log_id) {
                return Ok(());
            }
            state.slots.values().next().and_then(|slot| slot.at)
        };
        wal::trim(&self.wal, first.unwrap_or(own_at).min(own_at)).await
    }
}
