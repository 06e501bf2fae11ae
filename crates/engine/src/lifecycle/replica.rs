//! Restores the catalog and the partition directories of a replica that no engine has open.

use std::collections::HashSet;
use std::path::Path;
use std::time::Duration;

use corelog_format::ACCEPT_LOSS;
use corelog_format::names;
use corelog_io::sort;
use corelog_shard::PartitionId;

use super::error::OpenError;
use super::tier::worker::saved_catalog;
use super::trash::rename_with_kept_suffix;
use crate::catalog::{CatalogError, CatalogHandle, CatalogModel, SurvivingLocalState};
use crate::data_dir::lock::DirLock;
use crate::data_dir::proven;
use crate::data_dir::{DataDir, PartitionDirContents, create_dirs};
use crate::groups::GroupLimits;
use crate::observe::EventLogger;

/// The data directory of a [state machine](crate::EngineBuilder::state_machine) before its engine opens.
/// It holds the directory's lock, and all methods block.
pub struct OfflineReplica {
    dir: DataDir,
    /// The catalog, or `None` if it is lost or damaged.
    catalog: Option<CatalogHandle>,
    /// The partition directories that are not empty, sorted by id.
    directories: Vec<(PartitionId, PartitionDirContents)>,
    _lock: DirLock,
}

impl OfflineReplica {
    /// Reads the catalog and the partitions' manifests.
    ///
    /// # Errors
    /// The directory is locked or cannot be read, or its catalog was written by an incompatible
    /// release.
    pub fn open(path: &Path) -> Result<OfflineReplica, OpenError> {
        let dir = DataDir::create(path).map_err(OpenError::Directory)?;
        let lock = DirLock::acquire(&dir)?;
        let ids = dir.list_partitions().require_complete().map_err(OpenError::Directory)?;
        let directories = ids.into_iter().map(|id| {
            (id, dir.classify_partition_dir(id).unwrap_or(PartitionDirContents::DamagedManifest))
        });
        let mut directories: Vec<_> =
            directories.filter(|(_, it)| *it != PartitionDirContents::Empty).collect();
        sort::by_key(&mut directories, |(id, _)| *id);
        Ok(OfflineReplica { catalog: open_catalog(&dir)?, dir, directories, _lock: lock })
    }

    /// Returns the catalog's [applied index](crate::streams::Catalog::applied), or `None` if it has
    /// none or the catalog is lost or damaged.
    pub fn applied(&self) -> Option<u64> {
        self.catalog.as_ref()?.model().applied_log_index
    }

    /// True if a partition's directory is newer than the catalog, which suggests an old copy of the catalog.
    pub fn has_newer_directory(&self) -> bool {
        let Some(model) = self.catalog.as_ref().map(CatalogHandle::model) else { return false };
        self.directories
            .iter()
            .any(|it| matches!(it.1, PartitionDirContents::ManifestWithIncarnation(it) if model.was_issued_by_newer_catalog(it)))
    }

    /// Replaces the catalog atomically with an [export](crate::streams::Catalog::export) that has
    /// every change this replica has ever applied. The previous file is kept as
    /// `catalog.redb.old-N`.
    ///
    /// `history` holds earlier exports and planned rows. The next startup deletes the partitions
    /// that are in `history` but not in `export`. Other unlisted directories are kept.
    ///
    /// # Errors
    /// The rows are invalid, or the file cannot be written.
    pub fn replace_catalog(&mut self, export: &[u8], history: &[&[u8]]) -> Result<(), OpenError> {
        let path = self.dir.catalog_path();
        let previous = self.catalog.take();
        let journals =
            super::journals::journal_numbers_on_disk(&self.dir).map_err(OpenError::Directory)?;
        let remains = SurvivingLocalState {
            directories: &self.directories,
            encoded_row_history: history,
            journal_count: journals
                .last()
                .map_or(0, |last| last.saturating_add(1).min(u16::MAX.into())),
            saved_bucket_catalog: saved_catalog::load(&self.dir),
            bucket_claim: previous.and_then(|catalog| catalog.model().bucket_owner_claim()),
        };
        let _ = names::old_copy_paths(&path)
            .find(|name| !name.exists())
            .map(|name| proven::hard_link(&path, &name));
        CatalogModel::restore_file_from_export(&path, export, remains)?;
        self.catalog = open_catalog(&self.dir)?;
        Ok(())
    }

    /// Returns the id and incarnation of each partition whose files are missing or belong to an
    /// ended incarnation.
    pub fn lost_partitions(&self) -> Vec<(PartitionId, u64)> {
        let Some(model) = self.catalog.as_ref().map(CatalogHandle::model) else {
            return Vec::new();
        };
        let all =
            Vec::from_iter(model.partition_entries().into_iter().map(|it| (it.id, it.incarnation)));
        let current: HashSet<u64> = all.iter().map(|it| it.1).collect();
        let is_lost =
            |&(id, incarnation): &(PartitionId, u64)| match self.partition_dir_contents(id) {
                PartitionDirContents::Empty => true,
                PartitionDirContents::ManifestWithIncarnation(found) => {
                    found < incarnation && !current.contains(&found)
                }
                PartitionDirContents::SegmentsWithoutManifest
                | PartitionDirContents::DamagedManifest => false,
            };
        all.into_iter().filter(|it| model.was_directory_created(it.1) && is_lost(it)).collect()
    }

    fn partition_dir_contents(&self, id: PartitionId) -> PartitionDirContents {
        let at = self.directories.binary_search_by_key(&id, |it| it.0);
        at.map_or(PartitionDirContents::Empty, |at| self.directories[at].1)
    }

    /// Lets the next startup create a lost partition again, so that it can be repaired from other replicas.
    /// An earlier incarnation's directory is kept as `ID.kept-N`.
    ///
    /// # Errors
    /// Its directory cannot be created, for example because a link leads to a volume that is not mounted.
    pub fn recreate(&self, id: PartitionId) -> Result<(), OpenError> {
        let entry = self.catalog.as_ref().and_then(|catalog| catalog.model().partition_entry(id));
        if let (Some(entry), Ok(PartitionDirContents::ManifestWithIncarnation(found))) =
            (entry, self.dir.classify_partition_dir(id))
            && found < entry.incarnation
        {
            let kept = rename_with_kept_suffix(&self.dir.partition_dir(id))
                .map_err(OpenError::Directory)?;
            EventLogger::new(self.dir.root(), Duration::MAX)
                .log_unknown_directory_moved_aside(id, &kept);
        }
        create_dirs(&self.dir.partition_dir(id).join(ACCEPT_LOSS)).map_err(OpenError::Directory)
    }
}

fn open_catalog(dir: &DataDir) -> Result<Option<CatalogHandle>, CatalogError> {
    let path = dir.catalog_path();
    let events = EventLogger::new(dir.root(), Duration::MAX);
    match path.exists().then(|| CatalogHandle::open(&path, GroupLimits::default(), &events)) {
        Some(Err(CatalogError::Damaged { .. } | CatalogError::Store(_))) => Ok(None),
        opened => opened.transpose(),
    }
}
