//! The producers and consumers, which record their requests and replies in the history.

use std::sync::{Arc, Mutex};

use bytes::Bytes;
use corelog_interop::{Broker, id};
use corelog_io::sim::Rng;
use iggy::prelude::*;

use super::history::History;

/// The percentage of each partition's sends that are too large for the journal. After such a send,
/// the partition's small sends also go to the segment for a second.
const LARGE_SEND_PERCENTAGES: [u64; 4] = [0, 0, 2, 25];
pub const PARTITIONS: u32 = LARGE_SEND_PERCENTAGES.len() as u32;

pub struct PartitionClient {
    client: IggyClient,
    history: Arc<Mutex<History>>,
    partition: u32,
}

impl PartitionClient {
    pub async fn connect(broker: &Broker, history: &Arc<Mutex<History>>, partition: u32) -> Self {
        PartitionClient { client: broker.client().await, history: Arc::clone(history), partition }
    }

    /// Sends until the crash.
    pub async fn produce(self, round: usize, mut random: Rng) {
        let index = self.partition as usize;
        let to = Partitioning::partition_id(self.partition);
        for send in 0_u64.. {
            // No two sends have the same label, so a reused offset gets a different payload.
            let label = format!("<{round}/{index}/{send}>");
            let is_large = random.chance(LARGE_SEND_PERCENTAGES[index], 100);
            let payloads = random_payloads(&label, is_large, &mut random);
            let message = |payload: &Bytes| IggyMessage::builder().payload(payload.clone()).build();
            let mut batch = Vec::from_iter(payloads.iter().map(|it| message(it).unwrap()));
            self.unless_crashed(|history| history.partitions[index].payloads.extend(payloads));
            let reply =
                self.client.send_messages(&id("shop"), &id("orders"), &to, &mut batch).await;
            let recorded = self.unless_crashed(|history| {
                let partition = &mut history.partitions[index];
                let offset = reply.unwrap().confirmations[0].base_offset;
                assert_eq!(offset, partition.acknowledged_end, "the offset of send {label}");
                partition.acknowledged_end = partition.payloads.len() as u64;
                partition.last_acknowledged_label = Some(label);
                history.sends_in_round += 1;
            });
            let Some(()) = recorded else { return };
        }
    }

    /// Polls and checks messages and stores some of their offsets, until the crash.
    pub async fn consume(self, mut random: Rng) {
        let index = self.partition as usize;
        let mut from = self.history.lock().unwrap().partitions[index].acknowledged_consumer_end;
        loop {
            let reply = self.poll(from).await;
            let recorded = self.unless_crashed(|history| {
                history.partitions[index].record_poll(from, &reply.unwrap())
            });
            let Some(end) = recorded else { return };
            // A store flushes the disk's cache, so frequent ones could hide a missing sync.
            if end > from && random.once_in(8) {
                self.store_consumer_end(end).await;
            }
            from = end;
        }
    }

    /// Checks the partition's messages and stored offset after a restart.
    pub async fn verify_recovery(&self) {
        let index = self.partition as usize;
        let mut log_end = 0;
        loop {
            let polled = self.poll(log_end).await.unwrap();
            if polled.messages.is_empty() {
                break;
            }
            log_end = self.history.lock().unwrap().partitions[index].record_poll(log_end, &polled);
        }
        let stored = self
            .client
            .get_consumer_offset(&consumer(), &id("shop"), &id("orders"), Some(self.partition))
            .await;
        let consumer_end = stored.unwrap().map_or(0, |info| info.stored_offset + 1);
        self.history.lock().unwrap().partitions[index].record_recovery(log_end, consumer_end);
    }

    async fn poll(&self, from: u64) -> Result<PolledMessages, IggyError> {
        let partition = Some(self.partition);
        let from = PollingStrategy::offset(from);
        self.client
            .poll_messages(&id("shop"), &id("orders"), partition, &consumer(), &from, 1000, false)
            .await
    }

    async fn store_consumer_end(&self, end: u64) {
        let index = self.partition as usize;
        let partition = Some(self.partition);
        self.unless_crashed(|history| history.partitions[index].requested_consumer_end = end);
        let reply = self
            .client
            .store_consumer_offset(&consumer(), &id("shop"), &id("orders"), partition, end - 1)
            .await;
        self.unless_crashed(|history| {
            reply.unwrap();
            history.partitions[index].acknowledged_consumer_end = end;
            history.stored_offsets_in_round += 1;
        });
    }

    /// A panic in `record` poisons the lock, which ends the test at once.
    fn unless_crashed<T>(&self, record: impl FnOnce(&mut History) -> T) -> Option<T> {
        let mut history = self.history.lock().unwrap();
        (!history.has_crashed).then(|| record(&mut history))
    }
}

fn consumer() -> Consumer {
    Consumer::new(id("me"))
}

/// Returns the payloads of a batch. A large one exceeds 64 KiB, and any other is far below that.
fn random_payloads(label: &str, is_large: bool, random: &mut Rng) -> Vec<Bytes> {
    let count = random.between(1, 8);
    let bytes =
        if is_large { random.between(66_000, 100_000) } else { random.between(200, 10_000) };
    let payload = |number| {
        let text = format!("{label}{number} ");
        Bytes::from(text.repeat((bytes / count).div_ceil(text.len() as u64) as usize))
    };
    (0..count).map(payload).collect()
}
