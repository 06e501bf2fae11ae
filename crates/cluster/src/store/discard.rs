//! The only module that removes batches from a partition. The caller holds `write_lock`.
//!
//! A batch that is not visible to consumers yet may be the last copy of an acknowledged append, so
//! every truncation must give a reason. Unless the reason proves that the batches are uncommitted,
//! they are copied to the partition's quarantine, from which the `salvage` module can restore them.

use std::io::{self, Write};
use std::ops::Range;
use std::path::PathBuf;

use bytes::Bytes;
use corelog::internal::format::names;
use corelog::internal::storage::LogError;
use corelog::internal::{ControlError, durable, proven};

use super::Store;
use super::batch_reads::ReadOutcome;
use super::engine_calls::{partition_error, retry};
use super::state::PartitionState;
use super::wal::InlineBatchReader;
use crate::entry::{Batch, FeatureLevel, PartitionIncarnation, PartitionLogEnd};
use crate::events;
use crate::tasks::{boxed, run_blocking};

const READ_CHUNK_BYTES: usize = 1 << 20;
const TEMP_FILE_NAME: &str = names::UNPROVEN_TEMPORARY_FILE;

/// Why batches are truncated.
#[derive(Debug, Clone, Copy)]
pub(super) enum DiscardReason {
    /// The leader has a different batch at the offset of the first truncated batch, so none of the
    /// truncated batches is committed.
    ConflictsWithLeader,
    /// The Raft log ends before these batches.
    BeyondRaftLogEnd,
    /// A snapshot being received has a gap that ends at this offset. The local batches in the gap
    /// cannot be compared with the leader's, so they may or may not be committed.
    UnverifiableBelow(u64),
    /// The startup check could not match the batches to the Raft log, possibly at committed
    /// offsets. They may be a mix of committed and abandoned batches, so their quarantined copy
    /// gets a name from which the `salvage` module never restores.
    FromAbandonedHistory,
}

impl Store {
    /// Drops all batches and continues at `start`, below which everything is committed and deleted.
    pub(super) async fn reset_partition(
        &self,
        partition: PartitionIncarnation,
        start: u64,
    ) -> io::Result<()> {
        let is_decided =
            self.with_partition_state(partition, |progress| start <= progress.start_offset);
        assert!(
            is_decided || self.state().level == FeatureLevel::One,
            "the committed start offset is below {start}"
        );
        retry(|| self.engine_client.log(partition.id()).reset_to(start))
            .await
            .map_err(partition_error(partition))?;
        self.with_partition_state(partition, |it| {
            (it.stored_end_offset, it.committed_end_offset, it.end_of_batches_without_entries) =
                (start, start, 0)
        });
        Ok(())
    }

    /// Truncates every partition at the offset that `end` returns, but keeps committed batches. A
    /// node that may have lost Raft entries cannot tell which batches are committed, so it
    /// truncates nothing and records the excess batches as orphaned (without an entry).
    pub(super) async fn truncate_partitions(
        &self,
        end: impl Fn(&PartitionState) -> u64,
    ) -> io::Result<()> {
        self.lower_divergence_offsets(|progress| end(progress).max(progress.committed_end_offset))
            .await?;
        let beyond = |(partition, progress): (&PartitionIncarnation, &PartitionState)| {
            let end = end(progress).max(progress.committed_end_offset);
            (progress.stored_end_offset > end).then_some((*partition, end))
        };
        let truncations: Vec<_> = self.state().partitions.iter().filter_map(beyond).collect();
        for (partition, end) in
            truncations.into_iter().filter(|(partition, _)| self.is_current_incarnation(*partition))
        {
            if self.may_have_lost_entries() {
                self.with_partition_state(partition, |it| {
                    (it.end_of_batches_without_entries, it.stored_end_offset) =
                        (it.end_of_batches_without_entries.max(it.stored_end_offset), end)
                });
            } else {
                boxed(self.truncate_partition(partition, end, DiscardReason::BeyondRaftLogEnd))
                    .await?;
            }
        }
        Ok(())
    }

    /// Truncates the partition at `end`, which may be below the committed offset only if `why` is
    /// `FromAbandonedHistory`.
    pub(super) async fn truncate_partition(
        &self,
        partition: PartitionIncarnation,
        mut end: u64,
        why: DiscardReason,
    ) -> io::Result<()> {
        let (committed, physical_end) = self.with_partition_state(partition, |it| {
            (it.committed_end_offset, it.end_including_batches_without_entries())
        });
        let is_stale = matches!(why, DiscardReason::FromAbandonedHistory);
        assert!(
            end >= committed || is_stale,
            "{}: committed batches are truncated at {end}",
            partition.id()
        );
        if let DiscardReason::UnverifiableBelow(gap_end) = why {
            boxed(self.copy_to_quarantine(partition, end..gap_end, why)).await?;
            if physical_end <= end {
                return Ok(());
            }
        } else if is_stale {
            boxed(self.copy_to_quarantine(partition, end..physical_end, why)).await?;
        }
        let log = self.engine_client.log(partition.id());
        loop {
            // Record that the partition's history diverges at `end`. For stale batches, that was
            // recorded before this call.
            if !is_stale {
                self.record_new_history_fork(partition, end).await?;
            }
            match (retry(|| log.truncate_to(end)).await, why) {
                (Ok(_), _) => break,
                // `end` is inside a batch that came with a snapshot. That batch has replaced local
                // batches with other boundaries, which can no longer be committed. Retry at the
                // start of the batch.
                (Err(ControlError::Log(LogError::InsideBatch { start, .. })), _)
                    if self.has_staged_batches() =>
                {
                    end = start
                }
                // The engine refuses to truncate batches that consumers can already see. Such
                // batches are committed although the checkpoint does not show it, so keep them.
                // This can happen even after a restart: evicted batches count as visible, because
                // tiering evicts only visible batches.
                (
                    Err(ControlError::Log(LogError::Visible { visible, .. })),
                    DiscardReason::UnverifiableBelow(gap_end),
                ) if visible > end => {
                    end = visible.min(gap_end);
                    self.with_partition_state(partition, |progress| {
                        progress.mark_committed_up_to(end)
                    });
                    if end >= gap_end.min(physical_end) {
                        return self.mark_dir_with_latest_generation(partition).await;
                    }
                }
                (Err(error), _) => return Err(partition_error(partition)(error)),
            }
        }
        self.with_partition_state(partition, |progress| {
            (progress.stored_end_offset, progress.end_of_batches_without_entries) = (end, 0)
        });
        self.mark_dir_with_latest_generation(partition).await
    }

    /// Durably copies the partition's batches from `gap.start` on to its quarantine. The batches in
    /// `gap` that are only in the Raft WAL are copied too, because a snapshot purges the Raft WAL.
    /// Deleted offsets are left out.
    async fn copy_to_quarantine(
        &self,
        partition: PartitionIncarnation,
        gap: Range<u64>,
        why: DiscardReason,
    ) -> io::Result<()> {
        let (mut next, physical_end) = self.with_partition_state(partition, |it| {
            (gap.start.max(it.start_offset), it.end_including_batches_without_entries())
        });
        let inline =
            self.state().wal_batches_with_wal_offsets(partition, next.max(physical_end)..gap.end);
        if next >= physical_end && inline.is_empty() {
            return Ok(());
        }
        boxed(self.flush_partitions(&[partition])).await?;
        // Evicted batches are committed, and stay in the bucket.
        let bounds = retry(|| self.engine_client.log(partition.id()).bounds())
            .await
            .map_err(partition_error(partition))?;
        next = next.max(bounds.local_start);
        let mut copy = QuarantineWriter {
            dir: self.quarantine.lock().await.dir(partition.id()),
            written_start_offset_and_end: None,
        };
        while next < physical_end {
            match boxed(self.read_local(partition, next, READ_CHUNK_BYTES)).await? {
                ReadOutcome::Batches(batches) => {
                    for (header, body) in batches {
                        let batch = Batch::new(partition, &header);
                        copy.append(&batch, body).await?;
                        next = batch.end.offset;
                    }
                }
                ReadOutcome::DeletedBelow(resume) | ReadOutcome::MissingUpTo(resume) => {
                    next = resume.max(next + 1)
                }
            }
        }
        let mut inline_reader = InlineBatchReader::default();
        for (batch, at) in inline {
            copy.append(
                &batch,
                inline_reader.read_batch(&self.wal_client, at, batch.len as usize).await?,
            )
            .await?;
        }
        copy.finish(why).await
    }
}

/// A file in the quarantine `dir` that is being written.
struct QuarantineWriter {
    dir: PathBuf,
    /// The first offset and the end of the batches that were written to the file so far.
    written_start_offset_and_end: Option<(u64, PartitionLogEnd)>,
}

impl QuarantineWriter {
    async fn append(&mut self, batch: &Batch, body: Bytes) -> io::Result<()> {
        let dir = self.dir.clone();
        let path = self.dir.join(TEMP_FILE_NAME);
        let is_new = self.written_start_offset_and_end.is_none();
        self.written_start_offset_and_end = Some((
            self.written_start_offset_and_end.map_or(batch.base, |(first, _)| first),
            batch.end,
        ));
        let write = move || {
            if is_new {
                durable::create_dir(&dir, 0o755)?;
                proven::create(&path)?;
            }
            let written = proven::open_for_appending(&path)?.write_all(&body);
            // An incomplete copy must not keep the disk full.
            written.inspect_err(|_| drop(proven::remove_file(&path)))
        };
        let failed = |why| format!("cannot set batches aside in {}: {why}", self.dir.display());
        run_blocking(write).await.map_err(|why| io::Error::other(failed(why)))
    }

    /// Gives the file its final name. The name identifies the batches, so a retry overwrites only a
    /// copy of the same batches.
    async fn finish(self, why: DiscardReason) -> io::Result<()> {
        let Some((first, PartitionLogEnd { offset, timestamp })) =
            self.written_start_offset_and_end
        else {
            return Ok(());
        };
        let name = match why {
            DiscardReason::FromAbandonedHistory => {
                names::stale_batches_name(first, offset, timestamp)
            }
            _ => names::unproven_batches_name(first, offset, timestamp),
        };
        let temp_path = self.dir.join(TEMP_FILE_NAME);
        let path = self.dir.join(name);
        let install = move || Ok(durable::install(&temp_path, &path).map(|()| path)?);
        events::log_batches_quarantined(&run_blocking(install).await?);
        Ok(())
    }
}
