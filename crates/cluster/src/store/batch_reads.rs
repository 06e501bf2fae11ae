//! Reads batches from this node's partitions or from a peer's, and serves the peers' reads.

use std::io;
use std::ops::Range;

use bytes::Bytes;
use corelog::Poll;
use corelog::internal::Condition;
use corelog::internal::format::{BatchHeader, UnverifiedBatch};

use super::Store;
use super::engine_calls::{offset_after_damage, partition_error, retry};
use super::wal::InlineBatchReader;
use crate::entry::{Batch, FeatureLevel, PartitionIncarnation, batch_of};
use crate::net::peers::{PeerQuery, QueryResponse};
use crate::tasks::boxed;

const RESPONSE_TARGET_BYTES: usize = 1 << 20;

/// The result of reading a partition at an offset.
pub(crate) enum ReadOutcome {
    /// The batch that holds the offset, and possibly later ones.
    Batches(Vec<(BatchHeader, Bytes)>),
    /// Everything below this offset was deleted.
    DeletedBelow(u64),
    /// The batches up to this offset are damaged or missing.
    MissingUpTo(u64),
}

/// Iterates over the batches in `bytes`, up to the first that fails verification.
pub(crate) fn verified_batches(bytes: Bytes) -> impl Iterator<Item = (BatchHeader, Bytes)> {
    split_batches(bytes).take_while(|(_, batch)| {
        UnverifiedBatch::new(batch).and_then(UnverifiedBatch::verify_stored).is_ok()
    })
}

fn split_batches(mut bytes: Bytes) -> impl Iterator<Item = (BatchHeader, Bytes)> {
    std::iter::from_fn(move || {
        let header = *UnverifiedBatch::split_first(&bytes).ok()?.0.header();
        Some((header, bytes.split_to(header.batch_length as usize)))
    })
}

impl Store {
    /// Reads about `bytes` from this node's partition, including batches that are not visible to
    /// consumers yet.
    pub(super) async fn read_local(
        &self,
        partition: PartitionIncarnation,
        offset: u64,
        bytes: usize,
    ) -> io::Result<ReadOutcome> {
        let Some(log) = self.partition_log(partition) else {
            return Ok(ReadOutcome::DeletedBelow(u64::MAX));
        };
        let result = match retry(|| log.read_batches(Poll::offset(offset).max_bytes(bytes))).await {
            Ok(records) if records.first_offset().is_some_and(|first| first <= offset) => {
                // Copy the bytes, because a slow receiver must not hold the engine's buffers.
                return Ok(ReadOutcome::Batches(
                    split_batches(records.slices().concat().into()).collect(),
                ));
            }
            Ok(records) => Ok(records.first_offset().unwrap_or(records.end_offset())),
            Err(error) => Err(error),
        };
        let level = self.state().level;
        let start = self.with_partition_state(partition, |progress| progress.start_offset);
        match result {
            _ if !self.is_current_incarnation(partition) => Ok(ReadOutcome::DeletedBelow(u64::MAX)),
            _ if offset < start => Ok(ReadOutcome::DeletedBelow(start)),
            // Feature level 1 stores no committed start offsets, so everything below the first
            // local offset counts as deleted.
            Ok(first) if first > offset && level == FeatureLevel::One => {
                Ok(ReadOutcome::DeletedBelow(first))
            }
            Ok(first) => {
                Ok(ReadOutcome::MissingUpTo(if first > offset { first } else { u64::MAX }))
            }
            Err(error) => offset_after_damage(&error)
                .map(ReadOutcome::MissingUpTo)
                .ok_or_else(|| partition_error(partition)(error)),
        }
    }

    /// Reads committed batches at `offset` from this node's partition, or else from its quarantine.
    async fn read_local_or_quarantined(
        &self,
        partition: PartitionIncarnation,
        offset: u64,
        bytes: usize,
    ) -> io::Result<ReadOutcome> {
        let local = boxed(self.read_local(partition, offset, bytes)).await?;
        let ReadOutcome::MissingUpTo(_) = local else { return Ok(local) };
        Ok(self
            .committed_batches_in_quarantine(partition, offset)
            .await
            .map_or(local, ReadOutcome::Batches))
    }

    /// Reads about `bytes` of committed batches at `offset`, from this node or from any peer that
    /// has an intact copy.
    pub(crate) async fn read_committed_from_any_node(
        &self,
        partition: PartitionIncarnation,
        offset: u64,
        bytes: usize,
    ) -> io::Result<ReadOutcome> {
        let start = self.with_partition_state(partition, |progress| progress.start_offset);
        if offset < start {
            return Ok(ReadOutcome::DeletedBelow(start));
        }
        let local = self.read_local_or_quarantined(partition, offset, bytes).await;
        if matches!(local, Ok(ReadOutcome::MissingUpTo(_)) | Err(_)) {
            let found = self.peers.fetch_batches(&PeerQuery::Committed(partition, offset)).await;
            let batches: Vec<_> = verified_batches(found.unwrap_or_default()).collect();
            if batches.first().is_some_and(|(first, _)| first.base_offset == offset) {
                return Ok(ReadOutcome::Batches(batches));
            }
        }
        local
    }

    /// Unlike [`Store::with_partition_state`], this adds no state for a partition that a peer names.
    fn committed_end_offset(&self, partition: PartitionIncarnation) -> u64 {
        self.state().partitions.get(&partition).map_or(0, |it| it.committed_end_offset)
    }

    /// Responds to [`PeerQuery::Committed`].
    pub(crate) async fn serve_committed_batches(
        &self,
        partition: PartitionIncarnation,
        offset: u64,
    ) -> QueryResponse {
        let committed = self.committed_end_offset(partition);
        if offset >= committed {
            return QueryResponse::Behind;
        }
        build_response(
            self.read_local_or_quarantined(partition, offset, RESPONSE_TARGET_BYTES).await,
            |header| header.base_offset < committed,
        )
    }

    /// Responds to [`PeerQuery::AcceptedLoss`].
    pub(crate) async fn serve_offsets_accepted_as_lost(
        &self,
        partition: PartitionIncarnation,
        offset: u64,
    ) -> QueryResponse {
        let committed = self.committed_end_offset(partition);
        let Some(log) = self.partition_log(partition).filter(|_| offset < committed) else {
            return QueryResponse::Behind;
        };
        match log.accepted_losses().await {
            Ok(all) => QueryResponse::AcceptedLoss(all.into_iter().find(|it| it.contains(&offset))),
            Err(error) => QueryResponse::Failed(error.to_string()),
        }
    }

    /// Responds to [`PeerQuery::AdoptLoss`].
    pub(crate) async fn record_offsets_accepted_as_lost(
        &self,
        partition: PartitionIncarnation,
        offsets: Range<u64>,
    ) -> QueryResponse {
        let Some(log) = self.partition_log(partition) else { return QueryResponse::Behind };
        match retry(|| log.adopt_loss(offsets.clone())).await {
            Ok(()) => QueryResponse::AcceptedLoss(Some(offsets)),
            Err(error) => QueryResponse::Failed(error.to_string()),
        }
    }

    /// Updates the count of messages that the engine still has to verify or copy from the peers.
    pub(crate) async fn recount_missing_messages(&self) -> io::Result<()> {
        let before = self.state().missing_messages;
        let stats = retry(|| self.engine_client.stats()).await.map_err(io::Error::other)?;
        let all = || stats.shards.iter().flat_map(|shard| &shard.partitions).map(|(_, it)| it);
        // A partition that is being reopened does not report its missing messages, so keep at least
        // the previous count.
        let least = if all().any(|it| it.condition == Condition::Closed) { before } else { 0 };
        let counted = least.max(all().map(|it| it.missing_messages).sum());
        let mut state = self.state();
        state.missing_messages = state.missing_messages - before + counted;
        Ok(())
    }

    /// Responds to [`PeerQuery::Batch`]. The responses `Damaged` and `Deleted` imply that this node
    /// has the entry, but not its batch.
    pub(crate) async fn serve_batch_of_entry(&self, index: u64, wanted: &Batch) -> QueryResponse {
        let held = self.state().entries_by_index.get(&index).and_then(|slot| {
            let is_same = batch_of(&slot.entry)?.checksum == wanted.checksum;
            is_same.then(|| slot.wal_offset.filter(|_| slot.is_batch_stored_in_wal))
        });
        if let Some(Some(at)) = held
            && let Ok(body) = InlineBatchReader::default()
                .read_batch(&self.wal_client, at, wanted.len as usize)
                .await
        {
            return QueryResponse::Batches(body);
        }
        let has_entry = held.is_some() || index < self.state().next_to_apply();
        let local = boxed(self.read_local(wanted.partition, wanted.base, 1)).await;
        match build_response(local, |header| wanted.matches_header(header)) {
            found @ QueryResponse::Batches(_) => found,
            _ if let Some(body) = self.quarantined_batch(wanted).await => {
                QueryResponse::Batches(body)
            }
            QueryResponse::Damaged | QueryResponse::Deleted if !has_entry => QueryResponse::Behind,
            response => response,
        }
    }
}

fn build_response(
    read: io::Result<ReadOutcome>,
    is_wanted: impl Fn(&BatchHeader) -> bool,
) -> QueryResponse {
    match read {
        Ok(ReadOutcome::Batches(batches)) => {
            let wanted = batches.into_iter().take_while(|(header, _)| is_wanted(header));
            let bytes = wanted.map(|(_, batch)| batch).collect::<Vec<_>>().concat();
            if bytes.is_empty() {
                QueryResponse::Behind
            } else {
                QueryResponse::Batches(bytes.into())
            }
        }
        Ok(ReadOutcome::DeletedBelow(_)) => QueryResponse::Deleted,
        Ok(ReadOutcome::MissingUpTo(_)) => QueryResponse::Damaged,
        Err(error) => QueryResponse::Failed(error.to_string()),
    }
}
