//! Encodes streams, topics, partitions and consumer groups.

use super::{put_length_prefixed, put_name, put_u32, put_u64};
use corelog::PartitionId;
use corelog::internal::{
    Assignment, GroupInfo, LogSize, MemberInfo, OptionKeys, StreamInfo, TopicInfo,
};

/// The total bytes and messages of a stream or topic.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct UsageTotals {
    pub(crate) bytes: u64,
    pub(crate) messages: u64,
}

impl UsageTotals {
    /// Adds a partition's statistics to the totals.
    pub(crate) fn add(&mut self, stats: &LogSize) {
        self.bytes += stats.bytes;
        self.messages += stats.messages;
    }
}

/// Encodes a stream and its topic count. A reply for a single stream lists the topics next.
pub(crate) fn encode_stream(
    out: &mut Vec<u8>,
    info: &StreamInfo,
    topics: u32,
    totals: UsageTotals,
) {
    put_u32(out, info.id);
    put_u64(out, info.created_us);
    put_u32(out, topics);
    put_u64(out, totals.bytes);
    put_u64(out, totals.messages);
    put_name(out, &info.name);
    // Streams have no options.
    put_u32(out, 0);
}

/// Encodes a topic, without its partitions.
pub(crate) fn encode_topic_header(
    out: &mut Vec<u8>,
    keys: OptionKeys,
    info: &TopicInfo,
    totals: UsageTotals,
) {
    let config = info.options.config();
    let expiry = config.message_expiry.map_or(u64::MAX, |expiry| expiry.as_micros() as u64);
    put_u32(out, info.id);
    put_u64(out, info.created_us);
    put_u32(out, u32::try_from(info.partitions.len()).expect("a million at most"));
    put_u64(out, expiry);
    out.push(config.compression_algorithm.code());
    put_u64(out, config.max_topic_size.unwrap_or(u64::MAX));
    put_u64(out, totals.bytes);
    put_u64(out, totals.messages);
    put_name(out, &info.name);
    let (explicit, derived) = info.options.blocks(keys);
    put_length_prefixed(out, &explicit);
    put_length_prefixed(out, &derived);
}

/// Encodes a partition. `stats` is `None` if it was just created, or is not served.
pub(crate) fn encode_partition(
    out: &mut Vec<u8>,
    id: u32,
    created_us: u64,
    stats: Option<&LogSize>,
) {
    put_u32(out, id);
    put_u64(out, created_us);
    put_u32(out, stats.map_or(0, |f| u32::try_from(f.segments).unwrap_or(u32::MAX)));
    put_u64(out, stats.and_then(|f| f.last_offset).unwrap_or(0));
    put_u64(out, stats.map_or(0, |f| f.bytes));
    put_u64(out, stats.map_or(0, |f| f.messages));
}

/// Encodes the confirmation of a stored batch: its partition and its first offset.
pub(crate) fn encode_send_confirmation(partition: PartitionId, base_offset: u64) -> Vec<u8> {
    let mut out = Vec::with_capacity(24);
    for number in [1, partition.stream, partition.topic, partition.partition] {
        put_u32(&mut out, number);
    }
    put_u64(&mut out, base_offset);
    out
}

/// Encodes a consumer group, without its members.
pub(crate) fn encode_group(out: &mut Vec<u8>, info: &GroupInfo, partitions: u32, members: usize) {
    put_u32(out, info.id);
    put_u32(out, partitions);
    put_u32(out, u32::try_from(members).unwrap_or(u32::MAX));
    put_name(out, &info.name);
}

/// Encodes the members of a group, which follow the output of [`encode_group`].
pub(crate) fn encode_group_members(out: &mut Vec<u8>, members: &[MemberInfo]) {
    for member in members {
        put_u32(out, member.id);
        put_partitions(out, &member.partitions);
    }
}

/// Encodes the partitions that are assigned to a member.
pub(crate) fn encode_assignment(out: &mut Vec<u8>, assignment: &Assignment) {
    put_u64(out, assignment.generation);
    put_partitions(out, &assignment.partitions);
}

fn put_partitions(out: &mut Vec<u8>, partitions: &[u32]) {
    put_u32(out, u32::try_from(partitions.len()).expect("a million at most"));
    partitions.iter().for_each(|partition| put_u32(out, *partition));
}
