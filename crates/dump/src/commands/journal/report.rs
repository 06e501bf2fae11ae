//! The verdict on one journal and its faults, as `journal` and `verify` print them.

use std::fmt::{self, Display};
use std::ops::Range;
use std::path::PathBuf;

use corelog_format::layout::journal_record;
use corelog_format::{JOURNAL_RING_AT, JournalHead};
use schemars::JsonSchema;
use serde::Serialize;

use crate::failure::{EscapedPath, Failure};
use crate::output::finding::Finding;
use crate::output::json::{self, JsonName};
use crate::output::line_wrap::WrappedLine;
use crate::scan::journal::backlog::end_offset;
use crate::scan::journal::directory::LOST_RECORDS_ADVICE;
use crate::scan::journal::file::{FileHeaderState, Journal};
use crate::scan::walk::Verdict;
use crate::session::Session;

/// The maximum number of faults that are listed per journal. Further faults are only counted.
pub(crate) const LISTED_FAULTS_MAX: usize = 1_000;

/// A part of a journal that does not verify.
#[derive(Debug, Serialize, JsonSchema)]
pub(crate) struct JournalFault {
    #[schemars(extend("enum" = ["head", "unidentified", "record"]))]
    what: &'static str,
    /// Whether the bytes were not yet synced, so that a crash explains the fault.
    torn: bool,
    /// The file position of the fault.
    byte: u64,
    /// For a record, the incarnation of its partition.
    incarnation: Option<u64>,
    detail: String,
}

impl Display for JournalFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = if self.torn { "torn write" } else { "damage" };
        write!(f, "{kind} at {}: {}", self.byte, self.detail)
    }
}

/// Returns the faults of a journal: first a lost file header, then the byte ranges in which no
/// record can be identified, then the invalid records, ordered by partition.
pub(crate) fn faults(journal: &Journal) -> impl Iterator<Item = JournalFault> {
    let head = match &journal.file_header {
        FileHeaderState::Unusable(why) => Some(JournalFault {
            what: "head",
            torn: false,
            byte: 0,
            incarnation: None,
            detail: why.clone(),
        }),
        FileHeaderState::Valid(_) | FileHeaderState::Blank => None,
    };
    let ring = &journal.ring;
    let unidentified = |position, torn, detail| JournalFault {
        what: "unidentified",
        torn,
        byte: journal.file_position_of(position),
        incarnation: None,
        detail,
    };
    let lost = ring.lost_position_ranges.iter().map(move |Range { start, end }| {
        unidentified(
            *start,
            false,
            format!("the records in {} bytes cannot be identified", end - start),
        )
    });
    let is_in_record =
        ring.records.iter().any(|record| record.position == ring.torn_start_position);
    let torn = (ring.torn_start_position < ring.end_position && !is_in_record)
        .then(|| unidentified(ring.torn_start_position, true, "no valid header".to_owned()));
    let records =
        ring.records.iter().filter(|record| !record.is_intact).map(|record| JournalFault {
            what: "record",
            torn: journal.may_be_torn(record),
            byte: journal.file_position_of(record.position) + journal_record::LEN as u64,
            incarnation: Some(record.incarnation),
            detail: format!(
                "the batch of incarnation {} with offsets {} to {} does not verify",
                record.incarnation,
                record.base_offset,
                end_offset(record).saturating_sub(1)
            ),
        });
    head.into_iter().chain(lost).chain(torn).chain(records)
}

/// Reports unreadable bytes as a failure (exit code 2), as for a segment.
pub(crate) fn report_unreadable(session: &mut Session, journal: &Journal) -> Result<(), Failure> {
    match journal.unreadable_bytes {
        0 => Ok(()),
        bytes => session.report_failure(Failure::unusable_path(
            &journal.file.path,
            format!("{bytes} bytes could not be read"),
        )),
    }
}

/// The report on one journal.
#[derive(Serialize, JsonSchema)]
pub(crate) struct JournalReport {
    #[serde(serialize_with = "json::lossy_path")]
    path: PathBuf,
    verdict: Verdict,
    #[schemars(extend("enum" = ["live", "closed", "not_closed", "blank", "lost"]))]
    state: &'static str,
    bytes: u64,
    head: Option<HeadJson>,
    /// A break below this position is damage.
    synced: u64,
    /// The position after the last group.
    end: u64,
    /// The bytes of the ring from the oldest group that is still needed to the end of the last one.
    used_bytes: u64,
    record_count: usize,
    faults: Vec<JournalFault>,
    /// The number of faults that are not listed.
    more_faults: usize,
    findings: Vec<Finding>,
    #[serde(skip)]
    has_lost_synced_records: bool,
}

#[derive(Serialize, JsonSchema)]
struct HeadJson {
    sequence: u64,
    size: u64,
    start: u64,
    synced: u64,
    shards: u32,
    closed: bool,
}

impl JournalReport {
    pub(crate) fn new(journal: &Journal) -> JournalReport {
        let Journal { ring, file_bytes: bytes, .. } = journal;
        let head = journal.valid_file_header();
        let mut findings = Vec::new();
        if let Some(stated) = head.map(|it| JOURNAL_RING_AT + it.size).filter(|it| bytes < it) {
            let detail = format!("the file has {bytes} bytes, but its head states {stated}");
            findings.push(Finding::new("truncated", detail));
        }
        if journal.has_damaged_header_slot {
            let detail = "one slot of the head is damaged; the other is used";
            findings.push(Finding::new("head_slot_damaged", detail));
        }
        let used_end = ring.end_position.max(ring.synced_position);
        let mut faults = faults(journal);
        JournalReport {
            path: journal.file.path.clone(),
            verdict: journal.verdict(),
            state: match &journal.file_header {
                FileHeaderState::Unusable(_) => "lost",
                FileHeaderState::Blank => "blank",
                FileHeaderState::Valid(_) if journal.is_in_use => "live",
                FileHeaderState::Valid(head) if head.is_closed => "closed",
                FileHeaderState::Valid(_) => "not_closed",
            },
            bytes: *bytes,
            head: head.map(
                |&JournalHead { sequence, size, start, synced, shards, is_closed, .. }| HeadJson {
                    sequence,
                    size,
                    start,
                    synced,
                    shards,
                    closed: is_closed,
                },
            ),
            synced: ring.synced_position,
            end: ring.end_position,
            used_bytes: head.map_or(0, |head| head.size.min(used_end - head.start)),
            record_count: ring.records.len(),
            faults: faults.by_ref().take(LISTED_FAULTS_MAX).collect(),
            more_faults: faults.count(),
            findings,
            has_lost_synced_records: journal.has_lost_synced_records(),
        }
    }
}

/// The report as text: a summary line, and one line per fault.
impl Display for JournalReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let JournalReport { record_count: records, used_bytes: used, .. } = self;
        let mut details = format!("journal, {}", self.state.replace('_', " "));
        if let Some(HeadJson { size, .. }) = self.head {
            let percent = 100 * used / size;
            details += &format!(", {records} records, {used} of {size} bytes used ({percent}%)");
        }
        let subject = format!("{:<9} {}", JsonName(self.verdict), EscapedPath(&self.path));
        writeln!(f, "{}", WrappedLine(subject, details))?;
        self.faults.iter().try_for_each(|fault| writeln!(f, "          {fault}"))?;
        if self.more_faults > 0 {
            writeln!(f, "          and {} more faults", self.more_faults)?;
        }
        self.findings.iter().try_for_each(|it| writeln!(f, "          finding: {}", it.detail))?;
        if self.has_lost_synced_records {
            let remedy = LOST_RECORDS_ADVICE;
            writeln!(f, "          its partitions may have lost their last batches; {remedy}")?;
        }
        Ok(())
    }
}
