//! Reads the batches of one segment while an engine appends to it.

use corelog_format::{Anchor, BATCH_HEADER_LEN, Batch, Scan, Step, first_nonzero};

use super::StartFrom;
use crate::failure::{EscapedPath, Failure};
use crate::scan::durable_mark::{self, DurableState};
use crate::scan::resync::{self, NextBatchSearchBudget, NextBatchSearchResult};
use crate::scan::seek::Index;
use crate::scan::select::Selection;
use crate::scan::visit::BatchLocation;
use crate::scan::walk::{BatchBoundary, Flow, SegmentExpectations, WalkEvent, walk_from};
use crate::session::Session;
use crate::source::discover::{Partition, Segment};
use crate::source::{AccessOptions, Source};

/// An open segment and the read position in it.
pub(super) struct SegmentReader {
    pub(super) segment: Segment,
    pub(super) source: Source,
    pub(super) position: BatchBoundary,
    /// Why the bytes at `position` failed verification in the last attempt. Empty if the attempt
    /// found no invalid bytes.
    last_verification_error: String,
}

impl SegmentReader {
    /// Opens `segment` at `from`. For `StartFrom::Offset`, starts at the closest indexed batch
    /// before `selection`.
    pub(super) fn open(
        session: &Session,
        partition: &Partition,
        segment: &Segment,
        from: StartFrom,
        selection: &Selection,
    ) -> Result<SegmentReader, Failure> {
        // Looking up a file's lock can take milliseconds, and only `StartFrom::End` needs to know
        // whether the file is locked.
        let access = AccessOptions {
            ignore_locks: from != StartFrom::End,
            ..access_options_without_mmap(session)
        };
        let mut source = Source::open(&segment.path, segment.symlink_policy, access)?;
        // Bypass the page cache even if the file is not locked: its engine may be about to lock it.
        source.bypass_page_cache();
        let expectations =
            durable_mark::segment_expectations(partition, segment, &DurableState::unknown());
        let unlocked = AccessOptions { ignore_locks: true, ..access };
        let len = source.len();
        let indexed = match (from, Index::open(segment, unlocked)) {
            (StartFrom::Start, _) | (_, None) => None,
            (StartFrom::Offset(_), Some(mut index)) => {
                index.seek_to_selection(&mut source, expectations, selection, false)?
            }
            (StartFrom::End, Some(mut index)) => {
                index.seek_at_or_before(&mut source, expectations, len, u64::MAX)?
            }
        };
        let mut position = indexed.unwrap_or(BatchBoundary::segment_start(expectations));
        if from == StartFrom::End {
            position = source
                .retry_if_truncated(|it| find_end_of_last_batch(it, expectations, position))?;
        }
        source.refresh_len_and_discard_buffer()?;
        Ok(SegmentReader {
            segment: segment.clone(),
            source,
            position,
            last_verification_error: String::new(),
        })
    }

    /// Whether the last `try_visit_next_batch` found invalid bytes, which are either a write in
    /// flight or damage.
    pub(super) fn is_at_invalid_bytes(&self) -> bool {
        !self.last_verification_error.is_empty()
    }

    /// False if the file was deleted, replaced, or truncated to before the read position.
    pub(super) fn is_open_file_still_valid(&self) -> bool {
        self.source.is_same_file_as(&self.segment.path)
            && self.position.position <= self.source.len()
    }

    /// Calls `on` with the next batch and moves past it. Returns false if there is none yet.
    pub(super) fn try_visit_next_batch(
        &mut self,
        on: impl FnOnce(BatchLocation<'_>, &Batch<'_>) -> Result<(), Failure>,
    ) -> Result<bool, Failure> {
        self.last_verification_error.clear();
        let at = self.position.position;
        let len = self.source.len();
        let expect = resync::expect_batch(self.position.partition_id, self.position.next_offset);
        let mut need = BATCH_HEADER_LEN as u64;
        for _ in 0..2 {
            let window = self.source.read_window(at, need)?;
            if window.len() < BATCH_HEADER_LEN
                || first_nonzero(&window[..BATCH_HEADER_LEN]).is_none()
            {
                return Ok(false);
            }
            match Scan::new(at, len, 0, expect).next(window) {
                Step::NeedBytes { len } => need = len,
                Step::Batch { batch, .. } => {
                    on(BatchLocation::in_segment(&self.segment, at), &batch)?;
                    self.position = BatchBoundary::after_batch(at, batch.header());
                    return Ok(true);
                }
                Step::Torn { why, .. } if why.is_newer_format() => {
                    return Err(Failure::unusable_path(self.source.path(), why.to_string()));
                }
                Step::Torn { why, .. } | Step::Corrupt { why, .. } => {
                    self.last_verification_error = why.to_string();
                    return Ok(false);
                }
                Step::End { .. } => return Ok(false),
            }
        }
        Ok(false)
    }

    /// Reports the invalid bytes at this position and moves to the next batch, if there is one.
    pub(super) fn try_skip_damage(
        &mut self,
        session: &mut Session,
        visible_start: u64,
    ) -> Result<bool, Failure> {
        let at = self.position.position;
        if self.last_verification_error.is_empty() {
            return Ok(false);
        }
        let anchor = match (self.position.partition_id, self.position.next_offset) {
            (Some(partition_id), Some(next_offset)) => Some(Anchor { partition_id, next_offset }),
            _ => None,
        };
        let mut budget = NextBatchSearchBudget::for_file_len(self.source.len());
        let NextBatchSearchResult::FoundAt(next) =
            resync::find_next_batch(&mut self.source, at, anchor, &mut budget)?
        else {
            return Ok(false);
        };
        self.report_damage(session, visible_start, &format!("resuming at {next}"))?;
        self.position = BatchBoundary { position: next, next_offset: None, ..self.position };
        self.last_verification_error.clear();
        Ok(true)
    }

    /// Like [`SegmentReader::try_skip_damage`], but for a sealed segment, in which only zeros may
    /// follow the last batch. Other bytes are reported even if no batch comes after them.
    pub(super) fn try_skip_damage_in_sealed(
        &mut self,
        session: &mut Session,
        visible_start: u64,
    ) -> Result<bool, Failure> {
        if self.source.is_zero_to_end(self.position.position)? {
            return Ok(false);
        }
        if self.last_verification_error.is_empty() {
            self.last_verification_error.push_str("no batch header");
        }
        if self.try_skip_damage(session, visible_start)? {
            return Ok(true);
        }
        self.report_damage(session, visible_start, "nothing readable follows in this file")
            .map(|()| false)
    }

    /// Reports the damage at this position, unless it begins in deleted messages. If it extends to
    /// others, they are reported as a gap.
    fn report_damage(
        &self,
        session: &mut Session,
        visible_start: u64,
        outcome: &str,
    ) -> Result<(), Failure> {
        if self.position.next_offset.is_some_and(|offset| offset < visible_start) {
            return Ok(());
        }
        session.record_damage();
        let path = EscapedPath(&self.segment.path);
        let at = self.position.position;
        let why = &self.last_verification_error;
        session.print_diagnostic(format_args!("{path}: damage at {at}: {why}; {outcome}"))
    }
}

/// Returns the access options for growing files, which are read with `pread` and never mapped.
pub(super) fn access_options_without_mmap(session: &Session) -> AccessOptions {
    AccessOptions { use_mmap: false, ..session.file_access }
}

/// Finds the end of the last batch that is readable now.
fn find_end_of_last_batch(
    source: &mut Source,
    expectations: SegmentExpectations,
    from: BatchBoundary,
) -> Result<BatchBoundary, Failure> {
    let mut here = from;
    walk_from(source, expectations, from, &mut |event| {
        if let WalkEvent::Batch { position: at, batch, .. } = event {
            here = BatchBoundary::after_batch(at, batch.header());
        }
        Ok(Flow::Continue)
    })?;
    Ok(here)
}
