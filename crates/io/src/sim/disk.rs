//! The simulated disk: the operations of [`Disk`].

use std::cell::RefCell;
use std::ffi::OsString;
use std::io;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use super::Rng;
use super::clock::SimClock;
use super::executor::Executor;
use super::fault::errno;
use super::file::SimFile;
use super::file_content::FileContent;
use super::state::{DiskState, FileHandle, OpCompletion, OpOutcome, stale_handle_error};
use super::submit::{DiskRequest, all_or_nothing_effect};
use super::tree::Node;
use crate::aligned::{AlignedBuf, AlignedBytes, BufPool};
use crate::{BLOCK, Disk, IoError, IoOp, Open};

/// The fill byte of a new buffer. It is not zero, so that tests catch code that fails to zero its
/// padding.
const NEW_BUFFER_FILL_BYTE: u8 = 0xa5;

/// An in-memory disk. The [module documentation](super) describes its durability model. Clones
/// share the same disk.
#[derive(Clone)]
pub struct SimDisk {
    pub(super) inner: Rc<SimDiskInner>,
}

pub(super) struct SimDiskInner {
    pub(super) executor: Rc<Executor>,
    pub(super) clock: SimClock,
    pub(super) state: RefCell<DiskState>,
    pub(super) write_buffers: BufPool,
    pub(super) read_buffers: BufPool,
}

fn os_error<T>(errno: i32) -> io::Result<T> {
    Err(io::Error::from_raw_os_error(errno))
}

impl SimDisk {
    pub(super) fn new(executor: Rc<Executor>, clock: SimClock, rng: Rng) -> Self {
        SimDisk {
            inner: Rc::new(SimDiskInner {
                executor,
                clock,
                state: RefCell::new(DiskState::new(rng)),
                write_buffers: BufPool::new(usize::MAX),
                read_buffers: BufPool::new(usize::MAX),
            }),
        }
    }

    /// Records a contract violation by the caller, and panics. The code under test may catch the
    /// panic, so [`Sim`](super::Sim) also reports the recorded violation at the end of the run.
    pub(super) fn panic_on_contract_violation(&self, what: String) -> ! {
        if let Ok(mut state) = self.inner.state.try_borrow_mut() {
            state.contract_violations.push(what.clone());
        }
        panic!("the caller broke the contract of the disk: {what}");
    }
}

impl Disk for SimDisk {
    type File = SimFile;
    type Buf = AlignedBuf;
    type Bytes = AlignedBytes;

    fn alloc(&self, len: usize) -> Option<AlignedBuf> {
        if len == 0 || !len.is_multiple_of(BLOCK) {
            self.panic_on_contract_violation(format!(
                "alloc({len}): not a non-zero multiple of {BLOCK}"
            ));
        }
        self.inner.write_buffers.alloc_filled(len, NEW_BUFFER_FILL_BYTE)
    }

    async fn open(&self, path: &Path, how: Open) -> Result<SimFile, IoError> {
        let disk = self.clone();
        let owned: Rc<Path> = Rc::from(path);
        // `awaited` is dropped with this future, which lets the operation detect that it was
        // cancelled. A cancelled open must not create a handle, because nothing could close it.
        let awaited = Rc::new(());
        let waiter = Rc::downgrade(&awaited);
        let effect = move |state: &mut DiskState, completion| {
            let handle = complete_open(state, completion, &owned, how, waiter.strong_count() != 0)?;
            Ok(handle.map(|handle| SimFile::new(disk, handle, owned)))
        };
        let result = self
            .submit(&DiskRequest::on_path(IoOp::Open, path), all_or_nothing_effect(effect))
            .await;
        drop(awaited);
        match result {
            Ok(Ok(file)) => Ok(file),
            Ok(Err(locked)) => Err(IoError::new(IoOp::Lock, path, locked)),
            Err(error) => Err(IoError::new(IoOp::Open, path, error)),
        }
    }

    async fn list(&self, dir: &Path) -> Result<Vec<(OsString, bool)>, IoError> {
        let path = dir.to_path_buf();
        self.submit_atomic(DiskRequest::on_path(IoOp::List, dir), move |state, _| {
            let dir = state.tree.resolve_dir(&path)?;
            let mut names = state.tree.list_with_dir_or_link_flag(dir)?;
            // Shuffle the names, so that callers cannot rely on an order.
            for last in (1..names.len()).rev() {
                names.swap(last, state.rng.index(last + 1));
            }
            Ok(names)
        })
        .await
    }

    async fn create_dir(&self, dir: &Path) -> Result<(), IoError> {
        let path = dir.to_path_buf();
        self.submit_atomic(DiskRequest::on_path(IoOp::CreateDir, dir), move |state, _| {
            if let Ok(ino) = state.tree.resolve_path(&path) {
                return match state.tree.node(ino) {
                    Some(Node::Dir { .. }) => Ok(()),
                    _ => os_error(errno::EEXIST),
                };
            }
            let (parent, name) = state.tree.resolve_parent_and_name(&path)?;
            let now = state.next_seq();
            state.tree.create(parent, name, Node::empty_dir(), now);
            Ok(())
        })
        .await
    }

    async fn sync_dir(&self, dir: &Path) -> Result<(), IoError> {
        let path = dir.to_path_buf();
        let is_full = {
            let state = self.inner.state.borrow();
            state.handles_by_id.len() >= state.limits.open_files_max
        };
        if is_full {
            // A directory has to be opened to be synced.
            let source = std::io::Error::from_raw_os_error(errno::EMFILE);
            return Err(IoError::new(IoOp::Open, path, source));
        }
        // Resolve the path at submission, so that a concurrent rename does not change which
        // directory is synced.
        let found = self.inner.state.borrow().tree.resolve_dir(dir);
        let request = DiskRequest::on_path(IoOp::SyncDir, dir);
        self.submit(&request, move |state, completion| match found {
            Ok(dir) => state.complete_sync_dir(dir, completion),
            Err(error) => Err(error),
        })
        .await
        .map_err(|e| IoError::new(IoOp::SyncDir, path, e))
    }

    async fn rename(&self, from: &Path, to: &Path) -> Result<(), IoError> {
        let old: PathBuf = from.into();
        let new: PathBuf = to.into();
        let request =
            DiskRequest { rename_target: Some(to), ..DiskRequest::on_path(IoOp::Rename, from) };
        self.submit_atomic(request, move |state, _| {
            let now = state.next_seq();
            if let Some(replaced) = state.tree.rename(&old, &new, now)? {
                state.on_unlinked(replaced);
            }
            Ok(())
        })
        .await
    }

    async fn remove(&self, path: &Path) -> Result<(), IoError> {
        let removed_path = path.to_path_buf();
        self.submit_atomic(DiskRequest::on_path(IoOp::Remove, path), move |state, _| {
            let ino = state.tree.resolve_path(&removed_path)?;
            if matches!(state.tree.node(ino), Some(Node::Dir { .. })) {
                return os_error(errno::EISDIR);
            }
            let (dir, name) = state.tree.resolve_parent_and_name(&removed_path)?;
            let now = state.next_seq();
            if let Some(ino) = state.tree.unlink(dir, name, now) {
                state.on_unlinked(ino);
            }
            Ok(())
        })
        .await
    }

    async fn remove_dir(&self, dir: &Path) -> Result<(), IoError> {
        let removed_path = dir.to_path_buf();
        self.submit_atomic(DiskRequest::on_path(IoOp::Remove, dir), move |state, _| {
            let ino = state.tree.resolve_path(&removed_path)?;
            match state.tree.node(ino) {
                Some(Node::Dir { .. })
                    if state.tree.list_with_dir_or_link_flag(ino)?.is_empty() => {}
                Some(Node::Dir { .. }) => return os_error(errno::ENOTEMPTY),
                _ => return os_error(errno::ENOTDIR),
            }
            let (dir, name) = state.tree.resolve_parent_and_name(&removed_path)?;
            let now = state.next_seq();
            state.tree.unlink(dir, name, now);
            Ok(())
        })
        .await
    }
}

/// Applies an open operation. Returns the handle's id, or `Ok(Err(_))` if the file is locked.
fn complete_open(
    state: &mut DiskState,
    completion: OpCompletion,
    path: &Path,
    how: Open,
    is_caller_waiting: bool,
) -> io::Result<Result<u64, io::Error>> {
    if state.handles_by_id.len() >= state.limits.open_files_max {
        return os_error(errno::EMFILE);
    }
    let (dir, name) = state.tree.resolve_parent_and_name(path)?;
    let ino = match (state.tree.child(dir, name), how.create_new) {
        (Some(_), true) => return os_error(errno::EEXIST),
        (None, false) => return os_error(errno::ENOENT),
        (Some(ino), false) => match state.tree.node(ino) {
            Some(Node::File(_)) => ino,
            Some(Node::Dir { .. }) => return os_error(errno::EISDIR),
            Some(Node::Symlink) | None => return os_error(errno::ELOOP),
        },
        (None, true) => {
            let now = state.next_seq();
            state.tree.create(dir, name, Node::File(FileContent::default()), now)
        }
    };
    if !is_caller_waiting || matches!(completion.outcome, OpOutcome::Crashed { .. }) {
        return Err(stale_handle_error()); // The file may have been created, but no caller is left to receive the handle.
    }
    if how.lock && state.lock_holder_by_inode.contains_key(&ino) {
        return Ok(Err(io::Error::from_raw_os_error(errno::EAGAIN)));
    }
    let id = state.next_op_or_handle_id();
    if how.lock {
        state.lock_holder_by_inode.insert(ino, id);
    }
    let is_writable = how.write || how.create_new;
    state.handles_by_id.insert(
        id,
        FileHandle { ino, is_writable, dsync: how.dsync, in_flight_op_count: 0, closed: false },
    );
    Ok(Ok(id))
}
