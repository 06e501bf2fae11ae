//! Reads a bucket's catalog and manifests without changing them.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use corelog_format::tier::{
    CATALOG_KEY, ObjectError, PublishedManifest, RemoteCatalog, manifest_key,
};
use corelog_io::store::{ObjectStore, Request, StoreError, StoreErrorKind, Upload, Version, found};
use corelog_io::task::join_all;
use corelog_storage::{TierError, claim_published_manifest};
use futures_lite::future::block_on;

use super::settings::Tier;

/// The number of partitions that an operation such as a restore processes concurrently.
pub(crate) const CONCURRENT_PARTITIONS_MAX: usize = 32;

/// Runs `work` for all items, a bounded number at a time, and stops at the first error.
pub(crate) fn try_map_concurrently<T, R, E>(
    items: &[T],
    work: impl AsyncFn(&T) -> Result<R, E>,
) -> Result<Vec<R>, E> {
    let mut results = Vec::with_capacity(items.len());
    for chunk in items.chunks(CONCURRENT_PARTITIONS_MAX) {
        for result in block_on(join_all(chunk.iter().map(|item| work(item)))) {
            results.push(result?);
        }
    }
    Ok(results)
}

/// The decoded contents and the version of an object in the bucket.
#[derive(Clone)]
pub(crate) struct VersionedBucketObject<T> {
    /// The decoded object, or `None` if it is missing or damaged.
    pub(crate) value: Option<T>,
    /// The object's version, or `None` if it is missing.
    pub(crate) version: Option<Version>,
}

pub(crate) async fn read_catalog(
    tier: &Tier,
) -> Result<VersionedBucketObject<RemoteCatalog>, TierError> {
    read_object(tier, CATALOG_KEY.to_owned(), RemoteCatalog::decode).await
}

/// Whether the catalog was written by a copy of a data directory, before the operator confirmed
/// that the copy replaces the original.
pub(crate) fn has_unconfirmed_owner(catalog: &RemoteCatalog) -> bool {
    catalog.files.iter().any(|(name, _)| name == super::owner_file::UNCONFIRMED_OWNER_MARKER)
}

pub(crate) async fn read_manifest(
    tier: &Tier,
    incarnation: u64,
) -> Result<VersionedBucketObject<PublishedManifest>, TierError> {
    read_object(tier, manifest_key(incarnation), |bytes| {
        PublishedManifest::decode(bytes, incarnation)
    })
    .await
}

async fn read_object<T>(
    tier: &Tier,
    key: String,
    decode: impl Fn(&[u8]) -> Result<T, ObjectError>,
) -> Result<VersionedBucketObject<T>, TierError> {
    let (mut bytes, mut version) = found(tier.store.get(&key).await)?.unzip();
    // Read it again, so that a faulty transfer is not mistaken for a damaged object.
    if bytes.as_ref().is_some_and(|bytes| decode(bytes).is_err()) {
        (bytes, version) = found(tier.store.get(&key).await)?.unzip();
    }
    match bytes.map(|bytes| decode(&bytes)) {
        Some(Err(why @ ObjectError::Newer(_))) => Err(TierError::Object { key, why }),
        decoded => Ok(VersionedBucketObject { value: decoded.and_then(Result::ok), version }),
    }
}

/// Returns the manifest that claiming the partition would store, with generation 0. Writes nothing.
pub(super) async fn dry_run_claim_partition(
    tier: &Tier,
    incarnation: u64,
) -> Result<PublishedManifest, TierError> {
    let mut manifest =
        claim_published_manifest(&DryRunStore(tier.store.clone()), incarnation, u64::MAX / 2)
            .await?;
    manifest.generation = 0;
    Ok(manifest)
}

/// Whether `error` means that one partition's manifest is unusable, so that other partitions can
/// still be claimed.
pub(super) fn is_manifest_unusable(error: &TierError) -> bool {
    matches!(error, TierError::Object { .. } | TierError::ManifestLost { .. })
}

/// A store whose writes have no effect.
#[derive(Debug)]
struct DryRunStore(Arc<dyn ObjectStore>);

impl ObjectStore for DryRunStore {
    fn location(&self) -> &str {
        self.0.location()
    }

    fn get(&self, key: &str) -> Request<(Bytes, Version)> {
        self.0.get(key)
    }

    fn get_range(&self, key: &str, range: Range<u64>) -> Request<Bytes> {
        self.0.get_range(key, range)
    }

    fn list(&self, directory: &str) -> Request<Vec<(String, u64)>> {
        self.0.list(directory)
    }

    fn put(&self, _: &str, _: Bytes) -> Request<()> {
        Box::pin(async { Ok(()) })
    }

    fn put_if(&self, _: &str, _: Bytes, _: Option<&Version>) -> Request<Version> {
        Box::pin(async { Ok(Version(String::new())) })
    }

    fn upload(&self, _: &str) -> Request<Box<dyn Upload>> {
        Box::pin(async {
            Err(StoreError::new(StoreErrorKind::Unavailable, "a dry run cannot upload"))
        })
    }

    fn delete(&self, _: &str) -> Request<()> {
        Box::pin(async { Ok(()) })
    }
}
