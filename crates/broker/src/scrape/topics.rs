//! The size and the traffic of each topic, in a bounded number of series.
//!
//! The largest topics have their own size series, and the busiest their own traffic series. All
//! others share the series `other`. When a topic gains or loses its own series, the traffic that
//! was already counted is not moved, so no counter decreases.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use corelog::PartitionId;
use corelog::stats::Figures;
use corelog::streams::Catalog;

use super::metric_families::{Metric, MetricFamilies, MetricKind};
use super::traffic::{TopicKey, Traffic};
use crate::shared_state::SharedState;

const INFO: Metric = (
    "corelog_broker_topic_info",
    MetricKind::Gauge,
    "Always 1; the labels map a topic's ids to names.",
);
const LOG_BYTES: Metric = (
    "corelog_broker_topic_log_bytes",
    MetricKind::Gauge,
    "Bytes of a topic's retained batches, whether in segments, the journal or the object store.",
);
const DISK_BYTES: Metric = (
    "corelog_broker_topic_disk_bytes",
    MetricKind::Gauge,
    "Bytes of a topic's local segment files, including preallocated space.",
);
const UNMEASURED: Metric = (
    "corelog_broker_topic_unmeasured_partitions",
    MetricKind::Gauge,
    "Partitions that a topic's sizes leave out, wholly or in part.",
);
const MESSAGES_IN: Metric = (
    "corelog_broker_topic_messages_in_total",
    MetricKind::Counter,
    "Messages of a topic that this broker has accepted from producers.",
);
const BYTES_IN: Metric = (
    "corelog_broker_topic_bytes_in_total",
    MetricKind::Counter,
    "Bytes of a topic's batches that this broker has accepted from producers.",
);
const MESSAGES_OUT: Metric = (
    "corelog_broker_topic_messages_out_total",
    MetricKind::Counter,
    "Messages of a topic that this broker has returned to consumers.",
);
const BYTES_OUT: Metric = (
    "corelog_broker_topic_bytes_out_total",
    MetricKind::Counter,
    "Bytes of a topic's batches that this broker has returned to consumers.",
);
const AGGREGATED: Metric = (
    "corelog_broker_topics_aggregated",
    MetricKind::Gauge,
    "Topics whose size or traffic is counted under topic=\"other\".",
);

/// Topics are ranked by their traffic with exponential decay: past bytes count half after this
/// time.
const HALF_LIFE: Duration = Duration::from_secs(300);
const OTHER_LABELS: [(&str, &str); 2] = [("stream", "other"), ("topic", "other")];

/// The per-topic state that is kept between scrapes.
#[derive(Default)]
pub(super) struct TopicMetrics {
    topics: BTreeMap<TopicKey, TopicState>,
    /// The traffic of topics while they had no series of their own.
    other: Traffic,
    last_scrape: Option<Instant>,
}

#[derive(Default)]
struct TopicState {
    stream_name: Arc<str>,
    name: Arc<str>,
    partitions: u64,
    size: TopicSize,
    by_size: Rank,
    /// The topic's traffic while it had its own series.
    traffic: Traffic,
    by_traffic: Rank,
}

#[derive(Clone, Copy, Default)]
struct TopicSize {
    log_bytes: u64,
    disk_bytes: u64,
    unmeasured: u64,
}

#[derive(Default)]
struct Rank {
    weight: u64,
    /// Whether the topic has its own series. `None` until its first scrape.
    is_listed: Option<bool>,
}

impl TopicMetrics {
    /// Collects the traffic that the shards have counted, and sets the series. `partition_stats` is
    /// sorted, and is `None` if a shard has not responded.
    pub(super) fn put(
        &mut self,
        families: &MetricFamilies,
        catalog: &Catalog,
        shared: &SharedState,
        partition_stats: Option<&[(PartitionId, Figures)]>,
    ) {
        // Collect the traffic before reading the catalog, so that a topic missing from the catalog
        // is known to be deleted.
        let mut recent = BTreeMap::<TopicKey, Traffic>::new();
        for (key, traffic) in shared.counters.iter().flat_map(|shard| shard.topics.take()) {
            *recent.entry(key).or_default() += traffic;
        }
        self.sync_with_catalog(catalog);
        let listed_max = shared.metrics_topics.unwrap_or(0);
        self.update_sizes(partition_stats, listed_max);
        self.update_traffic(&recent, Instant::now(), listed_max);
        self.put_series(families, partition_stats.is_some());
    }

    /// Adds new topics, renames existing ones and forgets deleted ones.
    fn sync_with_catalog(&mut self, catalog: &Catalog) {
        let mut before = std::mem::take(&mut self.topics);
        for stream in catalog.streams() {
            for info in catalog.topics(stream.id).unwrap_or_default() {
                let key =
                    TopicKey { stream: stream.id, topic: info.id, created_us: info.created_us };
                let topic = TopicState {
                    stream_name: Arc::clone(&stream.name),
                    name: info.name,
                    partitions: info.partitions.len() as u64,
                    ..before.remove(&key).unwrap_or_default()
                };
                self.topics.insert(key, topic);
            }
        }
    }

    fn update_sizes(
        &mut self,
        partition_stats: Option<&[(PartitionId, Figures)]>,
        listed_max: usize,
    ) {
        let all = partition_stats.unwrap_or_default();
        for (key, topic) in &mut self.topics {
            let ids = (key.stream, key.topic);
            let first = all.partition_point(|(id, _)| (id.stream, id.topic) < ids);
            let own = all[first..].iter().take_while(|(id, _)| (id.stream, id.topic) == ids);
            let mut size = TopicSize { unmeasured: topic.partitions, ..TopicSize::default() };
            for (_, partition) in own {
                size.log_bytes += partition.bytes;
                size.disk_bytes += partition.disk_bytes;
                size.unmeasured =
                    size.unmeasured.saturating_sub((partition.unmeasured_segments == 0).into());
            }
            topic.size = size;
            if partition_stats.is_some() {
                topic.by_size.weight = size.disk_bytes;
            }
        }
        select_heaviest(self.topics.values_mut().map(|topic| &mut topic.by_size), listed_max);
    }

    fn update_traffic(
        &mut self,
        recent: &BTreeMap<TopicKey, Traffic>,
        now: Instant,
        listed_max: usize,
    ) {
        let elapsed = self.last_scrape.replace(now).map_or(Duration::ZERO, |before| now - before);
        let decay = 0.5_f64.powf(elapsed.div_duration_f64(HALF_LIFE));
        let mut was_aggregated = Vec::with_capacity(self.topics.len());
        for (key, TopicState { by_traffic: rank, .. }) in &mut self.topics {
            let bytes = recent.get(key).map_or(0, |it| it.bytes_in + it.bytes_out);
            rank.weight = (rank.weight as f64 * decay) as u64 + bytes;
            was_aggregated.push(rank.is_listed == Some(false));
        }
        select_heaviest(self.topics.values_mut().map(|topic| &mut topic.by_traffic), listed_max);
        for ((key, topic), was_aggregated) in self.topics.iter_mut().zip(was_aggregated) {
            // Prometheus's `rate()` misses the first value of a series. A topic that leaves `other`
            // therefore counts in its own series only from the next scrape.
            let is_own = topic.by_traffic.is_listed == Some(true) && !was_aggregated;
            let total = if is_own { &mut topic.traffic } else { &mut self.other };
            *total += recent.get(key).copied().unwrap_or_default();
        }
    }

    fn put_series(&self, families: &MetricFamilies, has_sizes: bool) {
        let put_size = |labels: &[(&'static str, &str)], size: TopicSize| {
            families.put(UNMEASURED, labels, size.unmeasured);
            if has_sizes {
                families.put(LOG_BYTES, labels, size.log_bytes);
                families.put(DISK_BYTES, labels, size.disk_bytes);
            }
        };
        let put_traffic = |labels: &[(&'static str, &str)], traffic: Traffic| {
            families.put(MESSAGES_IN, labels, traffic.messages_in);
            families.put(BYTES_IN, labels, traffic.bytes_in);
            families.put(MESSAGES_OUT, labels, traffic.messages_out);
            families.put(BYTES_OUT, labels, traffic.bytes_out);
        };
        let put_info = |[stream, topic]: [(&'static str, &str); 2], names: [&str; 2]| {
            let labels = [stream, topic, ("stream_name", names[0]), ("topic_name", names[1])];
            families.put(INFO, &labels, 1);
        };
        let (mut other, mut without_size, mut without_traffic) = (TopicSize::default(), 0, 0);
        for (key, topic) in &self.topics {
            let ids = [key.stream, key.topic].map(|id| id.to_string());
            let labels = [("stream", &*ids[0]), ("topic", &*ids[1])];
            let [has_size, has_traffic] =
                [&topic.by_size, &topic.by_traffic].map(|rank| rank.is_listed == Some(true));
            if has_size {
                put_size(&labels, topic.size);
            } else {
                other.log_bytes += topic.size.log_bytes;
                other.disk_bytes += topic.size.disk_bytes;
                other.unmeasured += topic.size.unmeasured;
                without_size += 1;
            }
            if has_traffic {
                put_traffic(&labels, topic.traffic);
            } else {
                without_traffic += 1;
            }
            if has_size || has_traffic {
                put_info(labels, [&topic.stream_name, &topic.name]);
            }
        }
        put_size(&OTHER_LABELS, other);
        put_traffic(&OTHER_LABELS, self.other);
        // Empty names cannot collide with a real topic.
        put_info(OTHER_LABELS, ["", ""]);
        families.put(AGGREGATED, &[("what", "size")], without_size);
        families.put(AGGREGATED, &[("what", "traffic")], without_traffic);
    }
}

/// Gives the `max` topics with the highest scores their own series. The score of a topic that
/// already has its own series counts double, so that similar topics do not keep swapping.
fn select_heaviest<'a>(ranks: impl Iterator<Item = &'a mut Rank>, max: usize) {
    let mut ranks = Vec::from_iter(ranks);
    ranks.sort_by_key(|rank| match rank.is_listed {
        Some(true) => Reverse((rank.weight.saturating_mul(2), true)),
        _ => Reverse((rank.weight, false)),
    });
    for (position, rank) in ranks.into_iter().enumerate() {
        rank.is_listed = Some(position < max);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_busier_topic_gets_its_own_series_without_moving_past_counts() {
        let keys = [0, 1].map(|topic| TopicKey { stream: 0, topic, created_us: 1 });
        let (mut all, mut now) = (TopicMetrics::default(), Instant::now());
        all.topics.extend(keys.map(|key| (key, TopicState::default())));
        // The columns are: half-lives since the last scrape, each topic's new bytes, the topic that
        // is expected to have its own series, and the expected counters of both topics and of the
        // aggregate series.
        for (half_lives, bytes, listed, counters) in [
            (0, [100, 50], 0, [100, 0, 50]),
            (0, [0, 150], 0, [100, 0, 200]),
            (0, [1, 100], 1, [100, 0, 301]),
            (0, [0, 7], 1, [100, 7, 301]),
            (10, [5, 0], 0, [100, 7, 306]),
            (0, [5, 0], 0, [105, 7, 306]),
        ] {
            now += HALF_LIFE * half_lives;
            let recent = keys.into_iter().zip(bytes.map(|bytes| Traffic::from_send(1, bytes)));
            all.update_traffic(&recent.collect(), now, 1);
            let topics = keys.map(|key| &all.topics[&key]);
            assert_eq!(
                topics.map(|it| it.by_traffic.is_listed),
                [0, 1].map(|it| Some(it == listed))
            );
            let [first, second] = topics.map(|it| it.traffic.bytes_in);
            assert_eq!([first, second, all.other.bytes_in], counters);
        }
    }
}
