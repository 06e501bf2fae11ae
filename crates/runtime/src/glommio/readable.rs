//! Waits for a descriptor that is not one of the engine's files, such as a socket or an epoll set
//! of the embedding application.
#![allow(unsafe_code, reason = "glommio takes descriptors by number only: crates/UNSAFE.md")]

use std::future::{Future, poll_fn};
use std::io;
use std::os::fd::{BorrowedFd, FromRawFd, IntoRawFd};
use std::pin::Pin;

use futures_lite::io::AsyncRead;
use glommio::net::TcpStream;

/// Returns a future that completes when `fd` has data, end-of-file or an error to read, or at once
/// if it already has. The wait starts in this call, and dropping the future cancels it.
///
/// # Errors
/// The process is out of descriptors. The wait needs its own duplicate of `fd`.
pub(crate) fn wait_until_readable(
    fd: BorrowedFd<'_>,
) -> io::Result<impl Future<Output = ()> + 'static> {
    let number = fd.try_clone_to_owned()?.into_raw_fd();
    // glommio can only wait on sockets, so wrap the descriptor as one. A new stream submits a
    // readiness poll at once, and reads only after that completes. The read consumes nothing,
    // whatever `fd` is, because its buffer is empty.
    //
    // SAFETY: `number` is an open duplicate that we own, and the stream takes over its ownership.
    let mut stream = unsafe { TcpStream::from_raw_fd(number) };
    Ok(async move {
        // Reading from a descriptor that is not a socket fails, which signals readiness just as
        // well.
        let _ = poll_fn(|cx| Pin::new(&mut stream).poll_read(cx, &mut [])).await;
    })
}
