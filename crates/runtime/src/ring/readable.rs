//! Waits for a descriptor that is not one of the executor's files.
#![allow(unsafe_code, reason = "entries that name descriptors: crates/UNSAFE.md")]

use std::future::Future;
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};
use std::rc::Rc;

use super::file::File;
use super::local_state;
use super::ops::{OpResources, ReadinessWait};

/// Returns a future that completes when `fd` has data, end-of-file or an error to read, or at once
/// if it already has. The wait starts in this call, on a duplicate of `fd`, and dropping the future
/// cancels it.
///
/// # Errors
/// The process is out of descriptors, or this thread has no executor.
pub(crate) fn wait_until_readable(
    fd: BorrowedFd<'_>,
) -> io::Result<impl Future<Output = ()> + 'static> {
    let ended = || io::Error::other("the shard has ended");
    let local = local_state::current().ok_or_else(ended)?;
    let file = File::from_fd(fd.try_clone_to_owned()?, 0)?;
    let number = file.as_fd().as_raw_fd();
    let resources =
        OpResources { read_destination: None, write_source: None, file: Rc::clone(file.inner()) };
    // SAFETY: `number` is the descriptor of the file that `resources` holds.
    let op =
        unsafe { ReadinessWait::start(&local, number, resources) }.map_err(|(error, _)| error)?;
    Ok(async move {
        // An error also ends the wait. The caller finds out the actual state by reading the
        // descriptor.
        let _ = op.await;
    })
}
