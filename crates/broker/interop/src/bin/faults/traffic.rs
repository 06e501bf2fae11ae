//! Producers, pollers and group members of the topics that last for a whole round.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant, SystemTime};

use corelog_interop::id;
use iggy::prelude::*;

use crate::batch::Batch;
use crate::random::RngExt;
use crate::session::{ClientSession, SLOW_CONSUMER_PARTITION, STREAM, TOPIC_PARTITION_PAIRS};

/// The consumer whose offsets are stored explicitly, and the group that commits automatically.
pub const MANUAL_COMMIT_CONSUMER: &str = "reader";
pub const GROUP: &str = "group";
/// The consumer outside a group that commits automatically.
pub const AUTO_COMMIT_CONSUMER: &str = "plain";

/// Creates the topics, with segments so small that they are sealed and tiered all the time.
pub async fn create_stream_and_topics(client: &IggyClient) -> Result<(), IggyError> {
    client.create_stream(STREAM).await?;
    for partitions in TOPIC_PARTITION_PAIRS.chunk_by(|a, b| a.0 == b.0) {
        let topic = partitions[0].0;
        let mut options = TopicCreateOptions {
            partitions_count: Some(partitions.len() as u32),
            segment_size: Some((1 << 20).into()),
            ..TopicCreateOptions::default()
        };
        if topic == "persisted" {
            options.durability = Durability::Persisted;
            options.consumer_offset_durability = Durability::Persisted;
        }
        client.create_topic(&id(STREAM), topic, &options).await?;
        // A group holds retention from its creation, so an idle one would keep messages from expiring.
        if topic != TOPIC_PARTITION_PAIRS[SLOW_CONSUMER_PARTITION].0 {
            client.create_consumer_group(&id(STREAM), &id(topic), GROUP).await?;
        }
    }
    Ok(())
}

/// Sends to all partitions, at about 250 kB/s unless `--pace` lengthens the pauses.
pub async fn produce(mut session: ClientSession) {
    while session.round_state.is_running() {
        let at = session.random.number_in_range(0..TOPIC_PARTITION_PAIRS.len());
        let is_large = session.random.once_in(8);
        // Errors are expected during faults, and `send_and_record_random_batch` records the outcome
        // in the partition's model.
        let _ = send_and_record_random_batch(&mut session, at, is_large).await;
        // Send in bursts, so that faults hit requests in flight.
        if session.random.once_in(4) {
            session.pause(0..400).await;
        }
    }
}

/// Sends a new batch to the partition at index `partition_index` of [`TOPIC_PARTITION_PAIRS`], and
/// records the outcome.
pub async fn send_and_record_random_batch(
    session: &mut ClientSession,
    partition_index: usize,
    is_large: bool,
) -> Result<Batch, IggyError> {
    let shared = session.round_state.clone();
    let batch = Batch::new(&mut session.random, is_large);
    let (topic, partition) = TOPIC_PARTITION_PAIRS[partition_index];
    let send = async |client: &IggyClient| {
        shared.partition_model(partition_index).record_send(batch);
        let to = Partitioning::partition_id(partition);
        client.send_messages(&id(STREAM), &id(topic), &to, &mut batch.messages()).await
    };
    let reply = session.request(send).await;
    if matches!(reply, Err(IggyError::TransientNotAccepted)) {
        shared.record_if_violation(
            TOPIC_PARTITION_PAIRS[partition_index],
            shared.partition_model(partition_index).record_refusal(batch),
        );
    }
    let base = reply?.confirmations.first().map(|confirmed| confirmed.base_offset);
    shared.record_if_violation(
        TOPIC_PARTITION_PAIRS[partition_index],
        shared.partition_model(partition_index).record_ack(batch, base),
    );
    shared.add_to_counter("acknowledged batches", 1);
    shared.add_to_counter("acknowledged bytes", batch.total_payload_bytes());
    shared.add_to_counter("acknowledged messages", batch.count);
    Ok(batch)
}

/// Polls the partition at index `partition_index` of [`TOPIC_PARTITION_PAIRS`] and checks the
/// reply. Returns the last offset received.
pub async fn poll_and_check(
    session: &mut ClientSession,
    partition_index: usize,
    from: u64,
    count: u32,
) -> Result<Option<u64>, IggyError> {
    let shared = session.round_state.clone();
    let bounds = shared.partition_model(partition_index).known_offset_range();
    let polled = session
        .request(async |it| {
            poll(it, STREAM, TOPIC_PARTITION_PAIRS[partition_index], from, count).await
        })
        .await?;
    shared.record_if_violation(
        TOPIC_PARTITION_PAIRS[partition_index],
        shared.partition_model(partition_index).check_poll(
            from,
            bounds,
            offsets_and_payloads(&polled),
        ),
    );
    shared.add_to_counter("polled messages", polled.messages.len() as u64);
    let Some(last) = polled.messages.last().map(|last| &last.header) else { return Ok(None) };
    let latest = SystemTime::UNIX_EPOCH.elapsed().unwrap() + Duration::from_secs(60);
    if Duration::from_micros(last.timestamp) > latest {
        shared.record_if_violation(
            TOPIC_PARTITION_PAIRS[partition_index],
            Err(format!("message {} is from the future", last.offset)),
        );
    }
    Ok(Some(last.offset))
}

/// Stores the offset of [`MANUAL_COMMIT_CONSUMER`], and records the outcome.
pub async fn commit_consumer_offset(
    session: &mut ClientSession,
    partition_index: usize,
    offset: u64,
) -> Result<(), IggyError> {
    let reader = Consumer::new(id(MANUAL_COMMIT_CONSUMER));
    let (topic, partition) = TOPIC_PARTITION_PAIRS[partition_index];
    session.round_state.partition_model(partition_index).record_offset_store_request(offset);
    let store = async |it: &IggyClient| {
        it.store_consumer_offset(&reader, &id(STREAM), &id(topic), Some(partition), offset).await
    };
    session.request(store).await?;
    session.round_state.partition_model(partition_index).record_offset_store_ack(offset);
    session.round_state.add_to_counter("acknowledged offset stores", 1);
    Ok(())
}

/// Tails the partitions at the given indexes of [`TOPIC_PARTITION_PAIRS`], stores the consumer's
/// offsets and reads them back. It reads [`SLOW_CONSUMER_PARTITION`] for only 3 s in every 15, so
/// that unread messages there become older than `SHORT_EXPIRY`.
pub async fn tail_partitions(mut session: ClientSession, partitions: Vec<usize>) {
    let shared = session.round_state.clone();
    let begin = Instant::now();
    let stream = id(STREAM);
    let reader = Consumer::new(id(MANUAL_COMMIT_CONSUMER));
    let mut next = [0; TOPIC_PARTITION_PAIRS.len()];
    while shared.is_running() {
        session.pause(10..40).await;
        let at = session.random.pick(&partitions);
        let topic = id(TOPIC_PARTITION_PAIRS[at].0);
        let partition = Some(TOPIC_PARTITION_PAIRS[at].1);
        let is_paused = begin.elapsed().as_secs() % 15 < 12
            || shared.is_slow_consumer_paused.load(Ordering::Relaxed);
        if at == SLOW_CONSUMER_PARTITION && is_paused {
            continue;
        }
        let is_replay = session.random.once_in(20);
        let from = if is_replay {
            session.random.number_in_range(0..next[at] as usize + 1) as u64
        } else {
            next[at]
        };
        let last = poll_and_check(&mut session, at, from, 200).await.ok().flatten();
        let Some(offset) = last.filter(|_| !is_replay) else { continue };
        next[at] = offset + 1;
        let get = async |client: &IggyClient| {
            client.get_consumer_offset(&reader, &stream, &topic, partition).await
        };
        if let Ok(found) = session.request(get).await {
            let found = found.map(|info| info.stored_offset);
            shared.record_if_violation(
                TOPIC_PARTITION_PAIRS[at],
                shared.partition_model(at).check_stored_offset(found),
            );
        }
        // Errors are expected during faults, and the call records the outcome in the partition's
        // model.
        let _ = commit_consumer_offset(&mut session, at, offset).await;
    }
}

/// Polls the partition at index `partition_index` of [`TOPIC_PARTITION_PAIRS`] with auto-commit and
/// sends nothing else, so that no other request redirects the SDK to a new leader.
pub async fn consume_without_group(mut session: ClientSession, partition_index: usize) {
    let shared = session.round_state.clone();
    let (topic, partition) = TOPIC_PARTITION_PAIRS[partition_index];
    let stream = id(STREAM);
    let plain = Consumer::new(id(AUTO_COMMIT_CONSUMER));
    let next = PollingStrategy::next();
    while shared.is_running() {
        session.pause(40..120).await;
        let poll = async |client: &IggyClient| {
            client
                .poll_messages(&stream, &id(topic), Some(partition), &plain, &next, 100, true)
                .await
        };
        let Ok(polled) = session.request(poll).await else { continue };
        let Some((first, _)) = offsets_and_payloads(&polled).next() else { continue };
        shared.record_if_violation(
            TOPIC_PARTITION_PAIRS[partition_index],
            shared.partition_model(partition_index).check_poll(
                first,
                0..0,
                offsets_and_payloads(&polled),
            ),
        );
        shared
            .add_to_counter("polled messages, by the plain consumer", polled.messages.len() as u64);
    }
}

/// Polls as a member of the group, with auto-commit. A lost reply skips messages and a failover
/// repeats some, so only their offsets and content are checked.
pub async fn consume_in_group(mut session: ClientSession, topic: &'static str) {
    let shared = session.round_state.clone();
    let stream = id(STREAM);
    let group = Consumer::group(id(GROUP));
    let next = PollingStrategy::next();
    let mut is_member = false;
    while shared.is_running() {
        session.pause(20..80).await;
        let poll = async |client: &IggyClient| {
            if !is_member {
                client.join_consumer_group(&stream, &id(topic), &id(GROUP)).await?;
            }
            client.poll_messages(&stream, &id(topic), None, &group, &next, 100, true).await
        };
        let polled = session.request(poll).await;
        is_member = polled.is_ok();
        let Ok(polled) = polled else { continue };
        let Some(first) = polled.messages.first() else { continue };
        let location = (topic, polled.partition_id);
        let result = match TOPIC_PARTITION_PAIRS.iter().position(|partition| *partition == location)
        {
            Some(at) => shared.partition_model(at).check_poll(
                first.header.offset,
                0..0,
                offsets_and_payloads(&polled),
            ),
            None => Err("a poll named an unknown partition".to_owned()),
        };
        shared.record_if_violation(location, result);
        shared.add_to_counter("polled messages, by the group", polled.messages.len() as u64);
    }
}

/// Polls a topic's partition from an offset, without committing.
pub async fn poll(
    client: &IggyClient,
    stream: &str,
    (topic, partition): (&str, u32),
    from: u64,
    count: u32,
) -> Result<PolledMessages, IggyError> {
    let reader = Consumer::new(id(MANUAL_COMMIT_CONSUMER));
    let from = PollingStrategy::offset(from);
    client
        .poll_messages(&id(stream), &id(topic), Some(partition), &reader, &from, count, false)
        .await
}

/// Returns the offset and payload of each message.
pub fn offsets_and_payloads(polled: &PolledMessages) -> impl Iterator<Item = (u64, &[u8])> {
    polled.messages.iter().map(|message| (message.header.offset, &message.payload[..]))
}
