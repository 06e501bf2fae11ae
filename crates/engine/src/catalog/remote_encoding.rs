//! The encoding of the catalog's rows for the bucket and for replicas. Each row is a tag, a key, a
//! length and the stored record.

use std::collections::HashSet;
use std::path::Path;
use std::sync::Arc;

use corelog_format::catalog::TopicKey;
use corelog_format::tier::{CATALOG_KEY, RemoteCatalog, RemotePartition};
use corelog_shard::PartitionId;

use super::record::{GroupRecord, PartitionRecord, StreamRecord, TopicRecord};
use super::row::Row;
use super::{CatalogError, CatalogModel, CatalogSnapshot, row_key};
use crate::groups::GroupId;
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
        let EncodedRow { tag, key, record } =
            take_row(&mut bytes).ok_or_else(|| damaged("a row is cut off".into()))?;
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
                let TopicKey { stream, topic: id } = TopicKey::unpack(key as u32);
                Row::Topic { stream, id, record: record.map(TopicRecord::decode).transpose()? }
            }
            TAG_PARTITION => {
                let record = record.map(PartitionRecord::decode).transpose()?;
                Row::Partition { id: row_key::unpack_partition(key), record }
            }
            TAG_GROUP => {
                let GroupId { stream, topic, group: id } = row_key::unpack_group(key);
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
    let ours: HashSet<_> = encoded_rows(ours).collect();
    let mut items = encoded_rows(theirs).filter(|row| (TAG_STREAM..=TAG_GROUP).contains(&row.tag));
    items.all(|row| ours.contains(&row))
}

/// Returns the first incarnation in `rows`, which identifies the original catalog that they descend
/// from.
pub(super) fn first_incarnation(rows: &[u8]) -> Option<u64> {
    encoded_rows(rows).find(|row| row.tag == TAG_FIRST_INCARNATION).map(|row| row.key)
}

/// A row whose key and record are not decoded yet.
#[derive(PartialEq, Eq, Hash)]
struct EncodedRow<'a> {
    tag: u8,
    key: u64,
    record: &'a [u8],
}

fn encoded_rows(mut bytes: &[u8]) -> impl Iterator<Item = EncodedRow<'_>> {
    std::iter::from_fn(move || take_row(&mut bytes))
}

/// Removes the first row from `bytes`, if it is complete.
fn take_row<'a>(bytes: &mut &'a [u8]) -> Option<EncodedRow<'a>> {
    let (tag, rest) = bytes.split_first()?;
    let (key, rest) = rest.split_first_chunk()?;
    let (len, rest) = rest.split_first_chunk()?;
    let (record, rest) = rest.split_at_checked(u32::from_le_bytes(*len) as usize)?;
    *bytes = rest;
    Some(EncodedRow { tag: *tag, key: u64::from_le_bytes(*key), record })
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
