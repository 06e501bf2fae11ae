//! Passes the descriptors of open files to other threads.
#![allow(unsafe_code, reason = "a thread gets a descriptor by number; a task keeps it open")]

use std::future::poll_fn;
use std::io;
use std::mem::ManuallyDrop;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};

use super::file::FileOpGuard;
use crate::memory::buffer::RealBytes;
use crate::ring::{FileIoRequest, FileOperation, IoThreads, ReadWriteArgs};

/// Runs `job` on a file thread with the file's descriptor. Dropping the future does not stop the
/// job, and the file stays open until the job has finished.
pub(crate) async fn run_on_file_thread_with_fd<T: Send + 'static>(
    op_guard: FileOpGuard,
    job: impl FnOnce(BorrowedFd<'_>) -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let number = op_guard.handle().as_fd().as_raw_fd();
    let runtime = op_guard.shard_io().runtime;
    let ops = op_guard.volume().file_threads.clone();
    let task = async move {
        let job = move || {
            // SAFETY: `number` is the descriptor of the file that `op_guard` keeps open, and this
            // task drops `op_guard` only after the job has returned its result. The task cannot be
            // cancelled: if its caller drops the future, the task continues detached, and an
            // executor that dies before its tasks have finished leaks them (`lifecycle.rs`).
            job(unsafe { BorrowedFd::borrow_raw(number) })
        };
        let result = ops.run(job).await;
        drop(op_guard);
        result
    };
    runtime.run_detached_with_remote_wakes(task).await?
}

/// Like [`RuntimeFileHandle::write`](super::handle::RuntimeFileHandle::write), but makes a blocking
/// call on `thread`, which must be idle.
pub(super) async fn write_on_thread(
    thread: IoThreads,
    file: &FileOpGuard,
    (bytes, done): (&RealBytes, usize),
    at: u64,
    with_dsync: bool,
) -> (IoThreads, io::Result<usize>) {
    let mut kept = ManuallyDrop::new((thread, bytes.clone(), file.keep_open_guard()));
    let (thread, bytes, _) = &mut *kept;
    let rest = &bytes.as_ref()[done..];
    let args = ReadWriteArgs::new(rest.as_ptr().cast_mut(), rest.len(), at + done as u64, None);
    let write = FileOperation::Write(args, with_dsync);
    // SAFETY: `kept` holds the immutable bytes and the open file until the completion has been
    // taken. If this future is dropped before then, `ManuallyDrop` leaks them, so they stay valid.
    thread.push(unsafe { FileIoRequest::new(file.handle().as_fd(), 0, write) }, 0);
    let result = poll_fn(|cx| thread.poll_next_result(cx)).await;
    let written = usize::try_from(result).map_err(|_| io::Error::from_raw_os_error(-result));
    (ManuallyDrop::into_inner(kept).0, written)
}
