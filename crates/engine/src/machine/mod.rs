//! Machine resources and platform options: runtimes, direct I/O, huge pages and io_uring requirements.

pub use crate::runtime::{
    DirectIo, HugePageAlloc, Runtime, SyncMethod, URING_OPERATIONS, UnknownRuntime,
};

mod cgroup;
mod heap;
mod resources;

pub use cgroup::{Cgroup, Quota};
pub use heap::trim_heap;
pub use resources::{Resources, raise_soft_limits};
