//! Puts batches into their partitions. The caller holds the `disk` lock.

use std::io;
use std::ops::Range;

use bytes::Bytes;
use corelog::Ack;

use super::Store;
use super::calls::{Pending, failed, retry};
use super::copies::Fetched;
use super::discard::Discard;
use super::wal::Inlined;
use crate::entry::{Batch, Level, Life};

/// How a stored batch relates to the one that belongs at its offsets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Comparison {
    Same,
    /// Its offsets lie in a hole, which a repair fills with whatever is committed.
    Unreadable,
    Different,
}

impl Store {
    /// True if an entry of `life` is hollow and not applied. Nothing can be placed after it.
    pub(super) fn awaits_hollow(&self, life: Life) -> bool {
        let state = self.state();
        let is_hollow = |index: &u64| state.batch(*index).is_some_and(|batch| batch.is_hollow);
        state.tracks.get(&life).is_some_and(|track| track.unplaced.iter().any(is_hollow))
    }

    /// Appends the batches of `life` that wait, up to the entry at `last`.
    pub(super) async fn place(
        &self,
        life: Life,
        last: u64,
        pending: &mut Pending,
    ) -> io::Result<()> {
        let (mut inlined, mut resume) = (Inlined::default(), 0);
        loop {
            let (batch, at) = {
                let mut state = self.state();
                let track = state.track(life);
                let Some(index) = track.unplaced.pop_front_if(|index| *index <= last) else {
                    break;
                };
                let stored = track.stored;
                let Some(batch) = state.batch(index).filter(|it| it.end.offset > stored) else {
                    continue;
                };
                (batch.clone(), state.slots[&index].at)
            };
            if batch.is_hollow {
                resume = batch.end.offset;
                continue;
            }
            self.skip_to(life, resume, pending).await?;
            let body = match batch.body {
                Some(body) => body,
                None => {
                    inlined.get(&self.wal, at.expect("it is written"), batch.len as usize).await?
                }
            };
            self.store_batch(life, body, batch.end.offset, Ack::Appended, pending).await;
        }
        self.skip_to(life, resume, pending).await
    }

    pub(super) async fn store_batch(
        &self,
        life: Life,
        body: Bytes,
        end: u64,
        ack: Ack,
        pending: &mut Pending,
    ) {
        let log = self.client.log(life.id());
        pending.submit(Some(life), || log.append_stamped(body.clone(), ack)).await;
        let before = std::mem::replace(&mut self.state().track(life).stored, end);
        assert!(before < end, "{}: the batch below {end} is stored twice", life.id());
    }

    /// Continues at `offset` after hollow entries, if the partition ends below it.
    pub(super) async fn skip_to(
        &self,
        life: Life,
        offset: u64,
        pending: &mut Pending,
    ) -> io::Result<()> {
        if self.state().track(life).stored >= offset {
            return Ok(());
        }
        pending.finish(self).await?;
        let level = self.state().level;
        match level {
            Level::One => self.reset(life, offset).await,
            Level::Two => self.leave_hole(life, offset).await,
        }
    }

    /// Continues at `end`, if the partition ends below it. The engine repairs what is missing.
    pub(super) async fn leave_hole(&self, life: Life, end: u64) -> io::Result<()> {
        let stored = self.state().track(life).stored;
        if stored < end {
            self.expect(life, stored..end).await?;
            self.state().track(life).stored = end;
        }
        Ok(())
    }

    /// Makes `offsets` a hole, which counts as missing from now on.
    pub(super) async fn expect(&self, life: Life, offsets: Range<u64>) -> io::Result<()> {
        let log = self.client.log(life.id());
        retry(|| log.expect_offsets(offsets.clone())).await.map_err(failed(life))?;
        self.state().missing_messages += offsets.end - offsets.start;
        Ok(())
    }

    /// Compares `batch` with what its partition holds at its offsets.
    pub(super) async fn compare(&self, batch: &Batch) -> io::Result<Comparison> {
        let (life, end) = (batch.life, batch.end.offset);
        if self.with_track(life, |track| track.held()) < end {
            return Ok(Comparison::Different);
        }
        // It may still be on its way to the partition.
        retry(|| self.client.flush(life.id(), Ack::Written)).await.map_err(failed(life))?;
        Ok(match self.read_local(life, batch.base, 1).await? {
            Fetched::Batches(found) if batch.is(&found[0].0) => Comparison::Same,
            Fetched::Deleted(next) | Fetched::Missing(next) if next >= end => {
                Comparison::Unreadable
            }
            _ => Comparison::Different,
        })
    }

    /// Compares `batch` with a batch that is not known to be committed, and truncates there if they differ.
    pub(super) async fn confirm(&self, batch: &Batch) -> io::Result<Comparison> {
        let comparison = self.compare(batch).await?;
        match comparison {
            Comparison::Different => {
                self.cut(batch.life, batch.base, Discard::Contradicted).await?
            }
            _ => self
                .with_track(batch.life, |track| track.stored = track.stored.max(batch.end.offset)),
        }
        Ok(comparison)
    }
}
