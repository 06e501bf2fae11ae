//! The calls that replicate one partition's log.

use std::ops::Range;
use std::pin::Pin;
use std::sync::Arc;

use bytes::Bytes;
use corelog_format::{BATCH_HEADER_LEN, FormatError, admit};
use corelog_shard::{
    AppendCall, Call, ControlError, OffsetError, PartitionId, PollCall, PollError,
};
use corelog_storage::{
    Ack, ConsumerKey, Coordinator, Cut, Deletion, LogBounds, LossQuery, PlannedStart, RepairSource,
    RetentionHold, SourceError,
};

use crate::api::client::Client;
use crate::api::poll::Poll;

/// One partition's log, for [replication](crate::replication); from [`Client::log`].
///
/// Calls take effect in the order in which they are made, together with those of the [`Client`], and
/// share its limits. Await the result or call [`Call::wait`]; dropping it does not cancel the request.
/// A read that is in flight during a truncation or reset sees the log before or after it, and a long
/// poll may return empty. Once the partition is deleted, calls fail with `UnknownPartition`, even if its id is reused.
#[derive(Clone)]
pub struct Log {
    client: corelog_shard::Client,
    id: PartitionId,
    is_state_machine: bool,
}

impl Client {
    /// The replication primitives of `partition`.
    pub fn log(&self, partition: PartitionId) -> Log {
        let is_state_machine = self.control.is_state_machine;
        Log { client: self.shard_client.pinned(), id: partition, is_state_machine }
    }

    /// Disables local retention decisions. Retention instead notifies `coordinator`, which agrees
    /// on a new start offset with the other replicas ([`Log::plan_start`], [`Log::set_start`]).
    /// Partitions without a [source of their own](Log::set_repair_source) are repaired from the
    /// coordinator's source.
    ///
    /// The setting is not persisted. Call this before any message is made visible.
    pub fn set_coordinator(&self, coordinator: Arc<dyn Coordinator>) {
        self.control.retention_coordinator.set(coordinator);
    }
}

impl Log {
    /// Reads whole batches exactly as they are stored, including those above the visible end and those
    /// below the [visible start](LogBounds::visible_start).
    ///
    /// The first batch is the one that contains the position of `poll`, and `max_messages` is rounded
    /// up to a whole batch. No offset is committed, and a gap is always an error. As with polls, a
    /// batch is returned only once it has the level that its append requested. On a replica, the
    /// topic's lowest level is enough.
    pub fn read_batches(&self, poll: Poll) -> PollCall {
        self.client.read_batches(self.id, poll.into())
    }

    /// Verifies one stamped batch and stores it byte for byte.
    ///
    /// # Errors
    /// As [`Client::append`]. A batch must carry this partition's number, begin at the end of the
    /// log and be later than the last batch; otherwise it is refused with `WrongPartition`,
    /// `WrongOffset` or `WrongTimestamp`. Segments that were adopted from a server whose clock went
    /// backwards therefore cannot be mirrored.
    pub fn append_stamped(&self, batch: impl Into<Bytes>, ack: Ack) -> AppendCall {
        self.client.append_stamped(self.id, batch.into(), ack)
    }

    /// Returns the log's start, visible end, end and last timestamp. Appends that have not been
    /// assigned an offset yet are not included; [`Client::flush`] waits for them.
    pub fn bounds(&self) -> Call<LogBounds, ControlError> {
        self.client.bounds(self.id)
    }

    /// Every consumer and group with its stored offset.
    pub fn offsets(&self) -> Call<Vec<(ConsumerKey, u64)>, OffsetError> {
        self.client.offsets(self.id)
    }

    /// Returns where the log would begin after `deletion`, or `None` if no segment would be
    /// deleted. This call deletes nothing.
    pub fn plan_start(&self, deletion: Deletion) -> Call<Option<PlannedStart>, ControlError> {
        self.client.plan_start(self.id, deletion)
    }

    /// The consumers and groups whose stored offsets keep [`Client::delete_segments`] from deleting
    /// `count` segments. The slowest comes first, and at most 16 are returned.
    pub fn holders(&self, count: u32) -> Call<Vec<RetentionHold>, ControlError> {
        self.client.holders(self.id, count)
    }

    /// Hides the messages below `start` from polls, and deletes the segments wholly below it. A value
    /// below an earlier one has no effect.
    ///
    /// The start is stored as by [`Client::delete_before`], up to the visible end. Later messages below
    /// it are hidden and deleted likewise, but only until the engine closes.
    ///
    /// A [state machine](crate::EngineBuilder::state_machine) stores the start only in its backups,
    /// because the embedder's log records it. There, set it again after the engine opens.
    ///
    /// # Errors
    /// [`ControlError::Trim`] if the start could not be stored. The messages are hidden nevertheless.
    pub fn set_start(&self, start: u64) -> Call<LogBounds, ControlError> {
        match self.is_state_machine {
            true => self.client.set_start(self.id, start),
            false => self.client.store_start(self.id, start),
        }
    }

    /// Makes a replica's messages below `end` visible to polls, stored offsets and retention,
    /// including those that are appended later. A value below an earlier one has no effect.
    ///
    /// The visible end is not stored: after the engine opens, nothing is visible.
    pub fn set_visible(&self, end: u64) -> Call<LogBounds, ControlError> {
        self.client.set_visible(self.id, end)
    }

    /// Removes the batches from offset `end` on, durably. `end` must be a batch boundary, and not
    /// below the visible end. Stored consumer offsets beyond the new end are lowered.
    ///
    /// `end` may be inside or after a damaged range. The intact batches below `end` are then kept,
    /// and the remaining offsets below it become [a hole](Log::expect_offsets) that is filled by
    /// repair.
    ///
    /// A crash before this completes may leave some of those batches, without gaps unless the log was
    /// damaged; repeat the call.
    ///
    /// # Errors
    /// `Log` means that nothing changed. After `PartitionFailed` the log is as after a crash: call
    /// [`Client::reopen_partition`], set the visible end again and repeat the call.
    pub fn truncate_to(&self, end: u64) -> Call<LogBounds, ControlError> {
        self.client.cut(self.id, Cut::Truncate(end))
    }

    /// Removes every batch and continues the log at `offset`, durably. `offset` must not be below the
    /// visible end. Use it when the source no longer has the batch that this log needs next.
    ///
    /// A crash before this completes leaves the new, empty log or a prefix of the old one.
    ///
    /// # Errors
    /// As [`Log::truncate_to`].
    pub fn reset_to(&self, offset: u64) -> Call<LogBounds, ControlError> {
        self.client.cut(self.id, Cut::Reset(offset))
    }

    /// Durably extends a replica's log to cover `offsets`, whose ends must be batch boundaries. If
    /// the log begins above `offsets.start`, its start moves down to that offset. If it ends below
    /// `offsets.end`, its end moves up to that offset. Nothing is deleted. Pass `u64::MAX` as the
    /// start, or 0 as the end, to leave that side alone.
    ///
    /// The added offsets are a hole, which is filled from the [repair
    /// source](Log::set_repair_source). Until then polls are served from that source, or fail with
    /// `Corrupt` and an offset to resume at.
    ///
    /// # Errors
    /// As [`Log::truncate_to`].
    pub fn expect_offsets(&self, offsets: Range<u64>) -> Call<LogBounds, ControlError> {
        self.client.expect_offsets(self.id, offsets)
    }

    /// The offsets whose loss was [accepted](crate::repair::accept_loss), for [`RepairSource::accepted_loss`].
    ///
    /// # Errors
    /// The partition is unavailable.
    pub async fn accepted_losses(&self) -> Result<Vec<Range<u64>>, ControlError> {
        let accepted = self.client.losses(self.id, LossQuery::Accepted).await?;
        Ok(accepted.into_iter().map(|loss| loss.offsets).collect())
    }

    /// Records durably that the loss of `offsets` was accepted on another replica. Nothing is
    /// verified or deleted, and polls skip only the messages that no copy can serve.
    ///
    /// # Errors
    /// The partition is unavailable, or cannot store the decision.
    pub async fn adopt_loss(&self, offsets: Range<u64>) -> Result<(), ControlError> {
        self.client.losses(self.id, LossQuery::Adopt(offsets)).await.map(drop)
    }

    /// Repairs damaged or missing batches from `source`, such as another engine's `Log`, and serves polls
    /// from it meanwhile. A bucket is tried first. The source must hold the same incarnation.
    ///
    /// The source is not stored: set it again after the engine opens, and after a purge or `PartitionFailed`.
    pub fn set_repair_source(
        &self,
        source: Option<Arc<dyn RepairSource>>,
    ) -> Call<LogBounds, ControlError> {
        self.client.set_repair_source(self.id, source)
    }
}

/// Serves this log's visible batches to repair another log.
impl RepairSource for Log {
    fn read(&self, offset: u64) -> Pin<Box<dyn Future<Output = Result<Bytes, SourceError>>>> {
        use corelog_storage::PollError::{Corrupt, Unreadable};
        let log = self.clone();
        Box::pin(async move {
            let bounds =
                log.bounds().await.map_err(|why| SourceError::Unavailable(why.to_string()))?;
            let visible = u32::try_from(bounds.visible.saturating_sub(offset)).unwrap_or(u32::MAX);
            match log
                .read_batches(Poll::offset(offset).max_messages(visible).max_bytes(1 << 20))
                .await
            {
                Ok(records) if offset < bounds.start || records.first_offset() > Some(offset) => {
                    Err(SourceError::Deleted)
                }
                Ok(records) if records.is_empty() => Err(SourceError::Behind),
                Ok(records) => Ok(records.slices().concat().into()),
                Err(PollError::Storage(Corrupt { .. } | Unreadable { .. })) => {
                    Err(SourceError::Damaged)
                }
                Err(why) => Err(SourceError::Unavailable(why.to_string())),
            }
        })
    }
}

/// Verifies a producer's batch and stamps it in place, as a leader does before it replicates it.
/// `base_timestamp` is in microseconds since the Unix epoch.
///
/// # Errors
/// `batch` is not exactly one valid batch. It is unchanged.
pub fn stamp(
    batch: &mut [u8],
    partition: PartitionId,
    base_offset: u64,
    base_timestamp: u64,
) -> Result<(), FormatError> {
    let header = admit(batch)?.stamp(partition.partition.into(), base_offset, base_timestamp);
    batch[..BATCH_HEADER_LEN].copy_from_slice(&header);
    Ok(())
}
