//! Finds the next batch that verifies after damage. The work is bounded for any input.

use corelog_format::{
    Anchor, BATCH_BYTES_MAX, BATCH_HEADER_LEN, BatchHeader, Continuity, Expect, FRAME_HEADER_LEN,
    FormatErrorKind, Frame, Scan, SearchBudget, Step, may_be_payload, next_any_header,
};

use self::CandidateBatchKind::{BelongsToLog, EmbeddedInPayload, PossiblyEmbeddedInPayload};
use self::NextBatchSearchResult::{BudgetExhaustedAt, FoundAt, NotFound};
use crate::failure::Failure;
use crate::source::Source;

const HEADER_BYTES: u64 = BATCH_HEADER_LEN as u64;
const FRAME_HEADER_BYTES: u64 = FRAME_HEADER_LEN as u64;

/// The result of a search for the next batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum NextBatchSearchResult {
    /// A batch that verifies and may follow the last intact batch (the anchor) begins at this
    /// position.
    FoundAt(u64),
    /// There is no such batch before the end of the file.
    NotFound,
    /// The file's search budget is used up. Nothing at or after this position was checked.
    BudgetExhaustedAt(u64),
}

/// The limits on the work of all searches in one file.
#[derive(Debug)]
pub(crate) struct NextBatchSearchBudget {
    /// The budget for candidates that turn out not to be valid batches.
    for_invalid_batches: SearchBudget,
    /// The budget for searching past a valid batch that may be embedded in a payload. Once the
    /// budget is used up, the first such batch is accepted.
    for_batches_possibly_in_payloads: SearchBudget,
}

impl NextBatchSearchBudget {
    /// Returns the budget for a file of `len` bytes.
    pub(crate) fn for_file_len(len: u64) -> NextBatchSearchBudget {
        NextBatchSearchBudget {
            for_invalid_batches: SearchBudget::of_file(len),
            for_batches_possibly_in_payloads: SearchBudget::of_file(len),
        }
    }
}

/// Finds the first batch at or after `from` that verifies and may follow `anchor`. Without an
/// anchor, any batch that verifies is accepted.
///
/// A payload may contain whole batches with any offsets, as in a log that mirrors another. These
/// must not be returned, so the positions are tried from the most to the least reliable:
///
/// 1. `from` itself, where the batch may be intact and merely unexpected. A duplicate or another
///    partition's batch is skipped.
/// 2. The end stated in the damaged batch's header, if that header is valid. The batch there must
///    continue the damaged one or have the expected offset.
/// 3. The end of the damaged batch's frames. Each frame must have a valid checksum or be consistent
///    with a valid batch header.
/// 4. Every later byte.
///
/// A valid batch that step 4 finds is skipped if it starts the payload of an intact frame. It is
/// also skipped if it is before the ends from steps 2 and 3, and so inside the damaged batch,
/// unless consecutive batches lead from it past those ends, which shows that the damaged batch has
/// lost bytes.
///
/// Any other valid batch is accepted if it is too close to a batch boundary to be in a payload, if
/// its offset is consistent with the number of skipped bytes, or if consecutive batches lead from
/// it to the end of the file. Otherwise it is used only if no better candidate follows.
pub(crate) fn find_next_batch(
    source: &mut Source,
    mut from: u64,
    anchor: Option<Anchor>,
    budget: &mut NextBatchSearchBudget,
) -> Result<NextBatchSearchResult, Failure> {
    let miss_budget = &mut budget.for_invalid_batches;
    loop {
        let here = verified_batch_header_at(source, from, miss_budget)?;
        if here.is_some_and(|header| may_follow_last_valid_batch(&header, anchor)) {
            return Ok(FoundAt(from));
        }
        match here {
            Some(misplaced) => from += misplaced.batch_length,
            None => break,
        }
    }
    let damaged_header = header_at(source, from, anchor)?;
    if let Some(damaged_header) = damaged_header {
        let next = from + damaged_header.batch_length;
        let expected_offset = anchor.map(|anchor| anchor.next_offset);
        let successor_offset = verified_successor_header_at(source, next, anchor, miss_budget)?
            .map(|header| header.base_offset);
        if successor_offset.is_some()
            && (successor_offset == damaged_header.end_offset()
                || successor_offset == expected_offset)
        {
            return Ok(FoundAt(next));
        }
    }
    // The damaged batch's header is trusted only if it has the expected offset.
    let has_expected_offset =
        |header: &BatchHeader| anchor.is_none_or(|a| a.next_offset == header.base_offset);
    let header = damaged_header.filter(has_expected_offset);
    let frames_end = end_of_frames(source, from, header, miss_budget)?;
    if frames_end > from
        && verified_successor_header_at(source, frames_end, anchor, miss_budget)?.is_some()
    {
        return Ok(FoundAt(frames_end));
    }
    // Ignore the length in the header if it reaches past the end of the file. The extent of the
    // damaged batch is then known only from `frames_end`.
    let stated_end = header.map(|header| from + header.batch_length);
    let next_batch_at = stated_end.filter(|end| *end <= source.len()).unwrap_or(from);
    let damaged = DamagedBatch {
        start_position: from,
        min_end_position: frames_end.max(next_batch_at),
        declared_end_position: next_batch_at,
    };
    search_bytewise(source, damaged, anchor, budget)
}

/// The known extent of a damaged batch.
#[derive(Debug, Clone, Copy)]
struct DamagedBatch {
    start_position: u64,
    /// All bytes before this position belong to the damaged batch.
    min_end_position: u64,
    /// The end of the damaged batch according to its header, or `start_position` if that is
    /// unknown.
    declared_end_position: u64,
}

/// Searches byte by byte for the first batch after the start of the damaged batch.
fn search_bytewise(
    source: &mut Source,
    damaged: DamagedBatch,
    anchor: Option<Anchor>,
    budget: &mut NextBatchSearchBudget,
) -> Result<NextBatchSearchResult, Failure> {
    let from = damaged.start_position;
    let mut at = from.saturating_add(1);
    let mut first_ambiguous = None;
    loop {
        at = source.position_after_file_hole(at);
        let begun = at;
        if source.len().saturating_sub(at) < HEADER_BYTES {
            return Ok(first_ambiguous.map_or(NotFound, FoundAt));
        }
        let window = source.read_window(at, HEADER_BYTES)?;
        match next_any_header(window) {
            None => at += window.len() as u64 - (HEADER_BYTES - 1),
            Some((candidate, _)) => {
                at += candidate as u64;
                let header = verified_successor_header_at(
                    source,
                    at,
                    anchor,
                    &mut budget.for_invalid_batches,
                )?;
                let found = header.map(|header| CandidateBatch {
                    preceding_damage: damaged,
                    position: at,
                    header,
                });
                at = match found.map(|found| found.classify(source, anchor, budget)).transpose()? {
                    None => at + 1,
                    Some(BelongsToLog) => {
                        return Ok(FoundAt(at));
                    }
                    Some(EmbeddedInPayload { end_position: end }) => end,
                    Some(PossiblyEmbeddedInPayload { end_position: end }) => {
                        first_ambiguous.get_or_insert(at);
                        end
                    }
                };
            }
        }
        if let Some(first) = first_ambiguous {
            budget.for_batches_possibly_in_payloads.charge(at - begun);
            // An ambiguous candidate may be embedded in the damaged batch's payload. After
            // `BATCH_BYTES_MAX` bytes that batch must have ended, so stop looking for a better
            // candidate.
            if budget.for_batches_possibly_in_payloads.is_used_up() || at - from > BATCH_BYTES_MAX {
                return Ok(FoundAt(first));
            }
        }
        if budget.for_invalid_batches.is_used_up() {
            return Ok(first_ambiguous.map_or(BudgetExhaustedAt(at), FoundAt));
        }
    }
}

/// A batch that verifies and comes after a damaged batch.
struct CandidateBatch {
    preceding_damage: DamagedBatch,
    position: u64,
    header: BatchHeader,
}

/// Whether a batch found after damage belongs to the log or is embedded in a payload.
enum CandidateBatchKind {
    /// The batch belongs to the log, for one of these reasons: its offset is consistent with the
    /// number of skipped bytes; consecutive batches lead from it to the end of the file, or past
    /// the end of the damaged batch; or it is too close to a batch boundary to be inside a payload.
    BelongsToLog,
    /// The batch is inside a payload, as is everything up to `end_position`.
    EmbeddedInPayload { end_position: u64 },
    /// The batch may belong to the log or be inside a payload. The consecutive batches that start
    /// with it end at `end_position`.
    PossiblyEmbeddedInPayload { end_position: u64 },
}

impl CandidateBatch {
    fn classify(
        &self,
        source: &mut Source,
        anchor: Option<Anchor>,
        budget: &mut NextBatchSearchBudget,
    ) -> Result<CandidateBatchKind, Failure> {
        let CandidateBatch { preceding_damage: damaged, position: at, ref header } = *self;
        let known_end = damaged.min_end_position;
        if let Some(end) = self.enclosing_frame_end(source, &mut budget.for_invalid_batches)? {
            return Ok(EmbeddedInPayload { end_position: end });
        }
        if at < known_end {
            let end = consecutive_batches_end(source, at, header, known_end + 1)?;
            return Ok(if end > known_end {
                BelongsToLog
            } else {
                EmbeddedInPayload { end_position: end }
            });
        }
        if !may_be_payload(at - damaged.declared_end_position) {
            return Ok(BelongsToLog);
        }
        let has_budget = !budget.for_batches_possibly_in_payloads.is_used_up();
        let Some(anchor) = anchor.filter(|_| has_budget) else {
            return Ok(BelongsToLog);
        };
        if anchor.classify(header, at - damaged.start_position) == Continuity::Follows {
            return Ok(BelongsToLog);
        }
        let end = consecutive_batches_end(source, at, header, u64::MAX)?;
        Ok(if source.is_zero_to_end(end)? {
            BelongsToLog
        } else {
            PossiblyEmbeddedInPayload { end_position: end }
        })
    }

    /// If the candidate starts the payload of an intact frame, returns the end of that frame.
    fn enclosing_frame_end(
        &self,
        source: &mut Source,
        miss_budget: &mut SearchBudget,
    ) -> Result<Option<u64>, Failure> {
        let Some(begins) = self
            .position
            .checked_sub(FRAME_HEADER_BYTES)
            .filter(|begins| *begins >= self.preceding_damage.start_position)
        else {
            return Ok(None);
        };
        let stated =
            Frame::stated(source.read_window(begins, FRAME_HEADER_BYTES)?).map(|(_, len)| len);
        let holds = |len: &u64| {
            (FRAME_HEADER_BYTES + self.header.batch_length..=BATCH_BYTES_MAX).contains(len)
        };
        let Some(len) = stated.filter(holds) else { return Ok(None) };
        if Frame::whole(source.read_window(begins, len)?).is_some() {
            return Ok(Some(begins + len));
        }
        miss_budget.charge(len);
        Ok(None)
    }
}

/// Returns the end of the consecutive batches that start with `header` at `at`. Stops at the first
/// batch that ends at or after `stop_at`.
fn consecutive_batches_end(
    source: &mut Source,
    at: u64,
    header: &BatchHeader,
    stop_at: u64,
) -> Result<u64, Failure> {
    let mut next = expect_batch(Some(header.partition_id), header.end_offset());
    let mut end = at + header.batch_length;
    while end < stop_at {
        let Some(header) = expected_batch_header_at(source, end, next)? else { break };
        (end, next.next_offset) = (end + header.batch_length, header.end_offset());
    }
    Ok(end)
}

/// Expects a batch with this partition id and offset, and with any timestamp.
pub(crate) fn expect_batch(partition_id: Option<u64>, next_offset: Option<u64>) -> Expect {
    Expect { partition_id, next_offset, after_timestamp: None, time_may_go_back: true }
}

/// The header of the batch at `at`, if it verifies and is as expected.
fn expected_batch_header_at(
    source: &mut Source,
    at: u64,
    expect: Expect,
) -> Result<Option<BatchHeader>, Failure> {
    let len = source.len();
    let Ok(header) = BatchHeader::parse_any(source.read_window(at, HEADER_BYTES)?) else {
        return Ok(None);
    };
    if len - at < header.batch_length {
        return Ok(None);
    }
    let window = source.read_window(at, header.batch_length)?;
    let is_batch = match Scan::new(at, len, 0, expect).next(window) {
        Step::Torn { why, .. } => why.is_newer_format(),
        step => matches!(step, Step::Batch { .. }),
    };
    Ok(is_batch.then_some(header))
}

/// Returns the end of the frames of the batch at `from`, or `from` if there are none. A frame
/// counts if it is intact, or if its header is consistent with the batch's `header`.
/// `skip_sound_frames` is not used because it stops at a damaged frame, which would let the search
/// accept batches from that frame's payload.
fn end_of_frames(
    source: &mut Source,
    from: u64,
    header: Option<BatchHeader>,
    budget: &mut SearchBudget,
) -> Result<u64, Failure> {
    let mut at = from.saturating_add(HEADER_BYTES);
    for index in 0.. {
        let Some((delta, len)) = Frame::stated(source.read_window(at, FRAME_HEADER_BYTES)?) else {
            break;
        };
        let Some(end) = at.checked_add(len).filter(|_| len <= BATCH_BYTES_MAX) else { break };
        let matches_header = header.is_some_and(|header| {
            delta == index && index < header.message_count && end <= from + header.batch_length
        });
        if !matches_header && Frame::whole(source.read_window(at, len)?).is_none() {
            budget.charge(len);
            break;
        }
        at = end;
    }
    Ok(if at > from.saturating_add(HEADER_BYTES) { at } else { from })
}

/// Returns the header at `from`, if it is valid and belongs to this partition. The rest of the
/// batch may be damaged, and its offset need not be the expected one.
fn header_at(
    source: &mut Source,
    from: u64,
    anchor: Option<Anchor>,
) -> Result<Option<BatchHeader>, Failure> {
    let header = BatchHeader::parse_any(source.read_window(from, HEADER_BYTES)?).ok();
    Ok(header.filter(|header| anchor.is_none_or(|a| a.partition_id == header.partition_id)))
}

/// Whether a batch with this header may come after the last intact batch, which `anchor` describes.
fn may_follow_last_valid_batch(header: &BatchHeader, anchor: Option<Anchor>) -> bool {
    anchor.is_none_or(|anchor| anchor.precedes(header))
}

/// Returns the header of the batch at `at`, if the batch verifies and may follow the last intact
/// batch, which `anchor` describes.
fn verified_successor_header_at(
    source: &mut Source,
    at: u64,
    anchor: Option<Anchor>,
    budget: &mut SearchBudget,
) -> Result<Option<BatchHeader>, Failure> {
    match BatchHeader::parse_any(source.read_window(at, HEADER_BYTES)?) {
        Ok(header) if may_follow_last_valid_batch(&header, anchor) => {
            verified_batch_header_at(source, at, budget)
        }
        _ => Ok(None),
    }
}

/// Returns the header of the batch at `at`, if the batch verifies. A failed check is charged to the
/// budget.
fn verified_batch_header_at(
    source: &mut Source,
    at: u64,
    budget: &mut SearchBudget,
) -> Result<Option<BatchHeader>, Failure> {
    let Ok(header) = BatchHeader::parse_any(source.read_window(at, HEADER_BYTES)?) else {
        return Ok(None);
    };
    if source.len() - at < header.batch_length {
        return Ok(None);
    }
    let len = source.len();
    let read_before = source.bytes_read();
    // Check with the same `Scan` that the walk will use when it resumes here.
    let expect = expect_batch(Some(header.partition_id), Some(header.base_offset));
    let window = source.read_window(at, header.batch_length)?;
    let checked_bytes = match Scan::new(at, len, 0, expect).next(window) {
        Step::Batch { .. } => return Ok(Some(header)),
        // Accept a batch in a newer format, so that the caller resumes at it and reports that
        // format.
        Step::Torn { why, .. } if why.is_newer_format() => return Ok(Some(header)),
        // Charge the budget for the bytes that were examined, which end at the error's position.
        // For a checksum mismatch, charge the whole batch, because the number of bytes hashed is
        // not known here.
        Step::Torn { why, .. } if !matches!(why.kind, FormatErrorKind::Checksum { .. }) => {
            why.at.saturating_sub(at)
        }
        _ => header.batch_length,
    };
    budget.charge(checked_bytes.max(source.bytes_read() - read_before));
    Ok(None)
}
