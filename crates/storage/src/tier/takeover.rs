//! Takes over a bucket during a restore, by giving the catalog and every manifest a new generation.

use bytes::Bytes;
use corelog_format::tier::{
    CATALOG_KEY, PublishedManifest, RemoteCatalog, RemoteManifest, manifest_key, restore_key,
};
use corelog_io::store::{ObjectStore, StoreErrorKind};
use corelog_io::task::boxed;

use super::TierError;
use super::manifest_rebuild::{FetchedManifest, fetch_manifest};
pub use super::owner::probe_store;
use super::owner::read_catalog;

/// The maximum number of attempts at a conditional write that conflicts with a running owner's
/// writes.
const CONDITIONAL_WRITE_ATTEMPTS_MAX: usize = 20;

/// Makes `owner` the owner of the bucket, if `accept` succeeds for its catalog. Returns the stored
/// catalog and the result of `accept`.
///
/// # Errors
/// The errors of `accept`, or a [`TierError`].
pub async fn take_over<T, E: From<TierError>>(
    store: &dyn ObjectStore,
    owner: u64,
    now_us: u64,
    accept: impl Fn(&RemoteCatalog) -> Result<T, E>,
) -> Result<(RemoteCatalog, T), E> {
    let mut attempt = 0;
    loop {
        let (mut catalog, version) = read_catalog(store).await?.ok_or(TierError::NoCatalog)?;
        let accepted = accept(&catalog)?;
        if attempt == 0 {
            probe_store(store, owner).await?;
        }
        attempt += 1;
        catalog.generation = (catalog.generation + 1).max(now_us / 1_000_000);
        (catalog.owner, catalog.sequence) = (owner, catalog.sequence + 1);
        match store.put_if(CATALOG_KEY, catalog.encode().into(), Some(&version)).await {
            Ok(_) => return Ok((catalog, accepted)),
            Err(error)
                if error.kind == StoreErrorKind::Conflict
                    && attempt < CONDITIONAL_WRITE_ATTEMPTS_MAX => {}
            Err(error) => return Err(TierError::from(error).into()),
        }
    }
}

/// Writes `generation` into a partition's manifest, which is rebuilt from its objects if necessary.
/// No former owner can change the partition after that.
///
/// # Errors
/// `Object` for a newer format; `ManifestLost` if the partition has ended; `Fenced` after a later restore.
pub async fn claim_partition(
    store: &dyn ObjectStore,
    incarnation: u64,
    generation: u64,
) -> Result<RemoteManifest, TierError> {
    claim_published_manifest(store, incarnation, generation).await.map(|claimed| claimed.manifest)
}

/// Like [`claim_partition`], but the result includes the visible start.
///
/// # Errors
/// The errors of `claim_partition`.
pub async fn claim_published_manifest(
    store: &dyn ObjectStore,
    incarnation: u64,
    generation: u64,
) -> Result<PublishedManifest, TierError> {
    let key = manifest_key(incarnation);
    let mut attempt = 0;
    loop {
        attempt += 1;
        let mut fetched = boxed(fetch_manifest(store, incarnation)).await?;
        boxed(fetched.complete_from_objects(store)).await?;
        let FetchedManifest { mut manifest, version, .. } = fetched;
        if manifest.generation > generation {
            return Err(TierError::Fenced);
        }
        if manifest.is_ended {
            return Err(TierError::ManifestLost { key });
        }
        (manifest.generation, manifest.sequence) = (generation, manifest.sequence + 1);
        match store.put_if(&key, manifest.encode().into(), version.as_ref()).await {
            Ok(_) => {
                store
                    .put(&restore_key(incarnation, manifest.end(), generation), Bytes::new())
                    .await?;
                return Ok(manifest);
            }
            Err(error)
                if error.kind == StoreErrorKind::Conflict
                    && attempt < CONDITIONAL_WRITE_ATTEMPTS_MAX => {}
            Err(error) => return Err(error.into()),
        }
    }
}
