//! Restores the catalog and the partition directories of a replica that no engine has open.

use std::collections::HashSet;
use std::fs;
use std::path::Path;
use std::time::Duration;

use corelog_format::ACCEPT_LOSS;
use corelog_shard::PartitionId;

use super::error::OpenError;
use super::tier::keeper::saved;
use super::trash::keep_beside;
use crate::catalog::{CatalogError, CatalogKeeper, Model, Remains};
use crate::data_dir::lock::DirLock;
use crate::data_dir::{Contents, DataDir, create_dirs};
use crate::groups::GroupLimits;
use crate::observe::Events;

/// The data directory of a [state machine](crate::EngineBuilder::state_machine) before its engine opens.
/// It holds the directory's lock, and all methods block.
pub struct OfflineReplica {
    dir: DataDir,
    /// `None` if it is lost or damaged.
    catalog: Option<CatalogKeeper>,
    /// The partition directories that hold anything, sorted by id.
    found: Vec<(PartitionId, Contents)>,
    _lock: DirLock,
}

impl OfflineReplica {
    /// Reads the catalog and the partitions' manifests.
    ///
    /// # Errors
    /// The directory is locked or cannot be read, or its catalog is of another release.
    pub fn open(path: &Path) -> Result<OfflineReplica, OpenError> {
        let dir = DataDir::create(path).map_err(OpenError::Directory)?;
        let lock = DirLock::take(&dir)?;
        let (ids, mut errors) = dir.partitions();
        errors.pop().map_or(Ok(()), Err).map_err(OpenError::Directory)?;
        let found = ids.into_iter().map(|id| (id, dir.contents(id).unwrap_or(Contents::Damaged)));
        let mut found: Vec<_> = found.filter(|(_, it)| *it != Contents::Nothing).collect();
        found.sort_unstable_by_key(|(id, _)| *id);
        Ok(OfflineReplica { catalog: open_catalog(&dir)?, dir, found, _lock: lock })
    }

    /// The catalog's [applied index](crate::streams::Catalog::applied); `None` also if it is lost or damaged.
    pub fn applied(&self) -> Option<u64> {
        self.catalog.as_ref()?.model().applied
    }

    /// True if a partition's directory is newer than the catalog, which suggests an old copy of the catalog.
    pub fn has_newer_directory(&self) -> bool {
        let Some(model) = self.catalog.as_ref().map(CatalogKeeper::model) else { return false };
        self.found.iter().any(|it| matches!(it.1, Contents::Incarnation(it) if model.is_newer(it)))
    }

    /// Replaces the catalog atomically with an [export](crate::streams::Catalog::export) that has every change
    /// this replica has ever applied. The previous file is kept as `catalog.redb.old-N`.
    ///
    /// `history` holds earlier exports and planned rows. The next startup deletes the partitions that they
    /// list and `export` does not; other unlisted directories stay.
    ///
    /// # Errors
    /// The rows are invalid, or the file cannot be written.
    pub fn replace_catalog(&mut self, export: &[u8], history: &[&[u8]]) -> Result<(), OpenError> {
        let (path, previous) = (self.dir.catalog(), self.catalog.take());
        let journals = super::journals::files(&self.dir).map_err(OpenError::Directory)?;
        let remains = Remains {
            directories: &self.found,
            history,
            journals: journals.last().map_or(0, |last| last.saturating_add(1).min(u16::MAX.into())),
            saved: saved::load(&self.dir),
            claim: previous.and_then(|catalog| catalog.model().claim()),
        };
        let mut names = (1_u64..).map(|copy| path.with_extension(format!("redb.old-{copy}")));
        let _ = names.find(|name| !name.exists()).map(|name| fs::hard_link(&path, name));
        Model::restore(&path, export, remains)?;
        self.catalog = open_catalog(&self.dir)?;
        Ok(())
    }

    /// The partitions whose files are gone or belong to an incarnation that has ended, with their incarnations.
    pub fn lost_partitions(&self) -> Vec<(PartitionId, u64)> {
        let Some(model) = self.catalog.as_ref().map(CatalogKeeper::model) else {
            return Vec::new();
        };
        let all = Vec::from_iter(model.entries().into_iter().map(|it| (it.id, it.incarnation)));
        let current: HashSet<u64> = all.iter().map(|it| it.1).collect();
        let is_lost = |&(id, incarnation): &(PartitionId, u64)| match self.contents(id) {
            Contents::Nothing => true,
            Contents::Incarnation(found) => found < incarnation && !current.contains(&found),
            Contents::Foreign | Contents::Damaged => false,
        };
        all.into_iter().filter(|it| model.was_created(it.1) && is_lost(it)).collect()
    }

    fn contents(&self, id: PartitionId) -> Contents {
        let at = self.found.binary_search_by_key(&id, |it| it.0);
        at.map_or(Contents::Nothing, |at| self.found[at].1)
    }

    /// Lets the next startup create a lost partition again, so that it can be repaired from other replicas.
    /// An earlier incarnation's directory is kept as `ID.kept-N`.
    ///
    /// # Errors
    /// Its directory cannot be created, for example because a link leads to a volume that is not mounted.
    pub fn recreate(&self, id: PartitionId) -> Result<(), OpenError> {
        let entry = self.catalog.as_ref().and_then(|catalog| catalog.model().entry(id));
        if let (Some(entry), Ok(Contents::Incarnation(found))) = (entry, self.dir.contents(id))
            && found < entry.incarnation
        {
            let kept = keep_beside(&self.dir.partition(id)).map_err(OpenError::Directory)?;
            Events::new(self.dir.root(), Duration::MAX).directory_set_aside(id, &kept);
        }
        create_dirs(&self.dir.partition(id).join(ACCEPT_LOSS)).map_err(OpenError::Directory)
    }
}

fn open_catalog(dir: &DataDir) -> Result<Option<CatalogKeeper>, CatalogError> {
    let (path, events) = (dir.catalog(), Events::new(dir.root(), Duration::MAX));
    match path.exists().then(|| CatalogKeeper::open(&path, GroupLimits::default(), &events)) {
        Some(Err(CatalogError::Damaged { .. } | CatalogError::Store(_))) => Ok(None),
        opened => opened.transpose(),
    }
}
