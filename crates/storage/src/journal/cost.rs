//! Decides whether a small batch costs the device less in the journal than in its segment. No I/O.
//!
//! A durable one always does: the journal overwrites prepared blocks with one synced write, while a
//! segment needs a write and a sync that also updates file system metadata.
//!
//! For the other levels, the model counts the writes that would be needed with the journal and without it, so its result
//! does not depend on which is in use. It assumes that batches share a write if they arrive within
//! `flush_after` of each other. For *awaited* batches, whose acknowledgement waits for the write,
//! that time is the latency of one write.

use std::time::Duration;

use crate::batch::Ack;
use crate::resources::scheduler::DeviceCapacity;

const MEASUREMENT_PERIOD_US: u64 = 100_000;
/// With fewer segment writes per period than this, no device is loaded enough to need the journal.
const MIN_WRITES_PER_PERIOD_TO_USE_JOURNAL: f64 = 25.0;
/// The minimum number of segment writes that one journal write must replace. The second, higher
/// minimum applies if acknowledgements wait for the writes and the device is fast, because such a
/// device runs the segment writes in parallel.
const MIN_WRITE_COALESCING_RATIO: f64 = 1.4;
const MIN_COALESCING_RATIO_FOR_PARALLEL_WRITES: f64 = 4.0;
/// A device is short of IOPS if it gives a shard fewer than this.
const LOW_IOPS_THRESHOLD: f64 = 5_000.0;
/// The journal writes each byte twice and syncs it, so it achieves only this fraction of the
/// device's bandwidth.
const JOURNAL_BANDWIDTH_EFFICIENCY: f64 = 0.35;
/// Bytes per second that a shard is assumed to get until that is measured.
const ASSUMED_DEVICE_BYTES_PER_SECOND: f64 = 80e6;
/// The journal is cheaper if segment writes would on average be shorter than `SMALL_WRITE_BYTES`
/// and the device has spare bandwidth. On a device that has spare IOPS but no spare bandwidth, they
/// must be shorter than `TINY_WRITE_BYTES`.
const SMALL_WRITE_BYTES: f64 = 16_384.0;
const TINY_WRITE_BYTES: f64 = 8_192.0;
/// The factor by which the thresholds favour the journal while it is in use. This avoids frequent
/// switches between the journal and direct segment writes, each of which costs every partition a
/// sync or a drain.
const JOURNAL_SWITCH_HYSTERESIS_FACTOR: f64 = 1.2;
/// The number of periods for which the journal stays in use without being cheaper. A period in
/// which it is more expensive counts as ten.
const PERIODS_BEFORE_LEAVING_JOURNAL: u64 = 100;
/// The journal's file is worth creating once the journal would have saved this many writes.
const MIN_AVOIDABLE_WRITES_TO_CREATE_JOURNAL: u64 = 500;
/// The file is also worth creating after this many durable appends, each within a second of the
/// one before. Creating it costs about ten syncs.
const MIN_DURABLE_APPENDS_TO_CREATE_JOURNAL: u64 = 64;
const DURABLE_APPEND_PAUSE_US_MAX: u64 = 1_000_000;
/// If a partition's batches are further apart than this many microseconds, each would need its own
/// drain, so the journal would save no writes.
pub(super) const MAX_BATCH_INTERVAL_FOR_JOURNAL_US: u64 = 10_000_000;

/// Where the cost model would write a small batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CheaperPath {
    Journal,
    Segment,
}

/// The arrival of a small batch, as input to the cost model.
#[derive(Clone, Copy)]
pub(crate) struct BatchArrival {
    pub(crate) now_us: u64,
    pub(crate) batch_bytes: usize,
    pub(crate) level: Ack,
    /// How long the batch may be buffered at the level `Appended`.
    pub(crate) flush_after: Duration,
    /// Whether its partition has recently had a durable append.
    pub(crate) follows_durable_append: bool,
    /// Whether the partition's previous batch went to the journal.
    pub(crate) was_previous_batch_journaled: bool,
}

#[derive(Default)]
struct MeasurementPeriodCounts {
    total_batch_bytes: usize,
    active_partitions: u64,
    writes_needed_without_journal: u64,
    writes_needed_with_journal: u64,
}

/// The cost statistics for one class of a shard's batches: those that may be buffered, or those
/// whose acknowledgement waits for the write (awaited).
#[derive(Default)]
struct JournalCostEstimator {
    period_number: u64,
    counts: MeasurementPeriodCounts,
    last_journal_write_us: u64,
    was_journal_cheaper: bool,
    /// The number of periods for which the journal stays in use; 0 if it is not in use.
    periods_left_using_journal: u64,
    writes_saved_by_journal: u64,
}

impl JournalCostEstimator {
    /// Whether the journal is cheaper than segment writes for this period's batches. Returns `None`
    /// if it makes no difference.
    fn is_journal_cheaper(&self, is_awaited: bool, device: DeviceCapacity) -> Option<bool> {
        let bytes = self.counts.total_batch_bytes as f64;
        let writes = self.counts.writes_needed_without_journal as f64;
        let margin = if self.periods_left_using_journal > 0 {
            JOURNAL_SWITCH_HYSTERESIS_FACTOR
        } else {
            1.0
        };
        let low_iops = device.requests_per_second.filter(|rate| *rate < LOW_IOPS_THRESHOLD);
        let bandwidth = device.bytes_per_second.unwrap_or(ASSUMED_DEVICE_BYTES_PER_SECOND);
        let rate = bytes * 1e6 / MEASUREMENT_PERIOD_US as f64;
        let is_light = rate
            < margin
                * JOURNAL_BANDWIDTH_EFFICIENCY
                * bandwidth.min(ASSUMED_DEVICE_BYTES_PER_SECOND);
        // On a saturated device, a write that no request waits for is delayed by about one
        // measurement period, and collects more batches meanwhile. Each partition then needs only
        // about one write per period.
        let fewest_writes = if is_awaited { writes } else { self.counts.active_partitions as f64 };
        let is_cheaper = match low_iops {
            _ if is_light && bytes <= margin * SMALL_WRITE_BYTES * writes => true,
            Some(requests) => {
                bytes / (JOURNAL_BANDWIDTH_EFFICIENCY * bandwidth)
                    <= margin * fewest_writes / requests
            }
            None => bytes <= margin * TINY_WRITE_BYTES * writes,
        };
        let min_write_ratio = if is_awaited && low_iops.is_none() {
            MIN_COALESCING_RATIO_FOR_PARALLEL_WRITES
        } else {
            MIN_WRITE_COALESCING_RATIO
        };
        let is_shared = margin * writes
            >= MIN_WRITES_PER_PERIOD_TO_USE_JOURNAL
                .max(min_write_ratio * self.counts.writes_needed_with_journal as f64);
        // If segment writes saturate the device, backpressure can slow the producers so much that
        // their batches seem too far apart to share journal writes. Detect this from the IOPS in
        // use, so that the journal can still be chosen.
        let is_throttled = !is_awaited
            && fewest_writes >= MIN_COALESCING_RATIO_FOR_PARALLEL_WRITES
            && low_iops.is_some_and(|requests| {
                2.0 * fewest_writes * 1e6 / MEASUREMENT_PERIOD_US as f64 >= requests
            });
        (is_shared || is_throttled || !is_cheaper).then_some(is_cheaper)
    }

    fn begin_period(&mut self, period: u64, is_awaited: bool, device: DeviceCapacity) {
        let is_cheaper = self.is_journal_cheaper(is_awaited, device);
        let was_cheaper =
            std::mem::replace(&mut self.was_journal_cheaper, is_cheaper == Some(true));
        let counts = std::mem::take(&mut self.counts);
        match is_cheaper {
            Some(true) if was_cheaper => {
                self.periods_left_using_journal = PERIODS_BEFORE_LEAVING_JOURNAL;
                self.writes_saved_by_journal += counts
                    .writes_needed_without_journal
                    .saturating_sub(counts.writes_needed_with_journal)
                    .max(counts.active_partitions);
            }
            Some(false) => {
                self.periods_left_using_journal = self.periods_left_using_journal.saturating_sub(9)
            }
            _ => {}
        }
        let elapsed = period.abs_diff(std::mem::replace(&mut self.period_number, period));
        self.periods_left_using_journal = self.periods_left_using_journal.saturating_sub(elapsed);
        if self.periods_left_using_journal == 0 {
            self.writes_saved_by_journal = 0;
        }
    }
}

#[derive(Default)]
pub(super) struct CostModel {
    /// For the levels `Appended` and `Written`.
    estimators: [JournalCostEstimator; 2],
    /// The number of durable appends since their last pause.
    durable_appends: u64,
    last_durable_append_us: u64,
}

impl CostModel {
    /// Records `batch`, and returns where it is cheaper to write. `last_segment_write_us` is the
    /// partition's state: the arrival time of the batch that began its last segment write, or 0.
    pub(super) fn record_batch(
        &mut self,
        batch: BatchArrival,
        last_segment_write_us: &mut u64,
        device: DeviceCapacity,
    ) -> CheaperPath {
        let now_us = batch.now_us;
        if batch.level == Ack::Durable {
            let previous_us = std::mem::replace(&mut self.last_durable_append_us, now_us);
            let has_paused = now_us.abs_diff(previous_us) > DURABLE_APPEND_PAUSE_US_MAX;
            self.durable_appends = if has_paused { 1 } else { self.durable_appends + 1 };
        }
        if batch.level == Ack::Durable || batch.follows_durable_append {
            return CheaperPath::Journal;
        }
        let is_awaited = batch.level == Ack::Written;
        // A partition that uses the journal stays there while the other class of batches favours
        // it. Otherwise a partition with mixed acknowledgement levels would keep switching between
        // the journal and its segment.
        let stays = batch.was_previous_batch_journaled
            && self.estimators[usize::from(!is_awaited)].periods_left_using_journal > 0;
        let class = &mut self.estimators[usize::from(is_awaited)];
        let period = now_us / MEASUREMENT_PERIOD_US;
        if period != class.period_number {
            class.begin_period(period, is_awaited, device);
        }
        let gather_us =
            if is_awaited { device.write_latency_us } else { batch.flush_after.as_micros() as u64 };
        let is_rare = *last_segment_write_us > 0
            && now_us.abs_diff(*last_segment_write_us)
                > MAX_BATCH_INTERVAL_FOR_JOURNAL_US + gather_us;
        class.counts.total_batch_bytes += batch.batch_bytes;
        if now_us.abs_diff(*last_segment_write_us) >= gather_us {
            class.counts.active_partitions += u64::from(
                std::mem::replace(last_segment_write_us, now_us) / MEASUREMENT_PERIOD_US != period,
            );
            class.counts.writes_needed_without_journal += 1;
        }
        if now_us.abs_diff(class.last_journal_write_us) >= gather_us {
            class.last_journal_write_us = now_us;
            class.counts.writes_needed_with_journal += 1;
        }
        match (class.periods_left_using_journal > 0 || stays) && !is_rare {
            true => CheaperPath::Journal,
            false => CheaperPath::Segment,
        }
    }

    /// Whether the journal has been cheaper for long enough to justify creating its file.
    pub(super) fn is_journal_worth_creating(&self) -> bool {
        self.durable_appends >= MIN_DURABLE_APPENDS_TO_CREATE_JOURNAL
            || self.estimators.iter().any(|class| {
                class.writes_saved_by_journal >= MIN_AVOIDABLE_WRITES_TO_CREATE_JOURNAL
            })
    }
}
