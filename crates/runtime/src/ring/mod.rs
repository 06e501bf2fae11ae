//! The ring and epoll runtimes: one executor per thread, and the I/O of its tasks.
//!
//! It knows nothing of shards, budgets or panics' texts: that is the layer above, which is the same
//! over glommio.
//!
//! | file | holds |
//! | --- | --- |
//! | `executor`, `turns` | the loop |
//! | `tasks`, `remote` | tasks on this thread; and those that other threads have woken |
//! | `request`, `ops` | an operation; what it keeps until it completes |
//! | `queues` | the choice between `uring`, and `epoll` with `io_threads` |
//! | `file`, `buffer` | what tasks work with |
//! | `readable` | waits for what is none of these: an embedder's descriptors |
//! | `memory`, `buddy` | the pool that buffers are from |
//! | `timers` | sleeps |
//! | `local` | what all of these share on a thread |

mod buddy;
mod buffer;
mod epoll;
mod event_loop;
mod executor;
mod file;
mod io_threads;
mod local;
mod memory;
mod ops;
mod queues;
mod readable;
mod remote;
mod request;
mod tasks;
mod timers;
mod uring;

#[cfg(test)]
mod tests;

pub(super) use buffer::Buffer;
pub(super) use event_loop::{turn_to_io, turns, yield_now};
pub(super) use executor::{Executor, Options};
pub(super) use file::File;
pub(super) use io_threads::IoThreads;
pub(super) use readable::readable;
pub(super) use request::Request;
pub(super) use tasks::{spawn, with_remote_priority};
pub(super) use timers::sleep;
