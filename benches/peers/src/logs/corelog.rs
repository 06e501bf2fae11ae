//! Corelog: a shard, a partition, batches built by the producer's thread; on each of its runtimes.
//!
//! Written means that the device has it, past the page cache: more than the others' page cache,
//! and paid for in this class. Where answers are durable the topic has `enforce_fsync`, which is
//! what it is for. Where the work has a journal, each lane is a partition.

use std::collections::VecDeque;
use std::path::Path;
use std::sync::Mutex;

use corelog::calls::AppendCall;
use corelog::machine::Runtime;
use corelog::{Ack, BatchBuilder, Client, Engine, Message, PartitionId, Poll, TopicConfig};

use super::{Log, Sink};
use crate::Fault;
use crate::work::{Class, Work};

/// Partitions that one request creates.
const A_REQUEST: u32 = 1000;

/// Appends in flight in [`Class::PipelinedSmall`].
const IN_FLIGHT: usize = 1024;

pub(super) fn batch(records: &[&[u8]]) -> Result<Vec<u8>, Fault> {
    let frames: usize = records.iter().map(|record| record.len() + 48).sum();
    let mut batch = BatchBuilder::with_capacity(256 + frames);
    for record in records {
        batch.push(Message::new(record))?;
    }
    Ok(batch.finish()?)
}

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
    in_flight: Option<Mutex<VecDeque<AppendCall>>>,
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
    let ack = match class {
        Class::AppendedSmall => Ack::Appended,
        _ if class.is_durable() => Ack::Durable,
        _ => Ack::Written,
    };
    let in_flight = (class == Class::PipelinedSmall).then(Mutex::default);
    Ok(Box::new(Open { engine, client, ack, partitions, in_flight }))
}

impl Log for Open {
    fn append(&self, lane: u32, _: u64, records: &[&[u8]]) -> Result<(), Fault> {
        let call = self.client.append(id(lane % self.partitions), batch(records)?, self.ack);
        let due = match &self.in_flight {
            None => Some(call),
            Some(calls) => {
                let mut calls = calls.lock().expect("no producer has panicked");
                calls.push_back(call);
                if calls.len() < IN_FLIGHT { None } else { calls.pop_front() }
            }
        };
        due.map(AppendCall::wait).transpose()?;
        Ok(())
    }

    fn settle(&self) -> Result<(), Fault> {
        if let Some(calls) = &self.in_flight {
            for call in calls.lock().expect("no producer has panicked").drain(..) {
                call.wait()?;
            }
        }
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
