//! A take-over that has passed its checks, and the steps that carry it out.

use std::collections::{BTreeMap, HashMap};
use std::ops::Range;

use corelog_format::tier::{PublishedManifest, RemoteCatalog, RemoteManifest, kept_manifest_key};
use corelog_format::{ConsumerKind, OFFSET_ENTRIES_MAX, OffsetEntry};
use corelog_io::task::boxed;
use corelog_io::{IoError, sort};
use corelog_shard::PartitionId;
use corelog_storage::recorded_gaps;

use super::claim::BucketManifestClaim;
use super::initial_state::LocalAndBucketState;
use super::local_file_changes;
use super::report::{Adjustment, TakeOverError, TakenOver};
use super::{CatalogMergePrecedence, OnDivergence};
use crate::catalog::{
    CatalogModel, CatalogSnapshot, EndedIncarnation, MergeSide, MergedCatalog, PartitionEntry,
    now_us,
};
use crate::data_dir::{DataDir, PartitionDirContents, read_file_prefix};
use crate::groups::GroupId;
use crate::lifecycle::tier::bucket_reader::{is_manifest_unusable, try_map_concurrently};
use crate::lifecycle::tier::local_log::LocalLog;
use crate::lifecycle::tier::log_comparison::LogComparison;
use crate::lifecycle::tier::settings::{Tier, is_embedder_file_name};

pub(super) struct TakeOverPlan<'a> {
    dir: &'a DataDir,
    tier: &'a Tier,
    on_divergence: OnDivergence,
    pub(super) precedence: CatalogMergePrecedence,
    pub(super) initial_state: LocalAndBucketState,
    merged_catalog: MergedCatalog,
    live_partitions_by_incarnation: HashMap<u64, PartitionId>,
    manifest_claims: Vec<(PartitionEntry, BucketManifestClaim)>,
    pub(super) report: TakenOver,
}

impl<'a> TakeOverPlan<'a> {
    /// Compares the data directory with the bucket and plans the take-over, without changing
    /// anything. `recorded` is the precedence between the two that an earlier attempt chose, if
    /// any.
    pub(super) fn prepare(
        dir: &'a DataDir,
        tier: &'a Tier,
        on_divergence: OnDivergence,
        recorded: Option<CatalogMergePrecedence>,
    ) -> Result<TakeOverPlan<'a>, TakeOverError> {
        let survey = LocalAndBucketState::collect(dir, tier)?;
        survey.check_bucket_belongs_to_dir(dir, on_divergence)?;
        let precedence = recorded.unwrap_or_else(|| survey.precedence());
        let newer = precedence.newer_side;
        let (mut merged, mut diverged) = survey.merge_catalogs(newer, on_divergence)?;
        if survey.local_catalog.applied_log_index.is_some() {
            if survey.is_local_behind() {
                return Err(TakeOverError::OutdatedMember);
            }
            merged = survey
                .local_catalog
                .merge(&CatalogModel::default(), newer, &mut |_| MergeSide::Local)?;
        }
        let entries = merged.model.partition_entries();
        let live_incarnations = merged.model.partitions_by_incarnation();
        let examined = try_map_concurrently(&entries, async |entry| {
            let copies = &survey.copies_by_incarnation[&entry.incarnation];
            match boxed(BucketManifestClaim::prepare(
                tier,
                entry.incarnation,
                copies.local_log.as_ref(),
                copies.bucket_manifest.clone(),
            ))
            .await
            {
                Err(error) if !is_manifest_unusable(&error) => Err(error),
                examined => Ok(examined),
            }
        })?;
        let placeholders =
            survey.orphaned_partitions_catalog.iter().flat_map(CatalogModel::stream_infos);
        let mut report = TakenOver {
            partitions: entries.len(),
            renamed: std::mem::take(&mut merged.old_and_new_names),
            unlisted: survey.incarnations_missing_from_catalog(&merged.model),
            placeholder_streams: placeholders.map(|stream| stream.id).collect(),
            is_copy_overruled: precedence.is_bucket_owner_unconfirmed && newer == MergeSide::Local,
            ..TakenOver::default()
        };
        let mut claims = Vec::new();
        for (entry, examined) in entries.into_iter().zip(examined) {
            match examined {
                Ok(claim) => {
                    diverged.extend(
                        claim.divergence(&survey.copies_by_incarnation[&entry.incarnation]),
                    );
                    claims.push((entry, claim));
                }
                Err(lost) => report.changes.push((entry.id, Adjustment::Unreadable(lost))),
            }
        }
        if on_divergence == OnDivergence::Refuse && !diverged.is_empty() {
            sort::by_key(&mut diverged, |divergence| divergence.partition);
            return Err(TakeOverError::Diverged(diverged));
        }
        Ok(TakeOverPlan {
            dir,
            tier,
            on_divergence,
            precedence,
            initial_state: survey,
            merged_catalog: merged,
            live_partitions_by_incarnation: live_incarnations,
            manifest_claims: claims,
            report,
        })
    }

    /// Returns the catalog to write to the bucket.
    pub(super) fn catalog_to_publish(&self, owner: u64) -> RemoteCatalog {
        let RemoteCatalog { sequence, mut ended, mut files, .. } =
            self.initial_state.bucket_catalog_object.value.clone().unwrap_or_default();
        ended.retain(|incarnation| !self.live_partitions_by_incarnation.contains_key(incarnation));
        files.retain(|(name, bytes)| {
            is_embedder_file_name(name)
                && self.tier.file_validators.get(name).is_none_or(|is_sound| is_sound(bytes))
        });
        let generation = (self.initial_state.highest_generation() + 1).max(now_us() / 1_000_000);
        let merged = CatalogSnapshot::from_model(&self.merged_catalog.model).to_remote();
        RemoteCatalog { owner, generation, sequence: sequence + 1, ended, files, ..merged }
    }

    /// Claims the manifests and updates the directory. Call it after `catalog` has been written to
    /// the bucket.
    pub(super) fn execute(mut self, catalog: &RemoteCatalog) -> Result<TakenOver, TakeOverError> {
        let dir = self.dir;
        let local = &self.initial_state.local_catalog;
        for PartitionEntry { id, incarnation, .. } in local.partition_entries() {
            if !self.live_partitions_by_incarnation.contains_key(&incarnation)
                && self.initial_state.copies_by_incarnation[&incarnation].local_log.is_some()
            {
                let kept = local_file_changes::move_partition_dir_aside(dir, id, incarnation)?;
                self.report.changes.push((id, Adjustment::SetAside(kept)));
            }
        }
        let changes = try_map_concurrently(&self.manifest_claims, async |(entry, claim)| {
            let copies = &self.initial_state.copies_by_incarnation[&entry.incarnation];
            let merge_offsets = |log: &LocalLog, manifest: &RemoteManifest| {
                self.merge_consumer_offsets(entry, log, manifest)
            };
            let claim = boxed(claim.clone().write_to_bucket(
                self.tier,
                copies,
                catalog.generation,
                self.on_divergence,
                merge_offsets,
            ))
            .await?;
            let gaps = match claim.manifest.end()
                > copies.local_log.as_ref().map_or(0, |log| log.end_offset)
            {
                true => recorded_gaps(&*self.tier.store, entry.incarnation).await?,
                false => Vec::new(),
            };
            Ok::<_, TakeOverError>((
                entry.id,
                self.align_partition_with_manifest(entry, claim, &gaps)?,
            ))
        })?;
        for (id, changes) in changes {
            self.report.changes.extend(changes.into_iter().map(|change| (id, change)));
        }
        sort::by_key(&mut self.report.changes, |(id, _)| *id);
        for (name, bytes) in &catalog.files {
            let path = dir.root().join(name);
            let ours = read_file_prefix(&path, bytes.len() + 1)?;
            if ours != *bytes && (self.precedence.newer_side == MergeSide::Bucket || !path.exists())
            {
                local_file_changes::save_old_copy(&path)?;
                // These files may hold credentials.
                local_file_changes::replace_file_durably(&path, bytes, 0o600)?;
                self.report.files.push(name.clone());
            }
        }
        if CatalogSnapshot::from_model(local).to_remote().rows != catalog.rows {
            local_file_changes::save_old_copy(&dir.catalog_path())?;
        }
        self.merged_catalog.model.write_with_owner_claim(&dir.catalog_path(), catalog)?;
        Ok(self.report)
    }

    /// Updates a partition's directory so that its log continues from the claimed manifest.
    fn align_partition_with_manifest(
        &self,
        entry: &PartitionEntry,
        claim: BucketManifestClaim,
        gaps: &[Range<u64>],
    ) -> Result<Vec<Adjustment>, IoError> {
        let BucketManifestClaim { manifest, comparison_with_local_log: comparison, .. } = claim;
        let incarnation = entry.incarnation;
        let Some(log) = &self.initial_state.copies_by_incarnation[&incarnation].local_log else {
            return self.create_partition_from_bucket(entry, manifest, gaps);
        };
        let is_extended = manifest.end() > log.end_offset;
        // Normally the local files are kept, and a repair later extends them from the bucket. A
        // repair cannot cross a gap (offsets whose loss was accepted), so recreate the directory if
        // the bucket's log has a gap beyond the local end.
        let kept = match gaps
            .iter()
            .any(|gap| log.end_offset < gap.end && gap.end <= manifest.end())
        {
            true => local_file_changes::create_partition_dir(
                self.dir,
                entry,
                manifest.clone(),
                gaps,
                Some(log),
            )?,
            false => {
                local_file_changes::store_consumer_offsets(log, incarnation, &manifest.offsets)?;
                let kept = local_file_changes::adopt_bucket_manifest(log, &manifest, comparison)?;
                let was_outdated = self.precedence.newer_side == MergeSide::Bucket
                    || is_extended
                    || matches!(comparison, LogComparison::Diverged(_));
                // A cluster member's log start was decided by its cluster, so its trims are
                // kept.
                if was_outdated && self.initial_state.local_catalog.applied_log_index.is_none() {
                    local_file_changes::undo_local_trims(log, &manifest)?;
                }
                kept
            }
        };
        let mut changes = Vec::from_iter(kept.map(Adjustment::SetAside));
        changes.extend(is_extended.then(|| Adjustment::Extended(log.end_offset..manifest.end())));
        if self.initial_state.is_deleted_in_bucket(incarnation) {
            changes.push(Adjustment::Revived(log.first_retained_offset.max(manifest.start)));
        }
        if let LogComparison::Diverged(fork) = comparison {
            let kept = kept_manifest_key(incarnation, manifest.generation);
            changes.push(Adjustment::Forked { offset: fork.offset, kept });
        }
        Ok(changes)
    }

    /// Creates the directory of a partition that has no local log. Reports it as unavailable
    /// instead if its directory was lost or holds other data.
    fn create_partition_from_bucket(
        &self,
        entry: &PartitionEntry,
        manifest: PublishedManifest,
        gaps: &[Range<u64>],
    ) -> Result<Vec<Adjustment>, IoError> {
        let &PartitionEntry { id, incarnation, .. } = entry;
        let local = &self.initial_state.local_catalog;
        let is_listed = local.incarnation(id) == Some(incarnation);
        let mut changes = vec![Adjustment::Added(manifest.first_visible_offset()..manifest.end())];
        match self.dir.classify_partition_dir(id)? {
            PartitionDirContents::Empty
                if !is_listed || local_file_changes::staging_dir_path(self.dir, id).exists() => {}
            PartitionDirContents::Empty
                if !local.was_directory_created(incarnation) && manifest.end() == 0 =>
            {
                return Ok(Vec::new());
            }
            PartitionDirContents::Empty if !local.was_directory_created(incarnation) => {}
            PartitionDirContents::ManifestWithIncarnation(found)
                if !self.live_partitions_by_incarnation.contains_key(&found)
                    && (found < incarnation
                        || local.has_directory_tombstone(EndedIncarnation {
                            id,
                            incarnation: found,
                        })) =>
            {
                changes.insert(
                    0,
                    Adjustment::SetAside(local_file_changes::move_partition_dir_aside(
                        self.dir, id, found,
                    )?),
                );
            }
            _ => return Ok(vec![Adjustment::Unavailable(self.dir.partition_dir(id))]),
        }
        local_file_changes::create_partition_dir(self.dir, entry, manifest, gaps, None)?;
        Ok(changes)
    }

    /// Merges the consumer offsets of both sides. If the bucket's log is longer, its offsets are
    /// newer and win. Otherwise the higher offset wins.
    fn merge_consumer_offsets(
        &self,
        entry: &PartitionEntry,
        log: &LocalLog,
        manifest: &RemoteManifest,
    ) -> Result<Vec<OffsetEntry>, IoError> {
        let ours = local_file_changes::read_consumer_offsets(log, entry.incarnation)?;
        let is_longer = manifest.end() > log.end_offset;
        let CatalogMergePrecedence {
            newer_side: newer,
            is_bucket_owner_unconfirmed: is_unconfirmed,
        } = self.precedence;
        if newer == MergeSide::Local && (is_unconfirmed || (!is_longer && ours.is_some())) {
            return Ok(ours.unwrap_or_default());
        }
        let keyed = ours.into_iter().flatten().map(|ours| (ours.sort_key(), ours));
        let mut offsets: BTreeMap<_, _> = sort::into_tree(keyed);
        let is_group = |stored: &OffsetEntry| stored.kind == ConsumerKind::ConsumerGroup;
        let has_lost = |stored: &OffsetEntry, side| {
            let group = GroupId::new(entry.id.stream, entry.id.topic, stored.id);
            is_group(stored)
                && side != newer
                && self.merged_catalog.conflicting_groups.contains(&group)
        };
        offsets.retain(|_, ours| !has_lost(ours, MergeSide::Local));
        for theirs in manifest.offsets.iter().filter(|theirs| !has_lost(theirs, MergeSide::Bucket))
        {
            if is_group(theirs) && !entry.retention_and_groups.groups.contains(&theirs.id) {
                continue;
            }
            // Clamp the offset to the bucket's last message, because later messages were never
            // uploaded.
            let Some(last) = manifest.end().checked_sub(1) else { break };
            let theirs = OffsetEntry { offset: theirs.offset.min(last), ..*theirs };
            let ours = offsets.entry(theirs.sort_key()).or_insert(theirs);
            if is_longer || ours.offset < theirs.offset {
                *ours = theirs;
            }
        }
        // On one side, a name may have claimed an offset that the other still stores by hash.
        let named: Vec<_> = offsets.values().filter(|it| it.name_hash != 0).copied().collect();
        for entry in named {
            offsets.remove(&(entry.kind, entry.id, 0));
        }
        Ok(offsets.into_values().take(OFFSET_ENTRIES_MAX).collect())
    }
}
