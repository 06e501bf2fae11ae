//! A passthrough FUSE file system. Every operation is forwarded to a backing directory, unless a
//! rule injects a fault. O_DIRECT is accepted and the page cache is bypassed, so the engine's
//! requests arrive here unchanged, and the engine sees the replies unchanged.

use std::ffi::OsStr;
use std::fs::{self, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, mpsc};
use std::thread;
use std::time::{Duration, SystemTime};

use fuser::{
    BackgroundSession, Config, Errno, FileHandle, FileType, Filesystem, FopenFlags, Generation,
    INodeNo, InitFlags, KernelConfig, LockOwner, MountOption, OpenFlags, RenameFlags, ReplyAttr,
    ReplyCreate, ReplyData, ReplyDirectory, ReplyEmpty, ReplyEntry, ReplyLseek, ReplyOpen,
    ReplyStatfs, ReplyWrite, Request, TimeOrNow, WriteFlags,
};

use rustix::mount::UnmountFlags;

use super::inodes::InodeTable;
use super::rules::{Delay, FaultAction, Op, Rule, RuleTarget, Rules};

/// How long the kernel may cache names and attributes. Caching is safe because all changes go
/// through the kernel.
const ATTR_CACHE_TTL: Duration = Duration::from_secs(1);
const BLOCK_BYTES: usize = 4096;
/// Bypass the page cache, and send no flush request on close. An exiting process would otherwise
/// wait for a reply from its own FUSE threads, which may already be gone.
const DIRECT_OPEN_FLAGS: FopenFlags = FopenFlags::FOPEN_DIRECT_IO.union(FopenFlags::FOPEN_NOFLUSH);
/// The number of threads that serve kernel requests. A delayed operation waits on a separate
/// thread.
const SERVER_THREADS: usize = 2;

/// A mounted disk that injects faults on demand. Dropping it clears the faults and unmounts it.
///
/// The FUSE threads share no state with the engine and never wait for it, so both can run in one
/// process.
pub struct FuseDisk {
    rules: Arc<Rules>,
    mount_point: PathBuf,
    _session: BackgroundSession,
}

impl FuseDisk {
    /// Mounts the files of `backing` on `point`, both existing directories. Requires root.
    ///
    /// Direct I/O is asynchronous, as with a real disk, so submission does not block. Without
    /// FUSE_ASYNC_DIO, io_uring would do the I/O on the submitting thread, and one stalled
    /// operation would block a whole shard. It would also resume a short transfer at the wrong
    /// position, because FUSE does not advance the file position. The kernel turns a short
    /// asynchronous write into EIO.
    ///
    /// # Errors
    /// If the caller may not mount, or /dev/fuse is missing.
    pub fn mount(backing: &Path, point: &Path) -> io::Result<FuseDisk> {
        FuseDisk::mount_with(backing, point, true)
    }

    /// As [`FuseDisk::mount`], but opening a file with O_DIRECT fails with EINVAL, as on some
    /// network file systems, and other I/O uses the page cache.
    ///
    /// # Errors
    /// As [`FuseDisk::mount`].
    pub fn mount_without_direct_io(backing: &Path, point: &Path) -> io::Result<FuseDisk> {
        FuseDisk::mount_with(backing, point, false)
    }

    fn mount_with(backing: &Path, point: &Path, direct_io: bool) -> io::Result<FuseDisk> {
        let rules = Arc::new(Rules::default());
        let nodes = Mutex::new(InodeTable::new(backing));
        let own = Arc::clone(&rules);
        let inner = PassthroughState { inodes: nodes, rules: own, supports_direct_io: direct_io };
        let mut config = Config::default();
        config.mount_options = vec![MountOption::FSName("corelog-hostile".to_owned())];
        config.n_threads = Some(SERVER_THREADS);
        let session = fuser::spawn_mount(PassthroughFs(Arc::new(inner)), point, &config);
        let session = session.map_err(|error| {
            let text =
                format!("mounting the fault-injecting disk needs root and /dev/fuse: {error}");
            io::Error::new(error.kind(), text)
        })?;
        Ok(FuseDisk { rules, mount_point: point.to_owned(), _session: session })
    }

    /// Activates `rules`, with lower priority than the rules that are already active.
    pub fn inject_faults(&self, rules: &[Rule]) {
        self.rules.activate(rules);
    }

    /// Deactivates all rules and resumes stalled operations.
    pub fn clear_faults(&self) {
        self.rules.deactivate_all();
    }

    /// How often each rule has been applied, including rules that are no longer active.
    #[must_use]
    pub fn hits_per_rule(&self) -> Vec<(Rule, u64)> {
        self.rules.hits_per_rule()
    }

    /// Starts a watchdog that exits the process with an error unless the returned guard is dropped
    /// within `limit`. The error message starts with `what`. A test that hangs is thus reported,
    /// and leaves no mount behind.
    pub fn start_watchdog(&self, limit: Duration, what: impl Into<String>) -> WatchdogGuard {
        let (alive, gone) = mpsc::channel();
        let rules = Arc::clone(&self.rules);
        let point = self.mount_point.clone();
        let what = what.into();
        thread::spawn(move || {
            if gone.recv_timeout(limit) == Err(mpsc::RecvTimeoutError::Timeout) {
                eprintln!("{what}: timed out after {limit:?}; held: {}", rules.stalled_count());
                rules.deactivate_all();
                let _ = Command::new("umount").arg("-l").arg(&point).status();
                std::process::exit(101);
            }
        });
        WatchdogGuard { _cancel_on_drop: alive }
    }

    /// The number of operations that are currently stalled.
    #[must_use]
    pub fn stalled_op_count(&self) -> usize {
        self.rules.stalled_count()
    }
}

/// See [`FuseDisk::start_watchdog`].
#[must_use = "the watchdog stops when dropped"]
pub struct WatchdogGuard {
    _cancel_on_drop: mpsc::Sender<()>,
}

impl Drop for FuseDisk {
    fn drop(&mut self) {
        self.rules.deactivate_all();
        // Unmount lazily, because the kernel closes files shortly after their last user has
        // released them.
        let _ = rustix::mount::unmount(&self.mount_point, UnmountFlags::DETACH);
    }
}

struct PassthroughFs(Arc<PassthroughState>);

struct PassthroughState {
    inodes: Mutex<InodeTable>,
    rules: Arc<Rules>,
    supports_direct_io: bool,
}

impl PassthroughState {
    /// The reply flags for a file that is opened with `flags`.
    fn open_flags(&self, flags: i32) -> Result<FopenFlags, Errno> {
        match self.supports_direct_io {
            true => Ok(DIRECT_OPEN_FLAGS),
            false if flags & libc::O_DIRECT != 0 => Err(Errno::EINVAL),
            false => Ok(FopenFlags::FOPEN_NOFLUSH),
        }
    }

    fn lock_inodes(&self) -> MutexGuard<'_, InodeTable> {
        self.inodes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn rename(&self, from: &Path, to: &Path) -> Result<(), Errno> {
        let mut nodes = self.lock_inodes();
        fs::rename(nodes.backing_path(from), nodes.backing_path(to))?;
        nodes.on_renamed(from, to);
        Ok(())
    }

    fn unlink(&self, path: &Path, dir: bool) -> Result<(), Errno> {
        let mut nodes = self.lock_inodes();
        let real = nodes.backing_path(path);
        if dir {
            fs::remove_dir(real)?
        } else {
            fs::remove_file(real)?
        }
        nodes.on_removed(path);
        Ok(())
    }

    fn make_dir(&self, path: &Path) -> Result<fuser::FileAttr, Errno> {
        let mut nodes = self.lock_inodes();
        fs::create_dir(nodes.backing_path(path))?;
        nodes.look_up_or_create(path.to_owned(), None)
    }

    fn read(
        &self,
        ino: INodeNo,
        at: u64,
        len: usize,
        action: FaultAction,
    ) -> Result<Vec<u8>, Errno> {
        let file = self.lock_inodes().file(ino)?;
        let mut bytes = vec![0; io_len_after_fault(len, action)];
        let mut done = 0;
        while done < bytes.len() {
            match file.read_at(&mut bytes[done..], at + done as u64)? {
                0 => break,
                more => done += more,
            }
        }
        bytes.truncate(done);
        Ok(bytes)
    }

    fn write(
        &self,
        ino: INodeNo,
        at: u64,
        bytes: &[u8],
        action: FaultAction,
    ) -> Result<u32, Errno> {
        let file = self.lock_inodes().file(ino)?;
        let bytes = &bytes[..io_len_after_fault(bytes.len(), action)];
        file.write_all_at(bytes, at)?;
        Ok(bytes.len() as u32)
    }
}

/// How many of `len` bytes to transfer.
fn io_len_after_fault(len: usize, action: FaultAction) -> usize {
    let half = len / 2 / BLOCK_BYTES * BLOCK_BYTES;
    match action {
        FaultAction::ShortTransfer if half > 0 => half,
        FaultAction::UnalignedShortTransfer if half > 0 => half + 512,
        _ => len,
    }
}

impl PassthroughFs {
    /// Evaluates the rules for `op` and calls `act` with the resulting action. A delayed operation
    /// runs on a new thread, so that it blocks no other request.
    fn serve_with_faults(
        &self,
        op: Op,
        target: RuleTarget,
        act: impl FnOnce(&PassthroughState, Result<FaultAction, Errno>) + Send + 'static,
    ) {
        let (wait, action) = self.0.rules.evaluate(op, &target);
        let action = match action {
            FaultAction::Errno(errno) => Err(Errno::from_i32(errno)),
            action => Ok(action),
        };
        if wait == Delay::Immediate {
            return act(&self.0, action);
        }
        let inner = Arc::clone(&self.0);
        thread::spawn(move || {
            inner.rules.wait(wait);
            act(&inner, action);
        });
    }

    fn rule_target(&self, ino: INodeNo) -> RuleTarget {
        self.0.lock_inodes().rule_target(ino)
    }

    /// Like [`PassthroughFs::serve_with_faults`], for operations whose reply carries no data.
    fn serve_with_empty_reply(
        &self,
        op: Op,
        target: RuleTarget,
        reply: ReplyEmpty,
        act: impl FnOnce(&PassthroughState) -> Result<(), Errno> + Send + 'static,
    ) {
        self.serve_with_faults(op, target, move |inner, action| {
            match action.and_then(|_| act(inner)) {
                Ok(()) => reply.ok(),
                Err(error) => reply.error(error),
            }
        });
    }
}

/// Resolves a name in a directory to its path, or replies with the error and returns.
macro_rules! path {
    ($self:ident, $parent:expr, $name:expr, $reply:ident) => {{
        let path = $self.0.lock_inodes().child_path($parent, $name);
        match path {
            Ok(path) => path,
            Err(error) => return $reply.error(error),
        }
    }};
}

impl Filesystem for PassthroughFs {
    fn init(&mut self, _: &Request, config: &mut KernelConfig) -> io::Result<()> {
        // Stalled requests must not keep other requests waiting in the kernel's queue.
        let _ = config.set_max_background(1024);
        let asynchronous = config.add_capabilities(InitFlags::FUSE_ASYNC_DIO);
        asynchronous.map_err(|_| io::Error::other("a kernel with FUSE_ASYNC_DIO is needed"))
    }

    fn lookup(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        let path = path!(self, parent, name, reply);
        self.serve_with_faults(Op::Lookup, RuleTarget::file(&path), move |inner, action| {
            match action.and_then(|_| inner.lock_inodes().look_up_or_create(path, None)) {
                Ok(attr) => reply.entry(&ATTR_CACHE_TTL, &attr, Generation(0)),
                Err(error) => reply.error(error),
            }
        });
    }

    fn forget(&self, _: &Request, ino: INodeNo, _: u64) {
        self.0.lock_inodes().forget(ino);
    }

    fn getattr(&self, _: &Request, ino: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        match self.0.lock_inodes().attr(ino) {
            Ok(attr) => reply.attr(&ATTR_CACHE_TTL, &attr),
            Err(error) => reply.error(error),
        }
    }

    fn setattr(
        &self,
        _: &Request,
        ino: INodeNo,
        _mode: Option<u32>,
        _uid: Option<u32>,
        _gid: Option<u32>,
        size: Option<u64>,
        _atime: Option<TimeOrNow>,
        _mtime: Option<TimeOrNow>,
        _ctime: Option<SystemTime>,
        _fh: Option<FileHandle>,
        _crtime: Option<SystemTime>,
        _chgtime: Option<SystemTime>,
        _bkuptime: Option<SystemTime>,
        _flags: Option<fuser::BsdFileFlags>,
        reply: ReplyAttr,
    ) {
        let send_attr = |attr: Result<fuser::FileAttr, Errno>, reply: ReplyAttr| match attr {
            Ok(attr) => reply.attr(&ATTR_CACHE_TTL, &attr),
            Err(error) => reply.error(error),
        };
        let Some(size) = size else { return send_attr(self.0.lock_inodes().attr(ino), reply) };
        self.serve_with_faults(Op::Truncate, self.rule_target(ino), move |inner, action| {
            let truncate = |_| {
                let file = inner.lock_inodes().file(ino)?;
                file.set_len(size)?;
                inner.lock_inodes().attr(ino)
            };
            send_attr(action.and_then(truncate), reply);
        });
    }

    fn mkdir(&self, _: &Request, parent: INodeNo, name: &OsStr, _: u32, _: u32, reply: ReplyEntry) {
        let path = path!(self, parent, name, reply);
        self.serve_with_faults(Op::MakeDir, RuleTarget::dir(&path), move |inner, action| {
            match action.and_then(|_| inner.make_dir(&path)) {
                Ok(attr) => reply.entry(&ATTR_CACHE_TTL, &attr, Generation(0)),
                Err(error) => reply.error(error),
            }
        });
    }

    fn unlink(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let path = path!(self, parent, name, reply);
        let target = RuleTarget::file(&path);
        self.serve_with_empty_reply(Op::Unlink, target, reply, move |inner| {
            inner.unlink(&path, false)
        });
    }

    fn rmdir(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let path = path!(self, parent, name, reply);
        let target = RuleTarget::dir(&path);
        self.serve_with_empty_reply(Op::Unlink, target, reply, move |inner| {
            inner.unlink(&path, true)
        });
    }

    fn rename(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        newparent: INodeNo,
        newname: &OsStr,
        _: RenameFlags,
        reply: ReplyEmpty,
    ) {
        let from = path!(self, parent, name, reply);
        let to = path!(self, newparent, newname, reply);
        let target = RuleTarget::file(&to);
        self.serve_with_empty_reply(Op::Rename, target, reply, move |inner| {
            inner.rename(&from, &to)
        });
    }

    fn open(&self, _: &Request, ino: INodeNo, flags: OpenFlags, reply: ReplyOpen) {
        let opened = match self.0.open_flags(flags.0) {
            Ok(opened) => opened,
            Err(error) => return reply.error(error),
        };
        self.serve_with_faults(Op::Open, self.rule_target(ino), move |inner, action| match action
            .and_then(|_| inner.lock_inodes().file(ino))
        {
            Ok(_) => reply.opened(FileHandle(0), opened),
            Err(error) => reply.error(error),
        });
    }

    fn opendir(&self, _: &Request, ino: INodeNo, _: OpenFlags, reply: ReplyOpen) {
        self.serve_with_faults(Op::Open, self.rule_target(ino), move |_, action| match action {
            Ok(_) => reply.opened(FileHandle(0), FopenFlags::empty()),
            Err(error) => reply.error(error),
        });
    }

    fn create(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: u32,
        _umask: u32,
        flags: i32,
        reply: ReplyCreate,
    ) {
        let path = path!(self, parent, name, reply);
        let opened = match self.0.open_flags(flags) {
            Ok(opened) => opened,
            Err(error) => return reply.error(error),
        };
        self.serve_with_faults(Op::Create, RuleTarget::file(&path), move |inner, action| {
            let mut how = OpenOptions::new();
            how.read(true).write(true).create(true).mode(mode);
            how.create_new(flags & libc::O_EXCL != 0);
            match action.and_then(|_| inner.lock_inodes().look_up_or_create(path, Some(&how))) {
                Ok(attr) => {
                    reply.created(&ATTR_CACHE_TTL, &attr, Generation(0), FileHandle(0), opened)
                }
                Err(error) => reply.error(error),
            }
        });
    }

    fn read(
        &self,
        _: &Request,
        ino: INodeNo,
        _: FileHandle,
        offset: u64,
        size: u32,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyData,
    ) {
        self.serve_with_faults(Op::Read, self.rule_target(ino), move |inner, action| match action
            .and_then(|action| inner.read(ino, offset, size as usize, action))
        {
            Ok(bytes) => reply.data(&bytes),
            Err(error) => reply.error(error),
        });
    }

    fn write(
        &self,
        _: &Request,
        ino: INodeNo,
        _: FileHandle,
        offset: u64,
        data: &[u8],
        _: WriteFlags,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        let data = data.to_vec();
        self.serve_with_faults(Op::Write, self.rule_target(ino), move |inner, action| match action
            .and_then(|action| inner.write(ino, offset, &data, action))
        {
            Ok(written) => reply.written(written),
            Err(error) => reply.error(error),
        });
    }

    fn fallocate(
        &self,
        _: &Request,
        ino: INodeNo,
        _: FileHandle,
        offset: u64,
        length: u64,
        mode: i32,
        reply: ReplyEmpty,
    ) {
        self.serve_with_empty_reply(Op::Allocate, self.rule_target(ino), reply, move |inner| {
            let file = inner.lock_inodes().file(ino)?;
            let mode = rustix::fs::FallocateFlags::from_bits_retain(mode.cast_unsigned());
            rustix::fs::fallocate(&file, mode, offset, length).map_err(io::Error::from)?;
            Ok(())
        });
    }

    fn flush(&self, _: &Request, _: INodeNo, _: FileHandle, _: LockOwner, reply: ReplyEmpty) {
        reply.ok();
    }

    // Tests on this disk never cut the power, so a sync need not reach the backing device.
    fn fsync(&self, _: &Request, ino: INodeNo, _: FileHandle, data: bool, reply: ReplyEmpty) {
        let op = if data { Op::Fdatasync } else { Op::Fsync };
        self.serve_with_empty_reply(op, self.rule_target(ino), reply, |_| Ok(()));
    }

    fn fsyncdir(&self, _: &Request, ino: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        self.serve_with_empty_reply(Op::SyncDir, self.rule_target(ino), reply, |_| Ok(()));
    }

    fn readdir(
        &self,
        _: &Request,
        ino: INodeNo,
        _: FileHandle,
        offset: u64,
        mut reply: ReplyDirectory,
    ) {
        self.serve_with_faults(Op::List, self.rule_target(ino), move |inner, action| {
            match action.and_then(|_| list_directory(inner, ino)) {
                Ok(entries) => {
                    let rest = entries.iter().enumerate().skip(offset as usize);
                    for (number, (name, kind)) in rest {
                        // The listing needs no real inode numbers: any non-zero value is accepted.
                        if reply.add(INodeNo(u64::MAX), number as u64 + 1, *kind, name) {
                            break;
                        }
                    }
                    reply.ok();
                }
                Err(error) => reply.error(error),
            }
        });
    }

    fn statfs(&self, _: &Request, ino: INodeNo, reply: ReplyStatfs) {
        self.serve_with_faults(Op::StatFs, self.rule_target(ino), move |inner, action| {
            let root = inner.lock_inodes().backing_path(Path::new(""));
            let query = |_| rustix::fs::statvfs(&root).map_err(|e| Errno::from(io::Error::from(e)));
            match action.and_then(query) {
                Ok(stat) => reply.statfs(
                    stat.f_blocks,
                    stat.f_bfree,
                    stat.f_bavail,
                    stat.f_files,
                    stat.f_ffree,
                    BLOCK_BYTES as u32,
                    255,
                    BLOCK_BYTES as u32,
                ),
                Err(error) => reply.error(error),
            }
        });
    }

    fn lseek(
        &self,
        _: &Request,
        ino: INodeNo,
        _: FileHandle,
        offset: i64,
        whence: i32,
        reply: ReplyLseek,
    ) {
        self.serve_with_faults(Op::Seek, self.rule_target(ino), move |inner, action| {
            let seek = |_| {
                let file = inner.lock_inodes().file(ino)?;
                let to = match whence {
                    libc::SEEK_DATA => rustix::fs::SeekFrom::Data(offset.cast_unsigned()),
                    libc::SEEK_HOLE => rustix::fs::SeekFrom::Hole(offset.cast_unsigned()),
                    _ => return Err(Errno::EINVAL),
                };
                Ok(rustix::fs::seek(&*file, to).map_err(io::Error::from)?)
            };
            match action.and_then(seek) {
                Ok(at) => reply.offset(at.cast_signed()),
                Err(error) => reply.error(error),
            }
        });
    }
}

/// The names and types of a directory's entries, sorted by name.
fn list_directory(
    inner: &PassthroughState,
    ino: INodeNo,
) -> Result<Vec<(std::ffi::OsString, FileType)>, Errno> {
    let dir = inner.lock_inodes().backing_dir(ino)?;
    let mut entries = Vec::new();
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let kind = FileType::from_std(entry.file_type()?).ok_or(Errno::EIO)?;
        entries.push((entry.file_name(), kind));
    }
    entries.sort_by(|(a, _), (b, _)| a.cmp(b));
    Ok(entries)
}
