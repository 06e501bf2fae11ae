//! Describes sealed segments for retention: their offsets, their length and the timestamp of their
//! last batch.

use std::ops::Range;
use std::rc::Rc;

use corelog_format::IndexEntry;
use corelog_format::tier::RemoteSegment;
use corelog_io::task::boxed;
use corelog_io::{File, IoError, Open, Platform, found};

use super::Partition;
use super::files::LogFiles;
use crate::batch::AppendResponder;
use crate::resources::FileOf;
use crate::segment::scanner::{LocatedBatch, find_batch_with_last_offset};
use crate::segment::set::SealedInfo;

/// A sealed segment. It holds the messages from `first_offset` up to, but excluding, `end_offset`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct SealedSegment {
    /// Offset of its first message, which is its file name.
    pub first_offset: u64,
    /// The first offset of the next segment. A [`Partition::trim`] up to this offset deletes this
    /// segment.
    pub end_offset: u64,
    /// The length of its log file in bytes, or `None` if that could not be determined.
    pub bytes: Option<u64>,
    /// The `base_timestamp` of its last batch, in microseconds since the epoch. No batch of the
    /// segment is newer. If the end of the segment cannot be read, this is the timestamp of the
    /// log's last batch.
    ///
    /// Timestamps assigned by another server may decrease. For such batches, this is the latest
    /// timestamp after the segment's last index entry, and [`Partition::retain`] also checks the
    /// earlier batches.
    pub last_timestamp: u64,
}

impl SealedSegment {
    pub(super) fn from_remote(object: &RemoteSegment) -> Self {
        let RemoteSegment { base, end, bytes, last_timestamp, .. } = *object;
        SealedSegment { first_offset: base, end_offset: end, bytes: Some(bytes), last_timestamp }
    }
}

impl<P: Platform, A: AppendResponder> Partition<P, A> {
    /// Returns the sealed segments, oldest first, including segments that are only in the object
    /// store.
    ///
    /// The first call reads the index and the last index step of each segment that was sealed
    /// before the partition was opened. Later calls do no I/O. Cancel-safe.
    pub async fn sealed_segments(&self) -> Vec<SealedSegment> {
        let local = boxed(self.inner.files.local_sealed_segments()).await;
        self.inner.files.verify_suspected_segments();
        let Some(remote) = &self.inner.view.remote else { return local };
        let first = self.inner.view.segments.borrow().first_base_offset();
        let evicted = remote.evicted_segments(first);
        let evicted = evicted.iter().map(SealedSegment::from_remote);
        evicted.chain(local.into_iter().filter(|segment| segment.first_offset >= first)).collect()
    }
}

/// A segment's open file.
pub(super) struct FileWithLen<P: Platform> {
    pub(super) file: Rc<FileOf<P>>,
    pub(super) len: u64,
}

/// What is known about a sealed segment's file.
#[derive(Default)]
struct MeasuredFile {
    bytes: Option<u64>,
    /// `None` if the end of the file is damaged or was not read.
    last_timestamp: Option<u64>,
}

/// No batch that this server has written below `offset` is newer than `timestamp`.
#[derive(Clone, Copy)]
struct TimedOffset {
    offset: u64,
    timestamp: u64,
}

impl<P: Platform> LogFiles<P> {
    /// The sealed segments that have local files.
    pub(super) async fn local_sealed_segments(&self) -> Vec<SealedSegment> {
        let firsts: Vec<u64> = self.segments.borrow().first_offsets().collect();
        let mut sealed = Vec::with_capacity(firsts.len());
        for pair in firsts.windows(2) {
            let first_offset = pair[0];
            let end_offset = pair[1];
            let known = self.segments.borrow().sealed_info(first_offset);
            let MeasuredFile { bytes, last_timestamp } = match known {
                Some(info) => MeasuredFile {
                    bytes: Some(info.bytes),
                    last_timestamp: Some(info.last_timestamp),
                },
                None => {
                    let measured = self.measure_sealed_file(first_offset, end_offset).await;
                    if let Ok(MeasuredFile { bytes, .. }) = measured {
                        self.segments.borrow_mut().set_file_bytes(first_offset, bytes.unwrap_or(0));
                    }
                    // A replica expects holes, and looks for them once it has peers.
                    if matches!(measured, Ok(MeasuredFile { last_timestamp: None, .. }))
                        && !self.shared.has_replicas()
                    {
                        self.suspect_segment(first_offset);
                    }
                    measured.unwrap_or_default()
                }
            };
            // The segment may have been trimmed while this task was waiting for I/O.
            if first_offset < self.segments.borrow().first_base_offset() {
                continue;
            }
            if let (Some(bytes), Some(last_timestamp)) = (bytes, last_timestamp) {
                let info = SealedInfo { bytes, last_timestamp };
                self.segments.borrow_mut().set_sealed_info(first_offset, info);
            }
            let log_last_timestamp = self.writer_view.appended_end().last_timestamp;
            let last_timestamp = last_timestamp.unwrap_or(log_last_timestamp);
            sealed.push(SealedSegment { first_offset, end_offset, bytes, last_timestamp });
        }
        sealed
    }

    /// Records the length of each sealed file whose length is not known yet, without reading it.
    pub(super) async fn measure_sealed_file_lens(&self) {
        let unmeasured: Vec<u64> = {
            let segments = self.segments.borrow();
            let lens = segments.first_offsets().zip(segments.sealed_file_sizes());
            lens.filter(|(_, len)| len.is_none()).map(|(segment, _)| segment).collect()
        };
        for segment in unmeasured {
            let Ok(file) = boxed(self.open_segment_file(segment)).await else { continue };
            // A replica expects holes, and looks for them once it has peers.
            if file.is_none() && !self.shared.has_replicas() {
                self.suspect_segment(segment);
            }
            self.segments.borrow_mut().set_file_bytes(segment, file.map_or(0, |file| file.len));
        }
    }

    /// Lowers the timestamp of each local segment whose end cannot be read to a bound that appends
    /// do not move. Returns the first offset of the oldest segment that has no such bound.
    pub(super) async fn bound_unknown_timestamps(
        &self,
        sealed: &mut [SealedSegment],
    ) -> Option<u64> {
        let foreign = &self.foreign_timestamps;
        // The result of the last search. It serves a whole run of unreadable segments.
        let mut searched: Option<Option<TimedOffset>> = None;
        let mut oldest_unbounded = None;
        for segment in sealed {
            let is_unknown = {
                let local = self.segments.borrow();
                segment.first_offset >= local.first_base_offset()
                    && local.sealed_info(segment.first_offset).is_none()
            };
            // If nothing follows the segment, it already has the timestamp of its own last batch.
            if !is_unknown || segment.end_offset >= self.writer_view.appended_end().next_offset {
                continue;
            }
            // Foreign timestamps may decrease, so they bound no earlier batch.
            let from = segment.end_offset.max(foreign.end_offset());
            if searched.is_none_or(|found| found.is_some_and(|it| it.offset < from)) {
                searched = Some(self.first_known_timestamp_from(from).await);
            }
            let by_successor = searched.flatten().map(|it| it.timestamp);
            let by_startup =
                (segment.end_offset <= foreign.end_offset()).then(|| foreign.log_opened_at_us());
            match by_successor.into_iter().chain(by_startup).min() {
                Some(bound) => segment.last_timestamp = segment.last_timestamp.min(bound),
                None => oldest_unbounded = oldest_unbounded.or(Some(segment.first_offset)),
            }
        }
        oldest_unbounded
    }

    /// Returns the earliest known timestamp of the segments that begin at or after `offset`. It
    /// comes from a verified batch, because an index entry could be damaged.
    async fn first_known_timestamp_from(&self, offset: u64) -> Option<TimedOffset> {
        let later =
            Vec::from_iter(self.segments.borrow().first_offsets().filter(|it| *it >= offset));
        for offset in later {
            let first = match boxed(self.open_segment_file(offset)).await {
                Ok(Some(file)) => self
                    .find_last_batch_in_file(&file, offset..offset + 1, None)
                    .await
                    .ok()
                    .flatten(),
                _ => None,
            };
            let last = || self.segments.borrow().sealed_info(offset).map(|it| it.last_timestamp);
            if let Some(timestamp) = first.map(|it| it.batch.base_timestamp).or_else(last) {
                return Some(TimedOffset { offset, timestamp });
            }
        }
        None
    }

    /// Opens a segment's log file, and returns it with its length. Returns `None` if the file is
    /// missing.
    pub(super) async fn open_segment_file(
        &self,
        segment: u64,
    ) -> Result<Option<FileWithLen<P>>, IoError> {
        let opened = found(self.shared.open_file(&self.log_path(segment), Open::default()).await)?;
        let Some(file) = opened.map(Rc::new) else { return Ok(None) };
        Ok(Some(FileWithLen { len: file.len().await?, file }))
    }

    /// Reads the length and the last timestamp of a sealed file.
    async fn measure_sealed_file(&self, first: u64, end: u64) -> Result<MeasuredFile, IoError> {
        let Some(file) = boxed(self.open_segment_file(first)).await? else {
            return Ok(MeasuredFile { bytes: self.bucket().map(|_| 0), last_timestamp: None });
        };
        let hint = self.load_index(first).await.entries().last().copied();
        let reached = self.find_last_batch_in_file(&file, first..end, hint).await?;
        let last = reached.filter(|it| it.batch.end_offset() == Some(end));
        Ok(MeasuredFile {
            bytes: Some(file.len),
            last_timestamp: last.map(|it| it.max_timestamp_us),
        })
    }

    /// The last index entry of `segment` that is not after `offset`.
    pub(super) async fn index_entry_at_or_below(
        &self,
        segment: u64,
        offset: u64,
    ) -> Option<IndexEntry> {
        if segment < self.segments.borrow().active_base_offset() {
            return self.load_index(segment).await.entry_at_or_below_offset(offset);
        }
        self.active_index.borrow().entry_at_or_below_offset(offset)
    }

    /// Calls [`find_batch_with_last_offset`] for a file of this log.
    pub(super) async fn find_last_batch_in_file(
        &self,
        FileWithLen { file, len }: &FileWithLen<P>,
        offsets: Range<u64>,
        hint: Option<IndexEntry>,
    ) -> Result<Option<LocatedBatch>, IoError> {
        find_batch_with_last_offset(file, *len, self.location.partition_id, offsets, hint).await
    }
}
