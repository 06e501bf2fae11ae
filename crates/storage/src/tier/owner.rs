//! Maintains the bucket's catalog on behalf of the data directory that owns the bucket.
//!
//! Every start raises the generation, so if a data directory is copied, at most one copy keeps
//! writing. The local [`Owner`] record is stored before each catalog write, so an older copy finds
//! a higher sequence number in the bucket than its own.

use std::collections::HashSet;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, PoisonError};

use bytes::Bytes;
use corelog_format::tier::{
    CATALOG_KEY, ObjectError, Owner, RemoteCatalog, RemoteManifest, RemotePartition,
    generation_of_key, manifest_key,
};
use corelog_io::IoError;
use corelog_io::counted::Mutex;
use corelog_io::store::{ObjectStore, StoreError, StoreErrorKind, Version, found};
use corelog_io::task::join_all;

use super::TierError;
use super::deletion_permit::{DeletionContext, DeletionPermit, DeletionReason, Restrictions};
use super::disk_pressure::DiskPressure;

/// The number of a partition's objects that are deleted concurrently.
pub(crate) const CONCURRENT_DELETES: usize = 16;
/// The number of manifests that are read concurrently.
const CONCURRENT_READS: usize = 16;

/// The bucket's catalog, or `None` if it is lost, and the version of the object at the catalog's
/// key.
type StoredCatalog = (Option<RemoteCatalog>, Option<Version>);

/// The state that decides which partitions may write to the bucket. It is shared by all shards.
#[derive(Debug, Default)]
pub struct Ownership {
    generation: AtomicU64,
    /// Every live incarnation below this number is listed in the bucket's catalog.
    first_incarnation_not_in_catalog: AtomicU64,
    is_fenced: AtomicBool,
    /// The bucket that fenced this run shares no history with the directory, as with a wrong URL.
    is_bucket_unrelated: AtomicBool,
    is_read_only: AtomicBool,
    /// The partitions of which the bucket held later messages when they were last compared.
    incarnations_behind_bucket: Mutex<HashSet<u64>>,
    /// Whether there is such a partition. Every periodic check reads this, so it takes no lock.
    is_local_data_older_than_bucket: AtomicBool,
    /// The number of shards that use the store.
    pub(super) shard_count: AtomicUsize,
    pub(crate) pressure: DiskPressure,
    /// The restrictions on deletions. Set them before any partition opens.
    pub restrictions: Restrictions,
}

/// A partition's access rights to the bucket.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum BucketRole {
    Undecided,
    Owner,
    Fenced,
    ReadOnly,
}

impl Ownership {
    pub(crate) fn role(&self, incarnation: u64) -> BucketRole {
        match self.generation_if_writable(incarnation) {
            Some(_) => BucketRole::Owner,
            None if self.is_read_only.load(Ordering::Acquire) => BucketRole::ReadOnly,
            None if self.is_fenced() => BucketRole::Fenced,
            None => BucketRole::Undecided,
        }
    }

    /// Declares that this run will not claim the bucket.
    pub fn set_read_only(&self) {
        self.is_read_only.store(true, Ordering::Release);
    }

    /// The generation under which `incarnation` writes to the bucket, or `None` if it may not
    /// write.
    pub(crate) fn generation_if_writable(&self, incarnation: u64) -> Option<u64> {
        let is_listed = incarnation < self.first_incarnation_not_in_catalog.load(Ordering::Acquire);
        (is_listed && !self.is_fenced()).then(|| self.generation.load(Ordering::Acquire))
    }

    /// True once another owner was seen. Nothing is uploaded, evicted or deleted after that.
    pub fn is_fenced(&self) -> bool {
        self.is_fenced.load(Ordering::Acquire)
    }

    /// Whether another directory is proven to continue this one's logs. False for a restored
    /// backup, which has a condition of its own.
    pub fn has_other_owner(&self) -> bool {
        let is_replaced = self.is_fenced() && !self.is_bucket_unrelated.load(Ordering::Acquire);
        (is_replaced || self.restrictions.has_lost_bucket_ownership())
            && !self.restrictions.is_restored_backup()
    }

    /// Reports the free disk space. Published segments are evicted if it is low, and active
    /// segments are also sealed if they occupy more than is free.
    pub fn report_space(&self, free_bytes: u64, disk_bytes: u64, now_us: u64) {
        self.pressure.report_free_space(free_bytes, disk_bytes, now_us);
    }

    /// Whether there is evidence that the data directory is outdated, in which case every partition
    /// must be compared with the bucket. False for a restored backup, which is handled separately
    /// as `Condition::RestoredBackup`.
    pub(crate) fn is_data_dir_outdated(&self) -> bool {
        let is_replaced = self.is_fenced() || self.restrictions.has_lost_bucket_ownership();
        (is_replaced || self.is_local_data_older_than_bucket.load(Ordering::Acquire))
            && !self.restrictions.is_restored_backup()
    }

    /// Records whether the bucket holds later messages than the partition `incarnation`.
    pub(crate) fn set_behind_bucket(&self, incarnation: u64, is_behind: bool) {
        let mut behind =
            self.incarnations_behind_bucket.lock().unwrap_or_else(PoisonError::into_inner);
        if is_behind {
            behind.insert(incarnation);
        } else {
            behind.remove(&incarnation);
        }
        self.is_local_data_older_than_bucket.store(!behind.is_empty(), Ordering::Release);
    }

    pub(crate) fn mark_self_fenced(&self) -> TierError {
        self.is_fenced.store(true, Ordering::Release);
        TierError::Fenced
    }
}

/// The state of a partition's manifest in the bucket.
struct StoredManifestState {
    /// `None` if the manifest is missing or invalid.
    generation: Option<u64>,
    /// `None` if the object is missing.
    version: Option<Version>,
}

/// The handle through which one run of the owning engine manages its bucket.
#[derive(Debug)]
pub struct Bucket {
    store: Arc<dyn ObjectStore>,
    ownership: Arc<Ownership>,
    owner: Owner,
    /// This run's generation, or 0 until it has stored a catalog.
    generation: u64,
    /// The lowest generation to claim.
    min_generation_to_claim: u64,
    /// The highest generation that this directory is known to have held.
    last_held_generation: u64,
    /// The sequence number of the last catalog that this run stored.
    last_catalog_sequence: u64,
    are_conditional_writes_verified: bool,
    incarnations_to_delete: Vec<u64>,
    /// Ended incarnations whose objects have been deleted. The next catalog omits them.
    deleted_incarnations: HashSet<u64>,
}

impl Bucket {
    /// Creates the handle without contacting the store. `now_us` keeps generations ascending even
    /// if the catalog is lost.
    pub fn new(
        store: Arc<dyn ObjectStore>,
        ownership: Arc<Ownership>,
        owner: Owner,
        now_us: u64,
    ) -> Self {
        let min_generation = now_us / 1_000_000;
        let ended = Vec::new();
        let deleted = HashSet::new();
        Bucket {
            store,
            ownership,
            owner,
            generation: 0,
            min_generation_to_claim: min_generation,
            last_held_generation: 0,
            last_catalog_sequence: 0,
            are_conditional_writes_verified: false,
            incarnations_to_delete: ended,
            deleted_incarnations: deleted,
        }
    }

    /// Checks that this directory still owns the bucket, and returns its catalog.
    ///
    /// # Errors
    /// See [`TierError`]. `Fenced` is final.
    pub async fn check(&self) -> Result<Option<(RemoteCatalog, Version)>, TierError> {
        if self.ownership.is_fenced() {
            return Err(TierError::Fenced);
        }
        let Some((catalog, version)) = read_catalog(&*self.store).await? else {
            return if self.owner.is_claimed { Err(TierError::NoCatalog) } else { Ok(None) };
        };
        if !self.is_current_owner_of(&catalog) {
            return Err(self.ownership.mark_self_fenced());
        }
        Ok(Some((catalog, version)))
    }

    fn is_current_owner_of(&self, catalog: &RemoteCatalog) -> bool {
        let is_overtaken = self.generation != 0 && catalog.generation > self.generation;
        catalog.owner == self.owner.id && catalog.sequence <= self.owner.sequence && !is_overtaken
    }

    /// As [`Bucket::check`], but accepts a lost, damaged or older catalog if the manifests of
    /// `partitions` show that this directory was the last owner. `generation` is the last
    /// generation that this directory held, or 0. `is_forced` accepts a lost or damaged catalog
    /// without that proof. `has_common_ancestor` recognises a catalog that descends from the same
    /// one as this directory's.
    ///
    /// # Errors
    /// See [`TierError`]. `Fenced` is final.
    pub async fn examine(
        &mut self,
        partitions: &[RemotePartition],
        generation: u64,
        is_forced: bool,
        has_common_ancestor: impl Fn(&RemoteCatalog) -> bool,
    ) -> Result<StoredCatalog, TierError> {
        if self.ownership.is_fenced() {
            return Err(TierError::Fenced);
        }
        let (bytes, version) = found(self.store.get(CATALOG_KEY).await)?.unzip();
        let held = self.last_held_generation.max(generation);
        let fenced_by = |catalog: &RemoteCatalog| {
            let theirs: HashSet<u64> = catalog.partitions.iter().map(|p| p.incarnation).collect();
            let is_related = self.generation != 0
                || partitions.iter().any(|ours| theirs.contains(&ours.incarnation))
                || has_common_ancestor(catalog);
            self.ownership.is_bucket_unrelated.store(!is_related, Ordering::Release);
            self.ownership.mark_self_fenced()
        };
        let refusal = match bytes.map(|bytes| RemoteCatalog::decode(&bytes)) {
            Some(Ok(catalog)) if self.is_current_owner_of(&catalog) => {
                let may_be_older = held == 0 || catalog.generation < held;
                let held = held.max(catalog.generation);
                if may_be_older && self.newest_generation(partitions).await? > Some(held) {
                    return Err(self.ownership.mark_self_fenced());
                }
                self.last_held_generation = held;
                return Ok((Some(catalog), version));
            }
            Some(Ok(catalog)) if catalog.generation < held => {
                // This directory does not own the catalog, but has held a later generation. The
                // catalog may be replaced as outdated only if the newest manifest is more recent
                // than it, and not from a later generation than this directory held.
                let newest = self.newest_generation(partitions).await?;
                if newest <= Some(catalog.generation) || newest > Some(held) {
                    return Err(fenced_by(&catalog));
                }
                self.last_held_generation = held;
                return Ok((None, version));
            }
            Some(Ok(catalog)) => return Err(fenced_by(&catalog)),
            // The bucket holds segments of partitions that this new data directory does not have.
            // If it wrote its own catalog, a restore would no longer find them.
            Some(Err(ObjectError::Damaged(_)))
                if !self.owner.is_claimed
                    && !is_forced
                    && self.has_segments_of_unknown_partitions(partitions).await? =>
            {
                TierError::Occupied
            }
            Some(Err(why @ ObjectError::Damaged(_))) => TierError::CatalogDamaged { why },
            Some(Err(why)) => return Err(TierError::Object { key: CATALOG_KEY.to_owned(), why }),
            None if self.owner.is_claimed => TierError::NoCatalog,
            None if !is_forced && self.has_segments_of_unknown_partitions(partitions).await? => {
                return Err(TierError::Occupied);
            }
            None => return Ok((None, None)),
        };
        let newest = self.newest_generation(partitions).await?;
        let is_proven = newest.is_some_and(|newest| newest <= held);
        if self.generation != 0 && newest > Some(held) {
            return Err(self.ownership.mark_self_fenced());
        }
        if !is_proven && !is_forced {
            return Err(refusal);
        }
        self.last_held_generation = held.max(newest.unwrap_or(0));
        Ok((None, version))
    }

    /// True if the bucket holds a segment that belongs to none of `partitions`.
    async fn has_segments_of_unknown_partitions(
        &self,
        partitions: &[RemotePartition],
    ) -> Result<bool, TierError> {
        let ours: HashSet<u64> = partitions.iter().map(|p| p.incarnation).collect();
        let incarnation =
            |key: &str| generation_of_key(key).and(key.split_once('/')?.0.parse().ok());
        let objects = self.store.list("").await?;
        Ok(objects.iter().filter_map(|(key, _)| incarnation(key)).any(|of| !ours.contains(&of)))
    }

    /// The highest generation in the valid manifests of `partitions`.
    async fn newest_generation(
        &self,
        partitions: &[RemotePartition],
    ) -> Result<Option<u64>, TierError> {
        let mut newest = None;
        for partitions in partitions.chunks(CONCURRENT_READS) {
            for read in
                join_all(partitions.iter().map(|p| self.read_manifest_state(p.incarnation))).await
            {
                newest = newest.max(read?.generation);
            }
        }
        Ok(newest)
    }

    async fn read_manifest_state(
        &self,
        incarnation: u64,
    ) -> Result<StoredManifestState, TierError> {
        let (bytes, version) = found(self.store.get(&manifest_key(incarnation)).await)?.unzip();
        let manifest = bytes.and_then(|bytes| RemoteManifest::decode(&bytes, incarnation).ok());
        Ok(StoredManifestState {
            generation: manifest.map(|manifest| manifest.generation),
            version,
        })
    }

    /// True if this directory is known to have stored a later catalog.
    pub fn is_older(&self, catalog: &RemoteCatalog) -> bool {
        catalog.sequence < self.last_catalog_sequence
            || catalog.generation < self.last_held_generation
    }

    /// The current owner record.
    pub fn owner(&self) -> Owner {
        self.owner
    }

    /// Stores `catalog` in the bucket, and lets the partitions that it lists write there. A
    /// partition that is no longer listed is recorded as ended, unless `is_kept` returns true for
    /// it. `remember` must store the owner record durably.
    ///
    /// # Errors
    /// See [`TierError`]. The call can be retried.
    pub async fn publish(
        &mut self,
        mut catalog: RemoteCatalog,
        is_kept: impl Fn(&RemotePartition) -> bool,
        remember: impl Fn(&Owner) -> Result<(), IoError>,
    ) -> Result<(), TierError> {
        let stored = self.check().await?.unzip();
        let listed = stored.0.iter().flat_map(|before| &before.partitions);
        let live: HashSet<u64> = catalog.partitions.iter().map(|p| p.incarnation).collect();
        let removed = listed.filter(|p| !live.contains(&p.incarnation) && !is_kept(p));
        catalog.ended = removed.map(|p| p.incarnation).collect();
        self.replace(stored, catalog, remember).await.map(drop)
    }

    /// Like [`Bucket::publish`], but replaces the catalog that [`Bucket::examine`] returned. Only
    /// incarnations in the `ended` list of the old or the new catalog count as ended. Returns the
    /// catalog as it was stored.
    ///
    /// # Errors
    /// See [`TierError`].
    pub async fn replace(
        &mut self,
        (before, version): StoredCatalog,
        mut catalog: RemoteCatalog,
        remember: impl Fn(&Owner) -> Result<(), IoError>,
    ) -> Result<RemoteCatalog, TierError> {
        let before = before.unwrap_or_default();
        if !self.are_conditional_writes_verified {
            probe_store(&*self.store, self.owner.id).await?;
            self.are_conditional_writes_verified = true;
        }
        let live: HashSet<u64> = catalog.partitions.iter().map(|p| p.incarnation).collect();
        catalog.ended.extend(before.ended);
        corelog_io::sort::ascending(&mut catalog.ended);
        catalog.ended.dedup();
        catalog
            .ended
            .retain(|ended| !self.deleted_incarnations.contains(ended) && !live.contains(ended));
        catalog.generation = match self.generation {
            0 => self
                .min_generation_to_claim
                .max(before.generation.max(self.last_held_generation) + 1),
            generation => generation,
        };
        self.owner.sequence += 1;
        remember(&self.owner)?;
        (catalog.owner, catalog.sequence) = (self.owner.id, self.owner.sequence);
        self.store.put_if(CATALOG_KEY, catalog.encode().into(), version.as_ref()).await?;
        (self.generation, self.incarnations_to_delete) =
            (catalog.generation, catalog.ended.clone());
        (self.last_held_generation, self.last_catalog_sequence) =
            (catalog.generation, catalog.sequence);
        self.deleted_incarnations.clear();
        if !self.owner.is_claimed {
            remember(&Owner { is_claimed: true, ..self.owner })?;
            self.owner.is_claimed = true;
        }
        let listed_below = live.iter().max().map_or(0, |last| last.saturating_add(1));
        self.ownership.generation.store(self.generation, Ordering::Release);
        self.ownership.first_incarnation_not_in_catalog.fetch_max(listed_below, Ordering::AcqRel);
        Ok(catalog)
    }

    /// The incarnations of deleted or purged partitions that may still have objects in the bucket.
    pub fn ended(&self) -> impl Iterator<Item = u64> {
        self.incarnations_to_delete
            .iter()
            .copied()
            .filter(|ended| !self.deleted_incarnations.contains(ended))
    }

    /// Whether [`Bucket::bury`] is currently allowed to delete objects.
    pub fn may_bury(&self) -> bool {
        self.deletion_permit().is_some()
    }

    fn deletion_permit(&self) -> Option<DeletionPermit> {
        DeletionPermit::issue(
            DeletionReason::GarbageCollection,
            &self.ownership,
            &DeletionContext::default(),
        )
        .ok()
    }

    /// Concurrently deletes all objects of `incarnations`, which the catalog must record as ended.
    ///
    /// # Errors
    /// The first failure. Incarnations that did not fail have still been deleted. `Fenced` if
    /// [`Bucket::may_bury`] is false.
    pub async fn bury(&mut self, incarnations: &[u64]) -> Result<(), TierError> {
        self.check().await?;
        let permit = self.deletion_permit().ok_or(TierError::Fenced)?;
        let results =
            join_all(incarnations.iter().map(|ended| self.delete_incarnation(*ended, &permit)))
                .await;
        let done = incarnations.iter().zip(&results).filter(|(_, result)| result.is_ok());
        self.deleted_incarnations.extend(done.map(|(ended, _)| *ended));
        results.into_iter().collect()
    }

    async fn delete_incarnation(
        &self,
        incarnation: u64,
        _: &DeletionPermit,
    ) -> Result<(), TierError> {
        let store = &self.store;
        let key = manifest_key(incarnation);
        let mut objects = store.list(&incarnation.to_string()).await?;
        if objects.is_empty() {
            return Ok(());
        }
        // A full store may reject the tombstone, in which case it is written again after the
        // deletions.
        let is_marked = match self.write_tombstone_manifest(incarnation).await? {
            Err(error) if error.kind == StoreErrorKind::Conflict => return Err(error.into()),
            written => written.is_ok(),
        };
        objects.retain(|(object, _)| *object != key);
        for objects in objects.chunks(CONCURRENT_DELETES) {
            let deleted = join_all(objects.iter().map(|(object, _)| store.delete(object))).await;
            deleted.into_iter().collect::<Result<(), _>>()?;
        }
        if !is_marked {
            self.write_tombstone_manifest(incarnation).await??;
        }
        Ok(())
    }

    /// Replaces a manifest with a tombstone, unless a later owner wrote it. The inner `Result` is
    /// the outcome of the write. The tombstone is never deleted: some stores accept an If-Match
    /// write to a missing key, so a former owner could then recreate the manifest.
    async fn write_tombstone_manifest(
        &self,
        incarnation: u64,
    ) -> Result<Result<Version, StoreError>, TierError> {
        let StoredManifestState { generation: writer, version } =
            self.read_manifest_state(incarnation).await?;
        let generation = self.last_held_generation;
        if writer > Some(generation) {
            return Err(self.ownership.mark_self_fenced());
        }
        let tombstone =
            RemoteManifest { incarnation, generation, is_ended: true, ..Default::default() };
        let key = manifest_key(incarnation);
        Ok(self.store.put_if(&key, tombstone.encode().into(), version.as_ref()).await)
    }
}

pub(super) async fn read_catalog(
    store: &dyn ObjectStore,
) -> Result<Option<(RemoteCatalog, Version)>, TierError> {
    let Some((bytes, version)) = found(store.get(CATALOG_KEY).await)? else { return Ok(None) };
    let failed = |why| TierError::Object { key: CATALOG_KEY.to_owned(), why };
    Ok(Some((RemoteCatalog::decode(&bytes).map_err(failed)?, version)))
}

/// Checks that `owner` can write to the store, and that the store honours the conditional writes
/// that fence off a former owner.
///
/// # Errors
/// `Store` or `Unconditional`.
pub async fn probe_store(store: &dyn ObjectStore, owner: u64) -> Result<(), TierError> {
    let key = format!("probe-{owner}");
    let put = |text: &'static str, expected| store.put_if(&key, Bytes::from(text), expected);
    store.delete(&key).await?;
    let outdated = put("first", None).await?;
    put("second", Some(&outdated)).await?;
    let mut is_ignored = false;
    for expected in [None, Some(&outdated)] {
        match put("third", expected).await {
            Ok(_) => is_ignored = true,
            Err(error) if error.kind == StoreErrorKind::Conflict => {}
            Err(error) => return Err(error.into()),
        }
    }
    store.delete(&key).await?;
    if is_ignored { Err(TierError::Unconditional) } else { Ok(()) }
}
