//! What the engine takes from the machine: what drives its shards, how files are opened, the pages
//! under its buffers, and what it asks of io_uring.

pub use crate::runtime::{
    DirectIo, HugePageAlloc, Runtime, SyncMethod, URING_OPERATIONS, UnknownRuntime,
};

mod cgroup;
mod heap;
mod resources;

pub use cgroup::{Cgroup, Quota};
pub use heap::trim_heap;
pub use resources::{Resources, raise_soft_limits};
