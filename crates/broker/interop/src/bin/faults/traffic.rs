//! Producers, pollers and group members of the topics that last for a whole round.

use std::time::Duration;

use corelog_interop::id;
use iggy::prelude::*;
use tokio::time::sleep;

use crate::batch::Batch;
use crate::session::{PARTITIONS, STREAM, Session};

/// The consumer whose offsets are stored explicitly, and the group that commits automatically.
pub const READER: &str = "reader";
pub const GROUP: &str = "group";

/// Creates the topics, with segments so small that they are sealed and tiered all the time.
pub async fn create(client: &IggyClient) -> Result<(), IggyError> {
    client.create_stream(STREAM).await?;
    for partitions in PARTITIONS.chunk_by(|a, b| a.0 == b.0) {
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
        client.create_consumer_group(&id(STREAM), &id(topic), GROUP).await?;
    }
    Ok(())
}

/// Sends to all partitions, at about 250 kB/s.
pub async fn produce(mut session: Session) {
    let shared = session.shared.clone();
    while shared.goes_on() {
        let at = session.random.within(0..PARTITIONS.len());
        let is_large = session.random.once_in(8);
        let batch = Batch::new(&mut session.random, is_large);
        let (topic, partition) = PARTITIONS[at];
        let send = async |client: &IggyClient| {
            shared.ledger(at).sending(batch);
            let to = Partitioning::partition_id(partition);
            client.send_messages(&id(STREAM), &id(topic), &to, &mut batch.messages()).await
        };
        match session.request(send).await {
            Ok(reply) => {
                let base = reply.confirmations.first().map(|confirmed| confirmed.base_offset);
                shared.check(PARTITIONS[at], shared.ledger(at).acknowledged(batch, base));
                shared.count("acknowledged batches", 1);
                shared.count("acknowledged bytes", batch.bytes());
                shared.count("acknowledged messages", batch.count);
            }
            Err(IggyError::TransientNotAccepted) => {
                shared.check(PARTITIONS[at], shared.ledger(at).refused(batch));
            }
            Err(_) => {}
        }
        // In bursts, so that faults meet requests in flight.
        if session.random.once_in(4) {
            sleep(session.random.millis(0..400)).await;
        }
    }
}

/// Follows the given entries of [`PARTITIONS`], stores its offsets and reads them back.
pub async fn follow(mut session: Session, partitions: Vec<usize>) {
    let shared = session.shared.clone();
    let (stream, reader) = (id(STREAM), Consumer::new(id(READER)));
    let mut next = [0; PARTITIONS.len()];
    while shared.goes_on() {
        sleep(Duration::from_millis(20)).await;
        let at = session.random.pick(&partitions);
        let (topic, partition) = (id(PARTITIONS[at].0), Some(PARTITIONS[at].1));
        let is_replay = session.random.once_in(20);
        let from = if is_replay {
            session.random.within(0..next[at] as usize + 1) as u64
        } else {
            next[at]
        };
        let end = shared.ledger(at).end();
        let polled =
            session.request(async |client| poll(client, STREAM, PARTITIONS[at], from).await);
        let Ok(polled) = polled.await else { continue };
        shared.check(PARTITIONS[at], shared.ledger(at).polled(from, end, contents(&polled)));
        shared.count("polled messages", polled.messages.len() as u64);
        let Some(last) = polled.messages.last().filter(|_| !is_replay) else { continue };
        let offset = last.header.offset;
        next[at] = offset + 1;
        let get = async |client: &IggyClient| {
            client.get_consumer_offset(&reader, &stream, &topic, partition).await
        };
        if let Ok(found) = session.request(get).await {
            let found = found.map(|info| info.stored_offset);
            shared.check(PARTITIONS[at], shared.ledger(at).found_stored(found));
        }
        shared.ledger(at).storing(offset);
        let store = async |client: &IggyClient| {
            client.store_consumer_offset(&reader, &stream, &topic, partition, offset).await
        };
        if session.request(store).await.is_ok() {
            shared.ledger(at).stored(offset);
            shared.count("acknowledged offset stores", 1);
        }
    }
}

/// Polls as a member of the group, with auto-commit. A lost reply skips messages and a failover
/// repeats some, so only their offsets and content are checked.
pub async fn consume(mut session: Session, topic: &'static str) {
    let shared = session.shared.clone();
    let (stream, group, next) = (id(STREAM), Consumer::group(id(GROUP)), PollingStrategy::next());
    let mut is_member = false;
    while shared.goes_on() {
        sleep(Duration::from_millis(40)).await;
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
        let place = (topic, polled.partition_id);
        let result = match PARTITIONS.iter().position(|partition| *partition == place) {
            Some(at) => shared.ledger(at).polled(first.header.offset, 0, contents(&polled)),
            None => Err("a poll named an unknown partition".to_owned()),
        };
        shared.check(place, result);
        shared.count("polled messages, by the group", polled.messages.len() as u64);
    }
}

/// Polls a topic's partition from an offset, without committing.
pub async fn poll(
    client: &IggyClient,
    stream: &str,
    (topic, partition): (&str, u32),
    from: u64,
) -> Result<PolledMessages, IggyError> {
    let (reader, from) = (Consumer::new(id(READER)), PollingStrategy::offset(from));
    client.poll_messages(&id(stream), &id(topic), Some(partition), &reader, &from, 200, false).await
}

/// Offsets and payloads.
pub fn contents(polled: &PolledMessages) -> impl Iterator<Item = (u64, &[u8])> {
    polled.messages.iter().map(|message| (message.header.offset, &message.payload[..]))
}
