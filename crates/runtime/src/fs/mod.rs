//! Files and directories. Reads and writes go through the runtime; other calls that may block use a
//! thread pool.
//!
//! | file | contents |
//! | --- | --- |
//! | `disk`, `file` | implementations of the `corelog-io` traits |
//! | `handle` | single I/O calls on any runtime |
//! | `writer`, `sync_method` | the ways to write durably, and the choice between them |
//! | `sync_coalescer` | lets concurrent writes to a file share one `fdatasync` |
//! | `synced_blocks` | tracks which blocks of a file were written and synced |
//! | `file_system` | what is safe on each kind of file system |
//! | `volume` | keeps file systems from delaying each other |
//! | `short_io` | retries short reads and writes |
//! | `inflight` | counts operations in flight |
//! | `file_threads`, `fileops`, `fd` | the thread pool and its blocking calls |
//! | `file_identity` | checks whether a path still refers to the same file |
//! | `file_stat` | reads the attributes of a file, without the times of its last change |
//! | `subvolume` | distinguishes a btrfs snapshot from its source |
//! | `known_dirs`, `proven_entry` | refuse a directory that is not the one that was opened |
//! | `fast_open` | opens and closes files on the shard when that cannot block |
//! | `direct_io_probe`, `page_cache` | the O_DIRECT probe at startup |

pub(super) mod direct_io_probe;
pub(super) mod disk;
pub(super) mod fast_open;
pub(super) mod fd;
pub(super) mod file;
pub(super) mod file_identity;
mod file_stat;
pub(super) mod file_system;
pub(super) mod file_threads;
pub(super) mod fileops;
pub(super) mod handle;
pub(super) mod inflight;
pub(super) mod known_dirs;
mod page_cache;
pub(super) mod proven_entry;
pub(super) mod short_io;
pub(super) mod subvolume;
mod sync_coalescer;
pub(super) mod sync_method;
mod synced_blocks;
pub(super) mod volume;
pub(super) mod writer;
