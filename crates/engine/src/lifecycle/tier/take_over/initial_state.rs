//! Reads the directory and the bucket for a take-over, and resolves conflicts between their
//! catalogs. Changes nothing.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use corelog_format::tier::{PublishedManifest, RemoteCatalog};
use corelog_io::sort;
use corelog_io::task::boxed;
use corelog_shard::PartitionId;
use futures_lite::future::block_on;

use super::report::{Divergence, TakeOverError};
use super::{CatalogMergePrecedence, OnDivergence};
use crate::catalog::{CatalogModel, IdConflict, MergeSide, MergedCatalog};
use crate::data_dir::{DataDir, PartitionDirContents};
use crate::lifecycle::tier::bucket_reader::{
    VersionedBucketObject, has_unconfirmed_owner, read_catalog, read_manifest, try_map_concurrently,
};
use crate::lifecycle::tier::local_log::{LocalLog, journaled_batches_by_incarnation};
use crate::lifecycle::tier::settings::Tier;
use crate::lifecycle::tier::{lost_catalog, owner_file};
use crate::topic::STREAMS_MAX;

/// The local log and the bucket manifest of one incarnation that either catalog lists.
pub(super) struct PartitionCopies {
    pub(super) id: PartitionId,
    /// The local log, or `None` if the partition's directory is missing or belongs to another
    /// incarnation.
    pub(super) local_log: Option<LocalLog>,
    pub(super) bucket_manifest: VersionedBucketObject<PublishedManifest>,
}

impl PartitionCopies {
    fn bucket_end_offset(&self) -> u64 {
        self.bucket_manifest.value.as_ref().map_or(0, |it| it.end())
    }

    fn is_local_behind(&self) -> bool {
        self.local_log.as_ref().is_some_and(|log| log.end_offset < self.bucket_end_offset())
    }
}

pub(super) struct LocalAndBucketState {
    pub(super) local_catalog: CatalogModel,
    /// The bucket's catalog. Empty if it is missing or damaged.
    bucket_catalog: CatalogModel,
    /// Placeholder streams for the partitions that have objects but are in neither catalog.
    pub(super) orphaned_partitions_catalog: Option<CatalogModel>,
    pub(super) bucket_catalog_object: VersionedBucketObject<RemoteCatalog>,
    pub(super) copies_by_incarnation: HashMap<u64, PartitionCopies>,
    /// The incarnations that have segments in the bucket, each with its highest generation.
    pub(super) highest_generation_by_incarnation: BTreeMap<u64, u64>,
    deleted_or_purged_incarnations: HashSet<u64>,
    /// The id under which the directory last owned a bucket, and the sequence number that the
    /// bucket's catalog had then reached.
    last_owner_id_and_catalog_sequence: Option<(u64, u64)>,
}

impl LocalAndBucketState {
    pub(super) fn collect(
        dir: &DataDir,
        tier: &Tier,
    ) -> Result<LocalAndBucketState, TakeOverError> {
        let local = CatalogModel::read(dir)?;
        let mut catalog = block_on(read_catalog(tier))?;
        let mut ids = local.partitions_by_incarnation();
        let remote =
            catalog.value.as_ref().map(|catalog| CatalogModel::from_bucket_rows(&catalog.rows));
        let mut remote = remote.transpose()?.unwrap_or_default();
        // If the two catalogs give one incarnation different partition ids, a restore without a
        // catalog has assigned new ids. Ignore the bucket's catalog in that case.
        if remote
            .partitions_by_incarnation()
            .iter()
            .any(|(one, id)| ids.get(one).is_some_and(|ours| ours != id))
        {
            (remote, catalog.value) = Default::default();
        }
        ids.extend(remote.partitions_by_incarnation());
        // List the objects too: even a valid catalog may be outdated, or may have been written by
        // this directory after a loss.
        let found = block_on(lost_catalog::list_highest_generation_by_incarnation(tier))?;
        let mut ended_incarnations: HashSet<u64> =
            catalog.value.iter().flat_map(|it| it.ended.clone()).collect();
        let unknown =
            found.keys().filter(|one| !ids.contains_key(one) && !ended_incarnations.contains(one));
        let orphans = catalog_for_orphaned_partitions(
            dir,
            tier,
            &local,
            &remote,
            unknown.copied().collect(),
        )?;
        ids.extend(orphans.iter().flat_map(CatalogModel::partitions_by_incarnation));
        let ids = Vec::from_iter(ids);
        let journaled = journaled_batches_by_incarnation(dir)?;
        let copies = try_map_concurrently(&ids, async |&(incarnation, id)| {
            let is_here = match dir.classify_partition_dir(id)? {
                PartitionDirContents::Empty => false,
                PartitionDirContents::ManifestWithIncarnation(found) => found == incarnation,
                _ => local.incarnation(id).is_none_or(|listed| listed == incarnation),
            };
            let journaled = journaled.get(&incarnation).cloned().unwrap_or_default();
            let log = match is_here {
                true => Some(boxed(LocalLog::read(dir, id, incarnation, journaled)).await?),
                false => None,
            };
            let manifest = read_manifest(tier, incarnation).await?;
            Ok::<_, TakeOverError>((
                incarnation,
                PartitionCopies { id, local_log: log, bucket_manifest: manifest },
            ))
        })?;
        let manifests =
            copies.iter().filter_map(|(_, copies)| copies.bucket_manifest.value.as_ref());
        let tombstoned = manifests.filter(|manifest| manifest.is_ended).map(|it| it.incarnation);
        ended_incarnations.extend(tombstoned);
        let recorded =
            local.bucket_owner_claim().map(|claim| (claim.owner_id, claim.published_sequence));
        let owner = owner_file::read(dir)?.map(|owner| (owner.id, owner.sequence)).or(recorded);
        Ok(LocalAndBucketState {
            local_catalog: local,
            bucket_catalog: remote,
            orphaned_partitions_catalog: orphans,
            bucket_catalog_object: catalog,
            copies_by_incarnation: copies.into_iter().collect(),
            highest_generation_by_incarnation: found,
            deleted_or_purged_incarnations: ended_incarnations,
            last_owner_id_and_catalog_sequence: owner,
        })
    }

    /// Fails if nothing shows that the bucket and the directory belong together.
    pub(super) fn check_bucket_belongs_to_dir(
        &self,
        dir: &DataDir,
        on_divergence: OnDivergence,
    ) -> Result<(), TakeOverError> {
        let is_shared = |(&incarnation, copies): (&u64, &PartitionCopies)| {
            let is_local = self.local_catalog.incarnation(copies.id) == Some(incarnation)
                || dir.classify_partition_dir(copies.id).is_ok_and(|found| {
                    found == PartitionDirContents::ManifestWithIncarnation(incarnation)
                });
            is_local
                && (self.bucket_catalog.incarnation(copies.id) == Some(incarnation)
                    || self.highest_generation_by_incarnation.contains_key(&incarnation)
                    || copies.bucket_manifest.version.is_some())
        };
        let is_related = match &self.bucket_catalog_object.value {
            _ if self.copies_by_incarnation.iter().any(is_shared) => true,
            Some(catalog) => {
                self.local_catalog.has_common_ancestor(&self.bucket_catalog)
                    || self
                        .last_owner_id_and_catalog_sequence
                        .is_some_and(|(id, _)| id == catalog.owner)
            }
            None if !self.highest_generation_by_incarnation.is_empty() => false,
            None if self.bucket_catalog_object.version.is_some()
                || on_divergence == OnDivergence::KeepLocal =>
            {
                true
            }
            None => return Err(TakeOverError::EmptyBucket),
        };
        is_related.then_some(()).ok_or(TakeOverError::Unrelated)
    }

    pub(super) fn precedence(&self) -> CatalogMergePrecedence {
        CatalogMergePrecedence {
            newer_side: self.newer_side(),
            is_bucket_owner_unconfirmed: self.is_bucket_owner_unconfirmed(),
        }
    }

    fn is_bucket_owner_unconfirmed(&self) -> bool {
        self.bucket_catalog_object.value.as_ref().is_some_and(has_unconfirmed_owner)
    }

    /// True if the bucket records that the partition was deleted or purged.
    pub(super) fn is_deleted_in_bucket(&self, incarnation: u64) -> bool {
        self.deleted_or_purged_incarnations.contains(&incarnation)
    }

    /// True if the bucket has partitions or messages that the directory has never had.
    pub(super) fn is_local_behind(&self) -> bool {
        self.is_local_catalog_older()
            || self.copies_by_incarnation.values().any(PartitionCopies::is_local_behind)
    }

    fn is_local_catalog_older(&self) -> bool {
        self.bucket_catalog
            .partitions_by_incarnation()
            .into_keys()
            .any(|incarnation| self.local_catalog.was_issued_by_newer_catalog(incarnation))
    }

    fn newer_side(&self) -> MergeSide {
        let Some(catalog) = &self.bucket_catalog_object.value else { return MergeSide::Local };
        let is_local = match self.last_owner_id_and_catalog_sequence {
            _ if self.local_catalog.applied_log_index.is_some() => true,
            Some((id, sequence)) if id == catalog.owner && sequence >= catalog.sequence => {
                let is_stale = self
                    .local_catalog
                    .bucket_owner_claim()
                    .is_some_and(|it| it.published_sequence < catalog.sequence);
                !is_stale && !self.is_local_catalog_older()
            }
            _ if self.is_bucket_owner_unconfirmed() => true,
            // Otherwise the bucket is newer. This includes a self-contained backup, which has no
            // record of ownership.
            _ => false,
        };
        if is_local { MergeSide::Local } else { MergeSide::Bucket }
    }

    /// Returns the merged catalog, and a [`Divergence`] for each of the bucket's partitions whose
    /// id conflicts with the local catalog in a way that cannot be resolved.
    pub(super) fn merge_catalogs(
        &self,
        newer: MergeSide,
        on_divergence: OnDivergence,
    ) -> Result<(MergedCatalog, Vec<Divergence>), TakeOverError> {
        let mut diverged = Vec::new();
        let mut merged =
            self.local_catalog.merge(&self.bucket_catalog, newer, &mut |conflict| {
                self.resolve_conflict(conflict, newer, on_divergence).unwrap_or_else(|| {
                    diverged.extend(
                        conflict
                            .remote_incarnations
                            .iter()
                            .map(|theirs| self.divergence_for_id_conflict(*theirs)),
                    );
                    MergeSide::Local
                })
            })?;
        if let Some(orphans) = &self.orphaned_partitions_catalog {
            merged.model =
                merged.model.merge(orphans, MergeSide::Local, &mut |_| MergeSide::Local)?.model;
        }
        Ok((merged, diverged))
    }

    /// Decides whether the local catalog or the bucket's catalog wins when they use one id for
    /// different incarnations. Returns `None` if they have diverged: the bucket's partitions have
    /// messages, and no deletion, purge or operator's choice decides between them.
    fn resolve_conflict(
        &self,
        conflict: &IdConflict,
        newer: MergeSide,
        on_divergence: OnDivergence,
    ) -> Option<MergeSide> {
        let is_unused = |incarnation: &u64| {
            let PartitionCopies { local_log: log, bucket_manifest: manifest, .. } =
                &self.copies_by_incarnation[incarnation];
            manifest.value.as_ref().map_or(manifest.version.is_none(), |it| it.end() == 0)
                && log.as_ref().is_none_or(|log| log.end_offset == 0)
        };
        let is_trusted = newer == MergeSide::Bucket && !self.is_bucket_owner_unconfirmed();
        let is_replaced = conflict
            .local_incarnations
            .iter()
            .any(|incarnation| self.is_deleted_in_bucket(*incarnation))
            || (is_trusted
                && (conflict.is_caused_by_remote_purge
                    || conflict.local_incarnations.iter().all(is_unused)));
        let keeps_local = on_divergence == OnDivergence::KeepLocal;
        let is_empty = conflict.remote_incarnations.iter().all(is_unused);
        match is_replaced && !(keeps_local && is_empty) {
            true => Some(MergeSide::Bucket),
            false => (keeps_local || is_empty).then_some(MergeSide::Local),
        }
    }

    fn divergence_for_id_conflict(&self, bucket_incarnation: u64) -> Divergence {
        let partition = self.copies_by_incarnation[&bucket_incarnation].id;
        let bucket_end = self.copies_by_incarnation[&bucket_incarnation].bucket_end_offset();
        let ours = self
            .local_catalog
            .incarnation(partition)
            .and_then(|incarnation| self.copies_by_incarnation[&incarnation].local_log.as_ref());
        Divergence {
            partition,
            offset: 0,
            local_end: ours.map_or(0, |log| log.end_offset),
            bucket_end,
        }
    }

    /// Returns the incarnations that have segments but are neither in `merged` nor recorded as
    /// deleted.
    pub(super) fn incarnations_missing_from_catalog(&self, merged: &CatalogModel) -> Vec<u64> {
        let listed =
            self.copies_by_incarnation.iter().filter(|(_, copies)| copies.bucket_end_offset() > 0);
        let mut all: BTreeSet<u64> = listed
            .map(|(incarnation, _)| incarnation)
            .chain(self.highest_generation_by_incarnation.keys())
            .copied()
            .collect();
        let live = merged.partitions_by_incarnation();
        let deleted = merged.incarnations_to_delete_from_bucket().collect::<HashSet<_>>();
        all.retain(|incarnation| {
            !live.contains_key(incarnation)
                && !self.is_deleted_in_bucket(*incarnation)
                && !deleted.contains(incarnation)
        });
        all.into_iter().collect()
    }

    /// The highest generation in the bucket.
    pub(super) fn highest_generation(&self) -> u64 {
        let manifests = self
            .copies_by_incarnation
            .values()
            .filter_map(|copies| copies.bucket_manifest.value.as_ref());
        let all = manifests
            .map(|manifest| manifest.generation)
            .chain(self.highest_generation_by_incarnation.values().copied());
        all.chain(self.bucket_catalog_object.value.as_ref().map(|catalog| catalog.generation))
            .max()
            .unwrap_or(0)
    }
}

/// Builds a placeholder catalog for the `unknown` incarnations that are newer than the directory.
/// They get new streams, because an existing stream's permissions may not have been meant for them.
fn catalog_for_orphaned_partitions(
    dir: &DataDir,
    tier: &Tier,
    local: &CatalogModel,
    remote: &CatalogModel,
    mut unknown: BTreeSet<u64>,
) -> Result<Option<CatalogModel>, TakeOverError> {
    for discarded in local.incarnations_to_delete_from_bucket() {
        unknown.remove(&discarded);
    }
    unknown.retain(|incarnation| local.was_issued_by_newer_catalog(*incarnation));
    if unknown.is_empty() || local.applied_log_index.is_some() {
        return Ok(None);
    }
    let mut streams: BTreeSet<u32> = sort::into_tree(
        (0..STREAMS_MAX).filter(|id| !local.has_stream(*id) && !remote.has_stream(*id)),
    );
    for id in dir.list_partitions().ids {
        streams.remove(&id.stream);
        // An incarnation that has a local directory needs no placeholder, because rebuilding the
        // catalog will list it under its original partition id.
        if let PartitionDirContents::ManifestWithIncarnation(incarnation) =
            dir.classify_partition_dir(id)?
        {
            unknown.remove(&incarnation);
        }
    }
    let layout =
        lost_catalog::infer_topic_layout(tier, &Vec::from_iter(unknown), &Vec::from_iter(streams))?;
    if layout.partition_incarnations.is_empty() {
        return Ok(None);
    }
    Ok(Some(CatalogModel::with_placeholder_names(&layout.partition_incarnations, &layout.groups)?))
}
