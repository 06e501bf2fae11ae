//! Records which partitions have lost committed batches, until recovery has extended them to their last
//! entries. After an interrupted start, their ends no longer show the damage. All of it blocks.

use std::io;
use std::path::{Path, PathBuf};

use corelog::durable;

use crate::entry::Life;

const NAME: &str = "shortened";

/// True if the partition's `end` is below `committed`, or was at an interrupted start. `dir` is the cluster's.
pub(super) fn record(dir: &Path, life: Life, end: u64, committed: u64) -> io::Result<bool> {
    let exists = |committed| path(dir, life.incarnation(), committed).try_exists();
    if end >= committed {
        return Ok(exists(committed)? || exists(0)?);
    }
    mark(dir, life.incarnation(), committed).map(|()| true)
}

/// Records that a partition has lost its directory, and with it the batches of any entry.
pub(crate) fn mark_lost(dir: &Path, incarnation: u64) -> io::Result<()> {
    mark(dir, incarnation, 0)
}

fn path(dir: &Path, incarnation: u64, committed: u64) -> PathBuf {
    dir.join(NAME).join(format!("{incarnation}-{committed}"))
}

fn mark(dir: &Path, incarnation: u64, committed: u64) -> io::Result<()> {
    durable::create_dir(&dir.join(NAME), 0o755)?;
    Ok(durable::create_marker(&path(dir, incarnation, committed), "")?)
}

/// Durable, so that a later torn write is not taken for damage.
pub(super) fn clear(dir: &Path) -> io::Result<()> {
    Ok(durable::remove_matching(dir, |name| name == NAME)?)
}
