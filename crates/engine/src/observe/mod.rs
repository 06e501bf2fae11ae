//! Observability for operators: latency measurements and log events.
//!
//! | file | contents |
//! | --- | --- |
//! | `latency` | fixed-size latency histograms, one per operation |
//! | `meter` | one shard's histograms and its file operations in flight |
//! | `shard_observer` | forwards a shard's timings to the meter and its notices to the events |
//! | `panics` | counts the panics of tasks |
//! | `events` | every event that is sent to `tracing`, and their rate limit |
//!
//! `docs/operations.md` lists the events and `METRICS.md` the metrics. Tests check both against the
//! code.

mod events;
mod faults;
mod latency;
mod meter;
mod panics;
mod shard_observer;

use corelog_storage::OpenReport;

pub(crate) use corelog_runtime::ticks;
pub(crate) use events::{EventLogger, ScaledDefaultLimits};
pub(crate) use faults::Faults;
pub use latency::{Latencies, Latency, Timed};
pub use meter::IoStats;
pub(crate) use meter::ShardLatencyMeter;
pub(crate) use panics::PanicStats;
pub(crate) use shard_observer::ShardObserver;

/// Whether the partition was found as a clean shutdown leaves it. A partition that had to be
/// created is not clean: partitions are created with their topic, so its files must have been lost.
pub(crate) fn was_shut_down_cleanly(report: &OpenReport) -> bool {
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
