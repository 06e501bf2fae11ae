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

pub use seccomp::{deny_on_this_thread, without_io_uring};

/// The size of a randomised or exhaustive test: `sample` by default, and `full` in the release tier, which sets
/// `CORELOG_TEST_FULL`.
pub fn campaign_size<T>(sample: T, full: T) -> T {
    if std::env::var_os("CORELOG_TEST_FULL").is_some() { full } else { sample }
}
