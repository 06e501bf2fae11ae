//! Shard threads, tasks and timers on any runtime.
//!
//! | file | contents |
//! | --- | --- |
//! | `threads`, `lifecycle` | starts all shard threads or none, then drains and joins them |
//! | `starting_shard` | waits for a starting thread, and replaces it if it hangs |
//! | `spawn`, `clock` | implementations of the `corelog-io` traits |
//! | `tasks` | dispatches spawns and sleeps to the thread's runtime |
//! | `erased_task` | hides a task's type from the executors, so that they are compiled once |
//! | `ring_executor` | runs a shard on the `ring` executor |
//! | `placement`, `affinity` | CPU selection for shards and io_uring workers |
//! | `io_workers` | limits io_uring's workers, and starts the first |
//! | `uring` | the io_uring probe at startup |

pub(super) mod affinity;
pub(super) mod clock;
mod erased_task;
mod io_workers;
pub(super) mod lifecycle;
pub(super) mod placement;
pub(super) mod ring_executor;
pub(super) mod spawn;
mod starting_shard;
pub(super) mod tasks;
pub(super) mod threads;
pub(super) mod uring;
