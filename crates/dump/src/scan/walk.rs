//! Walks a segment batch by batch with corelog-format's scan, and resumes after damage at the next
//! readable batch. This module classifies the damage and leaves all parsing to corelog-format.

use corelog_format::{
    Anchor, BATCH_HEADER_LEN, Batch, BatchHeader, Expect, Findings, FormatError, FormatErrorKind,
    Scan, Step,
};
use schemars::JsonSchema;
use serde::Serialize;

use crate::failure::Failure;
use crate::scan::resync::{self, NextBatchSearchBudget, NextBatchSearchResult};
use crate::source::Source;

/// What a segment must contain according to its path and its partition's manifest.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SegmentExpectations {
    /// The partition that all of the segment's batches must belong to.
    pub(crate) partition_id: Option<u64>,
    /// The offset that the segment must begin with.
    pub(crate) first_offset: Option<u64>,
    /// Everything below this file position was synced. `u64::MAX` means the whole file.
    pub(crate) durable_len: u64,
    /// From this file position on, a Corelog engine assigned the base timestamps, so they must
    /// increase. Earlier batches may have been written by an Iggy server, whose clock may go
    /// backwards, so a decreasing timestamp there is reported as an anomaly and not as damage.
    pub(crate) monotonic_time_from_position: u64,
    /// Whether the file is an export from `extract`, whose batches need not be consecutive.
    pub(crate) is_export_file: bool,
    /// How batches are checked. The search after damage always verifies them in full.
    pub(crate) level: VerificationLevel,
}

impl SegmentExpectations {
    /// Expects a segment of which nothing is known to be durable.
    pub(crate) fn new(partition_id: Option<u64>, first_offset: Option<u64>) -> Self {
        SegmentExpectations {
            partition_id,
            first_offset,
            durable_len: 0,
            monotonic_time_from_position: u64::MAX,
            is_export_file: false,
            level: VerificationLevel::Full,
        }
    }
}

/// A batch or damage found by a walk. Events come in order of position.
#[derive(Debug)]
pub(crate) enum WalkEvent<'a> {
    /// A batch that verified.
    Batch {
        /// The file position of the batch.
        position: u64,
        batch: Batch<'a>,
        /// Irregularities of the batch that are not damage.
        findings: Findings,
    },
    /// Bytes that are not the expected batch.
    Damage {
        /// The file position where the readable data before the damage ends.
        position: u64,
        /// The offset that was expected here, if known.
        expected_offset: Option<u64>,
        /// The format rule that is violated. The error's position is relative to the file.
        why: FormatError,
    },
}

/// How thoroughly batches are verified. Their layout and position in the log are always checked.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, clap::ValueEnum, Serialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub(crate) enum VerificationLevel {
    /// Check the structure only, without checksums.
    Layout,
    /// Also check batch checksums, which cover the header and the stored frame checksums.
    Batch,
    /// Also check frame checksums, which cover every byte of each message.
    #[default]
    Full,
}

/// Whether a walk continues after a callback.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Flow {
    Continue,
    /// The caller needs no more batches.
    Stop,
}

/// The state of a file, after all of it has been checked.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Verdict {
    /// Valid batches up to the end of the file, or up to trailing zeros.
    #[default]
    Clean,
    /// Damage above everything known to be durable, with no readable batch after it.
    TornTail,
    /// Damage in durable data, or with readable batches after it.
    Corrupt,
}

/// The result of a walk.
#[derive(Debug, Clone, Copy)]
pub(crate) struct WalkResult {
    /// The verdict on the part that was walked.
    pub(crate) verdict: Verdict,
    /// The file position after the last readable batch.
    pub(crate) valid_end_position: u64,
    /// The number of bytes after the last readable batch if they are all zeros, otherwise 0.
    pub(crate) trailing_zero_bytes: u64,
    /// The position where a search after damage gave up. Nothing after it was checked.
    pub(crate) first_unchecked_position: Option<u64>,
}

/// A position between two batches, and what the preceding batch implies about the next.
#[derive(Debug, Clone, Copy)]
pub(crate) struct BatchBoundary {
    /// The file position.
    pub(crate) position: u64,
    /// The partition that the batches belong to.
    pub(crate) partition_id: Option<u64>,
    /// The offset of the batch that begins here.
    pub(crate) next_offset: Option<u64>,
    /// The `base_timestamp` of the preceding batch.
    pub(crate) last_timestamp: Option<u64>,
}

impl BatchBoundary {
    /// Returns the boundary at the first byte of a segment.
    pub(crate) fn segment_start(expectations: SegmentExpectations) -> BatchBoundary {
        let SegmentExpectations { partition_id, first_offset: next_offset, .. } = expectations;
        BatchBoundary { position: 0, partition_id, next_offset, last_timestamp: None }
    }

    /// Returns the boundary after the batch that has this header and begins at `at`.
    pub(crate) fn after_batch(at: u64, header: &BatchHeader) -> BatchBoundary {
        BatchBoundary {
            position: at + header.batch_length,
            partition_id: Some(header.partition_id),
            // If the end offset overflows, no batch can follow.
            next_offset: Some(header.end_offset().unwrap_or(u64::MAX)),
            last_timestamp: Some(header.base_timestamp),
        }
    }
}

/// Walks a whole segment. Memory use is one read window, which grows to at most a batch. Time is
/// linear in the file's length, and [`NextBatchSearchBudget`] bounds the extra work for crafted
/// input.
pub(crate) fn walk(
    source: &mut Source,
    expectations: SegmentExpectations,
    on: &mut dyn FnMut(WalkEvent<'_>) -> Result<Flow, Failure>,
) -> Result<WalkResult, Failure> {
    walk_from(source, expectations, BatchBoundary::segment_start(expectations), on)
}

/// Walks a segment from the batch boundary `start` to its end.
pub(crate) fn walk_from(
    source: &mut Source,
    expectations: SegmentExpectations,
    start: BatchBoundary,
    on: &mut dyn FnMut(WalkEvent<'_>) -> Result<Flow, Failure>,
) -> Result<WalkResult, Failure> {
    let mut budget = NextBatchSearchBudget::for_file_len(source.len());
    let mut state = WalkState::starting_at(start);
    if expectations.is_export_file {
        state.expect_any_batch();
    }
    let mut resumed_at = None;
    loop {
        let from = resumed_at.unwrap_or(start.position);
        let broken = match scan_until_damage(source, expectations, from, &mut state, on)? {
            ScanOutcome::StoppedByCallback => return Ok(state.result(0, None)),
            ScanOutcome::ReachedEnd { position: end } => {
                return Ok(state.result(source.len() - end, None));
            }
            ScanOutcome::Damaged { position: at } => at,
        };
        // Never resume twice at one position, or a file that keeps changing could cause an endless
        // loop.
        let search_from = if resumed_at == Some(broken) { broken + 1 } else { broken };
        match resync::find_next_batch(source, search_from, state.last_valid_batch, &mut budget)? {
            NextBatchSearchResult::FoundAt(next) => resumed_at = Some(next),
            NextBatchSearchResult::NotFound => return Ok(state.result(0, None)),
            NextBatchSearchResult::BudgetExhaustedAt(at) => return Ok(state.result(0, Some(at))),
        }
        state.resume_after_damage();
    }
}

/// The position of a walk, its verdict so far, and what it expects of the next batch.
#[derive(Debug)]
struct WalkState {
    verdict: Verdict,
    last_valid_batch: Option<Anchor>,
    last_timestamp: Option<u64>,
    expected_partition_id: Option<u64>,
    expected_offset: Option<u64>,
    valid_end_position: u64,
}

impl WalkState {
    fn starting_at(start: BatchBoundary) -> WalkState {
        let anchor = match (start.partition_id, start.next_offset) {
            // The anchor restricts which batches the search after damage accepts. Set it only if
            // the partition id and offset come from a preceding batch (then `last_timestamp` is
            // set), and not merely from the file's path.
            (Some(partition_id), Some(next_offset)) if start.last_timestamp.is_some() => {
                Some(Anchor { partition_id, next_offset })
            }
            _ => None,
        };
        WalkState {
            verdict: Verdict::Clean,
            last_valid_batch: anchor,
            last_timestamp: start.last_timestamp,
            expected_partition_id: start.partition_id,
            expected_offset: start.next_offset,
            valid_end_position: start.position,
        }
    }

    /// Starts a scan at file position `from`.
    fn start_scan(&self, from: u64, len: u64, expectations: SegmentExpectations) -> Scan {
        let expect = Expect {
            partition_id: self.expected_partition_id,
            next_offset: self.expected_offset,
            after_timestamp: self.last_timestamp,
            // Timestamps must increase only above the durable mark, so they are checked by
            // `check_batch_against_manifest` instead of by the scan.
            time_may_go_back: true,
        };
        let scan = Scan::new(from, len, expectations.durable_len, expect);
        match expectations.level {
            VerificationLevel::Layout => scan.layout_only(),
            VerificationLevel::Batch => scan.batch_checksum_only(),
            VerificationLevel::Full => scan,
        }
    }

    fn record_batch(&mut self, at: u64, batch: &Batch<'_>) {
        let header = batch.header();
        // If the end offset overflows, no batch can follow.
        let next_offset = header.end_offset().unwrap_or(u64::MAX);
        self.last_valid_batch = Some(Anchor { partition_id: header.partition_id, next_offset });
        self.last_timestamp = Some(header.base_timestamp);
        self.valid_end_position = at + header.batch_length;
    }

    fn expect_any_batch(&mut self) {
        (self.last_valid_batch, self.last_timestamp) = (None, None);
        (self.expected_partition_id, self.expected_offset) = (None, None);
    }

    /// Expects the batch that follows the last valid one. Call this before restarting the scan,
    /// which would otherwise still expect the offset at which it first started.
    fn expect_successor_of_last_batch(&mut self) {
        if let Some(Anchor { partition_id, next_offset }) = self.last_valid_batch {
            (self.expected_partition_id, self.expected_offset) =
                (Some(partition_id), Some(next_offset));
        }
    }

    /// Returns an error if a valid batch contradicts the manifest: it spans the durable mark, or
    /// its timestamp does not rise where it must. Recovery refuses both. The walk still reads and
    /// counts the batch.
    fn check_batch_against_manifest(
        &self,
        expectations: SegmentExpectations,
        at: u64,
        header: &BatchHeader,
        findings: Findings,
    ) -> Option<FormatError> {
        let end = at + header.batch_length;
        if at < expectations.durable_len
            && expectations.durable_len < end
            && expectations.durable_len != u64::MAX
        {
            // The durable mark must be at a batch boundary.
            let kind = FormatErrorKind::Mismatch { expected: expectations.durable_len, found: end };
            return Some(FormatError::new(at, "durable_mark", kind));
        }
        if at >= expectations.monotonic_time_from_position && findings.time_went_back {
            let expected = self.last_timestamp?.saturating_add(1);
            let kind = FormatErrorKind::Mismatch { expected, found: header.base_timestamp };
            return Some(FormatError::new(at, "base_timestamp", kind));
        }
        None
    }

    /// Records that readable batches follow the damage, so it is not a torn tail. The next scan
    /// accepts any first offset, because the search for the next batch has already checked that
    /// this batch may follow the last valid one.
    fn resume_after_damage(&mut self) {
        self.verdict = Verdict::Corrupt;
        self.expected_partition_id = self.last_valid_batch.map(|a| a.partition_id);
        self.expected_offset = None;
    }

    fn result(&self, zero_tail: u64, unchecked_from: Option<u64>) -> WalkResult {
        // The unchecked part may hold readable batches, so the damage must not count as a torn
        // tail.
        let verdict = if unchecked_from.is_some() { Verdict::Corrupt } else { self.verdict };
        WalkResult {
            verdict,
            valid_end_position: self.valid_end_position,
            trailing_zero_bytes: zero_tail,
            first_unchecked_position: unchecked_from,
        }
    }
}

/// The reason why a scan of consecutive batches ended.
enum ScanOutcome {
    StoppedByCallback,
    /// The scan reached the end of the file or trailing zeros. `position` is the end of the last
    /// batch.
    ReachedEnd {
        position: u64,
    },
    Damaged {
        position: u64,
    },
}

/// Scans consecutive batches from file position `from` until damage, the end of the data, or a stop
/// by `on`.
fn scan_until_damage(
    source: &mut Source,
    expectations: SegmentExpectations,
    from: u64,
    state: &mut WalkState,
    on: &mut dyn FnMut(WalkEvent<'_>) -> Result<Flow, Failure>,
) -> Result<ScanOutcome, Failure> {
    let mut len = source.len();
    let mut scan = state.start_scan(from, len, expectations);
    let mut end = from;
    let mut need = BATCH_HEADER_LEN as u64;
    loop {
        // The scan is skipping zeros. Holes that the file system reports are not read, so a huge
        // sparse file is cheap.
        if scan.position() > end {
            let data = source.position_after_file_hole(scan.position());
            if data >= len && end >= expectations.durable_len {
                return Ok(ScanOutcome::ReachedEnd { position: end });
            }
            scan.pass_hole(data);
        }
        let (at, why, durable) = match scan.next(source.read_window(scan.position(), need)?) {
            Step::Batch { at, batch, findings } => {
                if let Some(why) =
                    state.check_batch_against_manifest(expectations, at, batch.header(), findings)
                {
                    state.verdict = Verdict::Corrupt;
                    on(WalkEvent::Damage {
                        position: at,
                        expected_offset: Some(batch.header().base_offset),
                        why,
                    })?;
                }
                state.record_batch(at, &batch);
                end = state.valid_end_position;
                if expectations.is_export_file {
                    state.expect_any_batch();
                    scan = state.start_scan(end, len, expectations);
                }
                need = BATCH_HEADER_LEN as u64;
                if on(WalkEvent::Batch { position: at, batch, findings })? == Flow::Stop {
                    return Ok(ScanOutcome::StoppedByCallback);
                }
                continue;
            }
            Step::NeedBytes { len } => {
                need = len;
                continue;
            }
            Step::End { at } => {
                source.check_not_truncated()?;
                return Ok(ScanOutcome::ReachedEnd { position: at });
            }
            Step::Torn { at, why } => (at, why, false),
            Step::Corrupt { at, why } => (at, why, true),
        };
        if why.is_newer_format() {
            return Err(Failure::unusable_path(source.path(), why.to_string()));
        }
        // In a file that is being written, this may be a partial write, so read it again.
        if source.wait_if_being_written()? {
            len = source.len();
            if end > from {
                state.expect_successor_of_last_batch();
            }
            scan = state.start_scan(end, len, expectations);
            need = BATCH_HEADER_LEN as u64;
            continue;
        }
        if state.verdict != Verdict::Corrupt {
            state.verdict = if durable { Verdict::Corrupt } else { Verdict::TornTail };
        }
        let offset = state.last_valid_batch.map(|a| a.next_offset).or(expectations.first_offset);
        on(WalkEvent::Damage { position: at, expected_offset: offset, why })?;
        return Ok(ScanOutcome::Damaged { position: at });
    }
}
