//! Machine resources and platform options: runtimes, direct I/O and huge pages.

pub use corelog_runtime::{DirectIo, HugePageAlloc, Runtime};

pub(crate) mod cgroup;
pub(crate) mod resources;
mod threads;

pub use resources::Resources;
