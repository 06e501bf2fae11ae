//! The operator's decision to keep an outdated local catalog, and to delete the data that only the
//! bucket has.
//!
//! The engine records the conflict that it has found, and the decision contains a copy of that
//! record. The decision therefore applies to no other pair of catalogs.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::{fmt, fs};

use corelog_format::checksum::xxh3;
use corelog_format::tier::RemoteCatalog;
use corelog_io::IoError;

use crate::catalog::{OwnerClaim, TierCatalogView};
use crate::data_dir::DataDir;
use crate::lifecycle::operator_decision::DecisionMarker;

const CONFLICT_FILE: &str = "tier-owner.outdated";
const DECISION_FILE: &str = "tier-discard";

/// A conflict between the local catalog and the bucket's: see [`TierStatus::is_outdated`](super::TierStatus).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CatalogConflict {
    data_dir: PathBuf,
    evidence: String,
}

impl CatalogConflict {
    /// Returns the conflict that an engine last reported in the data directory `data`. The engine
    /// may be running.
    pub fn reported(data: &Path) -> Option<CatalogConflict> {
        let evidence = DecisionMarker::new(data, CONFLICT_FILE).evidence()?;
        Some(CatalogConflict { data_dir: data.to_owned(), evidence })
    }

    /// Records the decision to delete the data that only the bucket has. The engine does so only if
    /// it finds this same conflict.
    ///
    /// # Errors
    /// The decision cannot be stored.
    pub fn discard(&self) -> Result<(), IoError> {
        DecisionMarker::new(&self.data_dir, DECISION_FILE).record(&self.evidence)
    }

    pub(super) fn between(dir: &DataDir, local: &TierCatalogView, stored: &RemoteCatalog) -> Self {
        let unknown = local.unknown_incarnations(stored);
        let named = unknown.iter().chain([&stored.owner]).flat_map(|it| it.to_le_bytes());
        let evidence = format!(
            "partitions that only the bucket has: {} (its catalog is version {}, {} id {:016x})",
            unknown.len(),
            stored.sequence,
            local_version_text(local.claim),
            xxh3(&named.collect::<Vec<u8>>())
        );
        CatalogConflict { data_dir: dir.root().to_owned(), evidence }
    }

    pub(super) fn is_discard_approved(&self) -> bool {
        DecisionMarker::new(&self.data_dir, DECISION_FILE).covers(&self.evidence)
    }

    /// Records the conflict if it is new, and removes any decision about an earlier conflict.
    pub(super) fn report(&self) -> Result<(), IoError> {
        if CatalogConflict::reported(&self.data_dir).as_ref() == Some(self) {
            return Ok(());
        }
        DecisionMarker::new(&self.data_dir, DECISION_FILE).remove()?;
        DecisionMarker::new(&self.data_dir, CONFLICT_FILE).record(&self.evidence)
    }
}

impl fmt::Display for CatalogConflict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.evidence)
    }
}

/// Removes the record of a resolved conflict, and the decision about it.
pub(super) fn clear_conflict(dir: &DataDir) -> Result<(), IoError> {
    [DECISION_FILE, CONFLICT_FILE]
        .iter()
        .try_for_each(|name| DecisionMarker::new(dir.root(), name).remove())
}

/// Removes a discard approval that names no specific conflict, if the catalog was written, replaced
/// or lost after the approval was created. Call it before the catalog is opened.
pub(crate) fn expire_stale_marker(dir: &DataDir) -> Result<(), IoError> {
    let marker = DecisionMarker::new(dir.root(), DECISION_FILE);
    let decided = fs::metadata(marker.path()).ok().map(|it| (it.mtime(), it.mtime_nsec()));
    // Use ctime: a copied file can keep its mtime, but not its ctime.
    let changed = fs::metadata(dir.catalog_path()).ok().map(|it| (it.ctime(), it.ctime_nsec()));
    let is_stale = marker.is_unconditional() && (changed.is_none() || changed > decided);
    if is_stale { marker.remove() } else { Ok(()) }
}

/// Removes the operator's discard approval if it was given for another version of the local catalog
/// than the one just opened. This does not depend on access to the object store.
pub(crate) fn expire_if_for_other_catalog(
    dir: &DataDir,
    opened: Option<OwnerClaim>,
) -> Result<(), IoError> {
    let decided = DecisionMarker::new(dir.root(), DECISION_FILE).evidence();
    if decided.is_some_and(|it| !it.contains(&local_version_text(opened))) {
        clear_conflict(dir)
    } else {
        Ok(())
    }
}

fn local_version_text(claim: Option<OwnerClaim>) -> String {
    format!("the local one {};", claim.map_or(0, |claim| claim.sequence))
}
