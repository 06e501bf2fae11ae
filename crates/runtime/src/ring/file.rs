//! A file on the ring executor. Each of its operations is one I/O request.

use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::rc::Rc;

use super::buffer::Buffer;
use super::local_state::{self, LocalExecutorState};
use super::ops::{OwnedOperation, submit_and_wait};
use super::request;

/// An open file on this thread's executor. It is closed once the handle is dropped and all its
/// operations have completed.
pub(crate) struct File {
    inner: Rc<FileInner>,
}

/// The state that a file shares with its operations in flight.
pub(super) struct FileInner {
    fd: OwnedFd,
    pub(super) device: u64,
    pub(super) local: Rc<LocalExecutorState>,
}

impl File {
    /// Wraps `fd`, which is on `device`, for I/O through this thread's executor.
    pub(crate) fn from_fd(fd: OwnedFd, device: u64) -> io::Result<File> {
        let local =
            local_state::current().ok_or_else(|| io::Error::other("the shard has ended"))?;
        Ok(File { inner: Rc::new(FileInner { fd, device, local }) })
    }

    /// Returns the shared state, which operations hold to keep the file open.
    pub(super) fn inner(&self) -> &Rc<FileInner> {
        &self.inner
    }

    /// Reads up to `len` bytes at `at` into the start of `buffer`, and returns the buffer with the
    /// result. The read may be short or interrupted. If the future is dropped, the result is lost,
    /// and a submitted read keeps the buffer until it completes.
    ///
    /// # Panics
    ///
    /// If the buffer is shorter than `len`.
    pub(crate) async fn read_at(
        &self,
        buffer: Buffer,
        at: u64,
        len: usize,
    ) -> (io::Result<usize>, Buffer) {
        match submit_and_wait(&self.inner, OwnedOperation::Read { buffer, len, at }).await {
            (result, OwnedOperation::Read { buffer, .. }) => (result, buffer),
            _ => unreachable!("a read keeps its buffer"),
        }
    }

    /// Writes `bytes[from..]` at `at`, and returns the number of bytes written. The write may be
    /// short or interrupted. `with_dsync` makes it durable. Dropping the future does not cancel it.
    ///
    /// # Panics
    ///
    /// If `bytes[from..]` is empty.
    pub(crate) async fn write(
        &self,
        bytes: &Rc<Buffer>,
        from: usize,
        at: u64,
        with_dsync: bool,
    ) -> io::Result<usize> {
        let write = OwnedOperation::Write { bytes: Rc::clone(bytes), from, at, with_dsync };
        submit_and_wait(&self.inner, write).await.0
    }

    /// Syncs the file's data and length. On success, all earlier completed writes are durable.
    pub(crate) async fn fdatasync(&self) -> io::Result<()> {
        submit_and_wait(&self.inner, OwnedOperation::Fdatasync).await.0.map(|_| ())
    }

    /// Closes the file and returns any error. If operations are in flight, the last of them closes
    /// the file instead, and this returns `Ok`.
    pub(crate) fn close(self) -> io::Result<()> {
        Rc::into_inner(self.inner).map_or(Ok(()), |inner| request::close(inner.fd))
    }
}

impl AsFd for File {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.inner.as_fd()
    }
}

impl AsFd for FileInner {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.fd.as_fd()
    }
}
