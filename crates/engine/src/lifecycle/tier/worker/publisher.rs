//! Compares the local catalog with the bucket's, publishes it, and deletes the objects of
//! partitions that have a tombstone.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use corelog_format::names;
use corelog_format::tier::{RemoteCatalog, SAVED_CATALOG_FILE, SavedCatalog, generation_of_key};
use corelog_io::store::Version;
use corelog_io::task::boxed;
use corelog_storage::{Bucket, TierError};

use super::catalog_conflict::{self, CatalogConflict};
use super::embedder_files::EmbedderFilesAtStartup;
use super::owner_record::LoadedOwner;
use super::{POLL_INTERVAL, WorkerState, saved_catalog};
use crate::catalog::{
    BucketOwnerClaim, CatalogModel, ClaimRule, LocalCatalogInBucketFormat, now_us,
};
use crate::data_dir::FileVersion;
use crate::lifecycle::tier::new_data_dir;
use crate::lifecycle::tier::owner_file::{self, UNCONFIRMED_OWNER_MARKER};

/// How often an unchanged catalog is read from the bucket, to detect its loss or a restore by
/// another directory.
const BUCKET_CATALOG_CHECK_INTERVAL: Duration = Duration::from_secs(30);
/// The number of deleted or purged partitions whose objects are deleted concurrently.
const CONCURRENT_DELETIONS_MAX: usize = 16;
/// The marker file with which an operator allows writing the catalog to a bucket that has no valid
/// catalog.
const FORCE_BUCKET_CLAIM_MARKER: &str = names::TIER_CLAIM_FILE;

pub(super) struct CatalogPublisher<'a> {
    state: &'a WorkerState,
    pub(super) bucket: Bucket,
    /// The last generation in which this directory owned the bucket, or 0.
    last_owned_generation: u64,
    /// The local catalog as it was at startup. Cleared once it is known not to lag behind the
    /// bucket's catalog.
    unverified_startup_catalog: Option<LocalCatalogInBucketFormat>,
    embedder_files_at_startup: EmbedderFilesAtStartup,
    published_file_fingerprints: Vec<Option<FileVersion>>,
    bucket_catalog_check_due_at: Instant,
    /// The end of the grace period for each deleted or purged incarnation.
    deletion_due_at_by_incarnation: HashMap<u64, Instant>,
}

impl<'a> CatalogPublisher<'a> {
    pub(super) async fn new(
        state: &'a WorkerState,
        mut view: LocalCatalogInBucketFormat,
        files_at_startup: EmbedderFilesAtStartup,
    ) -> Self {
        let mut pause = POLL_INTERVAL;
        let LoadedOwner { owner, generation } = loop {
            match state.load_owner(&view) {
                Ok(loaded) => break loaded,
                Err(error) => state.back_off(&error.into(), &mut pause).await,
            }
        };
        state.raise_catalog_sequence_to_owner_record(&mut view, &owner);
        let store = state.tier.object_store_with_one_write_retry();
        let ownership = Arc::clone(&state.bucket_ownership);
        CatalogPublisher {
            state,
            bucket: Bucket::new(store, ownership, owner, now_us()),
            last_owned_generation: generation,
            unverified_startup_catalog: Some(view),
            embedder_files_at_startup: files_at_startup,
            published_file_fingerprints: Vec::new(),
            bucket_catalog_check_due_at: Instant::now(),
            deletion_due_at_by_incarnation: HashMap::new(),
        }
    }

    /// Publishes the catalog and deletes objects as needed. Returns the time until the next round.
    pub(super) async fn publish_catalog_and_delete_due_objects(
        &mut self,
    ) -> Result<Duration, TierError> {
        let state = self.state;
        let is_check_due = Instant::now() >= self.bucket_catalog_check_due_at;
        if state.status().is_provisional {
            // A possible copy writes nothing, but learns whether the bucket has another owner.
            if is_check_due {
                let local = self.local_catalog()?.catalog;
                boxed(self.examine_bucket(&local)).await?;
                self.bucket_catalog_check_due_at = Instant::now() + BUCKET_CATALOG_CHECK_INTERVAL;
            }
            return Ok(POLL_INTERVAL);
        }
        if state.file_fingerprints() != self.published_file_fingerprints {
            state.request_catalog_publication();
        }
        if !state.is_bucket_catalog_current() || is_check_due {
            let updated = boxed(self.update_bucket_catalog()).await;
            // A full store may accept the catalog only after objects have been deleted.
            if matches!(updated, Err(TierError::Store(_))) {
                while boxed(self.delete_objects_if_due()).await? {}
            }
            updated?;
        }
        // Deletion fails if the bucket's catalog is lost. The next update repairs that.
        let has_deleted = boxed(self.delete_objects_if_due())
            .await
            .inspect_err(|_| state.request_catalog_publication())?;
        Ok(if has_deleted { Duration::ZERO } else { POLL_INTERVAL })
    }

    fn local_catalog(&self) -> Result<LocalCatalogInBucketFormat, TierError> {
        self.state.run_on_catalog_thread(|writer| {
            Ok(LocalCatalogInBucketFormat::from_model(&writer.model()))
        })
    }

    /// Returns the bucket's catalog and its version, unless this directory may not replace it.
    async fn examine_bucket(
        &mut self,
        local: &RemoteCatalog,
    ) -> Result<(Option<RemoteCatalog>, Option<Version>), TierError> {
        let is_forced = self.state.data_dir_contains(FORCE_BUCKET_CLAIM_MARKER)
            && !owner_file::owns_no_bucket(&self.bucket.owner());
        let has_common_ancestor = |stored: &RemoteCatalog| {
            let models = [local, stored].map(|it| CatalogModel::from_bucket_rows(&it.rows));
            matches!(models, [Ok(ours), Ok(theirs)] if ours.has_common_ancestor(&theirs))
        };
        let generation = self.last_owned_generation;
        self.bucket.examine(&local.partitions, generation, is_forced, has_common_ancestor).await
    }

    /// Reads the bucket's catalog, and replaces it unless it is up to date or newer than the local
    /// one.
    async fn update_bucket_catalog(&mut self) -> Result<(), TierError> {
        let state = self.state;
        let owner = self.bucket.owner();
        let changes = state.catalog_change_count.load(Ordering::Acquire);
        let files = state.file_fingerprints();
        let mut view = self.local_catalog()?;
        let examined = boxed(self.examine_bucket(&view.catalog)).await;
        let stored = examined.inspect_err(|_| state.request_catalog_publication())?;
        new_data_dir::remove_marker(&state.dir)?;
        state.is_new_data_dir.store(false, Ordering::Relaxed);
        state.status().needs_restore = false;
        let saved = saved_catalog::load(&state.dir).map(|saved| saved.catalog);
        let is_lost = stored.0.as_ref().map_or(owner.is_claimed, |stored| {
            let is_later =
                |it: &RemoteCatalog| it.owner == owner.id && it.sequence > stored.sequence;
            self.bucket.is_older(stored) || saved.as_ref().is_some_and(is_later)
        });
        if is_lost {
            state.request_catalog_publication();
        }
        let is_saved = saved == stored.0;
        let newest = saved.filter(|_| is_lost).or_else(|| stored.0.clone()).unwrap_or_default();
        if !state.is_bucket_catalog_current() {
            boxed(self.check_local_catalog_not_outdated(&mut view, &newest)).await?;
            self.schedule_deletions(&view.catalog.ended)?;
            view.catalog.files =
                state.files_to_publish(newest.files, &mut self.embedder_files_at_startup)?;
            view.catalog.files.retain(|(name, _)| name != UNCONFIRMED_OWNER_MARKER);
            let generation = self.last_owned_generation;
            let remember = |owner: &_| state.store_owner(owner, generation);
            let catalog = boxed(self.bucket.replace(stored, view.catalog, remember)).await?;
            if std::mem::replace(&mut self.last_owned_generation, catalog.generation)
                != catalog.generation
            {
                state.events.log_tier_started(state.tier.store.location());
                if self.bucket.may_bury() {
                    // Abort the unfinished multipart uploads of earlier generations. The request
                    // continues in the background. If it fails, the next startup repeats it.
                    drop(state.tier.store.remove_unfinished(catalog.generation));
                }
            }
            if is_lost {
                state.events.log_bucket_catalog_replaced(state.tier.store.location());
            }
            self.schedule_deletions(&catalog.ended)?;
            self.save_local_copy(catalog, view.incarnations_without_directory);
            self.published_file_fingerprints = files;
        } else if !is_saved {
            self.save_local_copy(newest, view.incarnations_without_directory);
        }
        state.store_owner(&self.bucket.owner(), self.last_owned_generation)?;
        // Remove the files with which the operator approved a claim or a discard, so that they do
        // not apply to a later loss of the bucket's catalog or to a later conflict.
        owner_file::remove_top_level_entry(&state.dir, FORCE_BUCKET_CLAIM_MARKER)?;
        catalog_conflict::clear_conflict(&state.dir)?;
        self.bucket_catalog_check_due_at = Instant::now() + BUCKET_CATALOG_CHECK_INTERVAL;
        state.first_unpublished_change_number.store(changes + 1, Ordering::Release);
        Ok(())
    }

    /// Fails if publishing `view` would lose part of `stored`, unless the operator has decided to
    /// discard that part.
    async fn check_local_catalog_not_outdated(
        &mut self,
        view: &mut LocalCatalogInBucketFormat,
        stored: &RemoteCatalog,
    ) -> Result<(), TierError> {
        let state = self.state;
        let unknown = view.unknown_incarnations(stored);
        let is_behind = |first: &LocalCatalogInBucketFormat| {
            let claim_rule = match state.data_dir_contains(SAVED_CATALOG_FILE) {
                true => ClaimRule::Required,
                false => ClaimRule::Optional,
            };
            first.lacks_changes_of(stored, claim_rule)
        };
        if self.unverified_startup_catalog.as_ref().is_some_and(is_behind)
            || self.bucket_has_segments_of(&unknown).await?
        {
            let conflict = CatalogConflict::between(&state.dir, view, stored);
            if !conflict.may_discard_bucket_only_data() {
                conflict
                    .write_conflict_file()
                    .unwrap_or_else(|error| state.events.log_tier_state_write_failed(&error));
                if saved_catalog::load(&state.dir).is_none_or(|saved| saved.catalog != *stored) {
                    // The bucket's catalog has changes that were not in its local copy at startup,
                    // so the topics' retention settings in use may be outdated.
                    state.bucket_ownership.restrictions.set_policy_unverified();
                    self.save_local_copy(
                        stored.clone(),
                        view.incarnations_without_directory.clone(),
                    );
                }
                state.status().is_outdated = true;
                return Err(TierError::Outdated);
            }
            let partitions = unknown.len();
            view.catalog.ended.extend(&unknown);
            let owner = self.bucket.owner().id;
            let held = view.claim.filter(|it| it.owner_id == owner).unwrap_or_default();
            let claim = BucketOwnerClaim {
                owner_id: owner,
                published_sequence: held.published_sequence.max(stored.sequence),
                ..held
            };
            state.run_on_catalog_thread(move |writer| {
                writer.tombstone_unknown_incarnations(&unknown, claim)
            })?;
            state.events.log_bucket_only_partitions_discarded(partitions);
        }
        self.unverified_startup_catalog = None;
        state.bucket_ownership.restrictions.set_verified();
        state.status().is_outdated = false;
        // Any discard that the operator approved is committed to the local catalog at this point,
        // so the approval can be removed even if this run never publishes that catalog.
        Ok(catalog_conflict::clear_conflict(&state.dir)?)
    }

    async fn bucket_has_segments_of(&self, incarnations: &[u64]) -> Result<bool, TierError> {
        for incarnation in incarnations {
            let objects = self.state.tier.store.list(&incarnation.to_string()).await?;
            if objects.iter().any(|(key, _)| generation_of_key(key).is_some()) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Writes the local copy of the bucket's catalog. Uploads must not wait for disk space, so a
    /// failure is only logged, and the next update retries.
    fn save_local_copy(&self, catalog: RemoteCatalog, pending_directories: Vec<u64>) {
        let state = self.state;
        let recorded = match owner_file::is_dir_recorded_as_original(&state.dir) {
            true => Ok(()),
            false => owner_file::record_dir_as_original(&state.dir),
        };
        let copy = SavedCatalog { catalog, unmade: pending_directories };
        if let Err(error) = recorded.and_then(|()| saved_catalog::store(&state.dir, &copy)) {
            state.events.log_tier_state_write_failed(&error);
        }
    }

    /// Starts or resumes the grace period of each incarnation in `ended` that is not scheduled yet.
    fn schedule_deletions(&mut self, ended: &[u64]) -> Result<(), TierError> {
        let state = self.state;
        let grace = self.state.tier.deletion_grace_period();
        let new = Vec::from_iter(
            ended
                .iter()
                .copied()
                .filter(|it| !self.deletion_due_at_by_incarnation.contains_key(it)),
        );
        if !new.is_empty() {
            for period in
                state.run_on_catalog_thread(move |writer| Ok(writer.start_grace_periods(&new)))?
            {
                self.deletion_due_at_by_incarnation.insert(
                    period.incarnation,
                    Instant::now() + grace.saturating_sub(period.elapsed),
                );
            }
        }
        state.status().ended_partitions = self.deletion_due_at_by_incarnation.len() as u64;
        Ok(())
    }

    /// Deletes the objects of a batch of partitions whose grace period is over. Returns whether it
    /// deleted any.
    async fn delete_objects_if_due(&mut self) -> Result<bool, TierError> {
        let state = self.state;
        let now = Instant::now();
        let due = self.deletion_due_at_by_incarnation.iter().filter(|(_, due)| **due <= now);
        let due: Vec<u64> = due.map(|(ended, _)| *ended).take(CONCURRENT_DELETIONS_MAX).collect();
        if due.is_empty() || !self.bucket.may_bury() {
            return Ok(false);
        }
        boxed(self.bucket.bury(&due)).await?;
        for ended in &due {
            self.deletion_due_at_by_incarnation.remove(ended);
        }
        state.run_on_catalog_thread(move |writer| writer.drop_bucket_tombstones(&due))?;
        if self.deletion_due_at_by_incarnation.is_empty() {
            state.request_catalog_publication();
        }
        state.status().ended_partitions = self.deletion_due_at_by_incarnation.len() as u64;
        Ok(true)
    }
}
