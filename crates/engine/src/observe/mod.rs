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
mod shard_observer;

use corelog_storage::OpenReport;

pub(crate) use corelog_runtime::ticks;
pub(crate) use events::{Events, ScaledDefaults};
pub use latency::{Latencies, Latency, Timed};
pub use meter::IoStats;
pub(crate) use meter::Meter;
pub(crate) use panics::PanicStats;
pub(crate) use shard_observer::ShardObserver;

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
