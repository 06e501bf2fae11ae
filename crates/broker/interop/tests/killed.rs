//! Repeatedly kills a broker under load. No acknowledged durable message and no stored offset may
//! be lost.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use corelog_interop::{Broker, id};
use corelog_testkit::wait::until;
use iggy::prelude::*;

const ROUNDS: u64 = 5;
/// The number of partitions. Each has one producer and one consumer.
const PARTITIONS: u32 = 4;

/// The progress that a partition's producer and consumer have recorded.
#[derive(Default)]
struct Progress {
    /// The number of messages that were sent, and the number that were acknowledged.
    messages_sent: AtomicU64,
    messages_acknowledged: AtomicU64,
    /// The last consumer offset whose store was requested, and the last one that was acknowledged,
    /// each plus 1.
    requested_consumer_offset_plus_one: AtomicU64,
    acked_consumer_offset_plus_one: AtomicU64,
}

fn payload_text(partition: u32, number: u64) -> String {
    format!("{partition}/{number}")
}

/// Sends until the broker is gone, in batches of 1 to 50.
async fn produce(client: IggyClient, partition: u32, recorded: Arc<Progress>) {
    let to = Partitioning::partition_id(partition);
    for round in 0_u64.. {
        let from = recorded.messages_sent.load(Ordering::Relaxed);
        let end = from + 1 + (round * 7 + u64::from(partition)) % 50;
        let texts: Vec<String> =
            (from..end).map(|number| payload_text(partition, number)).collect();
        let texts: Vec<&str> = texts.iter().map(String::as_str).collect();
        let mut batch = corelog_interop::messages(&texts);
        recorded.messages_sent.store(end, Ordering::Relaxed);
        let sent = client.send_messages(&id("shop"), &id("orders"), &to, &mut batch).await;
        if sent.is_err() {
            return;
        }
        recorded.messages_acknowledged.store(end, Ordering::Relaxed);
    }
}

/// Polls and checks messages and stores their offsets, until the broker is gone.
async fn consume(client: IggyClient, partition: u32, recorded: Arc<Progress>) {
    let me = Consumer::new(id("me"));
    loop {
        let next = recorded.requested_consumer_offset_plus_one.load(Ordering::Relaxed);
        let Ok(polled) = poll(&client, partition, next).await else { return };
        verify_polled_messages(&polled, partition, next);
        let Some(last) = polled.messages.last() else { continue };
        let offset = last.header.offset;
        recorded.requested_consumer_offset_plus_one.store(offset + 1, Ordering::Relaxed);
        let stored = client
            .store_consumer_offset(&me, &id("shop"), &id("orders"), Some(partition), offset)
            .await;
        if stored.is_err() {
            return;
        }
        recorded.acked_consumer_offset_plus_one.store(offset + 1, Ordering::Relaxed);
    }
}

async fn poll(client: &IggyClient, partition: u32, from: u64) -> Result<PolledMessages, IggyError> {
    let (me, from) = (Consumer::new(id("me")), PollingStrategy::offset(from));
    client.poll_messages(&id("shop"), &id("orders"), Some(partition), &me, &from, 1000, false).await
}

fn verify_polled_messages(polled: &PolledMessages, partition: u32, from: u64) {
    for (offset, message) in (from..).zip(&polled.messages) {
        assert_eq!(message.header.offset, offset, "partition {partition}");
        assert_eq!(message.payload, payload_text(partition, offset), "at {offset} of {partition}");
    }
}

/// Checks a partition's messages and stored offset against the progress that its clients recorded.
async fn verify_recovered_partition(client: &IggyClient, partition: u32, recorded: &Progress) {
    let mut found = 0;
    loop {
        let polled = poll(client, partition, found).await.unwrap();
        verify_polled_messages(&polled, partition, found);
        if polled.messages.is_empty() {
            break;
        }
        found += polled.messages.len() as u64;
    }
    let (acknowledged, requested) = (
        recorded.messages_acknowledged.load(Ordering::Relaxed),
        recorded.messages_sent.load(Ordering::Relaxed),
    );
    assert!(
        (acknowledged..=requested).contains(&found),
        "partition {partition} has {found} messages; {acknowledged} were answered, {requested} sent"
    );
    // The next round's producer continues after the last stored message.
    recorded.messages_sent.store(found, Ordering::Relaxed);
    recorded.messages_acknowledged.store(found, Ordering::Relaxed);
    let me = Consumer::new(id("me"));
    let stored = client
        .get_consumer_offset(&me, &id("shop"), &id("orders"), Some(partition))
        .await
        .unwrap()
        .map_or(0, |info| info.stored_offset + 1);
    let (acknowledged, requested) = (
        recorded.acked_consumer_offset_plus_one.load(Ordering::Relaxed),
        recorded.requested_consumer_offset_plus_one.load(Ordering::Relaxed),
    );
    assert!(
        (acknowledged..=requested).contains(&stored),
        "partition {partition} has offset {stored} (plus 1) stored; {acknowledged} was answered, \
         {requested} asked for"
    );
    recorded.requested_consumer_offset_plus_one.store(stored, Ordering::Relaxed);
    recorded.acked_consumer_offset_plus_one.store(stored, Ordering::Relaxed);
}

#[tokio::test(flavor = "multi_thread")]
async fn acknowledged_messages_and_offsets_survive_kills() {
    let mut broker = Broker::start();
    let client = broker.client().await;
    client.create_stream("shop").await.unwrap();
    let options = TopicCreateOptions {
        partitions_count: Some(PARTITIONS),
        durability: Durability::Persisted,
        consumer_offset_durability: Durability::Persisted,
        ..TopicCreateOptions::default()
    };
    client.create_topic(&id("shop"), "orders", &options).await.unwrap();
    drop(client);
    let all: Vec<Arc<Progress>> = (0..PARTITIONS).map(|_| Arc::default()).collect();
    let sum = |of: fn(&Progress) -> &AtomicU64| -> u64 {
        all.iter().map(|recorded| of(recorded).load(Ordering::Relaxed)).sum()
    };
    let mut before = 0;
    for round in 0..ROUNDS {
        let mut tasks = Vec::new();
        for (partition, recorded) in (0..).zip(&all) {
            let (producer, consumer) = (broker.client().await, broker.client().await);
            tasks.push(tokio::spawn(produce(producer, partition, Arc::clone(recorded))));
            tasks.push(tokio::spawn(consume(consumer, partition, Arc::clone(recorded))));
        }
        // Each round kills the broker at a different point. This wait may block, because the tasks
        // run on other threads.
        let goal = before + 3_000 + 1_700 * round;
        let progress = || {
            (
                sum(|recorded| &recorded.messages_acknowledged),
                sum(|recorded| &recorded.acked_consumer_offset_plus_one),
            )
        };
        until("sends and stored offsets", progress, |(sent, stored)| {
            *sent > goal && *stored > before
        });
        broker.kill_and_restart();
        for task in tasks {
            // The SDK would reconnect to the old port for ever.
            task.abort();
            task.await.unwrap_or_else(|error| assert!(error.is_cancelled(), "{error}"));
        }
        let client = broker.client().await;
        for (partition, recorded) in (0..).zip(&all) {
            verify_recovered_partition(&client, partition, recorded).await;
        }
        before = sum(|recorded| &recorded.messages_acknowledged);
    }
}
