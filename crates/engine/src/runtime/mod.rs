//! The two runtimes behind the `corelog-io` traits: glommio, and `ring`, our own io_uring executor.
//! No other folder uses glommio or io_uring directly.
//!
//! | module | contents |
//! | --- | --- |
//! | `fs`, `memory`, `executor` | files, buffers and shard threads, shared by both runtimes |
//! | `glommio`, `ring` | code specific to one runtime |
//! | `choice` | selects the runtime |
//! | `platform` | a shard's disk, clock and spawner, as storage sees them |
//! | `polling` | whether a shard polls before it sleeps |
//! | `start_error` | startup failures |

mod choice;
mod executor;
mod fs;
mod glommio;
mod memory;
mod platform;
mod polling;
mod ring;
mod start_error;

pub use choice::{Runtime, UnknownRuntime};
pub use executor::placement::Pinning;
pub use executor::uring::{Facts as UringFacts, URING_OPERATIONS, UringError};
pub use fs::direct::{DirectIo, DirectIoError};
pub use fs::file_system::file_system_name;
pub use fs::sync_method::SyncMethod;
pub use memory::huge_alloc::HugePageAlloc;
pub use memory::pages::{PoolPages, SmallBecause};
pub use start_error::StartError;

#[cfg(test)]
mod tests;
pub(crate) use executor::threads::{
    RuntimeOptions, ShardEnd, ShardMain, ShardThreads, usable_cpus,
};
pub use fs::disk::MemoryUse;
pub(crate) use fs::disk::{MemoryLimits, RealDisk};
pub(crate) use fs::file_threads::THREADS_MAX as FILE_THREADS_MAX;
pub(crate) use memory::buffer::RealBytes;
pub(crate) use platform::RealPlatform;
pub(crate) use polling::{Polling, SCHEDULER};
