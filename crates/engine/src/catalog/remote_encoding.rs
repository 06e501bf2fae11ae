//! The encoding of the catalog's rows for the bucket and for replicas. Each row is a tag, a key, a
//! length and the stored record.

use std::collections::HashSet;
use std::path::Path;
use std::sync::Arc;

use corelog_format::tier::{CATALOG_KEY, RemoteCatalog, RemotePartition};
use corelog_shard::PartitionId;

use super::record::{GroupRecord, PartitionRecord, StreamRecord, TopicRecord};
use super::row::Row;
use super::{CatalogError, CatalogModel, CatalogSnapshot, row_key};
use crate::topic::STREAMS_MAX;

const TAG_FIRST_INCARNATION: u8 = 1;
const TAG_NEXT_INCARNATION: u8 = 2;
const TAG_STREAM: u8 = 3;
const TAG_TOPIC: u8 = 4;
const TAG_PARTITION: u8 = 5;
const TAG_GROUP: u8 = 6;
/// This tag is exchanged only between replicas, and is never written to the bucket.
const TAG_APPLIED_INDEX: u8 = 7;

impl CatalogSnapshot {
    /// Returns the partitions and encoded rows to publish to the bucket.
    pub(crate) fn to_remote(&self) -> RemoteCatalog {
        let rows = encode(&self.rows);
        let partitions = self.partitions.iter().map(|entry| {
            let PartitionId { stream, topic, partition } = entry.id;
            RemotePartition { stream, topic, partition, incarnation: entry.incarnation }
        });
        RemoteCatalog { partitions: partitions.collect(), rows, ..RemoteCatalog::default() }
    }

    /// Decodes the bucket's rows as the catalog of a restored data directory, in which every
    /// partition's directory counts as created.
    pub(crate) fn from_bucket_rows(bytes: &[u8]) -> Result<CatalogSnapshot, CatalogError> {
        let damaged =
            |why: String| CatalogError::Damaged { path: Path::new(CATALOG_KEY).into(), why };
        let mut model =
            CatalogModel::load(decode(bytes, damaged)?, Arc::default()).map_err(damaged)?;
        model.dirs_created_below_incarnation = model.next_incarnation;
        Ok(CatalogSnapshot::from_model(&model))
    }
}

/// Encodes the rows that do not describe local files. A deleted row is encoded with an empty
/// record.
pub(super) fn encode(rows: &[Row]) -> Vec<u8> {
    let mut bytes = Vec::new();
    for row in rows {
        let (tag, key, record) = match row {
            Row::FirstIncarnation(first) => (TAG_FIRST_INCARNATION, *first, None),
            Row::NextIncarnation(next) => (TAG_NEXT_INCARNATION, *next, None),
            Row::AppliedLogIndex(index) => (TAG_APPLIED_INDEX, *index, None),
            Row::Stream { id, record } => {
                (TAG_STREAM, (*id).into(), record.as_ref().map(StreamRecord::encode))
            }
            Row::Topic { stream, id, record } => (
                TAG_TOPIC,
                row_key::pack_topic(*stream, *id).into(),
                record.as_ref().map(TopicRecord::encode),
            ),
            Row::Partition { id, record } => (
                TAG_PARTITION,
                row_key::pack_partition(*id),
                record.map(|record| record.encode().to_vec()),
            ),
            Row::Group { stream, topic, id, record } => (
                TAG_GROUP,
                row_key::pack_group(*stream, *topic, *id),
                record.as_ref().map(GroupRecord::encode),
            ),
            _ => continue,
        };
        let record = record.unwrap_or_default();
        bytes.push(tag);
        bytes.extend(key.to_le_bytes());
        bytes.extend((record.len() as u32).to_le_bytes());
        bytes.extend(record);
    }
    bytes
}

pub(super) fn decode(
    mut bytes: &[u8],
    damaged: impl Fn(String) -> CatalogError,
) -> Result<Vec<Row>, CatalogError> {
    let mut rows = Vec::new();
    while !bytes.is_empty() {
        let (tag, key, record);
        (tag, key, record, bytes) = split_off_tag_key_and_record(bytes)
            .ok_or_else(|| damaged("a row is cut off".into()))?;
        let record = Some(record).filter(|record| !record.is_empty());
        rows.push(match tag {
            TAG_FIRST_INCARNATION => Row::FirstIncarnation(key),
            TAG_NEXT_INCARNATION => Row::NextIncarnation(key),
            TAG_APPLIED_INDEX => Row::AppliedLogIndex(key),
            TAG_STREAM if key >= u64::from(STREAMS_MAX) => {
                return Err(damaged(format!("a stream has the id {key}")));
            }
            TAG_STREAM => Row::Stream {
                id: key as u32,
                record: record.map(StreamRecord::decode).transpose()?,
            },
            TAG_TOPIC => {
                let (stream, id) = row_key::unpack_stream_and_topic_ids(key as u32);
                Row::Topic { stream, id, record: record.map(TopicRecord::decode).transpose()? }
            }
            TAG_PARTITION => {
                let record = record.map(PartitionRecord::decode).transpose()?;
                Row::Partition { id: row_key::unpack_partition(key), record }
            }
            TAG_GROUP => {
                let (stream, topic, id) = row_key::unpack_stream_topic_group_ids(key);
                Row::Group {
                    stream,
                    topic,
                    id,
                    record: record.map(GroupRecord::decode).transpose()?,
                }
            }
            _ => return Err(damaged(format!("a row has the tag {tag}"))),
        });
    }
    Ok(rows)
}

/// True if `ours` has every stream, topic, partition and group of `theirs`, unchanged.
pub(super) fn includes_all_items(ours: &[u8], theirs: &[u8]) -> bool {
    let ours: HashSet<_> = row_tags_keys_and_records(ours).collect();
    let mut items = row_tags_keys_and_records(theirs)
        .filter(|(tag, ..)| (TAG_STREAM..=TAG_GROUP).contains(tag));
    items.all(|row| ours.contains(&row))
}

/// Returns the first incarnation in `rows`, which identifies the original catalog that they descend
/// from.
pub(super) fn first_incarnation(rows: &[u8]) -> Option<u64> {
    row_tags_keys_and_records(rows)
        .find(|(tag, ..)| *tag == TAG_FIRST_INCARNATION)
        .map(|(_, first, _)| first)
}

fn row_tags_keys_and_records(bytes: &[u8]) -> impl Iterator<Item = (u8, u64, &[u8])> {
    let rows = std::iter::successors(split_off_tag_key_and_record(bytes), |(.., rest)| {
        split_off_tag_key_and_record(rest)
    });
    rows.map(|(tag, key, record, _)| (tag, key, record))
}

/// Splits off the first row. Returns its tag, key and record, and the remaining bytes.
fn split_off_tag_key_and_record(bytes: &[u8]) -> Option<(u8, u64, &[u8], &[u8])> {
    let (tag, bytes) = bytes.split_first()?;
    let (key, bytes) = bytes.split_first_chunk()?;
    let (len, bytes) = bytes.split_first_chunk()?;
    let (record, rest) = bytes.split_at_checked(u32::from_le_bytes(*len) as usize)?;
    Some((*tag, u64::from_le_bytes(*key), record, rest))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stream_id_above_the_maximum_fails_to_decode() {
        let row = |id| encode(&[Row::Stream { id, record: None }]);
        assert!(decode(&row(STREAMS_MAX - 1), CatalogError::damaged).is_ok());
        assert!(decode(&row(STREAMS_MAX), CatalogError::damaged).is_err());
    }
}
