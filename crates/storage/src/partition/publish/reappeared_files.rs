//! Handles local files of evicted segments, which an interrupted eviction has left or an operator
//! has put back.
//!
//! Such a file may be the last copy. It replaces a damaged object of the same history, and is
//! removed only after a download has shown that the bucket holds all of its batches.
//!
//! A file that was missing when it was due for upload has no object. The bucket manifest either
//! omits its offsets, or includes them in the range of the previous object, which is then marked as
//! damaged.

use std::io::ErrorKind;
use std::ops::Range;

use corelog_format::tier::{Fork, RemoteSegment};
use corelog_io::Platform;
use corelog_io::task::boxed;

use super::upload_round::UploadRound;
use crate::notice::Notice;
use crate::partition::SealedSegment;
use crate::partition::files::DamagedObjects;
use crate::partition::repair::CopySource;
use crate::repair_source::SourceError;
use crate::segment::audit::{SegmentAudit, ValidBatchRun};
use crate::tier::TierError;
use crate::tier::deletion_permit::DeletionReason;

impl<P: Platform> UploadRound<'_, P> {
    /// Processes every local file of an evicted segment, and returns the first error.
    pub(super) async fn process_files_of_evicted_segments(&mut self) -> Result<(), TierError> {
        let returned = self.remote.evicted_segments_with_local_file.borrow().clone();
        let mut result = Ok(());
        // Newest first, so that each file's range ends where the next file begins.
        for base in returned.into_iter().rev() {
            result = result.and(boxed(self.process_file_of_evicted_segment(base)).await);
        }
        result.and(boxed(self.upload_files_missing_from_bucket()).await)
    }

    /// Uploads the local files that reappeared after later segments were published. They would
    /// otherwise block eviction.
    async fn upload_files_missing_from_bucket(&mut self) -> Result<(), TierError> {
        let log = self.log;
        // A replica fills these ranges in `upload_missing_ranges` instead.
        for hole in log
            .offsets_missing_from_bucket(DamagedObjects::Present)
            .into_iter()
            .filter(|_| !log.shared.has_replicas())
        {
            let files = boxed(log.local_sealed_segments()).await;
            for file in files.into_iter().filter(|file| hole.contains(&file.first_offset)) {
                let file = SealedSegment { end_offset: file.end_offset.min(hole.end), ..file };
                self.state.is_garbage_scan_current = false;
                let object = boxed(self.upload_segment(&file, self.writable_generation()?)).await?;
                boxed(
                    self.publish_manifest_replacing_segments(object.base..object.end, vec![object]),
                )
                .await?;
            }
        }
        Ok(())
    }

    async fn process_file_of_evicted_segment(&mut self, base: u64) -> Result<(), TierError> {
        let log = self.log;
        let remote = self.remote;
        let audited = async {
            // A scan can resume after damage only if it knows the file's exact end offset. But a
            // replica's file may span several objects, so the widest possible range is tried first.
            let wide = self.log.audit_sealed(base..remote.local_start_offset.get()).await?;
            let is_longer = |end| wide.runs.last().is_some_and(|run| run.offsets.end >= end);
            match self
                .log
                .published_segment_containing(base)
                .filter(|segment| !is_longer(segment.end))
            {
                Some(segment) => self.log.audit_sealed(base..segment.end).await,
                None => Ok(wide),
            }
        };
        let is_redundant = match audited.await {
            Err(error) if error.source.kind() == ErrorKind::Unsupported => false,
            Err(error) => return Err(error.into()),
            Ok(file) => match self.bucket_covers_file_offsets(base, &file).await? {
                true => self.bucket_has_same_batches(base, &file).await?,
                false => {
                    boxed(self.try_restore_object_from_file(base, &file)).await?
                        && self.bucket_covers_file_offsets(base, &file).await?
                }
            },
        };
        remote.evicted_segments_with_local_file.borrow_mut().remove(&base);
        if !is_redundant {
            log.shared.notify_observer(&Notice::EvictedFileKept(&log.log_path(base)));
            return Ok(());
        }
        let _manifest_lock = log.checkpoints.lock_manifest().await.ok_or(TierError::Closed)?;
        // Without a deletion permit the file stays, and the next startup finds it again.
        let Ok(permit) = log.deletion_permit(DeletionReason::Eviction) else { return Ok(()) };
        Ok(log.remove_segment_files(&[base], &permit).await?)
    }

    /// True if intact objects serve every retained offset of the `file` at `base`.
    async fn bucket_covers_file_offsets(
        &self,
        base: u64,
        file: &SegmentAudit,
    ) -> Result<bool, TierError> {
        let mut next = base.max(self.remote.manifest.borrow().start);
        while next < file.runs.last().map_or(base + 1, |run| run.offsets.end) {
            let Some(segment) = self.log.published_segment_containing(next) else {
                return Ok(false);
            };
            if !self
                .tier
                .is_log_intact(
                    self.log.bucket_object_for_segment(segment),
                    &self.log.throttle_that_never_delays(),
                )
                .await?
                || (segment.is_damaged
                    && !boxed(self.log.audit_bucket_object(segment))
                        .await?
                        .has_all_valid_batches_of(file, next..segment.end))
            {
                return Ok(false);
            }
            next = segment.end;
        }
        Ok(true)
    }

    /// Whether the bucket holds the same batches as the `file` at `base`. The caller has checked
    /// that the bucket covers the file's offsets.
    async fn bucket_has_same_batches(
        &self,
        base: u64,
        file: &SegmentAudit,
    ) -> Result<bool, TierError> {
        let Some(run) = file.runs.last() else { return Ok(true) };
        if self
            .log
            .published_segment_containing(run.offsets.end - 1)
            .is_none_or(|segment| ends_with_last_batch_of_segment(run, &segment))
        {
            return Ok(true);
        }
        // Unregister the file during the comparison, to avoid a deadlock: a read from the bucket
        // that finds damage waits until the registered file has been processed.
        self.remote.evicted_segments_with_local_file.borrow_mut().remove(&base);
        let compared = CopySource::Bucket.check_has_same_batch(self.log, &run.last_header).await;
        self.remote.evicted_segments_with_local_file.borrow_mut().insert(base);
        match compared {
            Err(SourceError::Unavailable(why)) => Err(TierError::unavailable(why)),
            compared => Ok(compared.is_ok()),
        }
    }

    /// Uploads the `file` at `base` if it belongs to this log's history and has batches that the
    /// bucket lacks. Returns whether it was uploaded.
    async fn try_restore_object_from_file(
        &mut self,
        base: u64,
        file: &SegmentAudit,
    ) -> Result<bool, TierError> {
        let end = self.remote.segment_or_gap_offsets_at(base).end;
        let Some(run) = file.runs.last().filter(|run| run.offsets.end <= end) else {
            return Ok(false);
        };
        let Some(segment) = self.log.published_segment_containing(base) else {
            return boxed(self.try_publish_as_new_object(base..end, file, None)).await;
        };
        let object = boxed(self.log.audit_bucket_object(segment)).await?;
        if segment.base < base {
            return boxed(self.try_publish_as_new_object(
                base..end,
                file,
                Some((segment, &object)),
            ))
            .await;
        }
        // Logs that agree on a batch agree on all earlier ones.
        let is_same_history = match object.runs.last() {
            _ if ends_with_last_batch_of_segment(run, &segment) => true,
            Some(theirs) => {
                let ours = self.log.audit_sealed(base..theirs.offsets.end).await?;
                ours.runs.last().is_some_and(|it| it.last_header == theirs.last_header)
            }
            None => {
                segment.is_damaged
                    && (run.offsets.end == end
                        || (segment.bytes == 0 && !self.log.shared.has_replicas()))
                    && self.file_fits_log_offsets_and_timestamps(
                        base,
                        file,
                        None,
                        self.max_timestamp_below(end).await?.min(segment.last_timestamp),
                    )
            }
        };
        if !is_same_history || !file.has_all_valid_batches_of(&object, base..end) {
            return Ok(false);
        }
        let sealed =
            SealedSegment { bytes: Some(file.segment_len), ..SealedSegment::from_remote(&segment) };
        self.upload_files_in_place_of_object(segment, &[sealed], file).await.map(|()| true)
    }

    /// Publishes `file` as a new object for `offsets`, if its offsets and timestamps fit there. If
    /// a `listed` object covers these offsets, it is shortened, and must have no batch in them.
    /// Returns whether the file was published.
    async fn try_publish_as_new_object(
        &mut self,
        offsets: Range<u64>,
        file: &SegmentAudit,
        listed: Option<(RemoteSegment, &SegmentAudit)>,
    ) -> Result<bool, TierError> {
        let log = self.log;
        let Range { start: base, end } = offsets;
        let before = listed.and_then(|(_, object)| object.runs.last());
        let last_timestamp = self.max_timestamp_below(end).await?;
        // A replica never publishes a file that has no object to compare it with, because plausible
        // timestamps do not prove that the cluster committed its batches.
        if log.shared.has_replicas()
            || listed.is_some_and(|(segment, _)| !segment.is_damaged)
            || !self.file_fits_log_offsets_and_timestamps(base, file, before, last_timestamp)
        {
            return Ok(false);
        }
        // Keep an object that cannot be read now, because it may hold batches that the file lacks.
        if let Some((segment, _)) = listed.filter(|_| file.lost_offsets(base..end).next().is_some())
            && !self
                .tier
                .is_log_intact(
                    log.bucket_object_for_segment(segment),
                    &log.throttle_that_never_delays(),
                )
                .await?
        {
            return Ok(false);
        }
        let sealed = SealedSegment {
            first_offset: base,
            end_offset: end,
            bytes: Some(file.segment_len),
            last_timestamp,
        };
        self.state.is_garbage_scan_current = false;
        let uploaded = boxed(self.upload_segment(&sealed, self.writable_generation()?)).await?;
        let head = listed
            .map(|(segment, object)| (manifest_entry_ending_at(segment, object, base), object));
        let parts = Vec::from_iter(head.into_iter().chain([(uploaded, file)]));
        boxed(self.publish_manifest_replacing_segments(
            base..end,
            parts.iter().map(|(part, _)| *part).collect(),
        ))
        .await?;
        for (part, audit) in parts {
            self.repairer.record_whether_object_loss_accepted(&part, audit);
            if !part.is_damaged {
                self.remote.damage_state_by_segment_offset.borrow_mut().remove(&part.base);
            }
        }
        self.report_object_repaired(base);
        Ok(true)
    }

    /// An upper bound for the timestamps below the offset `end`, at which an object or a local file begins.
    async fn max_timestamp_below(&self, end: u64) -> Result<u64, TierError> {
        let next =
            match (self.read_local_batches(end).await?, self.log.published_segment_containing(end))
            {
                (Ok(batches), _) => Some(batches[0].0.base_timestamp),
                (Err(_), Some(segment)) => {
                    boxed(self.log.audit_bucket_object(segment)).await?.first_timestamp
                }
                (Err(_), None) => None,
            };
        let known = self.remote.manifest.borrow();
        let later = known.from(end).iter().find(|it| !it.is_damaged).map(|it| it.last_timestamp);
        Ok(next
            .or(later)
            .map_or(self.log.writer_view.extent().last_timestamp, |us| us.saturating_sub(1)))
    }

    /// Whether the `file` at `base`, of which the bucket has no batch, fits into the log in offsets
    /// and timestamps. It must follow the intact batches `before`, or else the last intact object,
    /// and its last timestamp must not exceed `latest_us`. Returns false if its offsets may have
    /// been assigned twice, because timestamps then cannot show which history the file belongs to.
    fn file_fits_log_offsets_and_timestamps(
        &self,
        base: u64,
        file: &SegmentAudit,
        before: Option<&ValidBatchRun>,
        latest_us: u64,
    ) -> bool {
        let earlier = self.remote.evicted_segments(base).iter().rfind(|it| !it.is_damaged).copied();
        let (from, after_us) = match before {
            Some(run) => (run.offsets.end, run.last_header.base_timestamp),
            None => earlier.map_or((0, 0), |it| (it.end, it.last_timestamp)),
        };
        let Some(run) = file.runs.last() else { return false };
        let end = run.offsets.end;
        let last_us = run.last_header.base_timestamp;
        let is_forked =
            |fork: &Fork| (from..end).contains(&fork.offset) || fork.excludes(end, last_us);
        from <= base
            && file.first_timestamp > Some(after_us)
            && last_us <= latest_us
            && !self.log.history_forks().iter().any(is_forked)
    }
}

/// True if `run` ends with the last batch of `segment`.
fn ends_with_last_batch_of_segment(run: &ValidBatchRun, segment: &RemoteSegment) -> bool {
    (run.offsets.end, run.last_header.base_timestamp) == (segment.end, segment.last_timestamp)
}

/// Returns the manifest entry of the damaged `segment` without the offsets from `end` on. The entry
/// is no longer marked as damaged if `object` lacked only these offsets.
fn manifest_entry_ending_at(
    segment: RemoteSegment,
    object: &SegmentAudit,
    end: u64,
) -> RemoteSegment {
    match &object.runs[..] {
        [run] if run.offsets == (segment.base..end) && run.positions == (0..segment.bytes) => {
            let last_timestamp = if segment.time_goes_back {
                segment.last_timestamp
            } else {
                run.last_header.base_timestamp
            };
            RemoteSegment { end, last_timestamp, is_damaged: false, ..segment }
        }
        _ => RemoteSegment { end, ..segment },
    }
}
