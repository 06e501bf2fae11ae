//! A node that may have lost entries which it had acknowledged.
//!
//! Its vote could elect a leader that lacks them, so it takes no part in elections until it has caught up.
//! Its partitions keep the batches of those entries, which may have been visible or uploaded. Each is
//! compared with the entry that arrives for its offsets, and is replaced only if they differ.

use std::io;

use super::Store;
use super::calls::Pending;
use super::discard::Discard;
use super::place::Comparison;
use super::wal::{self, Inlined, Record};
use crate::entry::{Level, batch_of};
use crate::events;

impl Store {
    pub(crate) fn is_suspect(&self) -> bool {
        self.state().own.is_suspect
    }

    /// The first entry of a partition that holds other batches than the log names. A lost record may have
    /// truncated it.
    pub(super) async fn first_contradicted(&self) -> io::Result<Option<u64>> {
        let mut spans = std::collections::HashMap::new();
        {
            let state = self.state();
            for (index, batch) in
                state.slots.iter().filter_map(|(at, slot)| Some((*at, batch_of(&slot.entry)?)))
            {
                if self.is_current(batch.life) && batch.base < state.tracks[&batch.life].stored {
                    spans.entry(batch.life).or_insert((index, batch.clone())).1 = batch.clone();
                }
            }
        }
        let mut contradicted = Vec::new();
        for (first, last) in spans.into_values() {
            if self.compare(&last).await? == Comparison::Different {
                contradicted.push(first);
            }
        }
        Ok(contradicted.into_iter().min())
    }

    /// The node holds every entry that it may have acknowledged.
    pub(crate) async fn trust(&self) -> io::Result<()> {
        let disk = self.disk.lock().await;
        for life in self.lives() {
            let (stored, unconfirmed_end) =
                self.with_track(life, |it| (it.stored, it.unconfirmed_end));
            if unconfirmed_end > stored {
                self.cut(life, stored, Discard::BeyondLog).await?;
            }
        }
        // Under the lock, so that a truncation from now on removes its batches.
        self.state().own.is_suspect = false;
        drop(disk);
        self.save_own(|own| own.is_suspect = false).await?;
        if self.state().level == Level::One {
            // The mark would prevent a rollback.
            self.rewrite_wal().await?;
        }
        events::node_trusted();
        Ok(())
    }

    /// Writes the current records to a new segment of the entry log, and deletes the earlier segments.
    /// A crash leaves some entries twice.
    pub(super) async fn rewrite_wal(&self) -> io::Result<()> {
        let (mut wal, mut pending) = (self.disk.lock().await, Pending::default());
        wal.fill_segment(&mut pending).await?;
        pending.finish(self).await?;
        let (own, flushed) = (self.state().own.clone(), *self.flushed.borrow());
        let start = wal.own(&own, &mut pending).await?;
        let written: Vec<_> = self
            .state()
            .slots
            .values()
            .filter_map(|it| Some((it.entry.clone(), it.at?, it.is_inline)))
            .collect();
        let (mut inlined, mut moved) = (Inlined::default(), Vec::new());
        for (entry, at, is_inline) in written {
            moved.push((entry.log_id.index, wal.next));
            let mut inline_at = None;
            if let Some(batch) = batch_of(&entry).filter(|_| is_inline) {
                let body = inlined.get(&self.wal, at, batch.len as usize).await?;
                inline_at = Some(wal.inline(&body, &mut pending).await?);
            }
            wal.record(&Record::Entry { entry, inline_at, flushed }, &mut pending).await?;
            pending.limit(self).await?;
        }
        wal.write(&mut pending).await?;
        pending.finish(self).await?;
        for (index, at) in moved {
            self.state().slots.entry(index).and_modify(|slot| slot.at = Some(at));
        }
        wal::trim(&self.wal, start).await
    }
}
