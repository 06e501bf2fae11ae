//! The `tier restore`, `take-over` and `hand-over` commands, which transfer a bucket's ownership
//! between data directories while no broker runs on them.

use std::fs;
use std::path::Path;
use std::time::Duration;

use corelog::EngineBuilder;
use corelog::error::OpenError;
use corelog::internal::format::names;
use corelog::internal::{
    self as engine, HandOverError, HandOverProgress, LockError, OnDivergence, Restored,
    TakeOverError, TakenOver, raise_soft_limits,
};
use corelog::machine::Resources;
use corelog::tier::Tier;
use corelog_tier::Location;

use crate::backup::progress::report_opening;
use crate::file_owner::run_as_owner;
use crate::private_dir;
use crate::tier::RESERVED_DESCRIPTORS;
use crate::{Config, Error};

/// A hand-over fails after this long without progress. Uploading a single part may take most of
/// this time.
const HAND_OVER_TIMEOUT: Duration = Duration::from_secs(120);

/// Fills the new or empty data directory from the bucket, users included, and takes the bucket over
/// unless `is_read_only`: see [`corelog::tier::restore`] and [`engine::restore_read_only`].
///
/// If the caller is root and the data directory exists, this runs as the directory's owner, provided
/// that user can access both the directory and the store.
///
/// # Errors
/// No store is configured, it cannot be set up, or the restore failed.
pub fn restore(config: &Config, is_read_only: bool) -> Result<Restored, Error> {
    let run = || -> Result<Restored, Error> {
        let tier =
            config.tier.open()?.ok_or("nothing to restore from: name the bucket with --tier")?;
        let fill = || match is_read_only {
            true => engine::restore_read_only(&config.data, &tier),
            false => corelog::tier::restore(&config.data, &tier),
        };
        let mode = engine::durable::DATA_DIR_MODE;
        Ok(private_dir::create_and_fill(&config.data, mode, engine::RestoreError::Io, fill)?)
    };
    let store = config.tier.location.as_ref().and_then(Location::directory);
    let can_reach =
        || store.into_iter().chain([&*config.data]).all(|dir| fs::read_dir(dir).is_ok());
    let as_owner =
        fs::metadata(&config.data).and_then(|dir| run_as_owner(&dir, || can_reach().then(run)));
    as_owner.ok().flatten().unwrap_or_else(run)
}

/// The error for a directory that a broker has open.
fn in_use_error(dir: &Path, pid: Option<u32>) -> Error {
    let by = pid.map_or(String::new(), |pid| format!(" by process {pid}"));
    format!("{} is in use{by}; stop the broker, then run this again", dir.display()).into()
}

/// Makes the stopped data directory the owner of its bucket: see [`corelog::internal::take_over`].
///
/// # Errors
/// The take-over was refused or failed.
pub fn take_over(config: &Config, on_divergence: OnDivergence) -> Result<TakenOver, Error> {
    let owned = [names::CATALOG_FILE, names::LOCK_FILE].map(|name| config.data.join(name));
    with_tier(config, owned.iter().find(|file| file.exists()).unwrap_or(&config.data), |tier| {
        engine::take_over(&config.data, tier, on_divergence).map_err(|error| match error {
            TakeOverError::Lock(LockError::Held { dir, pid }) => in_use_error(&dir, pid),
            error => error.into(),
        })
    })
}

/// Uploads all contents of the stopped data directory, including the users: see
/// [`corelog::internal::hand_over`].
///
/// # Errors
/// The hand-over failed. It gives up after two minutes without progress.
pub fn hand_over(
    config: &Config,
    on_progress: impl FnMut(HandOverProgress) + Send,
) -> Result<HandOverProgress, Error> {
    if corelog_cluster::is_member(&config.data) || config.cluster.listen.is_some() {
        return Err(HandOverError::Member.into());
    }
    // Opening a directory without a catalog would create an empty one.
    with_tier(config, &config.data.join(names::CATALOG_FILE), |tier| {
        let builder = offline_engine_builder(config);
        engine::hand_over(builder, tier, HAND_OVER_TIMEOUT, on_progress).map_err(
            |error| match error {
                HandOverError::Open(OpenError::Lock(LockError::Held { dir, pid })) => {
                    in_use_error(&dir, pid)
                }
                error => error.into(),
            },
        )
    })
}

/// Configures an engine that opens every partition, serves no clients and deletes nothing.
fn offline_engine_builder(config: &Config) -> EngineBuilder {
    if config.owns_process {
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
    work: impl FnOnce(&Tier) -> Result<T, Error> + Send,
) -> Result<T, Error> {
    let run = || work(&config.tier.open()?.ok_or("name the bucket with --tier")?);
    let outcome = fs::metadata(path).and_then(|file| run_as_owner(&file, run));
    outcome.map_err(|error| {
        let advice = "check --data, and run this as its owner or as root";
        format!("cannot use {}: {error}; {advice}", path.display())
    })?
}
