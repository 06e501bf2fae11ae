//! Catalog lookups and partition routing for the public API.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use corelog_format::checksum::xxh32;
use corelog_format::{Identifier, Partitioning};
use corelog_shard::PartitionId;

use super::info::{GroupInfo, Identity, Resolved, StreamInfo, TopicInfo};
use super::model::{CatalogModel, Group, Stream, Topic};

/// The data needed to choose a partition of one topic without locking the catalog.
pub(crate) struct TopicRoute {
    stream_id: u32,
    topic_id: u32,
    partition_count: u32,
    round_robin_counter: Arc<AtomicU32>,
}

impl TopicRoute {
    pub(crate) fn choose_partition(
        &self,
        partitioning: &Partitioning<'_>,
        round_robin: &mut RoundRobin,
    ) -> Option<PartitionId> {
        let partition =
            choose_partition(partitioning, self.partition_count, || round_robin.next_turn(self))?;
        Some(PartitionId::new(self.stream_id, self.topic_id, partition))
    }
}

/// One router's positions in the round-robin of `Balanced` batches, by stream and topic id.
///
/// A router takes its first turns from the topic's counter, so occasional batches follow one order
/// whichever router they pass. After that it counts by itself, and writes no shared memory. Each
/// router then visits all partitions in order, so their batches differ by at most one per router.
#[derive(Default)]
pub(crate) struct RoundRobin(BTreeMap<(u32, u32), RoundRobinPosition>);

struct RoundRobinPosition {
    topic_counter: Arc<AtomicU32>,
    turns_taken: u64,
    latest_turn: u32,
}

impl RoundRobin {
    const SHARED_TURNS: u64 = 64;
    /// The positions are forgotten beyond this many topics.
    const TOPICS_MAX: usize = 1 << 14;

    fn next_turn(&mut self, route: &TopicRoute) -> u32 {
        if self.0.len() > Self::TOPICS_MAX {
            self.0.clear();
        }
        let new = || RoundRobinPosition {
            topic_counter: Arc::clone(&route.round_robin_counter),
            turns_taken: 0,
            latest_turn: 0,
        };
        let position = self.0.entry((route.stream_id, route.topic_id)).or_insert_with(new);
        // A new topic may have the ids of a deleted one.
        if !Arc::ptr_eq(&position.topic_counter, &route.round_robin_counter) {
            *position = new();
        }
        position.latest_turn = match position.turns_taken < Self::SHARED_TURNS {
            true => take_shared_turn(&position.topic_counter),
            false => position.latest_turn.wrapping_add(1),
        };
        position.turns_taken += 1;
        position.latest_turn
    }
}

/// Adds the turns that the router counted by itself, so that its successor continues after them.
impl Drop for RoundRobinPosition {
    fn drop(&mut self) {
        let own_turns = self.turns_taken.saturating_sub(RoundRobin::SHARED_TURNS);
        self.topic_counter.fetch_add(own_turns as u32, Ordering::Relaxed);
    }
}

fn take_shared_turn(topic_counter: &AtomicU32) -> u32 {
    corelog_io::counted::count_shared_write();
    topic_counter.fetch_add(1, Ordering::Relaxed)
}

impl CatalogModel {
    pub(crate) fn stream_info(&self, stream: Identifier<'_>) -> Option<StreamInfo> {
        let (id, stream) = self.find_stream(stream)?;
        Some(stream.info(id))
    }

    pub(crate) fn resolve_identity(
        &self,
        stream: Identifier<'_>,
        topic: Option<Identifier<'_>>,
    ) -> Option<Resolved> {
        let (id, found) = self.find_stream(stream)?;
        let stream = Identity { id, created_us: found.record.created_us };
        let Some(topic) = topic else { return Some(Resolved { stream, topic: None }) };
        let (id, found) = found.find_topic(topic)?;
        Some(Resolved { stream, topic: Some(Identity { id, created_us: found.record.created_us }) })
    }

    pub(crate) fn stream_infos(&self) -> Vec<StreamInfo> {
        self.streams.iter().map(|(id, stream)| stream.info(id)).collect()
    }

    pub(crate) fn topic_info(
        &self,
        stream: Identifier<'_>,
        topic: Identifier<'_>,
    ) -> Option<TopicInfo> {
        let (stream_id, stream) = self.find_stream(stream)?;
        let (id, topic) = stream.find_topic(topic)?;
        Some(topic.info(stream_id, id))
    }

    pub(crate) fn topic_infos(&self, stream: Identifier<'_>) -> Option<Vec<TopicInfo>> {
        let (stream_id, stream) = self.find_stream(stream)?;
        Some(stream.topics.iter().map(|(id, topic)| topic.info(stream_id, id)).collect())
    }

    pub(crate) fn group_infos(
        &self,
        stream: Identifier<'_>,
        topic: Identifier<'_>,
    ) -> Option<Vec<GroupInfo>> {
        let (stream_id, stream) = self.find_stream(stream)?;
        let (topic_id, topic) = stream.find_topic(topic)?;
        Some(topic.groups.iter().map(|(id, group)| group.info(stream_id, topic_id, id)).collect())
    }

    pub(crate) fn group_info(
        &self,
        stream: Identifier<'_>,
        topic: Identifier<'_>,
        group: Identifier<'_>,
    ) -> Option<GroupInfo> {
        let (stream_id, stream) = self.find_stream(stream)?;
        let (topic_id, topic) = stream.find_topic(topic)?;
        let id = topic.groups.resolve_id(group)?;
        Some(topic.groups.get(id)?.info(stream_id, topic_id, id))
    }

    pub(crate) fn choose_partition(
        &self,
        stream: Identifier<'_>,
        topic: Identifier<'_>,
        partitioning: &Partitioning<'_>,
    ) -> Option<PartitionId> {
        let (stream_id, stream) = self.find_stream(stream)?;
        let (topic_id, topic) = stream.find_topic(topic)?;
        let count = u32::try_from(topic.partitions.len()).expect("at most a million");
        let partition =
            choose_partition(partitioning, count, || take_shared_turn(&topic.round_robin_counter))?;
        Some(PartitionId::new(stream_id, topic_id, partition))
    }

    pub(crate) fn topic_route(
        &self,
        stream: Identifier<'_>,
        topic: Identifier<'_>,
    ) -> Option<TopicRoute> {
        let (stream_id, stream) = self.find_stream(stream)?;
        let (topic_id, topic) = stream.find_topic(topic)?;
        let partition_count = topic.record.partition_count();
        let round_robin_counter = Arc::clone(&topic.round_robin_counter);
        Some(TopicRoute { stream_id, topic_id, partition_count, round_robin_counter })
    }

    pub(crate) fn find_partition_id(
        &self,
        stream: Identifier<'_>,
        topic: Identifier<'_>,
        partition: u32,
    ) -> Option<PartitionId> {
        let (stream_id, stream) = self.find_stream(stream)?;
        let (topic_id, topic) = stream.find_topic(topic)?;
        let exists = (partition as usize) < topic.partitions.len();
        exists.then(|| PartitionId::new(stream_id, topic_id, partition))
    }
}

/// Chooses one of `count` partitions. `next_turn` counts the batches that are routed with `Balanced`.
fn choose_partition(
    partitioning: &Partitioning<'_>,
    count: u32,
    next_turn: impl FnOnce() -> u32,
) -> Option<u32> {
    match partitioning {
        Partitioning::PartitionId(id) => Some(*id).filter(|id| *id < count),
        Partitioning::MessagesKey(key) => partition_for_key(key.as_bytes(), count),
        Partitioning::Balanced => next_turn().checked_rem(count),
    }
}

/// The partition, out of `count`, that the protocol assigns to `key`.
pub(crate) fn partition_for_key(key: &[u8], count: u32) -> Option<u32> {
    xxh32(key).checked_rem(count)
}

impl Group {
    fn info(&self, stream: u32, topic: u32, id: u32) -> GroupInfo {
        let name = Arc::clone(&self.record.name);
        let created_us = self.record.created_us;
        GroupInfo { stream, topic, id, name, created_us }
    }
}

impl Stream {
    fn info(&self, id: u32) -> StreamInfo {
        let name = Arc::clone(&self.record.name);
        let created_us = self.record.created_us;
        let topics = u32::try_from(self.topics.len()).expect("at most 4,096");
        StreamInfo { id, name, created_us, topics }
    }
}

impl Topic {
    fn info(&self, stream: u32, id: u32) -> TopicInfo {
        TopicInfo {
            stream,
            id,
            name: Arc::clone(&self.record.name),
            created_us: self.record.created_us,
            partitions: self.partitions.iter().map(|record| record.created_us).collect(),
            options: Arc::clone(&self.record.options),
        }
    }
}
