//! Waits for a descriptor that is not one of the engine's files, such as a socket or an epoll set
//! of the embedding application.

use std::future::{Future, poll_fn};
use std::io;
use std::os::fd::BorrowedFd;
use std::pin::Pin;

use futures_lite::io::AsyncRead;

use super::fd::stream_from_fd;

/// Returns a future that completes when `fd` has data, end-of-file or an error to read, or at once
/// if it already has. The wait starts in this call, and dropping the future cancels it.
///
/// # Errors
/// The process is out of descriptors. The wait needs its own duplicate of `fd`.
pub(crate) fn wait_until_readable(
    fd: BorrowedFd<'_>,
) -> io::Result<impl Future<Output = ()> + 'static> {
    // glommio can only wait on sockets, so wrap the descriptor as one. A new stream submits a
    // readiness poll at once, and reads only after that completes. The read consumes nothing,
    // whatever `fd` is, because its buffer is empty.
    let mut stream = stream_from_fd(fd.try_clone_to_owned()?);
    Ok(async move {
        // Reading from a descriptor that is not a socket fails, which signals readiness just as
        // well.
        let _ = poll_fn(|cx| Pin::new(&mut stream).poll_read(cx, &mut [])).await;
    })
}
