//! The model of the operator's stream: which states are valid after a crash.
//!
//! The operator works sequentially, so acknowledgements arrive in request order, and a catalog
//! change is only requested once all earlier requests are acknowledged. Unacknowledged requests may
//! have taken effect: any prefix of the catalog changes, and any of the appends, offset stores and
//! trims before the first catalog change that did not take effect.

use std::collections::{BTreeMap, VecDeque};

use corelog::{Ack, Appended, PartitionId};

use super::log_model::LogViolation;
use super::{Crash, effective_ack_level};
use crate::batch_generator::BatchKey;
use crate::changes::{
    ADMIN_WORKLOAD_STREAM_ID, AdminChange, BatchLocation, PartitionSnapshot, StreamSnapshot,
    TopicSnapshot,
};
use crate::ledger::Event;

/// A violation and the partition that it concerns, if any.
pub(super) type StreamViolation = (Option<PartitionId>, LogViolation);

/// Everything that is known about the operator's stream.
#[derive(Debug, Clone, Default)]
pub(super) struct StreamModel {
    /// The state according to the acknowledgements and the last snapshot.
    topics: Topics,
    /// The requests that have not been acknowledged, in order.
    unacknowledged: VecDeque<Request>,
    /// The lowest acknowledgement level that guarantees that a batch has survived the crashes since
    /// the last snapshot: `Written` after a kill, `Durable` after a power cut. `None` if there was
    /// no crash.
    min_ack_level_surviving_crashes: Option<Ack>,
}

type Topics = BTreeMap<u32, TopicModel>;

#[derive(Debug, Clone, PartialEq, Eq)]
enum Request {
    Change(AdminChange),
    Append { partition: PartitionId, key: BatchKey, level: Ack },
}

#[derive(Debug, Clone)]
struct TopicModel {
    name_suffix: u64,
    enforce_fsync: bool,
    partitions: Vec<PartitionModel>,
}

/// The model of one incarnation of a partition. A purge starts a new one.
#[derive(Debug, Clone, Default)]
struct PartitionModel {
    start_offset: u64,
    /// The batches in the log, each with the level that it is known to have reached.
    batches: Vec<(BatchLocation, Ack)>,
    /// The highest timestamp ever assigned in this incarnation.
    max_timestamp: u64,
    /// The unacknowledged batches that may follow `batches`, in order.
    unacknowledged_keys: Vec<BatchKey>,
    /// Whether an unacknowledged trim may have advanced the start.
    has_unacknowledged_trim: bool,
    offsets_by_consumer: BTreeMap<u32, ConsumerOffsetModel>,
}

/// The values that a consumer's stored offset may have.
#[derive(Debug, Clone, Default)]
struct ConsumerOffsetModel {
    /// The last value that was stored durably.
    durable_value: Option<u64>,
    /// The values stored since then, any of which may have survived a crash.
    non_durable_values: Vec<Option<u64>>,
}

impl StreamModel {
    /// Records an event of the operator's stream.
    pub(super) fn record_event(&mut self, event: &Event) -> Result<(), StreamViolation> {
        match event {
            Event::AdminChangeRequested(change) => {
                self.unacknowledged.push_back(Request::Change(change.clone()));
                Ok(())
            }
            Event::AdminChangeAcked { change, start_offset_after_trim: start } => {
                self.complete_request(&Request::Change(change.clone()))?;
                apply_change(&mut self.topics, change, Some(*start))
            }
            Event::AppendSubmitted { partition, key, level } => {
                let partition = *partition;
                let key = *key;
                let level = *level;
                self.unacknowledged.push_back(Request::Append { partition, key, level });
                Ok(())
            }
            Event::AppendAcked { partition, key, level, appended } => {
                let partition = *partition;
                let key = *key;
                let level = *level;
                self.complete_request(&Request::Append { partition, key, level })?;
                let (enforce_fsync, part) = fsync_flag_and_partition(&mut self.topics, partition)?;
                let level = effective_ack_level(enforce_fsync, level);
                part.record_ack(key, *appended, level).map_err(|fault| (Some(partition), fault))
            }
            // The append may or may not be stored, so it stays in `unacknowledged`.
            Event::AppendOutcomeUnknown { .. } => Ok(()),
            other => Err((None, LogViolation::new("a valid operator entry", format!("{other:?}")))),
        }
    }

    fn complete_request(&mut self, request: &Request) -> Result<(), StreamViolation> {
        match self.unacknowledged.pop_front() {
            Some(first) if first == *request => Ok(()),
            first => {
                let found = format!("one to {request:?}");
                Err((
                    None,
                    LogViolation::new(format!("a response to {first:?}, requested first"), found),
                ))
            }
        }
    }

    /// After a clean shutdown, everything that was acknowledged is durable.
    pub(super) fn record_clean_shutdown(&mut self) {
        let topics = self.topics.values_mut();
        for part in topics.flat_map(|topic| &mut topic.partitions) {
            part.batches.iter_mut().for_each(|(_, level)| *level = Ack::Durable);
            for offset in part.offsets_by_consumer.values_mut() {
                *offset = ConsumerOffsetModel {
                    durable_value: offset.latest_offset(),
                    non_durable_values: Vec::new(),
                };
            }
        }
    }

    pub(super) fn record_crash(&mut self, crash: Crash) {
        let kept = match crash {
            Crash::Kill => Ack::Written,
            Crash::PowerCut => Ack::Durable,
        };
        self.min_ack_level_surviving_crashes = self.min_ack_level_surviving_crashes.max(Some(kept));
    }

    /// Replaces the model's state with the snapshot, without checking it.
    pub(super) fn import_snapshot_unchecked(&mut self, snapshot: &StreamSnapshot) {
        *self = StreamModel::default();
        for (id, TopicSnapshot { name_suffix: name, enforce_fsync, partitions }) in &snapshot.topics
        {
            let partitions = partitions.iter().map(|_| PartitionModel::default()).collect();
            let topic =
                TopicModel { name_suffix: *name, enforce_fsync: *enforce_fsync, partitions };
            self.topics.insert(*id, topic);
        }
        self.reset_to_snapshot(snapshot);
    }

    /// Returns the known state, in the form that [`StreamModel::import_snapshot_unchecked`] takes.
    pub(super) fn snapshot(&self) -> StreamSnapshot {
        let part = |part: &PartitionModel| PartitionSnapshot {
            start_offset: part.start_offset,
            end_offset: part.end_offset(),
            batches: part.batches.iter().map(|(batch, _)| *batch).collect(),
            offsets_by_consumer: part
                .offsets_by_consumer
                .iter()
                .filter_map(|(consumer_id, o)| Some((*consumer_id, o.latest_offset()?)))
                .collect(),
        };
        let topic = |(id, topic): (&u32, &TopicModel)| {
            let TopicModel { name_suffix: name, enforce_fsync, ref partitions } = *topic;
            (
                *id,
                TopicSnapshot {
                    name_suffix: name,
                    enforce_fsync,
                    partitions: partitions.iter().map(part).collect(),
                },
            )
        };
        StreamSnapshot { topics: self.topics.iter().map(topic).collect() }
    }

    /// Checks a snapshot taken after startup. From now on, everything in it must survive, and
    /// anything absent from it must not reappear.
    pub(super) fn check_snapshot(
        &mut self,
        snapshot: &StreamSnapshot,
    ) -> Result<(), StreamViolation> {
        let changes =
            self.unacknowledged.iter().filter(|request| request.is_catalog_change()).count();
        let mut violation = None;
        for applied_changes in (0..=changes).rev() {
            let topics = self.state_after_unacked_changes(applied_changes)?;
            match self.check_snapshot_against_topics(&topics, snapshot) {
                Ok(()) => {
                    self.topics = topics;
                    self.reset_to_snapshot(snapshot);
                    return Ok(());
                }
                // If no candidate state matches, the closest mismatch is reported. One within a
                // partition is closer than one in the list of topics.
                Err((partition_id, fault)) => {
                    if violation.as_ref().is_none_or(|(at, _): &StreamViolation| at.is_none()) {
                        violation = Some((partition_id, fault));
                    }
                }
            }
        }
        Err(violation.expect("at least one candidate state was checked"))
    }

    /// Returns the state that results if the first `changes` unacknowledged catalog changes took
    /// effect.
    fn state_after_unacked_changes(&self, mut changes: usize) -> Result<Topics, StreamViolation> {
        let mut topics = self.topics.clone();
        for request in &self.unacknowledged {
            if request.is_catalog_change() {
                if changes == 0 {
                    break;
                }
                changes -= 1;
            }
            match request {
                Request::Change(change) => apply_change(&mut topics, change, None)?,
                Request::Append { partition, key, .. } => {
                    fsync_flag_and_partition(&mut topics, *partition)?
                        .1
                        .unacknowledged_keys
                        .push(*key);
                }
            }
        }
        Ok(topics)
    }

    fn check_snapshot_against_topics(
        &self,
        topics: &Topics,
        snapshot: &StreamSnapshot,
    ) -> Result<(), StreamViolation> {
        let names = |one: Vec<(u32, u64, bool, usize)>| format!("topics {one:?}");
        let expected: Vec<_> = topics
            .iter()
            .map(|(id, topic)| {
                (*id, topic.name_suffix, topic.enforce_fsync, topic.partitions.len())
            })
            .collect();
        let actual: Vec<_> = snapshot
            .topics
            .iter()
            .map(|(id, topic)| {
                (*id, topic.name_suffix, topic.enforce_fsync, topic.partitions.len())
            })
            .collect();
        if expected != actual {
            let description =
                format!("{}, or with some of {:?}", names(expected), self.unacknowledged);
            return Err((None, LogViolation::new(description, names(actual))));
        }
        for (id, topic) in topics {
            let observed = &snapshot.topics[id].partitions;
            for ((part, observed), partition) in topic.partitions.iter().zip(observed).zip(0..) {
                let partition_id = PartitionId::new(ADMIN_WORKLOAD_STREAM_ID, *id, partition);
                part.check_snapshot(observed, self.min_ack_level_surviving_crashes)
                    .map_err(|fault| (Some(partition_id), fault))?;
            }
        }
        Ok(())
    }

    /// Makes a snapshot that has passed the checks the new known state.
    fn reset_to_snapshot(&mut self, snapshot: &StreamSnapshot) {
        for (id, observed) in &snapshot.topics {
            let topic = self.topics.get_mut(id).expect("the model has the snapshot's topics");
            for (part, observed) in topic.partitions.iter_mut().zip(&observed.partitions) {
                part.reset_to_snapshot(observed);
            }
        }
        self.unacknowledged.clear();
        self.min_ack_level_surviving_crashes = None;
    }
}

impl Request {
    fn is_catalog_change(&self) -> bool {
        matches!(self, Request::Change(change) if change.is_catalog_change())
    }
}

/// Returns the topic's `enforce_fsync` option and the partition's model.
fn fsync_flag_and_partition(
    topics: &mut Topics,
    id: PartitionId,
) -> Result<(bool, &mut PartitionModel), StreamViolation> {
    let topic = topics.get_mut(&id.topic);
    let sync = topic.as_ref().is_some_and(|topic| topic.enforce_fsync);
    let part = topic.and_then(|topic| topic.partitions.get_mut(id.partition as usize));
    let part =
        part.ok_or_else(|| (Some(id), LogViolation::new("an existing partition", "none")))?;
    Ok((sync, part))
}

/// Applies `change` to the model. `acked_start` is set if the change was acknowledged, and for a
/// trim holds the log's new start. An unacknowledged offset store or trim is only recorded as
/// possible.
fn apply_change(
    topics: &mut Topics,
    change: &AdminChange,
    acked_start: Option<u64>,
) -> Result<(), StreamViolation> {
    fn find_topic<'t>(
        topics: &'t mut Topics,
        topic: &u32,
    ) -> Result<&'t mut TopicModel, StreamViolation> {
        let known = topics.get_mut(topic);
        known.ok_or_else(|| (None, LogViolation::new(format!("topic {topic}"), "none")))
    }
    let fresh = |count: u32| (0..count).map(|_| PartitionModel::default());
    match change {
        AdminChange::CreateTopic { topic, name, partitions, enforce_fsync } => {
            let partitions = fresh(*partitions).collect();
            let new = TopicModel { name_suffix: *name, enforce_fsync: *enforce_fsync, partitions };
            if topics.insert(*topic, new).is_some() {
                let found = format!("topic {topic}, which existed");
                return Err((None, LogViolation::new("a free id", found)));
            }
        }
        AdminChange::RenameTopic { topic, name } => find_topic(topics, topic)?.name_suffix = *name,
        AdminChange::PurgeTopic { topic } => {
            let partitions = &mut find_topic(topics, topic)?.partitions;
            partitions.iter_mut().for_each(|part| *part = PartitionModel::default());
        }
        AdminChange::DeleteTopic { topic } => {
            find_topic(topics, topic)?;
            topics.remove(topic);
        }
        AdminChange::AddPartitions { topic, count } => {
            find_topic(topics, topic)?.partitions.extend(fresh(*count))
        }
        AdminChange::RemovePartitions { topic, count } => {
            let partitions = &mut find_topic(topics, topic)?.partitions;
            partitions.truncate(partitions.len().saturating_sub(*count as usize));
        }
        AdminChange::StoreOffset { partition, consumer_id, offset, level } => {
            let (sync, part) = fsync_flag_and_partition(topics, *partition)?;
            let stored = part.offsets_by_consumer.entry(*consumer_id).or_default();
            match acked_start {
                Some(_) if effective_ack_level(sync, *level) >= Ack::Written => {
                    *stored = ConsumerOffsetModel {
                        durable_value: *offset,
                        non_durable_values: Vec::new(),
                    };
                }
                _ => stored.non_durable_values.push(*offset),
            }
        }
        AdminChange::Trim { partition, .. } => {
            let (_, part) = fsync_flag_and_partition(topics, *partition)?;
            match acked_start {
                Some(start) => {
                    part.record_trim(start).map_err(|fault| (Some(*partition), fault))?
                }
                None => part.has_unacknowledged_trim = true,
            }
        }
    }
    Ok(())
}

impl ConsumerOffsetModel {
    fn latest_offset(&self) -> Option<u64> {
        self.non_durable_values.last().copied().unwrap_or(self.durable_value)
    }
}

impl PartitionModel {
    fn end_offset(&self) -> u64 {
        self.batches.last().map_or(self.start_offset, |(last, _)| last.end)
    }

    fn record_ack(
        &mut self,
        key: BatchKey,
        appended: Appended,
        level: Ack,
    ) -> Result<(), LogViolation> {
        let Appended { base_offset: base, base_timestamp: time, message_count } = appended;
        if base != self.end_offset() {
            return Err(LogViolation::at_offset(
                base,
                format!("the next offset, {}", self.end_offset()),
                "another",
            ));
        }
        if time <= self.max_timestamp {
            return Err(LogViolation::at_offset(
                base,
                format!("a time after {}", self.max_timestamp),
                time,
            ));
        }
        self.max_timestamp = time;
        let batch = BatchLocation { key, base, end: base + u64::from(message_count), time };
        self.batches.push((batch, level));
        Ok(())
    }

    /// Checks and records an acknowledged trim that deleted everything below `start`.
    fn record_trim(&mut self, start: u64) -> Result<(), LogViolation> {
        self.check_start_offset(start, start)?;
        let lowest =
            self.offsets_by_consumer.values().filter_map(ConsumerOffsetModel::latest_offset).min();
        if lowest.is_some_and(|lowest| start > self.start_offset && start > lowest + 1) {
            let expected = format!("everything above {lowest:?}, which a consumer has stored");
            return Err(LogViolation::at_offset(start, expected, "deleted up to here"));
        }
        self.start_offset = start;
        self.batches.retain(|(batch, _)| batch.base >= start);
        Ok(())
    }

    /// Checks that `start` is at a batch boundary, and has not moved back.
    fn check_start_offset(&self, start: u64, end: u64) -> Result<(), LogViolation> {
        let known = self.batches.iter().any(|(batch, _)| batch.base == start);
        match start >= self.start_offset && (known || start == end) {
            true => Ok(()),
            false => {
                let expected = format!("a start of a batch from {} on", self.start_offset);
                Err(LogViolation::at_offset(start, expected, "the first retained offset"))
            }
        }
    }

    /// Checks a partition's snapshot against the model. Batches that had reached `surviving_level`
    /// must be present; if it is `None`, all must be.
    fn check_snapshot(
        &self,
        observed: &PartitionSnapshot,
        surviving_level: Option<Ack>,
    ) -> Result<(), LogViolation> {
        let known: Vec<_> =
            self.batches.iter().filter(|(batch, _)| batch.base >= observed.start_offset).collect();
        let first = observed.batches.first();
        let first_key_index = first
            .and_then(|first| self.unacknowledged_keys.iter().position(|key| *key == first.key));
        // A trim may have deleted all acknowledged batches, and some unacknowledged ones too.
        let trimmed_keys = first_key_index
            .filter(|_| self.has_unacknowledged_trim && known.is_empty())
            .unwrap_or(0);
        if observed.start_offset != self.start_offset {
            if !self.has_unacknowledged_trim {
                let expected = format!("{}, as the first retained offset", self.start_offset);
                return Err(LogViolation::at_offset(
                    self.start_offset,
                    expected,
                    observed.start_offset,
                ));
            }
            if trimmed_keys == 0 && first_key_index.is_none() {
                self.check_start_offset(observed.start_offset, observed.end_offset)?;
            }
        }
        let mut next = observed.start_offset;
        let mut time = 0;
        for (number, batch) in observed.batches.iter().enumerate() {
            if batch.base != next || batch.time <= time {
                let expected = format!("offset {next}, and a time after {time}");
                return Err(LogViolation::at_offset(next, expected, format!("{batch:?}")));
            }
            let (is_known, expected) = match known.get(number) {
                Some((known, _)) => (known == batch, format!("{known:?}")),
                None => {
                    let submitted_key =
                        self.unacknowledged_keys.get(trimmed_keys + number - known.len());
                    let fits = submitted_key == Some(&batch.key) && batch.time > self.max_timestamp;
                    (
                        fits,
                        format!(
                            "nothing, or {submitted_key:?} at a time after {}",
                            self.max_timestamp
                        ),
                    )
                }
            };
            if !is_known {
                return Err(LogViolation::at_offset(next, expected, format!("{batch:?}")));
            }
            (next, time) = (batch.end, batch.time);
        }
        let kept = |level: &Ack| surviving_level.is_none_or(|kept| *level >= kept);
        let lost = known.iter().skip(observed.batches.len()).rfind(|(_, level)| kept(level));
        if let Some((lost, level)) = lost {
            let expected = format!("{lost:?}, which was {level:?}");
            return Err(LogViolation::at_offset(next, expected, "the end of the log"));
        }
        if observed.end_offset != next {
            return Err(LogViolation::at_offset(
                next,
                format!("batches up to {}", observed.end_offset),
                "none",
            ));
        }
        self.check_consumer_offsets(observed, surviving_level.is_some())
    }

    /// Checks that each consumer's offset is its last durable value or a later one, clamped to the
    /// log's last message.
    fn check_consumer_offsets(
        &self,
        observed: &PartitionSnapshot,
        crashed: bool,
    ) -> Result<(), LogViolation> {
        let clamp_to_end =
            |offset: u64| observed.end_offset.checked_sub(1).map(|last| offset.min(last));
        let unknown = ConsumerOffsetModel::default();
        for consumer_id in
            self.offsets_by_consumer.keys().chain(observed.offsets_by_consumer.keys())
        {
            let stored = self.offsets_by_consumer.get(consumer_id).unwrap_or(&unknown);
            let mut allowed: Vec<_> = vec![stored.latest_offset()];
            if crashed {
                allowed.push(stored.durable_value);
                allowed.extend(&stored.non_durable_values);
            }
            let actual = observed.offsets_by_consumer.get(consumer_id).copied();
            if !allowed.iter().any(|allowed| allowed.and_then(clamp_to_end) == actual) {
                let expected =
                    format!("of consumer {consumer_id} one of {allowed:?}, or the last offset");
                return Err(LogViolation::new(expected, format!("{actual:?}")));
            }
        }
        Ok(())
    }

    fn reset_to_snapshot(&mut self, observed: &PartitionSnapshot) {
        self.start_offset = observed.start_offset;
        self.batches = observed.batches.iter().map(|batch| (*batch, Ack::Durable)).collect();
        self.max_timestamp = observed
            .batches
            .last()
            .map_or(self.max_timestamp, |last| last.time.max(self.max_timestamp));
        self.unacknowledged_keys.clear();
        self.has_unacknowledged_trim = false;
        let to_durable = |(consumer_id, offset): (&u32, &u64)| {
            (
                *consumer_id,
                ConsumerOffsetModel {
                    durable_value: Some(*offset),
                    non_durable_values: Vec::new(),
                },
            )
        };
        self.offsets_by_consumer = observed.offsets_by_consumer.iter().map(to_durable).collect();
    }
}

#[cfg(test)]
mod tests;
