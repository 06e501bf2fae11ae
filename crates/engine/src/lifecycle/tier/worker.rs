//! The thread that keeps the bucket's catalog up to date, and deletes the objects of deleted or
//! purged partitions.

pub(crate) mod catalog_conflict;
mod embedder_files;
mod owner_record;
mod publisher;
pub(crate) mod saved_catalog;

use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use corelog_format::names;
use corelog_format::tier::{OWNER_FILE, READ_ONLY_FILE};
use corelog_io::task::boxed;
use corelog_io::{IoError, IoOp};
use corelog_storage::{Ownership, TierError};
use futures_lite::future::{block_on, or};
use futures_timer::Delay;

use super::settings::Tier;
use super::{new_data_dir, owner_file};
use crate::catalog::{
    CatalogError, CatalogHandle, CatalogJobQueue, CatalogQueueError, CatalogWriter,
    LocalCatalogInBucketFormat, now_us,
};
use crate::data_dir::DataDir;
use crate::data_dir::volumes::Volumes;
use crate::observe::EventLogger;
use embedder_files::EmbedderFilesAtStartup;
use publisher::CatalogPublisher;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
const BACKOFF_MAX: Duration = Duration::from_secs(10);
/// The marker file with which an operator confirms that a copied or moved directory replaces its
/// original.
const OWNERSHIP_CONFIRMATION_MARKER: &str = names::TIER_CONFIRM_FILE;

/// An engine's tiering status: whether it owns its bucket, and whether the bucket is up to date.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct TierStatus {
    /// The bucket has the current catalog and files, so every partition may upload.
    pub is_current: bool,
    /// Another data directory owns the bucket. This engine only reads it until it is restarted.
    pub is_fenced: bool,
    /// The directory was restored read-only, and never writes to the bucket.
    pub is_read_only: bool,
    /// The directory may be a copy. It only reads the bucket until it takes it over, or until the
    /// entry `tier-confirm` is created in it, as `corelog-broker tier confirm` does.
    pub is_provisional: bool,
    /// The bucket's catalog has changes that the local one lacks. Nothing is written to the bucket.
    pub is_outdated: bool,
    /// The number of [checked files](Tier::checked_file) of which only the bucket has an intact
    /// copy.
    pub lost_files: u64,
    /// The number of failed attempts to store the catalog or to delete the objects of deleted or
    /// purged partitions.
    pub errors: u64,
    /// Deleted or purged partitions whose objects may remain.
    pub ended_partitions: u64,
    /// The directory was opened without messages, and its bucket has not been read yet or belongs
    /// to another directory. An append would prevent a [`restore`](crate::tier::restore) into it,
    /// so the broker refuses sends.
    pub is_new: bool,
    /// The directory is new, and the bucket holds another directory's data.
    pub needs_restore: bool,
}

impl TierStatus {
    /// Returns an error that explains why the directory does not own its bucket and how to fix
    /// that. Returns `None` unless the directory is fenced or new.
    pub fn ownership_error(&self) -> Option<TierError> {
        match self {
            TierStatus { needs_restore: true, .. } => Some(TierError::NotRestored),
            TierStatus { is_new: true, .. } => Some(TierError::Unread),
            _ => self.is_fenced.then_some(TierError::Fenced),
        }
    }
}

/// The handle of the tiering thread. Dropping it stops the thread.
pub(crate) struct TierWorker {
    state: Arc<WorkerState>,
    thread: Mutex<Option<(oneshot::Sender<()>, JoinHandle<()>)>>,
}

struct WorkerState {
    tier: Tier,
    dir: DataDir,
    bucket_ownership: Arc<Ownership>,
    jobs: CatalogJobQueue,
    catalog_change_count: Arc<AtomicU64>,
    events: EventLogger,
    /// One more than the value that `catalog_change_count` had when the catalog was last published
    /// to the bucket. Setting it to 0 forces another publication.
    first_unpublished_change_number: AtomicU64,
    /// See [`TierStatus::is_new`]. It is atomic because the broker reads it for every send.
    is_new_data_dir: AtomicBool,
    status: Mutex<TierStatus>,
}

impl TierWorker {
    /// Starts the thread if there is a `tier`. Call it before the catalog accepts deletions.
    pub(crate) fn start(
        tier: Option<Tier>,
        is_paused: bool,
        dir: DataDir,
        ownership: Arc<Ownership>,
        catalog: &CatalogHandle,
        events: EventLogger,
    ) -> io::Result<Option<TierWorker>> {
        let Some(tier) = tier else {
            if dir.root().join(OWNER_FILE).exists() {
                catalog.enable_bucket_tombstones();
                if !is_paused {
                    events.log_tier_not_configured();
                    saved_catalog::remove_saved_catalog(&dir);
                }
            }
            return Ok(None);
        };
        catalog.enable_bucket_tombstones();
        let jobs = catalog.jobs();
        let catalog_change_count = Arc::clone(&catalog.change_count);
        let is_new = new_data_dir::mark_if_new(&dir, &catalog.model()).into();
        let state = Arc::new(WorkerState {
            tier,
            dir,
            bucket_ownership: ownership,
            jobs,
            catalog_change_count,
            events,
            first_unpublished_change_number: Default::default(),
            is_new_data_dir: is_new,
            status: Default::default(),
        });
        if is_paused || state.data_dir_contains(READ_ONLY_FILE) {
            state.status().is_read_only = true;
            state.bucket_ownership.set_read_only();
            return Ok(Some(TierWorker { state, thread: Mutex::default() }));
        }
        state.confirm_ownership_if_marker_exists();
        if owner_file::may_be_copied_dir(&state.dir) {
            state.status().is_provisional = true;
            state.events.log_copied_data_dir_needs_confirmation(
                &state.dir.root().join(OWNERSHIP_CONFIRMATION_MARKER),
            );
        }
        let at_startup = state.restore_and_checksum_files();
        let view = LocalCatalogInBucketFormat::from_model(&catalog.model());
        let (stop, stopped) = oneshot::channel::<()>();
        let worker = Arc::clone(&state);
        let run = move || {
            let work =
                or(worker.monitor_disk_space_and_ownership_marker(), worker.run(view, at_startup));
            block_on(or(async { stopped.await.unwrap_or_default() }, work));
            // A partition may have found the new owner before this thread did.
            if let Ok(Some(owner)) = owner_file::read(&worker.dir) {
                worker.record_if_ownership_lost(owner);
            }
        };
        let thread = thread::Builder::new().name("corelog-bucket".to_owned()).spawn(run)?;
        Ok(Some(TierWorker { state, thread: Mutex::new(Some((stop, thread))) }))
    }

    /// Stops the thread without waiting for the object store.
    pub(crate) fn stop(&self) {
        let thread = self.thread.lock().unwrap_or_else(PoisonError::into_inner).take();
        if let Some((stop, thread)) = thread {
            drop(stop);
            let _ = thread.join();
        }
    }

    pub(crate) fn is_new_data_dir(&self) -> bool {
        self.state.is_new_data_dir.load(Ordering::Relaxed)
    }

    pub(crate) fn status(&self) -> TierStatus {
        let state = &self.state;
        let status = *self.state.status();
        TierStatus {
            is_current: state.is_bucket_catalog_current(),
            is_fenced: state.bucket_ownership.is_fenced(),
            is_new: self.is_new_data_dir(),
            ..status
        }
    }
}

impl Drop for TierWorker {
    fn drop(&mut self) {
        self.stop();
    }
}

impl WorkerState {
    fn status(&self) -> MutexGuard<'_, TierStatus> {
        self.status.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn is_bucket_catalog_current(&self) -> bool {
        self.first_unpublished_change_number.load(Ordering::Acquire)
            > self.catalog_change_count.load(Ordering::Acquire)
            && !self.bucket_ownership.is_fenced()
    }

    /// Makes the worker publish the catalog in the next iteration of its loop, even if the catalog
    /// has not changed.
    fn request_catalog_publication(&self) {
        self.first_unpublished_change_number.store(0, Ordering::Release);
    }

    fn data_dir_contains(&self, name: &str) -> bool {
        self.dir.root().join(name).exists()
    }

    /// Runs `job` on the catalog's thread, between two changes.
    fn run_on_catalog_thread<T: Send + 'static>(
        &self,
        job: impl FnOnce(&CatalogWriter) -> Result<T, CatalogError> + Clone + Send + 'static,
    ) -> Result<T, TierError> {
        let result = loop {
            let (done, result) = oneshot::channel();
            let job = job.clone();
            match self.jobs.submit(move |writer| drop(done.send(job(writer)))) {
                Ok(()) => break result.recv().map_err(|_| TierError::Closed)?,
                Err(CatalogQueueError::Busy) => thread::sleep(Duration::from_millis(1)),
                Err(CatalogQueueError::Closed) => return Err(TierError::Closed),
            }
        };
        result.map_err(|why| {
            IoError::new(IoOp::Write, self.dir.catalog_path(), io::Error::other(why)).into()
        })
    }

    async fn run(&self, view: LocalCatalogInBucketFormat, at_startup: EmbedderFilesAtStartup) {
        let mut publisher = CatalogPublisher::new(self, view, at_startup).await;
        let mut retry = POLL_INTERVAL;
        loop {
            match boxed(publisher.publish_catalog_and_delete_due_objects()).await {
                Err(TierError::Fenced | TierError::Occupied)
                    if self.is_new_data_dir.load(Ordering::Relaxed) =>
                {
                    self.status().needs_restore = true;
                    if self.bucket_ownership.is_fenced() {
                        return self
                            .events
                            .log_tier_fenced(self.tier.store.location(), &TierError::NotRestored);
                    }
                    self.back_off(&TierError::NotRestored, &mut retry).await;
                }
                Ok(pause) => {
                    retry = POLL_INTERVAL;
                    Delay::new(pause).await;
                }
                Err(TierError::Closed) => return,
                Err(error @ TierError::Fenced) => {
                    self.record_if_ownership_lost(publisher.bucket.owner());
                    return self.events.log_tier_fenced(self.tier.store.location(), &error);
                }
                Err(error) => self.back_off(&error, &mut retry).await,
            }
        }
    }

    /// Reports `error`, doubles `pause` and waits that long.
    async fn back_off(&self, error: &TierError, pause: &mut Duration) {
        self.status().errors += 1;
        let location = self.tier.store.location();
        match error {
            TierError::Outdated => self.events.log_local_catalog_outdated(location, error),
            _ => self.events.log_bucket_catalog_update_failed(location, error),
        }
        *pause = (2 * *pause).min(BACKOFF_MAX);
        Delay::new(*pause).await;
    }

    fn confirm_ownership_if_marker_exists(&self) {
        if self.data_dir_contains(OWNERSHIP_CONFIRMATION_MARKER) {
            match owner_file::record_dir_as_original(&self.dir).and_then(|()| {
                owner_file::remove_top_level_entry(&self.dir, OWNERSHIP_CONFIRMATION_MARKER)
            }) {
                Ok(()) => {
                    self.request_catalog_publication();
                    self.status().is_provisional = false;
                    self.events.log_operator_confirmed_copied_data_dir(self.tier.store.location());
                }
                Err(error) => self.events.log_tier_state_write_failed(&error),
            }
        }
    }

    /// Monitors free space and the confirmation marker, independently of the object store. Never
    /// returns.
    async fn monitor_disk_space_and_ownership_marker(&self) {
        let mut volumes = Volumes::new(vec![self.dir.root().to_owned()], Vec::new());
        loop {
            for volume in volumes.measure() {
                self.bucket_ownership.report_space(volume.free_bytes, volume.total_bytes, now_us());
            }
            self.confirm_ownership_if_marker_exists();
            Delay::new(POLL_INTERVAL).await;
        }
    }
}
