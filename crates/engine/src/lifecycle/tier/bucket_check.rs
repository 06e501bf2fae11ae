//! Checks that the configured store is this directory's bucket, before a loss is accepted or applied.
//!
//! A mistyped or unmounted store reports every object as missing, which proves nothing.

use std::sync::Arc;
use std::time::{Duration, Instant};

use corelog_format::tier::{
    CATALOG_KEY, OWNER_FILE, RemoteCatalog, RemoteManifest, SAVED_CATALOG_FILE, manifest_key,
};
use corelog_io::store::{ObjectStore, found};
use futures_lite::future::{block_on, or};
use futures_timer::Delay;

use super::owner_file;
use super::settings::Tier;
use crate::data_dir::DataDir;

/// The timeout for reading one small object from the store.
pub(crate) const OBJECT_STORE_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum number of partition manifests to look for in the bucket, if the bucket's catalog
/// does not show that the bucket belongs to this data directory.
const MANIFESTS_PROBED_MAX: usize = 16;

/// The reason why the bucket's contents could not be checked.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum BucketCheckError {
    #[error("this directory is tiered, but no bucket is configured; restart with --tier")]
    NotConfigured,
    #[error(
        "{0} is not this directory's bucket; check --tier and that the store is mounted, or if the \
         bucket is lost, run `corelog-broker tier claim` and restart the broker; a backup needs \
         `corelog-broker tier take-over --keep-local`"
    )]
    WrongBucket(String),
    #[error("the store does not respond in time; check it, or raise a short --timeout")]
    TimedOut,
    #[error("{0}")]
    Failed(String),
}

/// Blocks until `work` completes. Returns `None` if the deadline passes first.
pub(crate) fn block_on_until<T>(deadline: Instant, work: impl Future<Output = T>) -> Option<T> {
    block_on(or(async { Some(work.await) }, async {
        Delay::new(deadline.checked_duration_since(Instant::now())?).await;
        None
    }))
}

/// The loss of a partition's local directory.
#[derive(PartialEq, Eq)]
pub(crate) struct DirectoryLoss {
    /// The end of the partition's copy in the bucket. Later offsets are lost.
    pub(crate) bucket_end_offset: u64,
    /// The line that identifies this loss in the marker file that accepts it.
    pub(crate) acceptance_marker_line: String,
}

/// Reads the bucket of a data directory. All methods block.
pub(crate) struct BucketChecker {
    dir: DataDir,
    store: Option<Arc<dyn ObjectStore + Send + Sync>>,
}

impl BucketChecker {
    pub(crate) fn new(dir: DataDir, tier: Option<&Tier>) -> BucketChecker {
        BucketChecker { dir, store: tier.map(|tier| Arc::clone(&tier.store)) }
    }

    /// True if a bucket may hold messages of this directory.
    pub(crate) fn may_have_messages_in_bucket(&self) -> bool {
        let has = |name| self.dir.root().join(name).exists();
        let owner = owner_file::read(&self.dir).ok().flatten();
        has(SAVED_CATALOG_FILE) || owner.map_or_else(|| has(OWNER_FILE), |it| it.is_claimed)
    }

    /// Succeeds if the directory has no bucket, or if the store holds a record of this directory or
    /// of one of its `incarnations`.
    pub(crate) fn verify_bucket_identity(
        &self,
        incarnations: &[u64],
        deadline: Instant,
    ) -> Result<(), BucketCheckError> {
        if !self.may_have_messages_in_bucket() {
            return Ok(());
        }
        let store = self.store.as_ref().ok_or(BucketCheckError::NotConfigured)?;
        let owner = owner_file::read(&self.dir).ok().flatten().map(|it| it.id);
        let catalog =
            self.get_object(CATALOG_KEY, deadline)?.and_then(|it| RemoteCatalog::decode(&it).ok());
        if let Some(catalog) = catalog {
            let mut listed = catalog.partitions.iter().map(|it| it.incarnation);
            if Some(catalog.owner) == owner || listed.any(|it| incarnations.contains(&it)) {
                return Ok(());
            }
        }
        for incarnation in incarnations.iter().take(MANIFESTS_PROBED_MAX) {
            if self.published_end_offset(*incarnation, deadline)?.is_some() {
                return Ok(());
            }
        }
        Err(BucketCheckError::WrongBucket(store.location().to_owned()))
    }

    /// Reads from the bucket what a partition has lost with its local directory.
    pub(crate) fn describe_loss(
        &self,
        incarnation: u64,
        deadline: Instant,
    ) -> Result<DirectoryLoss, BucketCheckError> {
        let end = match self.published_end_offset(incarnation, deadline)? {
            Some(end) => end,
            None => self.verify_bucket_identity(&[incarnation], deadline).map(|()| 0)?,
        };
        let acceptance_marker_line = format!("incarnation {incarnation} is lost from offset {end}");
        Ok(DirectoryLoss { bucket_end_offset: end, acceptance_marker_line })
    }

    fn published_end_offset(
        &self,
        incarnation: u64,
        deadline: Instant,
    ) -> Result<Option<u64>, BucketCheckError> {
        let bytes = self.get_object(&manifest_key(incarnation), deadline)?;
        Ok(bytes.and_then(|it| Some(RemoteManifest::decode(&it, incarnation).ok()?.end())))
    }

    fn get_object(
        &self,
        key: &str,
        deadline: Instant,
    ) -> Result<Option<bytes::Bytes>, BucketCheckError> {
        let Some(store) = &self.store else { return Ok(None) };
        let deadline = deadline.min(Instant::now() + OBJECT_STORE_TIMEOUT);
        let object =
            found(block_on_until(deadline, store.get(key)).ok_or(BucketCheckError::TimedOut)?);
        Ok(object
            .map_err(|error| BucketCheckError::Failed(error.to_string()))?
            .map(|(bytes, _)| bytes))
    }
}
