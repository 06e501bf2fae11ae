//! A file on the ring executor. Each of its operations is one I/O request.
#![allow(unsafe_code, reason = "entries that name memory and descriptors: crates/UNSAFE.md")]

use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, IntoRawFd, OwnedFd};
use std::rc::Rc;

use super::buffer::Buffer;
use super::local_state::{self, LocalExecutorState};
use super::ops::{OpFuture, OpResources};
use super::queues::IoBackend;
use super::request::{FileIoRequest, FileOperation, ReadWriteArgs, WaitLimit, capped_transfer_len};
use crate::fs::file_system::FileSystemKind;

/// A transfer of at least this many bytes is submitted at once with its own system call, so that
/// the device works while the shard copies or verifies the next one.
const IMMEDIATE_SUBMIT_MIN_BYTES: usize = 256 << 10;

/// An open file on this thread's executor. It is closed once the handle is dropped and all its
/// operations have completed.
pub(crate) struct File {
    inner: Rc<FileInner>,
}

/// The state that a file shares with its operations in flight.
pub(super) struct FileInner {
    /// Taken out only to be closed.
    fd: Option<OwnedFd>,
    device: u64,
    local: Rc<LocalExecutorState>,
}

impl File {
    /// Wraps `fd`, which is on `device`, for I/O through this thread's executor.
    pub(crate) fn from_fd(fd: OwnedFd, device: u64) -> io::Result<File> {
        let local =
            local_state::current().ok_or_else(|| io::Error::other("the shard has ended"))?;
        Ok(File { inner: Rc::new(FileInner { fd: Some(fd), device, local }) })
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
        assert!(len <= buffer.len(), "a read of {len} bytes to {buffer:?}");
        let memory = buffer.memory().pointer();
        let fixed_index = buffer.memory().registered_buffer_index();
        let read = FileOperation::Read(ReadWriteArgs {
            buffer_ptr: memory,
            len: capped_transfer_len(len),
            file_position: at,
            registered_buffer_index: fixed_index,
        });
        let resources = OpResources {
            read_destination: Some(buffer),
            write_source: None,
            file: Rc::clone(&self.inner),
        };
        // SAFETY: the request refers only to the buffer and the file that `resources` holds.
        let (result, resources) = unsafe { self.submit_and_wait(read, resources) }.await;
        (result, resources.read_destination.expect("a read keeps its buffer"))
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
        assert!(from < bytes.len(), "a write from {from} of {bytes:?}");
        let memory = bytes.memory().pointer().wrapping_add(from);
        let len = capped_transfer_len(bytes.len() - from);
        let fixed_index = bytes.memory().registered_buffer_index();
        let write = FileOperation::Write(
            ReadWriteArgs {
                buffer_ptr: memory,
                len,
                file_position: at,
                registered_buffer_index: fixed_index,
            },
            with_dsync,
        );
        let bytes = Some(Rc::clone(bytes));
        let file = Rc::clone(&self.inner);
        // SAFETY: the request refers only to the bytes and the file that the `OpResources` hold.
        unsafe {
            self.submit_and_wait(
                write,
                OpResources { read_destination: None, write_source: bytes, file },
            )
        }
        .await
        .0
    }

    /// Syncs the file's data and length. On success, all earlier completed writes are durable.
    pub(crate) async fn fdatasync(&self) -> io::Result<()> {
        let resources = OpResources {
            read_destination: None,
            write_source: None,
            file: Rc::clone(&self.inner),
        };
        // SAFETY: the request refers only to the file that `resources` holds, and to no memory.
        unsafe { self.submit_and_wait(FileOperation::Fdatasync, resources) }.await.0.map(|_| ())
    }

    /// Closes the file and returns any error. If operations are in flight, the last of them closes
    /// the file instead, and this returns `Ok`.
    pub(crate) fn close(self) -> io::Result<()> {
        Rc::into_inner(self.inner).map_or(Ok(()), |mut inner| inner.close())
    }

    /// Submits `action` and waits for its result.
    ///
    /// # Safety
    ///
    /// The same contract as for [`OpFuture::start`].
    async unsafe fn submit_and_wait(
        &self,
        action: FileOperation,
        resources: OpResources,
    ) -> (io::Result<usize>, OpResources) {
        let request = || FileIoRequest {
            fd: self.as_fd().as_raw_fd(),
            device: self.inner.device,
            operation: action,
        };
        let is_large = resources
            .write_source
            .as_deref()
            .or(resources.read_destination.as_ref())
            .is_some_and(|it| it.len() >= IMMEDIATE_SUBMIT_MIN_BYTES);
        // SAFETY: the caller upholds the contract of `OpFuture::start`.
        let op = match unsafe { OpFuture::start(&self.inner.local, request(), resources) } {
            Ok(op) => op,
            Err((error, resources)) => return (Err(error), resources),
        };
        if is_large
            && let Some(IoBackend::Uring(ring)) = &mut *self.inner.local.io_backend.borrow_mut()
        {
            // The event loop's next call to `submit_and_wait` reports any failure.
            let _ = ring.submit_and_wait(WaitLimit::NonBlocking);
        }
        let (mut result, resources) = op.await;
        if result == -libc::ECANCELED && FileSystemKind::of_file(self).never_reports_cancellation()
        {
            // Requests are not linked, and are not cancelled while a task awaits them. So io_uring
            // could not start a worker, and the request has not run. In particular, a sync has
            // consumed no error. Without a thread to spare, the shard performs it.
            // SAFETY: `resources` still holds the request's memory and file, and the kernel has
            // released them.
            result = unsafe { request().perform_blocking() };
        }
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
        // SAFETY: we own the open descriptor, and nothing else uses it any more. No operation is in
        // flight on it, because each operation holds a reference to `self`.
        match unsafe { libc::close(fd.into_raw_fd()) } {
            0 => Ok(()),
            _ => Err(io::Error::last_os_error()),
        }
    }
}

impl Drop for FileInner {
    fn drop(&mut self) {
        // There is no caller to report an error to.
        let _ = self.close();
    }
}
