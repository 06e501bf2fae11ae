//! Records which partitions have lost committed batches, until recovery has extended them to their last
//! entries. After an interrupted start, their ends no longer show the damage. All of it blocks.

use std::io;
use std::path::{Path, PathBuf};

use corelog::durable;

use crate::entry::PartitionIncarnation;

const MARKER_DIR: &str = "shortened";

/// True if the partition's `end` is below `committed`, or was at an interrupted start. `dir` is the cluster's.
pub(super) fn mark_if_shortened(
    dir: &Path,
    partition: PartitionIncarnation,
    end: u64,
    committed: u64,
) -> io::Result<bool> {
    let exists = |committed| marker_path(dir, partition.incarnation(), committed).try_exists();
    if end >= committed {
        return Ok(exists(committed)? || exists(0)?);
    }
    write_marker(dir, partition.incarnation(), committed).map(|()| true)
}

/// Records that a partition has lost its directory, and with it the batches of any entry.
pub(crate) fn mark_lost(dir: &Path, incarnation: u64) -> io::Result<()> {
    write_marker(dir, incarnation, 0)
}

fn marker_path(dir: &Path, incarnation: u64, committed: u64) -> PathBuf {
    dir.join(MARKER_DIR).join(format!("{incarnation}-{committed}"))
}

fn write_marker(dir: &Path, incarnation: u64, committed: u64) -> io::Result<()> {
    durable::create_dir(&dir.join(MARKER_DIR), 0o755)?;
    Ok(durable::create_marker(&marker_path(dir, incarnation, committed), "")?)
}

/// Durable, so that a later torn write is not taken for damage.
pub(super) fn clear(dir: &Path) -> io::Result<()> {
    Ok(durable::remove_matching(dir, |name| name == MARKER_DIR)?)
}
