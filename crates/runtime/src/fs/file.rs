//! An open file. Reads and writes go through the runtime, and all calls that may block run on a
//! file thread.

use std::cell::Cell;
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::path::Path;
use std::rc::Rc;

use corelog_io::task::{boxed, then};
use corelog_io::{BLOCK, File, FileId, IoError, IoOp, Open, Spawn};
use rustix::fs::FlockOperation;

use super::disk::{ShardIo, ShardPhase};
use super::fd;
use super::file_stat::FileStat;
use super::fileops::{self, retry_on_eintr};
use super::handle::RuntimeFileHandle;
use super::inflight::{InFlightCounter, InFlightGuard};
use super::short_io::{FullReadData, read_all};
use super::sync_coalescer::SyncCoalescer;
use super::sync_method::SyncMethod;
use super::synced_blocks::SyncedBlocks;
use super::volume::Volume;
use super::writer::WritePlan;
use crate::executor::spawn::catch_panic;
use crate::memory::budget::BudgetCharge;
use crate::memory::buffer::RealBytes;
use crate::observer::ObservedOperation;

/// A file on the real disk. See [`File`] for the guarantees of its operations.
///
/// Every read and write is a task that owns the file and the buffer. Dropping the future loses the
/// result, but the operation still completes.
///
/// On glommio the operation is always spawned as a separate task, so that the caller's unrelated
/// wake-ups do not poll glommio's I/O future. That future stores a clone of the waker on every
/// poll, and panics at 32,767 clones.
pub struct RealFile {
    file: Rc<OpenFile>,
    id: Option<FileId>,
}

/// The state that all operations on a file share. Dropping the last reference closes the file.
struct OpenFile {
    /// `None` only while the file is being closed.
    handle: Option<RuntimeFileHandle>,
    path: Rc<Path>,
    open_options: Open,
    /// The file's length when it was opened. Cleared by the first operation.
    len_at_open: Cell<Option<u64>>,
    /// The file's length when it was opened, if no other handle appends to it. Cleared by the first
    /// operation that is not a read.
    len_if_unmodified: Cell<Option<u64>>,
    shard_io: Rc<ShardIo>,
    volume: Rc<Volume>,
    in_flight: InFlightCounter,
    sync_coalescer: SyncCoalescer,
    synced_blocks: SyncedBlocks,
}

/// Keeps the file open and counts an operation as in flight. The field order matters: the file
/// reference must be dropped before the counters report that the file is idle.
pub(crate) struct FileOpGuard {
    file: Rc<OpenFile>,
    _file_in_flight_guard: InFlightGuard,
    _shard_in_flight_guard: InFlightGuard,
}

impl RealFile {
    /// Wraps `handle`, an open file that is `len_at_open` bytes long.
    pub(super) fn new(
        shard: Rc<ShardIo>,
        volume: Rc<Volume>,
        path: &Path,
        handle: RuntimeFileHandle,
        open_options: Open,
        len_at_open: u64,
    ) -> RealFile {
        let known_len = Cell::new((open_options.lock || open_options.short).then_some(len_at_open));
        let in_flight = InFlightCounter::default();
        let len_at_open = Cell::new(Some(len_at_open));
        let file = OpenFile {
            handle: Some(handle),
            path: path.into(),
            open_options,
            len_at_open,
            len_if_unmodified: known_len,
            shard_io: shard,
            volume,
            in_flight,
            sync_coalescer: SyncCoalescer::default(),
            synced_blocks: SyncedBlocks::default(),
        };
        RealFile { file: Rc::new(file), id: None }
    }

    pub(super) fn with_id(self, id: Option<FileId>) -> RealFile {
        RealFile { id, ..self }
    }

    fn begin_operation(&self) -> io::Result<FileOpGuard> {
        self.file.len_if_unmodified.set(None);
        self.begin_read()
    }

    fn begin_read(&self) -> io::Result<FileOpGuard> {
        self.file.len_at_open.set(None);
        FileOpGuard::begin(Rc::clone(&self.file))
    }

    fn error(&self, op: IoOp, source: io::Error) -> IoError {
        IoError::new(op, &self.file.path, source)
    }

    async fn close_when_idle(self) -> Result<(), IoError> {
        self.file.in_flight.wait_idle().await;
        let path = Rc::clone(&self.file.path);
        let failed = |source| IoError::new(IoOp::Close, &path, source);
        let mut file = Rc::try_unwrap(self.file).map_err(|_| {
            failed(io::Error::other("an operation started while the file was closing"))
        })?;
        let handle = file.handle.take().expect("only the last owner takes it");
        let shard = Rc::clone(&file.shard_io);
        let volume = Rc::clone(&file.volume);
        let runtime = shard.runtime;
        let open_options = file.open_options;
        let guard = shard.in_flight.begin();
        let closing = async move {
            let closed = boxed(close_idle_file(&shard, &volume, handle, open_options)).await;
            drop(guard);
            closed
        };
        runtime.run_detached_with_remote_wakes(closing).await.map_err(failed)
    }

    async fn run_on_file_thread<T: Send + 'static>(
        &self,
        op: IoOp,
        job: impl FnOnce(BorrowedFd<'_>) -> io::Result<T> + Send + 'static,
    ) -> Result<T, IoError> {
        let failed = |source| self.error(op, source);
        let op_guard = self.begin_operation().map_err(failed)?;
        let operation = op_guard.start_timing(op, None);
        // Erased, so that the rest is compiled once per type of result.
        let job: Box<dyn FnOnce(BorrowedFd<'_>) -> io::Result<T> + Send> = Box::new(job);
        let done = boxed(fd::run_on_file_thread_with_fd(op_guard, job)).await;
        operation.end(done.is_err());
        done.map_err(failed)
    }
}

impl OpenFile {
    fn handle(&self) -> &RuntimeFileHandle {
        self.handle.as_ref().expect("only the last owner takes it")
    }
}

impl Drop for OpenFile {
    fn drop(&mut self) {
        let Some(handle) = self.handle.take() else { return };
        if self.shard_io.phase.get() == ShardPhase::Stopped {
            // The event loop has exited, so no task can be spawned. Dropping the handle closes it;
            // glommio does that when its executor runs once more.
            return;
        }
        let runtime = self.shard_io.runtime;
        let shard = Rc::clone(&self.shard_io);
        let volume = Rc::clone(&self.volume);
        let open_options = self.open_options;
        let guard = shard.in_flight.begin();
        let closing = async move {
            // There is no caller to report an error to.
            let _ = boxed(close_idle_file(&shard, &volume, handle, open_options)).await;
            drop(guard);
        };
        runtime.queue_task(then(catch_panic(closing), drop));
    }
}

/// Closes a file that has no I/O in flight.
///
/// Dropping the last reference to an open file description may free the blocks of a removed file,
/// which takes milliseconds for a large one. It therefore happens on a file thread, unless
/// [`fast_open`](super::fast_open) finds that unnecessary. The lock is released explicitly first:
/// io_uring may briefly keep a reference to the description after an operation has completed, and
/// the next open must find the file unlocked.
async fn close_idle_file(
    shard: &ShardIo,
    volume: &Volume,
    handle: RuntimeFileHandle,
    open_options: Open,
) -> io::Result<()> {
    if open_options.short && !open_options.lock {
        return handle.close().await;
    }
    let fast_open_dir = shard.fast_open_dir.borrow().clone().filter(|_| volume.device == 0);
    if fast_open_dir
        .is_some_and(|fast_open_dir| fast_open_dir.can_close_without_blocking(handle.as_fd()))
    {
        if open_options.lock {
            unlock(handle.as_fd());
        }
        return handle.close().await;
    }
    // Keep a duplicate descriptor, so that the final, possibly slow close happens on a file thread.
    // If duplicating fails for lack of descriptors, the close below is the final one, and also
    // releases the flock.
    let duplicate = handle.as_fd().try_clone_to_owned().ok();
    let closed = handle.close().await;
    if let Some(duplicate) = duplicate {
        volume
            .file_threads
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

/// Releases the flock. An error means that there was no lock, and closing releases it in any case.
fn unlock(fd: BorrowedFd<'_>) {
    let _ = rustix::fs::flock(fd, FlockOperation::Unlock);
}

impl File for RealFile {
    type Bytes = RealBytes;

    async fn read_at(&self, at: u64, len: usize) -> Result<RealBytes, IoError> {
        let failed = |source| self.error(IoOp::Read, source).at(at);
        check_block_alignment(at, len).map_err(failed)?;
        let charge = self.file.shard_io.reserve_read_budget(len).await.map_err(failed)?;
        let op_guard = self.begin_read().map_err(failed)?;
        let operation = op_guard.start_timing(IoOp::Read, Some(at));
        let read = async move {
            let read = op_guard.read(at, len, charge).await;
            operation.end(read.is_err());
            read
        };
        self.file.shard_io.runtime.run_detached(read).await.map_err(failed)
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
            SyncMethod::Thread => {
                self.file.shard_io.runtime.run_detached_with_remote_wakes(write).await
            }
            _ => self.file.shard_io.runtime.run_detached(write).await,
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
        let file = Rc::clone(self);
        let path = Rc::clone(&self.file.path);
        let failed = move |source| IoError::new(IoOp::Write, &path, source).at(at);
        let begun =
            check_block_alignment(at, bytes.as_ref().len()).and_then(|()| self.begin_operation());
        // The spawned task cannot be cancelled, so the write needs no `run_detached` to protect it
        // from being dropped. A panic inside glommio must still be caught and passed to `then` as
        // an error, or the caller would wait for ever.
        spawn.spawn_unerased(async move {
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
        // Never retried, not even after EINTR, because the kernel reports a lost write only once.
        let operation = op_guard.start_timing(IoOp::Sync, None);
        let sync = async move {
            let _permit = op_guard.volume().acquire_write_permit().await;
            let sync = async || op_guard.handle().fdatasync().await;
            let synced = match op_guard.file.open_options.dsync {
                // The kernel reports a write-back error to only one sync. Go through the coalescer,
                // so that concurrent durable writes also see an error that this sync receives.
                true => op_guard.sync_coalescer().write_then_sync(async { Ok(()) }, sync).await,
                false => sync().await,
            };
            operation.end(synced.is_err());
            synced
        };
        self.file.shard_io.runtime.run_detached(sync).await.map_err(failed)
    }

    async fn allocate(&self, len: u64) -> Result<(), IoError> {
        self.extend(0, len).await
    }

    async fn extend(&self, reserved: u64, len: u64) -> Result<(), IoError> {
        self.run_on_file_thread(IoOp::Allocate, move |fd| fileops::preallocate(fd, reserved, len))
            .await
    }

    async fn set_len(&self, len: u64) -> Result<(), IoError> {
        self.file.synced_blocks.clear();
        self.run_on_file_thread(IoOp::SetLen, move |fd| {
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
        let is_linked = |fd: BorrowedFd<'_>| Ok(FileStat::read(fd)?.link_count > 1);
        // If the shard has a `fast_open_dir`, device 0 (the data directory's file system) is ext2,
        // ext3 or ext4, where fstat does not block. Avoid the round trip to a file thread there,
        // because every partition calls this at startup.
        if self.device() == 0 && self.file.shard_io.fast_open_dir.borrow().is_some() {
            return is_linked(self.file.handle().as_fd()).map_err(|e| self.error(IoOp::Open, e));
        }
        self.run_on_file_thread(IoOp::Open, is_linked).await
    }

    async fn free_bytes(&self) -> Result<u64, IoError> {
        self.run_on_file_thread(IoOp::Allocate, |fd| {
            let disk = rustix::fs::fstatvfs(fd)?;
            Ok(disk.f_bavail.saturating_mul(disk.f_frsize))
        })
        .await
    }

    async fn len(&self) -> Result<u64, IoError> {
        // The length is usually queried right after opening, so this saves a trip to a file thread
        // when many files are opened.
        if let Some(len) = self.file.len_at_open.take() {
            return Ok(len);
        }
        self.run_on_file_thread(IoOp::SetLen, len_by_descriptor).await
    }

    async fn close(self) -> Result<(), IoError> {
        boxed(self.close_when_idle()).await
    }
}

/// Checks that the range consists of whole blocks, as O_DIRECT requires. The kernel would report
/// only "invalid argument".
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

/// Uses the descriptor. glommio would query the path, which may refer to another file by now.
fn len_by_descriptor(fd: BorrowedFd<'_>) -> io::Result<u64> {
    Ok(FileStat::read(fd)?.len)
}

impl FileOpGuard {
    fn begin(file: Rc<OpenFile>) -> io::Result<FileOpGuard> {
        let file_guard = file.in_flight.begin();
        let shard_guard = file.shard_io.begin_operation()?;
        Ok(FileOpGuard {
            file,
            _file_in_flight_guard: file_guard,
            _shard_in_flight_guard: shard_guard,
        })
    }

    /// Starts timing the operation, until the returned guard is dropped.
    fn start_timing(&self, op: IoOp, position: Option<u64>) -> ObservedOperation {
        self.file.shard_io.start_timing(op, &self.file.path, position)
    }

    /// Returns the file's handle, which stays open as long as `self` exists.
    pub(crate) fn handle(&self) -> &RuntimeFileHandle {
        self.file.handle()
    }

    pub(crate) fn shard_io(&self) -> &ShardIo {
        &self.file.shard_io
    }

    async fn read(&self, at: u64, len: usize, charge: BudgetCharge) -> io::Result<RealBytes> {
        let once = async |at, len| self.handle().read(at, len).await;
        let current_len = async || {
            let op_guard = FileOpGuard::begin(Rc::clone(&self.file))?;
            boxed(fd::run_on_file_thread_with_fd(op_guard, len_by_descriptor)).await
        };
        Ok(match read_all(at, len, self.file.len_if_unmodified.get(), current_len, once).await? {
            FullReadData::FromOneCall(piece) => {
                self.shard_io().buffer_allocator.wrap_read_data(piece, charge)
            }
            FullReadData::Concatenated(bytes) => {
                self.shard_io().buffer_allocator.copy_of(&bytes, charge)
            }
        })
    }

    pub(super) fn volume(&self) -> &Volume {
        &self.file.volume
    }

    pub(super) fn sync_coalescer(&self) -> &SyncCoalescer {
        &self.file.sync_coalescer
    }

    pub(super) fn synced_blocks(&self) -> &SyncedBlocks {
        &self.file.synced_blocks
    }

    /// Keeps the descriptor open until the result is dropped.
    pub(super) fn keep_open_guard(&self) -> impl Sized + use<> {
        Rc::clone(&self.file)
    }

    fn plan_write(&self, bytes: &RealBytes, at: u64) -> WritePlan {
        let len = bytes.as_ref().len();
        let is_overwrite = self.synced_blocks().covers(&(at..at + len as u64));
        self.volume().writer.plan_write(self.file.open_options, len, is_overwrite)
    }

    async fn write(&self, plan: WritePlan, bytes: RealBytes, at: u64) -> io::Result<()> {
        let _permit = self.volume().acquire_write_permit().await;
        self.volume().writer.write(plan, self, &bytes, at).await
    }
}
