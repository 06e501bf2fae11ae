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
mod look;
mod merge;
mod model;
mod named;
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
pub(crate) use look::Route;
pub(crate) use merge::{Clash, Merged, Side};
pub(crate) use model::Model;
pub(crate) use plan::{Ended, Plan};
pub(crate) use protocol::{Step, after, opening};
pub(crate) use restored::Remains;
use store::Store;
pub(crate) use tiered::{Claim, TierView, create_from_saved};

use crate::data_dir::{Contents, DataDir};
use crate::groups::{GroupLimits, Seats};
use crate::observe::Events;

/// Jobs that wait for the catalog's thread; more are answered `Busy`.
const JOBS_MAX: usize = 256;

/// No catalog reaches this incarnation, so higher ones cannot collide with its own.
const INCARNATION_MAX: u64 = 1 << 63;

/// Refuses to start an empty catalog beside data that it would hide.
pub(crate) fn refuse_if_lost(dir: &DataDir, strict: bool) -> Result<(), CatalogError> {
    let path = dir.catalog();
    if path.exists() {
        return Ok(());
    }
    let needs_catalog = |id: &PartitionId| match dir.contents(*id) {
        Ok(Contents::Nothing) => false,
        Ok(Contents::Foreign) => strict,
        _ => true,
    };
    dir.partitions().0.into_iter().find(needs_catalog).map_or(Ok(()), |id| {
        let why = format!("it is missing, and {} holds data", dir.partition(id).display());
        Err(CatalogError::Damaged { path, why })
    })
}

/// A partition as the catalog knows it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Entry {
    pub(crate) id: PartitionId,
    pub(crate) incarnation: u64,
    pub(crate) config: LogConfig,
    pub(crate) follow: Follow,
}

/// What the catalog's thread is to do.
type Job = Box<dyn FnOnce(&Desk) + Send>;

/// The way to the catalog's thread, which does one job after the other; and the catalog in memory,
/// for everybody to read.
#[derive(Debug)]
pub(crate) struct CatalogKeeper {
    model: Arc<RwLock<Model>>,
    /// Counts the changes of the model, so that a snapshot can tell that it is stale.
    pub(crate) changes: Arc<AtomicU64>,
    jobs: Jobs,
    thread: Mutex<Option<JoinHandle<()>>>,
}

/// The queue of the catalog's thread; `None` once closed. A clone does not keep the thread alive.
#[derive(Debug, Clone)]
pub(crate) struct Jobs(Arc<Mutex<Option<SyncSender<Job>>>>);

impl Jobs {
    pub(crate) fn is_closed(&self) -> bool {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).is_none()
    }

    /// Queues `job` behind all others. Never waits.
    pub(crate) fn run(&self, job: impl FnOnce(&Desk) + Send + 'static) -> Result<(), NotTaken> {
        let jobs = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let jobs = jobs.as_ref().ok_or(NotTaken::Closed)?;
        jobs.try_send(Box::new(job)).map_err(|refused| match refused {
            TrySendError::Full(_) => NotTaken::Busy,
            TrySendError::Disconnected(_) => NotTaken::Closed,
        })
    }
}

/// What the catalog's thread works with.
#[derive(Debug)]
pub(crate) struct Desk {
    store: Store,
    model: Arc<RwLock<Model>>,
    /// Counts the changes of the model, so that a snapshot can tell that it is stale.
    changes: Arc<AtomicU64>,
}

/// Why a job was not taken.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum NotTaken {
    Busy,
    Closed,
}

impl Desk {
    fn open(path: &Path, seats: Arc<Seats>, events: Events) -> Result<Desk, CatalogError> {
        let store = Store::open(path, now_us(), events)?;
        let model = Model::load(store.rows()?, seats);
        let mut model =
            model.map_err(|why| CatalogError::Damaged { path: path.to_owned(), why })?;
        // An old copy of the catalog must not reissue the incarnations of the one it replaces.
        model.next_incarnation = model.next_incarnation.max(now_us());
        Ok(Desk { store, model: Arc::new(RwLock::new(model)), changes: Arc::default() })
    }

    /// Makes the change that `plan` comes to: it is durable, and everybody sees it, when this
    /// returns. What has to happen to partitions is left to do.
    pub(crate) fn change<T>(
        &self,
        plan: impl FnOnce(&Model) -> Result<(T, Plan), ChangeError>,
    ) -> Result<(T, Plan), ChangeError> {
        // Nobody else changes the model, so what was planned stays true.
        let (answer, mut plan) = plan(&read(&self.model))?;
        if plan.is_empty() {
            return Ok((answer, plan));
        }
        if self.model().is_tiered {
            plan.rows.extend(plan.ended.iter().map(|it| row::Row::Ended(it.incarnation, true)));
        }
        self.store.commit(&plan.rows, || read(&self.model).rows())?;
        let mut model = self.model.write().unwrap_or_else(PoisonError::into_inner);
        for row in std::mem::take(&mut plan.rows) {
            model.apply(row).expect("the rows of a plan fit the model that it was made of");
        }
        self.changes.fetch_add(1, Ordering::Release);
        drop(model);
        Ok((answer, plan))
    }

    /// Drops the tombstones of completed deletions, which would otherwise delete a directory that
    /// is restored from a backup. The catalog logs a failure.
    pub(crate) fn forget(&self, removed: Vec<Ended>) {
        if !removed.is_empty() {
            let _ = self.change(|_| Ok(((), Plan::default().forgetting(removed))));
        }
    }

    /// Records how many journal files may hold batches.
    pub(crate) fn set_journals(&self, count: u32) -> Result<(), ChangeError> {
        if self.model().journals() != count {
            self.change(|_| Ok(((), Plan::default().with_journals(Some(count)))))?;
        }
        Ok(())
    }

    /// Keeps the ids and incarnations of directories that the catalog does not list from being issued.
    pub(crate) fn reserve(&self, found: &[(PartitionId, Contents)]) {
        let mut model = self.model.write().unwrap_or_else(PoisonError::into_inner);
        for (id, contents) in found {
            model.reserved.insert(*id);
            if let Contents::Incarnation(life @ ..INCARNATION_MAX) = *contents {
                model.next_incarnation = model.next_incarnation.max(life + 1);
            }
        }
    }

    pub(crate) fn model(&self) -> RwLockReadGuard<'_, Model> {
        read(&self.model)
    }
}

fn read(model: &RwLock<Model>) -> RwLockReadGuard<'_, Model> {
    model.read().unwrap_or_else(PoisonError::into_inner)
}

impl CatalogKeeper {
    /// Opens the catalog at `path`, creating it where it is missing. Its groups have no members.
    pub(crate) fn open(
        path: &Path,
        groups: GroupLimits,
        events: &Events,
    ) -> Result<CatalogKeeper, CatalogError> {
        let seats = Arc::new(Seats::new(groups));
        let (opened, answer) = mpsc::channel();
        let (jobs, inbox) = mpsc::sync_channel::<Job>(JOBS_MAX);
        let (file, events) = (path.to_owned(), events.clone());
        let thread = thread::Builder::new()
            .name("corelog-catalog".to_owned())
            .spawn(move || {
                let desk = match contained(|| Desk::open(&file, seats, events)) {
                    Ok(Ok(desk)) => desk,
                    Ok(Err(error)) => return drop(opened.send(Err(error))),
                    // The store's own checks let some damage through, and panic over it later.
                    Err(why) => {
                        return drop(opened.send(Err(CatalogError::Damaged { path: file, why })));
                    }
                };
                let _ = opened.send(Ok((Arc::clone(&desk.model), Arc::clone(&desk.changes))));
                serve(&desk, &inbox);
            })
            .map_err(|source| IoError::new(IoOp::Open, path, source))?;
        let (model, changes) = answer.recv().expect("the thread answers before it ends")?;
        let (jobs, thread) = (Jobs(Arc::new(Mutex::new(Some(jobs)))), Mutex::new(Some(thread)));
        Ok(CatalogKeeper { model, changes, jobs, thread })
    }

    /// What there is now. Held for a look, never across a wait.
    pub(crate) fn model(&self) -> RwLockReadGuard<'_, Model> {
        read(&self.model)
    }

    /// Queues `job` behind all others. Never waits.
    pub(crate) fn run(&self, job: impl FnOnce(&Desk) + Send + 'static) -> Result<(), NotTaken> {
        self.jobs.run(job)
    }

    /// Differs from that of every other catalog whose groups still exist.
    pub(crate) fn identity(&self) -> usize {
        Arc::as_ptr(&self.model).addr()
    }

    pub(crate) fn jobs(&self) -> Jobs {
        self.jobs.clone()
    }

    /// Runs `job` on a catalog that nobody else uses yet, and waits for its result.
    pub(crate) fn run_first<T: Send + 'static>(
        &self,
        job: impl FnOnce(&Desk) -> T + Send + 'static,
    ) -> T {
        let (done, result) = mpsc::channel();
        self.run(move |desk| drop(done.send(job(desk)))).expect("the queue is empty");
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

impl Drop for CatalogKeeper {
    fn drop(&mut self) {
        self.close();
    }
}

fn serve(desk: &Desk, inbox: &Receiver<Job>) {
    for job in inbox {
        // Whoever waits for the job sees its answer's end dropped. A transaction that was open is
        // taken back by the same unwinding.
        let _ = contained(|| job(desk));
    }
}

/// Runs `work`; the message of its panic is the error.
fn contained<T>(work: impl FnOnce() -> T) -> Result<T, String> {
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
mod rotten;
#[cfg(test)]
mod tests;
