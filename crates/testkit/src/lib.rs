//! Fixtures shared by the tests of several crates. Mounting a file system requires root.
//!
//! Depend on this crate by path and without a version, so that `cargo package` drops the dependency.
#![forbid(unsafe_code)]

pub mod archive;
pub mod block;
pub mod broker;
pub mod command_line;
mod dir_snapshot;
pub mod fifo;
pub mod fuse;
pub mod machine;
pub mod per_process_dir;
pub mod process;
mod seccomp;
pub mod small_disk;
pub mod terminal;
mod test_sampling;
pub mod wait;

pub use dir_snapshot::copy_consistent_snapshot;
pub use seccomp::{deny_on_this_thread, without_io_uring};
pub use test_sampling::{
    sample_or_full_size, sampled_or_all_cases, sampled_or_all_seeds, selected_sample_index,
};

/// The name of the runtime for tests that work on any runtime: `CORELOG_TEST_RUNTIME`, or ring.
///
/// glommio leaks a descriptor per shard that it starts, so it needs a process per test, which
/// cargo-nextest provides.
pub fn runtime_name() -> String {
    std::env::var("CORELOG_TEST_RUNTIME").unwrap_or_else(|_| "ring".to_owned())
}
