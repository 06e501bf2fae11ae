//! Purges a partition in the same steps as the engine: record the new incarnation in the catalog,
//! close the old one, move its directory to the trash, and open the new one. The catalog is
//! modelled as a number that survives every crash.

use std::path::{Path, PathBuf};

use corelog_io::{Disk, IoError, Platform};

use crate::coverage_probes::Probe;
use crate::engine::{Engine, check_failure_has_injected_cause, incarnation, partition_dir};
use crate::handle::AdminOperationError;
use crate::world::World;

const TRASH_DIR: &str = "/trash";

/// Purges a partition. If a crash interrupts the purge at any point, the next open completes it.
pub(crate) async fn purge(world: &World, engine: &Engine, partition: usize) {
    let part = &world.partitions[partition];
    if part.is_reopening.replace(true) {
        return;
    }
    let old_incarnation = incarnation(world, partition);
    let next = part.incarnation.get() + 1;
    part.incarnation.set(next);
    world.log_event(&format!("p{partition} is to be emptied: life {next} begins"));
    engine.close_partition(world, partition).await;
    engine.journals.discard_purged_batches(world, partition, old_incarnation).await;
    if let Err(error) = move_to_trash(world, partition, old_incarnation).await {
        check_failure_has_injected_cause(world, partition, "move", &error);
    }
    engine.open_until_success(world, partition).await;
    world.record_coverage(Probe::Purged);
    part.is_reopening.set(false);
    empty_trash(world).await;
}

/// Durably moves the directory of an old incarnation to the trash.
pub(crate) async fn move_to_trash(
    world: &World,
    partition: usize,
    incarnation_id: u64,
) -> Result<(), AdminOperationError> {
    let moved = rename_into_trash(world, partition, incarnation_id).await;
    world.log_event(&format!("p{partition} life {incarnation_id} goes to the trash: {moved:?}"));
    moved.map_err(|error| AdminOperationError::Io((&error).into()))
}

async fn rename_into_trash(
    world: &World,
    partition: usize,
    incarnation_id: u64,
) -> Result<(), IoError> {
    let disk = world.platform().disk();
    let trash = Path::new(TRASH_DIR);
    let from = partition_dir(partition);
    disk.create_dir(trash).await?;
    disk.sync_dir(Path::new("/")).await?;
    match disk.rename(&from, &trash.join(format!("{partition}-{incarnation_id}"))).await {
        Err(error) if error.is_not_found() => return Ok(()),
        renamed => renamed?,
    }
    disk.sync_dir(trash).await?;
    disk.sync_dir(from.parent().expect("a partition directory has a parent")).await
}

/// Removes the files in the trash, ignoring errors.
pub(crate) async fn empty_trash(world: &World) {
    let disk = world.sim.disk();
    let trashed: Vec<PathBuf> =
        disk.files().into_iter().filter(|path| path.starts_with(TRASH_DIR)).collect();
    // As in the engine, make the renames durable before removing any file.
    let sources =
        (0..world.partitions.len()).filter_map(|at| Some(partition_dir(at).parent()?.to_owned()));
    for dir in sources.chain([TRASH_DIR.into()]) {
        if trashed.is_empty() || disk.sync_dir(&dir).await.is_err_and(|error| !error.is_not_found())
        {
            return;
        }
    }
    for path in trashed {
        let _ = disk.remove(&path).await;
    }
}
