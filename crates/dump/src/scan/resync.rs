//! Behind damage: where does the next batch begin that still verifies? Bounded work on any bytes.

use corelog_format::{
    Anchor, BATCH_BYTES_MAX, BATCH_HEADER_LEN, BatchHeader, Continuity, Expect, FRAME_HEADER_LEN,
    FormatErrorKind, Frame, Scan, SearchBudget, Step, may_be_payload, next_any_header,
};

use crate::failure::Failure;
use crate::source::Source;

const HEADER_BYTES: u64 = BATCH_HEADER_LEN as u64;
const FRAME_HEADER_BYTES: u64 = FRAME_HEADER_LEN as u64;

/// The answer of a search.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ResyncResult {
    /// A batch that verifies and goes on from the anchor begins here.
    FoundAt(u64),
    /// There is none up to the end of the file.
    None,
    /// The work allowed for this file is used up. Nothing at or behind this position was looked at.
    GaveUp(u64),
}

/// The work that the searches in one file may spend.
#[derive(Debug)]
pub(crate) struct ResyncBudget {
    /// On what turns out to be no batch.
    false_candidates: SearchBudget,
    /// On what is a batch and may not be the log's. Where it is used up the first one counts.
    ambiguous_candidates: SearchBudget,
}

impl ResyncBudget {
    /// That of a file of `len` bytes.
    pub(crate) fn of_file(len: u64) -> ResyncBudget {
        ResyncBudget {
            false_candidates: SearchBudget::of_file(len),
            ambiguous_candidates: SearchBudget::of_file(len),
        }
    }
}

/// Looks for the first batch at or after `from` that verifies and goes on from `anchor` (any that
/// verifies, where nothing came before).
///
/// A payload may hold batches of its own (a mirror's), with any offsets, and those are not what is
/// looked for. So what is known of the place comes first, from the surest to the least sure:
///
/// 1. `from` itself: what stands there may be whole and merely not what was expected. One that
///    belongs elsewhere (a second time, or another partition's) is stepped over.
/// 2. Where the damaged batch says that it ends, if its header is whole, and what stands there goes
///    on from it, or has the offset that was due.
/// 3. Behind the frames that stand where its own must, each whole by its checksum, or, where the
///    header is whole, as long as it says itself.
/// 4. Byte by byte. What stands in front of those two ends is the damaged batch's own, unless
///    batches lead from it across them: no message carries such, so bytes went missing. What is
///    the payload of a whole frame is stepped over; what stands where the headers of a lost batch
///    were is in none of its payloads. Of the rest what has not the offset that the lost bytes leave
///    to it counts where batches lead from it to the end of the file, and otherwise only if nothing
///    better comes.
pub(crate) fn find_next_batch(
    source: &mut Source,
    mut from: u64,
    anchor: Option<Anchor>,
    budget: &mut ResyncBudget,
) -> Result<ResyncResult, Failure> {
    let misses = &mut budget.false_candidates;
    loop {
        let here = verified_batch(source, from, misses)?;
        if here.is_some_and(|header| may_follow_anchor(&header, anchor)) {
            return Ok(ResyncResult::FoundAt(from));
        }
        match here {
            Some(elsewhere) => from += elsewhere.batch_length,
            None => break,
        }
    }
    let damaged_header = header_at(source, from, anchor)?;
    if let Some(damaged_header) = damaged_header {
        let (next, expected_offset) =
            (from + damaged_header.batch_length, anchor.map(|anchor| anchor.next_offset));
        let follower =
            verified_successor(source, next, anchor, misses)?.map(|header| header.base_offset);
        if follower.is_some()
            && (follower == damaged_header.end_offset() || follower == expected_offset)
        {
            return Ok(ResyncResult::FoundAt(next));
        }
    }
    // It speaks for what follows it only where it states this place.
    let has_expected_offset =
        |header: &BatchHeader| anchor.is_none_or(|a| a.next_offset == header.base_offset);
    let header = damaged_header.filter(has_expected_offset);
    let frames_end = end_of_frames(source, from, header, misses)?;
    if frames_end > from && verified_successor(source, frames_end, anchor, misses)?.is_some() {
        return Ok(ResyncResult::FoundAt(frames_end));
    }
    // A length that leads out of the file says nothing: then the frames have to.
    let stated_end = header.map(|header| from + header.batch_length);
    let next_batch_at = stated_end.filter(|end| *end <= source.len()).unwrap_or(from);
    let damaged = DamagedBatch { from, known_end: frames_end.max(next_batch_at), next_batch_at };
    search_bytewise(source, damaged, anchor, budget)
}

/// A damaged batch, as far as its bytes are known.
#[derive(Debug, Clone, Copy)]
struct DamagedBatch {
    from: u64,
    /// Up to here everything is a part of it.
    known_end: u64,
    /// Where the next one begins, if its header says so; else its own first byte.
    next_batch_at: u64,
}

/// The first batch behind the first byte of the damaged one.
fn search_bytewise(
    source: &mut Source,
    damaged: DamagedBatch,
    anchor: Option<Anchor>,
    budget: &mut ResyncBudget,
) -> Result<ResyncResult, Failure> {
    let from = damaged.from;
    let mut at = from.saturating_add(1);
    let mut first_ambiguous = None;
    loop {
        at = source.next_data(at);
        let begun = at;
        if source.len().saturating_sub(at) < HEADER_BYTES {
            return Ok(first_ambiguous.map_or(ResyncResult::None, ResyncResult::FoundAt));
        }
        let window = source.window(at, HEADER_BYTES)?;
        match next_any_header(window) {
            None => at += window.len() as u64 - (HEADER_BYTES - 1),
            Some((candidate, _)) => {
                at += candidate as u64;
                let header = verified_successor(source, at, anchor, &mut budget.false_candidates)?;
                let found = header.map(|header| Candidate { damaged, at, header });
                at = match found.map(|found| found.classify(source, anchor, budget)).transpose()? {
                    None => at + 1,
                    Some(CandidateKind::LogBatch) => return Ok(ResyncResult::FoundAt(at)),
                    Some(CandidateKind::Embedded { end }) => end,
                    Some(CandidateKind::Ambiguous { end }) => {
                        first_ambiguous.get_or_insert(at);
                        end
                    }
                };
            }
        }
        if let Some(first) = first_ambiguous {
            budget.ambiguous_candidates.charge(at - begun);
            // No batch is longer: what carries others has ended by then.
            if budget.ambiguous_candidates.is_used_up() || at - from > BATCH_BYTES_MAX {
                return Ok(ResyncResult::FoundAt(first));
            }
        }
        if budget.false_candidates.is_used_up() {
            return Ok(first_ambiguous.map_or(ResyncResult::GaveUp(at), ResyncResult::FoundAt));
        }
    }
}

/// A batch at `at` that verifies, behind a damaged one.
struct Candidate {
    damaged: DamagedBatch,
    at: u64,
    header: BatchHeader,
}

/// What a batch behind damage is.
enum CandidateKind {
    /// One of the log: its offset is one that the lost bytes leave to it, batches lead from it to
    /// the end of the file, or out of what it would be a part of, or no payload can begin there.
    LogBatch,
    /// In a payload, all of it and those that follow it up to here.
    Embedded { end: u64 },
    /// It may be either; it and those that follow it end here.
    Ambiguous { end: u64 },
}

impl Candidate {
    fn classify(
        &self,
        source: &mut Source,
        anchor: Option<Anchor>,
        budget: &mut ResyncBudget,
    ) -> Result<CandidateKind, Failure> {
        let Candidate { damaged: DamagedBatch { from, known_end, next_batch_at }, at, header } =
            self;
        if let Some(end) = self.payload_end(source, &mut budget.false_candidates)? {
            return Ok(CandidateKind::Embedded { end });
        }
        if at < known_end {
            let end = consecutive_batches_end(source, *at, header, known_end + 1)?;
            return Ok(if end > *known_end {
                CandidateKind::LogBatch
            } else {
                CandidateKind::Embedded { end }
            });
        }
        if !may_be_payload(at - next_batch_at) {
            return Ok(CandidateKind::LogBatch);
        }
        let has_budget = !budget.ambiguous_candidates.is_used_up();
        let Some(anchor) = anchor.filter(|_| has_budget) else {
            return Ok(CandidateKind::LogBatch);
        };
        if anchor.classify(header, at - from) == Continuity::Follows {
            return Ok(CandidateKind::LogBatch);
        }
        let end = consecutive_batches_end(source, *at, header, u64::MAX)?;
        Ok(if source.is_zero_to_end(end)? {
            CandidateKind::LogBatch
        } else {
            CandidateKind::Ambiguous { end }
        })
    }

    /// The end of the frame whose payload it begins, if that frame is whole.
    fn payload_end(
        &self,
        source: &mut Source,
        misses: &mut SearchBudget,
    ) -> Result<Option<u64>, Failure> {
        let Some(begins) =
            self.at.checked_sub(FRAME_HEADER_BYTES).filter(|begins| *begins >= self.damaged.from)
        else {
            return Ok(None);
        };
        let stated = Frame::stated(source.window(begins, FRAME_HEADER_BYTES)?).map(|(_, len)| len);
        let holds = |len: &u64| {
            (FRAME_HEADER_BYTES + self.header.batch_length..=BATCH_BYTES_MAX).contains(len)
        };
        let Some(len) = stated.filter(holds) else { return Ok(None) };
        if Frame::whole(source.window(begins, len)?).is_some() {
            return Ok(Some(begins + len));
        }
        misses.charge(len);
        Ok(None)
    }
}

/// Where the batches end that follow one another from the one at `at` on, which has this header; of
/// those that reach `enough` the first.
fn consecutive_batches_end(
    source: &mut Source,
    at: u64,
    header: &BatchHeader,
    enough: u64,
) -> Result<u64, Failure> {
    let mut next = Expect {
        partition_id: Some(header.partition_id),
        next_offset: header.end_offset(),
        after_timestamp: None,
        time_may_go_back: true,
    };
    let mut end = at + header.batch_length;
    while end < enough {
        let Some(header) = batch_at(source, end, next)? else { break };
        (end, next.next_offset) = (end + header.batch_length, header.end_offset());
    }
    Ok(end)
}

/// The header of the batch at `at`, if it verifies and is as expected.
fn batch_at(source: &mut Source, at: u64, expect: Expect) -> Result<Option<BatchHeader>, Failure> {
    let len = source.len();
    let Ok(header) = BatchHeader::parse_any(source.window(at, HEADER_BYTES)?) else {
        return Ok(None);
    };
    if len - at < header.batch_length {
        return Ok(None);
    }
    let window = source.window(at, header.batch_length)?;
    let is_batch = match Scan::new(at, len, 0, expect).next(window) {
        Step::Torn { why, .. } => why.is_newer_format(),
        step => matches!(step, Step::Batch { .. }),
    };
    Ok(is_batch.then_some(header))
}

/// The end of the frames that stand where those of a batch at `from` must. Each is whole; or the
/// batch's `header` is, and the frame's own header fits its place in it. `skip_sound_frames` stops at
/// such a damaged frame, which here would expose its payload to a search that needs no proof.
fn end_of_frames(
    source: &mut Source,
    from: u64,
    header: Option<BatchHeader>,
    budget: &mut SearchBudget,
) -> Result<u64, Failure> {
    let mut at = from.saturating_add(HEADER_BYTES);
    for index in 0.. {
        let Some((delta, len)) = Frame::stated(source.window(at, FRAME_HEADER_BYTES)?) else {
            break;
        };
        let Some(end) = at.checked_add(len).filter(|_| len <= BATCH_BYTES_MAX) else { break };
        let vouched = header.is_some_and(|header| {
            delta == index && index < header.message_count && end <= from + header.batch_length
        });
        if !vouched && Frame::whole(source.window(at, len)?).is_none() {
            budget.charge(len);
            break;
        }
        at = end;
    }
    Ok(if at > from.saturating_add(HEADER_BYTES) { at } else { from })
}

/// The header at `from`, if one of this partition stands there. What follows it may be damaged, and it
/// need not be the one that is due.
fn header_at(
    source: &mut Source,
    from: u64,
    anchor: Option<Anchor>,
) -> Result<Option<BatchHeader>, Failure> {
    let header = BatchHeader::parse_any(source.window(from, HEADER_BYTES)?).ok();
    Ok(header.filter(|header| anchor.is_none_or(|a| a.partition_id == header.partition_id)))
}

/// Whether a batch with this header may come behind the anchor.
fn may_follow_anchor(header: &BatchHeader, anchor: Option<Anchor>) -> bool {
    anchor.is_none_or(|anchor| anchor.precedes(header))
}

/// The header of the batch at `at`, if it verifies and goes on from the anchor.
fn verified_successor(
    source: &mut Source,
    at: u64,
    anchor: Option<Anchor>,
    budget: &mut SearchBudget,
) -> Result<Option<BatchHeader>, Failure> {
    match BatchHeader::parse_any(source.window(at, HEADER_BYTES)?) {
        Ok(header) if may_follow_anchor(&header, anchor) => verified_batch(source, at, budget),
        _ => Ok(None),
    }
}

/// The header of the batch at `at`, if it verifies. What does not is charged to the budget.
fn verified_batch(
    source: &mut Source,
    at: u64,
    budget: &mut SearchBudget,
) -> Result<Option<BatchHeader>, Failure> {
    let Ok(header) = BatchHeader::parse_any(source.window(at, HEADER_BYTES)?) else {
        return Ok(None);
    };
    if source.len() - at < header.batch_length {
        return Ok(None);
    }
    let (len, read_before) = (source.len(), source.bytes_read());
    // The scan decides, as it will when the walk goes on from here.
    let expect = Expect {
        partition_id: Some(header.partition_id),
        next_offset: Some(header.base_offset),
        after_timestamp: None,
        time_may_go_back: true,
    };
    let window = source.window(at, header.batch_length)?;
    let checked_bytes = match Scan::new(at, len, 0, expect).next(window) {
        Step::Batch { .. } => return Ok(Some(header)),
        // The walk resumes there, and reports it.
        Step::Torn { why, .. } if why.is_newer_format() => return Ok(Some(header)),
        // A checksum is found wrong only after all that it covers; what the frame before it took
        // is not known here, so the whole batch is charged.
        Step::Torn { why, .. } if !matches!(why.kind, FormatErrorKind::Checksum { .. }) => {
            why.at.saturating_sub(at)
        }
        _ => header.batch_length,
    };
    budget.charge(checked_bytes.max(source.bytes_read() - read_before));
    Ok(None)
}
