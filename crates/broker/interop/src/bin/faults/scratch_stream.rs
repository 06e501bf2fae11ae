//! A stream that only one fault uses, so that the fault controls every offset in it.

use std::cell::{Cell, RefCell};
use std::path::PathBuf;
use std::sync::Arc;

use corelog_interop::id;
use corelog_io::sim::Rng;
use iggy::prelude::*;

use crate::batch::Batch;
use crate::harness::Harness;
use crate::partition_model::PartitionModel;
use crate::session::RoundState;
use crate::traffic::{offsets_and_payloads, poll};

pub const MIB: u64 = 1 << 20;
pub const BATCH_BYTES: u64 = MIB / 4;
pub const TOPIC: &str = "bulk";

/// A stream with one partition.
pub struct ScratchStream {
    pub name: String,
    /// The partition's directory, relative to a data directory.
    pub relative_partition_dir: PathBuf,
    model: RefCell<PartitionModel>,
    next_batch_number: Cell<u64>,
    round_state: Arc<RoundState>,
}

impl ScratchStream {
    /// Creates a stream and fills three segments of `segment_mib` MiB.
    pub fn create_filled(
        harness: &mut Harness,
        segment_mib: u64,
        random: &mut Rng,
    ) -> Result<ScratchStream, String> {
        let stream = ScratchStream::create_empty(harness, segment_mib, random)?;
        (0..=3 * segment_mib * MIB / BATCH_BYTES)
            .try_for_each(|_| stream.send_until_acknowledged(harness, 1, BATCH_BYTES))?;
        Ok(stream)
    }

    /// Creates an empty stream whose segments hold `segment_mib` MiB.
    pub fn create_empty(
        harness: &mut Harness,
        segment_mib: u64,
        random: &mut Rng,
    ) -> Result<ScratchStream, String> {
        let name = format!("scratch-{}", random.next_u64());
        let options = TopicCreateOptions {
            partitions_count: Some(1),
            segment_size: Some((segment_mib * MIB).into()),
            ..TopicCreateOptions::default()
        };
        let id = harness.operator.request_with_retries("creating a stream", async |client| {
            let stream = match client.get_stream(&id(&name)).await? {
                Some(stream) => stream,
                None => client.create_stream(&name).await?,
            };
            if stream.topics.is_empty() {
                client.create_topic(&id(&name), TOPIC, &options).await?;
            }
            Ok(stream.id)
        })?;
        let directory = format!("streams/{id}/topics/0/partitions/0").into();
        Ok(ScratchStream {
            name,
            relative_partition_dir: directory,
            model: RefCell::default(),
            next_batch_number: Cell::new(0),
            round_state: harness.round_state.clone(),
        })
    }

    /// Sends batches of `count` messages of `len` bytes until one is acknowledged.
    pub fn send_until_acknowledged(
        &self,
        harness: &mut Harness,
        count: u64,
        len: u64,
    ) -> Result<(), String> {
        harness.operator.request_with_retries("a send", async |client| {
            self.send_and_record_in_model(client, count, len).await
        })
    }

    /// Sends one message of `len` bytes, and returns whether it was acknowledged.
    pub fn try_send_one_message(&self, harness: &mut Harness, len: u64) -> bool {
        let sent = harness
            .operator
            .session
            .request(async |client| self.send_and_record_in_model(client, 1, len).await);
        harness.operator.runtime.block_on(sent).is_ok()
    }

    async fn send_and_record_in_model(
        &self,
        client: &IggyClient,
        count: u64,
        len: u64,
    ) -> Result<(), IggyError> {
        let batch = Batch::with_size(
            self.next_batch_number.replace(self.next_batch_number.get() + 1),
            count,
            len,
        );
        self.model.borrow_mut().record_send(batch);
        let stream = id(&self.name);
        let to = Partitioning::partition_id(0);
        let reply = client.send_messages(&stream, &id(TOPIC), &to, &mut batch.messages()).await?;
        let base = reply.confirmations.first().map(|confirmed| confirmed.base_offset);
        self.round_state
            .record_if_violation(&self.name, self.model.borrow_mut().record_ack(batch, base));
        Ok(())
    }

    /// Polls all messages and checks them against the acknowledgements.
    pub fn verify_all_messages(&self, harness: &mut Harness) -> Result<(), String> {
        let mut model = self.model.borrow_mut();
        let mut from = 0;
        loop {
            let what = format!("a poll of {} from {from}", self.name);
            let bounds = model.known_offset_range();
            let read = async |it: &IggyClient| poll(it, &self.name, (TOPIC, 0), from, 200).await;
            let polled = harness.operator.request_with_retries(&what, read)?;
            model.check_poll(from, bounds, offsets_and_payloads(&polled))?;
            let Some(last) = polled.messages.last() else {
                return model.check_no_batch_missing(from);
            };
            from = last.header.offset + 1;
        }
    }

    pub fn store_consumer_offset(&self, harness: &mut Harness) -> Result<(), String> {
        let consumer = Consumer::default();
        let name = id(&self.name);
        harness.operator.request_with_retries("storing an offset", async |client| {
            client.store_consumer_offset(&consumer, &name, &id(TOPIC), Some(0), 1).await
        })
    }

    pub fn delete(&self, harness: &mut Harness) -> Result<(), String> {
        let name = id(&self.name);
        harness.operator.request_with_retries("deleting a stream", async |client| {
            match client.get_stream(&name).await? {
                Some(_) => client.delete_stream(&name).await,
                None => Ok(()),
            }
        })
    }
}
