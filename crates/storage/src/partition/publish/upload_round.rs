//! A partition's writes to the bucket. They run in rounds, one at a time, with these steps:
//!
//! | Step | What a crash or a lost reply after it leaves |
//! | --- | --- |
//! | The manifest is read and compared with the local log | |
//! | An empty manifest is created | A partition without segments |
//! | Sealed segments and their indexes are uploaded | Objects that a retry uses again, or else garbage |
//! | A conditional write adds them to the manifest | Segments that the next read of the manifest adopts |
//! | Objects are verified before eviction, and replaced if they are damaged | Garbage |
//! | Objects that the manifest does not list are deleted after a grace period | Garbage |

use std::io::ErrorKind::NotFound;
use std::ops::Range;
use std::path::Path;
use std::rc::Rc;

use corelog_format::OffsetEntry;
use corelog_format::checksum::xxh3;
use corelog_format::tier::{
    Garbage, PublishedManifest, RemoteManifest, RemoteSegment, manifest_key,
};
use corelog_io::store::{StoreErrorKind, Version};
use corelog_io::task::{boxed, join_all};
use corelog_io::{IoError, IoOp, Platform};

use super::state::BucketEndComparison;
use super::verify::LostObjectRecheckState;
use super::{Tiering, upload_missing};
use crate::notice::Notice;
use crate::partition::SealedSegment;
use crate::partition::files::LogFiles;
use crate::partition::repair::Repairer;
use crate::resources::scheduler::IoClass;
use crate::segment::audit::SegmentAudit;
use crate::tier::deletion_permit::DeletionReason;
use crate::tier::remote::{DamageState, RemoteLog};
use crate::tier::upload::UploadSource;
use crate::tier::{Tier, TierError, has_elapsed};

/// The limits of one upload round. No further segment is added once either is reached.
pub(super) const MAX_SEGMENTS_PER_ROUND: usize = 32;
pub(super) const MAX_BYTES_PER_ROUND: u64 = 256 << 20;

/// The state that a partition keeps between upload rounds.
#[derive(Default)]
pub(super) struct PublisherState {
    /// The last known state of the bucket's manifest. `None` until the manifest has been read, and
    /// after a write with an unknown result.
    pub(super) bucket_manifest_state: Option<BucketManifestState>,
    /// The segments that were uploaded, and are not yet known to be in the bucket's manifest.
    pub(super) unpublished_uploads: Vec<RemoteSegment>,
    /// Whether no object has become garbage since the last listing of the bucket.
    pub(super) is_garbage_scan_current: bool,
    /// Whether the last listing found objects that the manifest does not list, and that the next
    /// upload may turn into garbage.
    pub(super) has_objects_not_in_manifest: bool,
    /// The accepted losses that the last scan for garbage stored in the bucket, or `None` until a
    /// scan succeeds.
    pub(super) accepted_losses_in_bucket: Option<Vec<Range<u64>>>,
    pub(super) garbage: Garbage,
    pub(super) reupload_backoff: upload_missing::Backoff,
    pub(super) lost_object_checks: LostObjectRecheckState,
}

/// The known state of the manifest in the bucket.
#[derive(Default)]
pub(super) struct BucketManifestState {
    /// The object version for conditional writes, or `None` if the bucket has no manifest.
    pub(super) version: Option<Version>,
    pub(super) sequence: u64,
    pub(super) start_offset: u64,
    pub(super) visible_start_offset: u64,
    pub(super) consumer_offsets_checksum: u64,
    pub(super) written_at_us: u64,
    /// Whether the manifest must be rewritten, because it lacks segments or lists unwanted ones.
    pub(super) needs_rewrite: bool,
    /// Whether this run's last write produced the manifest.
    pub(super) is_written_by_this_run: bool,
}

impl<P: Platform> Tiering<P> {
    pub(super) fn is_upload_round_due(&self) -> bool {
        let Tiering { log, tier, remote, .. } = self;
        let publisher = self.publisher.borrow();
        let state = self.state();
        if self.generation_if_writable().is_none() {
            return remote.are_polls_waiting_for_manifest();
        }
        let known = remote.manifest.borrow();
        let segments = log.segments.borrow();
        let Some(stored) = &publisher.bucket_manifest_state else {
            return segments.active_base_offset() > 0
                || log.awaits_consumer_offset_restore.get()
                || state.bucket_manifest_reread_requests.is_pending()
                || matches!(
                    state.bucket_end,
                    BucketEndComparison::AheadOfLocalLog | BucketEndComparison::ProbeFailed
                );
        };
        // In reverse order, the first entry is the segment that holds the visible end. The second
        // is the newest segment that is sealed and wholly visible.
        let mut visible =
            segments.first_offsets().rev().skip_while(|base| *base > log.visible_end_limit.get());
        visible.nth(1).is_some_and(|last| last >= known.end())
            || self.must_rewrite_bucket_manifest(stored)
            || state.bucket_manifest_reread_requests.is_pending()
            || state.is_diverged_from_bucket
            || !remote.evicted_segments_with_local_file.borrow().is_empty()
            || remote
                .damage_state_by_segment_offset
                .borrow()
                .values()
                .any(|known| *known != DamageState::Lost)
            || self
                .evictable_end_offset(u64::MAX)
                .is_some_and(|due| due > state.end_offset_verified_for_eviction)
            || !publisher.lost_object_checks.segments_due_for_recheck(self).is_empty()
            || !publisher.reupload_backoff.offset_ranges_due_for_upload(self).is_empty()
            || publisher.accepted_losses_in_bucket != Some(log.accepted_losses.offset_ranges())
            || match publisher.garbage.keys.is_empty() {
                true => !publisher.is_garbage_scan_current,
                false => {
                    has_elapsed(tier.config.delete_after, publisher.garbage.since_us, tier.now_us())
                        && log.deletion_permit(DeletionReason::GarbageCollection).is_ok()
                }
            }
    }

    fn must_rewrite_bucket_manifest(&self, stored: &BucketManifestState) -> bool {
        let has_changed = |offsets: Vec<_>| {
            stored.consumer_offsets_checksum != consumer_offsets_checksum_of(&offsets)
        };
        let known = self.remote.manifest.borrow();
        stored.needs_rewrite
            || stored.start_offset < known.start
            || stored.visible_start_offset < self.log.visible_start_for_bucket().min(known.end())
            || (has_elapsed(
                self.tier.config.offsets_every,
                stored.written_at_us,
                self.tier.now_us(),
            ) && self.log.partition().consumer_offset_entries().is_some_and(has_changed))
    }

    pub(super) async fn run_upload_round(self: &Rc<Self>) -> Result<(), TierError> {
        let Tiering { log, repairer, tier, remote, .. } = &**self;
        let generation = self.generation_if_writable();
        let checks = self.state().bucket_manifest_reread_requests;
        if generation.is_none() && !remote.are_polls_waiting_for_manifest() {
            return Ok(());
        }
        let mut state = self.publisher.take();
        state.bucket_manifest_state.take_if(|_| checks.is_pending());
        let mut round = UploadRound {
            log,
            repairer,
            tiering: self,
            tier,
            remote,
            owner_generation: generation,
            state,
        };
        let result = boxed(round.run()).await;
        self.publisher.replace(round.state);
        self.update_state_and_conditions(|state| {
            state.bucket_manifest_reread_requests.completed = checks.requested
        });
        result
    }
}

pub(super) fn consumer_offsets_checksum_of(offsets: &[OffsetEntry]) -> u64 {
    xxh3(&RemoteManifest { offsets: offsets.to_vec(), ..RemoteManifest::default() }.encode())
}

pub(super) fn unknown_segment_length_error(path: &Path) -> TierError {
    IoError::other(IoOp::Read, path, "the segment cannot be measured").into()
}

pub(super) struct UploadRound<'a, P: Platform> {
    pub(super) log: &'a LogFiles<P>,
    pub(super) repairer: &'a Rc<Repairer<P>>,
    pub(super) tiering: &'a Rc<Tiering<P>>,
    pub(super) tier: &'a Rc<Tier<P>>,
    pub(super) remote: &'a RemoteLog,
    /// `None` while the partition may only read.
    pub(super) owner_generation: Option<u64>,
    pub(super) state: PublisherState,
}

impl<P: Platform> UploadRound<'_, P> {
    async fn run(&mut self) -> Result<(), TierError> {
        if self.state.bucket_manifest_state.is_none() {
            boxed(self.reconcile_with_bucket_manifest()).await?;
        }
        let Some(stored) = &self.state.bucket_manifest_state else { return Ok(()) };
        // Update an outdated bucket manifest first, because a segment must not be evicted before
        // that manifest lists it.
        if stored.needs_rewrite {
            self.publish_manifest().await?;
        }
        let returned = boxed(self.process_files_of_evicted_segments()).await;
        // Eviction is prepared before the uploads, so that a full disk does not wait for them.
        let eviction_check = boxed(self.verify_objects_before_eviction(u64::MAX)).await;
        let first_new_upload_offset =
            self.next_upload_offset().max(self.tiering.upload_attempts.end_of_complete_uploads());
        let uploaded = boxed(self.upload_next_sealed_segments()).await;
        let is_due = |stored| self.tiering.must_rewrite_bucket_manifest(stored);
        if !self.state.unpublished_uploads.is_empty()
            || self.state.bucket_manifest_state.as_ref().is_some_and(is_due)
        {
            self.publish_manifest().await?;
        }
        let eviction_check = if eviction_check.is_ok() {
            boxed(self.verify_objects_before_eviction(first_new_upload_offset)).await
        } else {
            eviction_check
        };
        self.log.remove_obsolete_history_forks().await;
        let collected = boxed(self.collect_garbage()).await;
        // Stop if processing the local files of evicted segments failed. The remaining steps read
        // the objects of evicted segments, and such reads would wait until those files are
        // processed.
        returned?;
        let verified = boxed(self.verify_possibly_damaged_objects()).await;
        uploaded
            .and(eviction_check)
            .and(collected)
            .and(verified)
            .and(boxed(self.upload_missing_ranges()).await)
    }

    /// Returns the first offset that has not been uploaded.
    fn next_upload_offset(&self) -> u64 {
        let published = self.remote.manifest.borrow().end();
        self.state.unpublished_uploads.last().map_or(published, |last| last.end)
    }

    /// Returns the generation to write with, or an error if the partition may no longer write to
    /// the bucket.
    pub(super) fn writable_generation(&self) -> Result<u64, TierError> {
        let is_fenced = self.tier.ownership.is_fenced();
        self.owner_generation
            .filter(|_| self.log.is_maintenance_allowed() && !is_fenced)
            .ok_or(TierError::Closed)
    }

    /// Records `segments` as published, except for any that retention has deleted meanwhile.
    pub(super) fn set_published(&self, segments: Vec<RemoteSegment>, last_timestamp: u64) {
        let mut known = self.remote.manifest.borrow_mut();
        let has_changed = known.segments != segments;
        if segments.iter().any(|new| known.holding(new.base).is_some_and(|old| old != new)) {
            self.tier.cache.invalidate_partition(self.log.location.incarnation);
            self.log.segment_replacement_count.update(|count| count + 1);
        }
        known.segments = segments;
        known.last_timestamp = known.last_timestamp.max(last_timestamp);
        let start = known.start;
        known.trim(start);
        let end = known.end();
        self.tiering.upload_attempts.forget_settled(&known);
        drop(known);
        self.tiering
            .update_state_and_conditions(|state| state.confirmed_published_end_offset = end);
        self.tiering.update_state_and_conditions(|state| {
            state.manifest_copy_store_requests.requested += u64::from(has_changed)
        });
    }

    /// Uploads the next sealed segments. The uploads before the first failure are added to
    /// `unpublished_uploads`. Those after it are kept for the next round.
    async fn upload_next_sealed_segments(&mut self) -> Result<(), TierError> {
        let log = self.log;
        let generation = self.writable_generation()?;
        let next = self.next_upload_offset();
        let mut sealed = boxed(self.log.local_sealed_segments()).await;
        let mut bytes = 0;
        // A replica's batches above the visible end may still be truncated.
        let visible = log.visible_end_limit.get();
        sealed.retain(|segment| segment.first_offset >= next && segment.end_offset <= visible);
        match sealed
            .iter()
            .position(|segment| self.repairer.expects_repair_from_peers(segment.first_offset))
        {
            // The first segment is awaiting a repair. `Closed` ends the upload without reporting a
            // failure, and the next periodic check of the partition tries again.
            Some(0) => return Err(TierError::Closed),
            sound => sealed.truncate(sound.unwrap_or(usize::MAX)),
        }
        sealed
            .truncate(MAX_SEGMENTS_PER_ROUND.saturating_sub(self.state.unpublished_uploads.len()));
        sealed.retain(|segment| {
            let fits = bytes < MAX_BYTES_PER_ROUND;
            bytes += segment.bytes.unwrap_or(0);
            fits
        });
        let Some(last) = sealed.last() else { return Ok(()) };
        let final_end = log.make_segments_immutable_below(last.end_offset).await;
        sealed.retain(|segment| segment.end_offset <= final_end);
        if sealed.is_empty() {
            return Err(TierError::Closed);
        }
        let upload = async |sealed: &SealedSegment| {
            let base = sealed.first_offset;
            let end = sealed.end_offset;
            let planned = RemoteSegment { base, end, generation, ..Default::default() };
            match self.tiering.upload_attempts.intact_upload(&planned) {
                Some(uploaded) => Ok(uploaded),
                None => boxed(self.upload_segment(sealed, generation)).await,
            }
        };
        let results = join_all(sealed.iter().map(upload)).await;
        for (segment, result) in sealed.iter().zip(results) {
            self.state.is_garbage_scan_current &= result.is_ok();
            match result {
                Ok(uploaded) => self.state.unpublished_uploads.push(uploaded),
                // Retention has deleted the segment meanwhile.
                Err(_) if segment.first_offset < log.segments.borrow().first_base_offset() => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Uploads the file of `sealed`, even if it is damaged, and reports any damage that this reveals.
    pub(super) async fn upload_segment(
        &self,
        sealed: &SealedSegment,
        generation: u64,
    ) -> Result<RemoteSegment, TierError> {
        let log = self.log;
        let tier = self.tier;
        let base = sealed.first_offset;
        let _permit = tier.acquire_upload_permit().await;
        let is_returned = self.remote.evicted_segments_with_local_file.borrow().contains(&base);
        let is_wanted = || {
            self.writable_generation().is_ok()
                && (is_returned || base >= log.segments.borrow().first_base_offset())
        };
        let hints = log.load_index(base).await.entries().to_vec();
        let path = log.log_path(base);
        let opened = boxed(log.open_segment_file(base)).await?;
        let (file, found_bytes) = opened.map(|it| (it.file, it.len)).unzip();
        is_wanted().then_some(()).ok_or(TierError::Closed)?;
        if file.is_none() {
            self.check_only_segment_is_missing(base, is_returned).await?;
        }
        let bytes = sealed.bytes.ok_or_else(|| unknown_segment_length_error(&path))?;
        if found_bytes.unwrap_or(0) < bytes {
            // The next round measures the file again, and uploads what is left of it.
            log.segments.borrow_mut().forget_sealed_info(base);
            self.repairer.report_damage(base);
            return Err(TierError::Closed);
        }
        let end = sealed.end_offset;
        let last_timestamp = sealed.last_timestamp;
        let segment =
            RemoteSegment { base, end, generation, bytes, last_timestamp, ..Default::default() };
        let file = file.map(|file| log.shared.scheduled_file(IoClass::Upload, file));
        let object = log.bucket_object_for_segment(segment);
        let mut local = UploadSource {
            file,
            path: &path,
            object,
            index_entries: hints,
            fills_unreadable_blocks: false,
            should_continue: &is_wanted,
        };
        let mut uploaded = boxed(tier.upload(&local, &self.tiering.upload_attempts)).await;
        if matches!(&uploaded, Err(TierError::Io(error)) if error.is_unreadable()) {
            self.repairer.report_damage(base);
            // A read error may pass, and eviction follows the upload. So only an accepted loss may
            // be left out, and only from a first upload, which replaces no object.
            let lacks_only_accepted = |audit: SegmentAudit| {
                !audit.lost_offsets(base..end).any(|lost| log.is_unresolved_loss(&lost))
            };
            if base >= self.next_upload_offset()
                && log.accepted_losses.overlaps(&(base..end))
                && lacks_only_accepted(log.audit_sealed(base..end).await?)
            {
                local.fills_unreadable_blocks = true;
                let filled = boxed(tier.upload(&local, &self.tiering.upload_attempts)).await?;
                // Further blocks may have failed since the file was checked.
                if lacks_only_accepted(boxed(log.audit_bucket_object(filled)).await?) {
                    uploaded = Ok(filled);
                }
            }
        }
        let uploaded = uploaded?;
        tier.update_stats(|stats| {
            stats.uploaded_segments += 1;
            stats.uploaded_bytes += bytes;
            stats.damaged_uploads += u64::from(uploaded.is_damaged);
        });
        if uploaded.is_damaged {
            log.shared.notify_observer(&Notice::UploadedDamaged { segment: base });
            self.repairer.report_damage(base);
        }
        Ok(uploaded)
    }

    /// Fails unless the missing file at `base` is a loss from the local log. It is none if its
    /// segment was evicted, or if the active segment is missing too, as on an unmounted volume.
    async fn check_only_segment_is_missing(
        &self,
        base: u64,
        is_evicted: bool,
    ) -> Result<(), IoError> {
        let active = self.log.segments.borrow().active_base_offset();
        if is_evicted || boxed(self.log.open_segment_file(active)).await?.is_none() {
            return Err(IoError::new(IoOp::Open, self.log.log_path(base), NotFound.into()));
        }
        Ok(())
    }

    /// Writes the manifest with the pending segments, the log's start and the consumer offsets.
    pub(super) async fn publish_manifest(&mut self) -> Result<(), TierError> {
        boxed(self.publish_manifest_replacing_segments(0..0, Vec::new())).await
    }

    /// Like [`UploadRound::publish_manifest`], but `objects` replace the segments that hold
    /// `offsets`.
    pub(super) async fn publish_manifest_replacing_segments(
        &mut self,
        offsets: Range<u64>,
        objects: Vec<RemoteSegment>,
    ) -> Result<(), TierError> {
        let log = self.log;
        let tier = self.tier;
        let generation = self.writable_generation()?;
        let unread = || TierError::unavailable("the last write of the manifest has failed");
        let stored = self.state.bucket_manifest_state.take().ok_or_else(unread)?;
        let mut manifest = self.remote.manifest.borrow().clone();
        let first = manifest.segments.partition_point(|listed| listed.end <= offsets.start);
        let end = manifest.segments.partition_point(|listed| listed.base < offsets.end);
        manifest.segments.splice(first..end, objects);
        manifest.segments.extend(&self.state.unpublished_uploads);
        let listed = manifest.segments.len();
        manifest.trim(manifest.start.max(stored.start_offset));
        (manifest.generation, manifest.sequence) = (generation, stored.sequence + 1);
        // The log's last timestamp is an upper bound for every batch, including batches that
        // retention has deleted.
        manifest.last_timestamp =
            manifest.last_timestamp.max(log.writer_view.extent().last_timestamp);
        manifest.offsets = log.partition().consumer_offset_entries().unwrap_or(manifest.offsets);
        let has_dropped = manifest.start > stored.start_offset || manifest.segments.len() < listed;
        self.state.is_garbage_scan_current &=
            !has_dropped && !self.state.has_objects_not_in_manifest;
        let visible_start = log.visible_start_for_bucket().max(stored.visible_start_offset);
        let manifest = PublishedManifest::new(manifest, visible_start);
        let key = manifest_key(manifest.incarnation);
        let write = tier.store.put_if(&key, manifest.encode().into(), stored.version.as_ref());
        let version = match write.await {
            // Read the manifest again to find out which write won.
            Err(error) if error.kind == StoreErrorKind::Conflict => {
                boxed(self.reconcile_with_bucket_manifest()).await?;
                return Err(error.into());
            }
            written => written?,
        };
        self.state.unpublished_uploads.clear();
        self.state.bucket_manifest_state = Some(BucketManifestState {
            version: Some(version),
            sequence: manifest.sequence,
            start_offset: manifest.start,
            visible_start_offset: manifest.first_visible_offset(),
            consumer_offsets_checksum: consumer_offsets_checksum_of(&manifest.offsets),
            written_at_us: tier.now_us(),
            needs_rewrite: false,
            is_written_by_this_run: true,
        });
        let has_first_offsets = !manifest.offsets.is_empty()
            && stored.consumer_offsets_checksum == consumer_offsets_checksum_of(&[]);
        let has_hidden = manifest.first_visible_offset() > stored.visible_start_offset;
        self.tiering.update_state_and_conditions(|state| {
            state.manifest_copy_store_requests.requested +=
                u64::from(has_dropped || has_hidden || has_first_offsets)
        });
        let RemoteManifest { segments, last_timestamp, .. } = manifest.manifest;
        self.set_published(segments, last_timestamp);
        Ok(())
    }
}
