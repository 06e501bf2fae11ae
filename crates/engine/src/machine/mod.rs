//! What the engine takes from the machine: what drives its shards, how files are opened, the pages
//! under its buffers, and what it asks of io_uring.

pub use crate::runtime::{DirectIo, HugePageAlloc, Runtime, URING_OPERATIONS, UnknownRuntime};

mod cgroup;
mod resources;

pub use cgroup::{Cgroup, Quota};
pub use resources::{Resources, raise_soft_limits};
