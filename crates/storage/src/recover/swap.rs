//! Puts a repaired segment in the place of the damaged one. Only names change, so a backup that shares the
//! original by hard link is unaffected.
//!
//! | step | a crash after it leaves |
//! | --- | --- |
//! | `repair.tmp` is written and synced | the original; recovery removes the copy |
//! | it becomes `{offset}.repaired`, and the index is removed | the same |
//! | the original moves to quarantine | the copy, which recovery renames |
//! | the copy gets the original's name | the repaired segment |

use std::path::PathBuf;

use corelog_io::{Disk, IoError};

use super::quarantine::{path_for, remove_if_there};
use super::survey::QUARANTINE_DIR;
use crate::config::Place;
use crate::segment::set::{index_path, log_path};

/// The repaired segment while it is written.
pub(crate) const TEMPORARY_FILE: &str = "repair.tmp";

fn complete_path(place: &Place, segment: u64) -> PathBuf {
    log_path(&place.dir, segment).with_extension("repaired")
}

/// The segment whose complete replacement has this name.
pub(super) fn parse(name: &str) -> Option<u64> {
    let segment = name.strip_suffix(".repaired")?.parse().ok()?;
    (format!("{segment:020}.repaired") == name).then_some(segment)
}

/// Makes [`TEMPORARY_FILE`] the log of `segment`, durably. Returns where the original is kept.
pub(crate) async fn install<D: Disk>(
    disk: &D,
    place: &Place,
    segment: u64,
    has_original: bool,
) -> Result<Option<PathBuf>, IoError> {
    let (log, complete) = (log_path(&place.dir, segment), complete_path(place, segment));
    disk.rename(&place.dir.join(TEMPORARY_FILE), &complete).await?;
    remove_if_there(disk, &index_path(&place.dir, segment)).await?;
    disk.sync_dir(&place.dir).await?;
    let kept = if has_original { Some(path_for(disk, place, segment).await?) } else { None };
    let swapped = async {
        if let Some(kept) = &kept {
            disk.rename(&log, kept).await?;
            disk.sync_dir(&place.dir.join(QUARANTINE_DIR)).await?;
        }
        disk.rename(&complete, &log).await
    };
    if let Err(error) = swapped.await {
        if let Some(kept) = &kept {
            let _ = disk.rename(kept, &log).await;
        }
        return Err(error);
    }
    disk.sync_dir(&place.dir).await?;
    Ok(kept)
}

/// Completes or abandons an interrupted [`install`]. `logs` are the segments that have a file.
pub(super) async fn resume<D: Disk>(
    disk: &D,
    place: &Place,
    segment: u64,
    logs: &mut Vec<u64>,
) -> Result<(), IoError> {
    if logs.contains(&segment) {
        disk.remove(&complete_path(place, segment)).await?;
    } else {
        disk.rename(&complete_path(place, segment), &log_path(&place.dir, segment)).await?;
        logs.push(segment);
    }
    disk.sync_dir(&place.dir).await
}
