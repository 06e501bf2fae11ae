//! Tiered storage: the state that the partitions of a shard share, and the protocol for using the
//! bucket.
//!
//! | file | role |
//! | --- | --- |
//! | `owner`, `takeover` | write ownership: the bucket's catalog, and the claims made by a restore |
//! | `deletion_permit` | permission to delete |
//! | `schedule` | scheduling of the partitions' background work |
//! | `disk_pressure` | sealing and eviction when disk space is low |
//! | `upload` | the upload of one segment, which is verified while it is read |
//! | `upload_attempts` | the keys of unpublished uploads, which retries use again |
//! | `manifest_merge` | checking that the bucket's manifest matches the local log |
//! | `read_back`, `manifest_rebuild` | downloads of whole objects, to verify them or to rebuild a manifest |
//! | `remote` | a partition's list of uploaded segments; `dir::manifest_copy` reads its local copy |
//! | `cache`, `fetch` | verified ranges for polls |
//!
//! The order of a partition's steps is described in `partition/publish`.

pub(crate) mod cache;
pub(crate) mod deletion_permit;
mod disk_pressure;
pub(crate) mod fetch;
pub(crate) mod manifest_merge;
pub(crate) mod manifest_rebuild;
mod owner;
pub(crate) mod read_back;
pub(crate) mod remote;
pub(crate) mod schedule;
mod takeover;
pub(crate) mod upload;
pub(crate) mod upload_attempts;

pub(crate) use crate::tier_error::TierError;
pub use deletion_permit::Restrictions;
pub use manifest_rebuild::recorded_gaps;
pub use owner::{Bucket, Ownership};
pub(crate) use owner::{BucketRole, CONCURRENT_DELETES};
pub use takeover::{claim_partition, claim_published_manifest, probe_store, take_over};

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use corelog_io::store::ObjectStore;
use corelog_io::{Clock, Platform};

use self::cache::RemoteCache;
use self::schedule::JobScheduler;
use crate::semaphore::{self, Semaphore};

/// The maximum number of concurrent segment uploads per shard. Each uses a file descriptor.
const CONCURRENT_UPLOADS_MAX: usize = 8;

/// How a shard uses the object store.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct TierConfig {
    /// Uploaded segments are evicted from the disk while a partition's sealed segments exceed this
    /// many bytes. Default 1 GiB.
    pub local_bytes: u64,
    /// Uploaded segments are also evicted when their last batch is this old. Default: never.
    pub local_age: Option<Duration>,
    /// The active segment is sealed when its first batch is this old. Default one hour.
    pub seal_after: Option<Duration>,
    /// Memory for remote reads, in bytes. Default 128 MiB.
    pub cache_bytes: usize,
    /// How long a poll waits for the store. Default 10 s.
    pub read_timeout: Duration,
    /// How long an object is kept after its removal from the manifest. Default 60 s.
    pub delete_after: Duration,
    /// Changed consumer offsets are published at most this often. Default 60 s.
    pub offsets_every: Duration,
    /// The part size of uploads, a multiple of 4 KiB. S3 needs 5 MiB. Default 8 MiB.
    pub part_bytes: usize,
    /// The number of parts that are being filled or sent at a time, at least 2. Each part also
    /// allows 4 MiB of memory for verifying objects. Default 4.
    pub parts: usize,
}

impl TierConfig {
    /// The most memory that uploads and verification use.
    pub fn transfer_bytes(&self) -> usize {
        self.upload_memory_bytes()
            + self.concurrent_verification_downloads() * read_back::DOWNLOAD_CHUNK_BYTES as usize
    }

    fn upload_memory_bytes(&self) -> usize {
        self.parts.max(2) * self.part_bytes
    }

    fn concurrent_verification_downloads(&self) -> usize {
        self.parts.max(2) * read_back::CHUNKS_IN_FLIGHT_MAX / 2
    }
}

impl Default for TierConfig {
    fn default() -> Self {
        TierConfig {
            local_bytes: 1 << 30,
            local_age: None,
            seal_after: Some(Duration::from_secs(3600)),
            cache_bytes: 128 << 20,
            read_timeout: Duration::from_secs(10),
            delete_after: Duration::from_secs(60),
            offsets_every: Duration::from_secs(60),
            part_bytes: 8 << 20,
            parts: 4,
        }
    }
}

/// Statistics on a shard's use of the object store. The lag fields and `remote_bytes` may be up to
/// a second old.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct TierStats {
    /// Sealed segments that are not published.
    pub lag_segments: u64,
    /// The total size of the unpublished sealed segments, in bytes.
    pub lag_bytes: u64,
    /// The age of the last batch in the oldest unpublished sealed segment, in microseconds.
    pub lag_us: u64,
    /// Bytes of the published segments.
    pub remote_bytes: u64,
    /// Partitions whose last attempt to upload, publish, evict or delete failed.
    pub failing_partitions: u64,
    /// The number of failed attempts to upload, publish, evict or delete.
    pub errors: u64,
    /// Failing partitions for which the bucket holds later or different messages than the local
    /// log.
    pub diverged_partitions: u64,
    /// Segments that were uploaded.
    pub uploaded_segments: u64,
    /// The total size of the uploaded segments, in bytes.
    pub uploaded_bytes: u64,
    /// Uploaded segments that were already damaged on the local disk.
    pub damaged_uploads: u64,
    /// Published segments whose objects are known to be missing or damaged.
    pub damaged_objects: u64,
    /// Missing or damaged objects that were uploaded again.
    pub repaired_objects: u64,
    /// Bytes that were downloaded to verify objects.
    pub verified_bytes: u64,
    /// Published segments whose local files were removed.
    pub evicted_segments: u64,
    /// Objects that were deleted.
    pub deleted_objects: u64,
    /// Ranges and indexes that were requested for polls.
    pub fetches: u64,
    /// The bytes received from those requests.
    pub fetched_bytes: u64,
    /// Fetches for polls that failed.
    pub fetch_errors: u64,
    /// Bytes that were served to polls from remote segments.
    pub served_bytes: u64,
    /// Bytes in the cache, including ranges that are being fetched.
    pub cache_bytes: u64,
    /// The maximum size of the cache, in bytes.
    pub cache_limit_bytes: u64,
    /// Polls that wait for the store.
    pub waiting_polls: u64,
}

/// One shard's access to the object store.
pub(crate) struct Tier<P: Platform> {
    pub(crate) platform: P,
    pub(crate) store: Arc<dyn ObjectStore>,
    pub(crate) ownership: Arc<Ownership>,
    pub(crate) config: TierConfig,
    pub(crate) cache: RemoteCache,
    pub(crate) job_scheduler: JobScheduler,
    /// The largest range to fetch for a poll, derived from the speed of the last fetch.
    max_fetch_bytes: Cell<u64>,
    stats: RefCell<TierStats>,
    upload_permits: Rc<Semaphore>,
    upload_memory_permits: Rc<Semaphore>,
    verification_permits: Rc<Semaphore>,
    /// The time at which a partition's recovery last timed out waiting for the store.
    pub(crate) recovery_fetch_timed_out_at_us: Cell<u64>,
    /// When an attempt to read a log's end from the bucket last failed, and how long that attempt
    /// took.
    pub(crate) failed_log_end_fetch_time_and_duration: Cell<(u64, Duration)>,
    /// The attempt number in the newest object key.
    pub(crate) last_upload_attempt: Cell<u64>,
}

impl<P: Platform> Tier<P> {
    pub(crate) fn start(
        platform: P,
        store: Arc<dyn ObjectStore>,
        ownership: Arc<Ownership>,
        config: TierConfig,
    ) -> Rc<Self> {
        ownership.shard_count.fetch_add(1, Ordering::Relaxed);
        let tier = Rc::new(Tier {
            cache: RemoteCache::new(config.cache_bytes),
            job_scheduler: JobScheduler::default(),
            max_fetch_bytes: Cell::new(fetch::SEQUENTIAL_FETCH_BYTES),
            stats: RefCell::default(),
            upload_permits: Semaphore::new(CONCURRENT_UPLOADS_MAX),
            upload_memory_permits: Semaphore::new(config.upload_memory_bytes()),
            verification_permits: Semaphore::new(config.concurrent_verification_downloads()),
            recovery_fetch_timed_out_at_us: Cell::new(0),
            failed_log_end_fetch_time_and_duration: Cell::default(),
            last_upload_attempt: Cell::new(0),
            platform,
            store,
            ownership,
            config,
        });
        tier.spawn_periodic_check();
        tier
    }

    pub(crate) fn now_us(&self) -> u64 {
        self.platform.clock().now_us()
    }

    /// Makes every shard seal its larger active segments and evict its published segments.
    pub(crate) fn report_disk_full(&self) {
        self.ownership.pressure.request_seal_and_eviction(self.now_us());
    }

    pub(crate) fn update_stats(&self, change: impl FnOnce(&mut TierStats)) {
        change(&mut self.stats.borrow_mut());
    }

    pub(crate) fn stats(&self) -> TierStats {
        let cache_bytes = self.cache.used_bytes();
        let cache_limit_bytes = self.config.cache_bytes as u64;
        TierStats { cache_bytes, cache_limit_bytes, ..*self.stats.borrow() }
    }
}

/// True if `period` has passed since `then_us`, or the clock has gone back by as much.
pub(crate) fn has_elapsed(period: Duration, then_us: u64, now_us: u64) -> bool {
    Duration::from_micros(now_us.abs_diff(then_us)) >= period
}
