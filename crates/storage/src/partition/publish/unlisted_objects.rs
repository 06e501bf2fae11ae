//! Adds objects that no manifest lists to the bucket's manifest, if they hold batches that the disk
//! or the listed objects lack.

use std::collections::BTreeSet;

use bytes::Bytes;
use corelog_format::tier::{RemoteManifest, RemoteSegment, rebuild_key};
use corelog_io::Platform;
use corelog_io::task::boxed;

use super::upload_round::UploadRound;
use crate::partition::SealedSegment;
use crate::tier::TierError;
use crate::tier::manifest_merge::{
    LocalLog, LocalSegment, merge_manifests_with_local_log, union_of_manifests,
};
use crate::tier::manifest_rebuild::{ObjectListing, upload_id};

impl<P: Platform> UploadRound<'_, P> {
    /// Adds to the manifest `stored` those objects that it does not list, but that hold batches
    /// which would otherwise be missing.
    pub(super) async fn add_unlisted_objects_to_manifest(
        &self,
        stored: &mut RemoteManifest,
        is_lost: bool,
    ) -> Result<(), TierError> {
        let UploadRound { log, tier, remote, .. } = *self;
        // This node may have fallen back to an earlier upload of a segment and then failed to write
        // the manifest. The bucket then still lists the later, missing upload.
        let is_later = |theirs: &RemoteSegment| {
            log.published_segment_containing(theirs.base)
                .is_some_and(|ours| upload_id(&ours) < upload_id(theirs))
        };
        let is_repeated = remote.is_manifest_current();
        if stored.is_ended || (is_repeated && !stored.segments.iter().any(is_later)) {
            return Ok(());
        }
        let mut listing = boxed(ObjectListing::load(&*tier.store, stored.incarnation)).await?;
        listing.evicted_end = remote.local_start_offset.get();
        listing
            .loss_markers()
            .filter(|_| !is_repeated)
            .for_each(|marker| log.accepted_losses.record(marker.offsets));
        let mut all = RemoteManifest {
            segments: union_of_manifests(stored, &remote.manifest.borrow()),
            ..stored.clone()
        };
        all.trim(remote.manifest.borrow().start);
        let listed = all.clone();
        listing.replace_damaged_log_objects(&*tier.store, &mut all).await?;
        for (missing, earlier) in listed.segments.iter().zip(&all.segments) {
            if upload_id(earlier) < upload_id(missing) {
                self.fall_back_to_earlier_upload(stored, missing, *earlier);
            }
        }
        if is_repeated {
            return Ok(());
        }
        boxed(self.add_objects_with_batches_missing_locally(&listing, &mut all)).await?;
        if is_lost && !listing.log_objects_from(all.end(), all.generation).is_empty() {
            boxed(self.add_objects_matching_local_files(&listing, &mut all)).await?;
        }
        all.segments.retain(|segment| listed.holding(segment.base) != Some(segment));
        // If an older manifest returns, only this record shows that these uploads were listed.
        if let Some(generation) = self.owner_generation.filter(|_| is_lost)
            && all.segments.iter().any(|segment| segment.generation < generation)
        {
            tier.store.put(&rebuild_key(stored.incarnation, generation), Bytes::new()).await?;
        }
        (all.start, stored.last_timestamp) = (stored.start, all.last_timestamp);
        stored.segments = union_of_manifests(stored, &all);
        Ok(())
    }

    /// Replaces the entry of the `missing` or damaged upload with an `earlier` one of the same segment.
    /// Both the bucket's manifest and the local one are changed, because merging them prefers the
    /// later upload.
    fn fall_back_to_earlier_upload(
        &self,
        stored: &mut RemoteManifest,
        missing: &RemoteSegment,
        earlier: RemoteSegment,
    ) {
        let mut known = self.remote.manifest.borrow_mut();
        let segments = stored.segments.iter_mut().chain(&mut known.segments);
        segments.filter(|segment| *segment == missing).for_each(|segment| *segment = earlier);
        drop(known);
        self.tiering
            .update_state_and_conditions(|state| state.manifest_copy_store_requests.requested += 1);
        self.tier.cache.invalidate_partition(stored.incarnation);
        self.log.segment_replacement_count.update(|count| count + 1);
    }

    /// Extends the manifest `all` at least up to the last object with batches that the disk lacks.
    /// Local files replace the missing or damaged objects before that object.
    async fn add_objects_with_batches_missing_locally(
        &self,
        listing: &ObjectListing,
        all: &mut RemoteManifest,
    ) -> Result<(), TierError> {
        let log = self.log;
        let store = &*self.tier.store;
        let local = self.describe_local_log().await;
        // Drop the last entry if the local file extends beyond it. The local copy of the manifest
        // may be outdated, and recovery may since have appended to that segment.
        all.segments.pop_if(|last| {
            let is_ours = self.remote.manifest.borrow().holding(last.base) == Some(last);
            is_ours && !log.shared.has_replicas() && local.has_file_extending_beyond(last)
        });
        let logs = listing.log_objects_from(all.end(), all.generation);
        let Some(needed) = self.last_object_with_batches_missing_locally(&logs, &local).await?
        else {
            return Ok(());
        };
        let first = local.sealed.first().map_or(local.active_base, |first| first.base_offset);
        let bases: BTreeSet<u64> = logs.iter().map(|object| object.base).collect();
        let last = bases.range(..local.active_base.min(needed + 1)).next_back();
        let mut end = last.map_or(first, |last| first.max(last + 1));
        for file in &local.sealed {
            if (all.end()..end).contains(&file.base_offset) {
                boxed(listing.extend_manifest(store, all, file.base_offset)).await?;
            }
            if !(all.end()..end).contains(&file.base_offset) {
                continue;
            }
            // Upload nothing if this node does not own the bucket, or if the logs have diverged. An
            // uploaded object would match its local file, and a later comparison would wrongly
            // conclude that the objects before it belong to this log too.
            if self.owner_generation.is_none()
                || merge_manifests_with_local_log(all, &self.remote.manifest.borrow(), &local)
                    .is_err()
            {
                end = file.base_offset;
                break;
            }
            all.segments.extend(self.upload_file_in_place_of_object(file, &bases).await?);
        }
        boxed(listing.extend_manifest(store, all, end)).await
    }

    /// Extends the manifest `all` with the objects that match local files. A new manifest without
    /// these objects would orphan them, and leave the files without a second copy until they are
    /// uploaded again.
    async fn add_objects_matching_local_files(
        &self,
        listing: &ObjectListing,
        all: &mut RemoteManifest,
    ) -> Result<(), TierError> {
        let UploadRound { log, tier, remote, .. } = *self;
        let local = self.describe_local_log().await;
        let logs = listing.log_objects_from(all.end(), all.generation);
        let bases: BTreeSet<u64> = logs.iter().map(|object| object.base).collect();
        let marked = log.checkpoints.stored_mark().segment;
        let last = bases.range(..marked.min(log.visible_end_limit.get())).next_back();
        loop {
            let mut longer = all.clone();
            boxed(listing.extend_manifest(&*tier.store, &mut longer, 0)).await?;
            if longer.end() > marked
                || merge_manifests_with_local_log(&longer, &remote.manifest.borrow(), &local)
                    .is_err()
            {
                return Ok(());
            }
            *all = longer;
            // A local file replaces a missing or damaged object if other objects follow it.
            let file = local
                .sealed
                .iter()
                .find(|it| it.end_offset > all.end())
                .filter(|it| it.base_offset >= all.end());
            let file = file
                .filter(|file| self.owner_generation.is_some() && Some(&file.end_offset) <= last);
            let Some(file) = file else { return Ok(()) };
            let Some(uploaded) = self.upload_file_in_place_of_object(file, &bases).await? else {
                return Ok(());
            };
            all.segments.push(uploaded);
        }
    }

    /// The first offset of the last of `logs` that may hold batches which the disk lacks.
    async fn last_object_with_batches_missing_locally(
        &self,
        logs: &[RemoteSegment],
        local: &LocalLog,
    ) -> Result<Option<u64>, TierError> {
        let end = self.log.writer_view.appended_end();
        for object in logs.iter().rev() {
            let is_needed = match local.segment_containing(object.base) {
                Some(file) if file.base_offset == object.base => {
                    !self.log.are_offsets_intact_on_disk(file.base_offset..file.end_offset).await?
                }
                Some(file) => file.has_damaged_end,
                None => {
                    object.base < end.segment
                        || object.base >= end.next_offset
                        || (object.base == end.segment && object.bytes > end.position)
                }
            };
            if is_needed {
                return Ok(Some(object.base));
            }
        }
        Ok(None)
    }

    /// Uploads `file`, unless it is damaged and one of the `objects` begins at its offset.
    async fn upload_file_in_place_of_object(
        &self,
        file: &LocalSegment,
        objects: &BTreeSet<u64>,
    ) -> Result<Option<RemoteSegment>, TierError> {
        // If the file ends early, the next file may be missing, so the upload ends where the next
        // object begins.
        let next = objects
            .range(file.base_offset + 1..file.end_offset)
            .next()
            .filter(|_| file.has_damaged_end);
        let end_offset = next.copied().unwrap_or(file.end_offset);
        if objects.contains(&file.base_offset)
            && !self.log.are_offsets_intact_on_disk(file.base_offset..end_offset).await?
        {
            return Ok(None);
        }
        let last_timestamp =
            file.last_timestamp.unwrap_or(self.log.writer_view.extent().last_timestamp);
        let first_offset = file.base_offset;
        let bytes = file.bytes;
        let sealed = SealedSegment { first_offset, end_offset, bytes, last_timestamp };
        boxed(self.upload_segment(&sealed, self.writable_generation()?)).await.map(Some)
    }
}
