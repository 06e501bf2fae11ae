//! Gives a partition its own copy of a segment that a backup shares by hard link, before it is modified.

use corelog_io::{Disk, Platform};

use super::intent::Intent;
use super::quarantine;
use crate::config::Place;
use crate::error::OpenError;
use crate::resources::{FileOf, Shared};
use crate::segment::set::log_path;

/// The copy while it is written. Recovery removes one that a crash has left.
pub(super) const COPY_FILE: &str = "segment.tmp";

/// Replaces `file`, the log of `segment`, by a copy of its first `len` bytes, atomically and durably.
pub(super) async fn replace_by_copy<P: Platform>(
    shared: &Shared<P>,
    place: &Place,
    segment: u64,
    file: &FileOf<P>,
    len: u64,
) -> Result<(), OpenError> {
    let (disk, copy) = (shared.platform().disk(), place.dir.join(COPY_FILE));
    if let Err(error) = quarantine::copy(shared, file, 0..len, &copy).await {
        let _ = disk.remove(&copy).await;
        return Err(error);
    }
    Intent::Unlink.begin(disk, place).await?;
    disk.rename(&copy, &log_path(&place.dir, segment)).await?;
    disk.sync_dir(&place.dir).await?;
    Ok(Intent::Unlink.end(disk, place).await?)
}
