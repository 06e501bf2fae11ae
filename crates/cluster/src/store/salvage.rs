//! Determines which quarantined batches belong to the log, so that this node and its peers can use
//! them.
//!
//! Above the durable mark, recovery moves the first damaged batch and everything after it to
//! quarantine. The only intact copy of a later batch may be there. A quarantined batch is used only
//! if consecutive batches lead from it to an *anchor*: a batch whose end offset and timestamp are
//! known to belong to the log.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use corelog::Ack;
use corelog::internal::Quarantine;
use corelog::internal::format::BatchHeader;

use super::Store;
use super::batch_reads::{ReadOutcome, verified_batches};
use super::engine_calls::{partition_error, retry};
use crate::entry::{Batch, PartitionIncarnation, PartitionLogEnd, batch_of};
use crate::events;
use crate::tasks::{boxed, run_blocking};

type Batches = Vec<(BatchHeader, Bytes)>;

impl Store {
    /// Extends the partition to `end` with its quarantined batches. Offsets that the quarantine
    /// lacks are marked as missing, for repair from the peers.
    pub(super) async fn extend_with_quarantined_batches(
        &self,
        partition: PartitionIncarnation,
        end: u64,
    ) -> io::Result<()> {
        let (stored, committed) = self
            .with_partition_state(partition, |it| (it.stored_end_offset, it.committed_end_offset));
        if stored < end && self.has_quarantine(partition).await {
            // If the node may have lost entries, or holds part of a snapshot, its Raft entries may
            // conflict with the committed batches, so they must not be used to identify quarantined
            // batches.
            let are_entries_unreliable =
                (self.has_staged_batches() || self.may_have_lost_entries()) && stored < committed;
            for anchor in self.batch_ends_known_to_raft(
                partition,
                if are_entries_unreliable { 0 } else { u64::MAX },
            ) {
                if let Err(error) = self.restore_from_quarantine(partition, anchor, end).await {
                    events::log_restore_from_quarantine_failed(
                        self.dir.parent().unwrap_or(&self.dir),
                        &error,
                    );
                    break;
                }
            }
            boxed(self.flush_partitions(&[partition])).await?;
        }
        boxed(self.extend_with_missing_offsets(partition, end)).await
    }

    async fn restore_from_quarantine(
        &self,
        partition: PartitionIncarnation,
        anchor: PartitionLogEnd,
        end: u64,
    ) -> io::Result<()> {
        let log = self.engine_client.log(partition.id());
        let stored = || self.state().partition_state_mut(partition).stored_end_offset;
        let mut next = stored();
        while next < end.min(anchor.offset) {
            let batches = self.read_quarantined(partition, next, anchor).await;
            next = batches.last().and_then(|(last, _)| last.end_offset()).unwrap_or(end);
            for (header, body) in batches {
                if (stored()..end).contains(&header.base_offset) {
                    boxed(self.extend_with_missing_offsets(partition, header.base_offset)).await?;
                    let append = || log.append_stamped(body.clone(), Ack::Appended);
                    retry(append).await.map_err(partition_error(partition))?;
                    self.state().partition_state_mut(partition).stored_end_offset =
                        Batch::new(partition, &header).end.offset;
                }
            }
        }
        Ok(())
    }

    /// Returns the quarantined copy of the batch that an entry describes.
    pub(super) async fn quarantined_batch(&self, batch: &Batch) -> Option<Bytes> {
        let (header, body) =
            self.read_quarantined(batch.partition, batch.base, batch.end).await.pop()?;
        batch.matches_header(&header).then_some(body)
    }

    /// Returns quarantined batches that are committed, starting with the batch that holds `offset`.
    pub(crate) async fn committed_batches_in_quarantine(
        &self,
        partition: PartitionIncarnation,
        offset: u64,
    ) -> Option<Batches> {
        self.has_quarantine(partition).await.then_some(())?;
        let (committed, applied) = {
            let state = self.state();
            // After a snapshot is installed, the log may still hold uncommitted entries that
            // conflict with it. So trust the entries only if the log contains the last applied one.
            let last = state.applied_log_id_and_membership.last_log_id?;
            let has_last =
                state.entries_by_index.get(&last.index).is_some_and(|it| it.entry.log_id == last);
            (
                state.partitions.get(&partition)?.committed_end_offset,
                if has_last { last.index + 1 } else { 0 },
            )
        };
        // The nearest anchor (a batch end that is known to belong to the log) is enough, because a
        // sequence of batches that reaches a later anchor passes through the nearest one.
        let mut anchor = self
            .batch_ends_known_to_raft(partition, applied)
            .into_iter()
            .find(|end| end.offset > offset);
        let mut next = offset;
        while next < anchor.map_or(committed, |it| it.offset) {
            match boxed(self.read_local(partition, next, 1)).await {
                Ok(ReadOutcome::MissingUpTo(resume)) if resume > next => next = resume,
                Ok(ReadOutcome::Batches(found)) => {
                    next = anchor.insert(Batch::new(partition, &found[0].0).end).offset
                }
                _ => break,
            }
        }
        let batches = self.read_quarantined(partition, offset, anchor?).await;
        (batches.first()?.0.base_offset <= offset).then_some(batches)
    }

    /// Returns the ends of the batches that the checkpoint, the applied state and the entries below
    /// `index` refer to, in order.
    fn batch_ends_known_to_raft(
        &self,
        partition: PartitionIncarnation,
        index: u64,
    ) -> Vec<PartitionLogEnd> {
        let state = self.state();
        let batches =
            state.entries_by_index.range(..index).filter_map(|(_, slot)| batch_of(&slot.entry));
        let mut ends: Vec<_> =
            batches.filter(|it| it.partition == partition).map(|it| it.end).collect();
        let checkpointed =
            state.checkpoint.iter().flat_map(|it| &it.partitions).find(|it| it.0 == partition);
        ends.extend(checkpointed.map(|it| it.1));
        ends.extend(state.partitions.get(&partition).map(|progress| progress.applied_end));
        ends.sort_by_key(|end| end.offset);
        ends
    }

    async fn has_quarantine(&self, partition: PartitionIncarnation) -> bool {
        self.with_quarantine(move |it| !it.is_empty(partition.id())).await
    }

    /// Returns consecutive verified batches from the quarantine, starting at `offset`. They must
    /// lead up to `anchor`, the end of a batch that is known to belong to the log. See
    /// [`Quarantine::read`].
    async fn read_quarantined(
        &self,
        partition: PartitionIncarnation,
        offset: u64,
        anchor: PartitionLogEnd,
    ) -> Batches {
        let anchor = (anchor.offset, anchor.timestamp);
        let read = self.with_quarantine(move |it| {
            it.read(partition.id(), offset, anchor, events::log_restore_from_quarantine_failed)
        });
        verified_batches(read.await).collect()
    }

    /// Runs `read` on a blocking thread. The lock limits this to one thread, even if callers are
    /// cancelled.
    async fn with_quarantine<T: Default + Send + 'static>(
        &self,
        read: impl FnOnce(&mut Quarantine) -> T + Send + 'static,
    ) -> T {
        let mut quarantine = Arc::clone(&self.quarantine).lock_owned().await;
        run_blocking(move || Ok(read(&mut quarantine))).await.unwrap_or_default()
    }
}
