//! Puts batches into their partitions, and takes them out again. The caller holds the `disk` lock.

use std::io;

use bytes::Bytes;
use corelog::Ack;
use corelog::error::ControlError;
use corelog::error::storage::LogError;

use super::Store;
use super::calls::{Pending, failed, retry};
use super::state::Track;
use super::wal::Inlined;
use crate::entry::Life;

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
        self.state().track(life).stored = end;
    }

    /// Drops all batches and continues at `offset`, if the partition ends below it. The offsets below it
    /// are committed and deleted.
    pub(super) async fn skip_to(
        &self,
        life: Life,
        offset: u64,
        pending: &mut Pending,
    ) -> io::Result<()> {
        if self.state().track(life).stored < offset {
            pending.finish(self).await?;
            retry(|| self.client.log(life.id()).reset_to(offset)).await.map_err(failed(life))?;
            let mut state = self.state();
            let track = state.track(life);
            (track.stored, track.committed) = (offset, offset);
        }
        Ok(())
    }

    /// Truncates every partition to its `end`, but keeps what is committed.
    pub(super) async fn cut_all(&self, end: impl Fn(&Track) -> u64) -> io::Result<()> {
        let beyond = |(life, track): (&Life, &Track)| {
            let end = end(track).max(track.committed);
            (track.stored > end).then_some((*life, end))
        };
        let cuts: Vec<_> = self.state().tracks.iter().filter_map(beyond).collect();
        for (life, end) in cuts.into_iter().filter(|(life, _)| self.is_current(*life)) {
            self.cut(life, end).await?;
        }
        Ok(())
    }

    pub(super) async fn cut(&self, life: Life, mut end: u64) -> io::Result<()> {
        let log = self.client.log(life.id());
        loop {
            match retry(|| log.truncate_to(end)).await {
                Ok(_) => break,
                // A snapshot's batches have replaced those of entries that can no longer be committed.
                Err(ControlError::Log(LogError::InsideBatch { start, .. }))
                    if self.is_staging() =>
                {
                    end = start
                }
                Err(error) => return Err(failed(life)(error)),
            }
        }
        self.state().track(life).stored = end;
        Ok(())
    }
}
