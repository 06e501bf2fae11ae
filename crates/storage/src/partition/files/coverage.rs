//! Compares what a log should hold with what its files and objects cover.

use std::collections::BTreeSet;
use std::future::ready;
use std::ops::Range;

use corelog_io::task::boxed;
use corelog_io::{IoError, IoOp, Platform};

use super::LogFiles;
use crate::condition::Operation;
use crate::partition::sealed::FileWithLen;
use crate::resources::scheduler::IoClass;
use crate::segment::audit::{SegmentAudit, SegmentExtent};

/// The state of a sealed segment's file, as far as its length shows it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SealedFile {
    /// Its batches end after this many bytes, where the next segment begins.
    Whole(u64),
    /// It has this length, and has shrunk or is not known to reach the next segment.
    Short(u64),
    Missing,
    /// It could not be opened.
    Unreadable,
}

impl<P: Platform> LogFiles<P> {
    /// Returns the part of `offsets` that is still retained: neither trimmed, nor below the start
    /// offset that the cluster has committed. Deletions run concurrently with integrity checks, so
    /// a check must apply this after its last read, or it could report deleted offsets as lost.
    pub(crate) fn clamp_to_retained_offsets(&self, offsets: Range<u64>) -> Range<u64> {
        offsets.start.max(self.writer_view.extent().start_offset).max(self.visible_start.get())
            ..offsets.end
    }

    /// Whether the lack of `offsets` is damage: some of them were neither deleted nor accepted as
    /// lost.
    pub(crate) fn is_unresolved_loss(&self, offsets: &Range<u64>) -> bool {
        !self.accepted_losses.covers(&self.clamp_to_retained_offsets(offsets.clone()))
    }

    /// Starts the verification of the segments that readers have
    /// [suspected](crate::read::LogView::suspect_segment), which records any damage.
    pub(crate) fn verify_suspected_segments(&self) {
        let next = || self.reader_hints.borrow_mut().take_suspected_segment();
        while let Some(segment) = next() {
            self.partition().verify_segment(segment);
        }
    }

    /// The evicted offsets that are known to have no object.
    pub(crate) fn evicted_offsets_missing_from_bucket(&self) -> Vec<Range<u64>> {
        let Some(remote) = &self.remote else { return Vec::new() };
        let manifest = remote.manifest.borrow();
        let local_start = self.local_start_offset();
        let starts = [manifest.start].into_iter().chain(manifest.segments.iter().map(|it| it.end));
        let last = remote.is_manifest_current().then_some(local_start);
        let ends = manifest.segments.iter().map(|it| it.base.min(local_start)).chain(last);
        starts.zip(ends).map(|(start, end)| start..end).filter(|it| !it.is_empty()).collect()
    }

    /// The offset ranges of evicted segments whose objects are known to be damaged, except those in
    /// which a loss was accepted. `damaged` holds the first offsets of the segments that were
    /// reported as damaged.
    pub(crate) fn evicted_offsets_in_damaged_objects(
        &self,
        damaged: &BTreeSet<u64>,
    ) -> Vec<Range<u64>> {
        let Some(remote) = &self.remote else { return Vec::new() };
        let manifest = remote.manifest.borrow();
        let local_start = self.local_start_offset();
        let evicted = manifest.segments.iter().take_while(|it| it.base < local_start);
        let damaged_objects = evicted.filter(|it| it.is_damaged || damaged.contains(&it.base));
        damaged_objects
            .map(|it| it.base..it.end.min(local_start))
            .filter(|it| !self.accepted_losses.overlaps(it))
            .collect()
    }

    /// Compares the file of the sealed `segment` with its last measurement.
    pub(crate) async fn check_sealed_file(&self, segment: u64) -> SealedFile {
        let opened = boxed(self.open_segment_file(segment)).await;
        match (opened, self.segments.borrow().sealed_info(segment)) {
            (Ok(Some(FileWithLen { len, .. })), Some(info)) if len >= info.bytes => {
                SealedFile::Whole(info.bytes)
            }
            (Ok(Some(FileWithLen { len, .. })), _) => SealedFile::Short(len),
            (Ok(None), _) => SealedFile::Missing,
            (Err(_), _) => SealedFile::Unreadable,
        }
    }

    /// Returns the parts of `offsets` that have no intact batch in the first `bytes` of their file.
    pub(crate) async fn lost_offsets_in_file(
        &self,
        offsets: Range<u64>,
        bytes: u64,
    ) -> Result<Vec<Range<u64>>, IoError> {
        // Unlike a scrub, a backup continues while the partition is stopping.
        let refused = |why| IoError::other(IoOp::Read, &self.location.dir, why);
        let throttle =
            |_| boxed(ready(self.status.check_not_refused(Operation::Backup).map_err(refused)));
        let audit = async || {
            let extent = SegmentExtent { offsets: offsets.clone(), bytes };
            boxed(self.audit_segment_file(IoClass::Repair, extent, &throttle)).await
        };
        let audit = SegmentAudit::run_twice_if_damaged(offsets.clone(), audit).await?;
        let audit = audit.ok_or_else(|| self.inconsistent_reads_error(offsets.start))?;
        Ok(audit.lost_offsets(offsets).collect())
    }
}
