//! Finds the valid batches of a segment, in a file or in any other stream of its bytes.

use std::ops::Range;
use std::vec;

use corelog_format::tier::{Found, Walk};
use corelog_format::{BatchHeader, FormatError, IndexEntry};
use corelog_io::task::BoxFuture;
use corelog_io::{BLOCK, File, IoError, align_up};

/// Bytes that are read and verified at once.
pub(crate) const READ_CHUNK_BYTES: u64 = 256 << 10;
/// The filler for unreadable bytes. It is not zero, because a batch might really contain zeros
/// there and pass verification.
pub(crate) const UNREADABLE_FILL_BYTE: u8 = 0xa5;
/// The maximum number of valid runs that are recorded. Later batches count as damaged.
const VALID_BATCH_RUNS_MAX: usize = 4096;

/// Limits the rate of a long read. It is awaited with the length of each piece, and an error from it
/// aborts the read.
pub(crate) type Throttle<'a> = dyn Fn(u64) -> BoxFuture<'a, Result<(), IoError>> + 'a;

/// The part of a segment's file that an audit reads.
#[derive(Debug, Clone)]
pub(crate) struct SegmentExtent {
    /// The offsets that the file should hold.
    pub(crate) offsets: Range<u64>,
    /// The number of bytes to read from the start of the file; `u64::MAX` for all of them.
    pub(crate) bytes: u64,
}

impl SegmentExtent {
    /// The whole file of a sealed segment.
    pub(crate) fn sealed(offsets: Range<u64>) -> Self {
        SegmentExtent { offsets, bytes: u64::MAX }
    }

    pub(crate) fn is_sealed(&self) -> bool {
        self.bytes == u64::MAX
    }
}

/// A sequence of consecutive valid batches.
#[derive(Debug, Clone)]
pub(crate) struct ValidBatchRun {
    pub(crate) offsets: Range<u64>,
    pub(crate) positions: Range<u64>,
    pub(crate) last_header: BatchHeader,
}

/// The result of verifying one copy of a segment.
#[derive(Debug, Default)]
pub(crate) struct SegmentAudit {
    /// The runs of valid batches, in ascending order.
    pub(crate) runs: Vec<ValidBatchRun>,
    /// The timestamp of the first valid batch.
    pub(crate) first_timestamp: Option<u64>,
    /// The length of the copy.
    pub(crate) segment_len: u64,
    /// Set if some of the data that seems damaged is in a newer format.
    pub(crate) newer_format: Option<FormatError>,
}

impl SegmentAudit {
    /// Whether the file is missing, is empty, or consists of one run of valid batches.
    pub(crate) fn has_no_bad_bytes(&self) -> bool {
        self.segment_len == 0
            || matches!(&self.runs[..], [run] if run.positions == (0..self.segment_len))
    }

    /// Audits `extent` of `file`, which must have that many bytes.
    pub(crate) async fn of_file<F: File>(
        file: &F,
        partition_id: u32,
        extent: SegmentExtent,
        hints: Vec<IndexEntry>,
        pace: &Throttle<'_>,
    ) -> Result<SegmentAudit, IoError> {
        let SegmentExtent { offsets, bytes } = extent;
        let mut audit = SegmentAudit { segment_len: bytes, ..SegmentAudit::default() };
        let mut walk = Walk::new(partition_id, offsets, 0..bytes, hints);
        let mut at = 0;
        let mut unreadable_below = 0;
        while at < bytes {
            let step = if at < unreadable_below { BLOCK as u64 } else { READ_CHUNK_BYTES };
            let len = step.min(bytes - at);
            let mut feed = |read: &[u8]| {
                walk.feed(&read[..read.len().min(len as usize)], &mut |found| {
                    audit.record_batch_or_lost_range(&found)
                });
            };
            match file.read_at(at, align_up(len) as usize).await {
                Ok(read) => feed(read.as_ref()),
                Err(error) if !error.is_unreadable() => return Err(error),
                Err(_) if at < unreadable_below => feed(&[UNREADABLE_FILL_BYTE; BLOCK]),
                Err(_) => {
                    unreadable_below = at + len;
                    continue;
                }
            }
            at += len;
            pace(len).await?;
        }
        walk.finish(&mut |found| audit.record_batch_or_lost_range(&found));
        Ok(audit)
    }

    /// Runs `audit`, and runs it again if offsets are missing, so that one bad read does not make a
    /// good copy count as damaged. Returns `None` if the second run misses batches that the first
    /// run found.
    pub(crate) async fn run_twice_if_damaged<E>(
        offsets: Range<u64>,
        audit: impl AsyncFn() -> Result<SegmentAudit, E>,
    ) -> Result<Option<SegmentAudit>, E> {
        let first = audit().await?;
        if first.lost_offsets(offsets.clone()).next().is_none() {
            return Ok(Some(first));
        }
        let second = audit().await?;
        Ok(second.has_all_valid_batches_of(&first, offsets).then_some(second))
    }

    /// Records the next batch or lost range that a walk has found.
    pub(crate) fn record_batch_or_lost_range(&mut self, found: &Found) {
        let (last_header, position) = match found {
            Found::Batch(header, position) => (*header, *position),
            Found::Lost(lost) => {
                self.newer_format =
                    self.newer_format.or(Some(lost.why).filter(FormatError::is_newer_format));
                return;
            }
        };
        self.first_timestamp.get_or_insert(last_header.base_timestamp);
        let offsets = offsets_of(&last_header);
        let positions = position..position + last_header.batch_length;
        if let Some(run) = self.runs.last_mut()
            && (run.offsets.end, run.positions.end) == (offsets.start, position)
        {
            (run.offsets.end, run.positions.end, run.last_header) =
                (offsets.end, positions.end, last_header);
        } else if self.runs.len() < VALID_BATCH_RUNS_MAX {
            self.runs.push(ValidBatchRun { offsets, positions, last_header });
        }
    }

    /// The ranges of `offsets` that have no valid batch.
    pub(crate) fn lost_offsets(&self, offsets: Range<u64>) -> vec::IntoIter<Range<u64>> {
        let starts = [0].into_iter().chain(self.runs.iter().map(|run| run.offsets.end));
        let ends = self.runs.iter().map(|run| run.offsets.start).chain([u64::MAX]);
        let clip = move |(start, end): (u64, u64)| start.max(offsets.start)..end.min(offsets.end);
        Vec::from_iter(starts.zip(ends).map(clip).filter(|lost| !lost.is_empty())).into_iter()
    }

    /// Whether every batch within `offsets` that is valid in `other` is also valid in this copy.
    pub(crate) fn has_all_valid_batches_of(
        &self,
        other: &SegmentAudit,
        offsets: Range<u64>,
    ) -> bool {
        self.lost_offsets(offsets).all(|lost| other.lost_offsets(lost.clone()).next() == Some(lost))
    }
}

/// The offsets of a verified batch.
pub(crate) fn offsets_of(header: &BatchHeader) -> Range<u64> {
    header.base_offset..header.base_offset.saturating_add(header.message_count.into())
}
