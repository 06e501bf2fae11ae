//! Truncates or resets the files of a closed partition.
//!
//! | step of a truncation | a crash after it leaves |
//! | --- | --- |
//! | the mark is lowered to the cut, in both slots | the whole log, with the suffix above the mark |
//! | later segments are removed, newest first, each durably | a prefix that reaches at least to the cut |
//! | the segment with the cut loses its index and is shortened | the new log |
//!
//! A reset creates an empty segment, which recovery would remove, and takes effect with the manifest
//! that names it as the start. If that name is not the highest, the log is truncated to nothing first.

use std::io;

use corelog_format::{Mark, gap_file_name};
use corelog_io::{BLOCK, Disk, File, IoError, IoOp, Open, Platform, align_up};

use super::manifest::{MANIFEST_FILE, Marker};
use super::quarantine::remove_if_there;
use super::survey::Survey;
use super::{create, unlink};
use crate::canary::{self, Canary};
use crate::config::{LogConfig, Place};
use crate::error::OpenError;
use crate::resources::Shared;
use crate::segment::index;
use crate::segment::set::{index_path, log_path};

/// The end of an empty segment that begins at `offset`.
pub(crate) fn empty_at(offset: u64) -> Mark {
    Mark { segment: offset, position: 0, next_offset: offset, last_timestamp: 0 }
}

/// Makes the log end at `end`, durably.
pub(crate) async fn truncate<P: Platform>(
    shared: &Shared<P>,
    place: &Place,
    config: &LogConfig,
    end: Mark,
) -> Result<(), OpenError> {
    let disk = shared.platform().disk();
    let (mut marker, logs) = prepare(disk, place, end.next_offset).await?;
    if !canary::is(Canary::HighMark) {
        marker.store_cut(shared, marker.first_offset(), end).await?;
    }
    for segment in logs.into_iter().rev().take_while(|segment| *segment >= end.next_offset) {
        remove(disk, place, segment).await?;
        disk.sync_dir(&place.dir).await?;
    }
    if end.position == 0 {
        return Ok(create::segment(disk, place, end.segment, config).await?.close().await?);
    }
    let path = index_path(&place.dir, end.segment);
    let opened = disk.open(&path, index::OPEN).await;
    let mut index = index::load(opened, config.index_step).await.unwrap_or_default();
    index.cut(end.position);
    // Entries above the cut must not come back to describe other batches.
    remove_if_there(disk, &path).await?;
    disk.sync_dir(&place.dir).await?;
    shorten(shared, place, end).await?;
    if let Some(write) = index.excerpt(0, usize::MAX).save(|len| shared.alloc(len))
        && let Ok(file) = disk.open(&path, Open { create_new: true, ..index::OPEN }).await
    {
        // Without it, opening walks the segment to rebuild it.
        let _ = write.run(&file).await;
        let _ = file.close().await;
    }
    Ok(())
}

/// Makes the log empty and begin at `offset`, durably.
pub(crate) async fn reset<P: Platform>(
    shared: &Shared<P>,
    place: &Place,
    config: &LogConfig,
    offset: u64,
) -> Result<(), OpenError> {
    let disk = shared.platform().disk();
    let (mut marker, mut logs) = prepare(disk, place, offset).await?;
    if logs.last().is_some_and(|last| *last >= offset) {
        truncate(shared, place, config, empty_at(marker.first_offset())).await?;
        (marker, logs) = prepare(disk, place, offset).await?;
    }
    create::segment(disk, place, offset, config).await?.close().await?;
    marker.store_cut(shared, offset, empty_at(offset)).await?;
    for segment in logs.into_iter().filter(|segment| *segment != offset) {
        remove(disk, place, segment).await?;
    }
    Ok(disk.sync_dir(&place.dir).await?)
}

/// Removes what trims left behind and the records of gaps above `end`: they must not describe the new
/// log. Returns the manifest and the segments.
async fn prepare<D: Disk>(
    disk: &D,
    place: &Place,
    end: u64,
) -> Result<(Marker, Vec<u64>), OpenError> {
    let Survey { marker, logs, mut leftovers, gaps, .. } = Survey::take(disk, place).await?;
    let gaps = gaps.iter().filter(|gap| gap.end > end);
    leftovers.extend(gaps.map(|gap| place.dir.join(gap_file_name(gap))));
    for path in &leftovers {
        remove_if_there(disk, path).await?;
    }
    let lost = || {
        let why = io::Error::other("the manifest became unreadable");
        IoError::new(IoOp::Read, place.dir.join(MANIFEST_FILE), why)
    };
    Ok((marker.ok_or_else(lost)?, logs))
}

async fn remove<D: Disk>(disk: &D, place: &Place, segment: u64) -> Result<(), IoError> {
    remove_if_there(disk, &index_path(&place.dir, segment)).await?;
    remove_if_there(disk, &log_path(&place.dir, segment)).await
}

/// Makes the segment of `end` stop there.
async fn shorten<P: Platform>(
    shared: &Shared<P>,
    place: &Place,
    end: Mark,
) -> Result<(), OpenError> {
    let how = Open { write: true, lock: true, ..Open::default() };
    let file = shared.open(&log_path(&place.dir, end.segment), how).await?;
    let len = file.len().await?;
    if file.is_linked().await? {
        return unlink::replace_by_copy(shared, place, end.segment, file, end.position).await;
    }
    if len == end.position {
        // The sync of an earlier attempt may have failed. Only a new change is covered by a new one.
        file.set_len(align_up(len) + BLOCK as u64).await?;
    }
    file.set_len(end.position).await?;
    if !canary::is(Canary::UnsyncedCut) {
        file.sync().await?;
    }
    Ok(file.close().await?)
}
