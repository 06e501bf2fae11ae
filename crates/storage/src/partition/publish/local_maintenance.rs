//! Tiering's work on the local disk: early seals, the copy of the bucket's manifest, and eviction.

use std::time::Duration;

use corelog_format::tier::{MANIFEST_COPY_FILE, PublishedManifest};
use corelog_io::{Clock, IoError, Platform};

use super::Tiering;
use crate::canary::{self, Canary};
use crate::dir::FileContent;
use crate::dir::manifest::ManifestBounds;
use crate::notice::Notice;
use crate::partition::files::LogFiles;
use crate::tier::TierError;
use crate::tier::deletion_permit::DeletionReason;
use crate::tier::schedule::TierJob;

impl<P: Platform> Tiering<P> {
    pub(super) fn is_local_maintenance_due(&self) -> bool {
        let state = self.state();
        let local_start = self.remote.local_start_offset.get();
        (!state.has_checked_for_missing_files
            && self.log.segments.borrow().active_base_offset() > local_start)
            || state.manifest_copy_store_requests.is_pending()
            || self.age_limit_if_seal_due().is_some()
            || state.end_offset_verified_for_eviction > local_start
    }

    pub(super) async fn run_local_maintenance(&self) -> Result<(), TierError> {
        let log = &self.log;
        if !self.state().has_checked_for_missing_files {
            self.update_state_and_conditions(|state| state.has_checked_for_missing_files = true);
            self.repairer.report_missing_or_incomplete_segments().await;
        }
        if let Some(age) = self.age_limit_if_seal_due() {
            log.partition().seal_if_older(age).await;
        }
        // A close waits for the manifest lock, so no file changes after the close.
        let mut manifest_lock = log
            .checkpoints
            .lock_manifest()
            .await
            .filter(|_| log.is_maintenance_allowed())
            .ok_or(TierError::Closed)?;
        let copied = self.store_bucket_manifest_copy().await;
        if let Some(local_start) =
            self.evictable_end_offset(self.state().end_offset_verified_for_eviction)
            && let Ok(permit) = log.deletion_permit(DeletionReason::Eviction)
        {
            let bounds = ManifestBounds {
                local_start_offset: local_start,
                durable_mark: log.writer_view.durable_end(),
                ..manifest_lock.manifest.bounds()
            };
            log.commit_bounds(&mut manifest_lock.manifest, bounds).await?;
            self.remote.local_start_offset.set(local_start);
            let evicted = log.stop_serving_segments_below(local_start);
            self.repairer.forget_removed_segments();
            self.tier.update_stats(|stats| stats.evicted_segments += evicted.len() as u64);
            log.shared.notify_observer(&Notice::Evicted { local_start, segments: evicted.len() });
            log.remove_segment_files(&evicted, &permit).await?;
        } else if !self.state().job(TierJob::UpdateBucket).is_queued
            && self.evictable_end_offset(u64::MAX).is_none()
        {
            self.update_state_and_conditions(|state| state.end_offset_verified_for_eviction = 0);
        }
        Ok(copied?)
    }

    async fn store_bucket_manifest_copy(&self) -> Result<(), IoError> {
        let requests = self.state().manifest_copy_store_requests;
        if requests.is_pending() {
            let mut copy = self.remote.manifest.borrow().clone();
            // The copy needs at most one consumer offset. Startup uses it only to detect that the
            // consumer offsets file should exist but is missing.
            copy.offsets = self.log.partition().consumer_offset_entries().unwrap_or(copy.offsets);
            copy.offsets.truncate(1);
            let bytes = PublishedManifest::new(copy, self.log.visible_start_for_bucket()).encode();
            self.log.dir.write_atomically(MANIFEST_COPY_FILE, FileContent::Bytes(&bytes)).await?;
            self.update_state_and_conditions(|state| {
                state.manifest_copy_store_requests.completed = requests.requested
            });
        }
        Ok(())
    }

    /// Returns the age limit that the active segment has reached, if it is due to be sealed. The
    /// limit is zero if the disk is short of space and this segment is the next to be uploaded and
    /// evicted.
    fn age_limit_if_seal_due(&self) -> Option<Duration> {
        let log = &self.log;
        let active = self.log.writer_view.appended_end();
        if self.tier.ownership.pressure.should_seal(active.position, self.tier.now_us())
            && self.generation_if_writable().is_some()
            && self.remote.manifest.borrow().end() >= active.segment
            && !log.is_pinned_by_snapshot()
        {
            return Some(Duration::ZERO);
        }
        let journaled = log.query_backlog(|all| all.first().map(|first| first.base_timestamp));
        let first = log.active_index.borrow().entries().first().map(|first| first.base_timestamp);
        let first =
            first.or((active.position > 0).then_some(active.last_timestamp)).or(journaled)?;
        let age_us = self.tier.platform.clock().settled_us().saturating_sub(first);
        self.tier.config.seal_after.filter(|limit| Duration::from_micros(age_us) >= *limit)
    }

    /// Returns the offset below which local segments are due for eviction, which is at most
    /// `limit`. Returns `None` if nothing may be evicted now.
    pub(super) fn evictable_end_offset(&self, limit: u64) -> Option<u64> {
        self.generation_if_writable().filter(|_| !self.log.is_pinned_by_snapshot())?;
        self.log.deletion_permit(DeletionReason::Eviction).ok()?;
        self.log
            .local_retention_cutoff_offset(limit.min(self.state().confirmed_published_end_offset))
    }
}

impl<P: Platform> LogFiles<P> {
    /// Returns the offset, at most `limit`, below which all segments are published and exceed the
    /// local retention limits.
    pub(crate) fn local_retention_cutoff_offset(&self, limit: u64) -> Option<u64> {
        let (tier, remote) = self.bucket()?;
        let manifest = remote.manifest.borrow();
        let segments = self.segments.borrow();
        // Segments whose local files are missing count towards the local size too, because a repair
        // would bring those files back.
        let missing =
            Some(remote.local_start_offset.get()).filter(|at| *at < segments.first_base_offset());
        // A leftover of a trim may precede the file at the local start. It goes with the next eviction.
        let first_retained = segments.segment_containing(remote.local_start_offset.get());
        let retained = || segments.first_offsets().filter(|base| Some(*base) >= first_retained);
        let bases = || missing.into_iter().chain(retained());
        let spans = || bases().zip(bases().skip(1));
        let bytes = |(base, end)| match segments.sealed_info(base) {
            Some(info) => info.bytes,
            None => manifest.from(base).iter().take_while(|s| s.base < end).map(|s| s.bytes).sum(),
        };
        let mut local: u64 = spans().map(bytes).sum();
        let is_full = tier.ownership.pressure.should_evict(tier.now_us());
        let now_us = self.shared.platform().clock().settled_us();
        let mut first = None;
        for (base, end) in spans() {
            let is_missing = missing == Some(base);
            let remote = manifest.from(base).first().filter(|remote| {
                // An object with the same base offset counts as covering this file even if it ends
                // before the next file begins. Either a gap in the offsets follows it, or the file
                // has grown since the upload, in which case it is uploaded again before eviction.
                let is_same_file = remote.base == base;
                let is_covered = if self.shared.has_replicas() {
                    // A replica's file boundaries need not match the object boundaries.
                    let mut parts = manifest.from(base).iter().take_while(|part| part.base < end);
                    parts.try_fold(base, |next, part| (part.base <= next).then_some(part.end))
                        >= Some(end)
                } else {
                    remote.base <= base
                        && (remote.end >= end
                            || is_same_file
                            || segments.sealed_info(base).is_none())
                };
                end <= limit && (is_missing || (is_covered && remote.end <= limit))
            });
            let age = remote.map(|remote| now_us.saturating_sub(remote.last_timestamp));
            let is_old = age
                .zip(tier.config.local_age)
                .is_some_and(|(age, max)| Duration::from_micros(age) >= max);
            let is_safe = remote.is_some() || canary::is_active(Canary::EarlyEviction);
            if !is_safe || !(is_full || is_old || local > tier.config.local_bytes) {
                break;
            }
            local -= bytes((base, end));
            // A repair may have split the segment into several files, which are evicted together.
            if manifest.holding(end).is_none_or(|next| next.base == end) {
                first = Some(end);
            }
        }
        first
    }
}
