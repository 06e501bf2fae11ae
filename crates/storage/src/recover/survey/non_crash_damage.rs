//! Detects a tail whose damage cannot have been caused by a crash, before recovery truncates it.
//!
//! The durable mark lags, so acknowledged batches may be above it, and a replica must know if it
//! has lost any. Only the first invalid batch matters: if that batch is torn, nothing after it was
//! durable.

use corelog_format::{BATCH_HEADER_LEN, BatchHeader};
use corelog_io::task::boxed;
use corelog_io::{File, IoError};

use super::DirSurvey;
use super::torn::{BYTES_LEFT_BY_FIRST_TRUNCATION_STEP, SECTOR_BYTES, is_torn};
use super::walk::TailWalkResult;
use crate::config::{Location, LogConfig};
use crate::dir::read_range_double_checked;
use crate::recover::decision_table::WalkStopReason;
use crate::segment::audit::READ_CHUNK_BYTES;

/// A defect in a log's tail that a crash cannot have caused.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum NonCrashDamage {
    /// The first invalid batch does not look like a torn write.
    CorruptBatch,
    /// A segment file is missing, unexpected, or has the wrong length.
    InconsistentFiles,
}

pub(super) async fn find_non_crash_damage<F: File>(
    location: &Location,
    config: &LogConfig,
    survey: &DirSurvey,
    walked: &TailWalkResult,
    file: Option<&F>,
) -> Result<Option<NonCrashDamage>, IoError> {
    if survey.durable_mark().is_none() {
        return Ok(None);
    }
    let position = walked.intact_end.position;
    let is_aligned = walked.file_len.is_multiple_of(SECTOR_BYTES as u64);
    let stored = walked.file_len.saturating_sub(position);
    // Recovery truncates in two steps, and the first leaves one byte of the old tail. A crash
    // therefore explains such a stub, and also zeros after it, which an interrupted rewrite may
    // add.
    let is_stub = walked.rest_of_file.nonzero_data_end
        <= position + BYTES_LEFT_BY_FIRST_TRUNCATION_STEP
        && !config.is_segment_length_evidence();
    if let Some(file) =
        file.filter(|_| walked.stop_reason != WalkStopReason::EndOfBatches && !is_stub)
    {
        let mut bytes = Vec::new();
        read_sectors(file, position, BATCH_HEADER_LEN as u64, &mut bytes).await?;
        if let Ok(header) = BatchHeader::parse(&bytes) {
            read_sectors(file, position, header.batch_length, &mut bytes).await?;
        }
        let may_be_short = is_aligned && !config.is_segment_length_evidence();
        if !is_torn(bytes, location.partition_id, walked.intact_end, stored, may_be_short) {
            return Ok(Some(NonCrashDamage::CorruptBatch));
        }
    }
    // A crash explains these states only if an intent file shows that a truncation was in progress:
    // - Data in a later file, because a segment is durable before the next one is created. A
    //   truncation lowers the mark first, and may leave a hole before the files that remain.
    // - A missing file, because a segment's file is durable before the mark moves to it. Only a trim
    //   on a full disk moves it first, and removes the old file last.
    // - For an `enforce_fsync` topic, invalid bytes in a file of unaligned length, because the file
    //   gets its exact length only after all of its batches are durable.
    let needs_intent = walked.later_files.iter().any(|later| !later.is_zero_filled())
        || (file.is_none() && !survey.has_only_trimmed_files)
        || (config.is_segment_length_evidence() && !is_aligned && stored > 0);
    Ok((needs_intent && !survey.has_truncate_or_copy_intent_file)
        .then_some(NonCrashDamage::InconsistentFiles))
}

/// Extends `bytes`, which begin at file position `start`, to at least `len` bytes and up to a
/// sector boundary. Bytes beyond the end of the file read as zeros.
async fn read_sectors<F: File>(
    file: &F,
    start: u64,
    len: u64,
    bytes: &mut Vec<u8>,
) -> Result<(), IoError> {
    let end = (start + len).next_multiple_of(SECTOR_BYTES as u64);
    for at in (start + bytes.len() as u64..end).step_by(READ_CHUNK_BYTES as usize) {
        let len = (end - at).min(READ_CHUNK_BYTES);
        bytes.extend_from_slice(&boxed(read_range_double_checked(file, at..at + len)).await?);
        bytes.resize((at + len - start) as usize, 0);
    }
    Ok(())
}
