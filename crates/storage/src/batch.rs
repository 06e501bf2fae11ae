//! The types of an append: the verified batch, the requested durability level, and the
//! acknowledgement.

use bytes::Bytes;
use corelog_format::{
    Admitted, AsMessage, BATCH_HEADER_LEN, BatchHeader, BuildError, FormatError, admit_with,
    build_admitted,
};

use crate::error::AppendError;
use crate::scratch::Scratch;
use crate::sequence::Run;
use crate::truncation_watch::TruncationWatch;

/// The durability level at which an append is acknowledged.
///
/// | ack | the batch is | survives |
/// | --- | --- | --- |
/// | `Appended` | in the shard's memory, with its offset assigned | no crash; it is written within `flush_after`, if the device keeps up |
/// | `Written` | written to the device, but not synced | a process crash |
/// | `Durable` | written and synced | power loss |
///
/// A topic with `enforce_fsync` raises every ack to `Durable`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Ack {
    /// The batch is in memory and has its offset. A crash can lose it.
    Appended,
    /// The batch is written to the device. It survives a process crash, but a power loss can lose it.
    Written,
    /// The batch is written and synced. It survives a power loss.
    Durable,
}

/// A batch's new header, and its unchanged bytes.
pub(crate) struct StampedParts {
    pub(crate) encoded_header: [u8; BATCH_HEADER_LEN],
    pub(crate) header: BatchHeader,
    /// The whole batch, which still begins with the old header.
    pub(crate) bytes: Bytes,
}

/// A verified producer batch, ready to be sent to the shard that owns its partition. The bytes are
/// shared, not copied.
#[derive(Debug)]
pub struct AdmittedBatch {
    admitted: Admitted,
    bytes: Bytes,
    scratch_pool: Option<Scratch>,
    is_stamped: bool,
    required_incarnation_and_offset: Option<Position>,
    run: Option<Run>,
    truncation_watch: Option<TruncationWatch>,
}

/// The incarnation and offset at which a conditional append must be stored. It stays valid across
/// restarts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Position {
    /// The partition's incarnation, from `Catalog::incarnation`. Purging or recreating a topic changes it.
    pub incarnation: u64,
    /// The offset of the batch's first message.
    pub offset: u64,
}

impl AdmittedBatch {
    #[inline]
    fn new(admitted: Admitted, bytes: Bytes, scratch_pool: Option<Scratch>) -> Self {
        AdmittedBatch {
            admitted,
            bytes,
            scratch_pool,
            is_stamped: false,
            required_incarnation_and_offset: None,
            run: None,
            truncation_watch: None,
        }
    }

    /// Verifies that `bytes` is exactly one batch, checking the layout, the counts, the reserved
    /// zeros and both checksums in one pass (message-batches.md). An error names the invalid field
    /// and its position.
    pub fn admit(bytes: Bytes) -> Result<Self, FormatError> {
        let admitted = admit_with(&bytes, Vec::new())?;
        Ok(AdmittedBatch::new(admitted, bytes, None))
    }

    /// Like [`AdmittedBatch::admit`], but uses a buffer from `scratch`. The buffer is returned to
    /// `scratch` when the batch is stamped, or freed if the batch is never stamped.
    pub fn admit_in(bytes: Bytes, scratch: &Scratch) -> Result<Self, FormatError> {
        if !Admitted::needs_scratch(&bytes) {
            return AdmittedBatch::admit(bytes);
        }
        let admitted = admit_with(&bytes, scratch.take_checksum_buffer())?;
        Ok(AdmittedBatch::new(admitted, bytes, Some(scratch.clone())))
    }

    /// Encodes `messages` as one batch, hashing each only once. It uses `scratch` like
    /// [`AdmittedBatch::admit_in`], and also for the bytes of a large batch.
    pub fn build_in(
        messages: impl IntoIterator<Item: AsMessage>,
        scratch: &Scratch,
    ) -> Result<Self, BuildError> {
        let (bytes, admitted) = build_admitted(
            messages,
            |len| scratch.take_batch_buffer(len),
            || scratch.take_checksum_buffer(),
        )?;
        let bytes = scratch.share_batch(bytes);
        let scratch = Admitted::needs_scratch(&bytes).then(|| scratch.clone());
        Ok(AdmittedBatch::new(admitted, bytes, scratch))
    }

    /// The batch's bytes as they were admitted, without the offset and timestamp that the log
    /// assigns.
    pub fn bytes(&self) -> &Bytes {
        &self.bytes
    }

    /// Marks the batch as already stamped, so that it keeps the partition id, offset and timestamp
    /// in its header. It is then stored verbatim, and only if these values follow on from the log's
    /// last batch.
    #[must_use]
    pub fn already_stamped(self) -> Self {
        AdmittedBatch { is_stamped: true, ..self }
    }

    /// Makes the append conditional: the batch is stored at `position` or not at all.
    #[must_use]
    pub fn only_at(self, position: Position) -> Self {
        AdmittedBatch { required_incarnation_and_offset: Some(position), ..self }
    }

    /// Makes a conditional append fail if `watch` has seen a truncation at or below its offset.
    #[must_use]
    pub fn unless_truncated(self, watch: TruncationWatch) -> Self {
        AdmittedBatch { truncation_watch: Some(watch), ..self }
    }

    /// Makes the append part of `run`: it is refused after an earlier failure of that run, and its
    /// own refusal ends the run.
    #[must_use]
    pub fn in_run(self, run: Run) -> Self {
        AdmittedBatch { run: Some(run), ..self }
    }

    /// The argument of [`AdmittedBatch::in_run`].
    pub fn run(&self) -> Option<&Run> {
        self.run.as_ref()
    }

    /// The error of an earlier append in the batch's run.
    pub(crate) fn earlier_failure(&self) -> Option<AppendError> {
        self.run.as_ref()?.failure()
    }

    pub(crate) fn matches_required_offset(&self, offset: u64) -> bool {
        self.required_incarnation_and_offset.is_none_or(|position| position.offset == offset)
    }

    /// Fails if the position of a conditional append refers to messages that were since replaced.
    #[inline]
    pub(crate) fn check_history(
        &self,
        incarnation: impl FnOnce() -> u64,
    ) -> Result<(), AppendError> {
        let Some(position) = self.required_incarnation_and_offset else { return Ok(()) };
        if position.incarnation != incarnation() {
            return Err(AppendError::Replaced);
        }
        let end = self.truncation_watch.as_ref().and_then(|it| it.has_deleted(position.offset));
        end.map_or(Ok(()), |end| Err(AppendError::Truncated { end }))
    }

    /// The batch's header, if the batch is already stamped and is to be stored verbatim.
    pub(crate) fn stamped_header(&self) -> Option<&BatchHeader> {
        self.is_stamped.then(|| self.admitted.header())
    }

    /// Length of the batch in bytes, header included.
    pub fn len(&self) -> usize {
        self.bytes.len()
    }

    /// Always false, because a batch contains at least its header.
    pub fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    /// Messages in the batch, at least one.
    pub fn message_count(&self) -> u32 {
        self.admitted.message_count()
    }

    /// Assigns the partition, offset and timestamp.
    #[inline]
    pub(crate) fn stamp(
        mut self,
        partition_id: u32,
        base_offset: u64,
        base_timestamp: u64,
    ) -> StampedParts {
        assert!(self.matches_required_offset(base_offset), "the condition was checked");
        let header = self.admitted.stamp(u64::from(partition_id), base_offset, base_timestamp);
        let fields = *self.admitted.header();
        if let Some(scratch) = self.scratch_pool {
            scratch.return_checksum_buffer(self.admitted.into_scratch());
        }
        StampedParts { encoded_header: header, header: fields, bytes: self.bytes }
    }
}

/// The acknowledgement of an append.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Appended {
    /// Offset of the batch's first message; message `i` has `base_offset + i`.
    pub base_offset: u64,
    /// Time of the append, microseconds since the Unix epoch, strictly increasing in a partition.
    pub base_timestamp: u64,
    /// Messages in the batch.
    pub message_count: u32,
}

/// The callback that receives the result of one append. It is called exactly once, on the
/// partition's thread. It must not block and must not call back into the partition.
pub trait AppendResponder: 'static {
    /// Receives the result of the append.
    fn respond(self, result: Result<Appended, AppendError>);
}
