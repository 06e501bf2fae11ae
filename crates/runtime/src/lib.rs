//! Runs Corelog's shards on real threads and disks, by implementing the traits of `corelog-io`.
//!
//! This crate is internal, and its API may change in any release. Programs depend on `corelog`.
//!
//! There are three runtimes: glommio; *ring*, Corelog's own io_uring executor; and *epoll*, which
//! is the ring executor without io_uring. No other part of the library uses glommio or io_uring
//! directly.
//!
//! | module | contents |
//! | --- | --- |
//! | `fs`, `memory`, `executor` | files, buffers and shard threads, shared by all runtimes |
//! | `glommio` | the glommio runtime |
//! | `ring` | the ring and epoll runtimes |
//! | `runtime_selection` | selects the runtime |
//! | `platform` | a shard's disk, clock and spawner, as storage sees them |
//! | `observer` | reports file operations to the engine, which times them |
//! | `polling` | whether a shard busy-polls before it sleeps |
//! | `io_thread_limits` | fits the shards' I/O threads to the limit on threads |
//! | `start_error` | startup failures |

mod executor;
mod fs;
mod glommio;
mod io_thread_limits;
mod memory;
mod observer;
mod platform;
mod polling;
mod ring;
mod runtime_selection;
mod start_error;
#[cfg(test)]
mod tests;

pub use executor::affinity::usable_cpus;
pub use executor::clock::{RealClock, ticks};
pub use executor::placement::{CpuPlacement, Pinning};
pub use executor::spawn::{PanicHook, RealSpawn};
pub use executor::threads::{
    RuntimeOptions, RuntimeProperties, ShardExit, ShardMain, ShardProperties, ShardThreads,
};
pub use executor::uring::{Facts as UringFacts, URING_OPERATIONS, UringError};
pub use fs::direct_io_probe::{DirectIo, DirectIoError, ProbeFallback};
pub use fs::disk::{MemoryLimits, MemoryUse, RealDisk};
pub use fs::file::RealFile;
pub use fs::file_identity::Identity;
pub use fs::file_system::file_system_name;
pub use fs::file_threads::THREADS_MAX as FILE_THREADS_MAX;
pub use fs::known_dirs::{DirRole, KnownDirs, WatchedDataDir};
pub use fs::proven_entry::ProvenEntry;
pub use fs::subvolume::subvolume_id;
pub use fs::sync_method::SyncMethod;
pub use memory::buffer::{RealBuf, RealBytes};
pub use memory::heap_trim::trim_heap;
pub use memory::huge_alloc::HugePageAlloc;
pub use memory::huge_pages::{PoolPages, SmallBecause};
pub use observer::{IoObserver, ObservedOperation};
pub use platform::RealPlatform;
pub use polling::{Polling, SCHEDULER};
pub use runtime_selection::{Runtime, UnknownRuntime};
pub use start_error::StartError;
