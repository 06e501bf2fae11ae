//! The catalog: the record of all streams, topics and partitions, stored in `{data}/catalog.redb`.
//!
//! The catalog commits first: a partition exists once its row does, and its directory is created
//! afterwards. Every partition has an incarnation number that is never reused, and the manifest in
//! its directory records that number. [`CatalogHandle`] sends jobs to the thread that does the file
//! I/O.
//!
//! | file | contents |
//! | --- | --- |
//! | `model`, `named_map`, `lookup` | the catalog in memory, and lookups in it for embedders |
//! | `model_lock` | the lock around the model, whose readers do not contend |
//! | `plan`, `row` | the effects of a change: rows to write, and incarnations that end and begin |
//! | `joint_plan` | one plan for several new topics |
//! | `directory_steps` | the directory operations after a change, and at startup |
//! | `adopt_unlisted` | rows for directories and groups that the catalog does not list |
//! | `merge`, `offline_access` | the union with a bucket's catalog; access without an engine |
//! | `snapshot` | the catalog of a backup |
//! | `remote_encoding` | the rows as bytes, for the bucket of tiered storage and for replicas |
//! | `replicated_changes`, `replica_restore` | plans, and a whole catalog, from the rows of another node |
//! | `bucket_state` | tombstones for the bucket, and the comparison with its catalog |
//! | `disk_reserve` | disk space that lets a deletion be recorded on a full disk |
//! | `store`, `record`, `row_key` | the database tables, the encoding of their rows, and their keys |

mod adopt_unlisted;
mod bucket_state;
mod directory_steps;
mod disk_reserve;
mod error;
mod info;
mod joint_plan;
mod lookup;
mod merge;
mod model;
mod model_lock;
mod named_map;
mod offline_access;
mod plan;
mod record;
mod remote_encoding;
mod replica_restore;
mod replicated_changes;
mod row;
mod row_key;
mod snapshot;
mod store;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{self, Receiver, SyncSender, TrySendError};
use std::sync::{Arc, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::{SystemTime, UNIX_EPOCH};

use corelog_io::counted::Mutex;
use corelog_io::{IoError, IoOp};
use corelog_shard::{PartitionId, TopicSettings};
use corelog_storage::LogConfig;

pub(crate) use adopt_unlisted::{Adoption, MissingDirs};
pub(crate) use bucket_state::{
    BucketOwnerClaim, CatalogAge, ClaimRule, LocalCatalogInBucketFormat,
    create_file_from_saved_bucket_catalog,
};
pub(crate) use directory_steps::{DirectoryStep, startup_steps, steps_after_change};
pub use error::{CatalogError, CatalogItem, ChangeError};
pub use info::{GroupInfo, Identity, Resolved, StreamInfo, TopicInfo};
pub(crate) use lookup::{RoundRobin, TopicRoute, partition_for_key};
pub(crate) use merge::{IdConflict, MergeSide, MergedCatalog};
pub(crate) use model::CatalogModel;
use model_lock::{ModelLock, ReadGuard};
pub(crate) use plan::{
    ChangePlan, DirectoryCreation, EndedIncarnation, PartitionIncarnation, PlanResult,
};
pub(crate) use replica_restore::SurvivingLocalState;
pub(crate) use snapshot::CatalogSnapshot;
use store::CatalogStore;

use crate::data_dir::{DataDir, PartitionDirContents};
use crate::groups::{GroupLimits, MembershipRegistry};
use crate::observe::EventLogger;

/// The capacity of the catalog thread's job queue. Further jobs fail with `Busy`.
const QUEUED_JOBS_MAX: usize = 256;

/// A catalog never issues an incarnation this high, so higher ones found on disk cannot collide
/// with its own.
const INCARNATION_MAX: u64 = 1 << 63;

/// Fails if the catalog file is missing although partition directories hold data, because a new,
/// empty catalog would hide that data.
pub(crate) fn fail_if_catalog_lost(dir: &DataDir) -> Result<(), CatalogError> {
    let path = dir.catalog_path();
    if path.exists() {
        return Ok(());
    }
    let needs_catalog = |id: &PartitionId| {
        !matches!(dir.classify_partition_dir(*id), Ok(PartitionDirContents::Empty))
    };
    dir.list_partitions().ids.into_iter().find(needs_catalog).map_or(Ok(()), |id| {
        let why = format!("it is missing, and {} holds data", dir.partition_dir(id).display());
        Err(CatalogError::Damaged { path, why })
    })
}

/// A partition's id, incarnation and settings, as recorded in the catalog.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PartitionEntry {
    pub(crate) id: PartitionId,
    pub(crate) incarnation: u64,
    pub(crate) config: LogConfig,
    pub(crate) retention_and_groups: TopicSettings,
}

/// A job that runs on the catalog's thread.
type CatalogJob = Box<dyn FnOnce(&CatalogWriter) + Send>;

/// A handle to the catalog. It queues jobs for the catalog's thread, which runs them one at a time,
/// and lets any thread read the in-memory model.
#[derive(Debug)]
pub(crate) struct CatalogHandle {
    model: Arc<ModelLock<CatalogModel>>,
    /// The number of changes made to the model, so that caches can detect that they are stale.
    pub(crate) change_count: Arc<AtomicU64>,
    jobs: CatalogJobQueue,
    thread: Mutex<Option<JoinHandle<Option<CatalogWriter>>>>,
}

/// The job queue of the catalog's thread; `None` once closed. A clone does not keep the thread
/// alive.
#[derive(Debug, Clone)]
pub(crate) struct CatalogJobQueue(Arc<Mutex<Option<SyncSender<CatalogJob>>>>);

impl CatalogJobQueue {
    pub(crate) fn is_closed(&self) -> bool {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).is_none()
    }

    /// Appends `job` to the queue without blocking.
    pub(crate) fn submit(
        &self,
        job: impl FnOnce(&CatalogWriter) + Send + 'static,
    ) -> Result<(), CatalogQueueError> {
        let jobs = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let jobs = jobs.as_ref().ok_or(CatalogQueueError::Closed)?;
        jobs.try_send(Box::new(job)).map_err(|refused| match refused {
            TrySendError::Full(_) => CatalogQueueError::Busy,
            TrySendError::Disconnected(_) => CatalogQueueError::Closed,
        })
    }
}

/// Write access to the catalog's file and model. Only the catalog's thread has it, until the
/// catalog is closed.
#[derive(Debug)]
pub(crate) struct CatalogWriter {
    store: CatalogStore,
    model: Arc<ModelLock<CatalogModel>>,
    /// The number of changes made to the model, so that caches can detect that they are stale.
    change_count: Arc<AtomicU64>,
}

/// Why a job could not be queued.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CatalogQueueError {
    Busy,
    Closed,
}

impl From<CatalogQueueError> for ChangeError {
    fn from(error: CatalogQueueError) -> ChangeError {
        match error {
            CatalogQueueError::Busy => ChangeError::Busy,
            CatalogQueueError::Closed => ChangeError::Closed,
        }
    }
}

impl CatalogWriter {
    fn open(
        path: &Path,
        memberships: Arc<MembershipRegistry>,
        events: EventLogger,
    ) -> Result<CatalogWriter, CatalogError> {
        let store = CatalogStore::open(path, now_us(), events)?;
        let model = CatalogModel::load(store.rows()?, memberships);
        let mut model =
            model.map_err(|why| CatalogError::Damaged { path: path.to_owned(), why })?;
        // This file may be an old copy, restored after a newer catalog was lost. Incarnations start
        // from the current time in microseconds, so skipping ahead to it avoids reissuing those
        // that the lost catalog issued.
        model.next_incarnation = model.next_incarnation.max(now_us());
        Ok(CatalogWriter {
            store,
            model: Arc::new(ModelLock::new(model)),
            change_count: Arc::default(),
        })
    }

    /// Plans a change with `plan` and commits it. On return the change is durable and visible to
    /// all threads. The caller must still open and remove the affected partitions.
    pub(crate) fn commit_change<T>(
        &self,
        plan: impl FnOnce(&CatalogModel) -> PlanResult<T>,
    ) -> PlanResult<T> {
        // Only this thread changes the model, so the plan stays valid after the read lock is
        // released.
        let (value, plan) = plan(&self.model())?;
        Ok((value, self.commit_plan(plan)?))
    }

    fn commit_plan(&self, mut plan: ChangePlan) -> Result<ChangePlan, ChangeError> {
        if plan.is_empty() {
            return Ok(plan);
        }
        if self.model().is_tiered {
            plan.rows.extend(
                plan.ended_incarnations.iter().map(|it| row::Row::BucketTombstone(it.incarnation)),
            );
        }
        self.store.commit(&plan.rows, &|| self.model().rows())?;
        let mut model = self.model.write();
        model.apply_planned(std::mem::take(&mut plan.rows));
        self.change_count.fetch_add(1, Ordering::Release);
        drop(model);
        Ok(plan)
    }

    /// Drops the tombstones of completed deletions, which would otherwise delete a directory that
    /// is restored from a backup. An error is ignored here, because the store has already logged
    /// it.
    pub(crate) fn drop_directory_tombstones(&self, removed: Vec<EndedIncarnation>) {
        if !removed.is_empty() {
            let _ = self.commit_change(|_| {
                Ok(((), ChangePlan::default().with_tombstones_dropped(removed)))
            });
        }
    }

    /// Records how many journal files may hold batches.
    pub(crate) fn set_journal_file_count(&self, count: u32) -> Result<(), ChangeError> {
        if self.model().journal_file_count() != count || self.store.may_hold_failed_change() {
            self.commit_change(|_| {
                Ok(((), ChangePlan::default().with_journal_file_count(Some(count))))
            })?;
        }
        Ok(())
    }

    /// Reserves the ids and incarnations of directories that the catalog does not list, so that
    /// they are not issued again.
    pub(crate) fn reserve_ids_of_unlisted_dirs(
        &self,
        found: &[(PartitionId, PartitionDirContents)],
    ) {
        let mut model = self.model.write();
        for (id, contents) in found {
            model.reserved_partition_ids.insert(*id);
            if let PartitionDirContents::ManifestWithIncarnation(incarnation @ ..INCARNATION_MAX) =
                *contents
            {
                model.next_incarnation = model.next_incarnation.max(incarnation + 1);
            }
        }
    }

    pub(crate) fn model(&self) -> ReadGuard<'_, CatalogModel> {
        self.model.read()
    }
}

impl CatalogHandle {
    /// Opens the catalog at `path`, creating it if it is missing. All consumer groups start without
    /// members.
    pub(crate) fn open(
        path: &Path,
        groups: GroupLimits,
        events: &EventLogger,
    ) -> Result<CatalogHandle, CatalogError> {
        let memberships = Arc::new(MembershipRegistry::new(groups));
        let (opened, open_result) = oneshot::channel();
        let (jobs, inbox) = mpsc::sync_channel::<CatalogJob>(QUEUED_JOBS_MAX);
        let file = path.to_owned();
        let events = events.clone();
        let thread = thread::Builder::new()
            .name("corelog-catalog".to_owned())
            .spawn(move || {
                let result = catch_panic(|| CatalogWriter::open(&file, memberships, events));
                // Some damage passes the database's own checks, and makes it panic later.
                let damaged = |why| CatalogError::Damaged { path: file, why };
                let writer = match result.map_err(damaged).flatten() {
                    Ok(writer) => writer,
                    Err(error) => {
                        let _ = opened.send(Err(error));
                        return None;
                    }
                };
                let _ =
                    opened.send(Ok((Arc::clone(&writer.model), Arc::clone(&writer.change_count))));
                run_jobs(&writer, &inbox);
                Some(writer)
            })
            .map_err(|source| {
                IoError::new(IoOp::Open, path, corelog_io::explain_spawn_error(source))
            })?;
        let (model, change_count) =
            open_result.recv().expect("the thread sends a result before it ends")?;
        let jobs = CatalogJobQueue(Arc::new(Mutex::new(Some(jobs))));
        let thread = Mutex::new(Some(thread));
        Ok(CatalogHandle { model, change_count, jobs, thread })
    }

    /// Locks the in-memory model for reading. Hold the guard only briefly, and never while waiting.
    pub(crate) fn model(&self) -> ReadGuard<'_, CatalogModel> {
        self.model.read()
    }

    /// Appends `job` to the queue without blocking.
    pub(crate) fn submit(
        &self,
        job: impl FnOnce(&CatalogWriter) + Send + 'static,
    ) -> Result<(), CatalogQueueError> {
        self.jobs.submit(job)
    }

    /// Returns a number that distinguishes this catalog from others in the process, for the key of
    /// the thread-local `PartitionFastPathSlot` cache. The number can be reused only after this
    /// catalog and its groups have been dropped.
    pub(crate) fn instance_id(&self) -> usize {
        Arc::as_ptr(&self.model).addr()
    }

    pub(crate) fn jobs(&self) -> CatalogJobQueue {
        self.jobs.clone()
    }

    /// Runs `job` and waits for its result. Only for startup, while the job queue is empty.
    pub(crate) fn run_startup_job_and_wait<T: Send + 'static>(
        &self,
        job: impl FnOnce(&CatalogWriter) -> T + Send + 'static,
    ) -> T {
        let (done, result) = oneshot::channel();
        self.submit(move |writer| drop(done.send(job(writer)))).expect("the queue is empty");
        result.recv().expect("the job does not panic")
    }

    /// Stops accepting jobs, runs the queued jobs, and joins the thread. The first call returns the
    /// writer, for a last change.
    pub(crate) fn close(&self) -> ClosedCatalog {
        drop(self.jobs.0.lock().unwrap_or_else(PoisonError::into_inner).take());
        let thread = self.thread.lock().unwrap_or_else(PoisonError::into_inner).take();
        ClosedCatalog(thread.and_then(|thread| thread.join().ok().flatten()))
    }
}

/// A catalog that accepts no more jobs. Dropping it closes its file.
pub(crate) struct ClosedCatalog(Option<CatalogWriter>);

impl ClosedCatalog {
    pub(crate) fn run_last_job(&self, job: impl FnOnce(&CatalogWriter)) {
        if let Some(writer) = &self.0 {
            let _ = catch_panic(|| job(writer));
        }
    }
}

impl Drop for ClosedCatalog {
    fn drop(&mut self) {
        // Closing a damaged database can panic.
        let _ = catch_panic(|| drop(self.0.take()));
    }
}

impl Drop for CatalogHandle {
    fn drop(&mut self) {
        self.close();
    }
}

fn run_jobs(writer: &CatalogWriter, inbox: &Receiver<CatalogJob>) {
    for job in inbox {
        // If the job panics, unwinding drops its result sender, which wakes the caller, and rolls
        // back any open transaction.
        let _ = catch_panic(|| job(writer));
    }
}

/// Runs `work`. If it panics, returns the panic message as the error.
fn catch_panic<T>(work: impl FnOnce() -> T) -> Result<T, String> {
    catch_unwind(AssertUnwindSafe(work)).map_err(|panic| {
        let text = panic.downcast_ref::<&str>().map(|text| (*text).to_owned());
        text.or_else(|| panic.downcast_ref::<String>().cloned()).unwrap_or_else(|| "a bug".into())
    })
}

/// Microseconds since the Unix epoch.
pub(crate) fn now_us() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_micros()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod bit_rot_tests;
#[cfg(test)]
mod tests;
