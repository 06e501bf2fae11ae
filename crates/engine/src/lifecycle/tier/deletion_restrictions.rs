//! Decides from a directory's own records what it may delete before it has read its bucket.

use std::path::Path;

use corelog_format::tier::{Owner, READ_ONLY_FILE};
use corelog_storage::Restrictions;

use super::owner_file::{self, owns_no_bucket, was_updated_by_older_release};
use super::worker::catalog_conflict::CatalogConflict;
use super::worker::saved_catalog;
use crate::catalog::{BucketOwnerClaim, CatalogAge, CatalogHandle, CatalogModel};
use crate::data_dir::DataDir;

/// Whether the data directory `data` has a record that it does not own its bucket: it is fenced, a
/// backup or a read-only restore. The engine may be running. A record that cannot be read counts as
/// absent.
pub fn needs_take_over(data: &Path) -> bool {
    let Some(Ok(dir)) = data.is_dir().then(|| DataDir::create(data)) else { return false };
    let claim = CatalogModel::read(&dir).ok().and_then(|model| model.bucket_owner_claim());
    is_superseded(&dir, owner_file::read(&dir).ok().flatten().as_ref(), claim)
}

fn is_superseded(dir: &DataDir, owner: Option<&Owner>, claim: Option<BucketOwnerClaim>) -> bool {
    dir.root().join(READ_ONLY_FILE).exists()
        || owner.is_some_and(owns_no_bucket)
        || claim.is_some_and(|claim| claim.is_fenced)
}

/// Sets `restrictions` from the directory's records. Call it before any partition opens, whether or
/// not a store is configured. `has_tier` is true if tiering is configured or paused.
pub(crate) fn set_from_local_records(
    dir: &DataDir,
    catalog: &CatalogHandle,
    has_tier: bool,
    restrictions: &Restrictions,
) {
    let claim = catalog.model().bucket_owner_claim();
    let read = owner_file::read(dir);
    let is_unreadable = read.is_err();
    let owner = read.ok().flatten();
    let is_read_only = dir.root().join(READ_ONLY_FILE).exists();
    if !is_read_only && owner.as_ref().is_some_and(owns_no_bucket) {
        restrictions.set_backup();
    }
    if is_superseded(dir, owner.as_ref(), claim) {
        restrictions.set_superseded();
    }
    // Only this run can show that tiering is off. A stopped directory may be started with its store
    // again, and a run that cannot reach the store leaves no record of it.
    if !has_tier {
        restrictions.set_served_without_store();
    }
    // If the local catalog is older than the saved copy, only the topics in that copy have to wait.
    if has_tier
        && saved_catalog::load(dir)
            .is_some_and(|saved| catalog.guard_if_outdated(&saved.catalog) == CatalogAge::Outdated)
    {
        return restrictions.set_catalog_outdated();
    }
    let conflict = CatalogConflict::reported(dir.root());
    // The sequence numbers describe the present catalog, whereas a conflict may have been resolved
    // since it was reported.
    let may_be_older = claim.zip(owner).map_or(conflict.is_some(), |(claim, owner)| {
        (claim.owner_id != owner.id || claim.published_sequence < owner.sequence)
            && !was_updated_by_older_release(dir, &owner, claim.published_sequence)
    });
    // With a store, the tiering thread first checks that the decision is about the present conflict.
    let is_kept_by_operator =
        !has_tier && conflict.is_some_and(|it| it.may_discard_bucket_only_data());
    if is_unreadable || (may_be_older && !is_kept_by_operator) {
        restrictions.set_policy_unverified();
    }
}
