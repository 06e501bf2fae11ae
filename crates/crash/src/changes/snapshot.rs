//! Reads a snapshot of the operator's stream from an engine that has just been opened.

use corelog::error::PollError;
use corelog::{Client, PartitionId, Poll};

use super::{
    ADMIN_WORKLOAD_STREAM_ID, BatchLocation, CONSUMER_COUNT, MAX_PARTITIONS, MAX_TOPICS,
    PartitionSnapshot, StreamSnapshot, TopicSnapshot, consumer_key,
};
use crate::batch_generator::BatchGenerator;

/// The maximum number of bytes requested per poll.
const MAX_POLL_BYTES: usize = 1 << 20;

/// Reads the operator's stream, and checks that partitions absent from the catalog are not served.
///
/// # Errors
/// A description of a state that no sequence of changes could produce.
pub fn read_snapshot(client: &Client, generator: BatchGenerator) -> Result<StreamSnapshot, String> {
    let mut snapshot = StreamSnapshot::default();
    let topics = client.catalog().topics(ADMIN_WORKLOAD_STREAM_ID).unwrap_or_default();
    for topic in &topics {
        let number = topic.name.strip_prefix("name ").and_then(|number| number.parse().ok());
        let name = number.ok_or_else(|| format!("a topic is named {:?}", topic.name))?;
        let count = topic.partitions.len() as u32;
        let ids = (0..count)
            .map(|partition| PartitionId::new(ADMIN_WORKLOAD_STREAM_ID, topic.id, partition));
        let partitions =
            ids.map(|id| read_partition(client, generator, id)).collect::<Result<_, _>>()?;
        let enforce_fsync = topic.options.config().enforce_fsync;
        snapshot
            .topics
            .insert(topic.id, TopicSnapshot { name_suffix: name, enforce_fsync, partitions });
    }
    for topic in 0..=MAX_TOPICS {
        let count = snapshot.topics.get(&topic).map_or(0, |found| found.partitions.len() as u32);
        for partition in count..=count.max(MAX_PARTITIONS) {
            check_not_served(client, PartitionId::new(ADMIN_WORKLOAD_STREAM_ID, topic, partition))?;
        }
    }
    Ok(snapshot)
}

/// Checks that the engine does not serve `id`, a partition that is absent from the catalog.
///
/// # Errors
/// The engine treats the partition as existing.
pub(super) fn check_not_served(client: &Client, id: PartitionId) -> Result<(), String> {
    match client.watermarks(id).wait() {
        Err(PollError::UnknownPartition(_) | PollError::Closed) => Ok(()),
        other => Err(format!("{id} does not exist, but returns {other:?}")),
    }
}

fn read_partition(
    client: &Client,
    generator: BatchGenerator,
    id: PartitionId,
) -> Result<PartitionSnapshot, String> {
    let marks = client.watermarks(id).wait().map_err(|error| format!("{id}: {error}"))?;
    if marks.durable() != marks.appended() {
        return Err(format!("{id}: not fully durable: {marks:?}"));
    }
    let start = marks.start();
    let end = marks.appended();
    let mut snapshot =
        PartitionSnapshot { start_offset: start, end_offset: end, ..PartitionSnapshot::default() };
    let mut next = start;
    loop {
        let poll_error = |error: &dyn std::fmt::Display| format!("{id}: a poll at {next}: {error}");
        let records = client.poll(id, Poll::offset(next).max_bytes(MAX_POLL_BYTES)).wait();
        let records = records.map_err(|error| poll_error(&error))?;
        if records.is_empty() {
            break;
        }
        for batch in records.batches() {
            let batch = batch.map_err(|error| poll_error(&error))?;
            let stored = generator.identify_and_verify(id, batch.bytes());
            let stored = stored.map_err(|mismatch| poll_error(&format_args!("{mismatch:?}")))?;
            let key = stored.key;
            let header = stored.header;
            let base = header.base_offset;
            let time = header.base_timestamp;
            let end = base + u64::from(header.message_count);
            snapshot.batches.push(BatchLocation { key, base, end, time });
        }
        next = records.next_offset();
    }
    for consumer_id in 0..CONSUMER_COUNT {
        let stored = client.offset(id, consumer_key(consumer_id)).wait();
        let stored = stored.map_err(|error| format!("{id}: consumer {consumer_id}: {error}"))?;
        snapshot.offsets_by_consumer.extend(stored.map(|offset| (consumer_id, offset)));
    }
    Ok(snapshot)
}
