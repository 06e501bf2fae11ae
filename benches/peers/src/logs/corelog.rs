//! Corelog: a shard, a partition, batches built by the producer's thread; on each of its runtimes.
//!
//! Written means that the device has it, past the page cache: more than the others' page cache,
//! and paid for in this class. Where answers are durable the topic has `enforce_fsync`, which is
//! what it is for. Where the work has a journal, each lane is a partition.

use std::path::Path;

use corelog::machine::Runtime;
use corelog::{Ack, BatchBuilder, Client, Engine, Message, PartitionId, Poll, TopicConfig};

use super::{Log, Sink};
use crate::Fault;
use crate::work::{Class, Work};

/// Partitions that one request creates.
const A_REQUEST: u32 = 1000;

fn partitions(work: Work) -> u32 {
    if work.journal_bytes.is_some() { work.lanes } else { 1 }
}

fn id(partition: u32) -> PartitionId {
    PartitionId::new(0, 0, partition)
}

struct Open {
    engine: Engine,
    client: Client,
    ack: Ack,
    partitions: u32,
}

pub(super) fn open(
    dir: &Path,
    class: Class,
    work: Work,
    runtime: Runtime,
    enforce_fsync: bool,
) -> Result<Box<dyn Log>, Fault> {
    let mut builder = Engine::builder(dir.join("data")).shards(1).pin(true).runtime(runtime);
    if let Some(bytes) = work.journal_bytes {
        builder = builder.journal(true).journal_bytes(bytes);
    }
    let engine = builder.open()?;
    let client = engine.client();
    let stream = client.catalog().create_stream("peers").wait()?;
    let partitions = partitions(work);
    let first = partitions.min(A_REQUEST);
    let config = TopicConfig { partitions: first, enforce_fsync, ..TopicConfig::default() };
    client.catalog().create_topic(stream.id, "records", config).wait()?;
    for created in (first..partitions).step_by(A_REQUEST as usize) {
        let more = (partitions - created).min(A_REQUEST);
        client.catalog().add_partitions(stream.id, 0, more).wait()?;
    }
    // With the journal a partition gets its directory on first use, which is not to be timed.
    for partition in 0..partitions {
        client.flush_blocking(id(partition), Ack::Written)?;
    }
    let ack = if class.is_durable() { Ack::Durable } else { Ack::Written };
    Ok(Box::new(Open { engine, client, ack, partitions }))
}

impl Log for Open {
    fn append(&self, lane: u32, _: u64, records: &[&[u8]]) -> Result<(), Fault> {
        let bytes = records.iter().map(|record| record.len() + 64).sum();
        let mut batch = BatchBuilder::with_capacity(bytes);
        for record in records {
            batch.push(Message::new(record))?;
        }
        self.client.append_blocking(id(lane % self.partitions), batch.finish()?, self.ack)?;
        Ok(())
    }

    fn sync(&self) -> Result<bool, Fault> {
        for partition in 0..self.partitions {
            self.client.flush_blocking(id(partition), Ack::Durable)?;
        }
        Ok(true)
    }

    fn journal_laps(&self) -> Result<Option<f64>, Fault> {
        match self.client.totals_blocking()?.shards[0].journal {
            None => Ok(None),
            Some(journal) if journal.batches == 0 => {
                Err("no batch went through the journal".into())
            }
            Some(journal) => Ok(Some(journal.bytes_written as f64 / journal.capacity_bytes as f64)),
        }
    }

    fn close(self: Box<Self>) -> Result<(), Fault> {
        drop(self.client);
        Ok(self.engine.close_blocking()?)
    }
}

pub(super) fn read(dir: &Path, work: Work, sink: Sink<'_>) -> Result<(), Fault> {
    let engine = Engine::builder(dir.join("data")).shards(1).open()?;
    let client = engine.client();
    for partition in 0..partitions(work) {
        read_partition(&client, id(partition), sink)?;
    }
    drop(client);
    Ok(engine.close_blocking()?)
}

fn read_partition(client: &Client, id: PartitionId, sink: Sink<'_>) -> Result<(), Fault> {
    let mut offset = 0;
    loop {
        let records = client.poll_blocking(id, Poll::offset(offset).max_bytes(1 << 20))?;
        for batch in records.batches() {
            for frame in batch?.open()?.frames() {
                sink(frame.payload())?;
            }
        }
        if records.next_offset() == offset {
            return Ok(());
        }
        offset = records.next_offset();
    }
}
