//! Resynchronisation: finding batches again after damage.
//!
//! [`next_header`] locates candidates, [`Anchor::classify`] and [`may_be_payload`] classify them,
//! and [`SearchBudget`] bounds the work. [`skip_sound_frames`] skips the intact frames of a damaged
//! batch.
//!
//! A message payload may itself contain batches. Which candidates a caller accepts depends on what
//! it knows and must guarantee:
//!
//! - [`Walk`](crate::tier::Walk), which polls, scrubs, repairs and uploads use, knows the first and
//!   the last offset. It rejects an ambiguous candidate, because a payload must never be served as
//!   a batch.
//! - Recovery knows only the first offset. It accepts an ambiguous candidate, even inside the
//!   damaged batch, because overlooking a real batch could cause its offsets to be reused.
//! - The engine's scan of quarantined files knows no offset. It accepts an ambiguous candidate, and
//!   its caller confirms each run of consecutive batches by checking the last one.
//! - `corelog-dump` may not even know the partition. It picks the most likely candidate, because it
//!   also salvages files in which bytes were removed or inserted.

use crate::batch::newer_format::PRODUCER_SECTION_END;
use crate::scan::first_nonzero;
use crate::{BATCH_BYTES_MAX, BATCH_HEADER_LEN, BatchHeader, FRAME_HEADER_LEN, FormatError, Frame};

/// Returns the first position in `window` of a complete header that [`BatchHeader::parse`] accepts.
/// Batches are unaligned, so every position is tried; runs of zeros are skipped in one pass. The
/// result is only a candidate, and its batch must be verified.
pub fn next_header(window: &[u8]) -> Option<usize> {
    find_header(window, BatchHeader::parse).map(|(at, _)| at)
}

/// Like [`next_header`], but uses [`BatchHeader::parse_any`] and also returns the header.
pub fn next_any_header(window: &[u8]) -> Option<(usize, BatchHeader)> {
    find_header(window, BatchHeader::parse_any)
}

fn find_header(
    window: &[u8],
    parse: impl Fn(&[u8]) -> Result<BatchHeader, FormatError>,
) -> Option<(usize, BatchHeader)> {
    let mut at = 0;
    loop {
        let header = window.get(at..at + BATCH_HEADER_LEN)?;
        at += match header[PRODUCER_SECTION_END..].iter().rposition(|byte| *byte != 0) {
            // A header ends in reserved zero bytes. Skip every start position at which this
            // non-zero byte would be one of them.
            Some(last) => last + 1,
            None if let Ok(header) = parse(header) => return Some((at, header)),
            None if first_nonzero(header).is_some() => 1,
            // A header cannot be all zeros, so skip to the first start position whose header would
            // include the next non-zero byte.
            None => first_nonzero(&window[at + BATCH_HEADER_LEN..])? + 1,
        };
    }
}

/// Skips the frames of a damaged batch as long as they verify and end within `limit` bytes. Returns
/// the end position and the number of those frames, or `None` if there are none. `read` takes a
/// position in the batch and a length, and may return fewer bytes only at the end of the data.
///
/// # Errors
/// The errors of `read`.
pub fn skip_sound_frames<B: AsRef<[u8]>, E>(
    limit: u64,
    mut read: impl FnMut(u64, u64) -> Result<B, E>,
) -> Result<Option<(u64, u64)>, E> {
    let mut at = BATCH_HEADER_LEN as u64;
    let mut count = 0;
    let limit = limit.min(BATCH_BYTES_MAX);
    while at < limit
        && let Some((_, len)) = Frame::stated(read(at, FRAME_HEADER_LEN as u64)?.as_ref())
        && at + len <= limit
        && Frame::whole(read(at, len)?.as_ref()).is_some()
    {
        (at, count) = (at + len, count + 1);
    }
    Ok((count > 0).then_some((at, count)))
}

/// Whether a batch with `base_offset` can follow `lost` damaged bytes, where the first lost batch
/// would have had offset `next_offset`. If any bytes were lost, at least one offset must be
/// missing, and a batch with the missing messages must fit in those bytes. A batch embedded in a
/// lost payload rarely passes this test.
pub fn may_follow(next_offset: u64, lost: u64, base_offset: u64) -> bool {
    match base_offset.checked_sub(next_offset) {
        Some(0) | None => lost == 0 && base_offset == next_offset,
        Some(offsets) => {
            let frames = offsets.checked_mul(FRAME_HEADER_LEN as u64);
            let bytes = frames.and_then(|frames| frames.checked_add(BATCH_HEADER_LEN as u64));
            bytes.is_some_and(|bytes| bytes <= lost)
        }
    }
}

/// Whether a batch that starts `skipped` bytes after a batch boundary could be embedded in a
/// message payload. A payload is always preceded by at least a batch header and a frame header.
pub fn may_be_payload(skipped: u64) -> bool {
    skipped >= (BATCH_HEADER_LEN + FRAME_HEADER_LEN) as u64
}

/// The state of the log at the last batch boundary before damage.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Anchor {
    /// The partition that the log belongs to.
    pub partition_id: u64,
    /// The offset that the next batch would have had.
    pub next_offset: u64,
}

/// How a candidate header relates to an [`Anchor`]. Its checksums are not considered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Continuity {
    /// It belongs to another partition.
    OtherPartition,
    /// Its base offset is below the anchor's next offset.
    Earlier,
    /// The skipped bytes could have been whole batches holding the missing offsets: see [`may_follow`].
    Follows,
    /// The conditions of `Follows` are not met, but the skipped bytes could hold one frame header
    /// per missing offset.
    Reachable,
    /// More offsets are missing than the skipped bytes could hold.
    OutOfReach,
}

impl Anchor {
    /// Classifies a header found `skipped` bytes after the anchor.
    pub fn classify(&self, header: &BatchHeader, skipped: u64) -> Continuity {
        if header.partition_id != self.partition_id {
            return Continuity::OtherPartition;
        }
        match header.base_offset.checked_sub(self.next_offset) {
            None => Continuity::Earlier,
            _ if may_follow(self.next_offset, skipped, header.base_offset) => Continuity::Follows,
            Some(missing) if missing <= skipped / FRAME_HEADER_LEN as u64 => Continuity::Reachable,
            Some(_) => Continuity::OutOfReach,
        }
    }

    /// Whether the header could come later in the same log, at any distance.
    pub fn precedes(&self, header: &BatchHeader) -> bool {
        !matches!(self.classify(header, 0), Continuity::OtherPartition | Continuity::Earlier)
    }
}

/// Limits the number of bytes that searches in one file may hash for candidate headers that turn
/// out not to be batches.
///
/// Verifying one candidate may hash a whole batch. Damaged batches do not overlap, so four times
/// the file's length plus a constant is enough for accidental damage. If a crafted file exhausts
/// the budget, the caller must stop the search and report that.
#[derive(Debug, Clone)]
pub struct SearchBudget {
    remaining_bytes: u64,
}

impl SearchBudget {
    /// The budget of a file of `len` bytes.
    pub fn of_file(len: u64) -> Self {
        SearchBudget { remaining_bytes: len.saturating_mul(4).saturating_add(BATCH_BYTES_MAX) }
    }

    /// Deducts `bytes` from the budget, but at least the size of a batch header.
    pub fn charge(&mut self, bytes: u64) {
        self.remaining_bytes =
            self.remaining_bytes.saturating_sub(bytes.max(BATCH_HEADER_LEN as u64));
    }

    /// Whether the budget is exhausted, so that the search must stop.
    pub fn is_used_up(&self) -> bool {
        self.remaining_bytes == 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{BatchBuilder, Message};

    #[test]
    fn a_header_is_found_at_any_alignment_and_after_any_filler() {
        let mut builder = BatchBuilder::new();
        builder.push(Message::new(b"x")).unwrap();
        let batch = builder.finish().unwrap();
        for before in [0, 1, 7, 255, 256, 257, 700, 5_000] {
            for filler in [0, 1, 0xff] {
                let mut window = vec![filler; before];
                window.extend_from_slice(&batch);
                // A header shifted by a zero byte can still parse, so false candidates may precede
                // the real one.
                let mut at = 0;
                while at < before {
                    let found = next_header(&window[at..]).map(|position| at + position);
                    at = found.expect("the header is there") + usize::from(found != Some(before));
                    assert!(at <= before, "{before} x {filler}: passed over");
                }
                assert_eq!(next_header(&window[before..before + BATCH_HEADER_LEN - 1]), None);
            }
        }
        assert_eq!(next_header(&[0; 10_000]), None);
        assert_eq!(next_header(&[]), None);
    }

    #[test]
    fn a_batch_can_follow_damage_only_if_the_missing_messages_fit_in_the_damaged_bytes() {
        let one = (BATCH_HEADER_LEN + FRAME_HEADER_LEN) as u64;
        for (lost, base, may) in [
            (0, 10, true),
            (0, 11, false),
            (1_000, 10, false),
            (1_000, 9, false),
            (one - 1, 11, false),
            (one, 11, true),
            (one, 12, false),
            (one + 48, 12, true),
            (u64::MAX, u64::MAX, false),
        ] {
            assert_eq!(may_follow(10, lost, base), may, "{lost} {base}");
        }
    }

    #[test]
    fn headers_found_after_damage_are_classified_by_partition_offset_and_bytes_skipped() {
        let mut builder = BatchBuilder::new();
        builder.push(Message::new(b"x")).unwrap();
        let mut header = BatchHeader::parse(&builder.finish().unwrap()).unwrap();
        let anchor = Anchor { partition_id: 7, next_offset: 10 };
        for (partition_id, base_offset, skipped, class, precedes) in [
            (8, 10, 0, Continuity::OtherPartition, false),
            (7, 9, 1_000, Continuity::Earlier, false),
            (7, 10, 0, Continuity::Follows, true),
            (7, 10, 1, Continuity::Reachable, true),
            (7, 11, 47, Continuity::OutOfReach, true),
            (7, 11, 48, Continuity::Reachable, true),
            (7, 11, 303, Continuity::Reachable, true),
            (7, 11, 304, Continuity::Follows, true),
            (7, u64::MAX, u64::MAX, Continuity::OutOfReach, true),
        ] {
            (header.partition_id, header.base_offset) = (partition_id, base_offset);
            assert_eq!(anchor.classify(&header, skipped), class, "{base_offset} {skipped}");
            assert_eq!(anchor.precedes(&header), precedes, "{base_offset}");
        }
        assert!(!may_be_payload(303) && may_be_payload(304));
    }

    #[test]
    fn the_search_budget_runs_out_even_if_every_candidate_has_length_zero() {
        let mut budget = SearchBudget::of_file(0);
        for _ in 0..BATCH_BYTES_MAX / BATCH_HEADER_LEN as u64 {
            assert!(!budget.is_used_up());
            budget.charge(0);
        }
        assert!(budget.is_used_up());
    }
}
