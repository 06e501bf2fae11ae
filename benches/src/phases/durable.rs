//! Small batches that are durable before each answer, one producer alone or many at once; and what
//! they left, read back by itself so that it is on nobody's account.

use std::time::{Duration, Instant};

use super::phase_stats::{Operation, PhaseStats};
use super::poll::{PartitionRange, read_log};
use super::produce::{self, ProducerLoad, StartBarrier};
use super::{INTERRUPT_CHECK_INTERVAL, RoundContext};
use crate::check::Checker;
use crate::content::{BatchId, Outbox};
use crate::engine_adapter::{Engine, Topic};
use crate::outstanding::Outstanding;
use crate::phases::plan::{Plan, SentCounts};
use crate::run_error::RunError;

/// Appends that are made whatever the budget.
const SAMPLES_MIN: u32 = 20;

/// Appends up to `samples` batches (at least 1) to partition 0 of [`Topic::Durable`], less once
/// `budget` has passed. The stage's content is the small batch. Also what was sent.
/// `begin` is called when answers begin to count.
pub(crate) fn run<E: Engine>(
    engine: &E,
    context: RoundContext<'_>,
    samples: u32,
    budget: Duration,
    begin: &(dyn Fn() + Sync),
) -> Result<(PhaseStats, SentCounts), RunError> {
    let mut outbox = Outbox::new(context.content);
    // Opens the file and writes its first blocks, off the clock.
    append(engine, context, &mut outbox, 0)?;
    begin();
    let start = Instant::now();
    let mut stats = PhaseStats::new(start);
    let mut appended = 0;
    while appended < samples && (appended < SAMPLES_MIN || start.elapsed() < budget) {
        if context.interrupt.is_raised() {
            break;
        }
        appended += 1;
        let (operation, acked_at) = append(engine, context, &mut outbox, appended)?;
        context.live.add(operation.bytes, operation.messages);
        stats.record(operation, acked_at);
    }
    let mut sent = SentCounts::empty(1, 1);
    sent.raise_to(0, 0, appended + 1);
    Ok((stats, sent))
}

/// Producers that append to partitions `first_partition` and up of [`Topic::Durable`] for `time`, one
/// batch each at a time; their plan's lanes say who appends where. Also what they sent.
/// `begin` is called when answers begin to count.
pub(crate) fn run_concurrent<E: Engine>(
    engine: &E,
    context: RoundContext<'_>,
    first_partition: u32,
    plan: &Plan,
    time: Duration,
    begin: &(dyn Fn() + Sync),
) -> Result<(PhaseStats, SentCounts), RunError> {
    let load = ProducerLoad {
        topic: Topic::Durable,
        first_partition,
        plan,
        in_flight: 1,
        schedule: None,
        duration: Some(time),
        warm_up: Duration::ZERO,
        on_begin: Some(begin),
        on_ack: None,
    };
    let mut sent = SentCounts::empty(plan.producers, plan.partitions);
    let stats = produce::run(engine, context, load, &StartBarrier::new(&load), None, &mut sent)?;
    Ok((stats, sent))
}

/// Reads back what was `sent` to partitions `first_partition` and up of [`Topic::Durable`]: every
/// batch is there, byte by byte.
pub(crate) fn verify<E: Engine>(
    engine: &E,
    context: RoundContext<'_>,
    first_partition: u32,
    sent: &SentCounts,
) -> Result<(), RunError> {
    for number in 0..sent.partitions() {
        let (partition, batches) = (first_partition + number, sent.batches(number));
        let end_offset = batches.iter().map(|batches| u64::from(*batches)).sum();
        let log = PartitionRange { topic: Topic::Durable, partition, end_offset };
        let checker = Checker::new(context.content, context.round, partition, sent.producers());
        let mut read = PhaseStats::new(Instant::now());
        if let Some(checker) = read_log(engine, context, log, checker, &mut read)? {
            checker.check_log_end(batches)?;
        }
    }
    Ok(())
}

/// One append, alone, to its answer.
fn append<E: Engine>(
    engine: &E,
    context: RoundContext<'_>,
    outbox: &mut Outbox<'_>,
    sequence: u32,
) -> Result<(Operation, Instant), RunError> {
    let id = BatchId { round: context.round, producer: 0, partition: 0, sequence };
    let batch = outbox.batch(id);
    let (bytes, messages) = (batch.len() as u64, u64::from(context.content.message_count(id)));
    let sent_at = Instant::now();
    let mut outstanding = Outstanding::on_this_thread();
    let mut ended = outstanding.push(sent_at, engine.append(Topic::Durable, 0, batch));
    let result = loop {
        if let Some((result, _)) =
            ended.or_else(|| outstanding.wait_until(Instant::now() + INTERRUPT_CHECK_INTERVAL))
        {
            break result;
        }
        context.interrupt.check()?;
        ended = None;
    };
    let acked_at = Instant::now();
    let doing = || "appending durably".to_owned();
    result.map_err(|source| RunError::Engine { doing: doing(), source })?;
    Ok((Operation { scheduled_at: None, sent_at, bytes, messages }, acked_at))
}
