//! What a catalog records about the identity of its partitions. Ids are reused, so two directories
//! with the same path may hold unrelated logs.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::path::Path;

use redb::{ReadTransaction, ReadableTable, TableDefinition, TableError};

use crate::scan::catalog;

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

/// The incarnation and creation times of one partition in a catalog. `docs/format.md` gives the
/// positions of these fields in the stored records.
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
    partitions_by_key: BTreeMap<u64, PartitionIdentity>,
    /// The keys and incarnations of deleted or purged partitions whose files may remain.
    tombstone_keys_and_incarnations: BTreeSet<(u64, u64)>,
}

impl CatalogPartitionIdentities {
    pub(super) fn read(path: &Path) -> Result<CatalogPartitionIdentities, String> {
        catalog::query(
            catalog::read_consistent_copy(path)?,
            CatalogPartitionIdentities::from_tables,
        )
    }

    fn from_tables(read: &ReadTransaction) -> Result<CatalogPartitionIdentities, Box<dyn Error>> {
        let meta = read.open_table(TableDefinition::<&str, u64>::new("meta"))?;
        let first_incarnation =
            meta.get("first_incarnation")?.ok_or("no first incarnation")?.value();
        let topics = read.open_table(TableDefinition::<u32, &[u8]>::new("topics"))?;
        let mut partitions = BTreeMap::new();
        for row in read.open_table(TableDefinition::<u64, &[u8]>::new("partitions"))?.iter()? {
            let (key, record) = row?;
            let topic =
                topics.get((key.value() >> 20) as u32)?.ok_or("a partition has no topic")?;
            let record = PartitionIdentity {
                incarnation: read_u64(record.value(), 8)?,
                created_us: read_u64(record.value(), 16)?,
                topic_created_us: read_u64(topic.value(), 8)?,
            };
            partitions.insert(key.value(), record);
        }
        let mut tombstones = BTreeSet::new();
        match read.open_table(TableDefinition::<(u64, u64), ()>::new("deleted")) {
            Err(TableError::TableDoesNotExist(_)) => {}
            table => {
                for row in table?.iter()? {
                    tombstones.insert(row?.0.value());
                }
            }
        }
        Ok(CatalogPartitionIdentities {
            first_incarnation,
            partitions_by_key: partitions,
            tombstone_keys_and_incarnations: tombstones,
        })
    }

    /// Whether this incarnation of the partition with `key` is being deleted.
    pub(super) fn has_tombstone(&self, key: u64, incarnation: u64) -> bool {
        self.tombstone_keys_and_incarnations.contains(&(key, incarnation))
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
        let (ours, theirs) =
            (self.partitions_by_key.get(&key)?, other.partitions_by_key.get(&key)?);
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
        self.partitions_by_key.iter().any(|(key, ours)| {
            other
                .partitions_by_key
                .get(key)
                .is_some_and(|theirs| theirs.incarnation == ours.incarnation)
        })
    }
}

fn read_u64(record: &[u8], at: usize) -> Result<u64, Box<dyn Error>> {
    Ok(u64::from_le_bytes(record.get(at..at + 8).ok_or("a record is too short")?.try_into()?))
}
