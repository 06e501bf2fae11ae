//! What operators see: how long things take, and what happens that they have to know.
//!
//! | file | holds |
//! | --- | --- |
//! | `latency` | durations in histograms of fixed size, by what took them |
//! | `meter` | one shard's: its histograms, the file operations that are under way |
//! | `watcher` | what a shard and its partitions tell, given to the meter and to the events |
//! | `panics` | counts the panics of tasks |
//! | `events` | every event that goes to `tracing`, and how many of them |
//!
//! The tables of all of it stand in `docs/operations.md`; tests hold them against this folder.

mod events;
mod latency;
mod meter;
mod panics;
mod watcher;

use std::sync::LazyLock;
use std::time::Instant;

use corelog_storage::OpenReport;

pub(crate) use events::{Events, ScaledDefaults};
pub use latency::{Latencies, Latency, Timed};
pub use meter::IoStats;
pub(crate) use meter::{Meter, Operation};
pub(crate) use panics::Panics;
pub(crate) use watcher::Watcher;

/// Nanoseconds since this process first asked. Some 25 ns; no system call where the kernel's clock is
/// the processor's.
pub(crate) fn ticks() -> u64 {
    static BEGIN: LazyLock<Instant> = LazyLock::new(Instant::now);
    // One more, as 0 stands for "not timed".
    u64::try_from(BEGIN.elapsed().as_nanos()).unwrap_or(u64::MAX).saturating_add(1)
}

/// As a clean close leaves it. One that had to be created was lost: partitions are created when their
/// topic is.
pub(crate) fn is_clean(report: &OpenReport) -> bool {
    !report.adopted
        && !report.created
        && report.recovered_batches == 0
        && report.replayed_batches == 0
        && report.cut_bytes == 0
        && report.quarantined.is_empty()
        && report.altered.is_none()
        && report.damage.is_empty()
        && report.ignored.is_empty()
}
