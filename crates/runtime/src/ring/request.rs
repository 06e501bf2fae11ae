//! A file operation, as an io_uring entry or as a blocking system call, and its completion.
#![allow(unsafe_code, reason = "requests name memory and descriptors: docs/unsafe.md")]

use std::io;
use std::os::fd::{AsRawFd, BorrowedFd, RawFd};
use std::time::Duration;

use io_uring::types::{Fd, FsyncFlags};
use io_uring::{opcode, squeue};

pub(crate) struct Request {
    pub(super) fd: RawFd,
    /// Selects the I/O threads on epoll.
    pub(super) device: u64,
    pub(super) action: Action,
}

#[derive(Clone, Copy)]
pub(super) enum Action {
    Read(Transfer),
    /// With `RWF_DSYNC` if true.
    Write(Transfer, bool),
    Fdatasync,
}

#[derive(Clone, Copy)]
pub(super) struct Transfer {
    pub(super) memory: *mut u8,
    pub(super) len: u32,
    pub(super) at: u64,
    /// The memory's index in the ring's table, if it is registered.
    pub(super) fixed_index: Option<u16>,
}

// SAFETY: the pointer is used only by `perform`, whose caller guarantees access to the memory.
unsafe impl Send for Request {}

/// The kernel moves less than 2 GiB per call; the caller requests the rest again.
pub(super) fn capped_len(len: usize) -> u32 {
    len.min(1 << 30) as u32
}

impl Request {
    /// A write of memory that is not registered.
    pub(crate) fn write(fd: BorrowedFd<'_>, bytes: &[u8], at: u64, is_synced: bool) -> Request {
        let transfer = Transfer {
            memory: bytes.as_ptr().cast_mut(),
            len: capped_len(bytes.len()),
            at,
            fixed_index: None,
        };
        Request { fd: fd.as_raw_fd(), device: 0, action: Action::Write(transfer, is_synced) }
    }

    #[inline]
    pub(super) fn entry(&self) -> squeue::Entry {
        let fd = Fd(self.fd);
        match self.action {
            Action::Read(Transfer { memory, len, at, fixed_index }) => match fixed_index {
                Some(index) => opcode::ReadFixed::new(fd, memory, len, index).offset(at).build(),
                None => opcode::Read::new(fd, memory, len).offset(at).build(),
            },
            Action::Write(Transfer { memory, len, at, fixed_index }, is_synced) => {
                let sync = if is_synced { libc::RWF_DSYNC } else { 0 };
                match fixed_index {
                    Some(index) => opcode::WriteFixed::new(fd, memory, len, index)
                        .offset(at)
                        .rw_flags(sync)
                        .build(),
                    None => opcode::Write::new(fd, memory, len).offset(at).rw_flags(sync).build(),
                }
            }
            Action::Fdatasync => opcode::Fsync::new(fd).flags(FsyncFlags::DATASYNC).build(),
        }
    }

    /// Blocks until the operation completes, and returns what [`Ended::result`] describes.
    ///
    /// # Safety
    ///
    /// The descriptor is open and the memory is valid. Nothing else modifies the memory meanwhile,
    /// or reads that of a read.
    pub(super) unsafe fn perform(&self) -> i32 {
        // SAFETY: guaranteed by the caller.
        let result = unsafe {
            match self.action {
                Action::Read(Transfer { memory, len, at, .. }) => {
                    libc::pread(self.fd, memory.cast(), len as usize, at.cast_signed())
                }
                Action::Write(Transfer { memory, len, at, .. }, true) => {
                    let piece = libc::iovec { iov_base: memory.cast(), iov_len: len as usize };
                    match libc::pwritev2(self.fd, &piece, 1, at.cast_signed(), libc::RWF_DSYNC) {
                        // Some emulators and sandboxes lack the call.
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
                Action::Write(Transfer { memory, len, at, .. }, false) => {
                    libc::pwrite(self.fd, memory.cast(), len as usize, at.cast_signed())
                }
                Action::Fdatasync => libc::fdatasync(self.fd) as isize,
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

/// An operation has ended.
#[derive(Clone, Copy)]
pub(super) struct Completion {
    pub(super) key: u64,
    /// As the kernel says it: a count, or an error's number below zero.
    pub(super) result: i32,
}

/// How long to wait for a completion.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Wait {
    NonBlocking,
    AtMost(Duration),
    Forever,
}
