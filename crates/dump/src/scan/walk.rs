//! The one walk over a segment: batch after batch as corelog-format's scan finds them, past damage
//! to what is still readable. Decides what the damage means; knows no bytes itself.

use corelog_format::{
    Anchor, BATCH_HEADER_LEN, Batch, BatchHeader, Expect, Findings, FormatError, FormatErrorKind,
    Scan, Step,
};

use crate::failure::Failure;
use crate::scan::resync::{self, ResyncBudget, ResyncResult};
use crate::source::Source;

/// What is known about a segment before its first byte is read.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SegmentFacts {
    /// The partition whose batches it must hold.
    pub(crate) partition_id: Option<u64>,
    /// The offset it must begin with.
    pub(crate) first_offset: Option<u64>,
    /// Everything below this file position was synced; `u64::MAX`: all of the file, however long.
    pub(crate) durable_to: u64,
    /// From this file position on base timestamps must rise: an engine stamped those batches.
    /// Before it one that does not is a finding, as the reference server's clock may go back.
    pub(crate) time_rises_from: u64,
    /// The file is an export, so a batch implies nothing about the next one.
    pub(crate) is_export: bool,
}

/// What the walk meets, in order of position.
#[derive(Debug)]
pub(crate) enum WalkEvent<'a> {
    /// A batch that verified.
    Batch {
        /// Its file position.
        at: u64,
        /// The batch.
        batch: Batch<'a>,
        /// What is odd about it without being damage.
        findings: Findings,
    },
    /// Bytes that are not the batch that should stand here.
    Damage {
        /// File position where the readable part before it ends.
        at: u64,
        /// The offset that should come here, if anything says so.
        offset: Option<u64>,
        /// Which rule is broken; its position is the file's.
        why: FormatError,
    },
}

/// How closely batches are looked at. Layout and place in the log are always checked.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub(crate) enum Level {
    /// Check the structure only, without checksums.
    Layout,
    /// Also check batch checksums, which cover the header and the stored frame checksums.
    Batch,
    /// Also check frame checksums, which cover every byte of each message.
    Full,
}

impl Level {
    /// The word in every output.
    pub(crate) const fn as_str(self) -> &'static str {
        match self {
            Level::Layout => "layout",
            Level::Batch => "batch",
            Level::Full => "full",
        }
    }
}

/// Go on or stop.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Flow {
    /// Go on.
    Continue,
    /// Stop here: enough was shown.
    Stop,
}

/// What a file is, after its last byte.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// Batches up to the end, or up to zeros that reach the end.
    Clean,
    /// Damage with nothing readable behind it, above everything known to be durable.
    TornTail,
    /// Damage with readable batches behind it, or in what was durable.
    Corrupt,
}

/// How a walk ended.
#[derive(Debug, Clone, Copy)]
pub(crate) struct WalkResult {
    /// The verdict, of as much as was walked.
    pub(crate) verdict: Verdict,
    /// File position behind the last readable batch.
    pub(crate) end: u64,
    /// Zeros from there to the end of the file, when nothing else is there.
    pub(crate) zero_tail: u64,
    /// Where a search behind damage gave up; nothing behind it was looked at.
    pub(crate) unchecked_from: Option<u64>,
}

/// A place between two batches, and what the batch that ends there says about the next one.
#[derive(Debug, Clone, Copy)]
pub(crate) struct BatchBoundary {
    /// File position.
    pub(crate) at: u64,
    /// The partition whose batches these are.
    pub(crate) partition_id: Option<u64>,
    /// Offset of the batch that begins here.
    pub(crate) next_offset: Option<u64>,
    /// `base_timestamp` of the batch before.
    pub(crate) last_timestamp: Option<u64>,
}

impl BatchBoundary {
    /// The first byte of a segment.
    pub(crate) fn segment_start(facts: SegmentFacts) -> BatchBoundary {
        let SegmentFacts { partition_id, first_offset: next_offset, .. } = facts;
        BatchBoundary { at: 0, partition_id, next_offset, last_timestamp: None }
    }

    /// Behind the batch with this header, which begins at `at`.
    pub(crate) fn after_batch(at: u64, header: &BatchHeader) -> BatchBoundary {
        BatchBoundary {
            at: at + header.batch_length,
            partition_id: Some(header.partition_id),
            // A batch at the very end of the offsets has no next one; nothing can follow it.
            next_offset: Some(header.end_offset().unwrap_or(u64::MAX)),
            last_timestamp: Some(header.base_timestamp),
        }
    }
}

/// Walks a whole segment. Memory: one window, at most a batch; time: linear in the file (see
/// [`Effort`] for what hostile bytes can add).
pub(crate) fn walk(
    source: &mut Source,
    facts: SegmentFacts,
    on: &mut dyn FnMut(WalkEvent<'_>) -> Result<Flow, Failure>,
) -> Result<WalkResult, Failure> {
    walk_at_level(source, facts, Level::Full, on)
}

/// [`walk`] with fewer checks. What is looked for behind damage always has to verify in full.
pub(crate) fn walk_at_level(
    source: &mut Source,
    facts: SegmentFacts,
    level: Level,
    on: &mut dyn FnMut(WalkEvent<'_>) -> Result<Flow, Failure>,
) -> Result<WalkResult, Failure> {
    walk_part(source, facts, level, BatchBoundary::segment_start(facts), on)
}

/// Walks the part of a segment from `start` on, which stands between two batches.
pub(crate) fn walk_from(
    source: &mut Source,
    facts: SegmentFacts,
    start: BatchBoundary,
    on: &mut dyn FnMut(WalkEvent<'_>) -> Result<Flow, Failure>,
) -> Result<WalkResult, Failure> {
    walk_part(source, facts, Level::Full, start, on)
}

fn walk_part(
    source: &mut Source,
    facts: SegmentFacts,
    level: Level,
    start: BatchBoundary,
    on: &mut dyn FnMut(WalkEvent<'_>) -> Result<Flow, Failure>,
) -> Result<WalkResult, Failure> {
    let mut budget = ResyncBudget::of_file(source.len());
    let mut state = WalkState::starting_at(start);
    if facts.is_export {
        state.expect_any_batch();
    }
    let mut resumed_at = None;
    loop {
        let from = resumed_at.unwrap_or(start.at);
        let broken = match scan_until_damage(source, facts, level, from, &mut state, on)? {
            ScanOutcome::Stopped => return Ok(state.result(0, None)),
            ScanOutcome::ReachedEnd { end } => return Ok(state.result(source.len() - end, None)),
            ScanOutcome::Damaged { at } => at,
        };
        // Never twice from one place: a file that changes under us must not keep us for ever.
        let search_from = if resumed_at == Some(broken) { broken + 1 } else { broken };
        match resync::find_next_batch(source, search_from, state.anchor, &mut budget)? {
            ResyncResult::FoundAt(next) => resumed_at = Some(next),
            ResyncResult::None => return Ok(state.result(0, None)),
            ResyncResult::GaveUp(at) => return Ok(state.result(0, Some(at))),
        }
        state.resume_after_damage();
    }
}

/// Where the walk stands and what it has seen.
#[derive(Debug)]
struct WalkState {
    verdict: Verdict,
    anchor: Option<Anchor>,
    last_timestamp: Option<u64>,
    expect_id: Option<u64>,
    expect_offset: Option<u64>,
    end: u64,
}

impl WalkState {
    fn starting_at(start: BatchBoundary) -> WalkState {
        let anchor = match (start.partition_id, start.next_offset) {
            // Only behind a batch: what a name says is expected, but anchors no search.
            (Some(partition_id), Some(next_offset)) if start.last_timestamp.is_some() => {
                Some(Anchor { partition_id, next_offset })
            }
            _ => None,
        };
        WalkState {
            verdict: Verdict::Clean,
            anchor,
            last_timestamp: start.last_timestamp,
            expect_id: start.partition_id,
            expect_offset: start.next_offset,
            end: start.at,
        }
    }

    fn expectation(&self) -> Expect {
        Expect {
            partition_id: self.expect_id,
            next_offset: self.expect_offset,
            after_timestamp: self.last_timestamp,
            // Where it may not, `misfit` looks itself: the rule changes at the mark.
            time_may_go_back: true,
        }
    }

    /// A scan from file position `from` on.
    fn scan(&self, from: u64, len: u64, facts: SegmentFacts, level: Level) -> Scan {
        let scan = Scan::new(from, len, facts.durable_to, self.expectation());
        match level {
            Level::Layout => scan.layout_only(),
            Level::Batch => scan.batch_checksum_only(),
            Level::Full => scan,
        }
    }

    fn record_batch(&mut self, at: u64, batch: &Batch<'_>) {
        let header = batch.header();
        // A batch at the very end of the offsets has no next one; nothing can follow it.
        let next_offset = header.end_offset().unwrap_or(u64::MAX);
        self.anchor = Some(Anchor { partition_id: header.partition_id, next_offset });
        self.last_timestamp = Some(header.base_timestamp);
        self.end = at + header.batch_length;
    }

    fn expect_any_batch(&mut self) {
        (self.anchor, self.last_timestamp) = (None, None);
        (self.expect_id, self.expect_offset) = (None, None);
    }

    /// A scan that begins behind the last batch expects its successor, not what the run began with.
    fn expect_successor_of_last_batch(&mut self) {
        if let Some(Anchor { partition_id, next_offset }) = self.anchor {
            (self.expect_id, self.expect_offset) = (Some(partition_id), Some(next_offset));
        }
    }

    /// Why a batch that continues the log cannot be what stood here, by the manifest. It is read
    /// and counted all the same. Recovery refuses both as well.
    fn manifest_conflict(
        &self,
        facts: SegmentFacts,
        at: u64,
        header: &BatchHeader,
        findings: Findings,
    ) -> Option<FormatError> {
        let end = at + header.batch_length;
        if at < facts.durable_to && facts.durable_to < end && facts.durable_to != u64::MAX {
            // The mark stands between two batches, always.
            let kind = FormatErrorKind::Mismatch { expected: facts.durable_to, found: end };
            return Some(FormatError::new(at, "durable_mark", kind));
        }
        if at >= facts.time_rises_from && findings.time_went_back {
            let expected = self.last_timestamp?.saturating_add(1);
            let kind = FormatErrorKind::Mismatch { expected, found: header.base_timestamp };
            return Some(FormatError::new(at, "base_timestamp", kind));
        }
        None
    }

    fn record_damage(&mut self, durable: bool) {
        let verdict = if durable { Verdict::Corrupt } else { Verdict::TornTail };
        if self.verdict != Verdict::Corrupt {
            self.verdict = verdict;
        }
    }

    /// Readable batches stand behind the damage, so it is no torn tail; and the next run takes its
    /// partition and offset from the first of them, as the search has compared both already.
    fn resume_after_damage(&mut self) {
        self.verdict = Verdict::Corrupt;
        self.expect_id = self.anchor.map(|a| a.partition_id);
        self.expect_offset = None;
    }

    fn result(&self, zero_tail: u64, unchecked_from: Option<u64>) -> WalkResult {
        // What was not looked at may hold readable batches: never call that a torn tail.
        let verdict = if unchecked_from.is_some() { Verdict::Corrupt } else { self.verdict };
        WalkResult { verdict, end: self.end, zero_tail, unchecked_from }
    }
}

/// How a run of batches ended.
enum ScanOutcome {
    Stopped,
    /// At the end of the file, or at zeros that reach it: `end` is where the batches end.
    ReachedEnd {
        end: u64,
    },
    Damaged {
        at: u64,
    },
}

/// Batches from file position `from` until something is none.
fn scan_until_damage(
    source: &mut Source,
    facts: SegmentFacts,
    level: Level,
    from: u64,
    state: &mut WalkState,
    on: &mut dyn FnMut(WalkEvent<'_>) -> Result<Flow, Failure>,
) -> Result<ScanOutcome, Failure> {
    let mut len = source.len();
    let mut scan = state.scan(from, len, facts, level);
    let mut end = from;
    let mut need = BATCH_HEADER_LEN as u64;
    loop {
        // Zeros are being passed over. Where the file system knows of a hole they need not be read:
        // a sparse tebibyte costs nothing.
        if scan.position() > end {
            let data = source.next_data(scan.position());
            if data >= len && end >= facts.durable_to {
                return Ok(ScanOutcome::ReachedEnd { end });
            }
            scan.pass_hole(data);
        }
        let (at, why, durable) = match scan.next(source.window(scan.position(), need)?) {
            Step::Batch { at, batch, findings } => {
                if let Some(why) = state.manifest_conflict(facts, at, batch.header(), findings) {
                    state.verdict = Verdict::Corrupt;
                    on(WalkEvent::Damage { at, offset: Some(batch.header().base_offset), why })?;
                }
                state.record_batch(at, &batch);
                end = state.end;
                if facts.is_export {
                    state.expect_any_batch();
                    scan = state.scan(end, len, facts, level);
                }
                need = BATCH_HEADER_LEN as u64;
                if on(WalkEvent::Batch { at, batch, findings })? == Flow::Stop {
                    return Ok(ScanOutcome::Stopped);
                }
                continue;
            }
            Step::NeedBytes { len } => {
                need = len;
                continue;
            }
            Step::End { at } => {
                source.check_not_truncated()?;
                return Ok(ScanOutcome::ReachedEnd { end: at });
            }
            Step::Torn { at, why } => (at, why, false),
            Step::Corrupt { at, why } => (at, why, true),
        };
        if why.is_newer_format() {
            return Err(Failure::unusable_path(source.path(), why.to_string()));
        }
        // The tail of a file that is being written may have been seen half way: look again.
        if source.wait_if_being_written()? {
            len = source.len();
            if end > from {
                state.expect_successor_of_last_batch();
            }
            scan = state.scan(end, len, facts, level);
            need = BATCH_HEADER_LEN as u64;
            continue;
        }
        state.record_damage(durable);
        let offset = state.anchor.map(|a| a.next_offset).or(facts.first_offset);
        on(WalkEvent::Damage { at, offset, why })?;
        return Ok(ScanOutcome::Damaged { at });
    }
}
