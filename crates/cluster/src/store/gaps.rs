//! Proves which of this node's batches belong into a gap of a snapshot. They stay, and repair the peers.
//!
//! Logs that agree on a batch agree on all earlier entries. A snapshot names its last term, the last batch of
//! each partition, and the batch after each gap. The second has no checksum, so it decides only in a gap.

use std::collections::HashMap;
use std::io;

use corelog::Ack;

use super::calls::Pending;
use super::copies::Fetched;
use super::state::State;
use super::wal::Inlined;
use super::{Checkpoint, Store};
use crate::entry::{Batch, End, Entry, Life, batch_of};

impl State {
    /// Notes which batches `snapshot` proves to be committed.
    pub(super) fn learn_proofs(&mut self, snapshot: &Checkpoint) {
        let ends: HashMap<Life, End> = snapshot.lives.iter().map(|it| (it.0, it.1)).collect();
        for (life, end) in &ends {
            self.track(*life).snapshot_end = *end;
        }
        let term = snapshot.meta.last_log_id.map(|last| last.leader_id);
        let is_last = |batch: &Batch| ends.get(&batch.life) == Some(&batch.end);
        let (mut is_covered, mut is_named) = (false, false);
        for (_, slot) in self.slots.range(..=snapshot.index().unwrap_or(0)).rev() {
            // An entry of the snapshot's last term is in the snapshot.
            is_covered |= Some(slot.entry.log_id.leader_id) == term;
            let Some(batch) = batch_of(&slot.entry) else { continue };
            is_named |= is_covered || is_last(batch);
            let Some(track) = self.tracks.get_mut(&batch.life).filter(|_| is_named) else {
                continue;
            };
            track.proven_entries = track.proven_entries.max(batch.end.offset);
            if is_covered && track.stored >= batch.end.offset {
                track.committed = track.committed.max(batch.end.offset);
            }
        }
    }

    fn has_entry(&self, batch: &Batch) -> bool {
        let key = |it: &Batch| (it.life, it.end, it.checksum);
        let is_same = |entry: &Entry| batch_of(entry).map(key) == Some(key(batch));
        self.slots.values().any(|slot| is_same(&slot.entry))
    }
}

impl Store {
    /// Commits the proven batches below `gap_end`, and moves the small ones from the entry log into the
    /// partition. `next` is the committed batch at `gap_end`. The caller holds the `disk` lock.
    pub(super) async fn keep_proven(
        &self,
        life: Life,
        gap_end: u64,
        next: Option<&Batch>,
    ) -> io::Result<()> {
        let (last, proven, held) =
            self.with_track(life, |it| (it.snapshot_end, it.proven_entries, it.held()));
        // A suspect node has no entries for its batches.
        if (gap_end..=held).contains(&last.offset)
            && let Fetched::Batches(found) = self.read_local(life, last.offset - 1, 1).await?
            && Batch::new(life, &found[0].0).end == last
        {
            self.with_track(life, |track| track.commit(gap_end));
            return Ok(());
        }
        let has_next = next.is_some_and(|batch| self.state().has_entry(batch));
        let proven = if has_next { gap_end } else { proven.min(gap_end) };
        let inline = self.state().inline_batches(life, held..proven);
        let (mut inlined, mut pending) = (Inlined::default(), Pending::default());
        for (batch, at) in inline {
            let body = inlined.get(&self.wal, at, batch.len as usize).await?;
            self.skip_to(life, batch.base, &mut pending).await?;
            self.store_batch(life, body, batch.end.offset, Ack::Appended, &mut pending).await;
            pending.limit(self).await?;
        }
        pending.finish(self).await?;
        self.with_track(life, |track| track.commit(proven.min(track.stored)));
        Ok(())
    }
}
