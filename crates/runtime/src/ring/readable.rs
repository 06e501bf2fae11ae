//! Waits for a descriptor that is not one of the executor's files.

use std::future::Future;
use std::io;
use std::os::fd::BorrowedFd;

use super::file::File;
use super::ops::ReadinessWait;

/// Returns a future that completes when `fd` has data, end-of-file or an error to read, or at once
/// if it already has. The wait starts in this call, on a duplicate of `fd`, and dropping the future
/// cancels it.
///
/// # Errors
/// The process is out of descriptors, or this thread has no executor.
pub(crate) fn wait_until_readable(
    fd: BorrowedFd<'_>,
) -> io::Result<impl Future<Output = ()> + 'static> {
    let op = ReadinessWait::start(File::from_fd(fd.try_clone_to_owned()?, 0)?.inner())?;
    Ok(async move {
        // An error also ends the wait. The caller finds out the actual state by reading the
        // descriptor.
        let _ = op.await;
    })
}
