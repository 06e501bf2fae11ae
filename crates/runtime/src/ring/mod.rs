//! The ring and epoll runtimes: one executor per thread, and the I/O of its tasks.
//!
//! This module knows nothing about shards, budgets or panic reporting. Those belong to the layer
//! above, which is shared with glommio.
//!
//! | file | contents |
//! | --- | --- |
//! | `executor`, `event_loop` | the executor and its event loop |
//! | `tasks`, `remote_wake` | tasks, and their wake-ups from other threads |
//! | `request`, `ops` | I/O requests, and the resources that they hold until completion |
//! | `queues` | dispatches to `uring`, or to `epoll` with `io_threads` |
//! | `file`, `buffer` | the file and buffer types that tasks use |
//! | `readable` | waits for descriptors of the embedding application |
//! | `memory`, `buddy` | the buffer pool and its allocator |
//! | `timers` | sleeps |
//! | `local_state` | the executor's thread-local state |

mod buddy;
mod buffer;
mod epoll;
mod event_loop;
mod executor;
mod file;
mod io_threads;
mod local_state;
mod memory;
mod ops;
mod queues;
mod readable;
mod remote_wake;
mod request;
mod tasks;
mod timers;
mod uring;

#[cfg(test)]
mod tests;

pub(super) use buffer::Buffer;
pub(super) use event_loop::{loop_iterations, yield_until_io_polled};
pub(super) use executor::{Executor, Options};
pub(super) use file::File;
pub(super) use futures_lite::future::yield_now;
pub(super) use io_threads::IoThreads;
pub(super) use readable::wait_until_readable;
pub(super) use request::{FileIoRequest, FileOperation, ReadWriteArgs};
pub(super) use tasks::{spawn, with_cross_thread_wake_priority};
pub(super) use timers::sleep;
