//! An open file: reads and writes through the runtime, everything that may block on a file thread.

use std::cell::Cell;
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::path::Path;
use std::rc::Rc;

use corelog_io::task::then;
use corelog_io::{BLOCK, File, FileId, IoError, IoOp, Open, Spawn};
use rustix::fs::FlockOperation;

use super::disk::{ShardIo, ShardPhase};
use super::fd;
use super::fileops::{self, retry_on_eintr};
use super::handle::Handle;
use super::inflight::{InFlightCounter, InFlightGuard};
use super::shared_sync::SharedSync;
use super::sync_method::SyncMethod;
use super::synced_blocks::SyncedBlocks;
use super::transfer::{CompleteRead, read_all};
use super::volume::Volume;
use super::writer::WritePlan;
use crate::executor::spawn::catch_panic;
use crate::memory::budget::Charge;
use crate::memory::buffer::RealBytes;
use crate::observer::Operation;

/// A file of the real disk. See [`File`] for what its operations promise.
///
/// Every read and write is a task that owns the file and the buffer ([`Runtime::detached`]): a future
/// that is dropped loses the answer, never the operation. On glommio it is a task of the executor
/// from the start, so that glommio's future is polled from one place only: it keeps a clone of the
/// waker for EACH poll and panics at 32,767.
///
/// [`Runtime::detached`]: crate::choice::Runtime::detached
pub struct RealFile {
    file: Rc<OpenFile>,
    id: Option<FileId>,
}

/// What all operations on a file share; the last one closes it.
struct OpenFile {
    /// Taken out only to be closed.
    handle: Option<Handle>,
    path: Rc<Path>,
    open_options: Open,
    /// What it was at the opening, until anything was done.
    len_at_open: Cell<Option<u64>>,
    /// The same until anything but a read was done, of a file that no other handle appends to.
    known_len: Cell<Option<u64>>,
    shard: Rc<ShardIo>,
    volume: Rc<Volume>,
    in_flight: InFlightCounter,
    shared_sync: SharedSync,
    synced_blocks: SyncedBlocks,
}

/// What an operation holds while it runs. The order of the fields is the order of the drops: the
/// file before the count that says it is free.
pub(crate) struct FileOpGuard {
    file: Rc<OpenFile>,
    _file_guard: InFlightGuard,
    _shard_guard: InFlightGuard,
}

impl RealFile {
    /// A file of `len` bytes.
    pub(super) fn new(
        shard: Rc<ShardIo>,
        volume: Rc<Volume>,
        path: &Path,
        handle: Handle,
        open_options: Open,
        len_at_open: u64,
    ) -> RealFile {
        let known_len = Cell::new((open_options.lock || open_options.short).then_some(len_at_open));
        let (in_flight, len_at_open) = (InFlightCounter::default(), Cell::new(Some(len_at_open)));
        let file = OpenFile {
            handle: Some(handle),
            path: path.into(),
            open_options,
            len_at_open,
            known_len,
            shard,
            volume,
            in_flight,
            shared_sync: SharedSync::default(),
            synced_blocks: SyncedBlocks::default(),
        };
        RealFile { file: Rc::new(file), id: None }
    }

    pub(super) fn with_id(self, id: Option<FileId>) -> RealFile {
        RealFile { id, ..self }
    }

    fn begin_operation(&self) -> io::Result<FileOpGuard> {
        self.file.known_len.set(None);
        self.begin_read()
    }

    fn begin_read(&self) -> io::Result<FileOpGuard> {
        self.file.len_at_open.set(None);
        let file = Rc::clone(&self.file);
        let (file_guard, shard_guard) = (file.in_flight.begin(), file.shard.begin_operation()?);
        Ok(FileOpGuard { file, _file_guard: file_guard, _shard_guard: shard_guard })
    }

    fn error(&self, op: IoOp, source: io::Error) -> IoError {
        IoError::new(op, &self.file.path, source)
    }

    async fn on_file_thread<T: Send + 'static>(
        &self,
        op: IoOp,
        job: impl FnOnce(BorrowedFd<'_>) -> io::Result<T> + Send + 'static,
    ) -> Result<T, IoError> {
        let failed = |source| self.error(op, source);
        let op_guard = self.begin_operation().map_err(failed)?;
        let operation = op_guard.start_timing(op, None);
        let done = fd::with_fd(op_guard, job).await;
        operation.end(done.is_err());
        done.map_err(failed)
    }
}

impl OpenFile {
    fn handle(&self) -> &Handle {
        self.handle.as_ref().expect("only the last owner takes it")
    }
}

impl Drop for OpenFile {
    fn drop(&mut self) {
        let Some(handle) = self.handle.take() else { return };
        if self.shard.phase.get() == ShardPhase::Stopped {
            // The executor has left its loop: dropped, the handle closes itself; glommio does it when
            // it is run once more.
            return;
        }
        let (runtime, shard) = (self.shard.runtime, Rc::clone(&self.shard));
        let (volume, open_options, guard) =
            (Rc::clone(&self.volume), self.open_options, shard.in_flight.begin());
        let closing = async move {
            // A dropped handle has nobody to tell.
            let _ = close_idle_file(&shard, &volume, handle, open_options).await;
            drop(guard);
        };
        runtime.queue_task(then(catch_panic(closing), drop));
    }
}

/// Closes a file that has no I/O on its way.
///
/// The last reference to an open file description is dropped on a file thread, unless
/// [`near`](super::near) says that it need not be: it may free the blocks of a removed file, which
/// takes milliseconds for a long one. The lock is released by hand before, as io_uring may keep a
/// reference to the description for a moment after an operation was answered, and whoever opens the
/// file next must find it free.
async fn close_idle_file(
    shard: &ShardIo,
    volume: &Volume,
    handle: Handle,
    open_options: Open,
) -> io::Result<()> {
    if open_options.short && !open_options.lock {
        return handle.close().await;
    }
    let fast_open_dir = shard.fast_open_dir.borrow().clone().filter(|_| volume.device == 0);
    if fast_open_dir.is_some_and(|fast_open_dir| fast_open_dir.can_close(handle.as_fd())) {
        if open_options.lock {
            unlock(handle.as_fd());
        }
        return handle.close().await;
    }
    // No descriptor left for the twin: close on this thread, the lock goes with the description.
    let duplicate = handle.as_fd().try_clone_to_owned().ok();
    let closed = handle.close().await;
    if let Some(duplicate) = duplicate {
        volume
            .file_ops
            .run(move || {
                if open_options.lock {
                    unlock(duplicate.as_fd());
                }
                drop(duplicate);
            })
            .await?;
    }
    closed
}

/// Fails only where there was no lock; closing ends it in any case.
fn unlock(fd: BorrowedFd<'_>) {
    let _ = rustix::fs::flock(fd, FlockOperation::Unlock);
}

impl File for RealFile {
    type Bytes = RealBytes;

    async fn read_at(&self, at: u64, len: usize) -> Result<RealBytes, IoError> {
        let failed = |source| self.error(IoOp::Read, source).at(at);
        check_block_alignment(at, len).map_err(failed)?;
        let charge = self.file.shard.reserve_read_budget(len).await.map_err(failed)?;
        let op_guard = self.begin_read().map_err(failed)?;
        let operation = op_guard.start_timing(IoOp::Read, Some(at));
        let read = async move {
            let read = op_guard.read(at, len, charge).await;
            operation.end(read.is_err());
            read
        };
        self.file.shard.runtime.run_detached(read).await.map_err(failed)
    }

    async fn write_at(&self, bytes: RealBytes, at: u64) -> Result<(), IoError> {
        let failed = |source| self.error(IoOp::Write, source).at(at);
        check_block_alignment(at, bytes.as_ref().len()).map_err(failed)?;
        let op_guard = self.begin_operation().map_err(failed)?;
        let operation = op_guard.start_timing(IoOp::Write, Some(at));
        let plan = op_guard.plan_write(&bytes, at);
        let method = plan.method;
        let write = async move {
            let written = op_guard.write(plan, bytes, at).await;
            operation.end(written.is_err());
            written
        };
        let written = match method {
            SyncMethod::Thread => self.file.shard.runtime.run_detached_cross_thread(write).await,
            _ => self.file.shard.runtime.run_detached(write).await,
        };
        written.map_err(failed)
    }

    fn write_then<S: Spawn>(
        self: &Rc<Self>,
        spawn: &S,
        bytes: RealBytes,
        at: u64,
        then: impl FnOnce(Result<(), IoError>) + 'static,
    ) {
        let (file, path) = (Rc::clone(self), Rc::clone(&self.file.path));
        let failed = move |source| IoError::new(IoOp::Write, &path, source).at(at);
        let begun =
            check_block_alignment(at, bytes.as_ref().len()).and_then(|()| self.begin_operation());
        // The task has no handle, so nobody can drop it before its end: the write may be polled in
        // it, without a task of its own around it. A panic of glommio's must still be an answer: a
        // write that is never answered is waited for for ever.
        spawn.spawn(async move {
            let outcome = match begun {
                Ok(op_guard) => {
                    let operation = op_guard.start_timing(IoOp::Write, Some(at));
                    let plan = op_guard.plan_write(&bytes, at);
                    let write = catch_panic(op_guard.write(plan, bytes, at)).await;
                    let outcome = write.unwrap_or_else(|panic| Err(io::Error::other(panic)));
                    operation.end(outcome.is_err());
                    drop((op_guard, file));
                    outcome
                }
                Err(error) => Err(error),
            };
            then(outcome.map_err(failed));
        });
    }

    async fn sync(&self) -> Result<(), IoError> {
        let failed = |source| self.error(IoOp::Sync, source);
        let op_guard = self.begin_operation().map_err(failed)?;
        // Never repeated, not even for EINTR: the kernel reports a lost write once.
        let operation = op_guard.start_timing(IoOp::Sync, None);
        let sync = async move {
            let _permit = op_guard.volume().acquire_permit().await;
            let sync = async || op_guard.handle().fdatasync().await;
            let synced = match op_guard.file.open_options.dsync {
                // It must not consume the error of a write that waits for its own sync.
                true => op_guard.shared_sync().write_then_sync(async { Ok(()) }, sync).await,
                false => sync().await,
            };
            operation.end(synced.is_err());
            synced
        };
        self.file.shard.runtime.run_detached(sync).await.map_err(failed)
    }

    async fn allocate(&self, len: u64) -> Result<(), IoError> {
        self.extend(0, len).await
    }

    async fn extend(&self, reserved: u64, len: u64) -> Result<(), IoError> {
        self.on_file_thread(IoOp::Allocate, move |fd| fileops::allocate(fd, reserved, len)).await
    }

    async fn set_len(&self, len: u64) -> Result<(), IoError> {
        self.file.synced_blocks.clear();
        self.on_file_thread(IoOp::SetLen, move |fd| {
            retry_on_eintr(|| rustix::fs::ftruncate(fd, len))
        })
        .await
    }

    fn device(&self) -> u64 {
        self.file.volume.device
    }

    fn id(&self) -> Option<FileId> {
        self.id
    }

    async fn is_linked(&self) -> Result<bool, IoError> {
        let is_linked = |fd: BorrowedFd<'_>| Ok(rustix::fs::fstat(fd)?.st_nlink > 1);
        // On a local file system this does not block, and every partition asks at startup.
        if self.device() == 0 && self.file.shard.fast_open_dir.borrow().is_some() {
            return is_linked(self.file.handle().as_fd()).map_err(|e| self.error(IoOp::Open, e));
        }
        self.on_file_thread(IoOp::Open, is_linked).await
    }

    async fn len(&self) -> Result<u64, IoError> {
        // Asked right after the opening, as by everybody who opens many.
        if let Some(len) = self.file.len_at_open.take() {
            return Ok(len);
        }
        // fstat of the descriptor: glommio asks the path, which may be another file by now.
        self.on_file_thread(IoOp::SetLen, move |fd| {
            let stat = rustix::fs::fstat(fd)?;
            u64::try_from(stat.st_size).map_err(io::Error::other)
        })
        .await
    }

    async fn close(self) -> Result<(), IoError> {
        self.file.in_flight.wait_idle().await;
        let path = Rc::clone(&self.file.path);
        let failed = |source| IoError::new(IoOp::Close, &path, source);
        let mut file = Rc::try_unwrap(self.file).map_err(|_| {
            failed(io::Error::other("an operation started while the file was closing"))
        })?;
        let handle = file.handle.take().expect("only the last owner takes it");
        let (shard, volume) = (Rc::clone(&file.shard), Rc::clone(&file.volume));
        let (runtime, open_options, guard) =
            (shard.runtime, file.open_options, shard.in_flight.begin());
        let closing = async move {
            let closed = close_idle_file(&shard, &volume, handle, open_options).await;
            drop(guard);
            closed
        };
        runtime.run_detached_cross_thread(closing).await.map_err(failed)
    }
}

/// O_DIRECT takes whole blocks; and a kernel that gets anything else says only "invalid argument".
fn check_block_alignment(at: u64, len: usize) -> io::Result<()> {
    if len == 0 || !len.is_multiple_of(BLOCK) || !at.is_multiple_of(BLOCK as u64) {
        let text = format!("{len} bytes at {at} are not whole blocks of {BLOCK}");
        return Err(io::Error::new(io::ErrorKind::InvalidInput, text));
    }
    if at.checked_add(len as u64).is_none_or(|end| end > i64::MAX as u64) {
        return Err(io::Error::new(
            io::ErrorKind::InvalidInput,
            "the position exceeds the maximum file size",
        ));
    }
    Ok(())
}

impl FileOpGuard {
    /// The operation, timed until what this answers is dropped.
    fn start_timing(&self, op: IoOp, position: Option<u64>) -> Operation {
        self.file.shard.start_timing(op, &self.file.path, position)
    }

    /// The file; open as long as `self`.
    pub(crate) fn handle(&self) -> &Handle {
        self.file.handle()
    }

    pub(crate) fn shard(&self) -> &ShardIo {
        &self.file.shard
    }

    async fn read(&self, at: u64, len: usize, charge: Charge) -> io::Result<RealBytes> {
        let once = async |at, len| self.handle().read(at, len).await;
        Ok(match read_all(at, len, self.file.known_len.get(), once).await? {
            CompleteRead::Single(piece) => self.shard().buffer_cache.wrap_read(piece, charge),
            CompleteRead::Joined(bytes) => self.shard().buffer_cache.copy_of(&bytes, charge),
        })
    }

    pub(super) fn volume(&self) -> &Volume {
        &self.file.volume
    }

    pub(super) fn shared_sync(&self) -> &SharedSync {
        &self.file.shared_sync
    }

    pub(super) fn synced_blocks(&self) -> &SyncedBlocks {
        &self.file.synced_blocks
    }

    /// Keeps the descriptor open until the result is dropped.
    pub(super) fn keep_open(&self) -> impl Sized + use<> {
        Rc::clone(&self.file)
    }

    fn plan_write(&self, bytes: &RealBytes, at: u64) -> WritePlan {
        let len = bytes.as_ref().len();
        let is_overwrite = self.synced_blocks().covers(&(at..at + len as u64));
        self.volume().writer.plan(self.file.open_options, len, is_overwrite)
    }

    async fn write(&self, plan: WritePlan, bytes: RealBytes, at: u64) -> io::Result<()> {
        let _permit = self.volume().acquire_permit().await;
        self.volume().writer.write(plan, self, &bytes, at).await
    }
}
