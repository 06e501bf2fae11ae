//! Records which partitions have lost committed batches, until recovery has extended them to their last
//! entries. After an interrupted start, their ends no longer show the damage. All of it blocks.

use std::fs::{self, File};
use std::io;
use std::path::Path;

use super::wal_files::remove;
use crate::entry::Life;

const NAME: &str = "shortened";

/// True if the partition's `end` is below `committed`, or was at an interrupted start. `dir` is the cluster's.
pub(super) fn record(dir: &Path, life: Life, end: u64, committed: u64) -> io::Result<bool> {
    let marks = dir.join(NAME);
    let mark = marks.join(format!("{}-{committed}", life.incarnation()));
    if end >= committed {
        return mark.try_exists();
    }
    fs::create_dir_all(&marks)?;
    File::create(mark)?.sync_all()?;
    File::open(marks)?.sync_all()?;
    File::open(dir)?.sync_all()?;
    Ok(true)
}

/// Durable, so that a later torn write is not taken for damage.
pub(super) fn clear(dir: &Path) -> io::Result<()> {
    remove(&dir.join(NAME))?;
    File::open(dir)?.sync_all()
}
