//! Verifies a partition's files and objects, bypassing every cache.

use std::future::ready;
use std::io::ErrorKind;
use std::ops::Range;

use corelog_format::parse_file_name;
use corelog_format::tier::RemoteSegment;
use corelog_io::task::{BoxFuture, boxed};
use corelog_io::{IoError, IoOp, Platform};

use super::LogFiles;
use crate::condition::Operation;
use crate::dir::DirReader;
use crate::error::{PollError, newer_format_error};
use crate::partition::sealed::FileWithLen;
use crate::resources::scheduler::IoClass;
use crate::segment::audit::{SegmentAudit, SegmentExtent, Throttle};
use crate::segment::index::SparseIndex;
use crate::tier::TierError;

/// The damage, or the missing file, at which a poll has failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct PollDamage {
    pub(crate) segment: u64,
    /// The first offset after the damage; `None` if it extends to the end of the log.
    pub(crate) resume_offset: Option<u64>,
}

impl<P: Platform> LogFiles<P> {
    /// Returns a rate-limit callback that never delays, and only aborts a long read when the
    /// partition closes.
    pub(crate) fn throttle_that_never_delays<'a>(
        &'a self,
    ) -> impl Fn(u64) -> BoxFuture<'a, Result<(), IoError>> {
        |_| {
            boxed(ready(match self.status.allows(Operation::LongRead) {
                false => {
                    Err(IoError::new(IoOp::Read, &self.location.dir, ErrorKind::Interrupted.into()))
                }
                true => Ok(()),
            }))
        }
    }

    /// Returns the extent of `segment`: its written part if it is active, or else its whole file.
    pub(crate) fn segment_extent(&self, segment: u64) -> SegmentExtent {
        let written = self.writer_view.extent().written_end;
        match self.segments.borrow().next_base_offset(segment) {
            Some(end) => SegmentExtent::sealed(segment..end),
            None => {
                SegmentExtent { offsets: segment..written.next_offset, bytes: written.position }
            }
        }
    }

    /// Verifies `extent` of a segment's file. A missing file holds nothing.
    pub(crate) async fn audit_segment_file(
        &self,
        class: IoClass,
        extent: SegmentExtent,
        throttle: &Throttle<'_>,
    ) -> Result<SegmentAudit, IoError> {
        let SegmentExtent { offsets, bytes } = extent;
        let hints = self.load_index(offsets.start).await.entries().to_vec();
        let Some(FileWithLen { file, len }) = boxed(self.open_segment_file(offsets.start)).await?
        else {
            return Ok(SegmentAudit::default());
        };
        let path = self.log_path(offsets.start);
        let file = self.shared.scheduled_file(class, file);
        let extent = SegmentExtent { offsets, bytes: bytes.min(len) };
        let audit =
            SegmentAudit::of_file(&file, self.location.partition_id, extent, hints, throttle)
                .await?;
        audit.newer_format.map_or(Ok(audit), |why| Err(newer_format_error(path, why)))
    }

    /// Like [`LogFiles::audit_segment_file`], but damage counts only if a second read confirms it.
    pub(crate) async fn audit_and_confirm_damage(
        &self,
        class: IoClass,
        extent: SegmentExtent,
    ) -> Result<SegmentAudit, IoError> {
        let audit = async || {
            boxed(self.audit_segment_file(
                class,
                extent.clone(),
                &self.throttle_that_never_delays(),
            ))
            .await
        };
        let confirmed = SegmentAudit::run_twice_if_damaged(extent.offsets.clone(), audit).await?;
        confirmed.ok_or_else(|| self.inconsistent_reads_error(extent.offsets.start))
    }

    /// Like [`LogFiles::audit_and_confirm_damage`], for the whole sealed file that should hold
    /// `offsets`.
    pub(crate) async fn audit_sealed(&self, offsets: Range<u64>) -> Result<SegmentAudit, IoError> {
        boxed(self.audit_and_confirm_damage(IoClass::Repair, SegmentExtent::sealed(offsets))).await
    }

    /// The index file of `segment`; empty if it cannot be read.
    pub(crate) async fn load_index(&self, segment: u64) -> SparseIndex {
        DirReader::new(&self.dir).load_index(segment, self.config.index_step).await
    }

    /// Returns the intact batches of all sealed files that may hold some of `offsets`.
    pub(crate) async fn audit_files_covering(
        &self,
        offsets: Range<u64>,
    ) -> Result<SegmentAudit, IoError> {
        let bases: Vec<u64> = self.segments.borrow().first_offsets().collect();
        let mut all = SegmentAudit::default();
        for file in bases.windows(2).filter(|file| file[0] < offsets.end && file[1] > offsets.start)
        {
            all.runs.extend(self.audit_sealed(file[0]..file[1]).await?.runs);
        }
        Ok(all)
    }

    /// Downloads the object of `segment`, and returns its intact batches.
    pub(crate) async fn audit_bucket_object(
        &self,
        segment: RemoteSegment,
    ) -> Result<SegmentAudit, TierError> {
        let (tier, _) = self.bucket().ok_or(TierError::Closed)?;
        let audit =
            async || {
                boxed(tier.audit(
                    self.bucket_object_for_segment(segment),
                    &self.throttle_that_never_delays(),
                ))
                .await
            };
        let unstable = || TierError::unavailable("two reads of an object returned different bytes");
        SegmentAudit::run_twice_if_damaged(segment.base..segment.end, audit)
            .await?
            .ok_or_else(unstable)
    }

    pub(crate) fn inconsistent_reads_error(&self, segment: u64) -> IoError {
        IoError::other(IoOp::Read, self.log_path(segment), "two reads returned different bytes")
    }

    /// Returns `None` if a poll's `error` is about neither damage nor a missing file.
    pub(crate) fn damage_reported_by(&self, error: &PollError) -> Option<PollDamage> {
        match *error {
            PollError::Corrupt { segment, resume_offset, .. }
            | PollError::Unreadable { segment, resume_offset, .. } => {
                Some(PollDamage { segment, resume_offset })
            }
            PollError::Io(ref error) if error.is_not_found() => {
                let (segment, _) = parse_file_name(error.path.file_name()?.to_str()?)?;
                let resume_offset = self.segments.borrow().next_base_offset(segment);
                Some(PollDamage { segment, resume_offset })
            }
            _ => None,
        }
    }

    /// True if the sealed files hold all of `offsets`.
    pub(crate) async fn are_offsets_intact_on_disk(
        &self,
        offsets: Range<u64>,
    ) -> Result<bool, IoError> {
        Ok(self.audit_files_covering(offsets.clone()).await?.lost_offsets(offsets).next().is_none())
    }
}
