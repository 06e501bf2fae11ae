//! Opens and backs up a data directory that no broker has open.

use std::error::Error as _;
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
use super::{BackupReport, BackupRequest, io_error, permission_error, write_backup};
use crate::file_owner::run_as_owner;
use crate::{Config, Error};

/// Runs `work` as the owner of the data directory's catalog.
pub(crate) fn run_as_catalog_owner<T: Send>(
    config: &Config,
    work: impl FnOnce() -> T + Send,
) -> Result<T, Error> {
    let catalog = catalog_metadata(&config.data)?;
    if config.owns_process {
        raise_soft_limits();
    }
    let user = geteuid();
    if user.as_raw() != catalog.uid() && !user.is_root() {
        return Err(permission_error(&config.data));
    }
    // Opening creates files, which the broker's user must own.
    run_as_owner(&catalog, work).map_err(io_error("switch to the owner of", &config.data))
}

/// Returns the metadata of the catalog file. It must exist, because opening a directory without a
/// catalog would create an empty one.
fn catalog_metadata(data: &Path) -> Result<Metadata, Error> {
    fs::read_dir(data).map_err(io_error("open the data directory", data))?;
    if data.join(INCOMPLETE_BACKUP_FILE).exists() {
        return Err(OpenError::IncompleteBackup { path: data.to_owned() }.into());
    }
    let path = data.join(names::CATALOG_FILE);
    fs::metadata(&path).map_err(|error| match error.kind() {
        ErrorKind::NotFound => {
            format!("{} is not a data directory: it has no catalog; check --data", data.display())
                .into()
        }
        _ => io_error("read", &path)(error),
    })
}

/// Opens an engine that serves no clients, and never writes to `tier`.
pub(crate) fn open(config: &Config, tier: Option<Tier>) -> Result<Engine, Error> {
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
        OpenError::Lock(LockError::Held { dir, pid }) => format!(
            "{} is in use{}, but nothing listens on its control socket; retry if the broker is \
             starting or stopping, or else look for control_unavailable in its log",
            dir.display(),
            pid.map_or(String::new(), |pid| format!(" by process {pid}"))
        )
        .into(),
        error => error.into(),
    })
}

pub(super) fn back_up(config: &Config, request: &BackupRequest) -> Result<BackupReport, Error> {
    let tier = match request.options.refer_to_bucket {
        false => config.tier.open()?,
        // Such a backup needs the bucket only to fill holes, and names those that remain.
        true => config.tier.open().ok().flatten(),
    };
    let engine = open(config, None)?;
    let watch = watch_engine(engine.client(), Measurement::of_backup);
    let outcome = write_backup(&engine.client(), None, &config.data, tier.as_ref(), request);
    drop(watch);
    let closed = engine.close_blocking();
    let report = outcome?;
    match closed {
        Err(error) if !is_disk_unwritable(&error) => Err(format!(
            "the backup is complete, but the data directory was not closed cleanly: {error}"
        )
        .into()),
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
