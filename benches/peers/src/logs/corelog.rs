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
use corelog::{Ack, Client, Engine, Message, PartitionId, Poll, TopicConfig};
use futures_lite::future::block_on;

use super::{Kind, Log, Sink};
use crate::Fault;
use crate::producer::{self, Timings};
use crate::work::{Class, Work};

/// Partitions that one request creates.
const A_REQUEST: u32 = 1000;

/// Appends in flight in [`Class::PipelinedSmall`].
const IN_FLIGHT: usize = 1024;

pub(super) fn messages<'a>(records: &[&'a [u8]]) -> impl Iterator<Item = Message<'a>> {
    records.iter().copied().map(Message::new)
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
    is_on_shard: bool,
    in_flight_max: usize,
    in_flight: Mutex<VecDeque<AppendCall>>,
}

pub(super) fn open(
    dir: &Path,
    kind: Kind,
    class: Class,
    work: Work,
) -> Result<Box<dyn Log>, Fault> {
    let runtime = if kind == Kind::Corelog { Runtime::Glommio } else { Runtime::Ring };
    let enforce_fsync = class.is_durable() && kind != Kind::CorelogAsked;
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
    let in_flight_max = match (kind, class) {
        (Kind::CorelogPipelined, _) => 2,
        (_, Class::PipelinedSmall) => IN_FLIGHT,
        _ => 1,
    };
    let (is_on_shard, in_flight) = (kind == Kind::CorelogOnShard, Mutex::default());
    Ok(Box::new(Open { engine, client, ack, partitions, is_on_shard, in_flight_max, in_flight }))
}

impl Log for Open {
    fn append(&self, lane: u32, _: u64, records: &[&[u8]]) -> Result<(), Fault> {
        let partition = id(lane % self.partitions);
        let call = self.client.append_messages(partition, messages(records), self.ack);
        let due = match self.in_flight_max {
            1 => Some(call),
            max => {
                let mut calls = self.in_flight.lock().expect("no producer has panicked");
                calls.push_back(call);
                if calls.len() < max { None } else { calls.pop_front() }
            }
        };
        due.map(AppendCall::wait).transpose()?;
        Ok(())
    }

    fn produce_internally(&self, work: Work) -> Result<Option<Timings>, Fault> {
        if !self.is_on_shard {
            return Ok(None);
        }
        let ack = self.ack;
        let timings = self.engine.run_on_shard(0, move |shard| {
            let append = async move |_, _, records: &[&[u8]]| {
                shard.append_messages(id(0), messages(records), ack).await?;
                Ok(())
            };
            producer::run(work, 0, || Ok(()), append)
        });
        block_on(timings)?.map(Some)
    }

    fn settle(&self) -> Result<(), Fault> {
        for call in self.in_flight.lock().expect("no producer has panicked").drain(..) {
            call.wait()?;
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
