//! Merges a data directory's catalog with the catalog in its bucket. Does no I/O.
//!
//! The result has every stream, topic and partition of either side, except where the sides use the
//! same id for different items. The caller resolves those conflicts.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::Arc;

use corelog_io::sort;
use corelog_shard::PartitionId;

use super::model::{Group, Stream, Topic};
use super::named_map::{HasName, NamedMap};
use super::record::{GroupRecord, StreamRecord, TopicRecord};
use super::row::Row;
use super::{CatalogError, CatalogModel};
use crate::groups::GroupId;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum MergeSide {
    Local,
    Bucket,
}

/// The incarnations of two different streams, topics or partitions that have the same id.
pub(crate) struct IdConflict {
    pub(crate) local_incarnations: Vec<u64>,
    pub(crate) remote_incarnations: Vec<u64>,
    /// Whether the bucket's partition is the same as the local partition, but was purged later.
    pub(crate) is_caused_by_remote_purge: bool,
}

pub(crate) struct MergedCatalog {
    pub(crate) model: CatalogModel,
    /// The previous and the new name of each item whose name was taken.
    pub(crate) old_and_new_names: Vec<(String, String)>,
    /// The ids that the two sides assigned to different groups. The newer side's group keeps each
    /// id.
    pub(crate) conflicting_groups: BTreeSet<GroupId>,
}

trait MergeItem: HasName {
    const KIND: &str;

    fn created_us(&self) -> u64;

    fn partition_incarnations(&self) -> Vec<u64>;
}

impl MergeItem for Stream {
    const KIND: &str = "stream";

    fn created_us(&self) -> u64 {
        self.record.created_us
    }

    fn partition_incarnations(&self) -> Vec<u64> {
        self.topics.iter().flat_map(|(_, topic)| topic.partition_incarnations()).collect()
    }
}

impl MergeItem for Topic {
    const KIND: &str = "topic";

    fn created_us(&self) -> u64 {
        self.record.created_us
    }

    fn partition_incarnations(&self) -> Vec<u64> {
        self.partitions.iter().map(|record| record.incarnation).collect()
    }
}

/// A stream, topic or group of the merged catalog, with its local and remote versions.
struct LocalAndRemoteItem<'a, T> {
    id: u32,
    local: Option<&'a T>,
    remote: Option<&'a T>,
    /// The version whose name and options apply, and its side.
    winning_version: (&'a T, MergeSide),
}

struct Merger<'a> {
    newer_side: MergeSide,
    /// Incarnations that were deleted locally while the local catalog was up to date with the
    /// bucket.
    deleted_incarnations: HashSet<u64>,
    resolve_conflict: &'a mut dyn FnMut(&IdConflict) -> MergeSide,
    rows: Vec<Row>,
    old_and_new_names: Vec<(String, String)>,
    conflicting_groups: BTreeSet<GroupId>,
}

impl CatalogModel {
    /// Adds `remote` to this catalog. Where both have an item, `newer` supplies its name and options.
    pub(crate) fn merge(
        &self,
        remote: &CatalogModel,
        newer: MergeSide,
        resolve_conflict: &mut dyn FnMut(&IdConflict) -> MergeSide,
    ) -> Result<MergedCatalog, CatalogError> {
        let deleted = self
            .incarnations_to_delete_from_bucket()
            .filter(|_| newer == MergeSide::Local)
            .collect();
        let firsts = [self, remote].map(|model| model.first_incarnation);
        let rows = vec![
            Row::FirstIncarnation(firsts.into_iter().filter(|first| *first > 0).min().unwrap_or(1)),
            Row::NextIncarnation(self.next_incarnation.max(remote.next_incarnation)),
            Row::DirectoriesCreatedBelowIncarnation(self.dirs_created_below_incarnation),
            Row::JournalFileCount(self.journal_file_count()),
        ];
        let mut merger = Merger {
            newer_side: newer,
            deleted_incarnations: deleted,
            resolve_conflict,
            rows,
            old_and_new_names: Default::default(),
            conflicting_groups: Default::default(),
        };
        for (stream, name) in merger.merge_items(Some(&self.streams), Some(&remote.streams)) {
            let record = Some(StreamRecord { name, ..stream.winning_version.0.record.clone() });
            merger.rows.push(Row::Stream { id: stream.id, record });
            let [ours, theirs] = [stream.local, stream.remote].map(|side| Some(&side?.topics));
            for (topic, name) in merger.merge_items(ours, theirs) {
                merger.merge_topic(stream.id, &topic, name);
            }
        }
        let Merger {
            rows,
            old_and_new_names: renamed,
            conflicting_groups,
            deleted_incarnations: deleted,
            ..
        } = merger;
        let mut model = CatalogModel::load(rows, Arc::default()).map_err(CatalogError::damaged)?;
        let live = model.partitions_by_incarnation();
        let ended = deleted.into_iter().filter(|incarnation| !live.contains_key(incarnation));
        for row in ended.map(Row::BucketTombstone).chain(self.rows_for_local_directories(&live)) {
            model.apply(row).map_err(CatalogError::damaged)?;
        }
        Ok(MergedCatalog { model, old_and_new_names: renamed, conflicting_groups })
    }

    /// Returns the rows about local directories that still apply to a catalog with the partitions
    /// `live`.
    fn rows_for_local_directories(&self, live: &HashMap<u64, PartitionId>) -> Vec<Row> {
        let pending = self
            .incarnations_awaiting_directory
            .iter()
            .filter(|incarnation| live.contains_key(incarnation));
        let deleted =
            self.directory_tombstones().filter(|ended| !live.contains_key(&ended.incarnation));
        let pending = pending.map(|incarnation| Row::DirectoryCreationPending(*incarnation));
        pending
            .chain(deleted.map(Row::DirectoryTombstone))
            .chain(self.applied_log_index.map(Row::AppliedLogIndex))
            .collect()
    }

    /// Whether both catalogs descend from the same original catalog.
    pub(crate) fn has_common_ancestor(&self, other: &CatalogModel) -> bool {
        self.first_incarnation == other.first_incarnation
    }
}

impl Merger<'_> {
    fn merge_items<'a, T: MergeItem>(
        &mut self,
        local: Option<&'a NamedMap<T>>,
        remote: Option<&'a NamedMap<T>>,
    ) -> Vec<(LocalAndRemoteItem<'a, T>, Arc<str>)> {
        let mut pairs = Vec::new();
        for (id, mut local, remote) in pair_by_id(local, remote) {
            let mut remote = remote.filter(|theirs| {
                let is_listed = local.is_some_and(|ours| ours.created_us() == theirs.created_us());
                let all = theirs.partition_incarnations();
                is_listed
                    || all.is_empty()
                    || !all
                        .iter()
                        .all(|incarnation| self.deleted_incarnations.contains(incarnation))
            });
            let mut side = self.newer_side;
            if let Some((ours, theirs)) = local.zip(remote)
                && ours.created_us() != theirs.created_us()
            {
                let is_purge = false;
                let local_incarnations = ours.partition_incarnations();
                let shared: HashSet<u64> = local_incarnations.iter().copied().collect();
                let conflict = IdConflict {
                    local_incarnations,
                    remote_incarnations: theirs.partition_incarnations(),
                    is_caused_by_remote_purge: is_purge,
                };
                if conflict
                    .remote_incarnations
                    .iter()
                    .any(|incarnation| shared.contains(incarnation))
                {
                    // The records share an incarnation, so they describe the same item despite
                    // their different creation times. The later one comes from rebuilding a catalog
                    // from directories, which loses names and options, so the earlier record wins.
                    let is_original = ours.created_us() < theirs.created_us();
                    side = if is_original { MergeSide::Local } else { MergeSide::Bucket };
                } else if (self.resolve_conflict)(&conflict) == MergeSide::Local {
                    remote = None;
                } else {
                    local = None;
                }
            }
            let chosen = pick_preferring_side(side, local, remote);
            pairs.extend(chosen.map(|chosen| LocalAndRemoteItem {
                id,
                local,
                remote,
                winning_version: chosen,
            }));
        }
        self.assign_unique_names(T::KIND, pairs)
    }

    /// Gives each item a unique name. Items from the newer side keep their names.
    fn assign_unique_names<'a, T: HasName>(
        &mut self,
        kind: &str,
        pairs: Vec<LocalAndRemoteItem<'a, T>>,
    ) -> Vec<(LocalAndRemoteItem<'a, T>, Arc<str>)> {
        let name_of = |pair: &LocalAndRemoteItem<'a, T>| Arc::clone(pair.winning_version.0.name());
        let all: HashSet<_> = pairs.iter().map(name_of).collect();
        let newer: HashSet<_> = pairs
            .iter()
            .filter(|pair| pair.winning_version.1 == self.newer_side)
            .map(name_of)
            .collect();
        let named = pairs.into_iter().map(|pair| {
            let name = name_of(&pair);
            if pair.winning_version.1 == self.newer_side || !newer.contains(&name) {
                return (pair, name);
            }
            let mut names = (1_u64..).map(|copy| format!("{kind}-{}-{copy}", pair.id));
            let unused = names.find(|name| !all.contains(&**name)).expect("there are unused names");
            self.old_and_new_names.push((name.to_string(), unused.clone()));
            (pair, unused.into())
        });
        named.collect()
    }

    fn merge_topic(&mut self, stream: u32, topic: &LocalAndRemoteItem<'_, Topic>, name: Arc<str>) {
        let mut partitions = Vec::new();
        for number in 0_u32.. {
            let [ours, theirs] = [topic.local, topic.remote]
                .map(|side| side?.partitions.get(number as usize).copied());
            let theirs =
                theirs.filter(|theirs| !self.deleted_incarnations.contains(&theirs.incarnation));
            let side = match ours.zip(theirs) {
                Some((ours, theirs)) if ours.incarnation != theirs.incarnation => {
                    (self.resolve_conflict)(&IdConflict {
                        local_incarnations: vec![ours.incarnation],
                        remote_incarnations: vec![theirs.incarnation],
                        is_caused_by_remote_purge: ours.created_us == theirs.created_us
                            && ours.incarnation < theirs.incarnation,
                    })
                }
                _ => topic.winning_version.1,
            };
            let Some((record, _)) = pick_preferring_side(side, ours, theirs) else { break };
            let id = PartitionId::new(stream, topic.id, number);
            partitions.push(Row::Partition { id, record: Some(record) });
        }
        let sides = [topic.local, topic.remote].into_iter().flatten();
        let next_group = sides.map(|side| side.record.next_group_id).max().unwrap_or(0);
        let record = topic.winning_version.0.record.with_partition_count(partitions.len() as u32);
        let record = Some(TopicRecord { name, next_group_id: next_group, ..record });
        self.rows.push(Row::Topic { stream, id: topic.id, record });
        self.rows.extend(partitions);
        self.merge_groups(stream, topic);
    }

    fn merge_groups(&mut self, stream: u32, topic: &LocalAndRemoteItem<'_, Topic>) {
        let [ours, theirs] = [topic.local, topic.remote].map(|side| Some(&side?.groups));
        let (Topic { record: chosen_topic, .. }, side) = topic.winning_version;
        let is_rebuilt = topic.local.zip(topic.remote);
        let is_rebuilt = is_rebuilt.is_some_and(|(a, b)| a.created_us() != b.created_us());
        let mut pairs: Vec<LocalAndRemoteItem<'_, Group>> = Vec::new();
        for (id, local, remote) in pair_by_id(ours, theirs) {
            if !is_rebuilt && local.zip(remote).is_some_and(|(a, b)| a.name() != b.name()) {
                self.conflicting_groups.insert(GroupId::new(stream, topic.id, id));
            }
            // Group ids are never reused, so a catalog that has issued this id but lacks the group
            // must have deleted it.
            let is_alive =
                |(_, of): &(&Group, MergeSide)| *of == side || id >= chosen_topic.next_group_id;
            let chosen = pick_preferring_side(side, local, remote).filter(is_alive);
            pairs.extend(chosen.map(|chosen| LocalAndRemoteItem {
                id,
                local,
                remote,
                winning_version: chosen,
            }));
        }
        for (LocalAndRemoteItem { id, winning_version: chosen, .. }, name) in
            self.assign_unique_names("group", pairs)
        {
            let record = Some(GroupRecord { name, ..chosen.0.record.clone() });
            self.rows.push(Row::Group { stream, topic: topic.id, id, record });
        }
    }
}

/// Returns the version from `side` if it exists, and otherwise the other side's version.
fn pick_preferring_side<T>(
    side: MergeSide,
    local: Option<T>,
    remote: Option<T>,
) -> Option<(T, MergeSide)> {
    let local = local.zip(Some(MergeSide::Local));
    let remote = remote.zip(Some(MergeSide::Bucket));
    if side == MergeSide::Local { local.or(remote) } else { remote.or(local) }
}

fn pair_by_id<'a, T: HasName>(
    local: Option<&'a NamedMap<T>>,
    remote: Option<&'a NamedMap<T>>,
) -> impl Iterator<Item = (u32, Option<&'a T>, Option<&'a T>)> {
    let items = [local, remote].into_iter().flatten().flat_map(NamedMap::iter);
    let ids: BTreeSet<u32> = sort::into_tree(items.map(|(id, _)| id));
    let get = |side: Option<&'a NamedMap<T>>, id| side?.get(id);
    ids.into_iter().map(move |id| (id, get(local, id), get(remote, id)))
}
