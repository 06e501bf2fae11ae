//! Events of tiered storage.

use corelog_shard::PartitionId;
use corelog_storage::TierError;

use super::{Events, tell, tell_of};

impl Events {
    pub(crate) fn tier_started(&self, location: &str) {
        tell!(self, "tier_started", "corelog::tier", INFO, { location, },
            "this data directory owns the bucket; sealed segments are uploaded");
    }

    pub(crate) fn tier_not_configured(&self) {
        tell!(
            self,
            "tier_not_configured",
            "corelog::tier",
            WARN,
            {},
            "this data directory has used an object store, and none is configured; nothing is \
             uploaded, and polls of evicted messages fail"
        );
    }

    pub(crate) fn tier_fenced(&self, location: &str, error: &TierError) {
        tell!(self, "tier_fenced", "corelog::tier", ERROR, { location, error = %error, },
            "uploads, eviction and deletion have stopped");
    }

    pub(crate) fn tier_catalog_failed(&self, location: &str, error: &TierError) {
        tell!(self, "tier_catalog_failed", "corelog::tier", WARN, { location, error = %error, },
            "cannot update the bucket's catalog; uploads may wait until a retry succeeds; check the store and its URL");
    }

    pub(crate) fn tier_failed(&self, shard: usize, id: PartitionId, error: &TierError) {
        tell_of!(self, shard, id, "tier_failed", "corelog::tier", WARN, { error = %error, },
            "cannot upload, evict or delete segments; retrying");
    }

    pub(crate) fn segments_evicted(
        &self,
        shard: usize,
        id: PartitionId,
        local_start: u64,
        segments: usize,
    ) {
        tell_of!(self, shard, id, "segments_evicted", "corelog::tier", DEBUG,
            { local_start, segments, }, "removed the local files of published segments");
    }

    pub(crate) fn damage_uploaded(&self, shard: usize, id: PartitionId, segment: u64) {
        tell_of!(self, shard, id, "damage_uploaded", "corelog::damage", ERROR, { segment, },
            "a segment is corrupt; it was uploaded as it is and flagged");
    }

    pub(crate) fn remote_manifest_replaced(&self, shard: usize, id: PartitionId) {
        tell_of!(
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
