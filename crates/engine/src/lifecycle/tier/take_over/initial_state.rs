//! Reads the directory and the bucket for a take-over, and resolves conflicts between their
//! catalogs. Changes nothing.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use corelog_format::tier::{RemoteCatalog, RemoteManifest};
use corelog_shard::PartitionId;
use futures_lite::future::block_on;

use super::report::{Divergence, TakeOverError};
use super::{OnDivergence, Precedence};
use crate::catalog::{CatalogModel, IdConflict, MergeSide, MergedCatalog};
use crate::data_dir::{DataDir, DirContents};
use crate::lifecycle::tier::local_log::{LocalLog, journaled_batches};
use crate::lifecycle::tier::bucket_reader::{
    StoredObject, is_unconfirmed, read_catalog, read_manifest, try_map_concurrently,
};
use crate::lifecycle::tier::settings::Tier;
use crate::lifecycle::tier::{lost_catalog, owner_file};
use crate::topic::STREAMS_MAX;

/// The local log and the bucket manifest of one incarnation that either catalog lists.
pub(super) struct PartitionCopies {
    pub(super) id: PartitionId,
    /// The local log, or `None` if the partition's directory is missing or belongs to another
    /// incarnation.
    pub(super) log: Option<LocalLog>,
    pub(super) manifest: StoredObject<RemoteManifest>,
}

impl PartitionCopies {
    fn bucket_end(&self) -> u64 {
        self.manifest.value.as_ref().map_or(0, RemoteManifest::end)
    }

    fn is_local_behind(&self) -> bool {
        self.log.as_ref().is_some_and(|log| log.end < self.bucket_end())
    }
}

pub(super) struct TakeOverSurvey {
    pub(super) local: CatalogModel,
    /// The bucket's catalog. Empty if it is missing or damaged.
    remote: CatalogModel,
    /// Placeholder streams for the partitions that have objects but are in neither catalog.
    pub(super) orphans: Option<CatalogModel>,
    pub(super) catalog: StoredObject<RemoteCatalog>,
    pub(super) copies: HashMap<u64, PartitionCopies>,
    /// The incarnations that have segments in the bucket, each with its highest generation.
    pub(super) uploaded_incarnations: BTreeMap<u64, u64>,
    ended_incarnations: HashSet<u64>,
    /// The id under which the directory last owned a bucket, and the sequence number that the
    /// bucket's catalog had then reached.
    owner: Option<(u64, u64)>,
}

impl TakeOverSurvey {
    pub(super) fn collect(dir: &DataDir, tier: &Tier) -> Result<TakeOverSurvey, TakeOverError> {
        let local = CatalogModel::read(dir)?;
        let mut catalog = block_on(read_catalog(tier))?;
        let mut ids = local.incarnations();
        let remote = catalog.value.as_ref().map(|catalog| CatalogModel::from_remote(&catalog.rows));
        let mut remote = remote.transpose()?.unwrap_or_default();
        // If the two catalogs give one incarnation different partition ids, a restore without a
        // catalog has assigned new ids. Ignore the bucket's catalog in that case.
        if remote.incarnations().iter().any(|(one, id)| ids.get(one).is_some_and(|ours| ours != id))
        {
            (remote, catalog.value) = Default::default();
        }
        ids.extend(remote.incarnations());
        // List the objects too: even a valid catalog may be outdated, or may have been written by
        // this directory after a loss.
        let found = block_on(lost_catalog::list_incarnations(tier))?;
        let mut ended_incarnations: HashSet<u64> =
            catalog.value.iter().flat_map(|it| it.ended.clone()).collect();
        let unknown =
            found.keys().filter(|one| !ids.contains_key(one) && !ended_incarnations.contains(one));
        let orphans = catalog_for_orphans(dir, tier, &local, &remote, unknown.copied().collect())?;
        ids.extend(orphans.iter().flat_map(CatalogModel::incarnations));
        let (ids, journaled) = (Vec::from_iter(ids), journaled_batches(dir)?);
        let copies = try_map_concurrently(&ids, async |&(incarnation, id)| {
            let is_here = match dir.contents(id)? {
                DirContents::Empty => false,
                DirContents::Incarnation(found) => found == incarnation,
                _ => local.incarnation(id).is_none_or(|listed| listed == incarnation),
            };
            let journaled = journaled.get(&incarnation).cloned().unwrap_or_default();
            let log = match is_here {
                true => Some(LocalLog::read(dir, id, incarnation, journaled).await?),
                false => None,
            };
            let manifest = read_manifest(tier, incarnation).await?;
            Ok::<_, TakeOverError>((incarnation, PartitionCopies { id, log, manifest }))
        })?;
        let manifests = copies.iter().filter_map(|(_, copies)| copies.manifest.value.as_ref());
        let tombstoned = manifests.filter(|manifest| manifest.is_ended).map(|it| it.incarnation);
        ended_incarnations.extend(tombstoned);
        let recorded = local.claim().map(|claim| (claim.owner, claim.sequence));
        let owner = owner_file::read(dir)?.map(|owner| (owner.id, owner.sequence)).or(recorded);
        Ok(TakeOverSurvey {
            local,
            remote,
            orphans,
            catalog,
            copies: copies.into_iter().collect(),
            uploaded_incarnations: found,
            ended_incarnations,
            owner,
        })
    }

    /// Fails if nothing shows that the bucket and the directory belong together.
    pub(super) fn check_related(
        &self,
        dir: &DataDir,
        on_divergence: OnDivergence,
    ) -> Result<(), TakeOverError> {
        let is_shared = |(&incarnation, copies): (&u64, &PartitionCopies)| {
            let is_local = self.local.incarnation(copies.id) == Some(incarnation)
                || dir
                    .contents(copies.id)
                    .is_ok_and(|found| found == DirContents::Incarnation(incarnation));
            is_local
                && (self.remote.incarnation(copies.id) == Some(incarnation)
                    || self.uploaded_incarnations.contains_key(&incarnation)
                    || copies.manifest.version.is_some())
        };
        let is_related = match &self.catalog.value {
            _ if self.copies.iter().any(is_shared) => true,
            Some(catalog) => {
                self.local.has_same_origin(&self.remote)
                    || self.owner.is_some_and(|(id, _)| id == catalog.owner)
            }
            None if !self.uploaded_incarnations.is_empty() => false,
            None if self.catalog.version.is_some() || on_divergence == OnDivergence::KeepLocal => {
                true
            }
            None => return Err(TakeOverError::EmptyBucket),
        };
        is_related.then_some(()).ok_or(TakeOverError::Unrelated)
    }

    pub(super) fn precedence(&self) -> Precedence {
        Precedence { newer: self.newer_side(), is_unconfirmed: self.is_unconfirmed() }
    }

    fn is_unconfirmed(&self) -> bool {
        self.catalog.value.as_ref().is_some_and(is_unconfirmed)
    }

    /// True if the bucket records that the partition was deleted or purged.
    pub(super) fn is_ended(&self, incarnation: u64) -> bool {
        self.ended_incarnations.contains(&incarnation)
    }

    /// True if the bucket has partitions or messages that the directory has never had.
    pub(super) fn is_local_behind(&self) -> bool {
        self.has_older_catalog() || self.copies.values().any(PartitionCopies::is_local_behind)
    }

    fn has_older_catalog(&self) -> bool {
        self.remote
            .incarnations()
            .into_keys()
            .any(|incarnation| self.local.was_issued_later(incarnation))
    }

    fn newer_side(&self) -> MergeSide {
        let Some(catalog) = &self.catalog.value else { return MergeSide::Local };
        let is_local = match self.owner {
            _ if self.local.applied_index.is_some() => true,
            Some((id, sequence)) if id == catalog.owner && sequence >= catalog.sequence => {
                let is_stale = self.local.claim().is_some_and(|it| it.sequence < catalog.sequence);
                !is_stale && !self.has_older_catalog()
            }
            _ if self.is_unconfirmed() => true,
            // Otherwise the bucket is newer. This includes a self-contained backup, which has no
            // record of ownership.
            _ => false,
        };
        if is_local { MergeSide::Local } else { MergeSide::Bucket }
    }

    /// Returns the merged catalog, and a [`Divergence`] for each of the bucket's partitions whose
    /// id conflicts with the local catalog in a way that cannot be resolved.
    pub(super) fn merge(
        &self,
        newer: MergeSide,
        on_divergence: OnDivergence,
    ) -> Result<(MergedCatalog, Vec<Divergence>), TakeOverError> {
        let mut diverged = Vec::new();
        let mut merged = self.local.merge(&self.remote, newer, &mut |conflict| {
            self.resolve_conflict(conflict, newer, on_divergence).unwrap_or_else(|| {
                diverged.extend(conflict.remote.iter().map(|theirs| self.divergence(*theirs)));
                MergeSide::Local
            })
        })?;
        if let Some(orphans) = &self.orphans {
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
            let PartitionCopies { log, manifest, .. } = &self.copies[incarnation];
            manifest.value.as_ref().map_or(manifest.version.is_none(), |it| it.end() == 0)
                && log.as_ref().is_none_or(|log| log.end == 0)
        };
        let is_trusted = newer == MergeSide::Bucket && !self.is_unconfirmed();
        let is_replaced = conflict.local.iter().any(|incarnation| self.is_ended(*incarnation))
            || (is_trusted && (conflict.is_purge || conflict.local.iter().all(is_unused)));
        let (keeps_local, is_empty) =
            (on_divergence == OnDivergence::KeepLocal, conflict.remote.iter().all(is_unused));
        match is_replaced && !(keeps_local && is_empty) {
            true => Some(MergeSide::Bucket),
            false => (keeps_local || is_empty).then_some(MergeSide::Local),
        }
    }

    fn divergence(&self, theirs: u64) -> Divergence {
        let (partition, bucket_end) = (self.copies[&theirs].id, self.copies[&theirs].bucket_end());
        let ours = self
            .local
            .incarnation(partition)
            .and_then(|incarnation| self.copies[&incarnation].log.as_ref());
        Divergence { partition, offset: 0, local_end: ours.map_or(0, |log| log.end), bucket_end }
    }

    /// Returns the incarnations that have segments but are neither in `merged` nor recorded as
    /// deleted.
    pub(super) fn unlisted_incarnations(&self, merged: &CatalogModel) -> Vec<u64> {
        let listed = self.copies.iter().filter(|(_, copies)| copies.bucket_end() > 0);
        let mut all: BTreeSet<u64> = listed
            .map(|(incarnation, _)| incarnation)
            .chain(self.uploaded_incarnations.keys())
            .copied()
            .collect();
        let (live, deleted) =
            (merged.incarnations(), merged.bucket_tombstones().collect::<HashSet<_>>());
        all.retain(|incarnation| {
            !live.contains_key(incarnation)
                && !self.is_ended(*incarnation)
                && !deleted.contains(incarnation)
        });
        all.into_iter().collect()
    }

    /// The highest generation in the bucket.
    pub(super) fn highest_generation(&self) -> u64 {
        let manifests = self.copies.values().filter_map(|copies| copies.manifest.value.as_ref());
        let all = manifests
            .map(|manifest| manifest.generation)
            .chain(self.uploaded_incarnations.values().copied());
        all.chain(self.catalog.value.as_ref().map(|catalog| catalog.generation)).max().unwrap_or(0)
    }
}

/// Builds a placeholder catalog for the `unknown` incarnations that are newer than the directory.
/// They get new streams, because an existing stream's permissions may not have been meant for them.
fn catalog_for_orphans(
    dir: &DataDir,
    tier: &Tier,
    local: &CatalogModel,
    remote: &CatalogModel,
    mut unknown: BTreeSet<u64>,
) -> Result<Option<CatalogModel>, TakeOverError> {
    for discarded in local.bucket_tombstones() {
        unknown.remove(&discarded);
    }
    unknown.retain(|incarnation| local.was_issued_later(*incarnation));
    if unknown.is_empty() || local.applied_index.is_some() {
        return Ok(None);
    }
    let mut streams: BTreeSet<u32> =
        (0..STREAMS_MAX).filter(|id| !local.has_stream(*id) && !remote.has_stream(*id)).collect();
    for id in dir.list_partitions().0 {
        streams.remove(&id.stream);
        // An incarnation that has a local directory needs no placeholder, because rebuilding the
        // catalog will list it under its original partition id.
        if let DirContents::Incarnation(incarnation) = dir.contents(id)? {
            unknown.remove(&incarnation);
        }
    }
    let layout =
        lost_catalog::infer_layout(tier, &Vec::from_iter(unknown), &Vec::from_iter(streams))?;
    if layout.partitions.is_empty() {
        return Ok(None);
    }
    Ok(Some(CatalogModel::placeholder(&layout.partitions, &layout.groups)?))
}
