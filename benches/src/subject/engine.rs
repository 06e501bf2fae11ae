//! The engine under `run`: its public API and nothing else.

use std::future::Future;
use std::ops::Range;
use std::path::Path;
use std::thread;
use std::time::Duration;

use bytes::Bytes;
use corelog::error::{AppendError, PollError};
use corelog::{Client, Limits, PartitionId, Poll, TopicConfig};

use crate::account::JournalUse;
use crate::interrupt::Interrupt;
use crate::subject::{Ack, Demand, Engine, EngineError, LogOptions, Opener, Records, Topic};

/// The stream that holds both topics.
const STREAM: u32 = 0;

/// Partitions that one request creates.
const CREATED_AT_ONCE: u32 = 50;

/// The pause before a call that was refused as busy is repeated.
const BUSY_PAUSE: Duration = Duration::from_micros(200);

/// Opens Corelog.
pub(crate) struct Corelog;

/// An open engine and the client that producers and consumers share.
pub(crate) struct Open {
    engine: corelog::Engine,
    client: Client,
    /// Of [`Topic::Written`].
    ack: corelog::Ack,
}

impl Open {
    /// Batches that opening copied from journals to segments.
    pub(crate) fn replayed_batches(&self) -> u64 {
        let reports = self.engine.opened().not_clean.iter();
        reports.filter_map(|(_, report)| Some(report.as_ref().ok()?.replayed_batches)).sum()
    }
}

impl Opener for Corelog {
    type Engine = Open;

    fn open(&self, dir: &Path, demand: Demand, interrupt: &Interrupt) -> Result<Open, EngineError> {
        let is_new = !dir.exists();
        // Each round has a new engine, whose first page faults would count as I/O time.
        let builder =
            corelog::Engine::builder(dir).runtime(demand.runtime).pin(true).prefault(true);
        let mut builder = builder.shards(demand.shards.into()).journal(demand.journal.is_some());
        if let Some(bytes) = demand.journal.and_then(|journal| journal.bytes) {
            builder = builder.journal_bytes(bytes);
        }
        let engine = builder.limits(limits(&demand)).open()?;
        for (partition, found) in &engine.opened().not_clean {
            if demand.after_kill && found.is_ok() {
                continue;
            }
            let what = format!("{partition} changed after a clean close: {found:?}");
            return Err(what.into());
        }
        let client = engine.client();
        if demand.journal.is_some() {
            let shards = client.totals_blocking()?.shards;
            if !shards.iter().all(|shard| shard.journal.is_some_and(|journal| journal.is_active)) {
                return Err(
                    "the journal did not start; free disk space or lower --journal-bytes".into()
                );
            }
        }
        if is_new {
            client.catalog().create_stream("bench").wait()?;
            // In the order of their numbers, which are the ids that they get.
            for topic in [Topic::Written, Topic::Durable] {
                create(&client, topic, &demand, interrupt)?;
            }
        }
        let ack = match demand.ack {
            Ack::Appended => corelog::Ack::Appended,
            Ack::Written => corelog::Ack::Written,
            Ack::Durable => corelog::Ack::Durable,
        };
        Ok(Open { engine, client, ack })
    }
}

/// Creates a topic, its partitions some at a time: each is files and syncs, and the user may stop it
/// in between.
fn create(
    client: &Client,
    topic: Topic,
    demand: &Demand,
    interrupt: &Interrupt,
) -> Result<(), EngineError> {
    let (catalog, config) = (client.catalog(), config(topic, demand));
    // With the journal a partition gets its directory on first use, which must not be timed.
    let touch = |partitions: Range<u32>| {
        let flush = |partition| client.flush(id(topic, partition), corelog::Ack::Written);
        let calls: Vec<_> = partitions.filter(|_| demand.journal.is_some()).map(flush).collect();
        calls.into_iter().try_for_each(|call| call.wait())
    };
    let mut created = config.partitions.min(CREATED_AT_ONCE);
    let first = TopicConfig { partitions: created, ..config.clone() };
    catalog.create_topic(STREAM, &format!("{topic:?}"), first).wait()?;
    touch(0..created)?;
    while created < config.partitions {
        interrupt.check()?;
        let more = (config.partitions - created).min(CREATED_AT_ONCE);
        catalog.add_partitions(STREAM, number(topic), more).wait()?;
        touch(created..created + more)?;
        created += more;
    }
    Ok(())
}

fn config(topic: Topic, demand: &Demand) -> TopicConfig {
    let default = TopicConfig::default();
    if topic == Topic::Durable {
        let partitions = demand.durable_partitions;
        return TopicConfig { partitions, enforce_fsync: true, ..default };
    }
    let log: &LogOptions = &demand.log;
    TopicConfig {
        partitions: demand.partitions,
        enforce_fsync: log.enforce_fsync,
        preallocate_segments: log.preallocate_segments,
        segment_bytes: log.segment_bytes.unwrap_or(default.segment_bytes),
        messages_required_to_save: log
            .messages_required_to_save
            .unwrap_or(default.messages_required_to_save),
        size_of_messages_required_to_save: log
            .size_of_messages_required_to_save
            .unwrap_or(default.size_of_messages_required_to_save),
        flush_after: log.flush_after.unwrap_or(default.flush_after),
        max_topic_size: log.max_topic_size,
        message_expiry: log.message_expiry,
        verify_reads: !log.trust_reads,
        ..default
    }
}

/// The defaults, raised where the run has more in flight.
fn limits(demand: &Demand) -> Limits {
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
        mailbox_requests: mailbox_requests.max(demand.appends_in_flight),
        appends_in_flight: appends_in_flight.max(demand.appends_in_flight),
        append_bytes_in_flight: append_bytes_in_flight.max(demand.bytes_in_flight),
        // Consumers beside producers wait at every partition.
        polls_in_flight: polls_in_flight.max(demand.appends_in_flight),
        poll_bytes: poll_bytes.max(demand.poll_bytes),
        client_requests_in_flight: client_requests_in_flight.max(demand.appends_in_flight),
        client_bytes_in_flight: client_bytes_in_flight.max(demand.bytes_in_flight),
        ..Limits::default()
    }
}

/// Repeats a call until the engine has room for it. Blocking keeps the caller's appends in order.
/// It cannot deadlock: `limits` provides a reply slot for every outstanding call, and the engine
/// frees all other room when it answers.
fn admitted<C>(call: impl Fn() -> C, is_busy: impl Fn(&C) -> bool) -> C {
    loop {
        let call = call();
        if !is_busy(&call) {
            return call;
        }
        thread::sleep(BUSY_PAUSE);
    }
}

impl Engine for Open {
    type Records = corelog::Records;

    fn append(
        &self,
        topic: Topic,
        partition: u32,
        batch: Bytes,
    ) -> impl Future<Output = Result<(), EngineError>> + Send {
        let ack = match topic {
            Topic::Written => self.ack,
            Topic::Durable => corelog::Ack::Durable,
        };
        // The call takes the place in the order; only the answer is awaited.
        let call = admitted(
            || self.client.append(id(topic, partition), batch.clone(), ack),
            |call| matches!(call.refusal(), Some(AppendError::Busy)),
        );
        async move { Ok(call.await.map(drop)?) }
    }

    fn poll(
        &self,
        topic: Topic,
        partition: u32,
        offset: u64,
        bytes_max: usize,
        wait: Duration,
    ) -> impl Future<Output = Result<corelog::Records, EngineError>> + Send {
        let poll = || Poll::offset(offset).max_bytes(bytes_max).max_wait(wait);
        let call = admitted(
            || self.client.poll(id(topic, partition), poll()),
            |call| matches!(call.refusal(), Some(PollError::Busy)),
        );
        async move { Ok(call.await?) }
    }

    fn sync(&self, partitions: u32) -> Result<(), EngineError> {
        let flush = |partition| {
            admitted(
                || self.client.flush(id(Topic::Written, partition), corelog::Ack::Durable),
                |call| matches!(call.refusal(), Some(AppendError::Busy)),
            )
        };
        let calls: Vec<_> = (0..partitions).map(flush).collect();
        Ok(calls.into_iter().try_for_each(|call| call.wait())?)
    }

    fn syncs(&self) -> Option<u64> {
        let stats = self.client.stats_blocking().ok()?;
        let partitions = stats.shards.iter().flat_map(|shard| &shard.partitions);
        let journals = stats.shards.iter().filter_map(|shard| Some(shard.journal?.syncs));
        Some(partitions.map(|(_, stats)| stats.syncs).chain(journals).sum())
    }

    fn journal(&self) -> Option<JournalUse> {
        let shards = self.client.totals_blocking().ok()?.shards;
        JournalUse::of(&shards.iter().filter_map(|shard| shard.journal).collect::<Vec<_>>())
    }

    fn close(self) -> Result<(), EngineError> {
        drop(self.client);
        Ok(self.engine.close_blocking()?)
    }
}

impl Records for corelog::Records {
    fn slices(&self) -> &[Bytes] {
        corelog::Records::slices(self)
    }

    fn next_offset(&self) -> u64 {
        corelog::Records::next_offset(self)
    }
}

fn id(topic: Topic, partition: u32) -> PartitionId {
    PartitionId { stream: STREAM, topic: number(topic), partition }
}

fn number(topic: Topic) -> u32 {
    match topic {
        Topic::Written => 0,
        Topic::Durable => 1,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::content::{BatchId, Content, Outbox};
    use crate::outstanding::Outstanding;
    use crate::place::tests::test_dir;
    use crate::run::Settings;

    #[test]
    fn an_interrupt_stops_the_creation_of_partitions() {
        let (place, interrupt) = (test_dir("subject-interrupt"), Interrupt::default());
        let demand = Settings::sample().demand(&Content::new(1, 1, 100).unwrap(), 1);
        let demand = Demand { shards: 1, partitions: 1_000, ..demand };
        interrupt.raise();
        assert!(Corelog.open(&place.round_dir(0), demand, &interrupt).is_err());
        let made = std::fs::read_dir(place.round_dir(0).join("streams/0/topics/0/partitions"));
        assert_eq!(made.unwrap().count(), CREATED_AT_ONCE as usize);
    }

    #[test]
    fn calls_wait_while_too_much_is_in_flight() {
        let (place, interrupt) = (test_dir("subject-busy"), Interrupt::default());
        let content = Content::new(1, 1, 100).unwrap();
        let limits = Limits { client_requests_in_flight: 1, ..Limits::default() };
        let builder = corelog::Engine::builder(place.round_dir(0)).shards(1);
        let engine = builder.limits(limits).open().unwrap();
        let open = Open { client: engine.client(), engine, ack: corelog::Ack::Written };
        open.client.catalog().create_stream("bench").wait().unwrap();
        let demand = Settings::sample().demand(&content, 1);
        create(&open.client, Topic::Written, &demand, &interrupt).unwrap();
        let id = BatchId { round: 0, producer: 0, partition: 0, sequence: 0 };
        // A poll of an empty partition holds the only place until its wait ends.
        let holder = open.poll(Topic::Written, 1, 0, 4096, Duration::from_millis(50));
        let append = open.append(Topic::Written, 0, Outbox::new(&content).batch(id));
        let poll = open.poll(Topic::Written, 0, 0, 4096, Duration::ZERO);
        let all = async {
            assert!(holder.await.unwrap().slices().is_empty());
            append.await.unwrap();
            poll.await.unwrap().next_offset()
        };
        let mut outstanding = Outstanding::on_this_thread();
        let ended = outstanding.push(std::time::Instant::now(), all);
        let (next_offset, _) = ended.or_else(|| outstanding.wait_any(&interrupt).unwrap()).unwrap();
        assert_eq!(next_offset, 1);
        drop(outstanding);
        open.close().unwrap();
    }
}
