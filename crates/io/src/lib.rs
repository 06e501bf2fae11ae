//! The I/O abstraction between Corelog's logic and the operating system.
//!
//! This crate is internal, and its API may change in any release. Programs depend on `corelog`.
//!
//! Storage and shard code is written once, against four small traits, and runs unchanged on a real
//! disk (`corelog-runtime`) and on the simulated one ([`sim`]):
//!
//! | trait | abstracts |
//! | --- | --- |
//! | [`Disk`] | a directory tree with O_DIRECT files, and aligned buffers for them |
//! | [`File`] | one open file: positional, aligned reads and writes, sync, allocate, truncate |
//! | [`Clock`] | wall time in microseconds, sleeping |
//! | [`Spawn`] | tasks on this thread |
//!
//! Both implementations pass the same conformance suite ([`contract`]). Tiered storage adds
//! [`store::ObjectStore`].
//!
//! Futures of these traits are local to their thread. Unless a method says otherwise, dropping a
//! future does not undo the operation: a write that was started may still reach the disk.

mod aligned;
pub mod contract;
pub mod counted;
mod disk;
mod error;
mod platform;
pub mod polling;
mod prefetch;
pub mod sim;
pub mod sort;
pub mod store;
pub mod task;

pub use aligned::{AlignedBuf, AlignedBytes, BufPool};
pub use disk::{BLOCK, Buf, Disk, File, FileId, Lookup, Open, SharedBytes, align_down, align_up};
pub use error::{
    IoError, IoOp, THREAD_LIMIT_REMEDY, explain_spawn_error, found, is_out_of_files, replaced_error,
};
pub use platform::{Clock, Platform, Spawn};
pub use prefetch::prefetch_bytes;
