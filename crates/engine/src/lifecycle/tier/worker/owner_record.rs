//! Loads and stores the owner record, which is kept both in its own file and in the catalog. Either
//! copy can restore the other, and the catalog can be written even on a full disk.

use corelog_format::tier::{
    MANIFEST_COPY_FILE, OWNER_FILE, Owner, RemoteManifest, RemotePartition,
};
use corelog_io::IoError;
use corelog_io::store::WHOLE_OBJECT_BYTES_MAX;
use corelog_shard::PartitionId;

use super::WorkerState;
use crate::catalog::{BucketOwnerClaim, LocalCatalogInBucketFormat};
use crate::data_dir::read_file_prefix;
use crate::lifecycle::tier::owner_file;

/// This directory's ownership of the bucket, as its local records show it.
pub(super) struct LoadedOwner {
    pub(super) owner: Owner,
    /// The last generation in which this directory owned the bucket. It is 0 if it never did, or
    /// has been fenced since.
    pub(super) generation: u64,
}

impl WorkerState {
    pub(super) fn load_owner(
        &self,
        view: &LocalCatalogInBucketFormat,
    ) -> Result<LoadedOwner, IoError> {
        let file = owner_file::read(&self.dir)?;
        if let Some(owner) = file.filter(owner_file::owns_no_bucket) {
            return Ok(LoadedOwner { owner, generation: 0 });
        }
        let uploaded = || view.catalog.partitions.iter().filter_map(|p| self.highest_generation(p));
        let claim = view.claim.filter(|claim| file.is_none_or(|file| file.id == claim.owner_id));
        let mut owner = match file {
            Some(owner) => owner,
            None => Owner {
                id: claim.map_or_else(
                    || owner_file::random_owner_id(&self.dir),
                    |claim| Ok(claim.owner_id),
                )?,
                sequence: 1,
                is_claimed: uploaded().next().is_some(),
            },
        };
        if let Some(claim) =
            claim.filter(|claim| file.is_none() || claim.published_sequence > owner.sequence)
        {
            owner.sequence = owner.sequence.max(claim.published_sequence);
            if owner_file::store(&self.dir, &owner).is_ok() {
                self.events.log_file_restored_from_copy(&self.dir.root().join(OWNER_FILE));
            }
        }
        let generation = match claim {
            Some(BucketOwnerClaim { is_fenced: true, .. }) => 0,
            Some(BucketOwnerClaim { generation: generation @ 1.., .. }) => generation,
            _ => uploaded().max().unwrap_or(0),
        };
        Ok(LoadedOwner { owner, generation })
    }

    /// Raises the sequence number of the catalog's ownership claim to that of `owner`, after a
    /// temporary downgrade. An older release publishes catalogs and advances the owner file without
    /// updating the claim, which would make the local catalog look outdated.
    pub(super) fn raise_catalog_sequence_to_owner_record(
        &self,
        view: &mut LocalCatalogInBucketFormat,
        owner: &Owner,
    ) {
        if let Some(claim) = view.claim.filter(|claim| claim.owner_id == owner.id)
            && owner_file::was_updated_by_older_release(&self.dir, owner, claim.published_sequence)
        {
            let claim = *view
                .claim
                .insert(BucketOwnerClaim { published_sequence: owner.sequence, ..claim });
            // Ignore a failure: the catalog logs it, and the next publication stores the claim
            // again.
            let _ =
                self.run_on_catalog_thread(move |writer| writer.commit_bucket_owner_claim(claim));
        }
    }

    /// Returns the highest generation in the local copy of a partition's bucket manifest.
    fn highest_generation(&self, p: &RemotePartition) -> Option<u64> {
        let dir = self.dir.partition_dir(PartitionId::new(p.stream, p.topic, p.partition));
        let bytes =
            read_file_prefix(&dir.join(MANIFEST_COPY_FILE), WHOLE_OBJECT_BYTES_MAX as usize);
        let copy = RemoteManifest::decode(&bytes.ok()?, p.incarnation).ok()?;
        copy.segments.iter().map(|segment| segment.generation).chain([copy.generation]).max()
    }

    /// Stores the owner record durably, in its file, in the catalog, or in both.
    pub(super) fn store_owner(&self, owner: &Owner, generation: u64) -> Result<(), IoError> {
        let claim = BucketOwnerClaim {
            owner_id: owner.id,
            published_sequence: owner.sequence,
            generation,
            is_fenced: false,
        };
        // Write the file first, so that a crash does not leave it older than the catalog's copy.
        let is_stored = owner_file::read(&self.dir).is_ok_and(|stored| stored == Some(*owner));
        let stored = if is_stored { Ok(()) } else { owner_file::store(&self.dir, owner) };
        let committed =
            self.run_on_catalog_thread(move |writer| writer.commit_bucket_owner_claim(claim));
        match stored {
            Err(error) if error.is_full() && committed.is_ok() => Ok(()),
            stored => stored,
        }
    }

    /// If this run has found another owner, records that, so that later runs refuse appends, and do
    /// not reclaim the bucket if its catalog is lost. A failure is ignored, because the catalog logs
    /// it.
    pub(super) fn record_if_ownership_lost(&self, owner: Owner) {
        let ownership = &self.bucket_ownership;
        if ownership.is_fenced() && ownership.has_other_owner() && owner.is_claimed {
            let _ =
                self.run_on_catalog_thread(move |writer| writer.mark_bucket_claim_fenced(owner.id));
        }
    }
}
