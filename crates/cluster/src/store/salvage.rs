//! Proves which quarantined batches belong to the log, so that this node and its peers can use them.
//!
//! Above the durable mark, recovery moves everything from the first damaged batch on to quarantine. The
//! only sound copy of a later batch may be there.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use corelog::format::BatchHeader;
use corelog::{Ack, Quarantine};

use super::Store;
use super::calls::{failed, retry};
use super::copies::{Fetched, whole_batches};
use crate::entry::{Batch, End, Life, batch_of};
use crate::events;
use crate::sync::blocking;

type Batches = Vec<(BatchHeader, Bytes)>;

impl Store {
    /// Extends the partition to `end`: with its quarantined batches, and with holes for the others.
    pub(super) async fn salvage(&self, life: Life, end: u64) -> io::Result<()> {
        let (stored, committed) = self.with_track(life, |it| (it.stored, it.committed));
        if stored < end && self.has_quarantine(life).await {
            // The entries of such a node may contradict what is committed.
            let is_in_doubt = (self.is_staging() || self.is_suspect()) && stored < committed;
            for proof in self.named(life, if is_in_doubt { 0 } else { u64::MAX }) {
                if let Err(error) = self.put_back(life, proof, end).await {
                    events::salvage_failed(self.dir.parent().unwrap_or(&self.dir), &error);
                    break;
                }
            }
            self.flush(&[life]).await?;
        }
        self.leave_hole(life, end).await
    }

    async fn put_back(&self, life: Life, proof: End, end: u64) -> io::Result<()> {
        let (log, stored) = (self.client.log(life.id()), || self.state().track(life).stored);
        let mut next = stored();
        while next < end.min(proof.offset) {
            let batches = self.proven(life, next, proof).await;
            next = batches.last().and_then(|(last, _)| last.end_offset()).unwrap_or(end);
            for (header, body) in batches {
                if (stored()..end).contains(&header.base_offset) {
                    self.leave_hole(life, header.base_offset).await?;
                    let append = || log.append_stamped(body.clone(), Ack::Appended);
                    retry(append).await.map_err(failed(life))?;
                    self.state().track(life).stored = Batch::new(life, &header).end.offset;
                }
            }
        }
        Ok(())
    }

    /// The quarantined copy of the batch that an entry names.
    pub(super) async fn quarantined_batch(&self, batch: &Batch) -> Option<Bytes> {
        let (header, body) = self.proven(batch.life, batch.base, batch.end).await.pop()?;
        batch.is(&header).then_some(body)
    }

    /// Quarantined batches that are committed, from the one that holds `offset`.
    pub(crate) async fn quarantined_committed(&self, life: Life, offset: u64) -> Option<Batches> {
        self.has_quarantine(life).await.then_some(())?;
        let (committed, applied) = {
            let state = self.state();
            // After a snapshot, the entries that await their purge may be of another history.
            let last = state.applied.last_log_id?;
            let has_last = state.slots.get(&last.index).is_some_and(|it| it.entry.log_id == last);
            (state.tracks.get(&life)?.committed, if has_last { last.index + 1 } else { 0 })
        };
        // The nearest proof is enough, because a run that reaches a later one contains it.
        let mut proof = self.named(life, applied).into_iter().find(|end| end.offset > offset);
        let mut next = offset;
        while next < proof.map_or(committed, |it| it.offset) {
            match self.read_local(life, next, 1).await {
                Ok(Fetched::Missing(resume)) if resume > next => next = resume,
                Ok(Fetched::Batches(found)) => {
                    next = proof.insert(Batch::new(life, &found[0].0).end).offset
                }
                _ => break,
            }
        }
        let batches = self.proven(life, offset, proof?).await;
        (batches.first()?.0.base_offset <= offset).then_some(batches)
    }

    /// The batches that the checkpoint, the applied state and the entries below `index` name, in order.
    fn named(&self, life: Life, index: u64) -> Vec<End> {
        let state = self.state();
        let batches = state.slots.range(..index).filter_map(|(_, slot)| batch_of(&slot.entry));
        let mut ends: Vec<_> = batches.filter(|it| it.life == life).map(|it| it.end).collect();
        let checkpointed = state.checkpoint.iter().flat_map(|it| &it.lives).find(|it| it.0 == life);
        ends.extend(checkpointed.map(|it| it.1));
        ends.extend(state.tracks.get(&life).map(|track| track.applied));
        ends.sort_by_key(|end| end.offset);
        ends
    }

    async fn has_quarantine(&self, life: Life) -> bool {
        self.with_quarantine(move |it| !it.is_empty(life.id())).await
    }

    /// See [`Quarantine::read`].
    async fn proven(&self, life: Life, offset: u64, proof: End) -> Batches {
        let proof = (proof.offset, proof.timestamp);
        let read = self
            .with_quarantine(move |it| it.read(life.id(), offset, proof, events::salvage_failed));
        whole_batches(read.await).collect()
    }

    /// Occupies one thread at most, even if callers give up.
    async fn with_quarantine<T: Default + Send + 'static>(
        &self,
        read: impl FnOnce(&mut Quarantine) -> T + Send + 'static,
    ) -> T {
        let mut quarantine = Arc::clone(&self.quarantine).lock_owned().await;
        blocking(move || Ok(read(&mut quarantine))).await.unwrap_or_default()
    }
}
