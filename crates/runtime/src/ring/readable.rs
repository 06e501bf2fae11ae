//! Waiting for a descriptor that is none of the executor's files.
#![allow(unsafe_code, reason = "entries that name descriptors: docs/unsafe.md")]

use std::future::Future;
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};
use std::rc::Rc;

use super::file::File;
use super::local;
use super::ops::{OpResources, ReadinessWait};

/// Ends when `fd` has something to read, an end or an error; at once where it has. The wait begins
/// here and now, on a descriptor of its own, and ends with the future.
///
/// # Errors
/// There is no descriptor left, or no executor.
pub(crate) fn readable(fd: BorrowedFd<'_>) -> io::Result<impl Future<Output = ()> + 'static> {
    let ended = || io::Error::other("the shard has ended");
    let local = local::current().ok_or_else(ended)?;
    let file = File::on_device(fd.try_clone_to_owned()?, 0)?;
    let number = file.as_fd().as_raw_fd();
    let resources = OpResources { buffer: None, bytes: None, file: Rc::clone(file.inner()) };
    // SAFETY: this is the descriptor that is kept.
    let op =
        unsafe { ReadinessWait::start(&local, number, resources) }.map_err(|(error, _)| error)?;
    Ok(async move {
        // An error is as good an answer: whoever waits asks the descriptor.
        let _ = op.await;
    })
}
