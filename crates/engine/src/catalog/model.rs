//! The catalog in memory: made from its rows, and changed by the rows of each change once they are
//! durable. Everybody looks things up here; only the catalog's thread changes it.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::AtomicU32;

use corelog_format::Identifier;
use corelog_shard::{Follow, PartitionId};

use super::named::{HasName, Named};
use super::record::{GroupRecord, PartitionRecord, StreamRecord, TopicRecord};
use super::row::Row;
use super::{Claim, Ended, Entry};
use crate::data_dir::Contents;
use crate::groups::{GroupId, Roster, Seats};
use crate::topic::TopicOptions;

/// Streams with all that is below them.
#[derive(Debug, Default)]
pub(crate) struct Model {
    pub(super) streams: Named<Stream>,
    /// The first incarnation that this catalog gave.
    pub(super) first_incarnation: u64,
    pub(super) next_incarnation: u64,
    /// One above the highest incarnation that this catalog has stored as issued.
    pub(super) issued_below: u64,
    /// See [`Row::CreatedBelow`].
    pub(super) created_below: u64,
    /// See [`Row::Unmade`].
    pub(super) unmade: BTreeSet<u64>,
    /// See [`Row::Journals`].
    journals: u32,
    /// See [`Row::Applied`]. `None` unless the catalog is replicated.
    pub(crate) applied: Option<u64>,
    /// Tombstones: the only directories that may be deleted.
    deleted: BTreeSet<Ended>,
    /// See [`Row::Ended`].
    ended: BTreeSet<u64>,
    /// See [`Row::EndedSince`].
    pub(super) ended_since: BTreeMap<u64, u64>,
    /// See [`Row::Claim`].
    pub(super) claim: Option<Claim>,
    /// The directory has or had a bucket. Not stored.
    pub(super) is_tiered: bool,
    /// Ids whose directories hold data that the catalog does not list. Not stored.
    pub(super) reserved: BTreeSet<PartitionId>,
    /// Memberships in consumer groups, all of them.
    seats: Arc<Seats>,
}

#[derive(Debug)]
pub(super) struct Stream {
    pub(super) record: StreamRecord,
    pub(super) topics: Named<Topic>,
}

#[derive(Debug)]
pub(super) struct Topic {
    pub(super) record: TopicRecord,
    pub(super) partitions: Vec<PartitionRecord>,
    pub(super) groups: Named<Group>,
    /// Batches that went round its partitions.
    pub(super) routed: Arc<AtomicU32>,
    /// Its options without retention, which apply if the stored ones may be outdated. Not stored.
    pub(super) suspended: Option<Arc<TopicOptions>>,
}

#[derive(Debug)]
pub(super) struct Group {
    pub(super) record: GroupRecord,
    /// Who is in it. Not a part of the catalog's rows.
    pub(super) roster: Arc<Roster>,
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

impl Model {
    /// The catalog of all its rows, in the order streams, topics, partitions, groups, each by id.
    /// The error says what no sound catalog has.
    pub(super) fn load(
        rows: impl IntoIterator<Item = Row>,
        seats: Arc<Seats>,
    ) -> Result<Model, String> {
        let mut model = Model { seats, ..Model::default() };
        for row in rows {
            model.apply(row)?;
        }
        for (stream_id, stream) in model.streams.iter() {
            for (topic_id, topic) in stream.topics.iter() {
                let (found, wanted) = (topic.partitions.len(), topic.record.partitions());
                if found as u64 != u64::from(wanted) {
                    return Err(format!(
                        "stream {stream_id}, topic {topic_id} has {found} of {wanted} partitions"
                    ));
                }
            }
        }
        Ok(model)
    }

    /// Takes one row in. The error says why it fits nowhere; rows of a plan always fit.
    pub(super) fn apply(&mut self, row: Row) -> Result<(), String> {
        match row {
            Row::FirstIncarnation(first) => self.first_incarnation = first,
            Row::NextIncarnation(next) => (self.next_incarnation, self.issued_below) = (next, next),
            Row::CreatedBelow(below) => self.created_below = below,
            Row::Journals(count) => self.journals = count,
            Row::Applied(index) => self.applied = Some(index),
            Row::Unmade(incarnation, true) => drop(self.unmade.insert(incarnation)),
            Row::Unmade(incarnation, false) => drop(self.unmade.remove(&incarnation)),
            Row::Ended(incarnation, is_ended) => {
                self.ended_since.remove(&incarnation);
                match is_ended {
                    true => self.ended.insert(incarnation),
                    false => self.ended.remove(&incarnation),
                };
            }
            Row::EndedSince(incarnation, us) => drop(self.ended_since.insert(incarnation, us)),
            Row::Claim(claim) => (self.claim, self.is_tiered) = (Some(claim), true),
            Row::Deleted(ended) => drop(self.deleted.insert(ended)),
            Row::Removed(ended) => drop(self.deleted.remove(&ended)),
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
                let seats = Arc::clone(&self.seats);
                let topic_item = self.topic_mut(stream, topic)?;
                let placed = match record {
                    Some(record) => {
                        let count = topic_item.record.partitions();
                        let roster = Roster::new(GroupId::new(stream, topic, id), count, &seats);
                        topic_item.groups.insert(id, Group { record, roster })
                    }
                    None => {
                        let removed = topic_item.groups.remove(id);
                        removed.map(|group| group.roster.close()).is_some()
                    }
                };
                if !placed {
                    return Err(format!(
                        "stream {stream}, topic {topic}, group {id} is missing or has a \
                         duplicate name"
                    ));
                }
            }
        }
        Ok(())
    }

    /// All rows, in the order that [`Model::load`] wants.
    pub(super) fn rows(&self) -> Vec<Row> {
        let mut rows = vec![
            Row::FirstIncarnation(self.first_incarnation),
            Row::NextIncarnation(self.next_incarnation),
            Row::CreatedBelow(self.created_below),
        ];
        rows.extend((self.journals > 0).then_some(Row::Journals(self.journals)));
        rows.extend(self.applied.map(Row::Applied));
        rows.extend(self.unmade.iter().map(|incarnation| Row::Unmade(*incarnation, true)));
        rows.extend(self.deleted().map(Row::Deleted));
        rows.extend(self.ended().map(|incarnation| Row::Ended(incarnation, true)));
        rows.extend(self.ended_since.iter().map(|(ended, us)| Row::EndedSince(*ended, *us)));
        rows.extend(self.claim.map(Row::Claim));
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
        let placed = if self.streams.get(id).is_some() {
            let name = Arc::clone(&record.name);
            self.streams.change(id, &name, |stream| stream.record = record)
        } else {
            self.streams.insert(id, Stream { record, topics: Named::default() })
        };
        if placed { Ok(()) } else { Err(format!("stream {id} has a duplicate name")) }
    }

    fn put_partition(
        &mut self,
        id: PartitionId,
        record: Option<PartitionRecord>,
    ) -> Result<(), String> {
        let topic = self.topic_mut(id.stream, id.topic)?;
        let partitions = &mut topic.partitions;
        let (place, count) = (id.partition as usize, partitions.len());
        match record {
            Some(record) if place == count => partitions.push(record),
            // Another life under the same id: it was emptied.
            Some(record) if place < count => {
                partitions[place] = record;
                topic.groups.iter().for_each(|(_, group)| group.roster.purged(id.partition));
            }
            None if place + 1 == count => drop(partitions.pop()),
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
        let id = self.streams.find(stream)?;
        self.streams.get(id).map(|stream| (id, stream))
    }

    pub(crate) fn seats(&self) -> &Seats {
        &self.seats
    }

    /// The members of a consumer group, where there is such a group.
    pub(crate) fn roster(&self, id: GroupId) -> Option<&Arc<Roster>> {
        let topic = self.streams.get(id.stream)?.topics.get(id.topic)?;
        topic.groups.get(id.group).map(|group| &group.roster)
    }

    /// All partitions with their topics' configurations, in the order of their ids.
    pub(crate) fn entries(&self) -> Vec<Entry> {
        let mut entries = Vec::new();
        for (stream, item) in self.streams.iter() {
            for (topic, item) in item.topics.iter() {
                entries.extend(item.entries(stream, topic, 0));
            }
        }
        entries
    }

    /// The deletions that may be incomplete.
    pub(crate) fn deleted(&self) -> impl Iterator<Item = Ended> {
        self.deleted.iter().copied()
    }

    /// The deleted incarnations that may still have objects in the bucket.
    pub(crate) fn ended(&self) -> impl Iterator<Item = u64> {
        self.ended.iter().copied()
    }

    pub(crate) fn is_deleted(&self, ended: Ended) -> bool {
        self.deleted.contains(&ended)
    }

    /// True if a directory with these contents holds data that is not recorded as deleted.
    pub(crate) fn is_data(&self, id: PartitionId, contents: Contents) -> bool {
        match contents {
            Contents::Nothing => false,
            Contents::Incarnation(incarnation) => !self.is_deleted(Ended { id, incarnation }),
            Contents::Foreign | Contents::Damaged => true,
        }
    }

    /// True if the directory of this incarnation is known to have existed.
    pub(crate) fn was_created(&self, incarnation: u64) -> bool {
        incarnation < self.created_below && !self.is_unmade(incarnation)
    }

    /// True if this incarnation gets its directory on first use, and is not known to have it.
    pub(crate) fn is_unmade(&self, incarnation: u64) -> bool {
        self.unmade.contains(&incarnation)
    }

    pub(crate) fn journals(&self) -> u32 {
        self.journals
    }

    /// Every partition, by incarnation.
    pub(crate) fn incarnations(&self) -> HashMap<u64, PartitionId> {
        self.entries().into_iter().map(|entry| (entry.incarnation, entry.id)).collect()
    }

    /// True if this catalog has issued the incarnation.
    pub(crate) fn has_issued(&self, incarnation: u64) -> bool {
        (self.first_incarnation..self.issued_below).contains(&incarnation)
    }

    /// True if the incarnation was issued after this copy of the catalog was made.
    pub(crate) fn is_newer(&self, incarnation: u64) -> bool {
        incarnation >= self.issued_below
    }

    /// True until a version 2 catalog, which does not record creations, has been upgraded.
    pub(crate) fn creations_unknown(&self) -> bool {
        self.created_below == 0
    }

    pub(crate) fn options(&self, stream: u32, topic: u32) -> Option<&Arc<TopicOptions>> {
        Some(self.streams.get(stream)?.topics.get(topic)?.options())
    }

    pub(crate) fn has_stream(&self, stream: u32) -> bool {
        self.streams.get(stream).is_some()
    }

    /// True where there is such a partition.
    pub(crate) fn has(&self, id: PartitionId) -> bool {
        let topic = self.streams.get(id.stream).and_then(|stream| stream.topics.get(id.topic));
        topic.is_some_and(|topic| (id.partition as usize) < topic.partitions.len())
    }

    pub(crate) fn incarnation(&self, id: PartitionId) -> Option<u64> {
        let topic = self.streams.get(id.stream)?.topics.get(id.topic)?;
        topic.partitions.get(id.partition as usize).map(|record| record.incarnation)
    }

    /// One partition with its topic's configuration.
    pub(crate) fn entry(&self, id: PartitionId) -> Option<Entry> {
        let topic = self.streams.get(id.stream)?.topics.get(id.topic)?;
        topic.entries(id.stream, id.topic, id.partition).next()
    }
}

impl Stream {
    fn put_topic(&mut self, id: u32, record: Option<TopicRecord>) -> Option<()> {
        let placed = match record {
            None => self.topics.remove(id).is_some(),
            Some(record) if self.topics.get(id).is_some() => {
                let name = Arc::clone(&record.name);
                self.topics.change(id, &name, |topic| topic.put(record))
            }
            Some(record) => {
                let topic = Topic {
                    record,
                    partitions: Vec::new(),
                    groups: Named::default(),
                    routed: Arc::default(),
                    suspended: None,
                };
                self.topics.insert(id, topic)
            }
        };
        placed.then_some(())
    }

    pub(super) fn find_topic(&self, topic: Identifier<'_>) -> Option<(u32, &Topic)> {
        let id = self.topics.find(topic)?;
        self.topics.get(id).map(|topic| (id, topic))
    }
}

impl Topic {
    /// The options that its partitions follow.
    fn options(&self) -> &Arc<TopicOptions> {
        self.suspended.as_ref().unwrap_or(&self.record.options)
    }

    fn put(&mut self, record: TopicRecord) {
        let (before, after) = (self.record.partitions(), record.partitions());
        self.record = record;
        if before != after {
            self.groups.iter().for_each(|(_, group)| group.roster.set_partitions(after));
        }
    }

    /// The partitions from number `from` on.
    pub(super) fn entries(
        &self,
        stream: u32,
        topic: u32,
        from: u32,
    ) -> impl Iterator<Item = Entry> + '_ {
        let numbered = (from..).zip(self.partitions.iter().skip(from as usize));
        let follow = self.follow();
        numbered.map(move |(partition, record)| Entry {
            id: PartitionId::new(stream, topic, partition),
            incarnation: record.incarnation,
            config: self.record.options.config().log(),
            follow: follow.clone(),
        })
    }

    /// What its partitions are told of it.
    fn follow(&self) -> Follow {
        let groups = self.groups.iter().map(|(id, _)| id).collect();
        let retention = self.options().config().retention();
        Follow { retention, groups, next_group: self.record.next_group }
    }
}
