//! Consumers read partitions from their beginning and check every byte.
//!
//! The engine was reopened after the appends, so nothing is served from its memory, and O_DIRECT
//! bypasses the page cache. Like a real pipelined consumer, each one requests the next records
//! before it checks the current ones.

use std::time::{Duration, Instant};

use super::phase_stats::{PhaseStats, TimedOperation};
use super::{INTERRUPT_CHECK_INTERVAL, RoundContext, read_partitions_on_threads};
use crate::check::{Mismatch, MismatchKind, PartitionChecker};
use crate::engine_adapter::{BenchmarkTopic, Engine, PolledRecords};
use crate::outstanding::Outstanding;
use crate::phases::plan::SentBatchCounts;
use crate::run_error::RunError;

/// Reads all partitions of [`BenchmarkTopic::Written`], divided among the consumer threads. If
/// `has_retention`, retention may have deleted old segments.
///
/// A poll's latency runs from the call until the consumer collects the reply, so it includes
/// checking the previous reply.
pub(crate) fn poll_and_verify_partitions<E: Engine>(
    engine: &E,
    context: RoundContext<'_>,
    sent: &SentBatchCounts,
    partitions: u32,
    consumers: u32,
    has_retention: bool,
) -> Result<PhaseStats, RunError> {
    read_partitions_on_threads(context.interrupt, partitions, consumers, |partition, stats| {
        let batches = sent.counts_by_producer(partition);
        let producers = u16::try_from(batches.len()).expect("producers are counted by u16");
        let RoundContext { content, round, .. } = context;
        let checker = if has_retention {
            PartitionChecker::with_unknown_start_offset(content, round, partition, producers)
                .allowing_offset_gaps()
        } else {
            PartitionChecker::new(content, round, partition, producers)
        };
        let end_offset = sent.end_offset(partition, content, round);
        let log = PartitionToRead { topic: BenchmarkTopic::Written, partition, end_offset };
        if let Some(checker) = read_and_check_partition(engine, context, log, checker, stats)? {
            checker.check_log_end(batches)?;
        }
        Ok(())
    })
}

/// A partition to read, and the offset at which to stop.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PartitionToRead {
    pub(crate) topic: BenchmarkTopic,
    pub(crate) partition: u32,
    /// The offset after the last message.
    pub(crate) end_offset: u64,
}

/// Reads a partition from the checker's next offset to the end. Returns `None` if interrupted.
pub(crate) fn read_and_check_partition<'a, E: Engine>(
    engine: &E,
    context: RoundContext<'_>,
    log: PartitionToRead,
    mut checker: PartitionChecker<'a>,
    stats: &mut PhaseStats,
) -> Result<Option<PartitionChecker<'a>>, RunError> {
    let PartitionToRead { topic, partition, end_offset } = log;
    let mut outstanding = Outstanding::on_this_thread();
    let poll = |offset| {
        let call = engine.poll(topic, partition, offset, context.poll_bytes_max, Duration::ZERO);
        let sent_at = Instant::now();
        async move { (sent_at, call.await) }
    };
    if checker.next_offset() >= end_offset {
        return Ok(Some(checker));
    }
    let mut completed = outstanding.push(poll(checker.next_offset()));
    while checker.next_offset() < end_offset {
        if context.interrupt.is_raised() {
            return Ok(None);
        }
        let Some((sent_at, records)) = completed
            .take()
            .or_else(|| outstanding.wait_until(Instant::now() + INTERRUPT_CHECK_INTERVAL))
        else {
            continue;
        };
        let received_at = Instant::now();
        let before = checker.next_offset();
        let checked_before = checker.messages_checked();
        let records = records.map_err(|source| RunError::Engine {
            operation: format!("polling partition {partition} at offset {before}"),
            source,
        })?;
        let next = records.next_offset();
        if next < end_offset {
            completed = outstanding.push(poll(next));
        }
        for slice in records.slices() {
            checker.feed(slice)?;
        }
        if checker.next_offset() == before {
            let kind = MismatchKind::MissingMessages { appended_messages: end_offset };
            return Err(Mismatch { partition, offset: before, kind, location: None }.into());
        }
        checker.check_reply_end(next)?;
        let bytes = records.slices().iter().map(|slice| slice.len() as u64).sum();
        let messages = checker.messages_checked() - checked_before;
        context.live_counters.add(bytes, messages);
        stats.record(TimedOperation { scheduled_at: None, sent_at, bytes, messages }, received_at);
    }
    Ok(Some(checker))
}
