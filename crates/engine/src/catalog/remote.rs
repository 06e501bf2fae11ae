//! The catalog's rows as bytes, for the bucket. Each is a tag, a key, a length and the stored record.

use std::path::Path;
use std::sync::Arc;

use corelog_format::tier::{CATALOG_KEY, RemoteCatalog, RemotePartition};
use corelog_shard::PartitionId;

use super::record::{GroupRecord, PartitionRecord, StreamRecord, TopicRecord};
use super::row::Row;
use super::{CatalogCopy, CatalogError, Model, key};

const FIRST_INCARNATION: u8 = 1;
const NEXT_INCARNATION: u8 = 2;
const STREAM: u8 = 3;
const TOPIC: u8 = 4;
const PARTITION: u8 = 5;
const GROUP: u8 = 6;

impl CatalogCopy {
    /// The partitions and rows for the bucket.
    pub(crate) fn to_remote(&self) -> RemoteCatalog {
        let mut rows = Vec::new();
        for row in &self.rows {
            let (tag, key, record) = match row {
                Row::FirstIncarnation(first) => (FIRST_INCARNATION, *first, Vec::new()),
                Row::NextIncarnation(next) => (NEXT_INCARNATION, *next, Vec::new()),
                Row::Stream { id, record: Some(record) } => (STREAM, (*id).into(), record.encode()),
                Row::Topic { stream, id, record: Some(record) } => {
                    (TOPIC, key::topic(*stream, *id).into(), record.encode())
                }
                Row::Partition { id, record: Some(record) } => {
                    (PARTITION, key::partition(*id), record.encode().to_vec())
                }
                Row::Group { stream, topic, id, record: Some(record) } => {
                    (GROUP, key::group(*stream, *topic, *id), record.encode())
                }
                // The others describe local files.
                _ => continue,
            };
            rows.push(tag);
            rows.extend(key.to_le_bytes());
            rows.extend((record.len() as u32).to_le_bytes());
            rows.extend(record);
        }
        let partitions = self.partitions.iter().map(|entry| {
            let PartitionId { stream, topic, partition } = entry.id;
            RemotePartition { stream, topic, partition, incarnation: entry.incarnation }
        });
        RemoteCatalog { partitions: partitions.collect(), rows, ..RemoteCatalog::default() }
    }

    /// The catalog of a restored directory, in which every partition has been created.
    pub(crate) fn from_remote(mut bytes: &[u8]) -> Result<CatalogCopy, CatalogError> {
        let damaged =
            |why: String| CatalogError::Damaged { path: Path::new(CATALOG_KEY).into(), why };
        let mut rows = Vec::new();
        while !bytes.is_empty() {
            let (tag, key, record);
            (tag, key, record, bytes) =
                split(bytes).ok_or_else(|| damaged("a row is cut off".into()))?;
            let (stream, topic) = key::topic_ids(key as u32);
            rows.extend((tag == NEXT_INCARNATION).then_some(Row::CreatedBelow(key)));
            rows.push(match tag {
                FIRST_INCARNATION => Row::FirstIncarnation(key),
                NEXT_INCARNATION => Row::NextIncarnation(key),
                STREAM => {
                    Row::Stream { id: key as u32, record: Some(StreamRecord::decode(record)?) }
                }
                TOPIC => {
                    Row::Topic { stream, id: topic, record: Some(TopicRecord::decode(record)?) }
                }
                PARTITION => {
                    let record = Some(PartitionRecord::decode(record)?);
                    Row::Partition { id: key::partition_id(key), record }
                }
                GROUP => {
                    let (stream, topic, id) = key::group_ids(key);
                    Row::Group { stream, topic, id, record: Some(GroupRecord::decode(record)?) }
                }
                _ => return Err(damaged(format!("a row has the tag {tag}"))),
            });
        }
        Ok(CatalogCopy::of(&Model::load(rows, Arc::default()).map_err(damaged)?))
    }
}

/// The first row's tag, key and record, and the rest.
fn split(bytes: &[u8]) -> Option<(u8, u64, &[u8], &[u8])> {
    let (tag, bytes) = bytes.split_first()?;
    let (key, bytes) = bytes.split_first_chunk()?;
    let (len, bytes) = bytes.split_first_chunk()?;
    let (record, rest) = bytes.split_at_checked(u32::from_le_bytes(*len) as usize)?;
    Some((*tag, u64::from_le_bytes(*key), record, rest))
}
