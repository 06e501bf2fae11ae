//! Converts between the engine's ids and the keys of the catalog's rows.

use corelog_format::catalog::{GroupKey, PartitionKey, TopicKey};
use corelog_shard::PartitionId;

use crate::groups::GroupId;

pub(super) fn pack_topic(stream: u32, topic: u32) -> u32 {
    TopicKey { stream, topic }.pack()
}

pub(super) fn pack_partition(id: PartitionId) -> u64 {
    let PartitionId { stream, topic, partition } = id;
    PartitionKey { topic: TopicKey { stream, topic }, partition }.pack()
}

/// Ignores the excess bits of an invalid key. Loading the model detects one by counting each topic's
/// partitions.
pub(super) fn unpack_partition(key: u64) -> PartitionId {
    let PartitionKey { topic: TopicKey { stream, topic }, partition } = PartitionKey::unpack(key);
    PartitionId { stream, topic, partition }
}

pub(super) fn pack_group(stream: u32, topic: u32, group: u32) -> u64 {
    GroupKey { topic: TopicKey { stream, topic }, group }.pack()
}

pub(super) fn unpack_group(key: u64) -> GroupId {
    let GroupKey { topic: TopicKey { stream, topic }, group } = GroupKey::unpack(key);
    GroupId { stream, topic, group }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_largest_ids_round_trip_through_their_keys() {
        for id in [
            PartitionId::new(0, 0, 0),
            PartitionId::new(1, 2, 3),
            PartitionId::new(1_048_575, 4_095, 999_999),
        ] {
            assert_eq!(unpack_partition(pack_partition(id)), id);
            let TopicKey { stream, topic } = TopicKey::unpack(pack_topic(id.stream, id.topic));
            assert_eq!((stream, topic), (id.stream, id.topic));
            let group = GroupId::new(stream, topic, u32::MAX);
            assert_eq!(unpack_group(pack_group(stream, topic, u32::MAX)), group);
        }
        assert_eq!(pack_partition(PartitionId::new(1, 2, 3)), 0x1_0020_0003);
    }
}
