//! Opens and backs up a data directory that no broker has open.

use std::error::Error;
use std::fs::{self, Metadata};
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use corelog::error::OpenError;
use corelog::internal::format::{INCOMPLETE_BACKUP_FILE, names};
use corelog::internal::{CloseError, IoError, LockError, raise_soft_limits};
use corelog::machine::Resources;
use corelog::tier::Tier;
use corelog::{Engine, EngineBuilder};
use corelog_cli::progress::{self, Amount};
use rustix::process::geteuid;

use super::progress::{Measurement, report_opening, watch_engine};
use super::{BackupErrorKind, BackupReport, BackupRequest, io_error, write_backup};
use crate::Config;
use crate::file_owner::run_as_owner;

pub(super) fn back_up(
    config: &Config,
    request: &BackupRequest,
) -> Result<BackupReport, BackupErrorKind> {
    run_as_catalog_owner(config, || open_and_copy(config, request))?
}

/// Runs `work` as the owner of the data directory's catalog.
pub(crate) fn run_as_catalog_owner<T: Send>(
    config: &Config,
    work: impl FnOnce() -> T + Send,
) -> Result<T, BackupErrorKind> {
    let catalog = catalog_metadata(&config.data)?;
    if config.raise_soft_limits {
        raise_soft_limits();
    }
    let user = geteuid();
    if user.as_raw() != catalog.uid() && !user.is_root() {
        return Err(BackupErrorKind::PermissionDenied(config.data.clone()));
    }
    // Opening creates files, which the broker's user must own.
    run_as_owner(&catalog, work).map_err(io_error("switch to the owner of", &config.data))
}

/// Returns the metadata of the catalog file. It must exist, because opening a directory without a
/// catalog would create an empty one.
fn catalog_metadata(data: &Path) -> Result<Metadata, BackupErrorKind> {
    fs::read_dir(data).map_err(io_error("open the data directory", data))?;
    if data.join(INCOMPLETE_BACKUP_FILE).exists() {
        return Err(BackupErrorKind::Open(OpenError::IncompleteBackup { path: data.to_owned() }));
    }
    let path = data.join(names::CATALOG_FILE);
    fs::metadata(&path).map_err(|error| match error.kind() {
        ErrorKind::NotFound => BackupErrorKind::NoCatalog(data.to_owned()),
        _ => io_error("read", &path)(error),
    })
}

/// Opens an engine that serves no clients, and never writes to `tier`.
pub(crate) fn open(config: &Config, tier: Option<Tier>) -> Result<Engine, BackupErrorKind> {
    // Nothing is served, so one shard with the default cache and no new journal is enough.
    let config = Config {
        shards: config.shards.or(Some(1)),
        grow_cache: false,
        journal: Some(false),
        open_lazily: Some(false),
        ..config.clone()
    };
    let builder =
        tier.into_iter().fold(config.engine_builder(Resources::detect()), EngineBuilder::tier);
    let opened = builder.pause_tier().on_progress(report_opening).open();
    progress::report(Amount::Unknown);
    opened.map_err(|error| match error {
        OpenError::Lock(LockError::Held { dir, pid }) => {
            BackupErrorKind::NoControlSocket { data_dir: dir, pid }
        }
        error => BackupErrorKind::Open(error),
    })
}

fn open_and_copy(
    config: &Config,
    request: &BackupRequest,
) -> Result<BackupReport, BackupErrorKind> {
    let tier = match request.options.refer_to_bucket {
        false => config.tier.open().map_err(BackupErrorKind::Tier)?,
        // Such a backup needs the bucket only to fill holes, and names those that remain.
        true => config.tier.open().ok().flatten(),
    };
    let engine = open(config, None)?;
    let watch = watch_engine(engine.client(), Measurement::of_backup);
    let outcome = write_backup(&engine.client(), None, &config.data, tier.as_ref(), request);
    drop(watch);
    let closed = engine.close_blocking();
    let report = outcome.map_err(BackupErrorKind::Failed)?;
    match closed {
        Err(error) if !is_disk_unwritable(&error) => Err(BackupErrorKind::Close(error)),
        _ => Ok(report),
    }
}

/// True if only a full or read-only disk prevented a clean close. Nothing was appended, so nothing is lost.
fn is_disk_unwritable(error: &CloseError) -> bool {
    let CloseError::Incomplete { partitions, shards, .. } = error else { return false };
    let mut causes = partitions.iter().map(|(_, why)| why.source()?.downcast_ref::<IoError>());
    shards.is_empty()
        && causes.all(|cause| cause.is_some_and(|it| it.is_full() || it.is_read_only()))
}
