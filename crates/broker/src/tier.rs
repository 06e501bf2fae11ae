//! The broker's object store.

use std::time::Duration;

use corelog::tier::Tier;
use corelog_tier::{Location, OpenError, Store};

use crate::config::{size, time};
use crate::{credentials, users};

/// The number of file descriptors that are reserved for the store's connections and for uploads.
pub(crate) const RESERVED_DESCRIPTORS: usize = 64;

/// Tiered storage: see [`Tier`] for the meaning of each rule.
#[derive(Debug, Clone, clap::Args)]
#[non_exhaustive]
pub struct TierOptions {
    /// Upload sealed segments to s3://BUCKET/PREFIX or to a directory, and free the disk.
    #[arg(id = "tier", value_name = "URL|off")]
    pub location: Option<Location>,
    /// Sealed bytes that each partition keeps on disk once they are uploaded.
    #[arg(id = "tier_local_bytes", value_name = "SIZE", value_parser = size)]
    #[arg(default_value = "1GiB")]
    pub local_bytes: usize,
    /// Also remove an uploaded segment from the disk at this age.
    #[arg(id = "tier_local_age", value_name = "TIME|off", value_parser = time)]
    pub local_age: Option<Duration>,
    /// Seal and upload a segment at this age even if it is not full.
    #[arg(id = "tier_seal_after", value_name = "TIME|off", value_parser = time)]
    #[arg(default_value = "1h")]
    pub seal_after: Option<Duration>,
    /// Keep objects this long after retention, a purge or a deletion, for backups that refer to them.
    #[arg(id = "tier_delete_after", value_name = "TIME", value_parser = time, default_value = "1m")]
    pub delete_after: Duration,
    /// Memory for reads from the object store, per shard; up to 128MiB by default.
    #[arg(id = "tier_cache_bytes", value_name = "SIZE|auto", value_parser = size)]
    pub cache_bytes: Option<usize>,
    /// Fail a poll that waits longer than this for the object store.
    #[arg(id = "tier_poll_timeout", value_name = "TIME", value_parser = time)]
    #[arg(default_value = "10s")]
    pub poll_timeout: Duration,
}

impl TierOptions {
    /// Sets up the object store's client, if a store is configured. This does not contact the
    /// store.
    pub(crate) fn open(&self) -> Result<Option<Tier>, OpenError> {
        let Some(location) = &self.location else { return Ok(None) };
        let tier = Tier::new(Store::open(&location.to_string())?)
            .local_bytes(self.local_bytes as u64)
            .local_age(self.local_age)
            .seal_after(self.seal_after)
            .delete_after(self.delete_after)
            // A poll reserves memory for its reply, which would stay reserved while the engine
            // waits for the object store. With a zero timeout the engine returns at once, and the
            // connection releases the memory and retries.
            .read_timeout(Duration::ZERO)
            .checked_file(users::file::NAME, users::file::is_undamaged)
            .checked_file(credentials::FILE_NAME, credentials::is_well_formed);
        Ok(Some(self.cache_bytes.into_iter().fold(tier, Tier::cache_bytes)))
    }
}
