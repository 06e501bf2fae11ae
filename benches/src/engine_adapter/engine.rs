//! Implements the benchmark's engine interface, using only Corelog's public API.

use std::future::Future;
use std::ops::Range;
use std::path::Path;
use std::thread;
use std::time::Duration;

use bytes::Bytes;
use corelog::error::{AppendError, PollError};
use corelog::machine::DirectIo;
use corelog::{Client, Limits, PartitionId, Poll, TopicConfig};

use crate::engine_adapter::{
    Ack, BenchmarkTopic, Engine, EngineError, EngineOpener, EngineRequirements, PolledRecords,
    TopicStorageOptions,
};
use crate::interrupt::Interrupt;
use crate::usage::JournalUse;

/// The stream that holds the benchmark's two topics.
const STREAM_ID: u32 = 0;

/// The maximum number of partitions that one catalog request creates.
const PARTITIONS_PER_CREATE_REQUEST: u32 = 50;

/// The delay before a call that was refused as busy is retried.
const BUSY_RETRY_DELAY: Duration = Duration::from_micros(200);

/// Opens the real Corelog engine.
pub(crate) struct CorelogOpener;

/// An open engine and the client that producers and consumers share.
pub(crate) struct CorelogEngine {
    engine: corelog::Engine,
    client: Client,
    /// The acknowledgement level for appends to [`BenchmarkTopic::Written`].
    ack: corelog::Ack,
}

impl CorelogEngine {
    /// Returns the number of batches that recovery copied from journals to segments.
    pub(crate) fn replayed_batches(&self) -> u64 {
        let reports = self.engine.opened().not_clean.iter();
        reports.filter_map(|(_, report)| Some(report.as_ref().ok()?.replayed_batches)).sum()
    }
}

impl EngineOpener for CorelogOpener {
    type Engine = CorelogEngine;

    fn open(
        &self,
        dir: &Path,
        requirements: EngineRequirements,
        interrupt: &Interrupt,
    ) -> Result<CorelogEngine, EngineError> {
        let is_new = !dir.exists();
        // By default, the shards cover all CPUs and are pinned. Here they leave some to the producers.
        let builder = corelog::Engine::builder(dir).runtime(requirements.runtime).pin(true);
        let mut builder = builder.shards(requirements.shards.into()).direct_io(DirectIo::Required);
        if requirements.journal.is_some() {
            builder = builder.journal(true);
        }
        if let Some(bytes) = requirements.journal.and_then(|journal| journal.capacity_bytes) {
            builder = builder.journal_bytes(bytes);
        }
        let engine = builder.limits(engine_limits(&requirements)).open()?;
        for (partition, found) in &engine.opened().not_clean {
            if requirements.allows_crash_recovery && found.is_ok() {
                continue;
            }
            let what = format!("{partition} changed after a clean close: {found:?}");
            return Err(what.into());
        }
        let client = engine.client();
        if requirements.journal.is_some() {
            let shards = client.totals().wait()?.shards;
            if !shards.iter().all(|shard| shard.journal.is_some_and(|journal| journal.is_active)) {
                return Err(
                    "the journal did not start; free disk space or lower --journal-bytes".into()
                );
            }
        }
        if is_new {
            client.catalog().create_stream("bench").wait()?;
            // Topic IDs are assigned in creation order, which must match `topic_id`.
            for topic in [BenchmarkTopic::Written, BenchmarkTopic::Durable] {
                create_topic(&client, topic, &requirements, interrupt)?;
            }
        }
        let ack = match requirements.ack {
            Ack::Appended => corelog::Ack::Appended,
            Ack::Written => corelog::Ack::Written,
            Ack::Durable => corelog::Ack::Durable,
        };
        Ok(CorelogEngine { engine, client, ack })
    }
}

/// Creates a topic, adding its partitions in groups. Creating partitions is slow, because each
/// needs files and syncs, so the user can interrupt between groups.
fn create_topic(
    client: &Client,
    topic: BenchmarkTopic,
    requirements: &EngineRequirements,
    interrupt: &Interrupt,
) -> Result<(), EngineError> {
    let catalog = client.catalog();
    let config = topic_config(topic, requirements);
    // With the journal, a partition's directory is created on first use. Trigger that now, so that
    // it is not measured.
    let touch = |partitions: Range<u32>| {
        let flush = |partition| client.flush(partition_id(topic, partition), corelog::Ack::Written);
        let calls: Vec<_> =
            partitions.filter(|_| requirements.journal.is_some()).map(flush).collect();
        calls.into_iter().try_for_each(|call| call.wait())
    };
    let mut created = config.partitions.min(PARTITIONS_PER_CREATE_REQUEST);
    let first = TopicConfig { partitions: created, ..config.clone() };
    catalog.create_topic(STREAM_ID, &format!("{topic:?}"), first).wait()?;
    touch(0..created)?;
    while created < config.partitions {
        interrupt.check()?;
        let more = (config.partitions - created).min(PARTITIONS_PER_CREATE_REQUEST);
        catalog.add_partitions(STREAM_ID, topic_id(topic), more).wait()?;
        touch(created..created + more)?;
        created += more;
    }
    Ok(())
}

fn topic_config(topic: BenchmarkTopic, requirements: &EngineRequirements) -> TopicConfig {
    let default = TopicConfig::default();
    if topic == BenchmarkTopic::Durable {
        let partitions = requirements.durable_topic_partitions;
        return TopicConfig { partitions, ..default };
    }
    let log: &TopicStorageOptions = &requirements.topic_storage;
    TopicConfig {
        partitions: requirements.main_topic_partitions,
        segment_bytes: log.segment_bytes.unwrap_or(default.segment_bytes),
        max_topic_size: log.max_topic_size,
        message_expiry: log.message_expiry,
        ..default
    }
}

/// Returns the default limits, raised where the run needs more requests or bytes in flight.
fn engine_limits(requirements: &EngineRequirements) -> Limits {
    let Limits {
        mailbox_requests,
        appends_in_flight,
        append_bytes_in_flight,
        polls_in_flight,
        poll_bytes,
        client_requests_in_flight,
        client_bytes_in_flight,
        ..
    } = Limits::default();
    Limits {
        mailbox_requests: mailbox_requests.max(requirements.appends_in_flight_max),
        appends_in_flight: appends_in_flight.max(requirements.appends_in_flight_max),
        append_bytes_in_flight: append_bytes_in_flight.max(requirements.bytes_in_flight_max),
        // Consumers that run during the appends keep a long poll open on every partition.
        // `requirements.appends_in_flight` includes these polls.
        polls_in_flight: polls_in_flight.max(requirements.appends_in_flight_max),
        poll_bytes: poll_bytes.max(requirements.poll_bytes_max),
        client_requests_in_flight: client_requests_in_flight
            .max(requirements.appends_in_flight_max),
        client_bytes_in_flight: client_bytes_in_flight.max(requirements.bytes_in_flight_max),
        ..Limits::default()
    }
}

/// Retries a call until the engine no longer refuses it as busy. Blocking keeps the caller's
/// appends in order. It cannot deadlock: `engine_limits` provides a reply slot for every
/// outstanding call, and the engine releases all other capacity when it replies.
fn retry_while_busy<C>(call: impl Fn() -> C, is_busy: impl Fn(&C) -> bool) -> C {
    loop {
        let call = call();
        if !is_busy(&call) {
            return call;
        }
        thread::sleep(BUSY_RETRY_DELAY);
    }
}

impl Engine for CorelogEngine {
    type Records = corelog::Records;

    fn append(
        &self,
        topic: BenchmarkTopic,
        partition: u32,
        batch: Bytes,
    ) -> impl Future<Output = Result<(), EngineError>> + Send {
        let ack = match topic {
            BenchmarkTopic::Written => self.ack,
            BenchmarkTopic::Durable => corelog::Ack::Durable,
        };
        // The batch's order in the partition is determined when `append` is called, so call it
        // outside the future. The future only waits for the acknowledgement.
        let call = retry_while_busy(
            || self.client.append(partition_id(topic, partition), batch.clone(), ack),
            |call| matches!(call.refusal(), Some(AppendError::Busy)),
        );
        async move { Ok(call.await.map(drop)?) }
    }

    fn poll(
        &self,
        topic: BenchmarkTopic,
        partition: u32,
        offset: u64,
        bytes_max: usize,
        wait: Duration,
    ) -> impl Future<Output = Result<corelog::Records, EngineError>> + Send {
        let poll = || Poll::offset(offset).max_bytes(bytes_max).max_wait(wait);
        let call = retry_while_busy(
            || self.client.poll(partition_id(topic, partition), poll()),
            |call| matches!(call.refusal(), Some(PollError::Busy)),
        );
        async move { Ok(call.await?) }
    }

    fn sync(&self, partitions: u32) -> Result<(), EngineError> {
        let flush = |partition| {
            retry_while_busy(
                || {
                    self.client.flush(
                        partition_id(BenchmarkTopic::Written, partition),
                        corelog::Ack::Durable,
                    )
                },
                |call| matches!(call.refusal(), Some(AppendError::Busy)),
            )
        };
        let calls: Vec<_> = (0..partitions).map(flush).collect();
        Ok(calls.into_iter().try_for_each(|call| call.wait())?)
    }

    fn sync_count(&self) -> Option<u64> {
        let stats = self.client.stats().wait().ok()?;
        let partitions = stats.shards.iter().flat_map(|shard| &shard.partitions);
        let journals = stats.shards.iter().filter_map(|shard| Some(shard.journal?.syncs));
        Some(partitions.map(|(_, stats)| stats.syncs).chain(journals).sum())
    }

    fn journal_usage(&self) -> Option<JournalUse> {
        let shards = self.client.totals().wait().ok()?.shards;
        JournalUse::of(&shards.iter().filter_map(|shard| shard.journal).collect::<Vec<_>>())
    }

    fn close(self) -> Result<(), EngineError> {
        drop(self.client);
        Ok(self.engine.close_blocking()?)
    }
}

impl PolledRecords for corelog::Records {
    fn slices(&self) -> &[Bytes] {
        corelog::Records::slices(self)
    }

    fn next_offset(&self) -> u64 {
        corelog::Records::next_offset(self)
    }
}

fn partition_id(topic: BenchmarkTopic, partition: u32) -> PartitionId {
    PartitionId { stream: STREAM_ID, topic: topic_id(topic), partition }
}

fn topic_id(topic: BenchmarkTopic) -> u32 {
    match topic {
        BenchmarkTopic::Written => 0,
        BenchmarkTopic::Durable => 1,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::content::{BatchId, Content, Outbox};
    use crate::outstanding::block_on;
    use crate::run::Settings;
    use crate::work_dir::tests::test_dir;

    #[test]
    fn an_interrupt_stops_the_creation_of_partitions() {
        let work_dir = test_dir("subject-interrupt");
        let interrupt = Interrupt::default();
        let requirements =
            Settings::for_tests().engine_requirements(&Content::new(1, 1, 100).unwrap(), 1);
        let requirements =
            EngineRequirements { shards: 1, main_topic_partitions: 1_000, ..requirements };
        interrupt.raise();
        assert!(CorelogOpener.open(&work_dir.round_dir(0), requirements, &interrupt).is_err());
        let made = std::fs::read_dir(work_dir.round_dir(0).join("streams/0/topics/0/partitions"));
        assert_eq!(made.unwrap().count(), PARTITIONS_PER_CREATE_REQUEST as usize);
    }

    #[test]
    fn calls_block_while_the_in_flight_limit_is_reached() {
        let work_dir = test_dir("subject-busy");
        let interrupt = Interrupt::default();
        let content = Content::new(1, 1, 100).unwrap();
        let limits = Limits { client_requests_in_flight: 1, ..Limits::default() };
        let builder = corelog::Engine::builder(work_dir.round_dir(0)).shards(1);
        let engine = builder.limits(limits).open().unwrap();
        let open = CorelogEngine { client: engine.client(), engine, ack: corelog::Ack::Written };
        open.client.catalog().create_stream("bench").wait().unwrap();
        let requirements = Settings::for_tests().engine_requirements(&content, 1);
        create_topic(&open.client, BenchmarkTopic::Written, &requirements, &interrupt).unwrap();
        let id = BatchId { round: 0, producer: 0, partition: 0, sequence: 0 };
        // A poll of an empty partition occupies the only request slot until it times out.
        let holder = open.poll(BenchmarkTopic::Written, 1, 0, 4096, Duration::from_millis(50));
        let append = open.append(BenchmarkTopic::Written, 0, Outbox::new(&content).batch(id));
        let poll = open.poll(BenchmarkTopic::Written, 0, 0, 4096, Duration::ZERO);
        let all = async {
            assert!(holder.await.unwrap().slices().is_empty());
            append.await.unwrap();
            poll.await.unwrap().next_offset()
        };
        let next_offset = block_on(&interrupt, all).unwrap();
        assert_eq!(next_offset, 1);
        open.close().unwrap();
    }
}
