//! The keys of the catalog's rows. Ids are packed into integers so that a topic's partitions are
//! adjacent.

use corelog_shard::PartitionId;

/// The number of bits for a topic id, which is below 4,096.
const TOPIC_BITS: u32 = 12;
/// The number of bits for a partition id. Of the 1,048,576 values, 1,000,000 are used.
const PARTITION_BITS: u32 = 20;

/// `stream << 12 | topic`.
pub(super) fn pack_topic(stream: u32, topic: u32) -> u32 {
    stream << TOPIC_BITS | topic
}

/// Unpacks a topic's key into the stream and topic ids.
pub(super) fn unpack_stream_and_topic_ids(key: u32) -> (u32, u32) {
    (key >> TOPIC_BITS, key & ((1 << TOPIC_BITS) - 1))
}

/// `stream << 32 | topic << 20 | partition`.
pub(super) fn pack_partition(id: PartitionId) -> u64 {
    u64::from(pack_topic(id.stream, id.topic)) << PARTITION_BITS | u64::from(id.partition)
}

/// Unpacks a partition's key.
pub(super) fn unpack_partition(key: u64) -> PartitionId {
    // A valid key has 52 bits, and higher bits are ignored. Loading the model detects an invalid
    // key by counting each topic's partitions.
    let (stream, topic) = unpack_stream_and_topic_ids((key >> PARTITION_BITS) as u32);
    PartitionId { stream, topic, partition: (key & ((1 << PARTITION_BITS) - 1)) as u32 }
}

/// `stream << 44 | topic << 32 | group`.
pub(super) fn pack_group(stream: u32, topic_id: u32, group: u32) -> u64 {
    u64::from(pack_topic(stream, topic_id)) << 32 | u64::from(group)
}

/// Unpacks a group's key into the stream, topic and group ids.
pub(super) fn unpack_stream_topic_group_ids(key: u64) -> (u32, u32, u32) {
    let (stream, topic) = unpack_stream_and_topic_ids((key >> 32) as u32);
    (stream, topic, key as u32)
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
            assert_eq!(
                unpack_stream_and_topic_ids(pack_topic(id.stream, id.topic)),
                (id.stream, id.topic)
            );
            let ids = (id.stream, id.topic, u32::MAX);
            assert_eq!(unpack_stream_topic_group_ids(pack_group(ids.0, ids.1, ids.2)), ids);
        }
        assert_eq!(pack_partition(PartitionId::new(1, 2, 3)), 0x1_0020_0003);
    }
}
