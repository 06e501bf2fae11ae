//! The broker's object store.

use std::time::Duration;

use corelog::tier::Tier;
use corelog_tier::{Location, OpenError, Store};

use crate::{credentials, users};

/// The number of file descriptors that are reserved for the store's connections and for uploads.
pub(crate) const RESERVED_DESCRIPTORS: usize = 64;

/// Tiered storage: see [`Tier`] for the meaning of each rule.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct TierOptions {
    /// The store; `None`, the default, for no tiering.
    pub location: Option<Location>,
    /// Sealed bytes that each partition keeps on disk. Default 1 GiB.
    pub local_bytes: usize,
    /// The age at which a published segment is evicted from the local disk. Default `None`.
    pub local_age: Option<Duration>,
    /// The age at which a segment is sealed. Default one hour.
    pub seal_after: Option<Duration>,
    /// Each shard's memory for remote reads; `None`, the default, for the engine's choice.
    pub cache_bytes: Option<usize>,
    /// How long objects outlive retention, a purge or a deletion. Default 60 s.
    pub delete_after: Duration,
}

impl Default for TierOptions {
    fn default() -> Self {
        TierOptions {
            location: None,
            local_bytes: 1 << 30,
            local_age: None,
            seal_after: Some(Duration::from_secs(3600)),
            cache_bytes: None,
            delete_after: Duration::from_secs(60),
        }
    }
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
