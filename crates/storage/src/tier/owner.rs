//! The owner's side of the bucket's catalog.
//!
//! Every start raises the generation, so of two copies of a data directory at most one keeps writing.
//! The local [`Owner`] record is stored before each write, so an older copy finds a higher sequence.

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;
use corelog_format::tier::{
    CATALOG_KEY, Owner, RemoteCatalog, RemoteManifest, RemotePartition, manifest_key,
};
use corelog_io::IoError;
use corelog_io::store::{ObjectStore, StoreErrorKind, Version, found};
use corelog_io::task::join_all;

use super::TierError;

/// Objects of one partition that are deleted at a time.
pub(crate) const DELETES_AT_ONCE: usize = 16;

/// Which partitions may write to the bucket. Shared by all shards.
#[derive(Debug, Default)]
pub struct Ownership {
    generation: AtomicU64,
    /// The bucket's catalog lists the live incarnations below this.
    named_below: AtomicU64,
    is_fenced: AtomicBool,
    is_provisional: AtomicBool,
    /// When any shard last refused an append for lack of space.
    pub(crate) full_at_us: AtomicU64,
}

impl Ownership {
    /// The generation with which `incarnation` writes, if it may.
    pub(crate) fn generation(&self, incarnation: u64) -> Option<u64> {
        let is_named = incarnation < self.named_below.load(Ordering::Acquire);
        (is_named && !self.is_fenced()).then(|| self.generation.load(Ordering::Acquire))
    }

    /// True once another owner was seen. Nothing is uploaded, evicted or deleted after that.
    pub fn is_fenced(&self) -> bool {
        self.is_fenced.load(Ordering::Acquire)
    }

    /// True while the data directory may be a copy that the operator has not confirmed. It uploads, but
    /// deletes nothing that it inherited.
    pub fn is_provisional(&self) -> bool {
        self.is_provisional.load(Ordering::Acquire)
    }

    /// Sets [`Ownership::is_provisional`]. Set it before the first catalog is published.
    pub fn set_provisional(&self, is_provisional: bool) {
        self.is_provisional.store(is_provisional, Ordering::Release);
    }

    pub(crate) fn fence(&self) -> TierError {
        self.is_fenced.store(true, Ordering::Release);
        TierError::Fenced
    }
}

/// A bucket, as one run of its owner sees it.
#[derive(Debug)]
pub struct Bucket {
    store: Arc<dyn ObjectStore>,
    ownership: Arc<Ownership>,
    owner: Owner,
    /// 0 until this run has stored a catalog.
    generation: u64,
    /// The lowest generation to claim.
    floor: u64,
    is_probed: bool,
    ended: Vec<u64>,
    /// Ended incarnations without objects, which the next catalog omits.
    buried: HashSet<u64>,
}

impl Bucket {
    /// `now_us` keeps generations ascending even if the catalog is lost.
    pub fn new(
        store: Arc<dyn ObjectStore>,
        ownership: Arc<Ownership>,
        owner: Owner,
        now_us: u64,
    ) -> Self {
        let (floor, ended, buried) = (now_us / 1_000_000, Vec::new(), HashSet::new());
        Bucket { store, ownership, owner, generation: 0, floor, is_probed: false, ended, buried }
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
        let is_overtaken = self.generation != 0 && catalog.generation > self.generation;
        if catalog.owner != self.owner.id || catalog.sequence > self.owner.sequence || is_overtaken
        {
            return Err(self.ownership.fence());
        }
        Ok(Some((catalog, version)))
    }

    /// Stores the partitions, rows and files of `catalog`, and lets those partitions write. Partitions
    /// that it no longer lists have ended, unless `is_kept`. `remember` stores the owner record durably.
    ///
    /// # Errors
    /// See [`TierError`]. Call it again.
    pub async fn publish(
        &mut self,
        mut catalog: RemoteCatalog,
        is_kept: impl Fn(&RemotePartition) -> bool,
        remember: impl Fn(&Owner) -> Result<(), IoError>,
    ) -> Result<(), TierError> {
        let (before, version) = self.check().await?.unzip();
        let before = before.unwrap_or_default();
        if !self.is_probed {
            probe(&*self.store, self.owner.id).await?;
            self.is_probed = true;
        }
        let live: HashSet<u64> = catalog.partitions.iter().map(|p| p.incarnation).collect();
        let gone =
            before.partitions.iter().filter(|p| !live.contains(&p.incarnation) && !is_kept(p));
        catalog.ended = before.ended.into_iter().chain(gone.map(|p| p.incarnation)).collect();
        catalog.ended.retain(|ended| !self.buried.contains(ended) && !live.contains(ended));
        catalog.generation = match self.generation {
            0 => self.floor.max(before.generation + 1),
            generation => generation,
        };
        self.owner.sequence += 1;
        remember(&self.owner)?;
        (catalog.owner, catalog.sequence) = (self.owner.id, self.owner.sequence);
        self.store.put_if(CATALOG_KEY, catalog.encode().into(), version.as_ref()).await?;
        (self.generation, self.ended) = (catalog.generation, catalog.ended);
        self.buried.clear();
        if !self.owner.is_claimed {
            remember(&Owner { is_claimed: true, ..self.owner })?;
            self.owner.is_claimed = true;
        }
        let named_below = live.iter().max().map_or(0, |last| last.saturating_add(1));
        self.ownership.generation.store(self.generation, Ordering::Release);
        self.ownership.named_below.fetch_max(named_below, Ordering::AcqRel);
        Ok(())
    }

    /// The ended incarnations that may still have objects.
    pub fn ended(&self) -> impl Iterator<Item = u64> {
        self.ended.iter().copied().filter(|ended| !self.buried.contains(ended))
    }

    /// Deletes the objects of incarnations from [`Bucket::ended`], concurrently.
    ///
    /// # Errors
    /// The first failure. The others have been deleted.
    pub async fn bury(&mut self, incarnations: &[u64]) -> Result<(), TierError> {
        let results = join_all(incarnations.iter().map(|ended| self.bury_one(*ended))).await;
        let done = incarnations.iter().zip(&results).filter(|(_, result)| result.is_ok());
        self.buried.extend(done.map(|(ended, _)| *ended));
        results.into_iter().collect()
    }

    async fn bury_one(&self, incarnation: u64) -> Result<(), TierError> {
        let (store, key) = (&self.store, manifest_key(incarnation));
        let mut objects = store.list(&incarnation.to_string()).await?;
        if objects.is_empty() {
            return Ok(());
        }
        // It stays, because some stores accept a former owner's If-Match on a missing key.
        let generation = self.generation;
        let tombstone =
            RemoteManifest { incarnation, generation, is_ended: true, ..Default::default() };
        store.put(&key, tombstone.encode().into()).await?;
        objects.retain(|(object, _)| *object != key);
        for objects in objects.chunks(DELETES_AT_ONCE) {
            let deleted = join_all(objects.iter().map(|(object, _)| store.delete(object))).await;
            deleted.into_iter().collect::<Result<(), _>>()?;
        }
        Ok(())
    }
}

pub(super) async fn read_catalog(
    store: &dyn ObjectStore,
) -> Result<Option<(RemoteCatalog, Version)>, TierError> {
    let Some((bytes, version)) = found(store.get(CATALOG_KEY).await)? else { return Ok(None) };
    let failed = |why| TierError::Object { key: CATALOG_KEY.to_owned(), why };
    Ok(Some((RemoteCatalog::decode(&bytes).map_err(failed)?, version)))
}

/// Refuses a store that ignores either condition: it could not keep a former owner out.
pub(super) async fn probe(store: &dyn ObjectStore, owner: u64) -> Result<(), TierError> {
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
