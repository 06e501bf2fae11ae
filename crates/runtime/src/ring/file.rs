//! A file: each of its operations is one request.
#![allow(unsafe_code, reason = "entries that name memory and descriptors: docs/unsafe.md")]

use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, IntoRawFd, OwnedFd};
use std::rc::Rc;

use super::buffer::Buffer;
use super::local::{self, LocalState};
use super::ops::{Op, OpResources};
use super::queues::IoQueues;
use super::request::{Action, Request, Transfer, Wait, capped_len};

/// A transfer of this many bytes gets a system call of its own, so that the device works while the shard
/// copies or verifies the next one.
const IMMEDIATE_SUBMIT_BYTES: usize = 256 << 10;

/// An open file of this thread's executor. It is closed with the last of its operations, and of its
/// handles.
pub(crate) struct File {
    inner: Rc<FileInner>,
}

/// What the operations on a file share.
pub(super) struct FileInner {
    /// Taken out only to be closed.
    fd: Option<OwnedFd>,
    device: u64,
    local: Rc<LocalState>,
}

impl File {
    /// A file whose I/O goes through `fd`, with the executor of this thread.
    pub(crate) fn on_device(fd: OwnedFd, device: u64) -> io::Result<File> {
        let local = local::current().ok_or_else(|| io::Error::other("the shard has ended"))?;
        Ok(File { inner: Rc::new(FileInner { fd: Some(fd), device, local }) })
    }

    /// What its operations keep.
    pub(super) fn inner(&self) -> &Rc<FileInner> {
        &self.inner
    }

    /// Reads up to `len` bytes at `at` to the beginning of `buffer`, and gives it back. May bring
    /// less, or be interrupted. Dropping the future loses the answer and, once the kernel has it,
    /// the buffer.
    ///
    /// # Panics
    ///
    /// Where the buffer is shorter than `len`.
    pub(crate) async fn read_at(
        &self,
        buffer: Buffer,
        at: u64,
        len: usize,
    ) -> (io::Result<usize>, Buffer) {
        assert!(len <= buffer.len(), "a read of {len} bytes to {buffer:?}");
        let (memory, fixed_index) = (buffer.memory().pointer(), buffer.memory().registered_index());
        let read = Action::Read(Transfer { memory, len: capped_len(len), at, fixed_index });
        let resources =
            OpResources { buffer: Some(buffer), bytes: None, file: Rc::clone(&self.inner) };
        // SAFETY: the request names the buffer and the file that are kept.
        let (result, resources) = unsafe { self.run(read, resources) }.await;
        (result, resources.buffer.expect("a read keeps its buffer"))
    }

    /// Writes the bytes from `from` on at `at`, or the beginning of them, and returns their number.
    /// `is_synced` makes them durable. It may be interrupted. Dropping the future does not cancel it.
    ///
    /// # Panics
    ///
    /// Where there are no bytes from `from` on.
    pub(crate) async fn write(
        &self,
        bytes: &Rc<Buffer>,
        from: usize,
        at: u64,
        is_synced: bool,
    ) -> io::Result<usize> {
        assert!(from < bytes.len(), "a write from {from} of {bytes:?}");
        let memory = bytes.memory().pointer().wrapping_add(from);
        let (len, fixed_index) =
            (capped_len(bytes.len() - from), bytes.memory().registered_index());
        let write = Action::Write(Transfer { memory, len, at, fixed_index }, is_synced);
        let (bytes, file) = (Some(Rc::clone(bytes)), Rc::clone(&self.inner));
        // SAFETY: the request names the bytes and the file that are kept.
        unsafe { self.run(write, OpResources { buffer: None, bytes, file }) }.await.0
    }

    /// Syncs the file's data and length; what was written before is durable when it has ended well.
    pub(crate) async fn fdatasync(&self) -> io::Result<()> {
        let resources = OpResources { buffer: None, bytes: None, file: Rc::clone(&self.inner) };
        // SAFETY: the request names the file that is kept, and no memory.
        unsafe { self.run(Action::Fdatasync, resources) }.await.0.map(|_| ())
    }

    /// Closes it, and answers the error of that; where operations are under way, the last of them
    /// closes it, and this says nothing.
    pub(crate) fn close(self) -> io::Result<()> {
        Rc::into_inner(self.inner).map_or(Ok(()), |mut inner| inner.close())
    }

    /// # Safety
    ///
    /// As [`Op::start`].
    async unsafe fn run(
        &self,
        action: Action,
        resources: OpResources,
    ) -> (io::Result<usize>, OpResources) {
        let request = Request { fd: self.as_fd().as_raw_fd(), device: self.inner.device, action };
        let is_large = resources
            .bytes
            .as_deref()
            .or(resources.buffer.as_ref())
            .is_some_and(|it| it.len() >= IMMEDIATE_SUBMIT_BYTES);
        // SAFETY: passed on.
        let op = match unsafe { Op::start(&self.inner.local, request, resources) } {
            Ok(op) => op,
            Err((error, resources)) => return (Err(error), resources),
        };
        if is_large
            && let Some(IoQueues::Uring(ring)) = &mut *self.inner.local.io_queues.borrow_mut()
        {
            // The loop's next call reports a failure.
            let _ = ring.enter(Wait::NonBlocking);
        }
        let (result, resources) = op.await;
        let count = usize::try_from(result);
        (count.map_err(|_| io::Error::from_raw_os_error(-result)), resources)
    }
}

impl AsFd for File {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.inner.fd.as_ref().expect("only the last owner takes it").as_fd()
    }
}

impl FileInner {
    fn close(&mut self) -> io::Result<()> {
        let Some(fd) = self.fd.take() else { return Ok(()) };
        // SAFETY: the number is ours and open, and nobody knows it any more: no operation is under
        // way on it, as each keeps `self`.
        match unsafe { libc::close(fd.into_raw_fd()) } {
            0 => Ok(()),
            _ => Err(io::Error::last_os_error()),
        }
    }
}

impl Drop for FileInner {
    fn drop(&mut self) {
        // A dropped handle has nobody to tell.
        let _ = self.close();
    }
}
