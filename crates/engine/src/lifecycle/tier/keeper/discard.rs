//! The decision to keep an outdated local catalog, and to delete what only the bucket has.
//!
//! The engine records the conflict that it has found, and the decision repeats that record. So the decision
//! applies to no other pair of catalogs.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::{fmt, fs};

use corelog_format::checksum::xxh3;
use corelog_format::tier::RemoteCatalog;
use corelog_io::IoError;

use crate::catalog::{Claim, TierView};
use crate::data_dir::DataDir;
use crate::lifecycle::decision::Marker;

const FINDING: &str = "tier-owner.outdated";
const DECISION: &str = "tier-discard";

/// A conflict between the local catalog and the bucket's: see [`TierStatus::is_outdated`](super::TierStatus).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CatalogConflict {
    data: PathBuf,
    evidence: String,
}

impl CatalogConflict {
    /// The conflict that an engine has last reported in the data directory `data`, which may be open.
    pub fn reported(data: &Path) -> Option<CatalogConflict> {
        let evidence = Marker::new(data, FINDING).evidence()?;
        Some(CatalogConflict { data: data.to_owned(), evidence })
    }

    /// Decides to delete what only the bucket has. The engine does so only if it finds this same conflict.
    ///
    /// # Errors
    /// The decision cannot be stored.
    pub fn discard(&self) -> Result<(), IoError> {
        Marker::new(&self.data, DECISION).record(&self.evidence)
    }

    pub(super) fn between(dir: &DataDir, local: &TierView, stored: &RemoteCatalog) -> Self {
        let unknown = local.unknown(stored);
        let named = unknown.iter().chain([&stored.owner]).flat_map(|it| it.to_le_bytes());
        let evidence = format!(
            "partitions that only the bucket has: {} (its catalog is version {}, {} id {:016x})",
            unknown.len(),
            stored.sequence,
            local_version(local.claim),
            xxh3(&named.collect::<Vec<u8>>())
        );
        CatalogConflict { data: dir.root().to_owned(), evidence }
    }

    pub(super) fn is_decided(&self) -> bool {
        Marker::new(&self.data, DECISION).covers(&self.evidence)
    }

    /// Records the conflict if it is new, which ends any decision about an earlier one.
    pub(super) fn report(&self) -> Result<(), IoError> {
        if CatalogConflict::reported(&self.data).as_ref() == Some(self) {
            return Ok(());
        }
        Marker::new(&self.data, DECISION).remove()?;
        Marker::new(&self.data, FINDING).record(&self.evidence)
    }
}

impl fmt::Display for CatalogConflict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.evidence)
    }
}

/// Removes the record of a conflict that is over, and the decision.
pub(super) fn clear(dir: &DataDir) -> Result<(), IoError> {
    [DECISION, FINDING].iter().try_for_each(|name| Marker::new(dir.root(), name).remove())
}

/// Removes a marker without evidence if the catalog was written, replaced or lost after the marker was
/// created. Call it before the catalog is opened.
pub(crate) fn expire(dir: &DataDir) -> Result<(), IoError> {
    let marker = Marker::new(dir.root(), DECISION);
    let decided = fs::metadata(marker.path()).ok().map(|it| (it.mtime(), it.mtime_nsec()));
    // A copy can keep its modification time, but not this one.
    let changed = fs::metadata(dir.catalog()).ok().map(|it| (it.ctime(), it.ctime_nsec()));
    let is_stale = marker.is_unconditional() && (changed.is_none() || changed > decided);
    if is_stale { marker.remove() } else { Ok(()) }
}

/// Ends a decision about another catalog than the opened one, whether or not the store is read in this run.
pub(crate) fn expire_unless_about(dir: &DataDir, opened: Option<Claim>) -> Result<(), IoError> {
    let decided = Marker::new(dir.root(), DECISION).evidence();
    if decided.is_some_and(|it| !it.contains(&local_version(opened))) { clear(dir) } else { Ok(()) }
}

fn local_version(claim: Option<Claim>) -> String {
    format!("the local one {};", claim.map_or(0, |claim| claim.sequence))
}
