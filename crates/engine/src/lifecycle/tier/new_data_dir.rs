//! Recognises a directory that was first started with a bucket, has not claimed it, and has no
//! messages.
//!
//! Such a directory may be replacing a lost volume, so a restore accepts it as if it were empty.

use std::io::ErrorKind::{DirectoryNotEmpty, ResourceBusy};
use std::path::Path;

use corelog_format::names;
use corelog_format::tier::OWNER_FILE;
use corelog_io::IoError;

use super::local_log::journaled_batches_by_incarnation;
use super::owner_file;
use super::settings::Tier;
use super::take_over::local_file_changes::save_old_copy;
use crate::catalog::CatalogModel;
use crate::data_dir::{DataDir, durable, list_dir};

const NEW_DIR_MARKER: &str = names::NEW_DATA_DIR_FILE;

/// Creates the [`NEW_DIR_MARKER`] file if the data directory has no streams and has never claimed a
/// bucket. Returns whether the directory still counts as new.
pub(super) fn mark_if_new(dir: &DataDir, model: &CatalogModel) -> bool {
    if model.bucket_owner_claim().is_some() || dir.root().join(OWNER_FILE).exists() {
        return false;
    }
    if model.stream_infos().is_empty() {
        let _ = durable::create_marker(&dir.root().join(NEW_DIR_MARKER), "");
    }
    is_new_data_dir(dir).unwrap_or(false)
}

pub(super) fn remove_marker(dir: &DataDir) -> Result<(), IoError> {
    owner_file::remove_top_level_entry(dir, NEW_DIR_MARKER)
}

pub(super) fn is_new_data_dir(dir: &DataDir) -> Result<bool, IoError> {
    let has = |name| dir.root().join(name).exists();
    Ok(has(NEW_DIR_MARKER)
        && !has(OWNER_FILE)
        && !has(names::CLUSTER_NODE_FILE)
        && !may_hold_messages(&dir.root().join(names::STREAMS_DIR))?
        && journaled_batches_by_incarnation(dir)?.is_empty())
}

/// Prepares a new directory for a restore. Its catalog and the embedder's files are kept as `NAME.old-N`.
pub(super) fn prepare_for_restore(dir: &DataDir, tier: &Tier) -> Result<(), IoError> {
    if is_new_data_dir(dir)? {
        save_old_copy(&dir.catalog_path())?;
        for name in &tier.embedder_file_names {
            save_old_copy(&dir.root().join(name))?;
            owner_file::remove_top_level_entry(dir, name)?;
        }
        remove_except_mount_points(&dir.journal_dir())?;
    }
    remove_marker(dir)
}

/// Durably removes `path` with its contents, except the mount points and the directories above them.
pub(super) fn remove_except_mount_points(path: &Path) -> Result<(), IoError> {
    if !path.is_symlink() {
        list_dir(path)?.iter().try_for_each(|entry| remove_except_mount_points(&entry.path()))?;
    }
    match durable::remove(path) {
        Err(error) if matches!(error.source.kind(), ResourceBusy | DirectoryNotEmpty) => Ok(()),
        removed => removed.map(drop),
    }
}

/// Whether `path` is or contains a symbolic link, a quarantine directory or a non-empty segment. A
/// restore creates none of these.
pub(super) fn may_hold_messages(path: &Path) -> Result<bool, IoError> {
    let is_segment = names::has_suffix(path, names::LOG_SUFFIX);
    if path.is_symlink()
        || path.ends_with(corelog_format::QUARANTINE_DIR)
        || (is_segment && !path.metadata().is_ok_and(|file| file.len() == 0))
    {
        return Ok(true);
    }
    list_dir(path)?
        .iter()
        .try_fold(false, |found, entry| Ok(found || may_hold_messages(&entry.path())?))
}
