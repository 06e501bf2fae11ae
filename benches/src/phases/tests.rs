//! Tests of the producers against a fake engine that stalls, and of how the stall appears in the
//! histograms.

use std::sync::Mutex;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;

use super::RoundContext;
use super::phase_stats::PhaseStats;
use super::produce::{self, ProducerWorkload, StartBarrier};
use super::schedule::Schedule;
use crate::content::Content;
use crate::engine_adapter::{BenchmarkTopic, Engine, EngineError, PolledRecords};
use crate::interrupt::Interrupt;
use crate::live_throughput::LiveCounters;
use crate::phases::plan::{AppendPlan, SentBatchCounts};
use crate::run_error::RunError;

const STALL_DURATION: Duration = Duration::from_millis(400);

/// A fake engine that acknowledges immediately, except for one append, which blocks for
/// [`STALL_DURATION`].
#[derive(Default)]
struct StallingEngine {
    /// The zero-based number of the append that stalls, counting the warm-up appends.
    stalled_append_index: Option<u32>,
    append_count: AtomicU32,
    fails_appends: bool,
}

struct EmptyRecords;

impl PolledRecords for EmptyRecords {
    fn slices(&self) -> &[Bytes] {
        &[]
    }

    fn next_offset(&self) -> u64 {
        0
    }
}

impl Engine for StallingEngine {
    type Records = EmptyRecords;

    async fn append(&self, _: BenchmarkTopic, _: u32, _: Bytes) -> Result<(), EngineError> {
        if self.stalled_append_index == Some(self.append_count.fetch_add(1, Ordering::Relaxed)) {
            std::thread::sleep(STALL_DURATION);
        }
        if self.fails_appends { Err("no".into()) } else { Ok(()) }
    }

    async fn poll(
        &self,
        _: BenchmarkTopic,
        _: u32,
        _: u64,
        _: usize,
        _: Duration,
    ) -> Result<EmptyRecords, EngineError> {
        Ok(EmptyRecords)
    }

    fn sync(&self, _: u32) -> Result<(), EngineError> {
        Ok(())
    }

    fn sync_count(&self) -> Option<u64> {
        None
    }

    fn close(self) -> Result<(), EngineError> {
        Ok(())
    }
}

fn run_producers(
    engine: &StallingEngine,
    plan: &AppendPlan,
    load: ProducerWorkload<'_>,
) -> Result<(PhaseStats, SentBatchCounts), RunError> {
    let content = Content::new(1, 1, 100).unwrap();
    let interrupt = Interrupt::default();
    let live = LiveCounters::default();
    let context = RoundContext {
        content: &content,
        round: 0,
        poll_bytes_max: 1,
        interrupt: &interrupt,
        live_counters: &live,
    };
    let mut sent = SentBatchCounts::empty(plan.producers, plan.partitions);
    produce::run_producers(engine, context, load, &StartBarrier::new(&load), None, &mut sent)
        .map(|stats| (stats, sent))
}

fn closed_loop_load(plan: &AppendPlan) -> ProducerWorkload<'_> {
    ProducerWorkload {
        topic: BenchmarkTopic::Written,
        first_partition: 0,
        plan,
        in_flight_max_per_producer: 1,
        schedule: None,
        duration: None,
        on_measurement_start: None,
        on_ack: None,
    }
}

/// Returns a schedule with one append every `ms` milliseconds.
fn schedule_with_interval_ms(ms: u32) -> Schedule {
    let grace_period = Duration::from_secs(60);
    Schedule { appends_per_s: 1000.0 / f64::from(ms), overdue_append_grace_period: grace_period }
}

/// Sends 1000 appends, of which number 300 stalls.
fn run_with_stall(schedule: Option<Schedule>) -> PhaseStats {
    let plan = AppendPlan::new(1, 1, 1000);
    let engine = StallingEngine { stalled_append_index: Some(300), ..StallingEngine::default() };
    run_producers(&engine, &plan, ProducerWorkload { schedule, ..closed_loop_load(&plan) })
        .unwrap()
        .0
}

#[test]
fn a_stall_raises_the_response_time_of_every_delayed_append() {
    // Coordinated omission (BEN-1 in `known-failures.md`). 400 of the 1000 scheduled starts fall
    // within the stall, and each waits until it ends.
    let stats = run_with_stall(Some(schedule_with_interval_ms(1)));
    assert_eq!((stats.messages, stats.service_time.count()), (1000, 1000));
    let response = stats.response_time.as_ref().unwrap();
    assert_eq!(response.count(), 1000);
    assert!(response.max_us() >= 395_000.0, "{}", response.max_us());
    assert!(response.percentile_us(99.0) >= 300_000.0, "{}", response.percentile_us(99.0));
    assert!(response.percentile_us(80.0) >= 100_000.0, "{}", response.percentile_us(80.0));
    // The achieved rate is not overstated: the 1000 appends take the scheduled second.
    assert!(stats.elapsed() >= Duration::from_millis(950), "{:?}", stats.elapsed());
    // In the service times, the stall affects only one append. That is the coordinated omission.
    assert!(stats.service_time.max_us() >= 395_000.0);
    assert!(stats.service_time.percentile_us(80.0) < response.percentile_us(80.0));
}

#[test]
fn a_closed_loop_records_service_times_but_no_response_times() {
    let stats = run_with_stall(None);
    assert!(stats.response_time.is_none());
    assert!(stats.service_time.max_us() >= 395_000.0);
}

#[test]
fn a_timed_phase_stops_sending_and_collects_all_acknowledgements() {
    let plan = AppendPlan::new(2, 3, 1).without_batch_limit();
    let engine = StallingEngine::default();
    let load =
        ProducerWorkload { duration: Some(Duration::from_millis(60)), ..closed_loop_load(&plan) };
    let (stats, sent) = run_producers(&engine, &plan, load).unwrap();
    // The 3 warm-up batches, one per partition, were sent but are not counted in the statistics.
    assert_eq!(stats.messages + 3, sent.total());
}

#[test]
fn the_measurement_start_callback_is_called_once_after_the_warm_up() {
    let plan = AppendPlan::new(2, 3, 1).without_batch_limit();
    let engine = StallingEngine::default();
    let begun = Mutex::new(Vec::new());
    let begin = || begun.lock().unwrap().push(Instant::now());
    let duration = Some(Duration::from_millis(80));
    let load = ProducerWorkload {
        duration,
        on_measurement_start: Some(&begin),
        ..closed_loop_load(&plan)
    };
    let (stats, _) = run_producers(&engine, &plan, load).unwrap();
    let [begun] = begun.into_inner().unwrap()[..] else {
        panic!("the callback was not called exactly once")
    };
    assert!(begun <= stats.start(), "measurement starts after the callback");
}

#[test]
fn an_interrupt_stops_the_warm_up() {
    let plan = AppendPlan::new(1, 1000, 1).without_batch_limit();
    let content = Content::new(1, 1, 100).unwrap();
    let interrupt = Interrupt::default();
    let live = LiveCounters::default();
    interrupt.raise();
    let context = RoundContext {
        content: &content,
        round: 0,
        poll_bytes_max: 1,
        interrupt: &interrupt,
        live_counters: &live,
    };
    let engine = StallingEngine::default();
    let load = closed_loop_load(&plan);
    let mut sent = SentBatchCounts::empty(1, 1000);
    produce::run_producers(&engine, context, load, &StartBarrier::new(&load), None, &mut sent)
        .unwrap();
    assert_eq!(sent.total(), 0);
}

#[test]
fn overdue_appends_are_sent_only_within_the_grace_period() {
    // The 100 ms phase has 20 scheduled appends, 5 ms apart. The first of them stalls until after
    // the phase has ended.
    let acked_count = |grace_period| {
        let plan = AppendPlan::new(1, 1, 1).without_batch_limit();
        let engine = StallingEngine { stalled_append_index: Some(1), ..StallingEngine::default() };
        let load = ProducerWorkload {
            schedule: Some(Schedule {
                overdue_append_grace_period: grace_period,
                ..schedule_with_interval_ms(5)
            }),
            duration: Some(Duration::from_millis(100)),
            ..closed_loop_load(&plan)
        };
        run_producers(&engine, &plan, load).unwrap().0.response_time.unwrap().count()
    };
    assert_eq!(acked_count(Duration::from_secs(60)), 20);
    // With a short grace period, the overdue appends are dropped.
    assert_eq!(acked_count(Duration::from_millis(1)), 1);
}

#[test]
fn a_failed_append_ends_the_phase_with_its_error() {
    let plan = AppendPlan::new(3, 3, 10);
    let engine = StallingEngine { fails_appends: true, ..StallingEngine::default() };
    let error = run_producers(&engine, &plan, closed_loop_load(&plan)).unwrap_err();
    assert_eq!(error.to_string(), "appending: no");
}
