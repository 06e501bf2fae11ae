//! The simulated operator. It changes its stream one operation at a time, and writes a ledger entry
//! before each request and after each acknowledgement.

use std::collections::BTreeSet;
use std::thread;
use std::time::Duration;

use corelog::error::{AppendError, ChangeError};
use corelog::internal::{ControlError, OffsetError, TopicInfo, Unavailable};
use corelog::{Ack, Client, PartitionId, TopicConfig};
use corelog_format::OptionsBuilder;
use corelog_io::sim::Rng;

use super::snapshot::check_not_served;
use super::{
    ADMIN_WORKLOAD_STREAM_ID, AdminChange, CONSUMER_COUNT, MAX_PARTITIONS, MAX_TOPICS,
    consumer_key, topic_name,
};
use crate::batch_generator::{BatchGenerator, BatchKey};
use crate::ledger::Event;

const BUSY_RETRY_DELAY: Duration = Duration::from_micros(200);
const MAX_CONSECUTIVE_APPENDS: u64 = 8;
/// The number of bytes that the operator may append in one run.
const APPEND_BYTES_PER_RUN: u64 = 4 << 20;
/// The operator's producer id, which no other producer uses.
const OPERATOR_PRODUCER_ID: u32 = 1_000_000;

/// Makes random administrative changes during one run of an engine.
pub struct SimulatedOperator<'a> {
    client: &'a Client,
    generator: BatchGenerator,
    run_number: u32,
    random: Rng,
    /// The number of batches submitted in this run, which is also the next batch's sequence number.
    batches_submitted: u32,
    topic_names_generated: u32,
    /// The number of bytes that the operator may still append.
    append_budget_bytes: u64,
}

/// Why the operator stops.
enum StopReason {
    /// The engine is closed.
    EngineClosed,
    /// The engine returned a result that it must not return.
    Violation(String),
}

impl<'a> SimulatedOperator<'a> {
    /// Creates the operator for run `run_number` of a data directory.
    #[must_use]
    pub fn new(
        client: &'a Client,
        generator: BatchGenerator,
        run_number: u32,
    ) -> SimulatedOperator<'a> {
        let random = Rng::from_words(&[generator.seed(), u64::from(run_number), 0x0be7]);
        SimulatedOperator {
            client,
            generator,
            run_number,
            random,
            batches_submitted: 0,
            topic_names_generated: 0,
            append_budget_bytes: APPEND_BYTES_PER_RUN,
        }
    }

    /// Makes changes until `should_stop` returns true or the engine is closed.
    ///
    /// # Errors
    /// A description of an invalid response from the engine.
    pub fn run(mut self, should_stop: impl Fn() -> bool) -> Result<(), String> {
        let mut result = self.ensure_stream();
        while result.is_ok() && !should_stop() {
            result = self.perform_random_operation();
        }
        match result {
            Ok(()) | Err(StopReason::EngineClosed) => Ok(()),
            Err(StopReason::Violation(what)) => Err(what),
        }
    }

    /// Creates streams until the operator's stream exists. An interrupted run may have created some
    /// already.
    fn ensure_stream(&mut self) -> Result<(), StopReason> {
        let catalog = self.client.catalog();
        while catalog.stream(ADMIN_WORKLOAD_STREAM_ID).is_none() {
            let id = catalog.streams().len();
            match catalog.create_stream(&format!("stream {id}")).wait() {
                Ok(_) | Err(ChangeError::Busy) => {}
                Err(error) => return Err(stop_reason(error)),
            }
        }
        Ok(())
    }

    fn perform_random_operation(&mut self) -> Result<(), StopReason> {
        let topics = self.client.catalog().topics(ADMIN_WORKLOAD_STREAM_ID).unwrap_or_default();
        let with_logs: Vec<&TopicInfo> =
            topics.iter().filter(|t| !t.partitions.is_empty()).collect();
        let draw = self.random.below(32);
        if topics.is_empty() || draw == 0 && topics.len() < MAX_TOPICS as usize {
            return self.create_topic(&topics);
        }
        let any = &topics[self.random.below(topics.len() as u64) as usize];
        let topic = any.id;
        let count = any.partitions.len() as u32;
        match draw {
            0 => self.change_catalog(AdminChange::DeleteTopic { topic }),
            1 => {
                let name = self.next_topic_name_suffix();
                self.change_catalog(AdminChange::RenameTopic { topic, name })
            }
            2 => self.change_catalog(AdminChange::PurgeTopic { topic }),
            3 if count < MAX_PARTITIONS => {
                let count = self.random.between(1, u64::from(MAX_PARTITIONS - count)) as u32;
                self.change_catalog(AdminChange::AddPartitions { topic, count })
            }
            4 if count > 0 => {
                let count = self.random.between(1, u64::from(count)) as u32;
                self.change_catalog(AdminChange::RemovePartitions { topic, count })
            }
            _ if with_logs.is_empty() => self.create_topic(&topics),
            _ => {
                // Prefer the first partition: a log must span several segments before any can be
                // deleted.
                let picks_any = self.random.once_in(4);
                let pick = |random: &mut Rng, from: usize| match picks_any {
                    true => random.below(from as u64) as usize,
                    false => 0,
                };
                let one = with_logs[pick(&mut self.random, with_logs.len())];
                let partition = pick(&mut self.random, one.partitions.len()) as u32;
                let partition = PartitionId::new(ADMIN_WORKLOAD_STREAM_ID, one.id, partition);
                match draw {
                    5..=9 => self.trim(partition),
                    10..=19 => self.store_offset(partition),
                    _ => self.append(partition),
                }
            }
        }
    }

    fn next_topic_name_suffix(&mut self) -> u64 {
        self.topic_names_generated += 1;
        u64::from(self.run_number) << 32 | u64::from(self.topic_names_generated)
    }

    fn create_topic(&mut self, topics: &[TopicInfo]) -> Result<(), StopReason> {
        let taken: BTreeSet<u32> = topics.iter().map(|topic| topic.id).collect();
        let topic = (0..).find(|id| !taken.contains(id)).expect("a topic id is free");
        if topic >= MAX_TOPICS {
            return Ok(());
        }
        let name = self.next_topic_name_suffix();
        let partitions = self.random.below(u64::from(MAX_PARTITIONS)) as u32;
        let enforce_fsync = self.random.once_in(2);
        self.change_catalog(AdminChange::CreateTopic { topic, name, partitions, enforce_fsync })
    }

    /// Changes the catalog, and checks that the change took effect.
    fn change_catalog(&mut self, change: AdminChange) -> Result<(), StopReason> {
        Event::AdminChangeRequested(change.clone()).print();
        while let Err(error) = self.request_change(&change) {
            match error {
                ChangeError::Busy => thread::sleep(BUSY_RETRY_DELAY),
                error => return Err(stop_reason(error)),
            }
        }
        Event::AdminChangeAcked { change: change.clone(), start_offset_after_trim: 0 }.print();
        self.check_applied(&change)
            .map_err(|what| StopReason::Violation(format!("after {change:?}: {what}")))
    }

    fn request_change(&self, change: &AdminChange) -> Result<(), ChangeError> {
        let catalog = self.client.catalog();
        match *change {
            AdminChange::CreateTopic { topic, name, partitions, enforce_fsync } => {
                let config = TopicConfig {
                    partitions,
                    enforce_fsync,
                    segment_bytes: 1 << 20,
                    ..TopicConfig::default()
                };
                let ids = catalog
                    .create_topic(ADMIN_WORKLOAD_STREAM_ID, &topic_name(name), config)
                    .wait()?;
                assert_eq!(ids, (ADMIN_WORKLOAD_STREAM_ID, topic), "the lowest free id");
            }
            AdminChange::RenameTopic { topic, name } => {
                let nothing = OptionsBuilder::new();
                let name = topic_name(name);
                let patch = nothing.block();
                catalog.update_topic(ADMIN_WORKLOAD_STREAM_ID, topic, &name, &patch).wait()?;
            }
            AdminChange::PurgeTopic { topic } => {
                catalog.purge_topic(ADMIN_WORKLOAD_STREAM_ID, topic).wait()?
            }
            AdminChange::DeleteTopic { topic } => {
                catalog.delete_topic(ADMIN_WORKLOAD_STREAM_ID, topic).wait()?
            }
            AdminChange::AddPartitions { topic, count } => {
                catalog.add_partitions(ADMIN_WORKLOAD_STREAM_ID, topic, count).wait()?;
            }
            AdminChange::RemovePartitions { topic, count } => {
                catalog.remove_partitions(ADMIN_WORKLOAD_STREAM_ID, topic, count).wait()?;
            }
            AdminChange::StoreOffset { .. } | AdminChange::Trim { .. } => {
                unreachable!("not a catalog change")
            }
        }
        Ok(())
    }

    /// Checks that an acknowledged change is visible to later calls.
    fn check_applied(&self, change: &AdminChange) -> Result<(), String> {
        let id = |topic, partition| PartitionId::new(ADMIN_WORKLOAD_STREAM_ID, topic, partition);
        let partition_count = |topic| {
            let info = self.client.catalog().topic(ADMIN_WORKLOAD_STREAM_ID, topic);
            info.map(|info| info.partitions.len() as u32).ok_or("it does not exist")
        };
        match *change {
            AdminChange::CreateTopic { topic, .. } | AdminChange::PurgeTopic { topic } => {
                for id in (0..partition_count(topic)?).map(|partition| id(topic, partition)) {
                    match self.client.watermarks(id).wait() {
                        Ok(marks) if (marks.start(), marks.appended()) == (0, 0) => {}
                        Err(corelog::error::PollError::Closed) => {}
                        other => return Err(format!("{id} returns {other:?}")),
                    }
                }
                Ok(())
            }
            AdminChange::DeleteTopic { topic } => {
                (0..MAX_PARTITIONS).try_for_each(|it| check_not_served(self.client, id(topic, it)))
            }
            AdminChange::RemovePartitions { topic, .. } => {
                check_not_served(self.client, id(topic, partition_count(topic)?))
            }
            _ => Ok(()),
        }
    }

    fn append(&mut self, partition: PartitionId) -> Result<(), StopReason> {
        for _ in 0..self.random.between(1, MAX_CONSECUTIVE_APPENDS) {
            let key = BatchKey::new(OPERATOR_PRODUCER_ID, self.run_number, self.batches_submitted);
            let batch = self.generator.batch(partition, key);
            let Some(rest) = self.append_budget_bytes.checked_sub(batch.len() as u64) else {
                thread::sleep(BUSY_RETRY_DELAY);
                return Ok(());
            };
            (self.append_budget_bytes, self.batches_submitted) = (rest, self.batches_submitted + 1);
            let level = self.random.pick(&[Ack::Appended, Ack::Written, Ack::Durable]);
            Event::AppendSubmitted { partition, key, level }.print();
            let appended = loop {
                match self.client.append(partition, batch.clone(), level).wait() {
                    Ok(appended) => break appended,
                    Err(AppendError::Busy) => thread::sleep(BUSY_RETRY_DELAY),
                    Err(AppendError::Closed) => return Err(StopReason::EngineClosed),
                    Err(error) => {
                        return Err(StopReason::Violation(format!("{partition}: {error}")));
                    }
                }
            };
            Event::AppendAcked { partition, key, level, appended }.print();
        }
        Ok(())
    }

    fn store_offset(&mut self, partition: PartitionId) -> Result<(), StopReason> {
        let marks = match self.client.watermarks(partition).wait() {
            Ok(marks) => marks,
            Err(corelog::error::PollError::Closed) => return Err(StopReason::EngineClosed),
            Err(error) => return Err(StopReason::Violation(format!("{partition}: {error}"))),
        };
        // Only store offsets of messages that a poll could have served.
        let info = self.client.catalog().topic(ADMIN_WORKLOAD_STREAM_ID, partition.topic);
        let sync = info.is_some_and(|topic| topic.options.config().enforce_fsync);
        let end = if sync { marks.durable() } else { marks.appended() };
        let consumer_id = self.random.below(u64::from(CONSUMER_COUNT)) as u32;
        let level = self.random.pick(&[Ack::Appended, Ack::Written, Ack::Durable]);
        // Usually store an offset near the log's end. A trim keeps the messages after the lowest
        // stored offset, so a low offset would prevent trimming.
        let max_distance = if self.random.once_in(12) { end } else { end.min(8) };
        let offset = (end > 0 && !self.random.once_in(5))
            .then(|| end - 1 - self.random.below(max_distance.max(1)).min(end - 1));
        let stored = || self.client.offset(partition, consumer_key(consumer_id)).wait();
        if offset.is_none() && !matches!(stored(), Ok(Some(_))) {
            return Ok(());
        }
        let change = AdminChange::StoreOffset { partition, consumer_id, offset, level };
        Event::AdminChangeRequested(change.clone()).print();
        loop {
            let call = match offset {
                Some(offset) => {
                    self.client.store_offset(partition, consumer_key(consumer_id), offset, level)
                }
                None => self.client.delete_offset(partition, consumer_key(consumer_id), level),
            };
            match call.wait() {
                Ok(()) => break,
                Err(OffsetError::Unavailable(Unavailable::Busy)) => thread::sleep(BUSY_RETRY_DELAY),
                Err(
                    OffsetError::Unavailable(Unavailable::Closed)
                    | OffsetError::Storage(corelog::internal::storage::OffsetError::Closed),
                ) => return Err(StopReason::EngineClosed),
                Err(error) => return Err(StopReason::Violation(format!("{change:?}: {error}"))),
            }
        }
        Event::AdminChangeAcked { change, start_offset_after_trim: 0 }.print();
        Ok(())
    }

    fn trim(&mut self, partition: PartitionId) -> Result<(), StopReason> {
        let count = self.random.between(1, 3) as u32;
        let change = AdminChange::Trim { partition, count };
        Event::AdminChangeRequested(change.clone()).print();
        let start = loop {
            match self.client.delete_segments(partition, count).wait() {
                Ok(trimmed) => break trimmed.start,
                Err(ControlError::Unavailable(Unavailable::Busy)) => {
                    thread::sleep(BUSY_RETRY_DELAY)
                }
                Err(
                    ControlError::Unavailable(Unavailable::Closed)
                    | ControlError::Trim(corelog::internal::storage::TrimError::Closed),
                ) => return Err(StopReason::EngineClosed),
                Err(error) => return Err(StopReason::Violation(format!("{change:?}: {error}"))),
            }
        };
        Event::AdminChangeAcked { change, start_offset_after_trim: start }.print();
        Ok(())
    }
}

/// Classifies the error of a change. The disk is healthy, so any error other than a closing engine
/// is a violation.
fn stop_reason(error: ChangeError) -> StopReason {
    match error {
        ChangeError::Closed
        | ChangeError::Partition { why: ControlError::Unavailable(Unavailable::Closed), .. } => {
            StopReason::EngineClosed
        }
        error => StopReason::Violation(format!("a change failed: {error}")),
    }
}
