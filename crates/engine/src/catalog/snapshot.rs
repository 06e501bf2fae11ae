//! A snapshot of the catalog, to be written to a backup or a bucket.

use std::path::Path;

use super::row::Row;
use super::{CatalogError, CatalogModel, PartitionEntry, store};

pub(crate) struct CatalogSnapshot {
    pub(super) rows: Vec<Row>,
    pub(crate) partitions: Vec<PartitionEntry>,
}

impl CatalogSnapshot {
    pub(crate) fn from_model(model: &CatalogModel) -> CatalogSnapshot {
        let mut rows = model.rows();
        // Omit the rows that describe only this data directory. A backup has no pending deletions
        // and no journals, and has a directory for every partition. It belongs to no cluster and
        // owns no bucket.
        rows.retain(|row| {
            !matches!(
                row,
                Row::DirectoryTombstone(_)
                    | Row::DirectoryCreationPending(_)
                    | Row::JournalFileCount(_)
                    | Row::AppliedLogIndex(_)
                    | Row::BucketTombstone(_)
                    | Row::DeletionGracePeriodStart(..)
                    | Row::BucketClaim(_)
            )
        });
        CatalogSnapshot { rows, partitions: model.partition_entries() }
    }

    /// Creates the catalog file `path`, atomically and durably.
    pub(crate) fn write(&self, path: &Path) -> Result<(), CatalogError> {
        store::create(path, &self.rows)
    }
}
