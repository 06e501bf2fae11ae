//! Builds the errors that a poll returns for damage, and finds the offset at which reading can
//! resume.

use std::cell::OnceCell;

use corelog_format::tier::{Found, Walk};
use corelog_format::{FormatError, FormatErrorKind, IndexEntry};
use corelog_io::task::boxed;
use corelog_io::{BLOCK, IoError, Platform, align_down};

use super::cursor::Cursor;
use super::plan::ReadDemand;
use super::segment_source::ReadPosition;
use crate::error::{
    MISSING_SEGMENT_ERROR_FIELD, PollError, SEGMENT_ENDED_EARLY, newer_format_error,
};
use crate::segment::audit::{READ_CHUNK_BYTES, UNREADABLE_FILL_BYTE};
use crate::segment::scanner::{Damage, ReadFault};

/// A read request for a single batch, without read-ahead.
pub(super) const ONE_BATCH: ReadDemand = ReadDemand {
    reply_bytes_left: 0,
    until_offset: 0,
    leading_bytes_to_skip_max: 0,
    sequentially_read_bytes: 0,
    batch_bytes_max: u64::MAX,
};

/// The search for the next intact batch skips up to this many unreadable blocks one at a time. It
/// then takes longer steps, and gives up once the same number of those have failed too.
const BAD_BLOCKS_SKIPPED_SINGLY_MAX: usize = 64;

/// Returns the poll's error for the fault that stopped `cursor`, including the offset at which
/// reading can resume.
pub(super) async fn error_with_resume_offset<P: Platform>(
    cursor: &Cursor<P>,
    fault: ReadFault,
) -> PollError {
    let next_intact = if fault.affects_only_requested_bytes() {
        boxed(next_intact_batch(cursor)).await
    } else {
        Ok(None)
    };
    let wanted = cursor.next_batch_at.offset;
    next_intact.map_or_else(PollError::Io, |next| fault_to_poll_error(cursor, fault, wanted, next))
}

/// Like `error_with_resume_offset`, for a caller that has already searched for the next intact
/// batch. The scan may have stopped below the offset `wanted`, but reading resumes only above it.
pub(super) fn fault_to_poll_error<P: Platform>(
    cursor: &Cursor<P>,
    fault: ReadFault,
    wanted: u64,
    next_intact: Option<ReadPosition>,
) -> PollError {
    let view = &cursor.source.view;
    let segment = cursor.source.segment_base_offset;
    let next_segment = || view.segments.borrow().next_base_offset(segment);
    let journaled = || {
        let first = view.query_backlog(|backlog| backlog.first().map(|first| first.base_offset));
        first.filter(|first| *first > wanted.max(cursor.next_batch_at.offset))
    };
    let resume_offset =
        next_intact.map(|start| start.offset).or_else(next_segment).or_else(journaled);
    match fault {
        // A newer format is not reported as `Corrupt`, because the batch would then be skipped or
        // repaired.
        ReadFault::Damage(Damage { why, .. }) if why.is_newer_format() => {
            PollError::Io(newer_format_error(view.log_path(segment), why))
        }
        ReadFault::Damage(Damage { position, why, .. }) => {
            let error = PollError::Corrupt { segment, position, resume_offset, why };
            // If a replica is missing data, the partition updates `corrupt_reads` instead. Only the
            // partition knows whether the data is still being copied from other replicas.
            if !(error.is_hole() && view.shared.has_replicas()) {
                view.counters.add(|c| &c.corrupt_reads, 1);
            }
            error
        }
        ReadFault::Io(error) if error.is_unreadable() => {
            let position = cursor.next_batch_at.position;
            PollError::Unreadable { segment, position, resume_offset, error }
        }
        ReadFault::Io(error) => PollError::Io(error),
    }
}

/// Finds the segment's first intact batch after the damage at which `cursor` stopped.
pub(super) async fn next_intact_batch<P: Platform>(
    cursor: &Cursor<P>,
) -> Result<Option<ReadPosition>, IoError> {
    let source = &cursor.source;
    let mut at = cursor.next_batch_at.position;
    let view = &source.view;
    let written = source.view.writer_view.extent().written_end;
    let sealed_end = view.segments.borrow().next_base_offset(source.segment_base_offset);
    let (offset_end, end) =
        sealed_end.map_or((written.next_offset, written.position), |it| (it, u64::MAX));
    let hints = source.with_index(|index| index.entries().to_vec());
    let mut walk = Walk::new(
        view.location.partition_id,
        cursor.next_batch_at.offset..offset_end,
        at..end,
        hints,
    );
    let first = OnceCell::new();
    let mut note = |found| match found {
        Found::Batch(header, position) if header.base_offset > cursor.next_batch_at.offset => {
            let _ = first.set(ReadPosition {
                position,
                offset: header.base_offset,
                is_from_index: false,
            });
        }
        _ => {}
    };
    let mut step = BLOCK as u64;
    let mut unreadable = 0;
    while first.get().is_none() && at < end && unreadable < 2 * BAD_BLOCKS_SKIPPED_SINGLY_MAX {
        let len = (align_down(at) + step).min(end) - at;
        let bytes = match source.read_uncached(at, len).await {
            Ok(bytes) if bytes.is_empty() => break,
            Ok(bytes) => bytes,
            Err(error) if !error.is_unreadable() => return Err(error),
            Err(_) if step > BLOCK as u64 && unreadable < BAD_BLOCKS_SKIPPED_SINGLY_MAX => {
                step = BLOCK as u64;
                continue;
            }
            Err(_) => {
                unreadable += 1;
                vec![UNREADABLE_FILL_BYTE; len as usize]
            }
        };
        walk.feed(&bytes, &mut note);
        (at, step) = (at + bytes.len() as u64, READ_CHUNK_BYTES.min(4 * step));
    }
    walk.finish(&mut note);
    // After too many unreadable bytes, only the index can show where to continue.
    let is_later = |entry: &&IndexEntry| {
        entry.position >= at
            && (cursor.next_batch_at.offset + 1..offset_end).contains(&entry.base_offset)
    };
    let indexed = source.with_index(|index| {
        index.entries().iter().find(is_later).copied().map(ReadPosition::from_entry)
    });
    Ok(first.into_inner().or(indexed.filter(|_| unreadable == 2 * BAD_BLOCKS_SKIPPED_SINGLY_MAX)))
}

/// Returns the error for an `offset` that no segment holds, because files before the segment
/// `first` are missing.
pub(super) fn missing_segment_error(offset: u64, first: u64) -> PollError {
    let kind = FormatErrorKind::Mismatch { expected: offset, found: first };
    let why = FormatError::new(0, MISSING_SEGMENT_ERROR_FIELD, kind);
    PollError::Corrupt { segment: first, position: 0, resume_offset: Some(first), why }
}

/// Returns the error for a segment whose batches end before the next segment begins.
pub(crate) fn segment_ended_early_error(
    segment: u64,
    position: u64,
    after: Option<u64>,
) -> PollError {
    PollError::Corrupt {
        segment,
        position,
        resume_offset: after,
        why: premature_end_error(position),
    }
}

/// Returns the error for a sealed file that ends at `position`, where another batch should begin.
pub(super) fn premature_end_error(position: u64) -> FormatError {
    FormatError::new(position, "batch_header", SEGMENT_ENDED_EARLY)
}
