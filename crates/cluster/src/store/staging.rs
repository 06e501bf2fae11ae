//! Receives a snapshot. Its batches go straight into the partitions, a few at a time, before openraft
//! installs it.
//!
//! The node keeps its log and its vote meanwhile. Everything in a snapshot is committed, so a transfer that
//! is never completed only leaves the catalog and some partitions ahead of the applied entries, as a
//! restart does. The next transfer continues there. A hidden batch is replaced only if it differs, and its
//! entry can then never be committed.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use corelog::Ack;
use corelog::format::BatchHeader;

use super::calls::{Pending, failed, retry};
use super::{Checkpoint, Store};
use crate::entry::Life;

impl Store {
    /// True if partitions may hold batches of a snapshot that no checkpoint covers.
    pub(super) fn is_staging(&self) -> bool {
        let state = self.state();
        state.own.staging_until > state.checkpoint.as_ref().and_then(|it| it.index())
    }

    /// True until the entries of every snapshot that has begun to arrive are applied.
    pub(crate) fn is_receiving(&self) -> bool {
        let state = self.state();
        state.own.staging_until >= Some(state.next_to_apply())
    }

    /// Imports the catalog. Returns the offset at which each of the snapshot's lives is to continue.
    pub(crate) async fn begin_staging(&self, snapshot: &Checkpoint) -> io::Result<Vec<u64>> {
        self.save_own(|own| own.staging_until = own.staging_until.max(snapshot.index())).await?;
        let _disk = self.disk.lock().await;
        let (applied, export) = &snapshot.catalog;
        if self.catalog.applied() < *applied {
            let imported = retry(|| self.catalog.import(export.to_vec())).await;
            self.check(imported.map_err(io::Error::other))?;
        }
        let mut state = self.state();
        Ok(snapshot.lives.iter().map(|(life, ..)| state.track(*life).committed).collect())
    }

    /// Stores consecutive committed batches. If they begin beyond what is committed here, the sender has
    /// deleted those before them.
    pub(crate) async fn stage(&self, life: Life, batches: Vec<Bytes>) -> io::Result<()> {
        let _disk = self.disk.lock().await;
        let mut pending = Pending::default();
        let stage = async {
            for body in batches.into_iter().filter(|_| self.is_current(life)) {
                self.stage_one(life, body, &mut pending).await?;
            }
            pending.finish(self).await
        };
        self.check(stage.await)
    }

    async fn stage_one(&self, life: Life, body: Bytes, pending: &mut Pending) -> io::Result<()> {
        let header = BatchHeader::parse(&body).map_err(failed(life))?;
        let (base, end) = (header.base_offset, header.end_offset().unwrap_or(u64::MAX));
        if end <= self.state().track(life).committed {
            return Ok(());
        }
        self.continue_at(life, base, pending).await?;
        if base < self.state().track(life).stored {
            // The entry of a batch that is hidden here may still be on its way to the partition.
            retry(|| self.client.flush(life.id(), Ack::Written)).await.map_err(failed(life))?;
            let hidden = self.read(life, base, 1).await?;
            let is_same = |it: &corelog::Records| {
                it.batches().next().is_some_and(|it| it.is_ok_and(|it| *it.header() == header))
            };
            if !hidden.as_ref().is_some_and(is_same) {
                self.cut(life, base).await?;
            }
        }
        if self.state().track(life).stored < end {
            self.store_batch(life, body, end, Ack::Appended, pending).await;
        }
        let mut state = self.state();
        let track = state.track(life);
        (track.committed, track.is_dirty) = (end, true);
        Ok(())
    }

    /// Skips the offsets below `offset` that are not committed here, and drops all before them.
    async fn continue_at(&self, life: Life, offset: u64, pending: &mut Pending) -> io::Result<()> {
        let (committed, stored) = {
            let mut state = self.state();
            let track = state.track(life);
            (track.committed, track.stored)
        };
        if offset > committed && stored >= offset {
            self.cut(life, committed).await?;
        }
        self.skip_to(life, offset, pending).await
    }

    /// Makes what was staged durable, and then visible, so that retention and tiering can free the disk.
    pub(crate) async fn settle_staged(&self) -> io::Result<()> {
        let ahead = |(life, track): (&Life, &super::state::Track)| {
            (track.committed > track.applied.offset).then_some((*life, track.committed))
        };
        let staged: Vec<_> = self.state().tracks.iter().filter_map(ahead).collect();
        let lives: Vec<_> = staged.iter().map(|(life, _)| *life).collect();
        self.check(self.flush(&lives).await)?;
        self.save_own(|own| own.staged.clone_from(&staged)).await?;
        let (_disk, mut pending) = (self.disk.lock().await, Pending::default());
        for (life, end) in staged.into_iter().filter(|(life, _)| self.is_current(*life)) {
            pending.submit(Some(life), || self.client.log(life.id()).set_visible(end)).await;
            self.check(pending.limit(self).await)?;
        }
        self.check(pending.finish(self).await)
    }

    /// All batches that the sender has of `snapshot` are staged.
    pub(crate) async fn finish_staging(&self, snapshot: &Checkpoint) -> io::Result<()> {
        self.all_flushed().await;
        let finish = async {
            let _disk = self.disk.lock().await;
            for (life, end, _) in snapshot.lives.iter().filter(|(life, ..)| self.is_current(*life))
            {
                self.continue_at(*life, end.offset, &mut Pending::default()).await?;
            }
            let has_last = {
                let state = self.state();
                let found = snapshot.index().and_then(|index| state.slots.get(&index));
                found.map(|slot| slot.entry.log_id) == snapshot.meta.last_log_id
                    || state.applied.last_log_id >= snapshot.meta.last_log_id
            };
            // Otherwise, what is hidden beyond the snapshot is of entries that conflict with it.
            if has_last { Ok(()) } else { self.cut_all(|_| 0).await }
        };
        self.check(finish.await)?;
        self.settle_staged().await
    }

    /// Makes a staged snapshot the applied state.
    pub(super) async fn install(&self, snapshot: Arc<Checkpoint>) -> io::Result<()> {
        let disk = self.disk.lock().await;
        let (version, record) = snapshot.record.clone();
        self.set_record(version, record).await?;
        // Batches that were applied earlier belong to this checkpoint too.
        let lives: Vec<_> = snapshot.lives.iter().map(|(life, ..)| *life).collect();
        self.flush(&lives).await?;
        self.save(Arc::clone(&snapshot)).await?;
        {
            let mut state = self.state();
            snapshot.restore(&mut state);
            (state.all_stale_until, state.installed) = (Some(0), state.installed + 1);
        }
        drop(disk);
        match self.is_staging() {
            true => Ok(()),
            false => self.save_own(|own| own.staged.clear()).await.map(drop),
        }
    }
}
