//! Fixtures shared by the tests of several crates. Mounting a file system requires root.
//!
//! Depend on this crate by path and without a version, so that `cargo package` drops the dependency.
#![forbid(unsafe_code)]

pub mod archive;
pub mod block;
pub mod broker;
pub mod fuse;
pub mod machine;
pub mod process;
mod seccomp;
pub mod small_disk;
pub mod wait;

pub use seccomp::without_io_uring;
