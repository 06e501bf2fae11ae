//! A file operation, as an io_uring entry or as a blocking system call, and its completion.
#![allow(unsafe_code, reason = "requests name memory and descriptors: docs/unsafe.md")]

use std::io;
use std::os::fd::RawFd;
use std::time::Duration;

use io_uring::types::{Fd, FsyncFlags};
use io_uring::{opcode, squeue};

pub(super) struct Request {
    pub(super) fd: RawFd,
    /// The file's index in the ring's table, if it is registered.
    pub(super) fixed_file: Option<u32>,
    pub(super) action: Action,
}

#[derive(Clone, Copy)]
pub(super) enum Action {
    Read(Transfer),
    Write(Transfer),
    Fdatasync,
}

#[derive(Clone, Copy)]
pub(super) struct Transfer {
    pub(super) memory: *mut u8,
    pub(super) len: u32,
    pub(super) at: u64,
    /// The memory's index in the ring's table, if it is registered.
    pub(super) fixed: Option<u16>,
}

// SAFETY: the pointer is used only by `perform`, whose caller guarantees access to the memory.
unsafe impl Send for Request {}

impl Request {
    #[inline]
    pub(super) fn entry(&self) -> squeue::Entry {
        let (fd, flags) = match self.fixed_file {
            Some(index) => (Fd(index.cast_signed()), squeue::Flags::FIXED_FILE),
            None => (Fd(self.fd), squeue::Flags::empty()),
        };
        let entry = match self.action {
            Action::Read(Transfer { memory, len, at, fixed }) => match fixed {
                Some(index) => opcode::ReadFixed::new(fd, memory, len, index).offset(at).build(),
                None => opcode::Read::new(fd, memory, len).offset(at).build(),
            },
            Action::Write(Transfer { memory, len, at, fixed }) => match fixed {
                Some(index) => opcode::WriteFixed::new(fd, memory, len, index).offset(at).build(),
                None => opcode::Write::new(fd, memory, len).offset(at).build(),
            },
            Action::Fdatasync => opcode::Fsync::new(fd).flags(FsyncFlags::DATASYNC).build(),
        };
        entry.flags(flags)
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
                Action::Write(Transfer { memory, len, at, .. }) => {
                    libc::pwrite(self.fd, memory.cast(), len as usize, at.cast_signed())
                }
                Action::Fdatasync => libc::fdatasync(self.fd) as isize,
            }
        };
        match result {
            ..0 => -io::Error::last_os_error().raw_os_error().unwrap_or(libc::EIO),
            count => count as i32,
        }
    }
}

/// An operation has ended.
#[derive(Clone, Copy)]
pub(super) struct Ended {
    pub(super) key: u64,
    /// As the kernel says it: a count, or an error's number below zero.
    pub(super) result: i32,
}

/// How long to wait for a completion.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Wait {
    No,
    AtMost(Duration),
    Ever,
}
