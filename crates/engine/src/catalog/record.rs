//! Encodes and validates the catalog's records. [`corelog_format::catalog`] defines their layouts.

use std::sync::Arc;
use std::time::Duration;

use corelog_format::catalog::topic::{
    FLAG_ENFORCE_FSYNC, FLAG_EXACT_SIZE_RETENTION, FLAG_PREALLOCATE, FLAG_ROLL_BY_AGE,
    FLAG_VERIFY_READS,
};
use corelog_format::catalog::{
    FieldLayout, HOLDING_GROUP_RECORD_VERSION, RECORD_VERSION as VERSION, partition,
    stream_or_group, topic,
};
use corelog_format::{Compression, Name, OptionsBlock};
use corelog_storage::{InitialHold, LogConfig};

use super::CatalogError;
use crate::topic::{
    LegacyRetention, NO_LIMIT, PARTITIONS_PER_TOPIC_MAX, TopicConfig, TopicOptions,
};

/// The stored record of a stream.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct StreamRecord {
    pub(crate) created_us: u64,
    pub(crate) name: Arc<str>,
}

/// The stored record of a topic.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct TopicRecord {
    pub(crate) created_us: u64,
    pub(crate) name: Arc<str>,
    pub(crate) options: Arc<TopicOptions>,
    /// The id of the next consumer group. It never decreases.
    pub(crate) next_group_id: u32,
}

/// The stored record of a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct PartitionRecord {
    pub(crate) incarnation: u64,
    pub(crate) created_us: u64,
}

/// The stored record of a consumer group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct GroupRecord {
    pub(crate) created_us: u64,
    pub(crate) name: Arc<str>,
    pub(crate) hold: InitialHold,
}

/// Reads a field of a record whose length [`check_fixed_part`] has checked.
fn read_field(field: FieldLayout, bytes: &[u8]) -> u64 {
    field.get(bytes).expect("the record has its fixed part")
}

/// Checks a record's version, that it has at least `len` bytes, and that its reserved bytes are
/// zero.
fn check_fixed_part(
    record: &'static str,
    bytes: &[u8],
    len: usize,
    reserved: FieldLayout,
    newest_version: u16,
) -> Result<(), CatalogError> {
    let version = bytes.first_chunk().map(|first| u16::from_le_bytes(*first));
    match version {
        Some(found) if (VERSION..=newest_version).contains(&found) => {}
        Some(found) if found > newest_version => {
            return Err(CatalogError::Newer {
                what: record,
                found: u32::from(found),
                known: u32::from(newest_version),
            });
        }
        _ => return Err(CatalogError::damaged(format!("a {record} record has no version"))),
    }
    if bytes.len() < len {
        let found = bytes.len();
        return Err(CatalogError::damaged(format!("a {record} record is {found} bytes")));
    }
    if read_field(reserved, bytes) != 0 {
        return Err(CatalogError::damaged(format!("a {record} record's reserved bytes are not 0")));
    }
    Ok(())
}

/// Splits the bytes after a record's fixed part into a name of `name_len` bytes and the rest.
fn split_off_name<'a>(
    record: &'static str,
    tail: &'a [u8],
    name_len: u64,
) -> Result<(Arc<str>, &'a [u8]), CatalogError> {
    let name = tail.split_at_checked(name_len as usize).and_then(|(name, rest)| {
        let name = Name::new(std::str::from_utf8(name).ok()?).ok()?;
        Some((name.as_str().into(), rest))
    });
    name.ok_or_else(|| CatalogError::damaged(format!("a {record} record has an invalid name")))
}

/// Encodes a stream or group record, which consists of a creation time and a name.
fn encode_stream_or_group(created_us: u64, name: &str) -> Vec<u8> {
    let mut bytes = vec![0; stream_or_group::FIXED_PART_LEN];
    stream_or_group::VERSION.put(&mut bytes, u64::from(VERSION));
    stream_or_group::NAME_LEN.put(&mut bytes, name.len() as u64);
    stream_or_group::CREATED_US.put(&mut bytes, created_us);
    bytes.extend_from_slice(name.as_bytes());
    bytes
}

/// The fields that the records of streams and of groups both consist of.
struct StreamOrGroup<'a> {
    created_us: u64,
    name: Arc<str>,
    /// The bytes after the name, if the record's version has that part.
    held_partitions: Option<&'a [u8]>,
}

fn decode_stream_or_group<'a>(
    record: &'static str,
    bytes: &'a [u8],
    newest_version: u16,
) -> Result<StreamOrGroup<'a>, CatalogError> {
    check_fixed_part(
        record,
        bytes,
        stream_or_group::FIXED_PART_LEN,
        stream_or_group::RESERVED,
        newest_version,
    )?;
    let name_len = read_field(stream_or_group::NAME_LEN, bytes);
    let (name, rest) = split_off_name(record, &bytes[stream_or_group::FIXED_PART_LEN..], name_len)?;
    let has_hold = read_field(stream_or_group::VERSION, bytes) > u64::from(VERSION);
    if !(rest.is_empty() || (has_hold && rest.len().is_multiple_of(size_of::<u32>()))) {
        return Err(CatalogError::damaged(format!("a {record} record is too long")));
    }
    Ok(StreamOrGroup {
        created_us: read_field(stream_or_group::CREATED_US, bytes),
        name,
        held_partitions: has_hold.then_some(rest),
    })
}

impl StreamRecord {
    pub(super) fn encode(&self) -> Vec<u8> {
        encode_stream_or_group(self.created_us, &self.name)
    }

    pub(super) fn decode(bytes: &[u8]) -> Result<Self, CatalogError> {
        let StreamOrGroup { created_us, name, .. } =
            decode_stream_or_group("stream", bytes, VERSION)?;
        Ok(StreamRecord { created_us, name })
    }
}

impl GroupRecord {
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut bytes = encode_stream_or_group(self.created_us, &self.name);
        if self.hold != InitialHold::Nowhere {
            stream_or_group::VERSION.put(&mut bytes, u64::from(HOLDING_GROUP_RECORD_VERSION));
        }
        if let InitialHold::Partitions(partitions) = &self.hold {
            bytes.extend(partitions.iter().flat_map(|partition| partition.to_le_bytes()));
        }
        bytes
    }

    pub(super) fn decode(bytes: &[u8]) -> Result<Self, CatalogError> {
        let StreamOrGroup { created_us, name, held_partitions } =
            decode_stream_or_group("consumer group", bytes, HOLDING_GROUP_RECORD_VERSION)?;
        let hold = match held_partitions {
            None => InitialHold::Nowhere,
            Some([]) => InitialHold::Everywhere,
            Some(bytes) => InitialHold::Partitions(
                bytes.as_chunks().0.iter().copied().map(u32::from_le_bytes).collect(),
            ),
        };
        Ok(GroupRecord { created_us, name, hold })
    }
}

impl TopicRecord {
    pub(crate) fn partition_count(&self) -> u32 {
        self.options.config().partitions
    }

    pub(super) fn with_partition_count(&self, partitions: u32) -> TopicRecord {
        let mut options = TopicOptions::clone(&self.options);
        options.set_partition_count(partitions);
        TopicRecord { options: Arc::new(options), ..self.clone() }
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let config = self.options.config();
        let explicit = self.options.explicit();
        let flag = |set: bool, flag: u64| if set { flag } else { 0 };
        let flags = flag(config.enforce_fsync, FLAG_ENFORCE_FSYNC)
            | flag(config.preallocate_segments, FLAG_PREALLOCATE)
            | flag(config.verify_reads, FLAG_VERIFY_READS)
            | flag(!self.options.legacy_retention().active_segment_never_expires, FLAG_ROLL_BY_AGE)
            | flag(
                !self.options.legacy_retention().has_legacy_minimum_size,
                FLAG_EXACT_SIZE_RETENTION,
            );
        let mut bytes = vec![0; topic::FIXED_PART_LEN];
        let mut put = |field: FieldLayout, value: u64| field.put(&mut bytes, value);
        put(topic::VERSION, u64::from(VERSION));
        put(topic::FLAGS, flags);
        put(topic::PARTITIONS, u64::from(config.partitions));
        put(topic::CREATED_US, self.created_us);
        put(topic::SEGMENT_BYTES, config.segment_bytes);
        put(topic::MESSAGES_REQUIRED_TO_SAVE, u64::from(config.messages_required_to_save));
        put(topic::NAME_LEN, self.name.len() as u64);
        put(topic::COMPRESSION, u64::from(config.compression_algorithm.code()));
        put(topic::BYTES_REQUIRED_TO_SAVE, config.size_of_messages_required_to_save);
        // The durations were validated earlier, so they fit into 64 bits.
        put(topic::FLUSH_AFTER_US, config.flush_after.as_micros() as u64);
        put(topic::INDEX_STEP, config.index_step);
        let expiry_us = config.message_expiry.map_or(NO_LIMIT, |expiry| expiry.as_micros() as u64);
        put(topic::MESSAGE_EXPIRY_US, expiry_us);
        put(topic::MAX_TOPIC_SIZE, config.max_topic_size.unwrap_or(NO_LIMIT));
        put(topic::NEXT_GROUP_ID, u64::from(self.next_group_id));
        put(topic::EXPLICIT_OPTIONS_LEN, explicit.len() as u64);
        bytes.extend_from_slice(self.name.as_bytes());
        bytes.extend_from_slice(&explicit);
        bytes
    }

    pub(super) fn decode(bytes: &[u8]) -> Result<Self, CatalogError> {
        check_fixed_part("topic", bytes, topic::FIXED_PART_LEN, topic::RESERVED, VERSION)?;
        let get = |field: FieldLayout| read_field(field, bytes);
        let damaged = |why: String| CatalogError::damaged(format!("a topic record {why}"));
        let flags = get(topic::FLAGS);
        if flags
            & !(FLAG_ENFORCE_FSYNC
                | FLAG_PREALLOCATE
                | FLAG_VERIFY_READS
                | FLAG_ROLL_BY_AGE
                | FLAG_EXACT_SIZE_RETENTION)
            != 0
        {
            return Err(damaged(format!("has the flags {flags:#x}")));
        }
        let (name, explicit) =
            split_off_name("topic", &bytes[topic::FIXED_PART_LEN..], get(topic::NAME_LEN))?;
        if explicit.len() as u64 != get(topic::EXPLICIT_OPTIONS_LEN) {
            return Err(damaged(format!("has {} bytes of options", explicit.len())));
        }
        let explicit = OptionsBlock::decode(explicit)
            .map_err(|error| damaged(format!("has invalid options: {error}")))?;
        let code = get(topic::COMPRESSION);
        let compression_algorithm = u8::try_from(code)
            .ok()
            .and_then(Compression::from_code)
            .ok_or_else(|| damaged(format!("has the compression {code}")))?;
        let limit = |field| Some(get(field)).filter(|limit| *limit != NO_LIMIT);
        let log = LogConfig {
            segment_bytes: get(topic::SEGMENT_BYTES),
            enforce_fsync: flags & FLAG_ENFORCE_FSYNC != 0,
            messages_required_to_save: get(topic::MESSAGES_REQUIRED_TO_SAVE) as u32,
            size_of_messages_required_to_save: get(topic::BYTES_REQUIRED_TO_SAVE),
            preallocate_segments: flags & FLAG_PREALLOCATE != 0,
            flush_after: Duration::from_micros(get(topic::FLUSH_AFTER_US)),
            index_step: get(topic::INDEX_STEP),
            verify_reads: flags & FLAG_VERIFY_READS != 0,
        };
        let config = TopicConfig {
            compression_algorithm,
            message_expiry: limit(topic::MESSAGE_EXPIRY_US).map(Duration::from_micros),
            max_topic_size: limit(topic::MAX_TOPIC_SIZE),
            ..TopicConfig::new(get(topic::PARTITIONS) as u32, &log)
        };
        config.validate().map_err(|error| damaged(format!("is not allowed: {error}")))?;
        if config.partitions > PARTITIONS_PER_TOPIC_MAX {
            return Err(damaged(format!("has {} partitions", config.partitions)));
        }
        let options = TopicOptions::from_stored(config, &explicit)
            .ok_or_else(|| damaged("has unknown options".to_owned()))?
            .with_legacy_retention(LegacyRetention {
                active_segment_never_expires: flags & FLAG_ROLL_BY_AGE == 0,
                has_legacy_minimum_size: flags & FLAG_EXACT_SIZE_RETENTION == 0,
            });
        Ok(TopicRecord {
            created_us: get(topic::CREATED_US),
            name,
            options: Arc::new(options),
            next_group_id: get(topic::NEXT_GROUP_ID) as u32,
        })
    }
}

impl PartitionRecord {
    pub(super) fn encode(self) -> [u8; partition::RECORD_LEN] {
        let mut bytes = [0; partition::RECORD_LEN];
        partition::VERSION.put(&mut bytes, u64::from(VERSION));
        partition::INCARNATION.put(&mut bytes, self.incarnation);
        partition::CREATED_US.put(&mut bytes, self.created_us);
        bytes
    }

    pub(super) fn decode(bytes: &[u8]) -> Result<Self, CatalogError> {
        check_fixed_part("partition", bytes, partition::RECORD_LEN, partition::RESERVED, VERSION)?;
        if bytes.len() != partition::RECORD_LEN {
            return Err(CatalogError::damaged("a partition record is too long".to_owned()));
        }
        Ok(PartitionRecord {
            incarnation: read_field(partition::INCARNATION, bytes),
            created_us: read_field(partition::CREATED_US, bytes),
        })
    }
}

#[cfg(test)]
mod tests;
