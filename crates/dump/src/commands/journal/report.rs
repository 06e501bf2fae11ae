//! The verdict on one journal and its faults, as `journal` and `verify` print them.

use std::fmt::{self, Display};
use std::ops::Range;

use corelog_format::JOURNAL_RING_AT;
use corelog_format::layout::journal_record;
use serde::Serialize;
use serde_json::{Value, json};

use crate::failure::{EscapedPath, Failure};
use crate::output::line_wrap::WrappedLine;
use crate::scan::journal::backlog::end_offset;
use crate::scan::journal::directory::Journals;
use crate::scan::journal::file::{FileHeaderState, Journal};
use crate::session::Session;

/// The maximum number of faults that are listed per journal. Further faults are only counted.
pub(crate) const LISTED_FAULTS_MAX: usize = 1_000;

/// A part of a journal that does not verify.
#[derive(Debug, Serialize)]
pub(crate) struct JournalFault {
    /// `head`, `unidentified` or `record`.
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

fn unlisted_fault_count(journal: &Journal) -> usize {
    faults(journal).skip(LISTED_FAULTS_MAX).count()
}

/// Returns the anomalies that are not damage, each as a stable identifier and a description.
fn non_damage_findings(journal: &Journal) -> impl Iterator<Item = (&'static str, String)> {
    let bytes = journal.file_bytes;
    let stated = journal.valid_file_header().map(|head| JOURNAL_RING_AT + head.size);
    let truncated = stated.filter(|stated| bytes < *stated).map(|stated| {
        ("truncated", format!("the file has {bytes} bytes, but its head states {stated}"))
    });
    let slot =
        ("head_slot_damaged", "one slot of the head is damaged; the other is used".to_owned());
    truncated.into_iter().chain(journal.has_damaged_header_slot.then_some(slot))
}

fn state_name(journal: &Journal) -> &'static str {
    match &journal.file_header {
        FileHeaderState::Unusable(_) => "lost",
        FileHeaderState::Blank => "blank",
        FileHeaderState::Valid(_) if journal.is_in_use => "live",
        FileHeaderState::Valid(head) if head.is_closed => "closed",
        FileHeaderState::Valid(_) => "not_closed",
    }
}

/// Returns the number of bytes in use in the journal's ring, from the oldest record group that is
/// still needed to the end of the last group.
fn used_bytes(journal: &Journal) -> u64 {
    let end = journal.ring.end_position.max(journal.ring.synced_position);
    journal.valid_file_header().map_or(0, |head| head.size.min(end - head.start))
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

/// The report as a JSON object.
pub(crate) fn json(journal: &Journal) -> Value {
    let head = journal.valid_file_header().map(|head| {
        json!({
            "sequence": head.sequence,
            "size": head.size,
            "start": head.start,
            "synced": head.synced,
            "shards": head.shards,
            "closed": head.is_closed,
        })
    });
    let findings =
        non_damage_findings(journal).map(|(what, why)| json!({"finding": what, "detail": why}));
    json!({
        "path": journal.file.path.to_string_lossy(),
        "verdict": journal.verdict().as_str(),
        "state": state_name(journal),
        "bytes": journal.file_bytes,
        "head": head,
        "synced": journal.ring.synced_position,
        "end": journal.ring.end_position,
        "used_bytes": used_bytes(journal),
        "record_count": journal.ring.records.len(),
        "faults": Vec::from_iter(faults(journal).take(LISTED_FAULTS_MAX)),
        "more_faults": unlisted_fault_count(journal),
        "findings": Vec::from_iter(findings),
    })
}

/// The report as text: a summary line, and one line per fault.
impl Display for Journal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let verdict = self.verdict().as_str();
        let path = EscapedPath(&self.file.path);
        let mut details = format!("journal, {}", state_name(self).replace('_', " "));
        if let Some(head) = self.valid_file_header() {
            let records = self.ring.records.len();
            let used = used_bytes(self);
            let size = head.size;
            let percent = 100 * used / size;
            details += &format!(", {records} records, {used} of {size} bytes used ({percent}%)");
        }
        writeln!(f, "{}", WrappedLine(format!("{verdict:<9} {path}"), details))?;
        for fault in faults(self).take(LISTED_FAULTS_MAX) {
            writeln!(f, "          {fault}")?;
        }
        if let more @ 1.. = unlisted_fault_count(self) {
            writeln!(f, "          and {more} more faults")?;
        }
        for (_, detail) in non_damage_findings(self) {
            writeln!(f, "          finding: {detail}")?;
        }
        if self.has_lost_synced_records() {
            let remedy = Journals::advice_for_lost_records();
            writeln!(f, "          its partitions may have lost their last batches; {remedy}")?;
        }
        Ok(())
    }
}
