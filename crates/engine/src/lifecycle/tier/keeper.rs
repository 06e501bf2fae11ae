//! A thread that keeps the bucket's catalog current, and deletes the objects of ended partitions.

use std::collections::{HashMap, HashSet};
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use corelog_format::tier::{READ_ONLY_FILE, RemoteCatalog, RemotePartition};
use corelog_io::{IoError, IoOp};
use corelog_shard::PartitionId;
use corelog_storage::{Bucket, Ownership, TierError};
use futures_lite::future::{block_on, or};
use futures_timer::Delay;

use super::owner_file;
use super::settings::Tier;
use crate::catalog::{Jobs, now_us};
use crate::data_dir::{Contents, DataDir, read_small};
use crate::lifecycle::backup::catalog;
use crate::observe::Events;

const LOOK_EVERY: Duration = Duration::from_millis(100);
/// How often an unchanged catalog is read, to notice a restore elsewhere.
const CHECK_EVERY: Duration = Duration::from_secs(30);
const RETRY_MAX: Duration = Duration::from_secs(10);
/// Ended partitions whose objects are deleted at a time.
const BURIALS_AT_ONCE: usize = 16;
const FILE_BYTES_MAX: usize = 64 << 20;

/// An engine's standing with its bucket.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct TierStatus {
    /// The bucket has the current catalog and files, so every partition may upload.
    pub is_current: bool,
    /// Another data directory owns the bucket. This engine only reads it until it is restarted.
    pub is_fenced: bool,
    /// The directory was restored read-only, and never writes to the bucket.
    pub is_read_only: bool,
    /// Failed attempts to store the catalog or to delete the objects of ended partitions.
    pub errors: u64,
    /// Deleted or purged partitions whose objects may remain.
    pub ended_partitions: u64,
}

/// The handle of the thread. Dropping it stops the thread.
pub(crate) struct Keeper {
    state: Arc<State>,
    thread: Mutex<Option<(oneshot::Sender<()>, JoinHandle<()>)>>,
}

struct State {
    tier: Tier,
    dir: DataDir,
    ownership: Arc<Ownership>,
    jobs: Jobs,
    changes: Arc<AtomicU64>,
    events: Events,
    /// The count of catalog changes that the bucket has, plus one.
    published: AtomicU64,
    are_files_current: AtomicBool,
    errors: AtomicU64,
    ended: AtomicU64,
}

/// Inode, length and modification time of each of the embedder's files.
type Signature = Vec<Option<(u64, u64, i64, i64)>>;

/// What the thread remembers.
struct Progress {
    bucket: Bucket,
    files: Signature,
    checked: Instant,
    /// When each ended partition was first seen.
    ended: HashMap<u64, Instant>,
}

impl Keeper {
    pub(crate) fn start(
        tier: Tier,
        dir: DataDir,
        ownership: Arc<Ownership>,
        (jobs, changes): (Jobs, Arc<AtomicU64>),
        events: Events,
    ) -> io::Result<Keeper> {
        let (published, are_files_current, errors, ended) = Default::default();
        let state = Arc::new(State {
            tier,
            dir,
            ownership,
            jobs,
            changes,
            events,
            published,
            are_files_current,
            errors,
            ended,
        });
        let ((stop, stopped), kept) = (oneshot::channel::<()>(), Arc::clone(&state));
        let run = move || block_on(or(async { stopped.await.unwrap_or_default() }, kept.run()));
        let thread = thread::Builder::new().name("corelog-bucket".to_owned()).spawn(run)?;
        Ok(Keeper { state, thread: Mutex::new(Some((stop, thread))) })
    }

    /// Ends the thread without waiting for the store.
    pub(crate) fn stop(&self) {
        let thread = self.thread.lock().unwrap_or_else(PoisonError::into_inner).take();
        if let Some((stop, thread)) = thread {
            drop(stop);
            let _ = thread.join();
        }
    }

    pub(crate) fn status(&self) -> TierStatus {
        let (state, is_fenced) = (&self.state, self.state.ownership.is_fenced());
        let are_files_current = state.are_files_current.load(Ordering::Acquire);
        TierStatus {
            is_current: state.has_published_rows() && are_files_current && !is_fenced,
            is_fenced,
            is_read_only: state.dir.root().join(READ_ONLY_FILE).exists(),
            errors: state.errors.load(Ordering::Relaxed),
            ended_partitions: state.ended.load(Ordering::Relaxed),
        }
    }
}

impl Drop for Keeper {
    fn drop(&mut self) {
        self.stop();
    }
}

impl State {
    fn has_published_rows(&self) -> bool {
        self.published.load(Ordering::Acquire) > self.changes.load(Ordering::Acquire)
    }

    async fn run(&self) {
        if self.dir.root().join(READ_ONLY_FILE).exists() {
            return;
        }
        let (location, mut progress) = (self.tier.store.location(), None);
        let mut retry = LOOK_EVERY;
        loop {
            let pause = match self.round(&mut progress).await {
                Ok(pause) => {
                    retry = LOOK_EVERY;
                    pause
                }
                Err(TierError::Closed) => return,
                Err(error @ TierError::Fenced) => return self.events.tier_fenced(location, &error),
                Err(error) => {
                    self.errors.fetch_add(1, Ordering::Relaxed);
                    self.events.tier_catalog_failed(location, &error);
                    retry = (2 * retry).min(RETRY_MAX);
                    retry
                }
            };
            Delay::new(pause).await;
        }
    }

    /// Does what is due, and returns the time until the next look.
    async fn round(&self, progress: &mut Option<Progress>) -> Result<Duration, TierError> {
        let progress = match progress {
            Some(progress) => progress,
            None => {
                let (store, owner) = (self.tier.retrying_store(), owner_file::load(&self.dir)?);
                let bucket = Bucket::new(store, Arc::clone(&self.ownership), owner, now_us());
                let (files, ended) = Default::default();
                progress.insert(Progress { bucket, files, checked: Instant::now(), ended })
            }
        };
        let files = self.signature();
        self.are_files_current.fetch_and(files == progress.files, Ordering::AcqRel);
        if !self.has_published_rows() || !self.are_files_current.load(Ordering::Acquire) {
            self.publish(progress, files).await?;
        } else if progress.checked.elapsed() >= CHECK_EVERY || self.ownership.is_fenced() {
            progress.bucket.check().await?;
            progress.checked = Instant::now();
        }
        let is_due =
            |(_, since): &(&u64, &Instant)| since.elapsed() >= self.tier.delay_of_deletions();
        let due: Vec<u64> = progress
            .ended
            .iter()
            .filter(is_due)
            .map(|(ended, _)| *ended)
            .take(BURIALS_AT_ONCE)
            .collect();
        if due.is_empty() {
            return Ok(LOOK_EVERY);
        }
        progress.bucket.bury(&due).await?;
        for ended in due {
            progress.ended.remove(&ended);
        }
        self.ended.store(progress.ended.len() as u64, Ordering::Relaxed);
        if progress.ended.is_empty() {
            self.publish(progress, self.signature()).await?;
        }
        Ok(Duration::ZERO)
    }

    async fn publish(&self, progress: &mut Progress, files: Signature) -> Result<(), TierError> {
        let changes = self.changes.load(Ordering::Acquire);
        let copy = catalog(&self.jobs).map_err(|_| TierError::Closed)?;
        let remote = RemoteCatalog { files: self.files()?, ..copy.to_remote() };
        drop(copy);
        // An outdated local catalog must not delete what it does not know.
        let is_kept = |p: &RemotePartition| {
            let found = self.dir.contents(PartitionId::new(p.stream, p.topic, p.partition));
            found.is_err() || found.is_ok_and(|found| found == Contents::Incarnation(p.incarnation))
        };
        progress
            .bucket
            .publish(remote, is_kept, |owner| owner_file::store(&self.dir, owner))
            .await?;
        let ended: HashSet<u64> = progress.bucket.ended().collect();
        progress.ended.retain(|incarnation, _| ended.contains(incarnation));
        for incarnation in ended {
            progress.ended.entry(incarnation).or_insert_with(Instant::now);
        }
        (progress.files, progress.checked) = (files, Instant::now());
        self.ended.store(progress.ended.len() as u64, Ordering::Relaxed);
        self.are_files_current.store(true, Ordering::Release);
        if self.published.swap(changes + 1, Ordering::AcqRel) == 0 {
            self.events.tier_started(self.tier.store.location());
        }
        Ok(())
    }

    fn signature(&self) -> Signature {
        let of = |name| fs::metadata(self.dir.root().join(name)).ok();
        let sign = |file: fs::Metadata| (file.ino(), file.len(), file.mtime(), file.mtime_nsec());
        self.tier.files.iter().map(|name| of(name).map(sign)).collect()
    }

    fn files(&self) -> Result<Vec<(String, Vec<u8>)>, IoError> {
        let mut files = Vec::new();
        for name in &self.tier.files {
            let path = self.dir.root().join(name);
            let bytes = read_small(&path, FILE_BYTES_MAX)?;
            if bytes.len() == FILE_BYTES_MAX {
                return Err(IoError::new(IoOp::Read, path, io::ErrorKind::FileTooLarge.into()));
            }
            files.extend((!bytes.is_empty()).then(|| (name.clone(), bytes)));
        }
        Ok(files)
    }
}
