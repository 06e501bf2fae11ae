//! Receives a snapshot. Its batches go straight into the partitions, a few at a time, before openraft
//! installs it.
//!
//! The node keeps its log and its vote meanwhile. Everything in a snapshot is committed, so a transfer that
//! is never completed only leaves the catalog and some partitions ahead of the applied entries, as a
//! restart does. The next transfer continues there. A hidden batch is replaced only if it differs, and its
//! entry can then never be committed. Where the snapshot has a gap, a batch is kept or set aside.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use corelog::Ack;
use corelog::format::BatchHeader;

use super::calls::{Pending, failed};
use super::discard::Discard;
use super::place::Comparison;
use super::{Checkpoint, Store};
use crate::entry::{Batch, Life};

impl Store {
    /// True if partitions may hold batches of a snapshot that no checkpoint covers.
    pub(crate) fn is_staging(&self) -> bool {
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
        if self.state().own.staging_until < snapshot.index() {
            self.save_own(|own| own.staging_until = own.staging_until.max(snapshot.index()))
                .await?;
        }
        let mut disk = self.disk.lock().await;
        let (applied, export) = &snapshot.catalog;
        let import = || async {
            match self.catalog.applied() < *applied {
                true => self.catalog.import(export.to_vec()).await,
                false => Ok(()),
            }
        };
        let imported;
        (disk, imported) = self.change_catalog(disk, import).await;
        self.check(imported.map_err(io::Error::other))?;
        self.state().learn_proofs(snapshot);
        self.check(self.lower_forks(|track| track.committed).await)?;
        drop(disk);
        let mut state = self.state();
        Ok(snapshot.lives.iter().map(|(life, ..)| state.track(*life).committed).collect())
    }

    /// The sender has deleted the batches below `start`, which is not beyond the snapshot.
    pub(crate) fn stage_start(&self, life: Life, start: u64) {
        self.with_track(life, |track| track.start = track.start.max(start));
    }

    /// Frees space before the rest of `snapshot` arrives: deletes below its starts, and lets tiering evict.
    pub(crate) async fn stage_deletions(&self, snapshot: &Checkpoint) -> io::Result<()> {
        self.settle_staged().await?;
        let (_disk, mut pending) = (self.disk.lock().await, Pending::default());
        let delete = async {
            for &(life, start) in snapshot.starts.iter().flatten() {
                let (committed, held) = self.with_track(life, |it| (it.committed, it.held()));
                // Hidden batches that reach beyond the start may belong to the log.
                let start = if held > start { start.min(committed) } else { start };
                if self.is_current(life) {
                    self.stage_start(life, start);
                    self.continue_at(life, start, None).await?;
                    self.raise_starts(&[(life, start)], &mut pending).await?;
                }
            }
            pending.finish(self).await
        };
        self.check(delete.await)
    }

    /// Stores consecutive committed batches. Offsets between the start and them become a hole.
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
        let batch = Batch::new(life, &BatchHeader::parse(&body).map_err(failed(life))?);
        let (base, end, committed) =
            (batch.base, batch.end.offset, self.state().track(life).committed);
        if end <= committed {
            return Ok(());
        }
        // If this one is here, so are those before it.
        if base > committed && self.compare(&batch).await? != Comparison::Same {
            pending.finish(self).await?;
            self.continue_at(life, base, Some(&batch)).await?;
        }
        if base < self.with_track(life, |track| track.held()) {
            self.confirm(&batch).await?;
        }
        if self.state().track(life).stored < end {
            self.store_batch(life, body, end, Ack::Appended, pending).await;
        }
        let mut state = self.state();
        let track = state.track(life);
        (track.committed, track.is_dirty) = (end, true);
        Ok(())
    }

    /// Continues at `offset`, below which the sender has no more batches. `next` is its batch there.
    ///
    /// Offsets above the start become a hole, unless this node has batches for them and can prove those.
    async fn continue_at(&self, life: Life, offset: u64, next: Option<&Batch>) -> io::Result<()> {
        let start = self.with_track(life, |track| track.start);
        let committed = || self.with_track(life, |track| track.committed);
        if offset > committed().max(start) {
            self.keep_proven(life, offset, next).await?;
        }
        if offset > committed() {
            self.cut(life, committed(), Discard::Unproven(offset)).await?;
        }
        if offset <= committed() {
            return Ok(());
        }
        if start > committed() {
            self.reset(life, start.min(offset)).await?;
        }
        self.leave_hole(life, offset).await?;
        self.state().track(life).committed = offset;
        Ok(())
    }

    /// Makes what was staged durable, and then visible, so that tiering can free the disk.
    pub(crate) async fn settle_staged(&self) -> io::Result<()> {
        let ahead = |(life, track): (&Life, &super::state::Track)| {
            (track.committed > track.applied.offset).then_some((*life, track.committed))
        };
        let staged: Vec<_> = self.state().tracks.iter().filter_map(ahead).collect();
        let lives: Vec<_> = staged.iter().map(|(life, _)| *life).collect();
        self.check(self.flush(&lives).await)?;
        if self.state().own.staged != staged {
            self.save_own(|own| own.staged.clone_from(&staged)).await?;
        }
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
                self.continue_at(*life, end.offset, None).await?;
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
            assert!(state.applied.last_log_id <= snapshot.meta.last_log_id, "a snapshot goes back");
            snapshot.restore(&mut state);
            (state.all_stale_until, state.installed) = (Some(0), state.installed + 1);
        }
        let (starts, mut pending) =
            (lives.iter().map(|life| (*life, 0)).collect::<Vec<_>>(), Pending::default());
        self.raise_starts(&starts, &mut pending).await?;
        pending.finish(self).await?;
        drop(disk);
        match self.is_staging() {
            true => Ok(()),
            false => self.save_own(|own| own.staged.clear()).await.map(drop),
        }
    }
}
