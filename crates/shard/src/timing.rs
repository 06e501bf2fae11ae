//! How long requests take: which are timed, from when to when, and who is told.
//!
//! A look at the clock costs some 25 ns, and a poll of the memory tail a microsecond. So not every
//! request of a busy thread is timed: a thread whose requests follow each other within
//! [`RARE_NS`] times one in [`ONE_IN`] of them, any other one times all. Each sample is weighted by
//! the requests that it stands for; how much happens is counted elsewhere, and exactly.

use std::cell::Cell;
use std::num::NonZeroU64;
use std::rc::Rc;

use corelog_storage::{Ack, JournalNotice, OpenReport, PollError, TrimError};

use crate::error::PartitionFailure;
use crate::placement::PartitionId;

/// Of a busy thread's requests one in so many is timed.
const SAMPLE_EVERY: u32 = 8;
/// A thread with so many nanoseconds between two requests is not busy.
const BUSY_GAP_NS: u64 = 20_000;

/// Nanoseconds that never go back, from any moment on. Called on all threads.
pub type Ticks = fn() -> u64;

/// What took its time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Took {
    /// The way of a request through the mailbox: from its admission until the shard took it out.
    Crossing,
    /// An append, from its admission until it was answered at this level.
    Append(Ack),
    /// A poll that found all it wanted in memory, from the call until its answer.
    PollOfMemory,
    /// A poll that had to look into files, from the call until its answer.
    PollOfFiles,
}

/// What an operator has to know.
#[derive(Debug)]
#[non_exhaustive]
pub enum ShardNotice<'a> {
    /// A partition was opened, or recovered in place where it is `reopened`.
    Opened {
        /// What was found and done.
        report: &'a OpenReport,
        /// It was open before and had a fault.
        reopened: bool,
    },
    /// A partition is out of service: it could not be opened, or its code has panicked.
    Failed(&'a PartitionFailure),
    /// A poll met damage, or bytes that the device does not give back.
    Damaged(&'a PollError),
    /// Retention could not drop what it was to; it tries again.
    NotTrimmed(&'a TrimError),
    /// What the partition itself tells.
    Log(&'a corelog_storage::Notice<'a>),
}

/// Who is told what happens on a shard. On its thread, which waits meanwhile; the partition that it
/// is about may be called. It must not panic, as with [`corelog_storage::Observer`].
pub trait Observer: 'static {
    /// Something took so many nanoseconds.
    fn took(&self, what: Took, ns: u64);

    /// The same for a sample that stands for `weight` requests. The default ignores the weight.
    fn took_weighted(&self, what: Took, ns: u64, weight: u32) {
        let _ = weight;
        self.took(what, ns);
    }

    /// Something has happened to a partition.
    fn notice(&self, partition: PartitionId, notice: &ShardNotice<'_>);

    /// Something has happened to the shard's journal. The default ignores it.
    fn journal(&self, _notice: &JournalNotice<'_>) {}
}

/// When a request was made that is timed. The lowest bit is set if it stands for [`ONE_IN`] requests.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SampledStart(NonZeroU64);

impl SampledStart {
    fn time_ns(self) -> u64 {
        self.0.get() >> 1
    }

    fn weight(self) -> u32 {
        if self.0.get() & 1 == 1 { SAMPLE_EVERY } else { 1 }
    }
}

/// The clock and who is told; neither costs anything where nobody is.
#[derive(Clone)]
pub(crate) struct EventReporter {
    ticks: Option<Ticks>,
    observer: Option<Rc<dyn Observer>>,
}

/// A request that is timed, on its shard.
pub(crate) struct RequestTimer {
    sampled_start: SampledStart,
    reporter: EventReporter,
}

impl EventReporter {
    pub(crate) fn new(ticks: Option<Ticks>, observer: Option<Rc<dyn Observer>>) -> Self {
        EventReporter { ticks, observer }
    }

    /// A request that was `asked` then; `None` where it is not timed.
    pub(crate) fn timer(&self, sampled_start: Option<SampledStart>) -> Option<RequestTimer> {
        sampled_start.map(|sampled_start| RequestTimer { sampled_start, reporter: self.clone() })
    }

    /// Tells how long it is since `asked`.
    pub(crate) fn report_latency(&self, what: Took, sampled_start: SampledStart) {
        if let (Some(ticks), Some(observer)) = (self.ticks, &self.observer) {
            observer.took_weighted(
                what,
                ticks().saturating_sub(sampled_start.time_ns()),
                sampled_start.weight(),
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

    /// Who is told what happens to the log of `partition`.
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

/// Tells an [`Observer`] which partition it is.
pub(crate) struct PartitionObserver {
    partition: PartitionId,
    observer: Rc<dyn Observer>,
}

impl corelog_storage::Observer for PartitionObserver {
    fn notice(&self, notice: &corelog_storage::Notice<'_>) {
        self.observer.notice(self.partition, &ShardNotice::Log(notice));
    }
}

/// Which requests of a thread are timed.
#[derive(Debug, Clone, Copy)]
struct Sampler {
    /// When one was timed last.
    last_sample_ns: u64,
    /// So many were not timed behind that one.
    skips_total: u32,
    /// So many are not timed now.
    skips_left: u32,
}

thread_local! {
    static SAMPLER: Cell<Sampler> = const { Cell::new(Sampler { last_sample_ns: 0, skips_total: 0, skips_left: 0 }) };
}

/// The present, where the request that this thread makes now is to be timed.
pub(crate) fn sampled_start(ticks: Option<Ticks>) -> Option<SampledStart> {
    let ticks = ticks?;
    SAMPLER.with(|cell| {
        let mut sampler = cell.get();
        let sampled_start = sampler.sample(ticks);
        cell.set(sampler);
        sampled_start.map(SampledStart)
    })
}

impl Sampler {
    fn sample(&mut self, ticks: impl FnOnce() -> u64) -> Option<NonZeroU64> {
        if self.skips_left > 0 {
            self.skips_left -= 1;
            return None;
        }
        let now = ticks();
        let apart = now.saturating_sub(self.last_sample_ns) / u64::from(self.skips_total + 1);
        let skips_total = if apart < BUSY_GAP_NS { SAMPLE_EVERY - 1 } else { 0 };
        *self = Sampler { last_sample_ns: now, skips_total, skips_left: skips_total };
        NonZeroU64::new(now << 1 | u64::from(skips_total > 0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sample_weights_add_up_to_the_request_count_at_high_and_low_rates() {
        let (mut now, mut sampler) =
            (1 << 40, Sampler { last_sample_ns: 0, skips_total: 0, skips_left: 0 });
        for apart in [10, 10 * BUSY_GAP_NS, 10] {
            let samples = (0..8000).filter_map(|_| {
                now += apart;
                sampler.sample(|| now)
            });
            let total: u32 = samples.map(|sample| SampledStart(sample).weight()).sum();
            assert!(total.abs_diff(8000) < SAMPLE_EVERY, "{total}");
        }
    }

    /// How many of `requests` that are `apart` nanoseconds from each other are timed.
    fn count_samples(sampler: &mut Sampler, now: &mut u64, requests: u64, apart: u64) -> u64 {
        let mut timed = 0;
        for _ in 0..requests {
            *now += apart;
            timed += u64::from(sampler.sample(|| *now).is_some());
        }
        timed
    }

    #[test]
    fn all_requests_are_timed_at_a_low_rate_and_one_in_eight_at_a_high_rate() {
        let (mut now, mut sampler) =
            (1 << 40, Sampler { last_sample_ns: 0, skips_total: 0, skips_left: 0 });
        assert_eq!(count_samples(&mut sampler, &mut now, 1000, BUSY_GAP_NS), 1000);
        let busy = count_samples(&mut sampler, &mut now, 8000, BUSY_GAP_NS - 1);
        assert!((1000..=1001).contains(&busy), "{busy}");
        // It takes a sample to see that the rush is over.
        let calm = count_samples(&mut sampler, &mut now, 1000, BUSY_GAP_NS);
        assert!((1000 - 7..=1000).contains(&calm), "{calm}");
        assert_eq!(count_samples(&mut sampler, &mut now, 1000, BUSY_GAP_NS), 1000);
    }

    #[test]
    fn without_a_clock_nothing_is_timed() {
        assert!(sampled_start(None).is_none());
        assert!(sampled_start(Some(|| 7)).is_some());
    }
}
