//! The settings of an engine's object storage tier.

mod retrying;

use std::sync::Arc;
use std::time::Duration;

use corelog_format::names::DataDirEntry;
use corelog_io::sort::VecMap;
use corelog_io::store::ObjectStore;
use corelog_storage::TierConfig;

use self::retrying::{RetryPolicy, RetryingStore};
use crate::limits::{FOREVER, InvalidLimit};

/// The bounds of each shard's cache, in bytes.
const CACHE_BYTES_MIN: usize = 1 << 20;
const CACHE_BYTES_MAX: usize = 1 << 40;

/// The smallest part that S3 accepts.
const UPLOAD_PART_BYTES_MIN: usize = 5 << 20;

type FileValidator = fn(&[u8]) -> bool;

/// An object store and its tiering settings, for
/// [`EngineBuilder::tier`](crate::EngineBuilder::tier). The settings may change at any restart.
///
/// # Limits
/// - A poll of evicted messages may return fewer messages than requested, and its records keep up
///   to eight times their size in memory.
/// - Each shard lets 512 polls wait for the store. Further ones fail with `Busy`.
/// - Besides its cache, each shard uses up to 48 MiB for transfers, or 18 MiB if memory is scarce.
/// - A replica can be tiered only as a [state machine](crate::EngineBuilder::state_machine).
/// - `Log::reset_to` is refused, except beyond the end of a replica's log.
#[derive(Debug, Clone)]
#[must_use = "pass it to `EngineBuilder::tier` or `restore`"]
pub struct Tier {
    pub(crate) store: Arc<dyn ObjectStore + Send + Sync>,
    pub(crate) embedder_file_names: Vec<String>,
    /// The validation functions for those `embedder_file_names` that have one.
    pub(crate) file_validators: VecMap<String, FileValidator>,
    /// Whether every segment that has a batch is sealed, whatever its age.
    pub(crate) seals_segments_immediately: bool,
    config: TierConfig,
    cache_bytes: Option<usize>,
    retry_timeout: Duration,
    /// The timeout for the store's first response. It is shorter, because a store that has never
    /// responded may have a wrong URL or wrong credentials.
    pub(crate) first_response_timeout: Duration,
}

impl Tier {
    /// Creates the default settings for `store`, such as a `corelog_tier::Store`.
    pub fn new(store: impl ObjectStore + Send + Sync) -> Tier {
        Tier {
            store: Arc::new(store),
            embedder_file_names: Vec::new(),
            file_validators: VecMap::new(),
            seals_segments_immediately: false,
            config: TierConfig::default(),
            cache_bytes: None,
            retry_timeout: Duration::from_secs(120),
            first_response_timeout: Duration::from_secs(20),
        }
    }

    /// The sealed bytes that each partition keeps on disk. Older segments are evicted once they are
    /// published, even if consumers have not read them. Default 1 GiB.
    pub fn local_bytes(mut self, bytes: u64) -> Self {
        self.config.local_bytes = bytes;
        self
    }

    /// Also evicts a published segment when its last batch is this old. Default `None`.
    pub fn local_age(mut self, age: Option<Duration>) -> Self {
        self.config.local_age = age;
        self
    }

    /// Seals a segment when its first batch is this old, so that it is uploaded. This limits how
    /// much data a low-traffic partition loses if the machine is lost. Default one hour.
    pub fn seal_after(mut self, age: Option<Duration>) -> Self {
        self.config.seal_after = age;
        self
    }

    /// Each shard's memory for remote reads, at least 1 MiB. Default 128 MiB, or less so that all
    /// shards take at most a sixteenth of the memory.
    pub fn cache_bytes(mut self, bytes: usize) -> Self {
        self.cache_bytes = Some(bytes);
        self
    }

    /// How long a poll waits for a range from the store before it fails with `Io`. With zero it starts
    /// the fetch and fails with `Busy`, for a caller that holds resources during a poll. Default 10 s.
    pub fn read_timeout(mut self, timeout: Duration) -> Self {
        self.config.read_timeout = timeout.min(FOREVER);
        self
    }

    /// How long a restore, a take-over or a self-contained backup retries a failing request. Until
    /// the store has responded once, the limit is 20 s. Default two minutes.
    pub fn retry_for(mut self, timeout: Duration) -> Self {
        self.retry_timeout = timeout;
        self
    }

    /// For tests: overrides the 20 s timeout for the store's first response.
    #[doc(hidden)]
    pub fn first_response_timeout(mut self, timeout: Duration) -> Self {
        self.first_response_timeout = timeout;
        self
    }

    /// The minimum time for which objects are kept after retention, a purge or a deletion, so that
    /// their readers can finish. The period continues across restarts. Default 60 s.
    pub fn delete_after(mut self, grace: Duration) -> Self {
        self.config.delete_after = grace.min(FOREVER);
        self
    }

    /// A partition publishes changed consumer offsets at most this often, and with each segment.
    /// Default 60 s.
    pub fn offsets_every(mut self, period: Duration) -> Self {
        self.config.offsets_every = period;
        self
    }

    /// Also stores the file `name`, from the top of the data directory, in the bucket, so that a
    /// restore recovers it. Replace the file atomically, and keep it below 64 MiB. If the local
    /// file is missing, the bucket keeps its copy. An empty local file removes that copy.
    pub fn file(mut self, name: impl Into<String>) -> Self {
        self.embedder_file_names.push(name.into());
        self
    }

    /// As [`Tier::file`], for a file whose contents `is_sound` can validate. A damaged file is
    /// never uploaded, and opening the engine replaces a missing or damaged file with the bucket's
    /// copy. If the directory has no saved copy of the bucket's catalog, this waits up to 3 s for
    /// the store.
    pub fn checked_file(mut self, name: impl Into<String>, is_sound: fn(&[u8]) -> bool) -> Self {
        let name = name.into();
        self.file_validators.insert(name.clone(), is_sound);
        self.file(name)
    }

    /// Returns the store for probing and for writing the catalog. It retries a write once, to
    /// tolerate a limit of one write per key per second.
    pub(crate) fn object_store_with_one_write_retry(&self) -> Arc<dyn ObjectStore> {
        Arc::new(RetryingStore::new(self, RetryPolicy::OneRetryPerWrite))
    }

    /// Returns a copy of this tier that retries requests, for one restore, take-over or backup. See
    /// [`Tier::retry_for`].
    pub(crate) fn with_retries(&self) -> Tier {
        let store =
            RetryingStore::new(self, RetryPolicy::AllRequestsUntilTimeout(self.retry_timeout));
        Tier { store: Arc::new(store), ..self.clone() }
    }

    pub(crate) fn deletion_grace_period(&self) -> Duration {
        self.config.delete_after
    }

    /// The most memory that each of `shards` shards uses for its cache and its transfers, in an engine
    /// that has `memory_bytes` of [resources](crate::machine::Resources).
    pub fn shard_memory(&self, memory_bytes: usize, shards: usize) -> usize {
        let config = self.config_scaled_to_memory(memory_bytes, shards);
        config.cache_bytes.saturating_add(config.transfer_bytes())
    }

    /// Returns the settings with the default buffer sizes scaled down to fit the memory.
    fn config_scaled_to_memory(&self, memory_bytes: usize, shards: usize) -> TierConfig {
        let mut config = self.config.clone();
        let memory = memory_bytes / shards.max(1);
        let cache = (memory / 16).clamp(CACHE_BYTES_MIN, config.cache_bytes);
        config.cache_bytes = self.cache_bytes.unwrap_or(cache);
        if config.parts * config.part_bytes > memory / 8 {
            config.part_bytes = UPLOAD_PART_BYTES_MIN;
            config.parts = (memory / 8 / UPLOAD_PART_BYTES_MIN).clamp(2, config.parts);
        }
        config
    }

    /// Validates the settings, and returns the configuration for each of `shards` shards.
    pub(crate) fn validated_shard_config(
        &self,
        memory_bytes: usize,
        shards: usize,
    ) -> Result<TierConfig, InvalidLimit> {
        let mut config = self.config_scaled_to_memory(memory_bytes, shards);
        let value = config.cache_bytes;
        if !(CACHE_BYTES_MIN..=CACHE_BYTES_MAX).contains(&value) {
            let allowed = format!("a value from {CACHE_BYTES_MIN} (1 MiB) to {CACHE_BYTES_MAX}");
            return Err(InvalidLimit { option: "tier_cache_bytes", value, allowed });
        }
        if let Some(value) =
            self.embedder_file_names.iter().position(|name| !is_embedder_file_name(name))
        {
            let allowed = "a plain file name that the engine does not use".to_owned();
            return Err(InvalidLimit { option: "tier file number", value, allowed });
        }
        // With an age of zero, every segment would be sealed after one batch.
        config.seal_after = config.seal_after.map(|age| age.max(Duration::from_millis(1)));
        if self.seals_segments_immediately {
            config.seal_after = Some(Duration::ZERO);
        }
        Ok(config)
    }
}

/// Whether `name` is a plain file name that the engine does not use at the top of the data
/// directory.
pub(super) fn is_embedder_file_name(name: &str) -> bool {
    let is_own = match DataDirEntry::classify(name) {
        DataDirEntry::Lock
        | DataDirEntry::Catalog
        | DataDirEntry::CatalogReserve
        | DataDirEntry::OldCatalog
        | DataDirEntry::Clock
        | DataDirEntry::Incomplete
        | DataDirEntry::TierRecord
        | DataDirEntry::TierDecision
        | DataDirEntry::Streams
        | DataDirEntry::Journal
        | DataDirEntry::Trash
        | DataDirEntry::Reserved => true,
        DataDirEntry::Temporary => corelog_format::names::is_reserved_name(name),
        // The broker is an embedder too, and the scrubber runs only on request.
        DataDirEntry::ControlSocket
        | DataDirEntry::Scrub
        | DataDirEntry::Credentials
        | DataDirEntry::OldCredentials
        | DataDirEntry::AutoJournal
        | DataDirEntry::ClusterNode
        | DataDirEntry::Cluster
        | DataDirEntry::Unknown => false,
    };
    !is_own && !matches!(name, "" | "." | "..") && !name.contains(['/', '\0'])
}
