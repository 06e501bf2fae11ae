//! Verifies objects before their local files are evicted, and replaces damaged ones from the disk.

use std::collections::BTreeSet;
use std::time::Duration;

use corelog_format::FileKind;
use corelog_format::tier::RemoteSegment;
use corelog_io::Platform;
use corelog_io::task::boxed;

use super::Tiering;
use super::upload_round::{MAX_BYTES_PER_ROUND, MAX_SEGMENTS_PER_ROUND, UploadRound};
use crate::canary::{self, Canary};
use crate::notice::Notice;
use crate::partition::SealedSegment;
use crate::partition::repair::CopySource;
use crate::repair_source::SourceError;
use crate::segment::audit::SegmentAudit;
use crate::segment::set::SealedInfo;
use crate::tier::manifest_rebuild::ObjectListing;
use crate::tier::remote::DamageState;
use crate::tier::schedule::TierJob;
use crate::tier::{TierError, has_elapsed};

/// How often a partition checks whether its lost objects have come back.
const LOST_OBJECT_RECHECK_INTERVAL: Duration = Duration::from_secs(10);

/// The state of the search for lost objects that have come back.
#[derive(Default)]
pub(super) struct LostObjectRecheckState {
    last_check_us: u64,
    /// The objects that count as lost because they exist but are corrupt, by first offset. Only a
    /// scrub or a search for losses downloads them again.
    corrupt_base_offsets: BTreeSet<u64>,
}

impl LostObjectRecheckState {
    /// The segments whose objects should be looked for now.
    pub(super) fn segments_due_for_recheck<P: Platform>(
        &self,
        tiering: &Tiering<P>,
    ) -> Vec<RemoteSegment> {
        if !has_elapsed(LOST_OBJECT_RECHECK_INTERVAL, self.last_check_us, tiering.tier.now_us()) {
            return Vec::new();
        }
        let suspects = tiering.remote.damage_state_by_segment_offset.borrow();
        let lost = suspects.iter().filter(|it| *it.1 == DamageState::Lost).map(|it| *it.0);
        lost.filter(|base| {
            !self.corrupt_base_offsets.contains(base)
                && !tiering.repairer.is_object_loss_accepted(*base)
        })
        .filter_map(|base| tiering.log.published_segment_containing(base))
        .collect()
    }
}

impl<P: Platform> UploadRound<'_, P> {
    /// Verifies the objects of the segments that are due for eviction, and allows their files to be
    /// evicted. Segments from offset `fresh` on were uploaded in this round, and are not read back.
    pub(super) async fn verify_objects_before_eviction(
        &mut self,
        fresh: u64,
    ) -> Result<(), TierError> {
        let tiering = self.tiering;
        let fresh = if canary::is_active(Canary::UncheckedEviction) { 0 } else { fresh };
        let Some(due) = tiering.evictable_end_offset(u64::MAX) else { return Ok(()) };
        let mut next = tiering
            .state()
            .end_offset_verified_for_eviction
            .max(tiering.remote.local_start_offset.get());
        let mut bytes = 0;
        while next < due && bytes < MAX_BYTES_PER_ROUND {
            let segment = tiering.remote.manifest.borrow().from(next).first().copied();
            let segment = segment.filter(|segment| segment.base < due);
            // A replica's damaged object is checked even if it was uploaded in this round, because
            // a repair may have filled a hole in the local file during the upload. So is an empty
            // object, because a missing file may have been put back.
            let is_unchecked = |s: &RemoteSegment| {
                s.base < fresh || s.bytes == 0 || (s.is_damaged && self.repairer.has_peers())
            };
            if let Some(segment) = segment.filter(|s| is_unchecked(s) && self.has_local_files(s)) {
                boxed(self.verify_and_repair_object(segment)).await?;
                bytes += segment.bytes;
            }
            next = segment.map_or(due, |segment| segment.end);
            tiering
                .update_state_and_conditions(|state| state.end_offset_verified_for_eviction = next);
            tiering.schedule_job_if_due(TierJob::SealAndEvict);
        }
        Ok(())
    }

    /// Verifies the objects that a listing, a poll or a scrub suspects of being damaged.
    pub(super) async fn verify_possibly_damaged_objects(&mut self) -> Result<(), TierError> {
        let remote = self.remote;
        let listed = |base| self.log.published_segment_containing(base).filter(|s| s.base == base);
        remote
            .damage_state_by_segment_offset
            .borrow_mut()
            .retain(|base, _| listed(*base).is_some());
        let suspects = remote.damage_state_by_segment_offset.borrow().clone().into_iter();
        let suspects = suspects.filter(|(_, damage_state)| *damage_state != DamageState::Lost);
        let mut result = Ok(());
        for segment in suspects.filter_map(|(base, _)| listed(base)).take(MAX_SEGMENTS_PER_ROUND) {
            self.writable_generation()?;
            result = result.and(boxed(self.verify_and_repair_object(segment)).await);
        }
        result.and(boxed(self.recheck_lost_objects()).await)
    }

    /// Checks the lost objects again, and clears the damage state of any that are intact again.
    async fn recheck_lost_objects(&mut self) -> Result<(), TierError> {
        let log = self.log;
        let tier = self.tier;
        let suspects = &self.remote.damage_state_by_segment_offset;
        let rechecks = &mut self.state.lost_object_checks;
        rechecks.corrupt_base_offsets.retain(|base| suspects.borrow().contains_key(base));
        let due = rechecks.segments_due_for_recheck(self.tiering);
        if due.is_empty() {
            return Ok(());
        }
        let listing = boxed(ObjectListing::load(&*tier.store, log.location.incarnation)).await?;
        for segment in due
            .into_iter()
            .filter(|it| listing.has_complete_log_object(it))
            .take(MAX_SEGMENTS_PER_ROUND)
        {
            let object = log.bucket_object_for_segment(segment);
            // A listing may show an object that reads do not find yet.
            if segment.bytes > 0 && !tier.has_full_length(object).await? {
                continue;
            }
            if tier.is_log_intact(object, &log.throttle_that_never_delays()).await? {
                suspects.borrow_mut().remove(&segment.base);
            } else {
                rechecks.corrupt_base_offsets.insert(segment.base);
            }
        }
        rechecks.last_check_us = tier.now_us();
        Ok(())
    }

    /// True if a local file may hold batches of `segment`.
    fn has_local_files(&self, segment: &RemoteSegment) -> bool {
        let local = self.log.segments.borrow();
        // A local file that begins before this segment normally extends into it. But a file without
        // `SealedInfo` has a damaged or truncated end, so it may not reach this segment.
        local.segment_containing(segment.end - 1).is_some_and(|file| {
            file >= segment.base
                || local.sealed_info(file).is_some()
                || self.log.shared.has_replicas()
        })
    }

    /// Ensures that the bucket holds every batch of `segment` that is intact on the disk.
    async fn verify_and_repair_object(&mut self, segment: RemoteSegment) -> Result<(), TierError> {
        let log = self.log;
        let tier = self.tier;
        let suspects = &self.remote.damage_state_by_segment_offset;
        let object = log.bucket_object_for_segment(segment);
        let offsets = segment.base..segment.end;
        let is_intact = tier.is_log_intact(object, &log.throttle_that_never_delays()).await?;
        if is_intact
            && tier.repair_index_if_damaged(object, &log.throttle_that_never_delays()).await?
        {
            self.report_object_repaired(segment.base);
        }
        let is_restorable = !is_intact
            && self.repairer.has_peers()
            && !self.has_local_files(&segment)
            && boxed(self.should_reupload(&offsets)).await?;
        let is_accepted = !is_intact
            && log.accepted_losses.overlaps(&offsets)
            && self.repairer.record_whether_object_loss_accepted(
                &segment,
                &boxed(self.log.audit_bucket_object(segment)).await?,
            );
        if !is_intact
            && !is_accepted
            && suspects.borrow_mut().insert(segment.base, DamageState::AwaitingReupload)
                != Some(DamageState::AwaitingReupload)
        {
            let is_evicted = !self.has_local_files(&segment) && !is_restorable;
            log.shared
                .notify_observer(&Notice::ObjectDamaged { segment: segment.base, is_evicted });
        }
        if is_restorable {
            return boxed(self.reupload_and_publish(offsets)).await;
        }
        let info = SealedInfo { bytes: segment.bytes, last_timestamp: segment.last_timestamp };
        let is_same = log.segments.borrow().sealed_info(segment.base) == Some(info);
        let is_sound = is_intact && !segment.is_damaged;
        if !(is_sound && is_same) && self.has_local_files(&segment) {
            let local = log.audit_files_covering(offsets.clone()).await?;
            for lost in local.lost_offsets(offsets.start.max(log.local_start_offset())..offsets.end)
            {
                if log.is_unresolved_loss(&lost) {
                    self.repairer.report_damage(lost.start);
                }
            }
            self.check_not_diverged(&local, &segment).await?;
            let end = self.end_including_unpublished_batches(&segment, &local);
            if !is_sound || end > segment.end {
                let offsets = segment.base..end;
                let remote = boxed(self.log.audit_bucket_object(segment)).await?;
                match (
                    remote.has_all_valid_batches_of(&local, offsets.clone()),
                    local.has_all_valid_batches_of(&remote, offsets),
                ) {
                    (true, _) => {}
                    // A replica's file boundaries need not match the segment's.
                    (false, _) if log.shared.has_replicas() && !is_same => {
                        return boxed(self.reupload_and_publish(segment.base..segment.end)).await;
                    }
                    (false, true) => {
                        return self.reupload_segment_from_local_files(segment, end, &local).await;
                    }
                    (false, false) => {
                        return Err(self.handle_object_and_file_both_damaged(&segment));
                    }
                }
            }
        }
        match is_intact {
            true => suspects.borrow_mut().remove(&segment.base),
            false => suspects.borrow_mut().insert(segment.base, DamageState::Lost),
        };
        Ok(())
    }

    /// Returns the end offset of `segment`, extended over any following `local` batches that no
    /// object holds. On a replica it is not extended, because `upload_missing_ranges` uploads such
    /// batches.
    fn end_including_unpublished_batches(
        &self,
        segment: &RemoteSegment,
        local: &SegmentAudit,
    ) -> u64 {
        let known = self.remote.manifest.borrow();
        let next = known.from(segment.end).first().map_or(u64::MAX, |next| next.base);
        let last = local.runs.last().filter(|_| !self.log.shared.has_replicas());
        last.map_or(0, |run| run.offsets.end.min(next)).max(segment.end)
    }

    /// Fails if the last intact local batch of `segment` differs from the bucket's.
    async fn check_not_diverged(
        &self,
        local: &SegmentAudit,
        segment: &RemoteSegment,
    ) -> Result<(), TierError> {
        let mut last = local
            .runs
            .iter()
            .rfind(|run| run.offsets.end <= segment.end)
            .map(|run| run.last_header);
        if self.log.shared.has_replicas()
            && let Ok(batches) = self.read_local_batches(segment.end - 1).await?
        {
            last = Some(batches[0].0);
        }
        let Some(last) = last else { return Ok(()) };
        match CopySource::Bucket.check_has_same_batch(self.log, &last).await {
            Err(SourceError::Diverged) => Err(TierError::Diverged { offset: segment.base }),
            Err(SourceError::Unavailable(why)) => Err(TierError::unavailable(why)),
            _ => Ok(()),
        }
    }

    /// Uploads the local files of `segment` again up to offset `end`, and publishes them instead of
    /// `segment`.
    async fn reupload_segment_from_local_files(
        &mut self,
        segment: RemoteSegment,
        end: u64,
        local: &SegmentAudit,
    ) -> Result<(), TierError> {
        let mut files = boxed(self.log.local_sealed_segments()).await;
        files.retain(|file| (segment.base..segment.end).contains(&file.first_offset));
        let last = files.last_mut().filter(|_| local.runs.iter().all(|run| run.offsets.end <= end));
        let last = last.ok_or(TierError::Diverged { offset: segment.base })?;
        last.end_offset = last.end_offset.min(end);
        self.upload_files_in_place_of_object(segment, &files, local).await
    }

    /// Uploads `files`, whose intact batches are described by `local`, and publishes them in place
    /// of `segment`.
    pub(super) async fn upload_files_in_place_of_object(
        &mut self,
        segment: RemoteSegment,
        files: &[SealedSegment],
        local: &SegmentAudit,
    ) -> Result<(), TierError> {
        let mut uploads = Vec::new();
        self.state.is_garbage_scan_current = false;
        for file in files {
            let upload = boxed(self.upload_segment(file, self.writable_generation()?)).await?;
            if upload.is_damaged && local.lost_offsets(upload.base..upload.end).next().is_none() {
                return Err(self.handle_object_and_file_both_damaged(&segment));
            }
            uploads.push(upload);
        }
        boxed(self.publish_manifest_replacing_segments(segment.base..segment.end, uploads)).await?;
        self.remote.damage_state_by_segment_offset.borrow_mut().remove(&segment.base);
        self.report_object_repaired(segment.base);
        Ok(())
    }

    pub(super) fn report_object_repaired(&self, segment: u64) {
        self.tier.update_stats(|stats| stats.repaired_objects += 1);
        self.log.shared.notify_observer(&Notice::ObjectRepaired { segment });
    }

    /// Returns the error for a segment whose object and local file are both damaged. It also starts
    /// the repair of the file, which can then replace the object.
    fn handle_object_and_file_both_damaged(&self, segment: &RemoteSegment) -> TierError {
        self.repairer.report_damage(segment.base);
        TierError::BothDamaged { key: segment.key(self.log.location.incarnation, FileKind::Log) }
    }
}
