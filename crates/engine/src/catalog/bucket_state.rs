//! The catalog's records about its bucket, and its comparison with the catalog stored in the
//! bucket.

use std::collections::HashSet;
use std::path::Path;
use std::time::Duration;

use corelog_format::tier::{RemoteCatalog, SavedCatalog};
use corelog_shard::PartitionId;

use super::row::Row;
use super::{
    CatalogError, CatalogHandle, CatalogModel, CatalogSnapshot, CatalogWriter, now_us,
    remote_encoding,
};

/// The catalog's record of which data directory owns the bucket. It is stored in the same file as
/// the catalog's rows, so its `published_sequence` also shows whether those rows are older than the
/// bucket's.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct BucketOwnerClaim {
    pub(crate) owner_id: u64,
    /// The rows include every change that was published to the bucket up to this sequence number.
    pub(crate) published_sequence: u64,
    /// The last ownership generation that this data directory held, or 0.
    pub(crate) generation: u64,
    /// Whether another owner of the bucket has been seen since this claim was made.
    pub(crate) is_fenced: bool,
}

/// A snapshot of the local catalog in the bucket's format, for comparing and publishing.
pub(crate) struct LocalCatalogInBucketFormat {
    /// The partitions, rows and tombstones.
    pub(crate) catalog: RemoteCatalog,
    pub(crate) incarnations_without_directory: Vec<u64>,
    pub(crate) claim: Option<BucketOwnerClaim>,
    is_replicated: bool,
}

/// Whether an up-to-date catalog has a [`BucketOwnerClaim`].
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ClaimRule {
    Required,
    /// It may lack one, as after a restore or an upgrade.
    Optional,
}

/// How the local catalog compares with the saved copy of the bucket's.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum CatalogAge {
    Current,
    /// The saved copy has changes that the local catalog has never seen.
    Outdated,
}

impl LocalCatalogInBucketFormat {
    pub(crate) fn from_model(model: &CatalogModel) -> LocalCatalogInBucketFormat {
        let mut catalog = CatalogSnapshot::from_model(model).to_remote();
        // A rebuild or a take-over may have restored a deleted partition, whose tombstone must not
        // be published.
        let live: HashSet<u64> = catalog.partitions.iter().map(|p| p.incarnation).collect();
        catalog.ended = model
            .incarnations_to_delete_from_bucket()
            .filter(|ended| !live.contains(ended))
            .collect();
        let pending_directories = model.incarnations_awaiting_directory.iter().copied().collect();
        LocalCatalogInBucketFormat {
            catalog,
            incarnations_without_directory: pending_directories,
            claim: model.bucket_owner_claim,
            is_replicated: model.applied_log_index.is_some(),
        }
    }

    /// Whether the bucket's catalog, `stored`, has changes that this catalog has never seen.
    pub(crate) fn lacks_changes_of(&self, stored: &RemoteCatalog, claim_rule: ClaimRule) -> bool {
        let ours = &self.catalog.rows;
        let theirs = &stored.rows;
        let is_descendant = match self.claim {
            Some(claim) => claim.published_sequence >= stored.sequence,
            None => {
                claim_rule == ClaimRule::Optional
                    && remote_encoding::first_incarnation(ours)
                        == remote_encoding::first_incarnation(theirs)
            }
        };
        // A replica gets the changes that it lacks from its cluster.
        !(is_descendant || self.is_replicated || remote_encoding::includes_all_items(ours, theirs))
    }

    /// The incarnations of `stored` that have neither a row nor a tombstone here.
    pub(crate) fn unknown_incarnations(&self, stored: &RemoteCatalog) -> Vec<u64> {
        let live = self.catalog.partitions.iter().map(|p| p.incarnation);
        let known: HashSet<u64> = live.chain(self.catalog.ended.iter().copied()).collect();
        let listed = stored.partitions.iter().map(|p| p.incarnation);
        listed.filter(|incarnation| !known.contains(incarnation)).collect()
    }

    /// Whether `saved` is more recent than this catalog, so that a rebuild should start from
    /// `saved`.
    pub(crate) fn is_superseded_by(&self, saved: &RemoteCatalog) -> bool {
        let is_later = self.claim.is_some_and(|claim| claim.published_sequence >= saved.sequence);
        !self.is_replicated
            && !is_later
            && (self.lacks_changes_of(saved, ClaimRule::Required)
                || !self.unknown_incarnations(saved).is_empty())
    }
}

/// The time for which the objects of an ended incarnation have been awaiting deletion.
pub(crate) struct GracePeriod {
    pub(crate) incarnation: u64,
    pub(crate) elapsed: Duration,
}

impl CatalogHandle {
    /// If this catalog is older than `saved`, marks the topics whose retention must wait, and
    /// reserves the ids that only `saved` has, so that a rebuild loses nothing. Call it before any
    /// partition opens.
    pub(crate) fn guard_if_outdated(&self, saved: &RemoteCatalog) -> CatalogAge {
        let mut model = self.model.write();
        if !LocalCatalogInBucketFormat::from_model(&model)
            .lacks_changes_of(saved, ClaimRule::Required)
        {
            return CatalogAge::Current;
        }
        for p in &saved.partitions {
            let id = PartitionId::new(p.stream, p.topic, p.partition);
            if !model.has_partition(id) {
                model.reserved_partition_ids.insert(id);
            }
            if let Ok(topic) = model.topic_mut(p.stream, p.topic) {
                topic.is_listed_in_newer_catalog = true;
            }
        }
        CatalogAge::Outdated
    }

    /// Makes every deletion leave a tombstone for the bucket.
    pub(crate) fn enable_bucket_tombstones(&self) {
        self.model.write().is_tiered = true;
    }
}

impl CatalogWriter {
    pub(crate) fn commit_bucket_owner_claim(
        &self,
        claim: BucketOwnerClaim,
    ) -> Result<(), CatalogError> {
        if self.model().bucket_owner_claim == Some(claim) {
            return Ok(());
        }
        self.commit_without_incrementing_change_count(vec![Row::BucketClaim(claim)])
    }

    pub(crate) fn mark_bucket_claim_fenced(&self, owner: u64) -> Result<(), CatalogError> {
        let claim = self.model().bucket_owner_claim.unwrap_or_default();
        self.commit_bucket_owner_claim(BucketOwnerClaim {
            owner_id: owner,
            is_fenced: true,
            ..claim
        })
    }

    /// Discards the bucket's extra partitions in one transaction: the `unknown` incarnations get
    /// tombstones, and `claim` records that this catalog is up to date with the bucket.
    pub(crate) fn tombstone_unknown_incarnations(
        &self,
        unknown: &[u64],
        claim: BucketOwnerClaim,
    ) -> Result<(), CatalogError> {
        let tombstones = unknown.iter().map(|ended| Row::BucketTombstone(*ended));
        self.commit_without_incrementing_change_count(
            tombstones.chain([Row::BucketClaim(claim)]).collect(),
        )
    }

    /// Drops the tombstones of incarnations whose objects are deleted.
    pub(crate) fn drop_bucket_tombstones(&self, incarnations: &[u64]) -> Result<(), CatalogError> {
        self.commit_without_incrementing_change_count(
            incarnations.iter().map(|ended| Row::BucketTombstoneDropped(*ended)).collect(),
        )
    }

    /// Returns the deletion grace period of each of `ended_incarnations`, and starts those that have
    /// not begun.
    pub(crate) fn start_grace_periods(&self, ended_incarnations: &[u64]) -> Vec<GracePeriod> {
        let now_us = now_us();
        let mut rows = Vec::new();
        let mut periods = Vec::new();
        for &ended in ended_incarnations {
            let age_us = self
                .model()
                .deletion_grace_start_us_by_incarnation
                .get(&ended)
                .and_then(|us| now_us.checked_sub(*us));
            rows.extend(age_us.is_none().then_some(Row::DeletionGracePeriodStart(ended, now_us)));
            let elapsed = Duration::from_micros(age_us.unwrap_or(0));
            periods.push(GracePeriod { incarnation: ended, elapsed });
        }
        if !rows.is_empty() {
            // A failure only prolongs the grace periods, and the store has already logged it.
            let _ = self.commit_without_incrementing_change_count(rows);
        }
        periods
    }

    /// Commits rows without incrementing the change count, because a counted change would be
    /// published to the bucket again.
    fn commit_without_incrementing_change_count(&self, rows: Vec<Row>) -> Result<(), CatalogError> {
        self.store.commit(&rows, &|| self.model().rows())?;
        let mut model = self.model.write();
        rows.into_iter().try_for_each(|row| model.apply(row)).map_err(CatalogError::damaged)
    }
}

/// Creates the catalog file `path` from the local copy of the bucket's catalog.
pub(crate) fn create_file_from_saved_bucket_catalog(
    path: &Path,
    saved: &SavedCatalog,
) -> Result<(), CatalogError> {
    let RemoteCatalog { owner, sequence, generation, .. } = saved.catalog;
    let mut copy = CatalogSnapshot::from_bucket_rows(&saved.catalog.rows)?;
    copy.rows.push(Row::BucketClaim(BucketOwnerClaim {
        owner_id: owner,
        published_sequence: sequence,
        generation,
        is_fenced: false,
    }));
    copy.rows
        .extend(saved.unmade.iter().map(|incarnation| Row::DirectoryCreationPending(*incarnation)));
    copy.write(path)
}
