//! Reads, builds and replaces a catalog that no engine has open.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use corelog_format::names;
use corelog_format::tier::RemoteCatalog;
use corelog_io::{IoError, IoOp};

use super::row::Row;
use super::store::{self, CatalogStore};
use super::{
    BucketOwnerClaim, CatalogError, CatalogModel, CatalogSnapshot, MissingDirs,
    PartitionIncarnation, catch_panic, now_us,
};
use crate::data_dir::proven;
use crate::data_dir::{DataDir, PartitionDirContents};
use crate::groups::GroupId;
use crate::observe::EventLogger;
use crate::topic::TopicConfig;

impl CatalogModel {
    /// Reads the catalog of `dir`. Opening a catalog writes to it, so this opens a temporary copy.
    pub(crate) fn read(dir: &DataDir) -> Result<CatalogModel, CatalogError> {
        let path = dir.catalog_path();
        let copy = dir.root().join(names::CATALOG_COPY_FILE);
        let damaged = |why| CatalogError::Damaged { path: dir.catalog_path(), why };
        if !path.is_file() {
            return Err(damaged("it is missing".to_owned()));
        }
        let rows = catch_panic(|| {
            proven::copy(&path, &copy)
                .map_err(|source| IoError::new(IoOp::Write, &copy, source))?;
            CatalogStore::open(&copy, now_us(), EventLogger::new(dir.root(), Duration::MAX))?.rows()
        });
        for temporary in [names::catalog_reserve_path(&copy), copy] {
            let _ = proven::remove_file(&temporary);
        }
        match rows {
            Err(why) | Ok(Err(CatalogError::Damaged { why, .. })) => Err(damaged(why)),
            Ok(rows) => CatalogModel::load(rows?, Arc::default()).map_err(damaged),
        }
    }

    /// Builds the model from the encoded rows of a bucket's catalog.
    pub(crate) fn from_bucket_rows(rows: &[u8]) -> Result<CatalogModel, CatalogError> {
        let rows = CatalogSnapshot::from_bucket_rows(rows)?.rows;
        CatalogModel::load(rows, Arc::default()).map_err(CatalogError::damaged)
    }

    /// Builds a catalog with placeholder names for the incarnations in `found`, which is sorted by
    /// id. Its topics have `enforce_fsync` and no retention.
    pub(crate) fn with_placeholder_names(
        found: &[PartitionIncarnation],
        groups: &BTreeSet<GroupId>,
    ) -> Result<CatalogModel, CatalogError> {
        let next = found.iter().map(|it| it.incarnation.saturating_add(1)).fold(now_us(), u64::max);
        let load = |rows| CatalogModel::load(rows, Arc::default()).map_err(CatalogError::damaged);
        let model = load(vec![Row::FirstIncarnation(next), Row::NextIncarnation(next)])?;
        let found: Vec<_> = found
            .iter()
            .map(|it| (it.id, PartitionDirContents::ManifestWithIncarnation(it.incarnation)))
            .collect();
        let options = TopicConfig { enforce_fsync: true, ..TopicConfig::default() }.into();
        let adoption = model.plan_adopting_unlisted_dirs(&found, &options, MissingDirs::Any)?;
        let model = load([model.rows(), adoption.plan.rows].concat())?;
        load(
            [
                model.rows(),
                model.plan_recording_created_dirs_and_unlisted_groups(None, groups).rows,
            ]
            .concat(),
        )
    }

    /// Returns the ownership claim that this catalog last published to its bucket.
    pub(crate) fn bucket_owner_claim(&self) -> Option<BucketOwnerClaim> {
        self.bucket_owner_claim
    }

    /// Atomically and durably replaces the catalog file `path` with this model and the ownership
    /// claim of `published`, which must already be in the bucket.
    pub(crate) fn write_with_owner_claim(
        &self,
        path: &Path,
        published: &RemoteCatalog,
    ) -> Result<(), CatalogError> {
        let &RemoteCatalog { owner, sequence, generation, .. } = published;
        let mut rows = self.rows();
        rows.push(Row::BucketClaim(BucketOwnerClaim {
            owner_id: owner,
            published_sequence: sequence,
            generation,
            is_fenced: false,
        }));
        store::create(path, &rows)
    }
}
