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

use corelog_io::{Disk, IoError, IoOp, Lookup, Open};

use super::file::RealFile;
use super::file_system::FileSystem;
use super::fileops;
use super::handle::Adopter;
use super::identity;
use super::inflight::{Flight, InFlight};
use super::near::Near;
use super::volume::Volumes;
use crate::choice::Runtime;
use crate::memory::budget::{Budget, Charge};
use crate::memory::buffer::{Boxes, RealBuf, RealBytes};
use crate::memory::lease::Leases;
use crate::observer::{IoMonitor, IoObserver, Operation};

/// How often a shard that waits for buffers looks whether leases came back: a lease comes back
/// from any thread without waking anybody.
const RECLAIM_EVERY: Duration = Duration::from_micros(500);

/// The disk as one shard sees it. Cheap to clone.
#[derive(Clone)]
pub struct RealDisk {
    io: Rc<ShardIo>,
}

/// What a shard's files share.
pub(crate) struct ShardIo {
    pub(crate) runtime: Runtime,
    volumes: Volumes,
    pub(crate) flights: InFlight,
    pub(crate) phase: Cell<Phase>,
    pub(crate) leases: Leases<RealBytes>,
    write_budget: Budget,
    pub(crate) boxes: Boxes,
    read_budget: Budget,
    /// True while a task looks for leases that came back.
    reclaiming: Cell<bool>,
    /// O_DIRECT handles, or buffered ones.
    direct: bool,
    /// Taken at the end, as `adopter` is: it has a descriptor.
    pub(crate) near: RefCell<Option<Arc<Near>>>,
    /// Taken at the end, to be closed: what a partition that failed has left may keep `self` alive.
    pub(crate) adopter: RefCell<Option<Adopter>>,
    pub(crate) monitor: Rc<IoMonitor>,
    /// Reads that found no buffer free.
    read_waits: Cell<u64>,
}

/// Where the shard is in its life.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Phase {
    /// All operations run.
    Open,
    /// What is in flight ends, nothing new begins: a buffer that the kernel still fills when the
    /// executor is dropped would be freed under it. Files can be closed.
    Ending,
    /// The executor has left its loop, nothing can be spawned.
    Left,
}

/// Limits of a shard's memory, fixed at open.
#[derive(Debug, Clone, Copy)]
pub struct MemoryLimits {
    /// Buffers that [`Disk::alloc`] gives out, frozen ones included.
    pub write_bytes: usize,
    /// Buffers that reads fill.
    pub read_bytes: usize,
    /// Leases out at one time.
    pub lease_slots: usize,
    /// Bytes of buffers that leases hold; a buffer lent twice counts once.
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
    /// Buffer slices that polled records still hold.
    pub leases: usize,
    /// Bytes of the buffers that they pin.
    pub lease_bytes: usize,
    /// How often bytes were copied out because the limits on leases were reached.
    pub copied: u64,
}

impl ShardIo {
    pub(crate) fn new(
        runtime: Runtime,
        volumes: Volumes,
        adopter: Adopter,
        (direct, near): (bool, Option<Arc<Near>>),
        limits: MemoryLimits,
        observer: Rc<dyn IoObserver>,
    ) -> ShardIo {
        ShardIo {
            runtime,
            volumes,
            flights: InFlight::default(),
            phase: Cell::new(Phase::Open),
            leases: Leases::new(limits.lease_slots, limits.lease_bytes),
            write_budget: Budget::new(limits.write_bytes),
            boxes: Boxes::new(runtime),
            read_budget: Budget::new(limits.read_bytes),
            reclaiming: Cell::new(false),
            direct,
            near: RefCell::new(near),
            adopter: RefCell::new(Some(adopter)),
            monitor: IoMonitor::new(observer),
            read_waits: Cell::new(0),
        }
    }

    /// Counts an operation in, or refuses it where the shard is ending.
    pub(crate) fn begin(&self) -> io::Result<Flight> {
        match self.phase.get() {
            Phase::Open => Ok(self.flights.begin()),
            Phase::Ending | Phase::Left => Err(io::Error::other("the shard is shutting down")),
        }
    }

    /// Room for a read of `len` bytes, waited for first come first served.
    pub(crate) async fn read_charge(self: &Rc<Self>, len: usize) -> io::Result<Charge> {
        if let Some(charge) = self.read_budget.try_take(len) {
            return Ok(charge);
        }
        self.read_waits.set(self.read_waits.get() + 1);
        self.leases.reclaim();
        let mut taken = pin!(self.read_budget.take(len));
        let taken = poll_fn(|cx| {
            let taken = taken.as_mut().poll(cx);
            // Only now it stands in the queue: one who looks sooner may see nobody waiting, and go.
            // (A thread that stands still for a moment finds the look's timer due at once.)
            if taken.is_pending() {
                self.reclaim_while_waiting();
            }
            taken
        });
        taken.await.map_err(|over| io::Error::new(io::ErrorKind::InvalidInput, over))
    }

    /// An operation begins: it is timed until what this answers is dropped. While any is under way
    /// somebody looks for such that do not end.
    pub(crate) fn timed(&self, op: IoOp, path: &Rc<Path>, position: Option<u64>) -> Operation {
        self.monitor.begin(self.runtime, op, path, position)
    }

    fn reclaim_while_waiting(self: &Rc<Self>) {
        if self.reclaiming.replace(true) {
            return;
        }
        let this = Rc::clone(self);
        let flight = this.flights.begin();
        self.runtime.queue(async move {
            loop {
                this.runtime.sleep(RECLAIM_EVERY).await;
                this.leases.reclaim();
                if !this.read_budget.has_waiters() {
                    break;
                }
            }
            this.reclaiming.set(false);
            drop(flight);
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

    /// Does `work`, timed.
    async fn timed<T>(
        &self,
        op: IoOp,
        path: &Path,
        work: impl Future<Output = Result<T, IoError>>,
    ) -> Result<T, IoError> {
        let operation = self.io.timed(op, &path.into(), None);
        let result = work.await;
        operation.end(is_news(&result));
        result
    }

    /// Lends `range` of `bytes` to any thread, without a copy where the lease budget allows it.
    pub fn lend(&self, bytes: &RealBytes, range: std::ops::Range<usize>) -> bytes::Bytes {
        self.io.leases.lend(bytes, range)
    }

    /// True where files are opened with O_DIRECT, false where that was refused and buffered
    /// handles stand in.
    #[cfg(test)]
    pub fn is_direct(&self) -> bool {
        self.io.direct
    }

    /// Takes back what other threads have let go of; returns how many leases that were.
    #[cfg(test)]
    pub fn reclaim(&self) -> usize {
        self.io.leases.reclaim()
    }

    /// Bytes held by buffers for writing, and by buffers of reads.
    #[cfg(test)]
    pub fn bytes_held(&self) -> (usize, usize) {
        (self.io.write_budget.used(), self.io.read_budget.used())
    }

    /// What the shard's buffers are used for now. Leases that came back are taken back first.
    pub fn memory(&self) -> MemoryUse {
        let leases = &self.io.leases;
        leases.reclaim();
        MemoryUse {
            write_bytes: self.io.write_budget.used(),
            write_bytes_max: self.io.write_budget.limit(),
            read_bytes: self.io.read_budget.used(),
            read_bytes_max: self.io.read_budget.limit(),
            read_waits: self.io.read_waits.get(),
            leases: leases.out(),
            lease_bytes: leases.bytes_out(),
            copied: leases.copied(),
        }
    }
}

impl Disk for RealDisk {
    type File = RealFile;
    type Buf = RealBuf;
    type Bytes = RealBytes;

    fn alloc(&self, len: usize) -> Option<RealBuf> {
        let io = &self.io;
        RealBuf::alloc(&io.write_budget, &io.boxes, len).or_else(|| {
            io.leases.reclaim();
            RealBuf::alloc(&io.write_budget, &io.boxes, len)
        })
    }

    async fn open(&self, path: &Path, how: Open) -> Result<RealFile, IoError> {
        let (direct, volumes) = (self.io.direct, &self.io.volumes);
        let flags = Open { dsync: volumes.options.opens_with_dsync(how), ..how };
        let opening = async {
            let near = self.io.near.borrow().clone();
            if let Some(opened) = near.and_then(|near| near.open(path, flags)) {
                return opened.map(|opened| (identity::of_file(&opened.0, how), opened, None));
            }
            let (home, ops) = (volumes.home_device, volumes.home.ops.clone());
            let open = move |path: &Path| {
                let opened = fileops::open(path, flags, direct)?;
                let device = rustix::fs::fstat(&opened.0).map_or(home, |stat| stat.st_dev);
                let other =
                    (device != home).then(|| (FileSystem::of(&opened.0), ops.for_device(device)));
                Ok((identity::of_file(&opened.0, how), opened, other))
            };
            volumes.ops(path).run_or_refuse(IoOp::Open, path, open).await
        };
        let (id, (fd, len), other) = self.timed(IoOp::Open, path, opening).await?;
        let volume = volumes.opened(path, other);
        let failed = |source| IoError::new(IoOp::Open, path, source);
        let _opening = self.io.begin().map_err(failed)?;
        let handle = match &*self.io.adopter.borrow() {
            Some(adopter) => adopter.adopt(fd, volume.device),
            None => Err(io::Error::other("the shard has ended")),
        };
        let handle = handle.map_err(failed)?;
        Ok(RealFile::new(Rc::clone(&self.io), volume, path, handle, how, len).with_id(id))
    }

    async fn list(&self, dir: &Path) -> Result<Vec<(OsString, bool)>, IoError> {
        self.timed(IoOp::List, dir, self.io.volumes.ops(dir).run_io(IoOp::List, dir, fileops::list))
            .await
    }

    /// Not timed, so that the I/O statistics of an idle engine stay unchanged.
    async fn look_up(&self, paths: Vec<PathBuf>) -> Vec<Lookup> {
        let Some(first) = paths.first() else { return Vec::new() };
        let (ops, count) = (self.io.volumes.ops(first), paths.len());
        let found = ops.run(move || paths.iter().map(|path| identity::look_up(path)).collect());
        found.await.unwrap_or_else(|_| vec![Lookup::Unknown; count])
    }

    async fn create_dir(&self, dir: &Path) -> Result<(), IoError> {
        let op = IoOp::CreateDir;
        self.timed(op, dir, self.io.volumes.ops(dir).run_io(op, dir, fileops::create_dir)).await
    }

    async fn sync_dir(&self, dir: &Path) -> Result<(), IoError> {
        let op = IoOp::SyncDir;
        self.timed(op, dir, self.io.volumes.ops(dir).run_io(op, dir, fileops::sync_dir)).await
    }

    async fn rename(&self, from: &Path, to: &Path) -> Result<(), IoError> {
        let (op, to) = (IoOp::Rename, to.to_path_buf());
        let rename = move |from: &Path| fileops::rename(from, &to);
        self.timed(op, from, self.io.volumes.ops(from).run_io(op, from, rename)).await
    }

    async fn remove(&self, path: &Path) -> Result<(), IoError> {
        let op = IoOp::Remove;
        self.timed(op, path, self.io.volumes.ops(path).run_io(op, path, fileops::remove)).await
    }

    async fn remove_dir(&self, dir: &Path) -> Result<(), IoError> {
        let op = IoOp::Remove;
        self.timed(op, dir, self.io.volumes.ops(dir).run_io(op, dir, fileops::remove_dir)).await
    }
}

/// An error, and none that is a plain answer: whoever opens a file that may not be there asks whether
/// it is.
pub(crate) fn is_news<T>(result: &Result<T, IoError>) -> bool {
    let is_answer = |error: &IoError| {
        error.is_not_found() || error.source.kind() == io::ErrorKind::AlreadyExists
    };
    result.as_ref().is_err_and(|error| !is_answer(error))
}
