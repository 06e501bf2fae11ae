//! Appends batches to their partitions. The caller holds `write_lock`.

use std::io;
use std::ops::Range;

use bytes::Bytes;
use corelog::Ack;

use super::Store;
use super::batch_reads::ReadOutcome;
use super::discard::DiscardReason;
use super::engine_calls::{PendingCalls, partition_error, retry};
use super::wal::InlineBatchReader;
use crate::entry::{Batch, FeatureLevel, PartitionIncarnation};
use crate::tasks::boxed;

/// The result of comparing a stored batch with the batch that belongs at its offsets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum StoredBatchComparison {
    Same,
    /// The stored batch is damaged, missing or deleted, so it cannot be compared. A later repair
    /// replaces a damaged or missing batch with the committed one.
    Unreadable,
    Different,
}

impl Store {
    /// Whether `partition` has an unapplied entry that came without payload. No later batch can be
    /// appended to the partition until that entry is applied.
    pub(super) fn has_pending_entry_without_payload(
        &self,
        partition: PartitionIncarnation,
    ) -> bool {
        let state = self.state();
        let lacks_payload =
            |index: &u64| state.batch_of_entry(*index).is_some_and(|batch| batch.lacks_payload);
        state.partitions.get(&partition).is_some_and(|progress| {
            progress.unwritten_batch_entry_indexes.iter().any(lacks_payload)
        })
    }

    /// Appends the pending batches of `partition`, up to the entry at index `last`.
    pub(super) async fn append_pending_batches(
        &self,
        partition: PartitionIncarnation,
        last: u64,
        pending: &mut PendingCalls,
    ) -> io::Result<()> {
        let mut inline_reader = InlineBatchReader::default();
        let mut resume = 0;
        loop {
            let (batch, at) = {
                let mut state = self.state();
                let progress = state.partition_state_mut(partition);
                let Some(index) =
                    progress.unwritten_batch_entry_indexes.pop_front_if(|index| *index <= last)
                else {
                    break;
                };
                let stored = progress.stored_end_offset;
                let Some(batch) = state.batch_of_entry(index).filter(|it| it.end.offset > stored)
                else {
                    continue;
                };
                (batch.clone(), state.entries_by_index[&index].wal_offset)
            };
            if batch.lacks_payload {
                resume = batch.end.offset;
                continue;
            }
            self.advance_partition_end_to(partition, resume, pending).await?;
            let body = match batch.body {
                Some(body) => body,
                None => {
                    inline_reader
                        .read_batch(
                            &self.wal_client,
                            at.expect("it is written"),
                            batch.len as usize,
                        )
                        .await?
                }
            };
            self.store_batch(partition, body, batch.end.offset, Ack::Appended, pending).await;
        }
        self.advance_partition_end_to(partition, resume, pending).await
    }

    pub(super) async fn store_batch(
        &self,
        partition: PartitionIncarnation,
        body: Bytes,
        end: u64,
        ack: Ack,
        pending: &mut PendingCalls,
    ) {
        let log = self.engine_client.log(partition.id());
        pending.submit(Some(partition), || log.append_stamped(body.clone(), ack)).await;
        let before = std::mem::replace(
            &mut self.state().partition_state_mut(partition).stored_end_offset,
            end,
        );
        assert!(before < end, "{}: the batch below {end} is stored twice", partition.id());
    }

    /// If the partition ends below `offset`, advances it to `offset`. This skips the batches of
    /// entries that came without payload.
    pub(super) async fn advance_partition_end_to(
        &self,
        partition: PartitionIncarnation,
        offset: u64,
        pending: &mut PendingCalls,
    ) -> io::Result<()> {
        if self.state().partition_state_mut(partition).stored_end_offset >= offset {
            return Ok(());
        }
        pending.wait_for_all(self).await?;
        let level = self.state().level;
        match level {
            FeatureLevel::One => self.reset_partition(partition, offset).await,
            FeatureLevel::Two | FeatureLevel::Three => {
                boxed(self.extend_with_missing_offsets(partition, offset)).await
            }
        }
    }

    /// If the partition ends below `end`, advances it to `end`. The skipped offsets are marked as
    /// missing, and the engine fetches their batches from the peers.
    pub(super) async fn extend_with_missing_offsets(
        &self,
        partition: PartitionIncarnation,
        end: u64,
    ) -> io::Result<()> {
        let stored = self.state().partition_state_mut(partition).stored_end_offset;
        if stored < end {
            self.mark_missing(partition, stored..end).await?;
            self.state().partition_state_mut(partition).stored_end_offset = end;
        }
        Ok(())
    }

    /// Registers `offsets` with the engine as a gap to repair from the peers, and counts them as
    /// missing messages.
    pub(super) async fn mark_missing(
        &self,
        partition: PartitionIncarnation,
        offsets: Range<u64>,
    ) -> io::Result<()> {
        let log = self.engine_client.log(partition.id());
        retry(|| log.expect_offsets(offsets.clone())).await.map_err(partition_error(partition))?;
        self.state().missing_messages += offsets.end - offsets.start;
        Ok(())
    }

    /// Compares `batch` with the batch that its partition stores at the same offsets.
    pub(super) async fn compare_with_stored(
        &self,
        batch: &Batch,
    ) -> io::Result<StoredBatchComparison> {
        let partition = batch.partition;
        let end = batch.end.offset;
        if self.with_partition_state(partition, |progress| {
            progress.end_including_batches_without_entries()
        }) < end
        {
            return Ok(StoredBatchComparison::Different);
        }
        // The stored batch may still be queued for writing.
        retry(|| self.engine_client.flush(partition.id(), Ack::Written))
            .await
            .map_err(partition_error(partition))?;
        Ok(match boxed(self.read_local(partition, batch.base, 1)).await? {
            ReadOutcome::Batches(found) if batch.matches_header(&found[0].0) => {
                StoredBatchComparison::Same
            }
            ReadOutcome::DeletedBelow(next) | ReadOutcome::MissingUpTo(next) if next >= end => {
                StoredBatchComparison::Unreadable
            }
            _ => StoredBatchComparison::Different,
        })
    }

    /// Compares `batch` with a stored batch that is not known to be committed, and truncates the
    /// partition there if they differ.
    pub(super) async fn truncate_if_stored_batch_differs(
        &self,
        batch: &Batch,
    ) -> io::Result<StoredBatchComparison> {
        let comparison = self.compare_with_stored(batch).await?;
        match comparison {
            StoredBatchComparison::Different => {
                boxed(self.truncate_partition(
                    batch.partition,
                    batch.base,
                    DiscardReason::ConflictsWithLeader,
                ))
                .await?
            }
            _ => self.with_partition_state(batch.partition, |progress| {
                progress.stored_end_offset = progress.stored_end_offset.max(batch.end.offset)
            }),
        }
        Ok(comparison)
    }
}
