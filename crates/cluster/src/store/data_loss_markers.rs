//! Marker files for the partitions that have lost committed batches. A marker stays until recovery
//! has extended the partition to its last entry, because after an interrupted startup the
//! partition's end no longer shows the damage. All functions block.

use std::io;
use std::path::{Path, PathBuf};

use corelog::internal::durable;
use corelog::internal::format::names;

use crate::entry::PartitionIncarnation;

const MARKER_DIR: &str = names::SHORTENED_DIR;

/// Creates a marker if the partition's `end` is below `committed`. Returns true in that case, or if
/// the partition was marked earlier, as by an interrupted startup. `dir` is the cluster's
/// directory.
pub(super) fn detect_and_mark_committed_data_loss(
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

/// Records that a partition has lost its directory, so that the batch of any entry may be missing.
pub(crate) fn mark_partition_data_lost(dir: &Path, incarnation: u64) -> io::Result<()> {
    write_marker(dir, incarnation, 0)
}

fn marker_path(dir: &Path, incarnation: u64, committed: u64) -> PathBuf {
    dir.join(MARKER_DIR).join(names::shortened_marker_name(incarnation, committed))
}

fn write_marker(dir: &Path, incarnation: u64, committed: u64) -> io::Result<()> {
    durable::create_dir(&dir.join(MARKER_DIR), 0o755)?;
    Ok(durable::create_marker(&marker_path(dir, incarnation, committed), "")?)
}

/// Removes all markers durably, so that a later torn write is not mistaken for damage.
pub(super) fn remove_all_markers(dir: &Path) -> io::Result<()> {
    Ok(durable::remove_matching(dir, |name| name == MARKER_DIR)?)
}
