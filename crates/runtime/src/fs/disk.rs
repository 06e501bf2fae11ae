//! The real disk of a shard: opening files, directories, and the buffers its files use.

use std::cell::{Cell, RefCell};
use std::ffi::OsString;
use std::future::{Future, poll_fn};
use std::io;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use corelog_io::task::boxed;
use corelog_io::{Disk, IoError, IoOp, Lookup, Open};

use super::fast_open::FastOpenDir;
use super::file::RealFile;
use super::file_identity;
use super::file_system::FileSystem;
use super::fileops;
use super::handle::FileHandleFactory;
use super::inflight::{InFlightCounter, InFlightGuard};
use super::known_dirs::KnownDirs;
use super::volume::Volumes;
use crate::memory::budget::{Budget, BudgetCharge};
use crate::memory::buffer::{BufferAllocator, RealBuf, RealBytes};
use crate::memory::lease::Leases;
use crate::observer::{IoMonitor, IoObserver, ObservedOperation};
use crate::runtime_selection::Runtime;

/// How often a shard that is waiting for buffers checks for returned leases. It has to poll,
/// because a thread that returns a lease does not wake the shard.
const LEASE_RECLAIM_INTERVAL: Duration = Duration::from_micros(500);

/// A job for a file thread. Its type is erased, so that the code which runs it is compiled once.
type FileJob<T> = Box<dyn FnOnce(&Path) -> Result<T, IoError> + Send>;

/// The disk as one shard sees it. Cheap to clone.
#[derive(Clone)]
pub struct RealDisk {
    io: Rc<ShardIo>,
}

/// The I/O state that all files of a shard share.
pub(crate) struct ShardIo {
    pub(crate) runtime: Runtime,
    volumes: Volumes,
    pub(crate) in_flight: InFlightCounter,
    pub(crate) phase: Cell<ShardPhase>,
    pub(crate) leases: Rc<Leases>,
    write_buffer_budget: Budget,
    pub(crate) buffer_allocator: BufferAllocator,
    read_buffer_budget: Budget,
    /// Whether a task is periodically reclaiming returned leases.
    is_lease_reclaim_task_running: Cell<bool>,
    /// Whether files are opened with O_DIRECT.
    uses_direct_io: bool,
    /// Set to `None` at shutdown, so that the directory's descriptor is closed even if something
    /// keeps this struct alive.
    pub(crate) fast_open_dir: RefCell<Option<Arc<FastOpenDir>>>,
    /// Taken out at shutdown so that it can be closed even if leftover state of a failed partition
    /// keeps `self` alive.
    pub(crate) handle_factory: RefCell<Option<FileHandleFactory>>,
    pub(crate) monitor: Rc<IoMonitor>,
    /// The number of reads that had to wait for a buffer.
    read_buffer_wait_count: Cell<u64>,
}

/// How far the shard's shutdown has progressed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ShardPhase {
    /// All operations are allowed.
    Running,
    /// Operations in flight complete and files can be closed, but new operations are refused.
    /// Otherwise dropping the executor could free a buffer that the kernel is still filling.
    FinishingInFlightIo,
    /// The executor's event loop has exited, so no task can be spawned.
    Stopped,
}

/// A shard's memory limits, fixed when the engine opens.
#[derive(Debug, Clone, Copy)]
pub struct MemoryLimits {
    /// The limit on the bytes of buffers from [`Disk::alloc`]. A buffer still counts after it has
    /// been frozen into immutable bytes.
    pub write_bytes: usize,
    /// The limit on read buffers.
    pub read_bytes: usize,
    /// The maximum number of outstanding leases.
    pub lease_slots: usize,
    /// The limit on the bytes of buffers that leases hold. A buffer that is lent twice counts once.
    pub lease_bytes: usize,
}

/// A shard's buffer usage.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct MemoryUse {
    /// Bytes of write buffers, including those cached for readers.
    pub write_bytes: usize,
    /// The limit on `write_bytes`.
    pub write_bytes_max: usize,
    /// Bytes of read buffers.
    pub read_bytes: usize,
    /// The limit on `read_bytes`.
    pub read_bytes_max: usize,
    /// Reads that had to wait for a buffer.
    pub read_waits: u64,
    /// The number of leases: buffer slices that polled records still hold.
    pub leases: usize,
    /// Bytes of the buffers that leases keep alive.
    pub lease_bytes: usize,
    /// How often bytes were copied out because the limits on leases were reached.
    pub copied: u64,
}

impl ShardIo {
    pub(crate) fn new(
        runtime: Runtime,
        volumes: Volumes,
        handle_factory: FileHandleFactory,
        (direct, fast_open_dir): (bool, Option<Arc<FastOpenDir>>),
        limits: MemoryLimits,
        observer: Rc<dyn IoObserver>,
    ) -> ShardIo {
        ShardIo {
            runtime,
            volumes,
            in_flight: InFlightCounter::default(),
            phase: Cell::new(ShardPhase::Running),
            leases: Rc::new(Leases::new(limits.lease_slots, limits.lease_bytes)),
            write_buffer_budget: Budget::new(limits.write_bytes),
            buffer_allocator: BufferAllocator::new(runtime),
            read_buffer_budget: Budget::new(limits.read_bytes),
            is_lease_reclaim_task_running: Cell::new(false),
            uses_direct_io: direct,
            fast_open_dir: RefCell::new(fast_open_dir),
            handle_factory: RefCell::new(Some(handle_factory)),
            monitor: IoMonitor::new(observer),
            read_buffer_wait_count: Cell::new(0),
        }
    }

    /// Counts a new operation as in flight, or refuses it if the shard is shutting down.
    pub(crate) fn begin_operation(&self) -> io::Result<InFlightGuard> {
        match self.phase.get() {
            ShardPhase::Running => Ok(self.in_flight.begin()),
            ShardPhase::FinishingInFlightIo | ShardPhase::Stopped => {
                Err(io::Error::other("the shard is shutting down"))
            }
        }
    }

    /// Reserves read budget for `len` bytes. If none is free, waits in FIFO order.
    pub(crate) async fn reserve_read_budget(
        self: &Rc<Self>,
        len: usize,
    ) -> io::Result<BudgetCharge> {
        // The read then reuses a buffer that a consumer has just returned, which is still in the
        // CPU's cache.
        self.leases.reclaim_returned();
        if let Some(charge) = self.read_buffer_budget.try_reserve(len) {
            return Ok(charge);
        }
        self.read_buffer_wait_count.set(self.read_buffer_wait_count.get() + 1);
        let mut taken = pin!(self.read_buffer_budget.reserve(len));
        let taken = poll_fn(|cx| {
            let taken = taken.as_mut().poll(cx);
            // Start the task that reclaims leases only after this read has joined the wait queue.
            // That task exits if it finds no waiters, and its first check can happen immediately if
            // the thread is preempted for longer than its timer.
            if taken.is_pending() {
                self.start_lease_reclaim_task();
            }
            taken
        });
        taken.await.map_err(|over| io::Error::new(io::ErrorKind::InvalidInput, over))
    }

    /// Starts timing an operation, until the returned guard is dropped. While any operation is in
    /// flight, a background task checks for operations that hang.
    pub(crate) fn start_timing(
        &self,
        op: IoOp,
        path: &Rc<Path>,
        position: Option<u64>,
    ) -> ObservedOperation {
        self.monitor.begin_operation(self.runtime, op, path, position)
    }

    fn start_lease_reclaim_task(self: &Rc<Self>) {
        if self.is_lease_reclaim_task_running.replace(true) {
            return;
        }
        let this = Rc::clone(self);
        let guard = this.in_flight.begin();
        self.runtime.queue_task(async move {
            loop {
                this.runtime.sleep(LEASE_RECLAIM_INTERVAL).await;
                this.leases.reclaim_returned();
                if !this.read_buffer_budget.has_waiters() {
                    break;
                }
            }
            this.is_lease_reclaim_task_running.set(false);
            drop(guard);
        });
    }
}

impl RealDisk {
    pub(crate) fn new(io: Rc<ShardIo>) -> RealDisk {
        RealDisk { io }
    }

    /// The observer that [`RuntimeOptions::io_observer`](crate::RuntimeOptions) created for this shard.
    pub fn observer(&self) -> &Rc<dyn IoObserver> {
        &self.io.monitor.observer
    }

    /// Runs `work` and records its duration.
    async fn run_and_record_latency<T>(
        &self,
        op: IoOp,
        path: &Path,
        work: impl Future<Output = Result<T, IoError>>,
    ) -> Result<T, IoError> {
        let operation = self.io.start_timing(op, &path.into(), None);
        let result = work.await;
        operation.end(is_unexpected_io_error(&result));
        result
    }

    /// Runs `job` on a file thread of `path`'s volume, and records its duration.
    async fn run_on_file_thread<T: Send + 'static>(
        &self,
        op: IoOp,
        path: &Path,
        job: impl FnOnce(&KnownDirs, &Path) -> Result<T, IoError> + Send + 'static,
    ) -> Result<T, IoError> {
        let threads = self.io.volumes.file_threads_for(path);
        let known = self.io.volumes.known_dirs.clone();
        let job: FileJob<T> = Box::new(move |path| job(&known, path));
        let work = threads.run_io(op, path, job);
        boxed(self.run_and_record_latency(op, path, work)).await
    }

    /// The body of [`Disk::open`].
    async fn open_file(&self, path: &Path, open_options: Open) -> Result<RealFile, IoError> {
        let direct = self.io.uses_direct_io;
        let volumes = &self.io.volumes;
        let flags = Open { dsync: volumes.options.opens_with_dsync(open_options), ..open_options };
        let opening = async {
            let fast_open_dir = self.io.fast_open_dir.borrow().clone();
            if let Some(opened) = fast_open_dir
                .and_then(|fast_open_dir| fast_open_dir.open_and_stat_if_path_cached(path, flags))
            {
                return opened.map(|opened| (opened, None));
            }
            let primary_device = volumes.data_dir_device;
            let ops = volumes.data_dir_volume.file_threads.clone();
            let known = volumes.known_dirs.clone();
            let open = move |path: &Path| {
                let (fd, stat) = fileops::open_and_stat(&known, path, flags, direct)?;
                let other = (stat.device != primary_device)
                    .then(|| (FileSystem::of_file(&fd), ops.for_device(stat.device)));
                Ok(((fd, stat), other))
            };
            volumes.file_threads_for(path).run_unless_all_threads_hang(IoOp::Open, path, open).await
        };
        let ((fd, stat), other) = self.run_and_record_latency(IoOp::Open, path, opening).await?;
        let id = file_identity::file_id_if_required(&stat, open_options);
        let volume = volumes.register_opened_file(path, other);
        let failed = |source| IoError::new(IoOp::Open, path, source);
        let _opening = self.io.begin_operation().map_err(failed)?;
        let handle = match &*self.io.handle_factory.borrow() {
            Some(handle_factory) => handle_factory.handle_from_fd(fd, volume.device),
            None => Err(io::Error::other("the shard has ended")),
        };
        let handle = handle.map_err(failed)?;
        Ok(RealFile::new(Rc::clone(&self.io), volume, path, handle, open_options, stat.len)
            .with_id(id))
    }

    /// Lends `range` of `bytes` to any thread. The bytes are copied only if the lease budget is
    /// exhausted.
    pub fn lend(&self, bytes: &RealBytes, range: std::ops::Range<usize>) -> bytes::Bytes {
        self.io.leases.lend(bytes, range)
    }

    /// Whether files are opened with O_DIRECT. False if the file system refused it and buffered I/O
    /// is used instead.
    #[cfg(test)]
    pub fn is_direct(&self) -> bool {
        self.io.uses_direct_io
    }

    /// Reclaims the leases that other threads have dropped, and returns their number.
    #[cfg(test)]
    pub fn reclaim(&self) -> usize {
        self.io.leases.reclaim_returned()
    }

    /// Returns the bytes in use by write buffers and by read buffers.
    #[cfg(test)]
    pub fn bytes_held(&self) -> (usize, usize) {
        (self.io.write_buffer_budget.used_bytes(), self.io.read_buffer_budget.used_bytes())
    }

    /// Returns the shard's current buffer usage, after reclaiming returned leases.
    pub fn memory(&self) -> MemoryUse {
        let leases = &self.io.leases;
        leases.reclaim_returned();
        MemoryUse {
            write_bytes: self.io.write_buffer_budget.used_bytes(),
            write_bytes_max: self.io.write_buffer_budget.limit_bytes(),
            read_bytes: self.io.read_buffer_budget.used_bytes(),
            read_bytes_max: self.io.read_buffer_budget.limit_bytes(),
            read_waits: self.io.read_buffer_wait_count.get(),
            leases: leases.outstanding_count(),
            lease_bytes: leases.outstanding_bytes(),
            copied: leases.fallback_copy_count(),
        }
    }
}

impl Disk for RealDisk {
    type File = RealFile;
    type Buf = RealBuf;
    type Bytes = RealBytes;

    fn alloc(&self, len: usize) -> Option<RealBuf> {
        let io = &self.io;
        RealBuf::alloc(&io.write_buffer_budget, &io.buffer_allocator, len).or_else(|| {
            io.leases.reclaim_returned();
            RealBuf::alloc(&io.write_buffer_budget, &io.buffer_allocator, len)
        })
    }

    async fn open(&self, path: &Path, open_options: Open) -> Result<RealFile, IoError> {
        boxed(self.open_file(path, open_options)).await
    }

    async fn list(&self, dir: &Path) -> Result<Vec<(OsString, bool)>, IoError> {
        self.run_on_file_thread(IoOp::List, dir, fileops::list_dir_with_non_file_flag).await
    }

    /// Unlike other operations, this is not recorded in the I/O statistics. It runs periodically,
    /// and would make an idle engine appear to be doing I/O.
    async fn look_up(&self, paths: Vec<PathBuf>) -> Vec<Lookup> {
        let Some(first) = paths.first() else { return Vec::new() };
        let ops = self.io.volumes.file_threads_for(first);
        let count = paths.len();
        let found = ops
            .run(move || paths.iter().map(|path| file_identity::look_up_file_id(path)).collect());
        found.await.unwrap_or_else(|_| vec![Lookup::Unknown; count])
    }

    async fn free_fraction(&self, dir: &Path) -> Option<f64> {
        let path = dir.to_path_buf();
        let threads = self.io.volumes.file_threads_for(dir);
        let disk = threads.run(move || rustix::fs::statvfs(path)).await.ok()?.ok()?;
        (disk.f_blocks > 0).then(|| disk.f_bavail as f64 / disk.f_blocks as f64)
    }

    async fn create_dir(&self, dir: &Path) -> Result<(), IoError> {
        self.run_on_file_thread(IoOp::CreateDir, dir, fileops::create_dir).await
    }

    async fn sync_dir(&self, dir: &Path) -> Result<(), IoError> {
        self.run_on_file_thread(IoOp::SyncDir, dir, fileops::sync_dir).await
    }

    async fn rename(&self, from: &Path, to: &Path) -> Result<(), IoError> {
        let to = to.to_path_buf();
        let rename = move |known: &KnownDirs, from: &Path| fileops::rename(known, from, &to);
        self.run_on_file_thread(IoOp::Rename, from, rename).await
    }

    async fn remove(&self, path: &Path) -> Result<(), IoError> {
        self.run_on_file_thread(IoOp::Remove, path, fileops::remove).await
    }

    async fn remove_dir(&self, dir: &Path) -> Result<(), IoError> {
        self.run_on_file_thread(IoOp::Remove, dir, fileops::remove_dir).await
    }
}

/// Whether `result` counts as an I/O failure. "Not found" and "already exists" do not, because
/// callers open files to find out whether they exist.
pub(crate) fn is_unexpected_io_error<T>(result: &Result<T, IoError>) -> bool {
    let is_expected = |error: &IoError| {
        error.is_not_found() || error.source.kind() == io::ErrorKind::AlreadyExists
    };
    result.as_ref().is_err_and(|error| !is_expected(error))
}
