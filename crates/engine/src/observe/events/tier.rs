//! Events of tiered storage.

use std::path::Path;

use corelog_io::IoError;
use corelog_shard::PartitionId;
use corelog_storage::TierError;

use super::{EventLogger, emit, emit_for_partition};

impl EventLogger {
    pub(crate) fn log_tier_started(&self, location: &str) {
        emit!(self, "tier_started", "corelog::tier", INFO, { location, },
            "this data directory owns the bucket; sealed segments are uploaded");
    }

    pub(crate) fn log_tier_not_configured(&self) {
        emit!(
            self,
            "tier_not_configured",
            "corelog::tier",
            WARN,
            {},
            "this data directory has used an object store, and none is configured; nothing is \
             uploaded, and polls of evicted messages fail; \
             if this directory is a backup, fenced or outdated, retention is suspended too"
        );
    }

    pub(crate) fn log_tier_fenced(&self, location: &str, error: &TierError) {
        emit!(self, "tier_fenced", "corelog::tier", ERROR, { location, error = %error, },
            "uploads, eviction and deletion have stopped");
    }

    pub(crate) fn log_bucket_catalog_update_failed(&self, location: &str, error: &TierError) {
        emit!(self, "tier_catalog_failed", "corelog::tier", WARN, { location, error = %error, },
            "cannot update the bucket's catalog; uploads may wait until a retry succeeds; check the store and its URL");
    }

    pub(crate) fn log_local_catalog_outdated(&self, location: &str, error: &TierError) {
        emit!(self, "tier_catalog_outdated", "corelog::tier", ERROR, { location, error = %error, },
            "the bucket is kept as it is");
    }

    pub(crate) fn log_bucket_catalog_replaced(&self, location: &str) {
        emit!(self, "tier_catalog_replaced", "corelog::damage", ERROR, { location, },
            "the bucket's catalog was missing, corrupt or outdated; replaced it from the local one");
    }

    pub(crate) fn log_bucket_only_partitions_discarded(&self, partitions: usize) {
        emit!(self, "tier_discarded", "corelog::tier", WARN, { partitions, },
            "deleting what only the bucket's catalog lists, as `corelog-broker tier discard` requests");
    }

    pub(crate) fn log_copied_data_dir_needs_confirmation(&self, marker: &Path) {
        emit!(self, "tier_unconfirmed", "corelog::tier", WARN, { marker = %marker.display(), },
            "this data directory was copied or moved, so it only reads the bucket and uploads \
             nothing; if it replaces the original, run `corelog-broker tier confirm`, or \
             `corelog-broker tier take-over` if the original has run since it was copied");
    }

    pub(crate) fn log_operator_confirmed_copied_data_dir(&self, location: &str) {
        emit!(self, "tier_confirmed", "corelog::tier", INFO, { location, },
            "this data directory is confirmed; it now writes to the bucket");
    }

    pub(crate) fn log_file_restored_from_copy(&self, path: &Path) {
        emit!(self, "tier_file_restored", "corelog::damage", WARN, { path = %path.display(), },
            "a file was missing, corrupt or outdated; restored it from its copy");
    }

    pub(crate) fn log_embedder_file_replaced_in_bucket(&self, kept: &Path) {
        emit!(self, "tier_file_replaced", "corelog::tier", WARN, { kept = %kept.display(), },
            "a file differed from the bucket's at startup and replaces it; if the local one is \
             outdated, stop this node and rename the kept file over it");
    }

    pub(crate) fn log_embedder_file_lost_locally(&self, path: &Path) {
        emit!(self, "tier_file_lost", "corelog::damage", ERROR, { path = %path.display(), },
            "a file was lost or corrupted, and the bucket keeps its copy; to restore that, remove the \
             file if it exists and restart");
    }

    pub(crate) fn log_tier_state_write_failed(&self, error: &IoError) {
        emit!(self, "tier_not_saved", "corelog::tier", WARN, { error = %error, },
            "cannot write a local record of the bucket; uploads continue; retrying");
    }

    pub(crate) fn log_tiering_failed(&self, shard: usize, id: PartitionId, error: &TierError) {
        emit_for_partition!(self, shard, id, "tier_failed", "corelog::tier", WARN, { error = %error, },
            "cannot upload, evict or delete segments; retrying");
    }

    pub(crate) fn log_segments_evicted(
        &self,
        shard: usize,
        id: PartitionId,
        local_start: u64,
        segments: usize,
    ) {
        emit_for_partition!(self, shard, id, "segments_evicted", "corelog::tier", DEBUG,
            { local_start, segments, }, "removed the local files of published segments");
    }

    pub(crate) fn log_corrupt_segment_uploaded(&self, shard: usize, id: PartitionId, segment: u64) {
        emit_for_partition!(self, shard, id, "damage_uploaded", "corelog::damage", ERROR, { segment, },
            "a segment is corrupt; it was uploaded as it is and flagged");
    }

    pub(crate) fn log_bucket_manifest_replaced(&self, shard: usize, id: PartitionId) {
        emit_for_partition!(
            self,
            shard,
            id,
            "remote_manifest_replaced",
            "corelog::damage",
            ERROR,
            {},
            "the bucket's manifest is missing or corrupt; replacing it from the local copy"
        );
    }
}
