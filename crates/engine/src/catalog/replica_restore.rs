//! Builds a replica's catalog from another replica's export and from what remains on its own disk.

use std::collections::HashSet;
use std::path::Path;
use std::sync::Arc;

use corelog_format::tier::{RemoteCatalog, SavedCatalog};
use corelog_shard::PartitionId;

use super::row::Row;
use super::{
    BucketOwnerClaim, CatalogError, CatalogModel, EndedIncarnation, remote_encoding, store,
};
use crate::data_dir::PartitionDirContents;

/// What remains on the replica's own disk. An export has no rows that describe local files, so a
/// restore rebuilds those rows from this state.
pub(crate) struct SurvivingLocalState<'a> {
    /// The partition directories that are not empty, sorted by id.
    pub(crate) directories: &'a [(PartitionId, PartitionDirContents)],
    /// Earlier exports and planned changes, as encoded rows.
    pub(crate) encoded_row_history: &'a [&'a [u8]],
    pub(crate) journal_count: u32,
    pub(crate) saved_bucket_catalog: Option<SavedCatalog>,
    /// The previous catalog's record of who owns the bucket, if that catalog is readable.
    pub(crate) bucket_claim: Option<BucketOwnerClaim>,
}

impl CatalogModel {
    /// Replaces the catalog file `path`, atomically and durably.
    pub(crate) fn restore_file_from_export(
        path: &Path,
        export: &[u8],
        surviving: SurvivingLocalState<'_>,
    ) -> Result<(), CatalogError> {
        let SurvivingLocalState {
            directories,
            encoded_row_history: history,
            journal_count,
            saved_bucket_catalog,
            bucket_claim: claim,
        } = surviving;
        let decode = |bytes| remote_encoding::decode(bytes, CatalogError::damaged);
        let model =
            CatalogModel::load(decode(export)?, Arc::default()).map_err(CatalogError::damaged)?;
        let live = model.partitions_by_incarnation();
        let mut rows = model.rows();
        let mut known = HashSet::new();
        rows.extend([
            Row::DirectoriesCreatedBelowIncarnation(model.next_incarnation),
            Row::JournalFileCount(journal_count),
        ]);
        for bytes in history {
            known.extend(decode(bytes)?.into_iter().filter_map(|row| match row {
                Row::Partition { record, .. } => Some(record?.incarnation),
                _ => None,
            }));
        }
        let has_ended = |it: &u64| model.has_issued_incarnation(*it) && !live.contains_key(it);
        for &(id, contents) in directories {
            if let PartitionDirContents::ManifestWithIncarnation(incarnation) = contents
                && known.contains(&incarnation)
                && has_ended(&incarnation)
            {
                rows.push(Row::DirectoryTombstone(EndedIncarnation { id, incarnation }));
            }
        }
        // A partition that is in the history but has no directory counts as lost. Other partitions
        // without a directory have not been created yet.
        let is_pending = |(incarnation, id): &(&u64, &PartitionId)| match directories
            .binary_search_by_key(*id, |it| it.0)
            .map(|at| directories[at].1)
        {
            Ok(contents) => {
                matches!(contents, PartitionDirContents::ManifestWithIncarnation(it) if has_ended(&it))
            }
            Err(_) => !known.contains(incarnation),
        };
        rows.extend(
            live.iter().filter(is_pending).map(|(it, _)| Row::DirectoryCreationPending(*it)),
        );
        if let Some(SavedCatalog { catalog, .. }) = saved_bucket_catalog {
            let RemoteCatalog { owner, sequence, generation, .. } = catalog;
            let is_fenced = claim.is_some_and(|claim| claim.is_fenced);
            rows.push(Row::BucketClaim(BucketOwnerClaim {
                owner_id: owner,
                published_sequence: sequence,
                generation,
                is_fenced,
            }));
            let listed = catalog.partitions.iter().map(|it| it.incarnation);
            let ended = listed.filter(|it| known.contains(it)).chain(catalog.ended);
            rows.extend(ended.filter(has_ended).map(Row::BucketTombstone));
        } else {
            rows.extend(claim.map(Row::BucketClaim));
        }
        store::create(path, &rows)
    }
}
