//! Compares a partition's objects with its bucket manifest, to delete garbage and find missing
//! objects.
//!
//! An object is garbage only if retention has deleted its offsets or an intact object replaces it,
//! and this node has just written a manifest without it. That conditional write ensures that no
//! delayed write can list the object again.
//!
//! Only one set of garbage at a time waits for its grace period. The start of the period is stored
//! in the bucket, so that the period continues after a restart or a restore.

use std::collections::HashSet;

use bytes::Bytes;
use corelog_format::tier::{Garbage, RemoteSegment, garbage_key};
use corelog_format::{FileKind, gap_file_name};
use corelog_io::Platform;
use corelog_io::store::found;
use corelog_io::task::{boxed, join_all};

use super::upload_round::UploadRound;
use crate::tier::deletion_permit::{DeletionPermit, DeletionReason};
use crate::tier::manifest_rebuild::{ListedObject, LossMarker, ObjectListing, upload_id};
use crate::tier::{CONCURRENT_DELETES, TierError, has_elapsed};

/// The maximum number of objects that one round deletes.
const MAX_DELETES_PER_ROUND: usize = 256;

impl<P: Platform> UploadRound<'_, P> {
    async fn scan_for_garbage(&mut self) -> Result<(), TierError> {
        let log = self.log;
        let tier = self.tier;
        let remote = self.remote;
        let generation = self.writable_generation()?;
        let incarnation = log.location.incarnation;
        self.state.accepted_losses_in_bucket = None;
        let listing = boxed(ObjectListing::load(&*tier.store, incarnation)).await?;
        let manifest = remote.manifest.borrow().clone();
        let missing = manifest
            .segments
            .iter()
            .filter(|s| !listing.has_complete_log_object(s) || !listing.has_index(s));
        missing.for_each(|segment| remote.request_verification(segment.base));
        let gaps = log.accepted_losses.offset_ranges();
        for gap in gaps.iter().filter(|gap| gap.end > manifest.start) {
            if listing.loss_markers().all(|marker| marker.offsets != *gap) {
                let key = format!("{incarnation}/{}", gap_file_name(gap));
                tier.store.put(&key, Bytes::new()).await?;
            }
        }
        let stored = self.state.bucket_manifest_state.as_ref();
        for LossMarker { key, offsets: gap } in listing
            .loss_markers()
            .filter(|marker| marker.offsets.end > manifest.start && stored.is_some())
        {
            // All of the bucket's records of accepted losses were copied into the local state when
            // the bucket was first read. If one is missing locally, the acceptance was withdrawn
            // since, so its record is deleted from the bucket too.
            if !log.accepted_losses.covers(&gap) {
                tier.store.delete(key).await?;
            }
        }
        let passed = listing.loss_markers().filter(|marker| marker.offsets.end <= manifest.start);
        let mut garbage: Vec<String> = passed.map(|marker| marker.key.to_owned()).collect();
        self.state.has_objects_not_in_manifest = false;
        for ListedObject { key, segment: object, .. } in
            listing.segment_objects().filter(|it| it.segment.generation <= generation)
        {
            let is_garbage = match manifest.holding(object.base) {
                Some(listed) if upload_id(listed) == upload_id(&object) => {
                    continue;
                }
                Some(listed) => {
                    !listed.is_damaged
                        && !remote
                            .damage_state_by_segment_offset
                            .borrow()
                            .contains_key(&listed.base)
                }
                None => object.base < manifest.start || listing.is_abandoned_by_restore(&object),
            };
            self.state.has_objects_not_in_manifest |= !is_garbage;
            if is_garbage {
                self.tiering.upload_attempts.forget(&object);
                garbage.push(key.to_owned());
            }
        }
        if stored.is_none() {
            garbage.clear();
        }
        if !garbage.is_empty()
            && !stored.is_some_and(|s| s.is_written_by_this_run && s.start_offset >= manifest.start)
        {
            self.publish_manifest().await?;
        }
        let is_complete = boxed(
            self.try_schedule_deletion_of_all(garbage, listing.has_key(&garbage_key(incarnation))),
        )
        .await?;
        // If the log was trimmed during the listing, more objects have become garbage. The next
        // round then publishes that trim and scans again.
        self.state.is_garbage_scan_current =
            is_complete && remote.manifest.borrow().start == manifest.start;
        self.state.accepted_losses_in_bucket = Some(gaps);
        Ok(())
    }

    /// Starts the grace period before `keys` are deleted, unless a grace period is already running
    /// for some of them. Returns whether the running period covers all of `keys`.
    async fn try_schedule_deletion_of_all(
        &mut self,
        keys: Vec<String>,
        is_recorded: bool,
    ) -> Result<bool, TierError> {
        let tier = self.tier;
        let key = garbage_key(self.log.location.incarnation);
        let stored = if is_recorded { found(tier.store.get(&key).await)? } else { None };
        let stored = stored.and_then(|(bytes, _)| Garbage::decode(&bytes).ok());
        self.writable_generation()?;
        let garbage = &mut self.state.garbage;
        let count = keys.len();
        let now_us = tier.now_us();
        if garbage.keys.is_empty() {
            *garbage = stored.clone().unwrap_or_default();
        }
        let current: HashSet<_> = keys.iter().collect();
        garbage.keys.retain(|key| current.contains(key));
        if garbage.keys.is_empty() || garbage.since_us > now_us {
            *garbage = Garbage { since_us: now_us, keys };
        }
        if garbage.keys.is_empty() || tier.config.delete_after.is_zero() {
            if is_recorded && self.log.deletion_permit(DeletionReason::GarbageCollection).is_ok() {
                tier.store.delete(&key).await?;
            }
        } else if stored.as_ref() != Some(garbage) {
            // If this write fails, the grace period still runs in memory, because a full store must
            // still be able to delete garbage.
            tier.store.put(&key, garbage.encode().into()).await?;
        }
        Ok(garbage.keys.len() == count)
    }

    pub(super) async fn collect_garbage(&mut self) -> Result<(), TierError> {
        let is_due = (self.state.garbage.keys.is_empty() && !self.state.is_garbage_scan_current)
            || self.state.accepted_losses_in_bucket
                != Some(self.log.accepted_losses.offset_ranges());
        let swept = if is_due { boxed(self.scan_for_garbage()).await } else { Ok(()) };
        let Ok(permit) = self.log.deletion_permit(DeletionReason::GarbageCollection) else {
            return swept;
        };
        self.delete_garbage_after_grace_period(&permit).await.and(swept)
    }

    async fn delete_garbage_after_grace_period(
        &mut self,
        _: &DeletionPermit,
    ) -> Result<(), TierError> {
        let tier = self.tier;
        let garbage = &self.state.garbage;
        let grace = tier.config.delete_after;
        // If `bucket_manifest_state` is `None`, a manifest write has failed, and the manifest must
        // be read again first.
        if garbage.keys.is_empty()
            || self.state.bucket_manifest_state.is_none()
            || !has_elapsed(grace, garbage.since_us, tier.now_us())
        {
            return Ok(());
        }
        for _ in 0..MAX_DELETES_PER_ROUND / CONCURRENT_DELETES {
            self.writable_generation()?;
            let kept = self.state.garbage.keys.len().saturating_sub(CONCURRENT_DELETES);
            // A log object is deleted before its index. Otherwise an interrupted deletion could
            // leave the log object, and a later reconciliation with an outdated manifest could add
            // it back. The order also holds across iterations of this loop, because keys are taken
            // from the end of the list and an index sorts before its log.
            let keys = self.state.garbage.keys[kept..].iter();
            let is_log = |key: &str| matches!(RemoteSegment::of_key(key), Some((_, FileKind::Log)));
            for keys in <[Vec<&String>; 2]>::from(keys.partition(|key| is_log(key))) {
                let done = join_all(keys.into_iter().map(|key| tier.store.delete(key))).await;
                tier.update_stats(|stats| {
                    stats.deleted_objects += done.iter().flatten().count() as u64
                });
                done.into_iter().collect::<Result<(), _>>()?;
            }
            self.state.garbage.keys.truncate(kept);
        }
        // With a grace period, the list of garbage is stored in the bucket. Request another scan,
        // which replaces or removes that list.
        self.state.is_garbage_scan_current &= grace.is_zero();
        Ok(())
    }
}
