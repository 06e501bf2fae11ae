//! Consumers that run while producers append. They either tail the log or catch up from its start.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use super::phase_stats::{PhaseStats, TimedOperation};
use super::produce::{SendTimes, StartBarrier};
use super::{INTERRUPT_CHECK_INTERVAL, RoundContext};
use crate::check::PartitionChecker;
use crate::content::BatchId;
use crate::engine_adapter::{BenchmarkTopic, Engine, EngineError, PolledRecords};
use crate::outstanding::Outstanding;
use crate::phases::plan::SentBatchCounts;
use crate::run_error::RunError;

/// How long a poll waits if no messages are available.
const POLL_WAIT: Duration = Duration::from_millis(20);

/// Where consumers begin, and what they measure.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum StartPosition {
    /// Start after the batches sent before the phase. Latency is measured per batch, from its
    /// append until the consumer receives it.
    LogTail,
    /// Start at the first message, which is on disk, and read until everything that was sent before
    /// the phase has been read or the producers finish. Latency is measured per poll.
    FirstMessage,
}

/// The settings and state that the consumers of a phase share.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ConsumerSetup<'a> {
    pub(crate) start_position: StartPosition,
    pub(crate) consumers: u32,
    pub(crate) partitions: u32,
    /// The counts of the batches sent before the phase.
    pub(crate) sent_before_phase: &'a SentBatchCounts,
    pub(crate) start_barrier: &'a StartBarrier,
    pub(crate) send_times: &'a SendTimes,
    /// Set when the producers have received all their acknowledgements.
    pub(crate) producers_done: &'a AtomicBool,
}

/// Runs the consumers, each a thread with its share of the partitions, and checks every byte.
/// Returns `None` if the producers never started.
pub(crate) fn run_consumers<E: Engine>(
    engine: &E,
    context: RoundContext<'_>,
    setup: ConsumerSetup<'_>,
) -> Result<Option<PhaseStats>, RunError> {
    let consumers: Vec<Result<Option<PhaseStats>, RunError>> = thread::scope(|scope| {
        let threads: Vec<_> = (0..setup.consumers)
            .map(|number| scope.spawn(move || Consumer::new(engine, context, setup, number).run()))
            .collect();
        threads.into_iter().map(|one| one.join().expect("a consumer panicked")).collect()
    });
    let mut all: Option<PhaseStats> = None;
    for one in consumers {
        match (&mut all, one?) {
            (Some(all), Some(stats)) => all.merge(&stats),
            (None, stats) => all = stats,
            (Some(_), None) => {}
        }
    }
    Ok(all)
}

/// A consumer's progress in one partition.
struct PartitionCursor<'a> {
    partition: u32,
    checker: PartitionChecker<'a>,
    /// The partition's end offset before the phase. A consumer that reaches it has caught up.
    end_offset_before_phase: u64,
}

struct Consumer<'a, E: Engine> {
    engine: &'a E,
    context: RoundContext<'a>,
    setup: ConsumerSetup<'a>,
    cursors: Vec<PartitionCursor<'a>>,
}

/// The index of the polled cursor, the time at which the poll was sent, whether the producers had
/// finished by that time, and the poll's result.
type CompletedPoll<R> = (usize, Instant, bool, Result<R, EngineError>);
type PendingPoll<'a, R> = std::pin::Pin<Box<dyn Future<Output = CompletedPoll<R>> + Send + 'a>>;

impl<'a, E: Engine> Consumer<'a, E> {
    fn new(
        engine: &'a E,
        context: RoundContext<'a>,
        setup: ConsumerSetup<'a>,
        number: u32,
    ) -> Self {
        let RoundContext { content, round, .. } = context;
        let cursor = |partition| {
            let batches = setup.sent_before_phase.counts_by_producer(partition);
            let end = setup.sent_before_phase.end_offset(partition, content, round);
            let producers = u16::try_from(batches.len()).expect("producers are counted by u16");
            let checker = match setup.start_position {
                StartPosition::FirstMessage => {
                    PartitionChecker::new(content, round, partition, producers)
                }
                StartPosition::LogTail => {
                    PartitionChecker::starting_at(content, round, partition, end, batches)
                }
            };
            PartitionCursor {
                partition,
                checker: checker.recording_completed_batches(),
                end_offset_before_phase: end,
            }
        };
        let own_partitions = (number..setup.partitions).step_by(setup.consumers.max(1) as usize);
        Consumer { engine, context, setup, cursors: own_partitions.map(cursor).collect() }
    }

    fn run(mut self) -> Result<Option<PhaseStats>, RunError> {
        let start = loop {
            match self.setup.start_barrier.measurement_start() {
                Some(start) => break start,
                None if self.producers_done() => return Ok(None),
                None => thread::sleep(Duration::from_millis(1)),
            }
        };
        let mut stats = PhaseStats::new(start);
        let mut outstanding = Outstanding::on_this_thread();
        let mut replies = Vec::new();
        for number in 0..self.cursors.len() {
            replies.extend(outstanding.push(self.poll(number)));
        }
        while !self.context.interrupt.is_raised() {
            let reply = match replies.pop() {
                Some(reply) => reply,
                None if outstanding.in_flight() == 0 => break,
                None => match outstanding.wait_until(Instant::now() + INTERRUPT_CHECK_INTERVAL) {
                    Some(reply) => reply,
                    None => continue,
                },
            };
            if let Some(number) = self.handle_reply(reply, &mut stats)? {
                replies.extend(outstanding.push(self.poll(number)));
            }
        }
        Ok(Some(stats))
    }

    fn producers_done(&self) -> bool {
        self.setup.producers_done.load(Ordering::Acquire)
    }

    fn poll(&self, cursor_index: usize) -> PendingPoll<'a, E::Records> {
        let cursor = &self.cursors[cursor_index];
        let producers_were_done = self.producers_done();
        let wait = if producers_were_done { Duration::ZERO } else { POLL_WAIT };
        let offset = cursor.checker.next_offset();
        let bytes = self.context.poll_bytes_max;
        let call = self.engine.poll(BenchmarkTopic::Written, cursor.partition, offset, bytes, wait);
        let sent = Instant::now();
        Box::pin(async move { (cursor_index, sent, producers_were_done, call.await) })
    }

    /// Checks and records a reply. Returns the cursor's index if its partition must be polled
    /// again.
    fn handle_reply(
        &mut self,
        (number, sent_at, producers_were_done, records): CompletedPoll<E::Records>,
        stats: &mut PhaseStats,
    ) -> Result<Option<usize>, RunError> {
        let received_at = Instant::now();
        let PartitionCursor { partition, checker, end_offset_before_phase: catch_up_offset } =
            &mut self.cursors[number];
        let before = checker.next_offset();
        let records = records.map_err(|source| RunError::Engine {
            operation: format!("polling partition {partition} at offset {before} during appends"),
            source,
        })?;
        let mut bytes = 0;
        for slice in records.slices() {
            checker.feed(slice)?;
            bytes += slice.len() as u64;
        }
        if bytes == 0 {
            return Ok((!producers_were_done).then_some(number));
        }
        checker.check_reply_end(records.next_offset())?;
        let messages = checker.next_offset() - before;
        match self.setup.start_position {
            StartPosition::FirstMessage => {
                stats.record(
                    TimedOperation { scheduled_at: None, sent_at, bytes, messages },
                    received_at,
                );
                let is_done = checker.next_offset() >= *catch_up_offset || self.producers_done();
                Ok((!is_done).then_some(number))
            }
            StartPosition::LogTail => {
                for id in checker.take_completed_batches() {
                    self.record_end_to_end_latency(id, received_at, stats);
                }
                Ok(Some(number))
            }
        }
    }

    /// Records the end-to-end latency of a batch that reached its consumer.
    fn record_end_to_end_latency(&self, id: BatchId, received_at: Instant, stats: &mut PhaseStats) {
        let Some((scheduled_at, sent_at)) = self.setup.send_times.take(id) else { return };
        // Ignore batches that were sent during the warm-up.
        if sent_at < stats.start() {
            return;
        }
        let content = self.context.content;
        let bytes = content.batch_len(id) as u64;
        let messages = u64::from(content.message_count(id));
        stats.record(TimedOperation { scheduled_at, sent_at, bytes, messages }, received_at);
    }
}
