//! Metrics for consumer lag, and for the bytes that it blocks retention from deleting.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, HashMap};

use corelog::PartitionId;
use corelog::consumers::{ConsumerKey, ConsumerKind};
use corelog::internal::ShardStats;
use corelog::stats::EngineStats;
use corelog::streams::Catalog;

use super::metric_families::{MetricDescriptor, MetricFamilies};

const LAG: MetricDescriptor = (
    "corelog_broker_consumer_lag_messages",
    "Retained messages of a partition that a consumer or group has not read.",
);
const GROUP_LAG: MetricDescriptor = (
    "corelog_broker_group_lag_messages",
    "Retained messages of a topic that a group has not read.",
);
const GROUP_INFO: MetricDescriptor =
    ("corelog_broker_group_info", "Always 1; the labels map a group's ids to names.");
const RETENTION_HELD_BYTES: MetricDescriptor = (
    "corelog_broker_retention_held_bytes",
    "Bytes that retention would delete if consumers had read them.",
);

const LAG_SERIES_PER_SHARD_MAX: usize = 1024;

/// Maps `(stream id, topic id)` to the `(group id, total lag in messages)` of each of the topic's
/// groups.
type GroupLagTotalsByTopic = HashMap<(u32, u32), Vec<(u32, u64)>>;

pub(super) fn set_lag_metrics(families: &MetricFamilies, catalog: &Catalog, stats: &EngineStats) {
    let mut totals = GroupLagTotalsByTopic::new();
    for stream in catalog.streams() {
        for topic in catalog.topics(stream.id).unwrap_or_default() {
            let groups = catalog.groups(stream.id, topic.id).unwrap_or_default();
            totals.insert((stream.id, topic.id), groups.iter().map(|it| (it.id, 0)).collect());
            for group in &groups {
                let ids = [stream.id, topic.id, group.id].map(|id| id.to_string());
                let labels = [
                    ("stream", &*ids[0]),
                    ("topic", &ids[1]),
                    ("id", &ids[2]),
                    ("stream_name", &stream.name),
                    ("topic_name", &topic.name),
                    ("group_name", &group.name),
                ];
                families.set(GROUP_INFO, &labels, 1);
            }
        }
    }
    for shard in &stats.shards {
        let holds = shard.partitions.iter().filter_map(|(_, partition)| partition.retention_hold);
        let held = holds.map(|hold| hold.bytes).sum();
        families.set(RETENTION_HELD_BYTES, &[("shard", &shard.shard.to_string())], held);
        for (Reverse(messages), at, key) in
            collect_largest_lags_and_group_totals(shard, &mut totals)
        {
            let ids = [at.stream, at.topic, at.partition, key.id].map(|id| id.to_string());
            let kind = if key.kind == ConsumerKind::Consumer { "consumer" } else { "group" };
            let labels = [
                ("stream", &*ids[0]),
                ("topic", &ids[1]),
                ("partition", &ids[2]),
                ("kind", kind),
                ("id", &ids[3]),
            ];
            families.set(LAG, &labels, messages);
        }
    }
    for ((stream, topic), groups) in totals {
        for (id, total) in groups {
            let [stream, topic, id] = [stream, topic, id].map(|id| id.to_string());
            families.set(GROUP_LAG, &[("stream", &stream), ("topic", &topic), ("id", &id)], total);
        }
    }
}

/// Returns the largest lags of a shard, and adds the lags of all its groups to `totals`. A group
/// reads every partition of its topic, so it lags by the whole partition until it stores an offset
/// there.
fn collect_largest_lags_and_group_totals(
    shard: &ShardStats,
    totals: &mut GroupLagTotalsByTopic,
) -> BinaryHeap<(Reverse<u64>, PartitionId, ConsumerKey)> {
    let stored: HashMap<_, _> =
        shard.groups.iter().map(|lag| ((lag.partition, lag.consumer.id), lag.messages)).collect();
    let consumers = shard.consumers.iter().filter(|it| it.consumer.kind == ConsumerKind::Consumer);
    let mut largest: BinaryHeap<_> =
        consumers.map(|lag| (Reverse(lag.messages), lag.partition, lag.consumer)).collect();
    for (at, partition) in &shard.partitions {
        for (group, total) in totals.get_mut(&(at.stream, at.topic)).into_iter().flatten() {
            let messages = *stored.get(&(*at, *group)).unwrap_or(&partition.readable_messages);
            *total += messages;
            largest.push((Reverse(messages), *at, ConsumerKey::group(*group)));
            if largest.len() > LAG_SERIES_PER_SHARD_MAX {
                largest.pop();
            }
        }
    }
    largest
}
