//! The in-memory catalog. It is built from the stored rows, and updated with the rows of each
//! change once they are durable. Any thread may read it, but only the catalog's thread changes it.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::AtomicU32;

use corelog_format::Identifier;
use corelog_shard::{PartitionId, TopicSettings};
use corelog_storage::GroupSettings;

use super::named_map::{HasName, NamedMap};
use super::plan::PartitionIncarnation;
use super::record::{GroupRecord, PartitionRecord, StreamRecord, TopicRecord};
use super::row::Row;
use super::{BucketOwnerClaim, EndedIncarnation, PartitionEntry};
use crate::data_dir::PartitionDirContents;
use crate::groups::{GroupId, GroupRoster, MembershipRegistry};
use crate::topic::TopicOptions;

/// The in-memory catalog: all streams with their topics, partitions and consumer groups.
#[derive(Debug, Default)]
pub(crate) struct CatalogModel {
    pub(super) streams: NamedMap<Stream>,
    /// The first incarnation that this catalog issued.
    pub(super) first_incarnation: u64,
    pub(super) next_incarnation: u64,
    /// One above the highest incarnation that the catalog file records as issued.
    /// `next_incarnation` may be higher, because startup advances it in memory.
    pub(super) persisted_next_incarnation: u64,
    /// Every partition with a lower incarnation has had its directory created, except those in
    /// `incarnations_awaiting_directory`.
    pub(super) dirs_created_below_incarnation: u64,
    /// The incarnations whose directory is created on first use, and is not yet known to exist.
    pub(super) incarnations_awaiting_directory: BTreeSet<u64>,
    /// The number of journal files that may hold batches.
    journal_file_count: u32,
    /// The index of the last applied change in the replicated log. `None` unless the catalog is
    /// replicated.
    pub(crate) applied_log_index: Option<u64>,
    /// The directories that are marked for deletion. No other directory may be deleted.
    directory_tombstones: BTreeSet<EndedIncarnation>,
    /// The deleted incarnations that may still have objects in the bucket.
    incarnations_to_delete_from_bucket: BTreeSet<u64>,
    /// For each deleted incarnation: when the grace period before the deletion of its objects from
    /// the bucket began.
    pub(super) deletion_grace_start_us_by_incarnation: BTreeMap<u64, u64>,
    /// The ownership claim that was last published to the bucket.
    pub(super) bucket_owner_claim: Option<BucketOwnerClaim>,
    /// Whether the data directory has or had a bucket. Not persisted.
    pub(super) is_tiered: bool,
    /// Ids whose directories hold data that the catalog does not list. Not persisted.
    pub(super) reserved_partition_ids: BTreeSet<PartitionId>,
    /// The memberships of all consumer groups.
    memberships: Arc<MembershipRegistry>,
}

#[derive(Debug)]
pub(super) struct Stream {
    pub(super) record: StreamRecord,
    pub(super) topics: NamedMap<Topic>,
}

#[derive(Debug)]
pub(super) struct Topic {
    pub(super) record: TopicRecord,
    pub(super) partitions: Vec<PartitionRecord>,
    pub(super) groups: NamedMap<Group>,
    /// The number of batches that were distributed round-robin over the topic's partitions.
    pub(super) round_robin_counter: Arc<AtomicU32>,
    /// Whether a newer catalog than this one listed the topic at startup, possibly with other
    /// retention settings. Not persisted.
    pub(super) is_listed_in_newer_catalog: bool,
}

#[derive(Debug)]
pub(super) struct Group {
    pub(super) record: GroupRecord,
    /// The group's current members. Not persisted.
    pub(super) roster: Arc<GroupRoster>,
}

impl HasName for Stream {
    fn name(&self) -> &Arc<str> {
        &self.record.name
    }
}

impl HasName for Topic {
    fn name(&self) -> &Arc<str> {
        &self.record.name
    }
}

impl HasName for Group {
    fn name(&self) -> &Arc<str> {
        &self.record.name
    }
}

impl CatalogModel {
    /// Builds the model from all rows of a catalog, in the order streams, topics, partitions,
    /// groups, each sorted by id. The error describes an inconsistency in the rows.
    pub(super) fn load(
        rows: impl IntoIterator<Item = Row>,
        memberships: Arc<MembershipRegistry>,
    ) -> Result<CatalogModel, String> {
        let mut model = CatalogModel { memberships, ..CatalogModel::default() };
        for row in rows {
            model.apply(row)?;
        }
        for (stream_id, stream) in model.streams.iter() {
            for (topic_id, topic) in stream.topics.iter() {
                let found = topic.partitions.len();
                let wanted = topic.record.partition_count();
                if found as u64 != u64::from(wanted) {
                    return Err(format!(
                        "stream {stream_id}, topic {topic_id} has {found} of {wanted} partitions"
                    ));
                }
            }
        }
        Ok(model)
    }

    /// Applies one row. The error describes why the row is inconsistent with the model. A plan's
    /// rows never fail.
    pub(super) fn apply(&mut self, row: Row) -> Result<(), String> {
        match row {
            Row::FirstIncarnation(first) => self.first_incarnation = first,
            Row::NextIncarnation(next) => {
                (self.next_incarnation, self.persisted_next_incarnation) = (next, next)
            }
            Row::DirectoriesCreatedBelowIncarnation(below) => {
                self.dirs_created_below_incarnation = below
            }
            Row::JournalFileCount(count) => self.journal_file_count = count,
            Row::AppliedLogIndex(index) => self.applied_log_index = Some(index),
            Row::DirectoryCreationPending(incarnation) => {
                _ = self.incarnations_awaiting_directory.insert(incarnation)
            }
            Row::DirectoryCreationPendingDropped(incarnation) => {
                _ = self.incarnations_awaiting_directory.remove(&incarnation)
            }
            Row::BucketTombstone(incarnation) => {
                self.deletion_grace_start_us_by_incarnation.remove(&incarnation);
                self.incarnations_to_delete_from_bucket.insert(incarnation);
            }
            Row::BucketTombstoneDropped(incarnation) => {
                self.deletion_grace_start_us_by_incarnation.remove(&incarnation);
                self.incarnations_to_delete_from_bucket.remove(&incarnation);
            }
            Row::DeletionGracePeriodStart(incarnation, us) => {
                _ = self.deletion_grace_start_us_by_incarnation.insert(incarnation, us)
            }
            Row::BucketClaim(claim) => {
                (self.bucket_owner_claim, self.is_tiered) = (Some(claim), true)
            }
            Row::DirectoryTombstone(ended) => drop(self.directory_tombstones.insert(ended)),
            Row::DirectoryTombstoneDropped(ended) => drop(self.directory_tombstones.remove(&ended)),
            Row::Stream { id, record: None } => {
                self.streams.remove(id).ok_or_else(|| format!("there is no stream {id}"))?;
            }
            Row::Stream { id, record: Some(record) } => self.put_stream(id, record)?,
            Row::Topic { stream, id, record } => {
                self.stream_mut(stream)?.put_topic(id, record).ok_or_else(|| {
                    format!("stream {stream}, topic {id} is missing or has a duplicate name")
                })?;
            }
            Row::Partition { id, record } => self.put_partition(id, record)?,
            Row::Group { stream, topic, id, record } => {
                let memberships = Arc::clone(&self.memberships);
                let topic_item = self.topic_mut(stream, topic)?;
                let is_applied = match record {
                    Some(record) if topic_item.groups.id_of(&record.name) == Some(id) => {
                        topic_item.groups.get_mut(id).map(|group| group.record = record).is_some()
                    }
                    Some(record) => {
                        let count = topic_item.record.partition_count();
                        let roster =
                            GroupRoster::new(GroupId::new(stream, topic, id), count, &memberships);
                        topic_item.groups.try_insert(id, Group { record, roster })
                    }
                    None => {
                        let removed = topic_item.groups.remove(id);
                        removed.map(|group| group.roster.on_group_deleted()).is_some()
                    }
                };
                if !is_applied {
                    return Err(format!(
                        "stream {stream}, topic {topic}, group {id} is missing or has a \
                         duplicate name"
                    ));
                }
            }
        }
        Ok(())
    }

    /// Returns all rows, in the order that [`CatalogModel::load`] requires.
    pub(super) fn rows(&self) -> Vec<Row> {
        let mut rows = vec![
            Row::FirstIncarnation(self.first_incarnation),
            Row::NextIncarnation(self.next_incarnation),
            Row::DirectoriesCreatedBelowIncarnation(self.dirs_created_below_incarnation),
        ];
        rows.extend(
            (self.journal_file_count > 0).then_some(Row::JournalFileCount(self.journal_file_count)),
        );
        rows.extend(self.applied_log_index.map(Row::AppliedLogIndex));
        rows.extend(
            self.incarnations_awaiting_directory
                .iter()
                .map(|incarnation| Row::DirectoryCreationPending(*incarnation)),
        );
        rows.extend(self.directory_tombstones().map(Row::DirectoryTombstone));
        rows.extend(self.incarnations_to_delete_from_bucket().map(Row::BucketTombstone));
        rows.extend(
            self.deletion_grace_start_us_by_incarnation
                .iter()
                .map(|(ended, us)| Row::DeletionGracePeriodStart(*ended, *us)),
        );
        rows.extend(self.bucket_owner_claim.map(Row::BucketClaim));
        for (id, stream) in self.streams.iter() {
            rows.push(Row::Stream { id, record: Some(stream.record.clone()) });
        }
        for (stream, item) in self.streams.iter() {
            for (id, topic) in item.topics.iter() {
                rows.push(Row::Topic { stream, id, record: Some(topic.record.clone()) });
                for (number, record) in (0..).zip(&topic.partitions) {
                    let id = PartitionId::new(stream, id, number);
                    rows.push(Row::Partition { id, record: Some(*record) });
                }
                for (group, item) in topic.groups.iter() {
                    let record = Some(item.record.clone());
                    rows.push(Row::Group { stream, topic: id, id: group, record });
                }
            }
        }
        rows
    }

    fn put_stream(&mut self, id: u32, record: StreamRecord) -> Result<(), String> {
        let is_applied = if self.streams.get(id).is_some() {
            let name = Arc::clone(&record.name);
            self.streams.try_update(id, &name, |stream| stream.record = record)
        } else {
            self.streams.try_insert(id, Stream { record, topics: NamedMap::default() })
        };
        if is_applied { Ok(()) } else { Err(format!("stream {id} has a duplicate name")) }
    }

    fn put_partition(
        &mut self,
        id: PartitionId,
        record: Option<PartitionRecord>,
    ) -> Result<(), String> {
        let topic = self.topic_mut(id.stream, id.topic)?;
        let partitions = &mut topic.partitions;
        let index = id.partition as usize;
        let count = partitions.len();
        match record {
            Some(record) if index == count => partitions.push(record),
            // A new incarnation under the same id means that the partition was purged.
            Some(record) if index < count => {
                partitions[index] = record;
                topic.groups.iter().for_each(|(_, group)| group.roster.on_purge(id.partition));
            }
            None if index + 1 == count => drop(partitions.pop()),
            _ => return Err(format!("{id} is out of sequence among its topic's partitions")),
        }
        Ok(())
    }

    fn stream_mut(&mut self, stream: u32) -> Result<&mut Stream, String> {
        self.streams.get_mut(stream).ok_or_else(|| format!("there is no stream {stream}"))
    }

    pub(super) fn topic_mut(&mut self, stream: u32, topic: u32) -> Result<&mut Topic, String> {
        let found = self.stream_mut(stream)?.topics.get_mut(topic);
        found.ok_or_else(|| format!("there is no topic {topic} in stream {stream}"))
    }

    pub(super) fn find_stream(&self, stream: Identifier<'_>) -> Option<(u32, &Stream)> {
        let id = self.streams.resolve_id(stream)?;
        self.streams.get(id).map(|stream| (id, stream))
    }

    pub(crate) fn memberships(&self) -> &MembershipRegistry {
        &self.memberships
    }

    /// Returns the members of a consumer group, if the group exists.
    pub(crate) fn roster(&self, id: GroupId) -> Option<&Arc<GroupRoster>> {
        let topic = self.streams.get(id.stream)?.topics.get(id.topic)?;
        topic.groups.get(id.group).map(|group| &group.roster)
    }

    /// All partitions with their topics' configurations, in the order of their ids.
    pub(crate) fn partition_entries(&self) -> Vec<PartitionEntry> {
        let mut entries = Vec::new();
        for (stream, item) in self.streams.iter() {
            for (topic, item) in item.topics.iter() {
                entries.extend(item.partition_entries(stream, topic, 0));
            }
        }
        entries
    }

    /// The partition directories that are marked for deletion and may still exist.
    pub(crate) fn directory_tombstones(&self) -> impl Iterator<Item = EndedIncarnation> {
        self.directory_tombstones.iter().copied()
    }

    /// The deleted incarnations that may still have objects in the bucket.
    pub(crate) fn incarnations_to_delete_from_bucket(&self) -> impl Iterator<Item = u64> {
        self.incarnations_to_delete_from_bucket.iter().copied()
    }

    pub(crate) fn has_directory_tombstone(&self, ended: EndedIncarnation) -> bool {
        self.directory_tombstones.contains(&ended)
    }

    /// True if a directory with these contents holds data that is not recorded as deleted.
    pub(crate) fn holds_live_data(&self, id: PartitionId, contents: PartitionDirContents) -> bool {
        match contents {
            PartitionDirContents::Empty => false,
            PartitionDirContents::ManifestWithIncarnation(incarnation) => {
                !self.has_directory_tombstone(EndedIncarnation { id, incarnation })
            }
            PartitionDirContents::SegmentsWithoutManifest
            | PartitionDirContents::DamagedManifest => true,
        }
    }

    /// Whether the directory of this incarnation is known to have been created.
    pub(crate) fn was_directory_created(&self, incarnation: u64) -> bool {
        incarnation < self.dirs_created_below_incarnation
            && !self.is_directory_creation_pending(incarnation)
    }

    /// Each topic's first partition whose directory has been created.
    pub(crate) fn first_partitions_with_directory(&self) -> Vec<PartitionIncarnation> {
        let mut found = Vec::new();
        for (stream, item) in self.streams.iter() {
            for (topic, item) in item.topics.iter() {
                let mut all = (0..).zip(item.partitions.iter().map(|it| it.incarnation));
                let first = all.find(|(_, it)| self.was_directory_created(*it));
                found.extend(first.map(|(number, incarnation)| PartitionIncarnation {
                    id: PartitionId::new(stream, topic, number),
                    incarnation,
                }));
            }
        }
        found
    }

    /// Whether this incarnation's directory is created on first use, and is not yet known to exist.
    pub(crate) fn is_directory_creation_pending(&self, incarnation: u64) -> bool {
        self.incarnations_awaiting_directory.contains(&incarnation)
    }

    pub(crate) fn journal_file_count(&self) -> u32 {
        self.journal_file_count
    }

    /// Every partition, by incarnation.
    pub(crate) fn partitions_by_incarnation(&self) -> HashMap<u64, PartitionId> {
        self.partition_entries().into_iter().map(|entry| (entry.incarnation, entry.id)).collect()
    }

    pub(crate) fn has_issued_incarnation(&self, incarnation: u64) -> bool {
        (self.first_incarnation..self.persisted_next_incarnation).contains(&incarnation)
    }

    /// True if the incarnation was issued after this copy of the catalog was made.
    pub(crate) fn was_issued_by_newer_catalog(&self, incarnation: u64) -> bool {
        incarnation >= self.persisted_next_incarnation
    }

    /// Whether this is a version 2 catalog that has not been upgraded yet. That version does not
    /// record which directories were created.
    pub(crate) fn predates_directory_tracking(&self) -> bool {
        self.dirs_created_below_incarnation == 0
    }

    pub(crate) fn topic_options(&self, stream: u32, topic: u32) -> Option<&Arc<TopicOptions>> {
        Some(&self.streams.get(stream)?.topics.get(topic)?.record.options)
    }

    /// Whether a newer catalog than this one listed the topic at startup, possibly with other
    /// retention settings.
    pub(crate) fn is_topic_listed_in_newer_catalog(&self, stream: u32, topic: u32) -> bool {
        let topic = self.streams.get(stream).and_then(|it| it.topics.get(topic));
        topic.is_some_and(|it| it.is_listed_in_newer_catalog)
    }

    pub(crate) fn has_stream(&self, stream: u32) -> bool {
        self.streams.get(stream).is_some()
    }

    pub(crate) fn has_partition(&self, id: PartitionId) -> bool {
        let topic = self.streams.get(id.stream).and_then(|stream| stream.topics.get(id.topic));
        topic.is_some_and(|topic| (id.partition as usize) < topic.partitions.len())
    }

    pub(crate) fn incarnation(&self, id: PartitionId) -> Option<u64> {
        let topic = self.streams.get(id.stream)?.topics.get(id.topic)?;
        topic.partitions.get(id.partition as usize).map(|record| record.incarnation)
    }

    /// One partition with its topic's configuration.
    pub(crate) fn partition_entry(&self, id: PartitionId) -> Option<PartitionEntry> {
        let topic = self.streams.get(id.stream)?.topics.get(id.topic)?;
        topic.partition_entries(id.stream, id.topic, id.partition).next()
    }
}

impl Stream {
    fn put_topic(&mut self, id: u32, record: Option<TopicRecord>) -> Option<()> {
        let is_applied = match record {
            None => self.topics.remove(id).is_some(),
            Some(record) if self.topics.get(id).is_some() => {
                let name = Arc::clone(&record.name);
                self.topics.try_update(id, &name, |topic| topic.set_record(record))
            }
            Some(record) => {
                let topic = Topic {
                    record,
                    partitions: Vec::new(),
                    groups: NamedMap::default(),
                    round_robin_counter: Arc::default(),
                    is_listed_in_newer_catalog: false,
                };
                self.topics.try_insert(id, topic)
            }
        };
        is_applied.then_some(())
    }

    pub(super) fn find_topic(&self, topic: Identifier<'_>) -> Option<(u32, &Topic)> {
        let id = self.topics.resolve_id(topic)?;
        self.topics.get(id).map(|topic| (id, topic))
    }
}

impl Topic {
    fn set_record(&mut self, record: TopicRecord) {
        let before = self.record.partition_count();
        let after = record.partition_count();
        self.record = record;
        if before != after {
            self.groups.iter().for_each(|(_, group)| group.roster.set_partition_count(after));
        }
    }

    /// Returns the entries of the partitions numbered `from` and higher.
    pub(super) fn partition_entries(
        &self,
        stream: u32,
        topic: u32,
        from: u32,
    ) -> impl Iterator<Item = PartitionEntry> + '_ {
        let numbered = (from..).zip(self.partitions.iter().skip(from as usize));
        let topic_state = self.record.partition_settings(self.group_records());
        numbered.map(move |(partition, record)| PartitionEntry {
            id: PartitionId::new(stream, topic, partition),
            incarnation: record.incarnation,
            config: self.record.options.config().log_config(),
            retention_and_groups: topic_state.clone(),
        })
    }

    pub(super) fn group_records(&self) -> impl Iterator<Item = (u32, &GroupRecord)> {
        self.groups.iter().map(|(id, group)| (id, &group.record))
    }
}

impl TopicRecord {
    /// Returns what the topic's partitions need: the retention policy and the consumer groups.
    pub(super) fn partition_settings<'a>(
        &self,
        groups: impl Iterator<Item = (u32, &'a GroupRecord)>,
    ) -> TopicSettings {
        let settings = |(id, group): (u32, &GroupRecord)| GroupSettings {
            id,
            name: Arc::clone(&group.name),
            hold: group.hold.clone(),
        };
        let group_settings: Arc<[_]> = groups.map(settings).collect();
        TopicSettings {
            retention: self.options.config().partition_retention(),
            groups: group_settings.iter().map(|group| group.id).collect(),
            next_group: self.next_group_id,
            group_settings,
        }
    }
}
