//! Partition placement: which shard owns a partition.
//!
//! The owner is `(hash(stream, topic) + partition) mod shards`. The partitions of a topic therefore
//! spread evenly over consecutive shards, and different topics start at different shards. Ids are
//! numeric, so renaming moves nothing. The owner is not stored: an engine that is opened with a
//! different number of shards computes different owners.

use std::fmt;

use corelog_format::checksum::xxh3;

/// Identifies a partition by its stream, topic and partition ids. The catalog assigns these
/// densely, starting at 0.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct PartitionId {
    /// The stream.
    pub stream: u32,
    /// The topic within the stream.
    pub topic: u32,
    /// The partition within the topic.
    pub partition: u32,
}

impl PartitionId {
    /// The partition `partition` of topic `topic` of stream `stream`.
    pub const fn new(stream: u32, topic: u32, partition: u32) -> Self {
        PartitionId { stream, topic, partition }
    }

    /// The index of the shard that owns the partition, in an engine with `shards` shards (at least 1).
    pub fn owner(self, shards: usize) -> usize {
        let mut ids = [0; 8];
        ids[..4].copy_from_slice(&self.stream.to_le_bytes());
        ids[4..].copy_from_slice(&self.topic.to_le_bytes());
        let shards = shards as u64;
        // Each term is reduced before the addition, so the sum cannot overflow.
        ((xxh3(&ids) % shards + u64::from(self.partition) % shards) % shards) as usize
    }
}

impl fmt::Display for PartitionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "stream {}, topic {}, partition {}", self.stream, self.topic, self.partition)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The mapping should not change between versions. A change would not break the engine, because
    /// the mapping is not stored, but it would surprise users who rely on it to serve each
    /// connection on the core that owns its partition.
    #[test]
    fn the_mapping_from_partitions_to_shards_matches_its_golden_values() {
        let golden = [
            ((0, 0, 0), 7, 3),
            ((0, 0, 1), 7, 4),
            ((0, 1, 0), 7, 5),
            ((1, 0, 0), 7, 0),
            ((1, 2, 3), 16, 3),
            ((1_048_575, 4_095, 999_999), 64, 19),
            ((u32::MAX, u32::MAX, u32::MAX), 1_000_000_007, 251_026_349),
        ];
        for ((stream, topic, partition), shards, owner) in golden {
            let id = PartitionId::new(stream, topic, partition);
            assert_eq!(id.owner(shards), owner, "{id} of {shards}");
        }
    }

    #[test]
    fn partitions_of_a_topic_are_assigned_round_robin() {
        for shards in [1, 2, 3, 8, 64] {
            let first = PartitionId::new(3, 9, 0).owner(shards);
            for partition in 0..200 {
                let owner = PartitionId::new(3, 9, partition).owner(shards);
                assert_eq!(owner, (first + partition as usize) % shards);
            }
            let last = PartitionId::new(3, 9, u32::MAX).owner(shards);
            assert_eq!(last, (first + u32::MAX as usize) % shards);
        }
    }

    /// Single-partition topics are common, and must load all shards evenly: every shard must be
    /// within 20 % of its fair share. For comparison, three standard deviations of a random
    /// assignment are at most 6 % at these sizes.
    #[test]
    fn single_partition_topics_spread_evenly_over_shards() {
        for shards in [2, 3, 8, 16] {
            let mut load = vec![0_usize; shards];
            let topics = 40_u32;
            for stream in 0..1000 {
                for topic in 0..topics {
                    load[PartitionId::new(stream, topic, 0).owner(shards)] += 1;
                }
            }
            let share = 1000 * topics as usize / shards;
            for (shard, &load) in load.iter().enumerate() {
                assert!(load.abs_diff(share) * 5 < share, "shard {shard} of {shards}: {load}");
            }
        }
    }
}
