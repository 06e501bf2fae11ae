//! What a retention rule needs to know about each sealed segment: where it begins, how long it is,
//! how old its last batch is.

use std::rc::Rc;

use corelog_format::IndexEntry;
use corelog_io::{Disk, File, IoError, Open, Platform};

use super::Partition;
use super::files::LogFiles;
use crate::batch::Answer;
use crate::resources::FileOf;
use crate::segment::scanner::{ReadFault, Walker, expect_at};
use crate::segment::set::Facts;

/// Bytes read at once on the way from the last index entry to the segment's end.
const READ_BYTES: usize = 64 << 10;

/// A sealed segment. Its messages are those from `first_offset` up to, not with, `end_offset`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct SealedSegment {
    /// Offset of its first message, which is its file name.
    pub first_offset: u64,
    /// First offset of the segment behind it: [`Partition::trim`] up to here drops it.
    pub end_offset: u64,
    /// Length of its log file, bytes; `None` where the disk could not say.
    pub bytes: Option<u64>,
    /// `base_timestamp` of its last batch, microseconds since the epoch: no batch of the segment is
    /// younger than this. Where its end cannot be read, that of the log's last batch. Among batches
    /// that another server has stamped, whose times may go back, the latest behind the last entry
    /// of its index: [`Partition::retain`] looks at those before it, too.
    pub last_timestamp: u64,
}

impl<P: Platform, A: Answer> Partition<P, A> {
    /// The sealed segments, oldest first. Costs a look into each that was sealed before this
    /// opening, at its first use (its index and the last step of its log), and no I/O later.
    /// Those that are only in the object store are included. Cancel-safe.
    pub async fn sealed_segments(&self) -> Vec<SealedSegment> {
        let local = self.inner.files.local_segments().await;
        let Some(remote) = &self.inner.view.remote else { return local };
        let first = self.inner.view.segments.borrow().first();
        let evicted = remote.evicted(first);
        let evicted = evicted.iter().map(|segment| SealedSegment {
            first_offset: segment.base,
            end_offset: segment.end,
            bytes: Some(segment.bytes),
            last_timestamp: segment.last_timestamp,
        });
        evicted.chain(local.into_iter().filter(|segment| segment.first_offset >= first)).collect()
    }
}

impl<P: Platform> LogFiles<P> {
    /// The sealed segments that have local files.
    pub(super) async fn local_segments(&self) -> Vec<SealedSegment> {
        let firsts: Vec<u64> = self.segments.borrow().all().collect();
        let mut sealed = Vec::with_capacity(firsts.len());
        for pair in firsts.windows(2) {
            let (first_offset, end_offset) = (pair[0], pair[1]);
            let known = self.segments.borrow().facts(first_offset);
            let (bytes, last_timestamp) = match known {
                Some(facts) => (Some(facts.bytes), Some(facts.last_timestamp)),
                None => look(self, first_offset, end_offset).await.unwrap_or((None, None)),
            };
            // It may have been trimmed away while others were looked at.
            if first_offset < self.segments.borrow().first() {
                continue;
            }
            if let (Some(bytes), Some(last_timestamp)) = (bytes, last_timestamp) {
                let facts = Facts { bytes, last_timestamp };
                self.segments.borrow_mut().set_facts(first_offset, facts);
            }
            let youngest = self.end.appended().last_timestamp;
            let last_timestamp = last_timestamp.unwrap_or(youngest);
            sealed.push(SealedSegment { first_offset, end_offset, bytes, last_timestamp });
        }
        sealed
    }
}

/// A new handle of a segment's log, and the file's length. Only a sealed segment ends there.
pub(super) async fn open_log<P: Platform>(
    log: &LogFiles<P>,
    segment: u64,
) -> Result<(Rc<FileOf<P>>, u64), IoError> {
    let file = log.shared.platform().disk().open(&log.log_path(segment), Open::default()).await?;
    let len = file.len().await?;
    Ok((Rc::new(file), len))
}

/// Length and last time of a segment from its files. No time where its end is damaged.
async fn look<P: Platform>(
    log: &LogFiles<P>,
    first: u64,
    end: u64,
) -> Result<(Option<u64>, Option<u64>), IoError> {
    let (file, len) = match open_log(log, first).await {
        Err(error) if error.is_not_found() && log.bucket().is_some() => {
            return Ok((Some(0), None));
        }
        opened => opened?,
    };
    let index = log.stored_index(first).await;
    let origin = IndexEntry { base_offset: first, base_timestamp: 0, position: 0 };
    let last = index.and_then(|index| index.entries().last().copied());
    // The index may lie: then the whole segment is walked.
    for from in last.into_iter().chain([origin]) {
        let expect = expect_at(log.place.partition_id, from.base_offset);
        let mut walker = Walker::new(Rc::clone(&file), from.position, len, len, expect, READ_BYTES);
        let mut youngest = 0;
        loop {
            match walker.next().await {
                Ok(Some(batch)) => {
                    // Files of the reference server may hold time that went back.
                    youngest = youngest.max(batch.header.base_timestamp);
                    if batch.header.end_offset() == Some(end) {
                        return Ok((Some(len), Some(youngest)));
                    }
                }
                Err(ReadFault::Io(error)) if !error.is_unreadable() => return Err(error),
                Ok(None) | Err(_) => break,
            }
        }
    }
    Ok((Some(len), None))
}
