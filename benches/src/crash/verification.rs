//! Reads back and verifies all data that a killed process left.

use std::time::Duration;

use crate::check::PartitionChecker;
use crate::engine_adapter::{BenchmarkTopic, Engine, PolledRecords};
use crate::outstanding::block_on;
use crate::phases::RoundContext;
use crate::phases::plan::SentBatchCounts;
use crate::run_error::RunError;

/// The amount of data found after a kill.
#[derive(Debug)]
pub(crate) struct RecoveredData {
    /// The batch counts by partition and producer, which are at least the acknowledged counts.
    pub(crate) batch_counts: SentBatchCounts,
    pub(crate) messages: u64,
    pub(crate) bytes: u64,
}

/// Reads every partition in full. Checks that every byte matches what was sent, that each
/// producer's batches have no gaps, and that no batch in `acked` is missing.
pub(crate) fn verify_recovered_data<E: Engine>(
    engine: &E,
    context: RoundContext<'_>,
    acked: &SentBatchCounts,
    partitions: u32,
) -> Result<RecoveredData, RunError> {
    let mut recovered = RecoveredData { batch_counts: acked.clone(), messages: 0, bytes: 0 };
    for partition in 0..partitions {
        let batches = acked.counts_by_producer(partition);
        let producers = u16::try_from(batches.len()).expect("producers are counted by u16");
        let mut checker =
            PartitionChecker::new(context.content, context.round, partition, producers);
        loop {
            let offset = checker.next_offset();
            let records = poll_blocking(engine, context, partition, offset)?;
            for slice in records.slices() {
                checker.feed(slice)?;
                recovered.bytes += slice.len() as u64;
            }
            if checker.next_offset() == offset {
                break;
            }
            checker.check_reply_end(records.next_offset())?;
        }
        checker.check_log_end_after_crash(batches)?;
        recovered.messages += checker.messages_checked();
        for (producer, batches) in (0..).zip(checker.next_sequence_by_producer()) {
            recovered.batch_counts.raise_count_to(producer, partition, batches);
        }
    }
    Ok(recovered)
}

fn poll_blocking<E: Engine>(
    engine: &E,
    context: RoundContext<'_>,
    partition: u32,
    offset: u64,
) -> Result<E::Records, RunError> {
    let call = engine.poll(
        BenchmarkTopic::Written,
        partition,
        offset,
        context.poll_bytes_max,
        Duration::ZERO,
    );
    let records = block_on(context.interrupt, call)?;
    let doing = || format!("polling partition {partition} at {offset} after a kill");
    records.map_err(|source| RunError::Engine { operation: doing(), source })
}
