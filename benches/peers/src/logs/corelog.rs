//! The adapter for Corelog, on the glommio or ring runtime. It uses one shard and one partition,
//! and batches are built on the producer's thread.
//!
//! In Corelog, "written" means that the data has reached the device. That is stronger, and costs
//! more, than the other logs' write to the page cache. If the workload sets the journal's size,
//! each record sequence has its own partition.

use std::collections::VecDeque;
use std::path::Path;
use std::sync::Mutex;

use corelog::internal::AppendCall;
use corelog::machine::Runtime;
use corelog::{Ack, Client, Engine, Message, PartitionId, Poll, TopicConfig};
use futures_lite::future::block_on;

use super::{Log, LogKind, RecordSink};
use crate::BoxError;
use crate::producer::{self, Timings};
use crate::workload::{Workload, WorkloadClass};

/// The maximum number of partitions that one request creates.
const PARTITIONS_PER_CREATE_REQUEST: u32 = 1000;

/// Appends in flight in [`WorkloadClass::PipelinedSmall`].
const PIPELINED_APPENDS_IN_FLIGHT: usize = 1024;

pub(super) fn messages<'a>(records: &[&'a [u8]]) -> impl Iterator<Item = Message<'a>> {
    records.iter().copied().map(Message::new)
}

fn partition_count(workload: Workload) -> u32 {
    if workload.journal_bytes.is_some() { workload.record_sequence_count } else { 1 }
}

fn partition_id(partition: u32) -> PartitionId {
    PartitionId::new(0, 0, partition)
}

struct CorelogAdapter {
    engine: Engine,
    client: Client,
    ack: Ack,
    partition_count: u32,
    is_producer_on_shard: bool,
    in_flight_max: usize,
    in_flight: Mutex<VecDeque<AppendCall>>,
}

pub(super) fn open(
    dir: &Path,
    kind: LogKind,
    class: WorkloadClass,
    workload: Workload,
) -> Result<Box<dyn Log>, BoxError> {
    let runtime = if kind == LogKind::Corelog { Runtime::Glommio } else { Runtime::Ring };
    let mut builder = Engine::builder(dir.join("data")).shards(1).pin(true).runtime(runtime);
    if let Some(bytes) = workload.journal_bytes {
        builder = builder.journal(true).journal_bytes(bytes);
    }
    let engine = builder.open()?;
    let client = engine.client();
    let stream = client.catalog().create_stream("peers").wait()?;
    let partitions = partition_count(workload);
    let first = partitions.min(PARTITIONS_PER_CREATE_REQUEST);
    let config = TopicConfig { partitions: first, ..TopicConfig::default() };
    client.catalog().create_topic(stream.id, "records", config).wait()?;
    for created in (first..partitions).step_by(PARTITIONS_PER_CREATE_REQUEST as usize) {
        let more = (partitions - created).min(PARTITIONS_PER_CREATE_REQUEST);
        client.catalog().add_partitions(stream.id, 0, more).wait()?;
    }
    // With `journal(true)`, a partition's directory is created on first use. Do that now, so that it
    // is not timed. Otherwise a flush would only make the next appends bypass the journal.
    for partition in (0..partitions).filter(|_| workload.journal_bytes.is_some()) {
        client.flush(partition_id(partition), Ack::Written).wait()?;
    }
    let ack = match class {
        WorkloadClass::AppendedSmall => Ack::Appended,
        _ if class.is_durable() => Ack::Durable,
        _ => Ack::Written,
    };
    let in_flight_max = match (kind, class) {
        (LogKind::CorelogPipelined, _) => 2,
        (_, WorkloadClass::PipelinedSmall) => PIPELINED_APPENDS_IN_FLIGHT,
        _ => 1,
    };
    let is_on_shard = kind == LogKind::CorelogOnShard;
    let in_flight = Mutex::default();
    Ok(Box::new(CorelogAdapter {
        engine,
        client,
        ack,
        partition_count: partitions,
        is_producer_on_shard: is_on_shard,
        in_flight_max,
        in_flight,
    }))
}

impl Log for CorelogAdapter {
    fn append(&self, sequence_id: u32, _: u64, records: &[&[u8]]) -> Result<(), BoxError> {
        let partition = partition_id(sequence_id % self.partition_count);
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

    fn run_producer_on_log_thread(&self, workload: Workload) -> Result<Option<Timings>, BoxError> {
        if !self.is_producer_on_shard {
            return Ok(None);
        }
        let ack = self.ack;
        let timings = self.engine.run_on_shard(0, move |shard| {
            let append = async move |_, _, records: &[&[u8]]| {
                shard.append_messages(partition_id(0), messages(records), ack).await?;
                Ok(())
            };
            producer::run_timed_appends(workload, 0, || Ok(()), append)
        });
        block_on(timings)?.map(Some)
    }

    fn wait_for_in_flight(&self) -> Result<(), BoxError> {
        for call in self.in_flight.lock().expect("no producer has panicked").drain(..) {
            call.wait()?;
        }
        Ok(())
    }

    fn sync_if_supported(&self) -> Result<bool, BoxError> {
        for partition in 0..self.partition_count {
            self.client.flush(partition_id(partition), Ack::Durable).wait()?;
        }
        Ok(true)
    }

    fn journal_wraparounds(&self) -> Result<Option<f64>, BoxError> {
        match self.client.totals().wait()?.shards[0].journal {
            None => Ok(None),
            Some(journal) if journal.batches == 0 => {
                Err("no batch went through the journal".into())
            }
            Some(journal) => Ok(Some(journal.bytes_written as f64 / journal.capacity_bytes as f64)),
        }
    }

    fn close(self: Box<Self>) -> Result<(), BoxError> {
        drop(self.client);
        Ok(self.engine.close_blocking()?)
    }
}

pub(super) fn read(dir: &Path, workload: Workload, sink: RecordSink<'_>) -> Result<(), BoxError> {
    let engine = Engine::builder(dir.join("data")).shards(1).open()?;
    let client = engine.client();
    for partition in 0..partition_count(workload) {
        read_partition(&client, partition_id(partition), sink)?;
    }
    drop(client);
    Ok(engine.close_blocking()?)
}

fn read_partition(client: &Client, id: PartitionId, sink: RecordSink<'_>) -> Result<(), BoxError> {
    let mut offset = 0;
    loop {
        let records = client.poll(id, Poll::offset(offset).max_bytes(1 << 20)).wait()?;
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
