//! Files and directories. Reads and writes use io_uring; calls that may block use a thread pool.
//!
//! | file | contents |
//! | --- | --- |
//! | `disk`, `file` | the `corelog-io` traits, implemented |
//! | `handle` | single I/O calls on either runtime |
//! | `writer`, `sync_method` | the ways to write durably, and the choice between them |
//! | `shared_sync` | the sync after a write |
//! | `file_system` | what is safe on each kind of file system |
//! | `volume` | keeps file systems from delaying each other |
//! | `transfer` | retries short reads and writes |
//! | `inflight` | counts operations in flight |
//! | `file_threads`, `fileops`, `fd` | the thread pool and its blocking calls |
//! | `near` | opens and closes files on the shard when that cannot block |
//! | `direct` | the O_DIRECT probe at startup |

pub(super) mod direct;
pub(super) mod disk;
pub(super) mod fd;
pub(super) mod file;
pub(super) mod file_system;
pub(super) mod file_threads;
pub(super) mod fileops;
pub(super) mod handle;
pub(super) mod inflight;
pub(super) mod near;
mod shared_sync;
pub(super) mod sync_method;
pub(super) mod transfer;
pub(super) mod volume;
pub(super) mod writer;
