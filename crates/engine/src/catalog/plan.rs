//! Plans catalog changes. Each function takes the current model and a request, and returns the rows
//! to write and the partition incarnations that end and begin. Nothing here has side effects.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use corelog_format::{Identifier, Name, OptionsBlock};
use corelog_shard::{PartitionId, TopicSettings};
use corelog_storage::InitialHold;

use super::PartitionEntry;
use super::error::{CatalogItem, ChangeError};
use super::model::{CatalogModel, Stream, Topic};
use super::named_map::{HasName, NamedMap};
use super::record::{GroupRecord, PartitionRecord, StreamRecord, TopicRecord};
use super::row::Row;
use crate::topic::{
    LegacyRetention, OptionError, PARTITIONS_PER_REQUEST_MAX, PARTITIONS_PER_TOPIC_MAX,
    STREAMS_MAX, TOPICS_PER_STREAM_MAX, TopicOptions, TopicUpdate,
};

/// The effects of one catalog change. The rows are written in one transaction. Once they are
/// durable, the ended incarnations are closed and their directories deleted, and the new
/// incarnations are opened. A purge does both for the same id, which gives the partition an empty
/// log.
#[derive(Debug, Default)]
pub(crate) struct ChangePlan {
    pub(super) rows: Vec<Row>,
    /// The incarnations that end, in the order of their rows.
    pub(crate) ended_incarnations: Vec<EndedIncarnation>,
    /// The new incarnations to open.
    pub(crate) created_partitions: Vec<PartitionEntry>,
    /// The topic's new retention policy and consumer groups, to send to each partition that stays
    /// open.
    pub(crate) retention_and_group_updates: Vec<(PartitionId, TopicSettings)>,
}

/// When the directory of a new partition is created.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DirectoryCreation {
    Immediate,
    OnFirstUse,
}

/// One incarnation of a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct PartitionIncarnation {
    pub(crate) id: PartitionId,
    pub(crate) incarnation: u64,
}

/// An incarnation of a partition that was deleted or purged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct EndedIncarnation {
    pub(crate) id: PartitionId,
    pub(crate) incarnation: u64,
}

/// The response to a change, and its plan.
pub(crate) type PlanResult<T> = Result<(T, ChangePlan), ChangeError>;

impl CatalogModel {
    /// Plans a new stream, and returns its id.
    pub(crate) fn plan_create_stream(&self, name: &str, now_us: u64) -> PlanResult<u32> {
        let name = validate_free_name(CatalogItem::Stream, name, &self.streams, None)?;
        let is_reserved = |id| {
            self.first_reserved_id_from(PartitionId::new(id, 0, 0))
                .is_some_and(|at| at.stream == id)
        };
        let id = check_id_limit(
            CatalogItem::Stream,
            self.streams.lowest_unreserved_id(is_reserved),
            STREAMS_MAX,
        )?;
        let record = Some(StreamRecord { created_us: now_us, name });
        Ok((id, ChangePlan { rows: vec![Row::Stream { id, record }], ..ChangePlan::default() }))
    }

    pub(crate) fn plan_rename_stream(&self, stream: Identifier<'_>, name: &str) -> PlanResult<()> {
        let (id, stream) = self.require_stream(stream)?;
        let name = validate_free_name(CatalogItem::Stream, name, &self.streams, Some(id))?;
        let record = Some(StreamRecord { name, ..stream.record.clone() });
        Ok(((), ChangePlan { rows: vec![Row::Stream { id, record }], ..ChangePlan::default() }))
    }

    /// Plans the deletion of a stream with all its topics.
    pub(crate) fn plan_delete_stream(&self, stream: Identifier<'_>) -> PlanResult<()> {
        let (id, stream) = self.require_stream(stream)?;
        let mut plan = ChangePlan::default();
        for (topic_id, topic) in stream.topics.iter() {
            plan.delete_topic(id, topic_id, topic);
        }
        plan.rows.push(Row::Stream { id, record: None });
        Ok(((), plan))
    }

    /// Plans the purge of all partitions of a stream.
    pub(crate) fn plan_purge_stream(&self, stream: Identifier<'_>) -> PlanResult<()> {
        let (id, stream) = self.require_stream(stream)?;
        let mut plan = ChangePlan::default();
        let mut allocator = IncarnationAllocator::new(self);
        for (topic_id, topic) in stream.topics.iter() {
            plan.purge_topic(id, topic_id, topic, &mut allocator);
        }
        allocator.add_next_incarnation_row(&mut plan);
        Ok(((), plan))
    }

    /// Plans a new topic, and returns the ids of the stream and the topic.
    pub(crate) fn plan_create_topic(
        &self,
        stream: Identifier<'_>,
        name: &str,
        options: &TopicOptions,
        now_us: u64,
    ) -> PlanResult<(u32, u32)> {
        let (stream_id, stream) = self.require_stream(stream)?;
        let name = validate_free_name(CatalogItem::Topic, name, &stream.topics, None)?;
        self.plan_topic_with_checked_name(stream_id, &stream.topics, name, options, now_us)
    }

    /// Returns the partitions of a topic, and plans the creation of the topic and its stream if
    /// they do not exist.
    pub(crate) fn plan_ensure_topic(
        &self,
        stream: &str,
        name: &str,
        options: &TopicOptions,
        now_us: u64,
    ) -> PlanResult<Vec<PartitionId>> {
        let name = validate_name(name)?;
        let no_topics = NamedMap::default();
        let ((stream, before), topics) =
            match self.find_stream(Identifier::String(Name::new(stream)?)) {
                Some((id, found)) => ((id, ChangePlan::default()), &found.topics),
                None => (self.plan_create_stream(stream, now_us)?, &no_topics),
            };
        let ids = |topic, count| {
            (0..count).map(|number| PartitionId::new(stream, topic, number)).collect()
        };
        if let Some(id) = topics.id_of(&name)
            && let Some(topic) = topics.get(id)
        {
            let update = topic.record.options.update_to_match(options)?;
            let [stream, number] = [stream, id].map(Identifier::Numeric);
            let plan = match update == TopicUpdate::new() {
                true => before,
                false => self.plan_alter_topic(stream, number, &update)?.1,
            };
            return Ok((ids(id, topic.record.partition_count()), plan));
        }
        let ((_, id), mut plan) =
            self.plan_topic_with_checked_name(stream, topics, name, options, now_us)?;
        plan.rows.splice(..0, before.rows);
        Ok((ids(id, options.config().partitions), plan))
    }

    /// Plans a new topic among `topics`. The caller has checked that `name` is unused.
    fn plan_topic_with_checked_name(
        &self,
        stream_id: u32,
        topics: &NamedMap<Topic>,
        name: Arc<str>,
        options: &TopicOptions,
        now_us: u64,
    ) -> PlanResult<(u32, u32)> {
        let options = options.with_segments_within(options.config().max_topic_size);
        if options.has_selected_segment_size() {
            options.check_share_of_limit(options.config().max_topic_size)?;
        }
        options.config().validate()?;
        let count = options.config().partitions;
        // A topic may be created with no partitions.
        check_partitions_per_request(count, 0)?;
        let is_reserved = |id| {
            let next = self.first_reserved_id_from(PartitionId::new(stream_id, id, 0));
            next.is_some_and(|at| (at.stream, at.topic) == (stream_id, id))
        };
        let id = check_id_limit(
            CatalogItem::Topic,
            topics.lowest_unreserved_id(is_reserved),
            TOPICS_PER_STREAM_MAX,
        )?;
        let options = Arc::new(options.with_legacy_retention(LegacyRetention::default()));
        let record = TopicRecord { created_us: now_us, name, options, next_group_id: 0 };
        let mut plan = ChangePlan::default();
        let row = Row::Topic { stream: stream_id, id, record: Some(record.clone()) };
        plan.rows.push(row);
        let mut allocator = IncarnationAllocator::new(self);
        plan.create_partitions(stream_id, id, &record, 0..count, &mut allocator, now_us);
        allocator.add_next_incarnation_row(&mut plan);
        Ok(((stream_id, id), plan))
    }

    /// Plans setting a topic's name, and the options that `patch` contains.
    pub(crate) fn plan_update_topic(
        &self,
        stream: Identifier<'_>,
        topic: Identifier<'_>,
        name: &str,
        patch: &OptionsBlock<'_>,
    ) -> PlanResult<(u32, u32)> {
        self.plan_new_name_and_options(stream, topic, name, |options| options.patched(patch))
    }

    fn plan_new_name_and_options(
        &self,
        stream: Identifier<'_>,
        topic: Identifier<'_>,
        name: &str,
        update: impl FnOnce(&TopicOptions) -> Result<TopicOptions, OptionError>,
    ) -> PlanResult<(u32, u32)> {
        let (stream_id, stream) = self.require_stream(stream)?;
        let (id, topic) = require_topic(stream, topic)?;
        let name = validate_free_name(CatalogItem::Topic, name, &stream.topics, Some(id))?;
        let options = Arc::new(update(&topic.record.options)?);
        let record = TopicRecord { name, options, ..topic.record.clone() };
        let rows = vec![Row::Topic { stream: stream_id, id, record: Some(record.clone()) }];
        let mut plan = ChangePlan { rows, ..ChangePlan::default() };
        let settings = record.partition_settings(topic.group_records());
        plan.queue_partition_settings(stream_id, id, 0..topic.partitions.len() as u32, &settings);
        Ok(((stream_id, id), plan))
    }

    pub(crate) fn plan_alter_topic(
        &self,
        stream: Identifier<'_>,
        topic: Identifier<'_>,
        update: &TopicUpdate,
    ) -> PlanResult<(u32, u32)> {
        let (_, found) = require_topic(self.require_stream(stream)?.1, topic)?;
        let name = update.name.as_deref().unwrap_or(&found.record.name);
        let options = update.resize_segments(&found.record.options)?;
        let patch = update.to_options_block(options.config())?;
        self.plan_new_name_and_options(stream, topic, name, |_| options.patched(&patch.block()))
    }

    pub(crate) fn plan_delete_topic(
        &self,
        stream: Identifier<'_>,
        topic: Identifier<'_>,
    ) -> PlanResult<()> {
        let (stream_id, stream) = self.require_stream(stream)?;
        let (id, topic) = require_topic(stream, topic)?;
        let mut plan = ChangePlan::default();
        plan.delete_topic(stream_id, id, topic);
        Ok(((), plan))
    }

    /// Plans the purge of all partitions of a topic. Offsets restart at 0 and stored consumer
    /// offsets are deleted, but the groups are kept.
    pub(crate) fn plan_purge_topic(
        &self,
        stream: Identifier<'_>,
        topic: Identifier<'_>,
    ) -> PlanResult<()> {
        let (stream_id, stream) = self.require_stream(stream)?;
        let (id, topic) = require_topic(stream, topic)?;
        let mut plan = ChangePlan::default();
        let mut allocator = IncarnationAllocator::new(self);
        plan.purge_topic(stream_id, id, topic, &mut allocator);
        allocator.add_next_incarnation_row(&mut plan);
        Ok(((), plan))
    }

    /// Plans `count` new partitions after the existing ones.
    pub(crate) fn plan_add_partitions(
        &self,
        stream: Identifier<'_>,
        topic: Identifier<'_>,
        count: u32,
        now_us: u64,
    ) -> PlanResult<(u32, u32)> {
        let (stream_id, stream) = self.require_stream(stream)?;
        let (id, topic) = require_topic(stream, topic)?;
        check_partitions_per_request(count, 1)?;
        let before = topic.record.partition_count();
        let after = before + count;
        if after > PARTITIONS_PER_TOPIC_MAX {
            return Err(ChangeError::Full {
                what: CatalogItem::Partition,
                max: PARTITIONS_PER_TOPIC_MAX,
            });
        }
        if let Some(partition) =
            self.first_reserved_id_from(PartitionId::new(stream_id, id, before))
            && partition < PartitionId::new(stream_id, id, after)
        {
            return Err(ChangeError::Unlisted { partition });
        }
        let record = topic.record.with_partition_count(after);
        record.options.config().check_cross_option_constraints()?;
        let mut plan = ChangePlan::default();
        plan.rows.push(Row::Topic { stream: stream_id, id, record: Some(record.clone()) });
        let mut allocator = IncarnationAllocator::new(self);
        plan.create_partitions(stream_id, id, &record, before..after, &mut allocator, now_us);
        allocator.add_next_incarnation_row(&mut plan);
        plan.queue_updates_for_new_partition_count(stream_id, id, topic, &record);
        Ok(((stream_id, id), plan))
    }

    /// Plans the deletion of the last `count` partitions.
    pub(crate) fn plan_remove_partitions(
        &self,
        stream: Identifier<'_>,
        topic: Identifier<'_>,
        count: u32,
    ) -> PlanResult<(u32, u32)> {
        let (stream_id, stream) = self.require_stream(stream)?;
        let (id, topic) = require_topic(stream, topic)?;
        check_partitions_per_request(count, 1)?;
        let existing = topic.record.partition_count();
        let Some(after) = existing.checked_sub(count) else {
            return Err(ChangeError::TooFewPartitions { asked: count, there: existing });
        };
        let mut plan = ChangePlan::default();
        plan.delete_partitions(stream_id, id, topic, after);
        let record = topic.record.with_partition_count(after);
        plan.queue_updates_for_new_partition_count(stream_id, id, topic, &record);
        plan.rows.push(Row::Topic { stream: stream_id, id, record: Some(record) });
        Ok(((stream_id, id), plan))
    }

    /// Plans a new consumer group, and returns the ids of the stream, the topic and the group. The
    /// group's id was never used before in this topic.
    pub(crate) fn plan_create_group(
        &self,
        stream: Identifier<'_>,
        topic: Identifier<'_>,
        name: &str,
        hold: InitialHold,
        now_us: u64,
    ) -> PlanResult<(u32, u32, u32)> {
        let (stream_id, stream) = self.require_stream(stream)?;
        let (topic_id, topic) = require_topic(stream, topic)?;
        let name = validate_free_name(CatalogItem::ConsumerGroup, name, &topic.groups, None)?;
        let id = topic.record.next_group_id;
        let Some(next_group) = id.checked_add(1) else {
            return Err(ChangeError::Full { what: CatalogItem::ConsumerGroup, max: u32::MAX });
        };
        let group = GroupRecord { created_us: now_us, name, hold };
        let record = TopicRecord { next_group_id: next_group, ..topic.record.clone() };
        let settings = record.partition_settings(topic.group_records().chain([(id, &group)]));
        let mut plan = ChangePlan::default();
        let held = (0..record.partition_count()).filter(|partition| group.hold.covers(*partition));
        plan.queue_partition_settings(stream_id, topic_id, held, &settings);
        plan.rows = vec![
            Row::Topic { stream: stream_id, id: topic_id, record: Some(record) },
            Row::Group { stream: stream_id, topic: topic_id, id, record: Some(group) },
        ];
        Ok(((stream_id, topic_id, id), plan))
    }

    /// Returns the id of the group `name`, if it serves a consumer of `partition` as it is.
    pub(crate) fn consumer_group_id(
        &self,
        stream: u32,
        topic: u32,
        partition: Option<u32>,
        name: &str,
    ) -> Option<u32> {
        let groups = &self.streams.get(stream)?.topics.get(topic)?.groups;
        let id = groups.id_of(name)?;
        match (&groups.get(id)?.record.hold, partition) {
            (InitialHold::Partitions(held), Some(partition)) if !held.contains(&partition) => None,
            _ => Some(id),
        }
    }

    /// Plans that the group `name` exists and holds retention in `partition`, and returns its id.
    /// Without a partition, a new group holds retention in all of them.
    pub(crate) fn plan_create_consumer(
        &self,
        stream: u32,
        topic_id: u32,
        partition: Option<u32>,
        name: &str,
        now_us: u64,
    ) -> PlanResult<u32> {
        if let Some(id) = self.consumer_group_id(stream, topic_id, partition, name) {
            return Ok((id, ChangePlan::default()));
        }
        let identifiers = [stream, topic_id].map(Identifier::Numeric);
        let (_, topic) = require_topic(self.require_stream(identifiers[0])?.1, identifiers[1])?;
        let Some((id, old)) = topic.group_records().find(|(_, group)| *group.name == *name) else {
            let only = |partition| InitialHold::Partitions([partition].into());
            let hold = partition.map_or(InitialHold::Everywhere, only);
            let ((.., id), plan) =
                self.plan_create_group(identifiers[0], identifiers[1], name, hold, now_us)?;
            return Ok((id, plan));
        };
        let mut group = old.clone();
        if let InitialHold::Partitions(held) = &mut group.hold {
            *held = held.iter().copied().chain(partition).collect();
        }
        let others = topic.group_records().filter(|(other, _)| *other != id);
        let settings = topic.record.partition_settings(others.chain([(id, &group)]));
        let row = Row::Group { stream, topic: topic_id, id, record: Some(group) };
        let mut plan = ChangePlan { rows: vec![row], ..ChangePlan::default() };
        plan.queue_partition_settings(stream, topic_id, partition, &settings);
        Ok((id, plan))
    }

    pub(crate) fn plan_delete_group(
        &self,
        stream: Identifier<'_>,
        topic: Identifier<'_>,
        group: Identifier<'_>,
    ) -> PlanResult<()> {
        let (stream_id, stream) = self.require_stream(stream)?;
        let (topic_id, topic) = require_topic(stream, topic)?;
        let id = topic
            .groups
            .resolve_id(group)
            .ok_or_else(|| unknown_item_error(CatalogItem::ConsumerGroup, group))?;
        let row = Row::Group { stream: stream_id, topic: topic_id, id, record: None };
        let mut plan = ChangePlan { rows: vec![row], ..ChangePlan::default() };
        let others = topic.group_records().filter(|(other, _)| *other != id);
        let settings = topic.record.partition_settings(others);
        let partitions = 0..topic.record.partition_count();
        plan.queue_partition_settings(stream_id, topic_id, partitions, &settings);
        Ok(((), plan))
    }

    /// The first reserved id at or after `id`.
    fn first_reserved_id_from(&self, id: PartitionId) -> Option<PartitionId> {
        self.reserved_partition_ids.range(id..).next().copied()
    }

    fn require_stream(&self, stream: Identifier<'_>) -> Result<(u32, &Stream), ChangeError> {
        self.find_stream(stream).ok_or_else(|| unknown_item_error(CatalogItem::Stream, stream))
    }
}

impl ChangePlan {
    pub(crate) fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    /// Fails if the plan deletes or purges a partition while a backup is running.
    pub(crate) fn refuse_deletion_during_backup(
        &self,
        backing_up: &AtomicBool,
    ) -> Result<(), ChangeError> {
        match !self.ended_incarnations.is_empty() && backing_up.load(Ordering::Acquire) {
            true => Err(ChangeError::BackupRunning),
            false => Ok(()),
        }
    }

    /// Adds rows that drop the tombstones of the completed deletions in `removed`.
    pub(crate) fn with_tombstones_dropped(mut self, removed: Vec<EndedIncarnation>) -> ChangePlan {
        self.rows.splice(..0, removed.into_iter().map(Row::DirectoryTombstoneDropped));
        self
    }

    /// Adds rows that clear the pending-directory mark of these incarnations.
    pub(crate) fn with_pending_directory_marks_cleared(
        mut self,
        incarnations: Vec<u64>,
    ) -> ChangePlan {
        self.rows.extend(incarnations.into_iter().map(Row::DirectoryCreationPendingDropped));
        self
    }

    /// Adds a row with the number of journal files, if `count` is given.
    pub(crate) fn with_journal_file_count(mut self, count: Option<u32>) -> ChangePlan {
        self.rows.extend(count.map(Row::JournalFileCount));
        self
    }

    /// Marks the directories of the new partitions as pending, if they are created on first
    /// use. Always clears that mark for the incarnations that end.
    pub(crate) fn with_pending_directory_marks(
        mut self,
        model: &CatalogModel,
        creation: DirectoryCreation,
    ) -> ChangePlan {
        let created =
            self.created_partitions.iter().filter(|_| creation == DirectoryCreation::OnFirstUse);
        self.rows.extend(created.map(|entry| Row::DirectoryCreationPending(entry.incarnation)));
        let ended = self.ended_incarnations.iter().map(|ended| ended.incarnation);
        let unused =
            ended.filter(|incarnation| model.is_directory_creation_pending(*incarnation)).collect();
        self.with_pending_directory_marks_cleared(unused)
    }

    fn end_incarnation(&mut self, ended: EndedIncarnation) {
        self.rows.push(Row::DirectoryTombstone(ended));
        self.ended_incarnations.push(ended);
    }

    fn create_partitions(
        &mut self,
        stream: u32,
        topic: u32,
        record: &TopicRecord,
        partitions: Range<u32>,
        allocator: &mut IncarnationAllocator,
        now_us: u64,
    ) {
        for partition in partitions {
            let id = PartitionId::new(stream, topic, partition);
            let incarnation = allocator.allocate();
            let new = Some(PartitionRecord { incarnation, created_us: now_us });
            self.rows.push(Row::Partition { id, record: new });
            let config = record.options.config();
            let retention = record.options.config().partition_retention();
            let topic_state = TopicSettings { retention, ..TopicSettings::default() };
            self.created_partitions.push(PartitionEntry {
                id,
                incarnation,
                config: config.log_config(),
                retention_and_groups: topic_state,
            });
        }
    }

    /// Queues the updates for a change of the partition count. New partitions need the list of
    /// groups. Existing partitions need an update only if the topic has a size limit, because their
    /// share of it changes.
    fn queue_updates_for_new_partition_count(
        &mut self,
        stream: u32,
        id: u32,
        topic: &Topic,
        record: &TopicRecord,
    ) {
        let is_limited = record.options.config().max_topic_size.is_some();
        let first = if is_limited { 0 } else { topic.record.partition_count() };
        let settings = record.partition_settings(topic.group_records());
        self.queue_partition_settings(stream, id, first..record.partition_count(), &settings);
    }

    fn queue_partition_settings(
        &mut self,
        stream: u32,
        topic: u32,
        partitions: impl IntoIterator<Item = u32>,
        settings: &TopicSettings,
    ) {
        let update = |partition| (PartitionId::new(stream, topic, partition), settings.clone());
        self.retention_and_group_updates.extend(partitions.into_iter().map(update));
    }

    /// Deletes the partitions numbered `from` and higher. Their rows are removed in descending
    /// order.
    fn delete_partitions(&mut self, stream: u32, topic: u32, item: &Topic, from: u32) {
        let first = self.ended_incarnations.len();
        for PartitionEntry { id, incarnation, .. } in item.partition_entries(stream, topic, from) {
            self.end_incarnation(EndedIncarnation { id, incarnation });
        }
        let deleted = self.ended_incarnations[first..].iter().rev();
        self.rows.extend(deleted.map(|ended| Row::Partition { id: ended.id, record: None }));
    }

    fn delete_topic(&mut self, stream: u32, id: u32, topic: &Topic) {
        for (group, _) in topic.groups.iter() {
            self.rows.push(Row::Group { stream, topic: id, id: group, record: None });
        }
        self.delete_partitions(stream, id, topic, 0);
        self.rows.push(Row::Topic { stream, id, record: None });
    }

    fn purge_topic(
        &mut self,
        stream: u32,
        id: u32,
        topic: &Topic,
        allocator: &mut IncarnationAllocator,
    ) {
        for (old, record) in topic.partition_entries(stream, id, 0).zip(&topic.partitions) {
            self.end_incarnation(EndedIncarnation { id: old.id, incarnation: old.incarnation });
            let incarnation = allocator.allocate();
            let record = Some(PartitionRecord { incarnation, ..*record });
            self.rows.push(Row::Partition { id: old.id, record });
            self.created_partitions.push(PartitionEntry { incarnation, ..old });
        }
    }
}

/// Allocates unique incarnation numbers for one plan.
struct IncarnationAllocator {
    first_incarnation: u64,
    next_incarnation: u64,
}

impl IncarnationAllocator {
    fn new(model: &CatalogModel) -> IncarnationAllocator {
        IncarnationAllocator {
            first_incarnation: model.next_incarnation,
            next_incarnation: model.next_incarnation,
        }
    }

    fn allocate(&mut self) -> u64 {
        self.next_incarnation += 1;
        self.next_incarnation - 1
    }

    /// Adds the new value of the counter to `plan`, so that no allocated number is ever reused.
    fn add_next_incarnation_row(self, plan: &mut ChangePlan) {
        if self.next_incarnation != self.first_incarnation {
            plan.rows.push(Row::NextIncarnation(self.next_incarnation));
        }
    }
}

fn require_topic<'a>(
    stream: &'a Stream,
    topic: Identifier<'_>,
) -> Result<(u32, &'a Topic), ChangeError> {
    stream.find_topic(topic).ok_or_else(|| unknown_item_error(CatalogItem::Topic, topic))
}

pub(super) fn unknown_item_error(what: CatalogItem, identifier: Identifier<'_>) -> ChangeError {
    let identifier = match identifier {
        Identifier::Numeric(id) => id.to_string(),
        Identifier::String(name) => format!("{:?}", name.as_str()),
    };
    ChangeError::Unknown { what, identifier }
}

fn validate_name(name: &str) -> Result<Arc<str>, ChangeError> {
    Name::new(name).map(|name| name.as_str().into()).map_err(ChangeError::Name)
}

/// Also fails if an item of `items` has the name, unless that is the one with `own_id`.
fn validate_free_name<T: HasName>(
    what: CatalogItem,
    name: &str,
    items: &NamedMap<T>,
    own_id: Option<u32>,
) -> Result<Arc<str>, ChangeError> {
    let name = validate_name(name)?;
    match items.id_of(&name).filter(|id| Some(*id) != own_id) {
        Some(id) => Err(ChangeError::NameTaken { what, name: name.to_string(), id }),
        None => Ok(name),
    }
}

fn check_id_limit(what: CatalogItem, id: u32, max: u32) -> Result<u32, ChangeError> {
    if id < max { Ok(id) } else { Err(ChangeError::Full { what, max }) }
}

fn check_partitions_per_request(requested: u32, min: u32) -> Result<(), ChangeError> {
    let max = PARTITIONS_PER_REQUEST_MAX;
    let fits = (min..=max).contains(&requested);
    if fits {
        Ok(())
    } else {
        Err(ChangeError::PartitionsPerRequest { asked: requested, min, max })
    }
}

#[cfg(test)]
mod tests;
