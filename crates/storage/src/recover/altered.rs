//! Detects and records a tail that no crash can have left, before recovery truncates it.
//!
//! The mark lags, so acknowledged batches may be above it, and a replica must know that it has lost
//! some. Only the first invalid batch matters: if that is torn, nothing after it was durable.

use std::path::PathBuf;

use corelog_format::{BATCH_HEADER_LEN, BatchHeader};
use corelog_io::{File, IoError, Platform};

use super::quarantine::{self, COPY_BYTES};
use super::survey::Survey;
use super::table::Verdict;
use super::torn::{SECTOR, is_torn};
use super::walk::Walked;
use crate::config::{LogConfig, Place};
use crate::error::OpenError;
use crate::resources::{FileOf, Shared};

/// Bytes of a tail that remain between the two steps of [`truncate`].
const STUB: u64 = 1;

/// Stores an altered tail in quarantine, durably, and returns the path of the copy.
pub(super) async fn record<P: Platform>(
    shared: &Shared<P>,
    place: &Place,
    config: &LogConfig,
    survey: &Survey,
    walked: &Walked<FileOf<P>>,
) -> Result<Option<PathBuf>, OpenError> {
    if !is_altered(place, config, survey, walked).await? {
        return Ok(None);
    }
    let range = walked.end.position..walked.rest.used.max(walked.end.position);
    let tail = walked.file.as_deref().map(|file| (file, range));
    Ok(Some(quarantine::keep_altered(shared, place, walked.end.next_offset, tail).await?))
}

async fn is_altered<F: File>(
    place: &Place,
    config: &LogConfig,
    survey: &Survey,
    walked: &Walked<F>,
) -> Result<bool, IoError> {
    if survey.mark().is_none() || walked.row.verdict == Verdict::NewSegment {
        return Ok(false);
    }
    // A segment is durable before the next one is created.
    if walked.behind.iter().any(|later| !later.is_blank()) {
        return Ok(true);
    }
    // Its name is durable before the mark moves to it, except during a truncation.
    let Some(file) = walked.file.as_deref() else { return Ok(survey.intent.is_none()) };
    let (position, is_aligned) = (walked.end.position, walked.len.is_multiple_of(SECTOR as u64));
    let stored = walked.len.saturating_sub(position);
    // A synced topic's file gets its exact length only after all of its batches are durable.
    if config.enforce_fsync && !is_aligned && stored > 0 && survey.intent.is_none() {
        return Ok(true);
    }
    if walked.row.verdict != Verdict::Cut || (stored <= STUB && !config.enforce_fsync) {
        return Ok(false);
    }
    let mut bytes = Vec::new();
    read_sectors(file, position, BATCH_HEADER_LEN as u64, &mut bytes).await?;
    if let Ok(header) = BatchHeader::parse(&bytes) {
        read_sectors(file, position, header.batch_length, &mut bytes).await?;
    }
    // A synced topic allocates durably before it writes.
    let may_be_short = is_aligned && !config.enforce_fsync;
    Ok(!is_torn(bytes, (place.partition_id, walked.end), stored, may_be_short))
}

/// Extends `bytes`, which begin at `start`, to `len` and the end of that sector. What the file lacks
/// reads as zeros.
async fn read_sectors<F: File>(
    file: &F,
    start: u64,
    len: u64,
    bytes: &mut Vec<u8>,
) -> Result<(), IoError> {
    let end = (start + len).next_multiple_of(SECTOR as u64);
    for at in (start + bytes.len() as u64..end).step_by(COPY_BYTES as usize) {
        let len = (end - at).min(COPY_BYTES);
        bytes.extend_from_slice(quarantine::part(&quarantine::read(file, at, len).await?, at, len));
        bytes.resize((at + len - start) as usize, 0);
    }
    Ok(())
}

/// Truncates a file of `len` bytes to `end`, durably.
///
/// After a kill before the sync, the next recovery would find nothing to do, and a later power cut
/// could mix the old tail or length with new batches, which looks altered. A stub therefore stays until
/// the rest is durably gone. A synced topic needs none, because it syncs before its first write.
pub(super) async fn truncate<F: File>(
    file: &F,
    config: &LogConfig,
    (end, len): (u64, u64),
    is_torn: bool,
) -> Result<(), IoError> {
    let is_preallocated = !is_torn && len.is_multiple_of(SECTOR as u64);
    if !config.enforce_fsync && !is_preallocated && len > end + STUB {
        file.set_len(end + STUB).await?;
        file.sync().await?;
    } else if len == end + STUB {
        file.sync().await?;
    }
    file.set_len(end).await?;
    file.sync().await
}
