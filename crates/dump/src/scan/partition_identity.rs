//! What a catalog records about the identity of its partitions. Ids are reused, so two directories
//! with the same path may hold unrelated logs.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::path::Path;

use corelog_format::catalog::{self as schema, PartitionKey};
use redb::{ReadTransaction, ReadableTable, TableError};

use crate::scan::catalog::{self, open_table, read_field};

/// Why two partitions with the same ids do not hold the same log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum IncarnationChangeCause {
    /// The topic or its stream was deleted, and a new one got the id.
    TopicRecreated,
    /// The partition was removed from its topic, and another was added.
    PartitionRecreated,
    Purged,
    /// The topic or partition was replaced or purged, but it is unknown which, because a rebuilt
    /// catalog has lost the creation times.
    Unknown,
}

/// The incarnation and creation times of one partition in a catalog.
#[derive(Clone, Copy)]
struct PartitionIdentity {
    incarnation: u64,
    created_us: u64,
    topic_created_us: u64,
}

/// The identities of all partitions in one catalog.
pub(super) struct CatalogPartitionIdentities {
    /// The first incarnation that the catalog issued. Copies of a catalog share this value.
    first_incarnation: u64,
    partitions: BTreeMap<u64, PartitionIdentity>,
    /// The keys and incarnations of deleted or purged partitions whose files may remain.
    tombstones: BTreeSet<(u64, u64)>,
}

impl CatalogPartitionIdentities {
    pub(super) fn read(path: &Path) -> Result<CatalogPartitionIdentities, String> {
        catalog::query(path, CatalogPartitionIdentities::from_tables)
    }

    fn from_tables(read: &ReadTransaction) -> Result<CatalogPartitionIdentities, Box<dyn Error>> {
        let meta = open_table(read, schema::META)?;
        let first_incarnation =
            meta.get(schema::meta::FIRST_INCARNATION)?.ok_or("no first incarnation")?.value();
        let topics = open_table(read, schema::TOPICS)?;
        let mut partitions = BTreeMap::new();
        for row in open_table(read, schema::PARTITIONS)?.iter()? {
            let (key, record) = row?;
            let topic = topics
                .get(PartitionKey::unpack(key.value()).topic.pack())?
                .ok_or("a partition has no topic")?;
            let record = PartitionIdentity {
                incarnation: read_field(record.value(), schema::partition::INCARNATION)?,
                created_us: read_field(record.value(), schema::partition::CREATED_US)?,
                topic_created_us: read_field(topic.value(), schema::topic::CREATED_US)?,
            };
            partitions.insert(key.value(), record);
        }
        let mut tombstones = BTreeSet::new();
        match open_table(read, schema::DIRECTORY_TOMBSTONES) {
            Err(TableError::TableDoesNotExist(_)) => {}
            table => {
                for row in table?.iter()? {
                    tombstones.insert(row?.0.value());
                }
            }
        }
        Ok(CatalogPartitionIdentities { first_incarnation, partitions, tombstones })
    }

    /// Whether this incarnation of the partition with `key` is being deleted.
    pub(super) fn has_tombstone(&self, key: u64, incarnation: u64) -> bool {
        self.tombstones.contains(&(key, incarnation))
    }

    /// Explains why the partition with `key` has `incarnations[0]` on this catalog's side and
    /// `incarnations[1]` on the side of `other`.
    ///
    /// Returns `None` if a catalog lists a different incarnation (the partition directory is
    /// misplaced), or if the catalogs do not stem from the same data directory (one is another
    /// broker's). The logs must then be compared as usual.
    pub(super) fn explain_incarnation_mismatch(
        &self,
        other: &CatalogPartitionIdentities,
        key: u64,
        incarnations: [u64; 2],
    ) -> Option<IncarnationChangeCause> {
        let ours = self.partitions.get(&key)?;
        let theirs = other.partitions.get(&key)?;
        if [ours.incarnation, theirs.incarnation] != incarnations {
            None
        } else if self.first_incarnation != other.first_incarnation {
            self.shares_a_partition_with(other).then_some(IncarnationChangeCause::Unknown)
        } else if ours.topic_created_us != theirs.topic_created_us {
            Some(IncarnationChangeCause::TopicRecreated)
        } else if ours.created_us != theirs.created_us {
            Some(IncarnationChangeCause::PartitionRecreated)
        } else {
            Some(IncarnationChangeCause::Purged)
        }
    }

    fn shares_a_partition_with(&self, other: &CatalogPartitionIdentities) -> bool {
        self.partitions.iter().any(|(key, ours)| {
            other.partitions.get(key).is_some_and(|theirs| theirs.incarnation == ours.incarnation)
        })
    }
}
