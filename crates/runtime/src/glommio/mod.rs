//! The code that is specific to glommio: its executor, workarounds for its stalls, its tasks,
//! buffers and descriptors.
//!
//! | file | contents |
//! | --- | --- |
//! | `executor` | creates, runs and shuts down a shard's executor |
//! | `tasks` | spawning and yielding |
//! | `timers` | sleeps, and a heartbeat that keeps glommio from parking while tasks are ready |
//! | `watchdog` | a thread that wakes executors whose heartbeat has stopped anyway |
//! | `interrupt` | wakes an executor that has not run any task yet |
//! | `executor_stats` | running totals of the executor's statistics |
//! | `fd` | raw descriptors |
//! | `buffers` | allocates initialised buffers |
//! | `readable` | waits for descriptors of the embedding application |
//! | `error` | converts glommio's errors to `io::Error` |

pub(super) mod buffers;
pub(super) mod error;
pub(super) mod executor;
pub(super) mod executor_stats;
pub(super) mod fd;
mod interrupt;
pub(super) mod readable;
pub(super) mod tasks;
pub(super) mod timers;
pub(super) mod watchdog;
