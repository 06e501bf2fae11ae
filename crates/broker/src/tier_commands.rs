//! The `tier restore`, `take-over` and `hand-over` commands, which transfer a bucket's ownership
//! between data directories while no broker runs on them.

use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use corelog::EngineBuilder;
use corelog::internal::format::names;
use corelog::internal::{
    self as engine, HandOverError, HandOverProgress, LockError, OnDivergence, Restored,
    TakeOverError, TakenOver, raise_soft_limits,
};
use corelog::machine::Resources;
use corelog::tier::Tier;
use corelog_tier::{Location, OpenError};

use crate::Config;
use crate::backup::progress::report_opening;
use crate::file_owner::run_as_owner;
use crate::private_dir;
use crate::tier::RESERVED_DESCRIPTORS;

/// A hand-over fails after this long without progress. Uploading a single part may take most of
/// this time.
const HAND_OVER_TIMEOUT: Duration = Duration::from_secs(120);

/// Why [`restore`] did not complete.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RestoreError {
    /// No store is configured.
    #[error("nothing to restore from: name the bucket with --tier")]
    NoTier,
    /// The store cannot be set up.
    #[error("{0}")]
    Store(#[from] OpenError),
    /// The restore failed.
    #[error("{0}")]
    Engine(#[from] engine::RestoreError),
}

/// Fills the new or empty data directory from the bucket, users included, and takes the bucket over: see
/// [`corelog::tier::restore`].
///
/// # Errors
/// See [`RestoreError`].
pub fn restore(config: &Config) -> Result<Restored, RestoreError> {
    restore_with(config, |tier| corelog::tier::restore(&config.data, tier))
}

/// As [`restore`], without a write to the bucket: see [`corelog::internal::restore_read_only`].
///
/// # Errors
/// See [`RestoreError`].
pub fn restore_read_only(config: &Config) -> Result<Restored, RestoreError> {
    restore_with(config, |tier| corelog::internal::restore_read_only(&config.data, tier))
}

/// Restores with `fill`. If the caller is root and the data directory exists, this runs as the
/// directory's owner, provided that user can access both the directory and the store.
fn restore_with(
    config: &Config,
    fill: impl Fn(&Tier) -> Result<Restored, engine::RestoreError> + Sync,
) -> Result<Restored, RestoreError> {
    let run = || {
        let tier = config.tier.open()?.ok_or(RestoreError::NoTier)?;
        private_dir::create_and_fill(
            &config.data,
            corelog::internal::durable::DATA_DIR_MODE,
            engine::RestoreError::Io,
            || fill(&tier),
        )
        .map_err(RestoreError::from)
    };
    let store = config.tier.location.as_ref().and_then(Location::directory);
    let can_reach =
        || store.into_iter().chain([&*config.data]).all(|dir| fs::read_dir(dir).is_ok());
    let as_owner =
        fs::metadata(&config.data).and_then(|dir| run_as_owner(&dir, || can_reach().then(run)));
    as_owner.ok().flatten().unwrap_or_else(run)
}

/// Why [`take_over`] or [`hand_over`] did not complete.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ProcedureError {
    /// No store is configured.
    #[error("name the bucket with --tier")]
    NoTier,
    /// The store cannot be set up.
    #[error("{0}")]
    Store(#[from] OpenError),
    /// The path is not a data directory, or belongs to another user.
    #[error("cannot use {}: {source}; check --data, and run this as its owner or as root", path.display())]
    Directory {
        /// The directory or its catalog.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// A broker has the directory open.
    #[error(
        "{} is in use{}; stop the broker, then run this again",
        dir.display(), pid.map_or(String::new(), |pid| format!(" by process {pid}"))
    )]
    Running {
        /// The data directory.
        dir: PathBuf,
        /// The broker's process, if it is known.
        pid: Option<u32>,
    },
    /// The take-over was refused or failed.
    #[error("{0}")]
    TakeOver(#[source] TakeOverError),
    /// The take-over is complete, but the directory does not open.
    #[error("the bucket is taken over, but the directory does not open: {0}")]
    Open(#[source] corelog::error::OpenError),
    /// The hand-over failed.
    #[error("{0}")]
    HandOver(#[source] HandOverError),
}

/// Makes the stopped data directory the owner of its bucket: see [`corelog::internal::take_over`].
///
/// # Errors
/// See [`ProcedureError`].
pub fn take_over(
    config: &Config,
    on_divergence: OnDivergence,
) -> Result<TakenOver, ProcedureError> {
    let owned = [names::CATALOG_FILE, names::LOCK_FILE].map(|name| config.data.join(name));
    with_tier(config, owned.iter().find(|file| file.exists()).unwrap_or(&config.data), |tier| {
        corelog::internal::take_over(&config.data, tier, on_divergence).map_err(|error| match error
        {
            TakeOverError::Lock(LockError::Held { dir, pid }) => {
                ProcedureError::Running { dir, pid }
            }
            error => ProcedureError::TakeOver(error),
        })
    })
}

/// Uploads all contents of the stopped data directory, including the users: see
/// [`corelog::internal::hand_over`].
///
/// # Errors
/// See [`ProcedureError`]. It gives up after two minutes without progress.
pub fn hand_over(
    config: &Config,
    on_progress: impl FnMut(HandOverProgress) + Send,
) -> Result<HandOverProgress, ProcedureError> {
    if corelog_cluster::is_member(&config.data) || config.cluster.listen.is_some() {
        return Err(ProcedureError::HandOver(HandOverError::Member));
    }
    // Opening a directory without a catalog would create an empty one.
    with_tier(config, &config.data.join(names::CATALOG_FILE), |tier| {
        let builder = offline_engine_builder(config);
        corelog::internal::hand_over(builder, tier, HAND_OVER_TIMEOUT, on_progress).map_err(
            |error| match error {
                HandOverError::Open(corelog::error::OpenError::Lock(LockError::Held {
                    dir,
                    pid,
                })) => ProcedureError::Running { dir, pid },
                error => ProcedureError::HandOver(error),
            },
        )
    })
}

/// Configures an engine that opens every partition, serves no clients and deletes nothing.
fn offline_engine_builder(config: &Config) -> EngineBuilder {
    if config.raise_soft_limits {
        raise_soft_limits();
    }
    let mut resources = Resources::detect();
    resources.open_files -= RESERVED_DESCRIPTORS.min(resources.open_files / 4);
    let builder = config.engine_builder(resources).on_progress(report_opening);
    builder.one_off().grow_cache(false).open_lazily(false)
}

/// Sets up the store and runs `work`, both as the owner of `path`.
fn with_tier<T: Send>(
    config: &Config,
    path: &Path,
    work: impl FnOnce(&Tier) -> Result<T, ProcedureError> + Send,
) -> Result<T, ProcedureError> {
    let run = || work(&config.tier.open()?.ok_or(ProcedureError::NoTier)?);
    let outcome = fs::metadata(path).and_then(|file| run_as_owner(&file, run));
    outcome.map_err(|source| ProcedureError::Directory { path: path.to_owned(), source })?
}
