//! Computes the bucket manifest with which a partition continues after a take-over, and stores it.

use corelog_format::OffsetEntry;
use corelog_format::tier::{PublishedManifest, RemoteManifest, kept_manifest_key, manifest_key};
use corelog_io::IoError;
use corelog_io::store::{StoreErrorKind, Version};
use corelog_io::task::boxed;
use corelog_storage::TierError;

use super::initial_state::PartitionCopies;
use super::report::{Divergence, TakeOverError};
use super::{CONDITIONAL_WRITE_ATTEMPTS_MAX, OnDivergence};
use crate::lifecycle::tier::bucket_reader::{
    VersionedBucketObject, dry_run_claim_partition, read_manifest,
};
use crate::lifecycle::tier::local_log::LocalLog;
use crate::lifecycle::tier::log_comparison::{LogComparison, compare_logs};
use crate::lifecycle::tier::settings::Tier;

/// A partition's manifest in the bucket, compared with the local log.
#[derive(Clone)]
pub(super) struct BucketManifestClaim {
    pub(super) manifest: PublishedManifest,
    pub(super) comparison_with_local_log: LogComparison,
    manifest_object_version: Option<Version>,
}

impl BucketManifestClaim {
    /// Reads the partition's state in the bucket and compares it with the local log. Changes
    /// nothing.
    pub(super) async fn prepare(
        tier: &Tier,
        incarnation: u64,
        log: Option<&LocalLog>,
        VersionedBucketObject { value, version }: VersionedBucketObject<PublishedManifest>,
    ) -> Result<BucketManifestClaim, TierError> {
        let manifest = match value {
            // The bucket records the partition as deleted, so its evicted segments are gone. The
            // log restarts at its first local segment.
            Some(tombstone) if tombstone.is_ended => {
                let start = log.map_or(0, |log| log.first_local_offset);
                let revived = RemoteManifest { is_ended: false, start, ..tombstone.manifest };
                PublishedManifest::new(revived, 0)
            }
            stored => {
                // This includes the objects that a lost or outdated manifest does not list.
                let mut listed = dry_run_claim_partition(tier, incarnation).await?;
                listed.generation = stored.as_ref().map_or(0, |stored| stored.generation);
                // The bucket has no valid manifest, so the segments were found by listing its
                // objects. Earlier segments that the listing lacks may have been lost rather than
                // trimmed, so keep their entries from the local copy of the manifest.
                if let Some(log) = log.filter(|_| stored.is_none()) {
                    let first = listed.segments.first().map_or(0, |first| first.base);
                    let before =
                        log.bucket_manifest_copy.segments.iter().filter(|known| known.end <= first);
                    listed.segments.splice(..0, before.copied());
                    listed.start = listed.start.min(log.first_retained_offset);
                }
                listed
            }
        };
        let comparison = match log {
            Some(log) => boxed(compare_logs(&*tier.store, log, &manifest)).await?,
            None => LogComparison::Inconclusive,
        };
        Ok(BucketManifestClaim {
            manifest,
            comparison_with_local_log: comparison,
            manifest_object_version: version,
        })
    }

    pub(super) fn divergence(&self, copies: &PartitionCopies) -> Option<Divergence> {
        let LogComparison::Diverged(fork) = self.comparison_with_local_log else { return None };
        let local_end = copies.local_log.as_ref()?.end_offset;
        let bucket_end = self.manifest.end();
        Some(Divergence { partition: copies.id, offset: fork.offset, local_end, bucket_end })
    }

    /// Stores the manifest under `generation`, which fences the former owner. If that owner has
    /// written meanwhile, the logs are compared again.
    pub(super) async fn write_to_bucket(
        mut self,
        tier: &Tier,
        copies: &PartitionCopies,
        generation: u64,
        on_divergence: OnDivergence,
        merge_offsets: impl Fn(&LocalLog, &RemoteManifest) -> Result<Vec<OffsetEntry>, IoError>,
    ) -> Result<BucketManifestClaim, TakeOverError> {
        let incarnation = self.manifest.incarnation;
        let log = copies.local_log.as_ref();
        let mut attempt = 0;
        loop {
            attempt += 1;
            if self.manifest.generation > generation {
                return Err(TierError::Fenced.into());
            }
            if let Some(divergence) =
                self.divergence(copies).filter(|_| on_divergence == OnDivergence::Refuse)
            {
                return Err(TakeOverError::Diverged(vec![divergence]));
            }
            if let (LogComparison::Diverged(fork), Some(log)) =
                (self.comparison_with_local_log, log)
            {
                let kept = kept_manifest_key(incarnation, generation);
                tier.store.put(&kept, self.manifest.encode().into()).await?;
                super::local_file_changes::replace_file_durably(
                    &log.path.join(fork.file_name()),
                    &[],
                    0o644,
                )?;
                truncate_manifest(&mut self.manifest, fork.offset, log);
            }
            if let Some(log) = log {
                // Add the evicted segments that an outdated manifest lacks.
                let end = self.manifest.end();
                let evicted = log
                    .bucket_manifest_copy
                    .segments
                    .iter()
                    .filter(|s| s.base >= end && s.end <= log.first_local_offset);
                self.manifest.segments.extend(evicted);
                self.manifest.offsets = merge_offsets(log, &self.manifest)?;
                self.manifest.last_timestamp =
                    self.manifest.last_timestamp.max(log.bucket_manifest_copy.last_timestamp);
            }
            (self.manifest.generation, self.manifest.sequence) =
                (generation, self.manifest.sequence + 1);
            let key = manifest_key(incarnation);
            let bytes = self.manifest.encode().into();
            match tier.store.put_if(&key, bytes, self.manifest_object_version.as_ref()).await {
                Ok(_) => return Ok(self),
                Err(error)
                    if error.kind == StoreErrorKind::Conflict
                        && attempt < CONDITIONAL_WRITE_ATTEMPTS_MAX => {}
                Err(error) => return Err(error.into()),
            }
            let stored = read_manifest(tier, incarnation).await?;
            self = boxed(BucketManifestClaim::prepare(tier, incarnation, log, stored)).await?;
        }
    }
}

/// Removes the bucket's diverged segments and consumer offsets, from `offset` on, from `manifest`.
fn truncate_manifest(manifest: &mut PublishedManifest, offset: u64, log: &LocalLog) {
    // Only a deletion of messages that both logs share still applies.
    manifest.visible_start = manifest.visible_start.min(offset);
    manifest.segments.retain(|segment| segment.end <= offset);
    if manifest.segments.is_empty() {
        // The bucket's diverged log may have been trimmed further than the local log. Move the
        // start back, so that those trims do not delete local segments.
        manifest.start = manifest.start.min(log.first_local_offset);
    }
    manifest.offsets.retain(|entry| entry.offset < offset);
    manifest.visible_start = manifest.first_visible_offset();
}
