//! Truncates, resets or widens the files of a closed partition.
//!
//! | step of a truncation | a crash after it leaves |
//! | --- | --- |
//! | the mark is lowered to the cut, in both slots | the whole log, with the suffix above the mark |
//! | later segments are removed, newest first, each durably | a prefix that reaches at least to the cut |
//! | the segment with the cut loses its index and is shortened | the new log |
//!
//! A reset creates an empty segment, which recovery would remove, and takes effect with the manifest
//! that names it as the start. If that name is not the highest, the log is truncated to nothing first.
//!
//! All run under an [`Intent`]. If recovery finds one, it truncates the log to its own end, which
//! repeats every change that may not be durable.

use std::io;
use std::ops::Range;
use std::path::PathBuf;

use corelog_format::{Mark, gap_file_name};
use corelog_io::{BLOCK, Disk, File, IoError, IoOp, Open, Platform, align_up};

use super::intent::Intent;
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
    Intent::Cut.begin(shared.platform().disk(), place).await?;
    settle(shared, place, config, end, Intent::Cut).await
}

/// Makes a damaged segment end at `kept`, and the log continue in a new one at `end`, durably.
pub(crate) async fn truncate_damaged<P: Platform>(
    shared: &Shared<P>,
    place: &Place,
    config: &LogConfig,
    kept: Option<Mark>,
    end: u64,
) -> Result<(), OpenError> {
    // First, because recovery would not remove batches from a segment before the mark.
    if let Some(kept) = kept {
        cut_segment(shared, place, config, kept, Intent::Cut).await?;
    }
    let last_timestamp = kept.map_or(0, |kept| kept.last_timestamp);
    truncate(shared, place, config, Mark { last_timestamp, ..empty_at(end) }).await
}

/// Makes the log, which ends at `end`, span at least `offsets`, durably. It takes effect with the
/// manifest: until then recovery removes the new, empty files.
pub(crate) async fn widen<P: Platform>(
    shared: &Shared<P>,
    place: &Place,
    config: &LogConfig,
    mut end: Mark,
    offsets: Range<u64>,
) -> Result<(), OpenError> {
    let disk = shared.platform().disk();
    Intent::Cut.begin(disk, place).await?;
    let Files { mut marker, logs, leftovers, .. } = Files::find(disk, place).await?;
    if offsets.end > end.next_offset {
        end = Mark { last_timestamp: end.last_timestamp, ..empty_at(offsets.end) };
        create::segment(disk, place, end.segment, config).await?.close().await?;
    }
    let (start, mut first) = (offsets.start, marker.first_offset());
    if start < marker.log_start() && (shared.tier().is_some() || marker.log_start() < first) {
        // The offsets count as evicted, and are restored in the bucket.
        marker.store_trimmed(shared, start, end).await?;
    } else if start < marker.log_start() {
        for path in &leftovers {
            remove_if_there(disk, path).await?;
        }
        // Retention deletes files, so the hole needs one.
        if logs.first().is_none_or(|log| *log > start) {
            create::segment(disk, place, start, config).await?.close().await?;
        }
        first = start;
    }
    marker.store_cut(shared, first, end).await?;
    Ok(Intent::Cut.end(disk, place).await?)
}

/// Makes the log end at `end`, durably, and ends the `intent` that is recorded.
pub(super) async fn settle<P: Platform>(
    shared: &Shared<P>,
    place: &Place,
    config: &LogConfig,
    end: Mark,
    intent: Intent,
) -> Result<(), OpenError> {
    let disk = shared.platform().disk();
    let Files { mut marker, logs, gaps, .. } = Files::find(disk, place).await?;
    if !canary::is(Canary::HighMark) {
        marker.store_cut(shared, marker.first_offset(), end).await?;
    }
    for segment in logs.into_iter().rev().take_while(|segment| *segment >= end.next_offset) {
        remove(disk, place, segment).await?;
    }
    for gap in gaps.iter().filter(|gap| gap.end > end.next_offset) {
        remove_if_there(disk, &place.dir.join(gap_file_name(gap))).await?;
    }
    match end.position {
        0 => create::segment(disk, place, end.segment, config).await?.close().await?,
        _ => cut_segment(shared, place, config, end, intent).await?,
    }
    Intent::Unlink.end(disk, place).await?;
    Ok(Intent::Cut.end(disk, place).await?)
}

/// Makes the segment of `end` and its index stop there.
async fn cut_segment<P: Platform>(
    shared: &Shared<P>,
    place: &Place,
    config: &LogConfig,
    end: Mark,
    intent: Intent,
) -> Result<(), OpenError> {
    let disk = shared.platform().disk();
    let path = index_path(&place.dir, end.segment);
    let opened = disk.open(&path, index::OPEN).await;
    let mut index = index::load(opened, config.index_step).await.unwrap_or_default();
    index.cut(end.position);
    // Entries above the cut must not come back to describe other batches.
    remove_if_there(disk, &path).await?;
    disk.sync_dir(&place.dir).await?;
    shorten(shared, place, end, intent).await?;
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
    let mut files = Files::find(disk, place).await?;
    if files.logs.last().is_some_and(|last| *last >= offset) {
        truncate(shared, place, config, empty_at(files.marker.first_offset())).await?;
        files = Files::find(disk, place).await?;
    }
    Intent::Cut.begin(disk, place).await?;
    create::segment(disk, place, offset, config).await?.close().await?;
    files.marker.store_cut(shared, offset, empty_at(offset)).await?;
    // Below the start, they are never served again.
    for segment in files.logs.into_iter().filter(|segment| *segment < offset) {
        remove_if_there(disk, &index_path(&place.dir, segment)).await?;
        remove_if_there(disk, &log_path(&place.dir, segment)).await?;
    }
    for gap in &files.gaps {
        remove_if_there(disk, &place.dir.join(gap_file_name(gap))).await?;
    }
    disk.sync_dir(&place.dir).await?;
    Ok(Intent::Cut.end(disk, place).await?)
}

/// Makes the log continue in an empty segment at `offset`, durably. Polls report the offsets between
/// its end and there as damaged.
pub(crate) async fn skip_to<P: Platform>(
    shared: &Shared<P>,
    place: &Place,
    config: &LogConfig,
    offset: u64,
    last_timestamp: u64,
) -> Result<(), OpenError> {
    let disk = shared.platform().disk();
    let Files { mut marker, .. } = Files::find(disk, place).await?;
    create::segment(disk, place, offset, config).await?.close().await?;
    let end = Mark { last_timestamp, ..empty_at(offset) };
    Ok(marker.store_cut(shared, marker.first_offset(), end).await?)
}

/// The files of a partition that was closed cleanly.
struct Files {
    marker: Marker,
    logs: Vec<u64>,
    gaps: Vec<Range<u64>>,
    leftovers: Vec<PathBuf>,
}

impl Files {
    async fn find<D: Disk>(disk: &D, place: &Place) -> Result<Files, OpenError> {
        let Survey { marker, logs, gaps, leftovers, .. } = Survey::take(disk, place).await?;
        let lost = || {
            let why = io::Error::other("the manifest became unreadable");
            IoError::new(IoOp::Read, place.dir.join(MANIFEST_FILE), why)
        };
        Ok(Files { marker: marker.ok_or_else(lost)?, logs, gaps, leftovers })
    }
}

/// Removes a segment above the cut, durably.
pub(super) async fn remove<D: Disk>(disk: &D, place: &Place, segment: u64) -> Result<(), IoError> {
    let path = log_path(&place.dir, segment);
    remove_if_there(disk, &index_path(&place.dir, segment)).await?;
    remove_if_there(disk, &path).await?;
    let synced = disk.sync_dir(&place.dir).await;
    if synced.is_err() {
        // Recovery tries again if this fails too.
        let _ = recall_removal(disk, place, segment).await;
    }
    synced
}

/// No later sync covers a removal whose own sync has failed, so the file could return in the middle of the
/// new log. This creates an empty file of that name, which is then removed with a sync of its own.
pub(super) async fn recall_removal<D: Disk>(
    disk: &D,
    place: &Place,
    segment: u64,
) -> Result<(), IoError> {
    match disk
        .open(&log_path(&place.dir, segment), Open { create_new: true, ..Open::default() })
        .await
    {
        Err(error) if error.source.kind() == io::ErrorKind::AlreadyExists || error.is_full() => {
            Ok(())
        }
        created => created?.close().await,
    }
}

async fn shorten<P: Platform>(
    shared: &Shared<P>,
    place: &Place,
    end: Mark,
    intent: Intent,
) -> Result<(), OpenError> {
    let how = Open { write: true, lock: true, ..Open::default() };
    let file = shared.open(&log_path(&place.dir, end.segment), how).await?;
    let len = file.len().await?;
    if intent == Intent::Unlink || file.is_linked().await? {
        unlink::replace_by_copy(shared, place, end.segment, &file, end.position).await?;
        return Ok(file.close().await?);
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
