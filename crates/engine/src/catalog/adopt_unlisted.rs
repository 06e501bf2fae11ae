//! Plans the rows for directories and consumer groups that the catalog does not list.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use corelog_shard::PartitionId;

use super::named_map::{HasName, NamedMap};
use super::record::{GroupRecord, PartitionRecord, StreamRecord, TopicRecord};
use super::row::Row;
use super::{CatalogError, CatalogModel, ChangePlan, EndedIncarnation, now_us};
use crate::data_dir::{PartitionDirContents, relative_partition_path};
use crate::groups::GroupId;
use crate::topic::{
    PARTITIONS_PER_REQUEST_MAX, PARTITIONS_PER_TOPIC_MAX, STREAMS_MAX, TOPICS_PER_STREAM_MAX,
    TopicOptions,
};

type PartitionDirectories = [(PartitionId, PartitionDirContents)];
/// The adopted topics, by stream and topic id. Each value is the number of the topic's partitions
/// that have no directory and start empty.
type MissingDirCountByTopic = BTreeMap<(u32, u32), u32>;

/// A plan that adds unlisted directories to the catalog.
pub(crate) struct Adoption {
    pub(crate) changed_topics: MissingDirCountByTopic,
    pub(crate) plan: ChangePlan,
}

/// How many partitions without a directory an adoption may add to a topic.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum MissingDirs {
    /// At most `PARTITIONS_PER_REQUEST_MAX`.
    Few,
    Any,
}

impl CatalogModel {
    /// Plans the rows to write after partitions were opened. They record that every incarnation
    /// below `first_uncreated` (or every issued one, if it is `None`) has its directory. They also
    /// add those of `groups` whose ids the catalog has never issued.
    pub(crate) fn plan_recording_created_dirs_and_unlisted_groups(
        &self,
        first_uncreated: Option<u64>,
        groups: &BTreeSet<GroupId>,
    ) -> ChangePlan {
        let mut plan = ChangePlan::default();
        let below = first_uncreated.unwrap_or(self.persisted_next_incarnation);
        if below > self.dirs_created_below_incarnation {
            plan.rows.push(Row::DirectoriesCreatedBelowIncarnation(below));
        }
        for &GroupId { stream, topic: topic_id, group: id } in groups {
            let topic = self.streams.get(stream).and_then(|stream| stream.topics.get(topic_id));
            let Some(topic) = topic.filter(|topic| id >= topic.record.next_group_id) else {
                continue;
            };
            let record = Some(TopicRecord { next_group_id: id + 1, ..topic.record.clone() });
            plan.rows.push(Row::Topic { stream, id: topic_id, record });
            let name = unused_placeholder_name(Some(&topic.groups), "group", id);
            let hold = corelog_storage::InitialHold::Nowhere;
            let record = Some(GroupRecord { created_us: now_us(), name, hold });
            plan.rows.push(Row::Group { stream, topic: topic_id, id, record });
        }
        plan
    }

    /// Plans the rows that make the catalog list every directory in `found`, which is sorted by id.
    /// Fails if a topic would gain more partitions without a directory than `missing_dirs` allows.
    pub(crate) fn plan_adopting_unlisted_dirs(
        &self,
        found: &PartitionDirectories,
        options: &TopicOptions,
        missing_dirs: MissingDirs,
    ) -> Result<Adoption, CatalogError> {
        let owners = self.partitions_by_incarnation();
        let mut unlisted = Vec::new();
        let mut plan = ChangePlan::default();
        for &(partition, contents) in found {
            match contents {
                PartitionDirContents::ManifestWithIncarnation(incarnation) => match owners
                    .get(&incarnation)
                {
                    Some(owner) if *owner == partition => continue,
                    Some(owner) => {
                        let path = relative_partition_path(*owner);
                        let why = match found.contains(&(*owner, contents)) {
                            true => {
                                format!("it is a copy of {path}; move one of them out of streams/")
                            }
                            false => format!("it belongs at {path}; move it there"),
                        };
                        return Err(CatalogError::NotAdopted { partition, why });
                    }
                    // The directory may be a backup of a deleted partition, so drop any tombstone
                    // for it.
                    None => plan.rows.push(Row::DirectoryTombstoneDropped(EndedIncarnation {
                        id: partition,
                        incarnation,
                    })),
                },
                PartitionDirContents::SegmentsWithoutManifest
                | PartitionDirContents::DamagedManifest
                    if !self.has_partition(partition) => {}
                _ => continue,
            }
            unlisted.push((partition, contents));
        }
        for dirs in unlisted.chunk_by(|(a, _), (b, _)| a.stream == b.stream) {
            plan.rows.extend(self.rename_stream_if_id_may_be_reused(dirs, found, &owners));
        }
        let mut topics = BTreeMap::new();
        let mut next = self.next_incarnation;
        for dirs in unlisted.chunk_by(|(a, _), (b, _)| (a.stream, a.topic) == (b.stream, b.topic)) {
            let empty = self.push_rows_for_topic_dirs(
                dirs,
                found,
                options,
                missing_dirs,
                &mut next,
                &mut plan.rows,
            )?;
            topics.insert((dirs[0].0.stream, dirs[0].0.topic), empty);
        }
        let replaced = unlisted.iter().filter_map(|(id, _)| self.partition_entry(*id));
        let replaced =
            replaced.filter(|entry| self.is_directory_creation_pending(entry.incarnation));
        plan.rows
            .extend(replaced.map(|entry| Row::DirectoryCreationPendingDropped(entry.incarnation)));
        plan.rows.push(Row::NextIncarnation(next));
        Ok(Adoption { changed_topics: topics, plan })
    }

    /// Gives a stream in the catalog a placeholder name, unless the unlisted directories `dirs`
    /// under its id provably belong to it. They could belong to another stream that reused the id.
    ///
    /// The proof is a directory of a listed partition that is older than all of `dirs`. Because it
    /// still exists, the stream has not been deleted since, so its id has not been reused.
    fn rename_stream_if_id_may_be_reused(
        &self,
        dirs: &PartitionDirectories,
        found: &PartitionDirectories,
        owners: &HashMap<u64, PartitionId>,
    ) -> Option<Row> {
        let id = dirs[0].0.stream;
        let listed = &self.streams.get(id)?.record;
        let surviving = found.iter().filter_map(|(partition, contents)| match contents {
            PartitionDirContents::ManifestWithIncarnation(found_incarnation)
                if partition.stream == id && owners.contains_key(found_incarnation) =>
            {
                Some(*found_incarnation)
            }
            _ => None,
        });
        let is_owner = surviving.min().is_some_and(|oldest| {
            !dirs.iter().any(|dir| matches!(dir.1, PartitionDirContents::ManifestWithIncarnation(found_incarnation) if found_incarnation < oldest))
        });
        if is_owner || *listed.name == format!("stream-{id}") {
            return None;
        }
        let name = unused_placeholder_name(Some(&self.streams), "stream", id);
        Some(Row::Stream { id, record: Some(StreamRecord { name, ..listed.clone() }) })
    }

    /// Adds the rows for the unlisted directories of one topic. Returns the number of added
    /// partitions that have no directory.
    fn push_rows_for_topic_dirs(
        &self,
        dirs: &PartitionDirectories,
        found: &PartitionDirectories,
        options: &TopicOptions,
        missing_dirs: MissingDirs,
        next_incarnation: &mut u64,
        rows: &mut Vec<Row>,
    ) -> Result<u32, CatalogError> {
        let last = dirs[dirs.len() - 1].0;
        let created_us = now_us();
        let PartitionId { stream, topic: id, partition } = last;
        let topics = self.streams.get(stream).map(|stream| &stream.topics);
        let listed = topics.and_then(|topics| topics.get(id)).map(|topic| &topic.record);
        // If the directory of partition 0 is not the one that the catalog lists, the topic may have
        // been deleted and its id reused. A new topic must not inherit the listed topic's name,
        // retention or groups, or its partitions that have no directory.
        let is_replaced = dirs[0].0.partition == 0;
        let mut before = listed.map_or(0, TopicRecord::partition_count);
        if let Some(topic) = topics.and_then(|topics| topics.get(id)).filter(|_| is_replaced) {
            let groups = topic.groups.iter().map(|(group, _)| group);
            rows.extend(groups.map(|group| Row::Group {
                stream,
                topic: id,
                id: group,
                record: None,
            }));
            let ids = (0..before).rev().map(|number| PartitionId::new(stream, id, number));
            for id in ids.take_while(|id| found.binary_search_by_key(id, |(id, _)| *id).is_err()) {
                rows.push(Row::Partition { id, record: None });
                before -= 1;
            }
        }
        let count = before.max(partition.saturating_add(1));
        let added = dirs.iter().filter(|(id, _)| id.partition >= before).count() as u32;
        let missing = count - before - added;
        if stream >= STREAMS_MAX
            || id >= TOPICS_PER_STREAM_MAX
            || count > PARTITIONS_PER_TOPIC_MAX
            || (missing > PARTITIONS_PER_REQUEST_MAX && missing_dirs == MissingDirs::Few)
        {
            let why = "its id is out of range; move it away".to_owned();
            return Err(CatalogError::NotAdopted { partition: last, why });
        }
        if topics.is_none() {
            let name = unused_placeholder_name(Some(&self.streams), "stream", stream);
            rows.push(Row::Stream { id: stream, record: Some(StreamRecord { created_us, name }) });
        }
        let record = listed.filter(|_| !is_replaced).cloned().unwrap_or_else(|| {
            let name = unused_placeholder_name(topics, "topic", id);
            let options = Arc::new(options.clone());
            TopicRecord { created_us, name, options, next_group_id: 0 }
        });
        let record = record.with_partition_count(count);
        if let Err(error) = record.options.config().validate() {
            return Err(CatalogError::NotAdopted { partition: last, why: error.to_string() });
        }
        rows.push(Row::Topic { stream, id, record: Some(record) });
        for number in 0..count {
            let found = dirs.binary_search_by_key(&number, |(id, _)| id.partition);
            let incarnation = match found.map(|at| dirs[at].1) {
                Ok(PartitionDirContents::ManifestWithIncarnation(found_incarnation)) => {
                    found_incarnation
                }
                _ if number < before => continue,
                _ => std::mem::replace(next_incarnation, *next_incarnation + 1),
            };
            let record = Some(PartitionRecord { incarnation, created_us });
            rows.push(Row::Partition { id: PartitionId::new(stream, id, number), record });
        }
        Ok(missing)
    }
}

/// Returns an unused placeholder name, such as `topic-3`, or `topic-3-2` if that is taken.
fn unused_placeholder_name<T: HasName>(
    siblings: Option<&NamedMap<T>>,
    kind: &str,
    id: u32,
) -> Arc<str> {
    let others = (2_u64..).map(|copy| format!("{kind}-{id}-{copy}"));
    let mut names = std::iter::once(format!("{kind}-{id}")).chain(others);
    let is_unused = |name: &String| siblings.is_none_or(|named| named.id_of(name).is_none());
    names.find(is_unused).expect("there are unused names").into()
}
