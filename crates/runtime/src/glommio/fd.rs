//! Converts between our descriptors and glommio's files, using raw descriptor numbers.
#![allow(unsafe_code, reason = "glommio's file type takes and gives descriptors by number only")]

use std::io;
use std::mem::ManuallyDrop;
use std::os::fd::{AsRawFd, BorrowedFd, FromRawFd, IntoRawFd, OwnedFd};

use glommio::io::{BufferedFile, DmaFile};
use glommio::net::TcpStream;
use rustix::io::DupFlags;

use super::error::os_error;

/// Returns a glommio file whose I/O goes through the open file description of `fd`.
///
/// glommio can only open by path, which has several problems. It panics if the path has
/// disappeared, queries the file system on the executor's thread, and probes a device through its
/// first file (incorrectly, if that is empty). Its file description would also not be the one that
/// holds our flock.
///
/// So each file starts as a duplicate of `template`, which was opened and probed once. dup3 then
/// atomically points the duplicate's descriptor number at our description. Everything else that
/// glommio stores for a file (its alignment, and whether it can be polled) is a property of the
/// device.
pub(crate) fn dma_file_from_fd(template: &DmaFile, fd: OwnedFd) -> io::Result<DmaFile> {
    let file = template.dup().map_err(os_error)?;
    // SAFETY: the descriptor is open: `file` has just created it and has no I/O on it, and no other
    // code knows its number. `ManuallyDrop` keeps `slot` from closing it, so `file` remains its
    // only owner.
    let mut slot = ManuallyDrop::new(unsafe { OwnedFd::from_raw_fd(file.as_raw_fd()) });
    rustix::io::dup3(&fd, &mut slot, DupFlags::CLOEXEC)?;
    Ok(file)
}

/// The descriptor of `file`.
pub(crate) fn borrow_fd(file: &DmaFile) -> BorrowedFd<'_> {
    // SAFETY: `file` keeps its descriptor open for at least as long as it is borrowed.
    unsafe { BorrowedFd::borrow_raw(file.as_raw_fd()) }
}

/// Returns a glommio stream that owns `fd`, which need not be a socket.
pub(super) fn stream_from_fd(fd: OwnedFd) -> TcpStream {
    // SAFETY: the descriptor is open, and its ownership passes to the stream.
    unsafe { TcpStream::from_raw_fd(fd.into_raw_fd()) }
}

/// Wraps a timerfd so that glommio can read its ticks. The wrapper never closes `fd`; the owner
/// must close it after the executor has been dropped.
pub(crate) fn timerfd_reader(fd: BorrowedFd<'_>) -> ManuallyDrop<BufferedFile> {
    // SAFETY: the descriptor is open, and its owner outlives the executor. Nothing is written
    // through the wrapper, and `ManuallyDrop` keeps it from closing the descriptor.
    ManuallyDrop::new(unsafe { BufferedFile::from_raw_fd(fd.as_raw_fd()) })
}
