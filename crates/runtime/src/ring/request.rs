//! A file operation, as an io_uring entry or as a blocking system call, and its completion.
#![allow(unsafe_code, reason = "requests name memory and descriptors: crates/UNSAFE.md")]

use std::io;
use std::os::fd::{AsRawFd, BorrowedFd, IntoRawFd, OwnedFd, RawFd};
use std::time::Duration;

use io_uring::types::{Fd, FsyncFlags};
use io_uring::{opcode, squeue};

/// An operation whose file and memory stay valid until it has completed. Its creator guarantees that,
/// so the code that queues and performs it is safe. It cannot be copied, and is performed only once.
pub(crate) struct FileIoRequest {
    fd: RawFd,
    device: u64,
    operation: FileOperation,
}

#[derive(Clone, Copy)]
pub(crate) enum FileOperation {
    Read(ReadWriteArgs),
    /// A write, with `RWF_DSYNC` if the flag is true.
    Write(ReadWriteArgs, bool),
    Fdatasync,
}

#[derive(Clone, Copy)]
pub(crate) struct ReadWriteArgs {
    memory: *mut u8,
    len: u32,
    /// The position in the file.
    at: u64,
    /// The memory's index in the ring's table, if it is registered.
    fixed_index: Option<u16>,
}

impl ReadWriteArgs {
    /// Caps `len`, because the kernel transfers less than 2 GiB at a time. The caller sees a short
    /// transfer, and issues another request for the rest.
    pub(crate) fn new(memory: *mut u8, len: usize, at: u64, fixed_index: Option<u16>) -> Self {
        ReadWriteArgs { memory, len: len.min(1 << 30) as u32, at, fixed_index }
    }
}

// SAFETY: the contract of `new` allows any thread to access the memory.
unsafe impl Send for FileIoRequest {}

impl FileIoRequest {
    /// Creates a request for `fd`, which is on `device`.
    ///
    /// # Safety
    ///
    /// Until [`FileIoRequest::perform_blocking`] has returned, or the completion has been taken from
    /// the queue that received the request, `fd` must stay open and the memory must stay valid. If
    /// that never happens, they must stay so for ever. Nothing else may modify the memory meanwhile.
    /// If the request is a read, nothing else may read the memory either.
    pub(crate) unsafe fn new(fd: BorrowedFd<'_>, device: u64, operation: FileOperation) -> Self {
        FileIoRequest { fd: fd.as_raw_fd(), device, operation }
    }

    /// The device, and whether this is a read. They select the I/O threads on the epoll runtime.
    pub(super) fn device_and_is_read(&self) -> (u64, bool) {
        (self.device, matches!(self.operation, FileOperation::Read(_)))
    }

    #[inline]
    pub(super) fn to_submission_entry(&self) -> squeue::Entry {
        let fd = Fd(self.fd);
        match self.operation {
            FileOperation::Read(ReadWriteArgs { memory, len, at, fixed_index }) => {
                match fixed_index {
                    Some(index) => {
                        opcode::ReadFixed::new(fd, memory, len, index).offset(at).build()
                    }
                    None => opcode::Read::new(fd, memory, len).offset(at).build(),
                }
            }
            FileOperation::Write(ReadWriteArgs { memory, len, at, fixed_index }, with_dsync) => {
                let sync = if with_dsync { libc::RWF_DSYNC } else { 0 };
                match fixed_index {
                    Some(index) => opcode::WriteFixed::new(fd, memory, len, index)
                        .offset(at)
                        .rw_flags(sync)
                        .build(),
                    None => opcode::Write::new(fd, memory, len).offset(at).rw_flags(sync).build(),
                }
            }
            FileOperation::Fdatasync => opcode::Fsync::new(fd).flags(FsyncFlags::DATASYNC).build(),
        }
    }

    /// Performs the operation as a blocking call, and returns a value like [`Completion::result`].
    pub(super) fn perform_blocking(self) -> i32 {
        // SAFETY: by the contract of `new`, the descriptor is open, and the memory is valid and free
        // of conflicting accesses.
        let result = unsafe {
            match self.operation {
                FileOperation::Read(ReadWriteArgs { memory, len, at, .. }) => {
                    libc::pread(self.fd, memory.cast(), len as usize, at.cast_signed())
                }
                FileOperation::Write(ReadWriteArgs { memory, len, at, .. }, true) => {
                    let at = at.cast_signed();
                    let piece = libc::iovec { iov_base: memory.cast(), iov_len: len as usize };
                    match libc::pwritev2(self.fd, &piece, 1, at, libc::RWF_DSYNC) {
                        // Some emulators and sandboxes lack `pwritev2`.
                        ..0 if matches!(errno(), libc::ENOSYS | libc::EOPNOTSUPP | libc::EPERM) => {
                            let count = libc::pwrite(self.fd, memory.cast(), len as usize, at);
                            if count > 0 && libc::fdatasync(self.fd) < 0 { -1 } else { count }
                        }
                        count => count,
                    }
                }
                FileOperation::Write(ReadWriteArgs { memory, len, at, .. }, false) => {
                    libc::pwrite(self.fd, memory.cast(), len as usize, at.cast_signed())
                }
                FileOperation::Fdatasync => libc::fdatasync(self.fd) as isize,
            }
        };
        match result {
            ..0 => -errno(),
            count => count as i32,
        }
    }
}

/// Closes `fd` and returns the error, which dropping it would discard.
pub(super) fn close(fd: OwnedFd) -> io::Result<()> {
    // SAFETY: the descriptor is open, and its ownership ends here.
    match unsafe { libc::close(fd.into_raw_fd()) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

fn errno() -> i32 {
    io::Error::last_os_error().raw_os_error().unwrap_or(libc::EIO)
}

/// The outcome of a completed operation.
#[derive(Clone, Copy)]
pub(super) struct Completion {
    pub(super) op_key: u64,
    /// A byte count or a negated errno, as io_uring reports it.
    pub(super) result: i32,
}

/// How long to wait for a completion.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WaitLimit {
    NonBlocking,
    AtMost(Duration),
    Forever,
}
