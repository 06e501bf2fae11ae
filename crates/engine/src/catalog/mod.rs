//! The catalog: which streams, topics and partitions there are, in `{data}/catalog.redb`.
//!
//! The catalog commits first: a partition exists when its row does, and its directory follows.
//! Every partition has an incarnation that is never used again; the directory's manifest names the
//! one it belongs to. [`CatalogKeeper`] is the way to the thread that does the file I/O.
//!
//! | file | what it is |
//! | --- | --- |
//! | `model`, `named` | all of it in memory; `look` reads it for embedders |
//! | `plan` | what a change comes to: `row`s, and lives that end and begin |
//! | `protocol` | what directories do then, and at an opening |
//! | `adopt` | rows for directories and groups that the catalog does not list |
//! | `merge`, `offline` | the union with a bucket's catalog; access without an engine |
//! | `copy` | the catalog of a backup |
//! | `remote` | the rows as bytes, for the bucket of tiered storage and for replicas |
//! | `replicated`, `restored` | plans, and a whole catalog, from the rows of another node |
//! | `tiered` | tombstones for the bucket, and the comparison with its catalog |
//! | `headroom` | disk space that lets a deletion be recorded on a full disk |
//! | `store`, `record`, `key` | the tables, the bytes of their rows, their keys |

mod adopt;
mod copy;
mod error;
mod headroom;
mod info;
mod key;
mod lookup;
mod merge;
mod model;
mod named_map;
mod offline;
mod plan;
mod protocol;
mod record;
mod remote;
mod replicated;
mod restored;
mod row;
mod store;
mod tiered;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{self, Receiver, SyncSender, TrySendError};
use std::sync::{Arc, Mutex, PoisonError, RwLock, RwLockReadGuard};
use std::thread::{self, JoinHandle};
use std::time::{SystemTime, UNIX_EPOCH};

use corelog_io::{IoError, IoOp};
use corelog_shard::{Follow, PartitionId};
use corelog_storage::LogConfig;

pub(crate) use copy::CatalogCopy;
pub use error::{CatalogError, CatalogItem, ChangeError};
pub use info::{GroupInfo, Identity, Resolved, StreamInfo, TopicInfo};
pub(crate) use lookup::TopicRoute;
pub(crate) use merge::{IdConflict, MergeSide, MergedCatalog};
pub(crate) use model::CatalogModel;
pub(crate) use plan::{ChangePlan, EndedIncarnation};
pub(crate) use protocol::{DirectoryStep, startup_steps, steps_after_change};
pub(crate) use restored::SurvivingState;
use store::CatalogStore;
pub(crate) use tiered::{OwnerClaim, TierCatalogView, create_from_saved};

use crate::data_dir::{DataDir, DirContents};
use crate::groups::{GroupLimits, MembershipRegistry};
use crate::observe::Events;

/// Jobs that wait for the catalog's thread; more are answered `Busy`.
const JOBS_MAX: usize = 256;

/// No catalog reaches this incarnation, so higher ones cannot collide with its own.
const INCARNATION_MAX: u64 = 1 << 63;

/// Refuses to start an empty catalog beside data that it would hide.
pub(crate) fn fail_if_catalog_lost(dir: &DataDir, strict: bool) -> Result<(), CatalogError> {
    let path = dir.catalog_path();
    if path.exists() {
        return Ok(());
    }
    let needs_catalog = |id: &PartitionId| match dir.contents(*id) {
        Ok(DirContents::Empty) => false,
        Ok(DirContents::SegmentsWithoutManifest) => strict,
        _ => true,
    };
    dir.list_partitions().0.into_iter().find(needs_catalog).map_or(Ok(()), |id| {
        let why = format!("it is missing, and {} holds data", dir.partition_dir(id).display());
        Err(CatalogError::Damaged { path, why })
    })
}

/// A partition as the catalog knows it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PartitionEntry {
    pub(crate) id: PartitionId,
    pub(crate) incarnation: u64,
    pub(crate) config: LogConfig,
    pub(crate) topic_state: Follow,
}

/// What the catalog's thread is to do.
type CatalogJob = Box<dyn FnOnce(&CatalogWriter) + Send>;

/// The way to the catalog's thread, which does one job after the other; and the catalog in memory,
/// for everybody to read.
#[derive(Debug)]
pub(crate) struct CatalogHandle {
    model: Arc<RwLock<CatalogModel>>,
    /// Counts the changes of the model, so that a snapshot can tell that it is stale.
    pub(crate) change_count: Arc<AtomicU64>,
    jobs: CatalogJobQueue,
    thread: Mutex<Option<JoinHandle<()>>>,
}

/// The queue of the catalog's thread; `None` once closed. A clone does not keep the thread alive.
#[derive(Debug, Clone)]
pub(crate) struct CatalogJobQueue(Arc<Mutex<Option<SyncSender<CatalogJob>>>>);

impl CatalogJobQueue {
    pub(crate) fn is_closed(&self) -> bool {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).is_none()
    }

    /// Queues `job` behind all others. Never waits.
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

/// What the catalog's thread works with.
#[derive(Debug)]
pub(crate) struct CatalogWriter {
    store: CatalogStore,
    model: Arc<RwLock<CatalogModel>>,
    /// Counts the changes of the model, so that a snapshot can tell that it is stale.
    change_count: Arc<AtomicU64>,
}

/// Why a job was not taken.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CatalogQueueError {
    Busy,
    Closed,
}

impl CatalogWriter {
    fn open(
        path: &Path,
        memberships: Arc<MembershipRegistry>,
        events: Events,
    ) -> Result<CatalogWriter, CatalogError> {
        let store = CatalogStore::open(path, now_us(), events)?;
        let model = CatalogModel::load(store.rows()?, memberships);
        let mut model =
            model.map_err(|why| CatalogError::Damaged { path: path.to_owned(), why })?;
        // An old copy of the catalog must not reissue the incarnations of the one it replaces.
        model.next_incarnation = model.next_incarnation.max(now_us());
        Ok(CatalogWriter {
            store,
            model: Arc::new(RwLock::new(model)),
            change_count: Arc::default(),
        })
    }

    /// Makes the change that `plan` comes to: it is durable, and everybody sees it, when this
    /// returns. What has to happen to partitions is left to do.
    pub(crate) fn change<T>(
        &self,
        plan: impl FnOnce(&CatalogModel) -> Result<(T, ChangePlan), ChangeError>,
    ) -> Result<(T, ChangePlan), ChangeError> {
        // Nobody else changes the model, so what was planned stays true.
        let (value, mut plan) = plan(&read_model(&self.model))?;
        if plan.is_empty() {
            return Ok((value, plan));
        }
        if self.model().is_tiered {
            plan.rows.extend(
                plan.ended.iter().map(|it| row::Row::BucketTombstone(it.incarnation, true)),
            );
        }
        self.store.commit(&plan.rows, || read_model(&self.model).rows())?;
        let mut model = self.model.write().unwrap_or_else(PoisonError::into_inner);
        for row in std::mem::take(&mut plan.rows) {
            model.apply(row).expect("the rows of a plan fit the model that it was made of");
        }
        self.change_count.fetch_add(1, Ordering::Release);
        drop(model);
        Ok((value, plan))
    }

    /// Drops the tombstones of completed deletions, which would otherwise delete a directory that
    /// is restored from a backup. The catalog logs a failure.
    pub(crate) fn drop_directory_tombstones(&self, removed: Vec<EndedIncarnation>) {
        if !removed.is_empty() {
            let _ =
                self.change(|_| Ok(((), ChangePlan::default().with_tombstones_dropped(removed))));
        }
    }

    /// Records how many journal files may hold batches.
    pub(crate) fn set_journal_count(&self, count: u32) -> Result<(), ChangeError> {
        if self.model().journal_count() != count {
            self.change(|_| Ok(((), ChangePlan::default().with_journal_count(Some(count)))))?;
        }
        Ok(())
    }

    /// Keeps the ids and incarnations of directories that the catalog does not list from being issued.
    pub(crate) fn reserve_unlisted(&self, found: &[(PartitionId, DirContents)]) {
        let mut model = self.model.write().unwrap_or_else(PoisonError::into_inner);
        for (id, contents) in found {
            model.reserved_ids.insert(*id);
            if let DirContents::Incarnation(incarnation @ ..INCARNATION_MAX) = *contents {
                model.next_incarnation = model.next_incarnation.max(incarnation + 1);
            }
        }
    }

    pub(crate) fn model(&self) -> RwLockReadGuard<'_, CatalogModel> {
        read_model(&self.model)
    }
}

fn read_model(model: &RwLock<CatalogModel>) -> RwLockReadGuard<'_, CatalogModel> {
    model.read().unwrap_or_else(PoisonError::into_inner)
}

impl CatalogHandle {
    /// Opens the catalog at `path`, creating it where it is missing. Its groups have no members.
    pub(crate) fn open(
        path: &Path,
        groups: GroupLimits,
        events: &Events,
    ) -> Result<CatalogHandle, CatalogError> {
        let memberships = Arc::new(MembershipRegistry::new(groups));
        let (opened, open_result) = mpsc::channel();
        let (jobs, inbox) = mpsc::sync_channel::<CatalogJob>(JOBS_MAX);
        let (file, events) = (path.to_owned(), events.clone());
        let thread = thread::Builder::new()
            .name("corelog-catalog".to_owned())
            .spawn(move || {
                let writer = match catch_panic(|| CatalogWriter::open(&file, memberships, events)) {
                    Ok(Ok(writer)) => writer,
                    Ok(Err(error)) => return drop(opened.send(Err(error))),
                    // The store's own checks let some damage through, and panic over it later.
                    Err(why) => {
                        return drop(opened.send(Err(CatalogError::Damaged { path: file, why })));
                    }
                };
                let _ =
                    opened.send(Ok((Arc::clone(&writer.model), Arc::clone(&writer.change_count))));
                run_jobs(&writer, &inbox);
            })
            .map_err(|source| IoError::new(IoOp::Open, path, source))?;
        let (model, change_count) =
            open_result.recv().expect("the thread answers before it ends")?;
        let (jobs, thread) =
            (CatalogJobQueue(Arc::new(Mutex::new(Some(jobs)))), Mutex::new(Some(thread)));
        Ok(CatalogHandle { model, change_count, jobs, thread })
    }

    /// What there is now. Held for a look, never across a wait.
    pub(crate) fn model(&self) -> RwLockReadGuard<'_, CatalogModel> {
        read_model(&self.model)
    }

    /// Queues `job` behind all others. Never waits.
    pub(crate) fn submit(
        &self,
        job: impl FnOnce(&CatalogWriter) + Send + 'static,
    ) -> Result<(), CatalogQueueError> {
        self.jobs.submit(job)
    }

    /// Differs from that of every other catalog whose groups still exist.
    pub(crate) fn identity(&self) -> usize {
        Arc::as_ptr(&self.model).addr()
    }

    pub(crate) fn jobs(&self) -> CatalogJobQueue {
        self.jobs.clone()
    }

    /// Runs `job` on a catalog that nobody else uses yet, and waits for its result.
    pub(crate) fn run_at_startup<T: Send + 'static>(
        &self,
        job: impl FnOnce(&CatalogWriter) -> T + Send + 'static,
    ) -> T {
        let (done, result) = mpsc::channel();
        self.submit(move |writer| drop(done.send(job(writer)))).expect("the queue is empty");
        result.recv().expect("the job does not panic")
    }

    /// Takes no more jobs, does those that wait, and ends the thread.
    pub(crate) fn close(&self) {
        drop(self.jobs.0.lock().unwrap_or_else(PoisonError::into_inner).take());
        let thread = self.thread.lock().unwrap_or_else(PoisonError::into_inner).take();
        if let Some(thread) = thread {
            let _ = thread.join();
        }
    }
}

impl Drop for CatalogHandle {
    fn drop(&mut self) {
        self.close();
    }
}

fn run_jobs(writer: &CatalogWriter, inbox: &Receiver<CatalogJob>) {
    for job in inbox {
        // Whoever waits for the job sees its answer's end dropped. A transaction that was open is
        // taken back by the same unwinding.
        let _ = catch_panic(|| job(writer));
    }
}

/// Runs `work`; the message of its panic is the error.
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
