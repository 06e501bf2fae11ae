//! Small durable appends from one producer or from many. The data is read back in a separate step,
//! so that verification does not affect any measurement.

use std::time::{Duration, Instant};

use super::RoundContext;
use super::phase_stats::{PhaseStats, TimedOperation};
use super::poll::{PartitionToRead, read_and_check_partition};
use super::produce::{self, ProducerWorkload, StartBarrier};
use crate::check::PartitionChecker;
use crate::content::{BatchId, Outbox};
use crate::engine_adapter::{BenchmarkTopic, Engine};
use crate::outstanding::block_on;
use crate::phases::plan::{AppendPlan, SentBatchCounts};
use crate::run_error::RunError;

/// The minimum number of appends, even if the time budget is exceeded, unless fewer are requested.
const SAMPLES_MIN: u32 = 20;

/// Appends up to `samples` batches (at least 1) from the context's content to partition 0 of
/// [`BenchmarkTopic::Durable`]. Stops early once `budget` has passed. Calls `on_measurement_start`
/// when measurement starts. Returns the statistics and the counts of sent batches.
pub(crate) fn run_single_producer<E: Engine>(
    engine: &E,
    context: RoundContext<'_>,
    samples: u32,
    budget: Duration,
    on_measurement_start: &(dyn Fn() + Sync),
) -> Result<(PhaseStats, SentBatchCounts), RunError> {
    let mut outbox = Outbox::new(context.content);
    // An untimed first append opens the file and writes its first blocks.
    append_and_wait(engine, context, &mut outbox, 0)?;
    on_measurement_start();
    let start = Instant::now();
    let mut stats = PhaseStats::new(start);
    let mut appended = 0;
    while appended < samples && (appended < SAMPLES_MIN || start.elapsed() < budget) {
        if context.interrupt.is_raised() {
            break;
        }
        appended += 1;
        let (operation, acked_at) = append_and_wait(engine, context, &mut outbox, appended)?;
        context.live_counters.add(operation.bytes, operation.messages);
        stats.record(operation, acked_at);
    }
    let mut sent = SentBatchCounts::empty(1, 1);
    sent.raise_count_to(0, 0, appended + 1);
    Ok((stats, sent))
}

/// Runs producers that append for `time` to the partitions of [`BenchmarkTopic::Durable`] from
/// `first_partition` on, each with one batch in flight. `plan` assigns producers to partitions.
/// Calls `on_measurement_start` when measurement starts. Returns the statistics and the counts of
/// sent batches.
pub(crate) fn run_concurrent_producers<E: Engine>(
    engine: &E,
    context: RoundContext<'_>,
    first_partition: u32,
    plan: &AppendPlan,
    time: Duration,
    on_measurement_start: &(dyn Fn() + Sync),
) -> Result<(PhaseStats, SentBatchCounts), RunError> {
    let load = ProducerWorkload {
        topic: BenchmarkTopic::Durable,
        first_partition,
        plan,
        in_flight_max_per_producer: 1,
        schedule: None,
        duration: Some(time),
        on_measurement_start: Some(on_measurement_start),
        on_ack: None,
    };
    let mut sent = SentBatchCounts::empty(plan.producers, plan.partitions);
    let stats =
        produce::run_producers(engine, context, load, &StartBarrier::new(&load), None, &mut sent)?;
    Ok((stats, sent))
}

/// Reads back the partitions of [`BenchmarkTopic::Durable`] from `first_partition` on, and verifies
/// every byte of the batches in `sent`.
pub(crate) fn read_back_and_verify<E: Engine>(
    engine: &E,
    context: RoundContext<'_>,
    first_partition: u32,
    sent: &SentBatchCounts,
) -> Result<(), RunError> {
    for number in 0..sent.partition_count() {
        let partition = first_partition + number;
        let batches = sent.counts_by_producer(number);
        let end_offset = batches.iter().map(|batches| u64::from(*batches)).sum();
        let log = PartitionToRead { topic: BenchmarkTopic::Durable, partition, end_offset };
        let checker =
            PartitionChecker::new(context.content, context.round, partition, sent.producer_count());
        let mut read = PhaseStats::new(Instant::now());
        if let Some(checker) = read_and_check_partition(engine, context, log, checker, &mut read)? {
            checker.check_log_end(batches)?;
        }
    }
    Ok(())
}

/// Appends one batch and waits for its acknowledgement.
fn append_and_wait<E: Engine>(
    engine: &E,
    context: RoundContext<'_>,
    outbox: &mut Outbox<'_>,
    sequence: u32,
) -> Result<(TimedOperation, Instant), RunError> {
    let id = BatchId { round: context.round, producer: 0, partition: 0, sequence };
    let batch = outbox.batch(id);
    let bytes = batch.len() as u64;
    let messages = u64::from(context.content.message_count(id));
    let sent_at = Instant::now();
    let result = block_on(context.interrupt, engine.append(BenchmarkTopic::Durable, 0, batch))?;
    let acked_at = Instant::now();
    let doing = || "appending durably".to_owned();
    result.map_err(|source| RunError::Engine { operation: doing(), source })?;
    Ok((TimedOperation { scheduled_at: None, sent_at, bytes, messages }, acked_at))
}
