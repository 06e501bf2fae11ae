//! A file operation, as an io_uring entry or as a blocking system call, and its completion.
#![allow(unsafe_code, reason = "requests name memory and descriptors: crates/UNSAFE.md")]

use std::io;
use std::os::fd::{AsRawFd, BorrowedFd, RawFd};
use std::time::Duration;

use io_uring::types::{Fd, FsyncFlags};
use io_uring::{opcode, squeue};

pub(crate) struct FileIoRequest {
    pub(super) fd: RawFd,
    /// Selects the pool of I/O threads on the epoll runtime.
    pub(super) device: u64,
    pub(super) operation: FileOperation,
}

#[derive(Clone, Copy)]
pub(super) enum FileOperation {
    Read(ReadWriteArgs),
    /// A write, with `RWF_DSYNC` if the flag is true.
    Write(ReadWriteArgs, bool),
    Fdatasync,
}

#[derive(Clone, Copy)]
pub(super) struct ReadWriteArgs {
    pub(super) buffer_ptr: *mut u8,
    pub(super) len: u32,
    pub(super) file_position: u64,
    /// The memory's index in the ring's table, if it is registered.
    pub(super) registered_buffer_index: Option<u16>,
}

// SAFETY: on another thread the pointer is dereferenced only by `perform_blocking`, whose caller
// guarantees access to the memory.
unsafe impl Send for FileIoRequest {}

/// Caps the length of one read or write, because the kernel transfers less than 2 GiB at a time.
/// The caller sees a short transfer, and issues another request for the rest.
pub(super) fn capped_transfer_len(len: usize) -> u32 {
    len.min(1 << 30) as u32
}

impl FileIoRequest {
    /// Creates a request that writes from unregistered memory.
    pub(crate) fn write(
        fd: BorrowedFd<'_>,
        bytes: &[u8],
        at: u64,
        with_dsync: bool,
    ) -> FileIoRequest {
        let transfer = ReadWriteArgs {
            buffer_ptr: bytes.as_ptr().cast_mut(),
            len: capped_transfer_len(bytes.len()),
            file_position: at,
            registered_buffer_index: None,
        };
        FileIoRequest {
            fd: fd.as_raw_fd(),
            device: 0,
            operation: FileOperation::Write(transfer, with_dsync),
        }
    }

    #[inline]
    pub(super) fn to_submission_entry(&self) -> squeue::Entry {
        let fd = Fd(self.fd);
        match self.operation {
            FileOperation::Read(ReadWriteArgs {
                buffer_ptr: memory,
                len,
                file_position: at,
                registered_buffer_index: fixed_index,
            }) => match fixed_index {
                Some(index) => opcode::ReadFixed::new(fd, memory, len, index).offset(at).build(),
                None => opcode::Read::new(fd, memory, len).offset(at).build(),
            },
            FileOperation::Write(
                ReadWriteArgs {
                    buffer_ptr: memory,
                    len,
                    file_position: at,
                    registered_buffer_index: fixed_index,
                },
                with_dsync,
            ) => {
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
    ///
    /// # Safety
    ///
    /// The descriptor must be open and the memory must be valid. Nothing else may modify the memory
    /// during the call. If the request is a read, nothing else may read the memory either.
    pub(super) unsafe fn perform_blocking(&self) -> i32 {
        // SAFETY: the caller guarantees that the descriptor is open, and that the memory is valid
        // and free of conflicting accesses.
        let result = unsafe {
            match self.operation {
                FileOperation::Read(ReadWriteArgs {
                    buffer_ptr: memory,
                    len,
                    file_position: at,
                    ..
                }) => libc::pread(self.fd, memory.cast(), len as usize, at.cast_signed()),
                FileOperation::Write(
                    ReadWriteArgs { buffer_ptr: memory, len, file_position: at, .. },
                    true,
                ) => {
                    let piece = libc::iovec { iov_base: memory.cast(), iov_len: len as usize };
                    match libc::pwritev2(self.fd, &piece, 1, at.cast_signed(), libc::RWF_DSYNC) {
                        // Some emulators and sandboxes lack `pwritev2`.
                        ..0 if matches!(errno(), libc::ENOSYS | libc::EOPNOTSUPP | libc::EPERM) => {
                            let count = libc::pwrite(
                                self.fd,
                                memory.cast(),
                                len as usize,
                                at.cast_signed(),
                            );
                            if count > 0 && libc::fdatasync(self.fd) < 0 { -1 } else { count }
                        }
                        count => count,
                    }
                }
                FileOperation::Write(
                    ReadWriteArgs { buffer_ptr: memory, len, file_position: at, .. },
                    false,
                ) => libc::pwrite(self.fd, memory.cast(), len as usize, at.cast_signed()),
                FileOperation::Fdatasync => libc::fdatasync(self.fd) as isize,
            }
        };
        match result {
            ..0 => -errno(),
            count => count as i32,
        }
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
