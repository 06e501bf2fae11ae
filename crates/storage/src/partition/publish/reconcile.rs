//! Reads the bucket's manifest: at startup, after a write with an unknown result, and for a scrub.
//!
//! A manifest write that timed out or conflicted counts as successful if the manifest shows its
//! changes, and is repeated otherwise. A manifest of a higher generation means that the bucket has
//! a new owner, and fences this node.

use corelog_format::tier::{CATALOG_KEY, Fork, RemoteManifest, RemoteSegment, manifest_key};
use corelog_io::Platform;
use corelog_io::store::found;
use corelog_io::task::boxed;

use super::upload_round::{
    BucketManifestState, UploadRound, consumer_offsets_checksum_of, unknown_segment_length_error,
};
use crate::canary::{self, Canary};
use crate::dir::manifest::{ManifestBounds, ManifestState};
use crate::notice::Notice;
use crate::partition::SealedSegment;
use crate::read::ReaderKind;
use crate::tier::TierError;
use crate::tier::manifest_merge::{
    LocalLog, LocalSegment, merge_manifests_with_local_log, union_of_manifests,
};
use crate::tier::manifest_rebuild::{FetchedManifest, fetch_manifest, upload_id};
use crate::tier::remote::ReconciledAs;

impl<P: Platform> UploadRound<'_, P> {
    /// Reads the manifest and adopts the segments that continue the log.
    pub(super) async fn reconcile_with_bucket_manifest(&mut self) -> Result<(), TierError> {
        let UploadRound { log, tier, remote, .. } = *self;
        let FetchedManifest { manifest: mut stored, version, is_missing_or_damaged: is_lost } =
            boxed(fetch_manifest(&*tier.store, log.location.incarnation)).await?;
        let is_superseded = self.owner_generation.is_some_and(|ours| stored.generation > ours);
        if is_superseded && !canary::is_active(Canary::IgnoredGeneration) {
            return Err(tier.ownership.mark_self_fenced());
        }
        if is_lost {
            // Upload the unpublished segments again, because their objects may have been lost
            // together with the manifest.
            self.state.unpublished_uploads.clear();
            self.tiering.upload_attempts.mark_all_incomplete();
        }
        // An absent or unmounted bucket must not be mistaken for a bucket that merely lacks this
        // partition.
        if version.is_none() && found(tier.store.get_range(CATALOG_KEY, 0..1).await)?.is_none() {
            return Err(TierError::NoCatalog);
        }
        // A replica's start is decided by its cluster, and may have been lowered.
        let is_lowered = log.shared.has_replicas()
            && !self.tiering.state().is_start_offset_unknown
            && remote.manifest.borrow().start < stored.start;
        if is_lowered {
            stored.start = remote.manifest.borrow().start;
        }
        let listed = stored.segments.clone();
        boxed(self.add_unlisted_objects_to_manifest(&mut stored, is_lost)).await?;
        // Nothing is evicted, trimmed or repaired while the manifest lock is held.
        let mut manifest_lock = log.checkpoints.lock_manifest().await.ok_or(TierError::Closed)?;
        let merged = boxed(self.merge_bucket_manifest_with_local_state(&stored)).await;
        if self.owner_generation.is_some() {
            self.tiering.record_bucket_end_offset(if merged.is_ok() { 0 } else { stored.end() });
        }
        let merged = merged.inspect_err(|_| {
            remote.mark_reconciled(match remote.is_manifest_current() {
                true => ReconciledAs::Owner,
                false => ReconciledAs::NonOwner,
            })
        })?;
        if is_lost && (version.is_some() || !merged.is_empty()) {
            log.shared.notify_observer(&Notice::RemoteManifestReplaced);
        }
        if self.tiering.state().is_start_offset_unknown {
            let first = merged.first().map(|first| if is_lost { first.base } else { stored.start });
            self.restore_log_start(&mut manifest_lock.manifest, first).await?;
        }
        let start = remote.manifest.borrow().start;
        let end = merged.last().map_or(start.max(stored.start), |last| last.end);
        let is_outdated = is_lost || is_lowered || merged != listed;
        self.state.unpublished_uploads.retain(|pending| pending.base >= end);
        if self.state.unpublished_uploads.first().is_some_and(|first| first.base != end) {
            self.state.unpublished_uploads.clear();
        }
        remote.mark_reconciled(match self.owner_generation {
            Some(_) => ReconciledAs::Owner,
            None => ReconciledAs::NonOwner,
        });
        self.set_published(merged, stored.last_timestamp);
        // A trim in the bucket applies to this log only if this node owns the bucket.
        if self.owner_generation.is_some() && log.raise_visible_start(stored.visible_start) {
            self.tiering.update_state_and_conditions(|state| {
                state.manifest_copy_store_requests.requested += 1
            });
        }
        if self.tiering.state().lacks_consumer_offsets {
            log.partition().restore_consumer_offsets(&stored.offsets);
            self.tiering.update_state_and_conditions(|state| state.lacks_consumer_offsets = false);
        }
        drop(manifest_lock);
        if stored.start > start && self.owner_generation.is_some() {
            // The bucket records a trim that the local manifest lacks, as after damage to the slot
            // that recorded it. Repeat that trim.
            boxed(log.partition().trim(stored.start)).await;
        }
        self.state.is_garbage_scan_current = false;
        // If the bucket manifest is outdated, it may list objects that were considered garbage, so
        // cancel their deletion.
        self.state.garbage.keys.retain(|_| !is_outdated);
        self.state.bucket_manifest_state = self.owner_generation.map(|_| BucketManifestState {
            version,
            sequence: stored.sequence,
            start_offset: stored.start,
            visible_start_offset: stored.first_visible_offset(),
            consumer_offsets_checksum: consumer_offsets_checksum_of(&stored.offsets),
            needs_rewrite: is_outdated,
            ..BucketManifestState::default()
        });
        remote.manifest.borrow_mut().offsets =
            if log.partition().consumer_offset_entries().is_none() {
                stored.manifest.offsets
            } else {
                Vec::new()
            };
        self.repairer.report_missing_or_incomplete_segments().await;
        Ok(())
    }

    /// Merges the bucket's manifest with the local state, and returns the segments that count as
    /// published. The caller holds the manifest lock.
    async fn merge_bucket_manifest_with_local_state(
        &self,
        stored: &RemoteManifest,
    ) -> Result<Vec<RemoteSegment>, TierError> {
        let log = self.log;
        let remote = self.remote;
        let local = self.describe_local_log().await;
        if self.owner_generation.is_none() {
            let known = remote.manifest.borrow();
            let first = log.segments.borrow().first_base_offset();
            let mut merged = union_of_manifests(stored, &known);
            // This node does not own the bucket, whose owner may have different messages at the
            // same offsets. A segment that is known locally is therefore replaced only by a later
            // upload of the same bytes.
            merged.retain(|s| s.base >= known.end() && s.end <= first);
            let current = known.segments.iter().map(|ours| {
                let later = stored.holding(ours.base).filter(|s| upload_id(s) > upload_id(ours));
                *later.filter(|s| (s.end, s.checksum) == (ours.end, ours.checksum)).unwrap_or(ours)
            });
            merged.splice(..0, current);
            // The list is empty if all evicted segments were trimmed meanwhile.
            let listed_end = merged.last().map_or(known.start, |last| last.end);
            let is_complete = listed_end >= remote.local_start_offset.get();
            let lost = TierError::ManifestLost { key: manifest_key(stored.incarnation) };
            return is_complete.then_some(merged).ok_or(lost);
        }
        // A file whose length could not be read cannot be compared with the bucket. Fail, instead
        // of mistaking that for a divergence.
        if let Some(file) = local.sealed.iter().find(|file| file.bytes.is_none()) {
            return Err(unknown_segment_length_error(&log.log_path(file.base_offset)));
        }
        let merged = merge_manifests_with_local_log(stored, &remote.manifest.borrow(), &local);
        if log.shared.has_replicas()
            && (merged.is_ok() || boxed(self.has_same_history_as_bucket(stored)).await?)
        {
            // A replica publishes only committed batches, so they stay valid whatever has happened
            // to its files since.
            return Ok(union_of_manifests(stored, &remote.manifest.borrow()));
        }
        let offset = match merged {
            Ok(merged) => return Ok(merged),
            Err(offset) => offset,
        };
        // Durably record where the logs diverge, because retention will eventually delete the local
        // files that reveal it.
        if let Some(other) = stored.segments.last() {
            log.record_history_fork(Fork { offset, epoch: other.last_timestamp.saturating_add(1) })
                .await?;
        }
        Err(TierError::Diverged { offset })
    }

    /// Whether this replica has the same history as the bucket, judging by the last published
    /// batch. A replica's files differ from the published segments after it has lost them and
    /// caught up.
    async fn has_same_history_as_bucket(&self, stored: &RemoteManifest) -> Result<bool, TierError> {
        let log = self.log;
        let is_excluded =
            |s: &RemoteSegment| log.history_forks().iter().any(|fork| fork.excludes_segment(s));
        if stored.is_ended || stored.segments.iter().any(is_excluded) {
            return Ok(false);
        }
        let behind = TierError::unavailable(
            "the bucket is ahead of this replica; uploads continue once it has caught up",
        );
        // Include batches that are not visible to polls yet. After a restart, the replication layer
        // reads from the log before it makes its batches visible again.
        let end = log.readable_offsets(ReaderKind::Replicator).map_err(|_| TierError::Closed)?.end;
        if stored.end() > end {
            return Err(behind);
        }
        let Some(last) = stored.segments.iter().rfind(|s| s.bytes > 0) else { return Ok(true) };
        let audit = boxed(
            self.tier
                .audit(log.bucket_object_for_segment(*last), &log.throttle_that_never_delays()),
        )
        .await?;
        let Some(theirs) = audit.runs.last().map(|run| run.last_header) else { return Ok(true) };
        if theirs.base_offset < log.segments.borrow().first_base_offset() {
            // No local file will ever hold that batch, and reads from the bucket are waiting for
            // this comparison, so assume the same history.
            return Ok(true);
        }
        let is_visible = stored.end() <= log.visible_end();
        match self.read_local_batches(theirs.base_offset).await? {
            Ok(ours) if ours[0].0 == theirs => Ok(true),
            // A batch above the visible end may still be truncated.
            _ if !is_visible => Err(behind),
            ours => Ok(ours.is_err()),
        }
    }

    /// Stores the start of a log whose local manifest was lost: the bucket's start `remote`, or
    /// else the first local offset.
    async fn restore_log_start(
        &self,
        manifest: &mut ManifestState,
        remote: Option<u64>,
    ) -> Result<(), TierError> {
        let log = self.log;
        let tiering = self.tiering;
        let trimmed = log.writer_view.extent().start_offset;
        let durable = log.writer_view.durable_end();
        let start =
            remote.unwrap_or(u64::MAX).min(manifest.bounds().local_start_offset).max(trimmed);
        log.commit_bounds(
            manifest,
            ManifestBounds { durable_mark: durable, ..manifest.bounds() }.with_start_offset(start),
        )
        .await?;
        log.partition().raise_start_offset(start);
        tiering.remote.manifest.borrow_mut().trim(start);
        tiering.update_state_and_conditions(|state| state.is_start_offset_unknown = false);
        tiering
            .update_state_and_conditions(|state| state.manifest_copy_store_requests.requested += 1);
        Ok(())
    }

    pub(super) async fn describe_local_log(&self) -> LocalLog {
        let view = &self.log.view;
        let mut sealed = boxed(self.log.local_sealed_segments()).await;
        // A segment may have been sealed meanwhile.
        while sealed
            .last()
            .is_some_and(|last| last.end_offset < view.segments.borrow().active_base_offset())
        {
            sealed = boxed(self.log.local_sealed_segments()).await;
        }
        let segments = view.segments.borrow();
        let describe = |sealed: &SealedSegment| {
            let info = segments.sealed_info(sealed.first_offset);
            let ours = info.filter(|_| sealed.first_offset >= view.foreign_timestamps.end_offset());
            LocalSegment {
                base_offset: sealed.first_offset,
                end_offset: sealed.end_offset,
                bytes: sealed.bytes,
                last_timestamp: ours.map(|info| info.last_timestamp),
                has_damaged_end: info.is_none() && sealed.bytes.is_some(),
            }
        };
        sealed.retain(|sealed| sealed.first_offset >= segments.first_base_offset());
        let sealed = sealed.iter().map(describe).collect();
        LocalLog {
            sealed,
            active_base: segments.active_base_offset(),
            forks: self.log.history_forks(),
        }
    }
}
