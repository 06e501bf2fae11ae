//! Request latency sampling, and the observer that receives latencies and events.
//!
//! Reading the clock costs about 25 ns, while a poll of the tail buffer takes only a microsecond. A
//! thread whose requests are less than [`BUSY_REQUEST_INTERVAL_NS`] apart therefore times only one
//! in [`REQUESTS_PER_SAMPLE_WHEN_BUSY`] of them; other threads time every request. Each sample is
//! weighted by the number of requests that it represents. Exact request counts are kept elsewhere.

use std::cell::Cell;
use std::num::NonZeroU64;
use std::rc::Rc;

use corelog_storage::{Ack, JournalNotice, OpenReport, PollError, TrimError};

use crate::error::PartitionFailure;
use crate::placement::PartitionId;

/// A busy thread times one request out of this many.
const REQUESTS_PER_SAMPLE_WHEN_BUSY: u32 = 8;
/// A thread counts as busy if its requests are less than this many nanoseconds apart.
const BUSY_REQUEST_INTERVAL_NS: u64 = 20_000;

/// A monotonic clock in nanoseconds, with an arbitrary origin. It is called from all threads.
pub type Ticks = fn() -> u64;

/// The kind of operation that a latency sample measures.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Took {
    /// The time that a request spent in the mailbox, from its admission until the shard dequeued
    /// it.
    Crossing,
    /// An append, from its admission until it was acknowledged at this level.
    Append(Ack),
    /// A poll that was served entirely from memory, from the call until the response.
    PollOfMemory,
    /// A poll that had to read files, from the call until the response.
    PollOfFiles,
}

/// An event on a partition that should be reported to the operator.
#[derive(Debug)]
#[non_exhaustive]
pub enum ShardNotice<'a> {
    /// A partition was opened or, if `reopened` is set, recovered in place.
    Opened {
        /// What recovery found and repaired.
        report: &'a OpenReport,
        /// Whether the partition was already open and was recovered after a fault.
        reopened: bool,
    },
    /// A partition is out of service: it could not be opened, or its code has panicked.
    Failed(&'a PartitionFailure),
    /// A poll found corrupt data, or data that the device could not read.
    Damaged(&'a PollError),
    /// Retention failed to delete segments. It will retry.
    NotTrimmed(&'a TrimError),
    /// An event reported by the partition's storage layer.
    Log(&'a corelog_storage::Notice<'a>),
}

/// Receives a shard's latency samples and events. It is called synchronously on the shard's thread,
/// and may call the partition concerned. Like [`corelog_storage::Observer`], it must not panic.
pub trait Observer: 'static {
    /// Records that an operation took `ns` nanoseconds.
    fn took(&self, what: Took, ns: u64);

    /// Records a latency sample that represents `weight` requests. The default ignores the weight.
    fn took_weighted(&self, what: Took, ns: u64, weight: u32) {
        let _ = weight;
        self.took(what, ns);
    }

    /// Reports an event on a partition.
    fn notice(&self, partition: PartitionId, notice: &ShardNotice<'_>);

    /// Reports an event on the shard's journal. The default ignores it.
    fn journal(&self, _notice: &JournalNotice<'_>) {}
}

/// The start time of a sampled request, shifted left by one bit. The lowest bit is set if the
/// sample represents [`REQUESTS_PER_SAMPLE_WHEN_BUSY`] requests.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SampledRequestStart(NonZeroU64);

impl SampledRequestStart {
    fn time_ns(self) -> u64 {
        self.0.get() >> 1
    }

    fn requests_represented(self) -> u32 {
        if self.0.get() & 1 == 1 { REQUESTS_PER_SAMPLE_WHEN_BUSY } else { 1 }
    }
}

/// Reports latencies and events to the shard's observer. Without an observer it does nothing.
#[derive(Clone)]
pub(crate) struct EventReporter {
    clock: Option<Ticks>,
    observer: Option<Rc<dyn Observer>>,
}

/// Measures the latency of a sampled request, on its shard.
pub(crate) struct RequestTimer {
    sampled_start: SampledRequestStart,
    reporter: EventReporter,
}

impl EventReporter {
    pub(crate) fn new(ticks: Option<Ticks>, observer: Option<Rc<dyn Observer>>) -> Self {
        EventReporter { clock: ticks, observer }
    }

    /// Returns a timer for the request, or `None` if the request is not sampled.
    pub(crate) fn request_timer(
        &self,
        sampled_start: Option<SampledRequestStart>,
    ) -> Option<RequestTimer> {
        sampled_start.map(|sampled_start| RequestTimer { sampled_start, reporter: self.clone() })
    }

    /// Reports the time that has elapsed since `sampled_start`.
    pub(crate) fn report_latency(&self, what: Took, sampled_start: SampledRequestStart) {
        if let (Some(ticks), Some(observer)) = (self.clock, &self.observer) {
            observer.took_weighted(
                what,
                ticks().saturating_sub(sampled_start.time_ns()),
                sampled_start.requests_represented(),
            );
        }
    }

    pub(crate) fn report_event(&self, partition: PartitionId, notice: &ShardNotice<'_>) {
        if let Some(observer) = &self.observer {
            observer.notice(partition, notice);
        }
    }

    pub(crate) fn report_journal_event(&self, notice: &JournalNotice<'_>) {
        self.observer.iter().for_each(|observer| observer.journal(notice));
    }

    /// Returns an observer for the storage events of `partition`, if the shard has an observer.
    pub(crate) fn partition_observer(
        &self,
        partition: PartitionId,
    ) -> Option<Rc<PartitionObserver>> {
        let observer = Rc::clone(self.observer.as_ref()?);
        Some(Rc::new(PartitionObserver { partition, observer }))
    }
}

impl RequestTimer {
    pub(crate) fn report_latency(self, what: Took) {
        self.reporter.report_latency(what, self.sampled_start);
    }
}

/// Forwards a partition's storage events to an [`Observer`], adding the partition id.
pub(crate) struct PartitionObserver {
    partition: PartitionId,
    observer: Rc<dyn Observer>,
}

impl corelog_storage::Observer for PartitionObserver {
    fn notice(&self, notice: &corelog_storage::Notice<'_>) {
        self.observer.notice(self.partition, &ShardNotice::Log(notice));
    }
}

/// Decides which requests of a thread are timed.
#[derive(Debug, Clone, Copy)]
struct LatencySampler {
    /// The time of the last sample.
    last_sample_ns: u64,
    /// The number of requests that are skipped between the last sample and the next.
    requests_between_samples: u32,
    /// The number of requests still to skip before the next sample.
    requests_until_next_sample: u32,
}

thread_local! {
    static SAMPLER: Cell<LatencySampler> = const { Cell::new(LatencySampler { last_sample_ns: 0, requests_between_samples: 0, requests_until_next_sample: 0 }) };
}

/// Returns the current time if this thread's next request is to be timed, otherwise `None`.
pub(crate) fn start_time_if_sampled(ticks: Option<Ticks>) -> Option<SampledRequestStart> {
    let ticks = ticks?;
    SAMPLER.with(|cell| {
        let mut sampler = cell.get();
        let sampled_start = sampler.start_time_if_sampled(ticks);
        cell.set(sampler);
        sampled_start.map(SampledRequestStart)
    })
}

impl LatencySampler {
    fn start_time_if_sampled(&mut self, ticks: impl FnOnce() -> u64) -> Option<NonZeroU64> {
        if self.requests_until_next_sample > 0 {
            self.requests_until_next_sample -= 1;
            return None;
        }
        let now = ticks();
        let gap_ns =
            now.saturating_sub(self.last_sample_ns) / u64::from(self.requests_between_samples + 1);
        let skips_total =
            if gap_ns < BUSY_REQUEST_INTERVAL_NS { REQUESTS_PER_SAMPLE_WHEN_BUSY - 1 } else { 0 };
        *self = LatencySampler {
            last_sample_ns: now,
            requests_between_samples: skips_total,
            requests_until_next_sample: skips_total,
        };
        NonZeroU64::new(now << 1 | u64::from(skips_total > 0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sample_weights_add_up_to_the_request_count_at_high_and_low_rates() {
        let mut now = 1 << 40;
        let mut sampler = LatencySampler {
            last_sample_ns: 0,
            requests_between_samples: 0,
            requests_until_next_sample: 0,
        };
        for gap_ns in [10, 10 * BUSY_REQUEST_INTERVAL_NS, 10] {
            let samples = (0..8000).filter_map(|_| {
                now += gap_ns;
                sampler.start_time_if_sampled(|| now)
            });
            let total: u32 =
                samples.map(|sample| SampledRequestStart(sample).requests_represented()).sum();
            assert!(total.abs_diff(8000) < REQUESTS_PER_SAMPLE_WHEN_BUSY, "{total}");
        }
    }

    /// Issues `requests` requests, `gap_ns` nanoseconds apart, and returns how many were timed.
    fn count_samples(
        sampler: &mut LatencySampler,
        now: &mut u64,
        requests: u64,
        gap_ns: u64,
    ) -> u64 {
        let mut timed = 0;
        for _ in 0..requests {
            *now += gap_ns;
            timed += u64::from(sampler.start_time_if_sampled(|| *now).is_some());
        }
        timed
    }

    #[test]
    fn all_requests_are_timed_at_a_low_rate_and_one_in_eight_at_a_high_rate() {
        let mut now = 1 << 40;
        let mut sampler = LatencySampler {
            last_sample_ns: 0,
            requests_between_samples: 0,
            requests_until_next_sample: 0,
        };
        assert_eq!(count_samples(&mut sampler, &mut now, 1000, BUSY_REQUEST_INTERVAL_NS), 1000);
        let high_rate_samples =
            count_samples(&mut sampler, &mut now, 8000, BUSY_REQUEST_INTERVAL_NS - 1);
        assert!((1000..=1001).contains(&high_rate_samples), "{high_rate_samples}");
        // The sampler notices the lower rate only at its next sample.
        let low_rate_samples =
            count_samples(&mut sampler, &mut now, 1000, BUSY_REQUEST_INTERVAL_NS);
        assert!((1000 - 7..=1000).contains(&low_rate_samples), "{low_rate_samples}");
        assert_eq!(count_samples(&mut sampler, &mut now, 1000, BUSY_REQUEST_INTERVAL_NS), 1000);
    }

    #[test]
    fn without_a_clock_nothing_is_timed() {
        assert!(start_time_if_sampled(None).is_none());
        assert!(start_time_if_sampled(Some(|| 7)).is_some());
    }
}
