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
use corelog::internal::LogSize;
use corelog::streams::Catalog;

use super::metric_families::{MetricDescriptor, MetricFamilies};
use super::traffic::{TopicKey, Traffic};
use crate::shared_state::SharedState;

const INFO: MetricDescriptor =
    ("corelog_broker_topic_info", "Always 1; the labels map a topic's ids to names.");
const LOG_BYTES: MetricDescriptor = (
    "corelog_broker_topic_log_bytes",
    "Bytes of a topic's retained batches, whether in segments, the journal or the object store.",
);
const DISK_BYTES: MetricDescriptor = (
    "corelog_broker_topic_disk_bytes",
    "Bytes of a topic's local segment files, including preallocated space.",
);
const UNMEASURED: MetricDescriptor = (
    "corelog_broker_topic_unmeasured_partitions",
    "Partitions that a topic's sizes leave out, wholly or in part.",
);
const MESSAGES_IN: MetricDescriptor = (
    "corelog_broker_topic_messages_in_total",
    "Messages of a topic that this broker has accepted from producers.",
);
const BYTES_IN: MetricDescriptor = (
    "corelog_broker_topic_bytes_in_total",
    "Bytes of a topic's batches that this broker has accepted from producers.",
);
const MESSAGES_OUT: MetricDescriptor = (
    "corelog_broker_topic_messages_out_total",
    "Messages of a topic that this broker has returned to consumers.",
);
const BYTES_OUT: MetricDescriptor = (
    "corelog_broker_topic_bytes_out_total",
    "Bytes of a topic's batches that this broker has returned to consumers.",
);
const AGGREGATED: MetricDescriptor = (
    "corelog_broker_topics_aggregated",
    "Topics whose size or traffic is counted under topic=\"other\".",
);

/// Topics are ranked by their traffic with exponential decay: past bytes count half after this
/// time.
const TRAFFIC_RANKING_HALF_LIFE: Duration = Duration::from_secs(300);
const OTHER_LABELS: [(&str, &str); 2] = [("stream", "other"), ("topic", "other")];

/// The per-topic state that is kept between scrapes.
#[derive(Default)]
pub(super) struct TopicMetrics {
    topics: BTreeMap<TopicKey, TopicMetricsEntry>,
    /// The traffic of topics while they had no series of their own.
    traffic_without_own_series: Traffic,
    last_scrape: Option<Instant>,
}

#[derive(Default)]
struct TopicMetricsEntry {
    stream_name: Arc<str>,
    name: Arc<str>,
    partition_count: u64,
    size: TopicSize,
    size_rank: TopicRank,
    /// The topic's traffic while it had its own series.
    traffic: Traffic,
    traffic_rank: TopicRank,
}

#[derive(Clone, Copy, Default)]
struct TopicSize {
    log_bytes: u64,
    disk_bytes: u64,
    partitions_of_unknown_size: u64,
}

#[derive(Default)]
struct TopicRank {
    size_or_traffic_score: u64,
    /// Whether the topic has its own series. `None` until its first scrape.
    has_own_series: Option<bool>,
}

impl TopicMetrics {
    /// Collects the traffic that the shards have counted, and sets the series. `partition_stats` is
    /// sorted, and is `None` if a shard has not responded.
    pub(super) fn update_and_export(
        &mut self,
        families: &MetricFamilies,
        catalog: &Catalog,
        shared: &SharedState,
        partition_stats: Option<&[(PartitionId, LogSize)]>,
    ) {
        // Collect the traffic before reading the catalog, so that a topic missing from the catalog
        // is known to be deleted.
        let mut recent = BTreeMap::<TopicKey, Traffic>::new();
        for (key, traffic) in shared.counters.iter().flat_map(|shard| shard.topic_traffic.take()) {
            *recent.entry(key).or_default() += traffic;
        }
        self.sync_with_catalog(catalog);
        let listed_max = shared.max_topics_in_metrics.unwrap_or(0);
        self.update_sizes(partition_stats, listed_max);
        self.update_traffic(&recent, Instant::now(), listed_max);
        self.export_series(families, partition_stats.is_some());
    }

    /// Adds new topics, renames existing ones and forgets deleted ones.
    fn sync_with_catalog(&mut self, catalog: &Catalog) {
        let mut before = std::mem::take(&mut self.topics);
        for stream in catalog.streams() {
            for info in catalog.topics(stream.id).unwrap_or_default() {
                let key =
                    TopicKey { stream: stream.id, topic: info.id, created_us: info.created_us };
                let topic = TopicMetricsEntry {
                    stream_name: Arc::clone(&stream.name),
                    name: info.name,
                    partition_count: info.partitions.len() as u64,
                    ..before.remove(&key).unwrap_or_default()
                };
                self.topics.insert(key, topic);
            }
        }
    }

    fn update_sizes(
        &mut self,
        partition_stats: Option<&[(PartitionId, LogSize)]>,
        listed_max: usize,
    ) {
        let all = partition_stats.unwrap_or_default();
        for (key, topic) in &mut self.topics {
            let ids = (key.stream, key.topic);
            let first = all.partition_point(|(id, _)| (id.stream, id.topic) < ids);
            let own = all[first..].iter().take_while(|(id, _)| (id.stream, id.topic) == ids);
            let mut size = TopicSize {
                partitions_of_unknown_size: topic.partition_count,
                ..TopicSize::default()
            };
            for (_, partition) in own {
                size.log_bytes += partition.bytes;
                size.disk_bytes += partition.disk_bytes;
                size.partitions_of_unknown_size = size
                    .partitions_of_unknown_size
                    .saturating_sub((partition.unmeasured_segments == 0).into());
            }
            topic.size = size;
            if partition_stats.is_some() {
                topic.size_rank.size_or_traffic_score = size.disk_bytes;
            }
        }
        give_top_ranked_own_series(
            self.topics.values_mut().map(|topic| &mut topic.size_rank),
            listed_max,
        );
    }

    fn update_traffic(
        &mut self,
        recent: &BTreeMap<TopicKey, Traffic>,
        now: Instant,
        listed_max: usize,
    ) {
        let elapsed = self.last_scrape.replace(now).map_or(Duration::ZERO, |before| now - before);
        let decay = 0.5_f64.powf(elapsed.div_duration_f64(TRAFFIC_RANKING_HALF_LIFE));
        let mut was_aggregated = Vec::with_capacity(self.topics.len());
        for (key, TopicMetricsEntry { traffic_rank: rank, .. }) in &mut self.topics {
            let bytes = recent.get(key).map_or(0, |it| it.bytes_in + it.bytes_out);
            rank.size_or_traffic_score = (rank.size_or_traffic_score as f64 * decay) as u64 + bytes;
            was_aggregated.push(rank.has_own_series == Some(false));
        }
        give_top_ranked_own_series(
            self.topics.values_mut().map(|topic| &mut topic.traffic_rank),
            listed_max,
        );
        for ((key, topic), was_aggregated) in self.topics.iter_mut().zip(was_aggregated) {
            // Prometheus's `rate()` misses the first value of a series. A topic that leaves `other`
            // therefore counts in its own series only from the next scrape.
            let is_own = topic.traffic_rank.has_own_series == Some(true) && !was_aggregated;
            let total =
                if is_own { &mut topic.traffic } else { &mut self.traffic_without_own_series };
            *total += recent.get(key).copied().unwrap_or_default();
        }
    }

    fn export_series(&self, families: &MetricFamilies, has_sizes: bool) {
        let put_size = |labels: &[(&'static str, &str)], size: TopicSize| {
            families.set(UNMEASURED, labels, size.partitions_of_unknown_size);
            if has_sizes {
                families.set(LOG_BYTES, labels, size.log_bytes);
                families.set(DISK_BYTES, labels, size.disk_bytes);
            }
        };
        let put_traffic = |labels: &[(&'static str, &str)], traffic: Traffic| {
            families.set(MESSAGES_IN, labels, traffic.messages_in);
            families.set(BYTES_IN, labels, traffic.bytes_in);
            families.set(MESSAGES_OUT, labels, traffic.messages_out);
            families.set(BYTES_OUT, labels, traffic.bytes_out);
        };
        let put_info = |[stream, topic]: [(&'static str, &str); 2], names: [&str; 2]| {
            let labels = [stream, topic, ("stream_name", names[0]), ("topic_name", names[1])];
            families.set(INFO, &labels, 1);
        };
        let mut other = TopicSize::default();
        let mut without_size = 0;
        let mut without_traffic = 0;
        for (key, topic) in &self.topics {
            let ids = [key.stream, key.topic].map(|id| id.to_string());
            let labels = [("stream", &*ids[0]), ("topic", &*ids[1])];
            let [has_size, has_traffic] = [&topic.size_rank, &topic.traffic_rank]
                .map(|rank| rank.has_own_series == Some(true));
            if has_size {
                put_size(&labels, topic.size);
            } else {
                other.log_bytes += topic.size.log_bytes;
                other.disk_bytes += topic.size.disk_bytes;
                other.partitions_of_unknown_size += topic.size.partitions_of_unknown_size;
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
        put_traffic(&OTHER_LABELS, self.traffic_without_own_series);
        // Empty names cannot collide with a real topic.
        put_info(OTHER_LABELS, ["", ""]);
        families.set(AGGREGATED, &[("what", "size")], without_size);
        families.set(AGGREGATED, &[("what", "traffic")], without_traffic);
    }
}

/// Gives the `max` topics with the highest scores their own series. The score of a topic that
/// already has its own series counts double, so that similar topics do not keep swapping.
fn give_top_ranked_own_series<'a>(ranks: impl Iterator<Item = &'a mut TopicRank>, max: usize) {
    let mut ranks = Vec::from_iter(ranks);
    ranks.sort_by_key(|rank| match rank.has_own_series {
        Some(true) => Reverse((rank.size_or_traffic_score.saturating_mul(2), true)),
        _ => Reverse((rank.size_or_traffic_score, false)),
    });
    for (position, rank) in ranks.into_iter().enumerate() {
        rank.has_own_series = Some(position < max);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_topic_that_becomes_busiest_gets_its_own_series_and_its_old_counts_stay_aggregated() {
        let keys = [0, 1].map(|topic| TopicKey { stream: 0, topic, created_us: 1 });
        let mut all = TopicMetrics::default();
        let mut now = Instant::now();
        all.topics.extend(keys.map(|key| (key, TopicMetricsEntry::default())));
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
            now += TRAFFIC_RANKING_HALF_LIFE * half_lives;
            let recent = keys.into_iter().zip(bytes.map(|bytes| Traffic::from_send(1, bytes)));
            all.update_traffic(&recent.collect(), now, 1);
            let topics = keys.map(|key| &all.topics[&key]);
            assert_eq!(
                topics.map(|it| it.traffic_rank.has_own_series),
                [0, 1].map(|it| Some(it == listed))
            );
            let [first, second] = topics.map(|it| it.traffic.bytes_in);
            assert_eq!([first, second, all.traffic_without_own_series.bytes_in], counters);
        }
    }
}
