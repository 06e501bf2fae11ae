//! Producers that append through the public API. Each is a thread with several appends in flight.
//!
//! In a closed loop, the next append is sent when an acknowledgement arrives. A slow log then
//! receives less load, so the latencies are service times, not what an open-loop client would see.
//! On a schedule, each append has a fixed start time, from which its response time is measured. A
//! stall therefore counts for every append that it delayed, which avoids coordinated omission.

use std::collections::HashMap;
use std::iter::from_fn;
use std::num::NonZeroU64;
use std::pin::Pin;
use std::sync::{Barrier, Mutex, MutexGuard, OnceLock};
use std::thread;
use std::time::{Duration, Instant};

use rustix::thread::set_current_timer_slack;

use super::phase_stats::{PhaseStats, TimedOperation};
use super::schedule::Schedule;
use super::{INTERRUPT_CHECK_INTERVAL, REPLY_TIMEOUT_AFTER_INTERRUPT, RoundContext};
use crate::content::{BatchId, Outbox};
use crate::engine_adapter::{BenchmarkTopic, Engine, EngineError};
use crate::outstanding::Outstanding;
use crate::phases::plan::{AppendPlan, PlanCursor, SentBatchCounts};
use crate::run_error::RunError;

/// The workload of the producers, and when it ends.
#[derive(Clone, Copy)]
pub(crate) struct ProducerWorkload<'a> {
    pub(crate) topic: BenchmarkTopic,
    /// The topic's partition that corresponds to partition 0 of the plan.
    pub(crate) first_partition: u32,
    pub(crate) plan: &'a AppendPlan,
    /// The maximum number of appends in flight per producer.
    pub(crate) in_flight_max_per_producer: usize,
    /// The open-loop schedule of the appends, or `None` in a closed loop.
    pub(crate) schedule: Option<Schedule>,
    /// How long to send. If `None`, sending stops at the end of the plan.
    pub(crate) duration: Option<Duration>,
    /// Called once when measurement starts, so that the caller can start its own counters.
    pub(crate) on_measurement_start: Option<&'a (dyn Fn() + Sync)>,
    /// Called for every acknowledged batch.
    pub(crate) on_ack: Option<&'a (dyn Fn(BatchId) + Sync)>,
}

/// The send time of each batch, from which consumers compute end-to-end latency.
#[derive(Debug, Default)]
pub(crate) struct SendTimes(Mutex<DueAndActualSendTimesByBatch>);

/// The scheduled and actual send times, keyed by producer, partition and sequence number.
type DueAndActualSendTimesByBatch = HashMap<(u16, u32, u32), (Option<Instant>, Instant)>;

impl SendTimes {
    fn record(&self, id: BatchId, scheduled_at: Option<Instant>, sent: Instant) {
        self.lock().insert((id.producer, id.partition, id.sequence), (scheduled_at, sent));
    }

    /// Removes and returns a batch's scheduled and actual send times, if they were recorded.
    pub(super) fn take(&self, id: BatchId) -> Option<(Option<Instant>, Instant)> {
        self.lock().remove(&(id.producer, id.partition, id.sequence))
    }

    fn lock(&self) -> MutexGuard<'_, DueAndActualSendTimesByBatch> {
        self.0.lock().expect("nothing panics under this lock")
    }
}

/// Gives all threads of a phase a common start time.
#[derive(Debug)]
pub(crate) struct StartBarrier {
    warm_up_barrier: Barrier,
    start: OnceLock<Instant>,
}

impl StartBarrier {
    /// Creates a barrier for the producers of `load`.
    pub(crate) fn new(load: &ProducerWorkload<'_>) -> StartBarrier {
        let warm_up_barrier = Barrier::new(usize::from(load.plan.producers));
        StartBarrier { warm_up_barrier, start: OnceLock::new() }
    }

    /// Returns the time at which measurement starts, or `None` while the producers are sending
    /// their warm-up batches.
    pub(super) fn measurement_start(&self) -> Option<Instant> {
        self.start.get().copied()
    }

    fn wait_for_start(&self, load: &ProducerWorkload<'_>) -> Instant {
        // A producer that failed must also reach the barrier, or the others would wait for ever.
        self.warm_up_barrier.wait();
        *self.start.get_or_init(|| {
            // The other producers block until this initialiser returns.
            if let Some(begin) = load.on_measurement_start {
                begin();
            }
            Instant::now()
        })
    }
}

/// Runs the producers of `load`. Each one's first batch to each partition is an untimed warm-up.
/// Sequence numbers continue from `sent`, which is updated. If `send_times` is given, it records
/// every batch's send time.
pub(crate) fn run_producers<E: Engine>(
    engine: &E,
    context: RoundContext<'_>,
    load: ProducerWorkload<'_>,
    start_barrier: &StartBarrier,
    send_times: Option<&SendTimes>,
    sent: &mut SentBatchCounts,
) -> Result<PhaseStats, RunError> {
    let before = sent.clone();
    let producers: Vec<Result<(PhaseStats, SentBatchCounts), RunError>> = thread::scope(|scope| {
        let before = &before;
        let threads: Vec<_> = (0..load.plan.producers)
            .map(|number| {
                scope.spawn(move || {
                    let outstanding = Outstanding::on_this_thread();
                    let producer = Producer {
                        engine,
                        context,
                        load,
                        producer_id: number,
                        send_times,
                        sent: before.clone(),
                        appends_in_flight: outstanding,
                    };
                    producer.run(before, start_barrier)
                })
            })
            .collect();
        threads.into_iter().map(|one| one.join().expect("a producer panicked")).collect()
    });
    let mut all =
        PhaseStats::new(start_barrier.measurement_start().expect("the producers started"));
    for producer in producers {
        let (stats, its_sent) = producer?;
        all.merge(&stats);
        sent.add_batches_sent_since_base(&before, &its_sent);
    }
    // A schedule sends its first append at time zero, so n appends span only n - 1
    // intervals. Wait for one more interval to pass, so that the rate is not overstated.
    if let Some(Schedule { appends_per_s, .. }) = load.schedule
        && all.service_time.count() > 0
    {
        let end =
            all.start() + Duration::from_secs_f64(all.service_time.count() as f64 / appends_per_s);
        while Instant::now() < end && !context.interrupt.is_raised() {
            thread::sleep(
                end.saturating_duration_since(Instant::now()).min(INTERRUPT_CHECK_INTERVAL),
            );
        }
        all.extend_end_to(end.min(Instant::now()));
    }
    Ok(all)
}

/// The future of an append.
type PendingAppend<'a> = Pin<Box<dyn Future<Output = CompletedAppend> + Send + 'a>>;

/// A completed append: its batch id, its timing and size, and its result.
type CompletedAppend = (BatchId, TimedOperation, Result<(), EngineError>);

struct Producer<'a, E> {
    engine: &'a E,
    context: RoundContext<'a>,
    load: ProducerWorkload<'a>,
    producer_id: u16,
    send_times: Option<&'a SendTimes>,
    sent: SentBatchCounts,
    appends_in_flight: Outstanding<PendingAppend<'a>>,
}

impl<'a, E: Engine> Producer<'a, E> {
    fn run(
        mut self,
        before: &SentBatchCounts,
        start_barrier: &StartBarrier,
    ) -> Result<(PhaseStats, SentBatchCounts), RunError> {
        if self.load.schedule.is_some() {
            // Minimise timer slack, which otherwise delays wake-ups by up to 50 us. This is best
            // effort, so an error is ignored.
            let _ = set_current_timer_slack(NonZeroU64::new(1));
        }
        let mut outbox = Outbox::new(self.context.content);
        if self.load.schedule.is_none() {
            outbox.preallocate_buffers(self.load.in_flight_max_per_producer);
        }
        let mut cursor = self.load.plan.cursor_for_producer(self.producer_id, before);
        let warmed = self.warm_up(&mut outbox, &mut cursor);
        let start = start_barrier.wait_for_start(&self.load);
        warmed?;
        let mut stats = PhaseStats::new(start);
        self.send_all(&mut outbox, &mut cursor, start, &mut stats)?;
        self.wait_for_outstanding_acks(&mut stats)?;
        Ok((stats, self.sent))
    }

    fn warm_up(
        &mut self,
        outbox: &mut Outbox<'_>,
        cursor: &mut PlanCursor,
    ) -> Result<(), RunError> {
        let mut uncounted = PhaseStats::new(Instant::now());
        for batch in cursor.take_warm_up_partitions_and_sequences() {
            if self.context.interrupt.is_raised() {
                break;
            }
            self.send(outbox, batch, None, &mut uncounted)?;
            self.wait_for_capacity(&mut uncounted)?;
        }
        self.wait_for_outstanding_acks(&mut uncounted)
    }

    fn send_all(
        &mut self,
        outbox: &mut Outbox<'_>,
        cursor: &mut PlanCursor,
        start: Instant,
        stats: &mut PhaseStats,
    ) -> Result<(), RunError> {
        let end = self.load.duration.map(|time| start + time);
        let producers = self.load.plan.producers;
        let schedule = self.load.schedule;
        let grace_period = schedule.map_or(Duration::ZERO, |it| it.overdue_append_grace_period);
        for (number, batch) in (0..).zip(from_fn(|| cursor.next_partition_and_sequence())) {
            let scheduled_at =
                schedule.map(|it| start + it.due_after(number, self.producer_id, producers));
            let due_at = scheduled_at.unwrap_or_else(Instant::now);
            let over = end.filter(|end| due_at >= *end || Instant::now() >= *end + grace_period);
            let until = over.unwrap_or(due_at);
            self.process_acks_until(until, stats)?;
            if over.is_some() || self.context.interrupt.is_raised() {
                stats.extend_end_to(until.min(Instant::now()));
                return Ok(());
            }
            self.send(outbox, batch, scheduled_at, stats)?;
            self.wait_for_capacity(stats)?;
        }
        stats.sent_all_planned_batches = true;
        Ok(())
    }

    fn send(
        &mut self,
        outbox: &mut Outbox<'_>,
        (partition, sequence): (u32, u32),
        scheduled_at: Option<Instant>,
        stats: &mut PhaseStats,
    ) -> Result<(), RunError> {
        let RoundContext { round, content, .. } = self.context;
        let topic_partition = self.load.first_partition + partition;
        let id =
            BatchId { round, producer: self.producer_id, partition: topic_partition, sequence };
        let batch = outbox.batch(id);
        let bytes = batch.len() as u64;
        let messages = u64::from(content.message_count(id));
        let sent_at = Instant::now();
        if let Some(times) = self.send_times {
            times.record(id, scheduled_at, sent_at);
        }
        let operation = TimedOperation { scheduled_at, sent_at, bytes, messages };
        // The batch's order in the partition is determined when `append` is called, so call it
        // outside the future. The future only waits for the acknowledgement.
        let call = self.engine.append(self.load.topic, topic_partition, batch);
        self.sent.increment(self.producer_id, partition);
        let completion: PendingAppend<'a> = Box::pin(async move { (id, operation, call.await) });
        match self.appends_in_flight.push(completion) {
            Some(completion) => self.record_ack(completion, stats),
            None => Ok(()),
        }
    }

    fn record_ack(
        &self,
        (id, operation, result): CompletedAppend,
        stats: &mut PhaseStats,
    ) -> Result<(), RunError> {
        result.map_err(|source| RunError::Engine { operation: "appending".to_owned(), source })?;
        self.context.live_counters.add(operation.bytes, operation.messages);
        stats.record(operation, Instant::now());
        if let Some(on_ack) = self.load.on_ack {
            on_ack(id);
        }
        Ok(())
    }

    /// Waits until another append may be sent.
    fn wait_for_capacity(&mut self, stats: &mut PhaseStats) -> Result<(), RunError> {
        while self.appends_in_flight.in_flight() >= self.load.in_flight_max_per_producer {
            match self.appends_in_flight.wait_until(Instant::now() + INTERRUPT_CHECK_INTERVAL) {
                Some(completion) => self.record_ack(completion, stats)?,
                None if self.context.interrupt.is_raised() => break,
                None => {}
            }
        }
        Ok(())
    }

    /// Processes acknowledgements until `deadline`, or until the run is interrupted.
    fn process_acks_until(
        &mut self,
        deadline: Instant,
        stats: &mut PhaseStats,
    ) -> Result<(), RunError> {
        while !self.context.interrupt.is_raised() {
            let left = deadline.saturating_duration_since(Instant::now());
            if left.is_zero() {
                break;
            }
            let left = left.min(INTERRUPT_CHECK_INTERVAL);
            match self.appends_in_flight.wait_until(Instant::now() + left) {
                Some(completion) => self.record_ack(completion, stats)?,
                None if self.appends_in_flight.in_flight() == 0 => thread::sleep(left),
                None => {}
            }
        }
        Ok(())
    }

    /// Waits for all outstanding acknowledgements. After an interrupt, gives up after
    /// `REPLY_TIMEOUT_AFTER_INTERRUPT`.
    fn wait_for_outstanding_acks(&mut self, stats: &mut PhaseStats) -> Result<(), RunError> {
        let mut stopped = None;
        while self.appends_in_flight.in_flight() > 0 {
            match self.appends_in_flight.wait_until(Instant::now() + INTERRUPT_CHECK_INTERVAL) {
                Some(completion) => self.record_ack(completion, stats)?,
                None if self.context.interrupt.is_raised() => {
                    let since = *stopped.get_or_insert_with(Instant::now);
                    if since.elapsed() > REPLY_TIMEOUT_AFTER_INTERRUPT {
                        return Err(RunError::Interrupted);
                    }
                }
                None => {}
            }
        }
        Ok(())
    }
}
