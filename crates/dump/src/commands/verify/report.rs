//! The report of `verify` on one file, as JSON and as text.

use std::fmt::{self, Display};
use std::path::{Path, PathBuf};

use corelog_format::{FormatError, FormatErrorKind};
use serde::Serialize;
use serde_json::{Value, json};

use crate::commands::verify::partition_report::OffsetRange;
use crate::failure::EscapedPath;
use crate::output::json::SerializeViaDisplay;
use crate::output::line_wrap::WrappedLine;
use crate::output::units::PluralizedCount;
use crate::scan::index_check::IndexState;
use crate::scan::walk::{Verdict, VerificationLevel};

/// The maximum number of faults, and of findings, that are stored per file. Further ones are only
/// counted, because a hostile file may have one every few hundred bytes.
const CAPPED_LIST_ITEMS_MAX: usize = 1_000;

/// The finding for a file that another process has locked, as a running engine does.
pub(super) const FILE_LOCKED_FINDING_KIND: &str = "held";

/// The report on one file.
#[derive(Debug)]
pub(crate) struct SegmentReport {
    pub(crate) path: PathBuf,
    /// The base offset in the file's name.
    pub(crate) offset_in_name: Option<u64>,
    pub(crate) verdict: Verdict,
    /// The number of valid batches, including any after damage.
    pub(crate) batches: u64,
    /// The number of messages in the valid batches.
    pub(crate) messages: u64,
    /// The offset of the first readable message.
    pub(crate) first_offset: Option<u64>,
    /// The offset of the last readable message.
    pub(crate) last_offset: Option<u64>,
    pub(crate) file_bytes: u64,
    /// The number of zero bytes after the last batch, if only zeros follow it.
    pub(crate) trailing_zero_bytes: u64,
    /// The state of the segment's index.
    pub(crate) index: IndexState,
    /// Anomalies that are not damage.
    pub(crate) non_damage_findings: CappedList<NonDamageFinding>,
    /// The damage that was found.
    pub(crate) faults: CappedList<SegmentFault>,
    /// The offsets lost to damage, as inferred from the surrounding batches. At most one range per
    /// fault.
    pub(crate) lost_offsets: Vec<OffsetRange>,
    /// Which checksums were verified.
    pub(crate) level: VerificationLevel,
    /// The checks that were skipped, and the bytes that were not checked.
    pub(crate) not_checked: Vec<SkippedCheck>,
    /// The number of bytes that the device failed to read.
    pub(crate) unreadable_bytes: u64,
    /// Whether a running engine may be writing the file, even if no lock on it is listed.
    pub(super) may_be_written: bool,
}

impl SegmentReport {
    /// Creates an empty report for a file that has not been read yet.
    pub(crate) fn new(path: &Path, named_offset: Option<u64>) -> SegmentReport {
        SegmentReport {
            path: path.to_path_buf(),
            offset_in_name: named_offset,
            verdict: Verdict::Clean,
            batches: 0,
            messages: 0,
            first_offset: None,
            last_offset: None,
            file_bytes: 0,
            trailing_zero_bytes: 0,
            index: IndexState::Missing,
            non_damage_findings: CappedList::default(),
            faults: CappedList::default(),
            lost_offsets: Vec::new(),
            level: VerificationLevel::Full,
            not_checked: Vec::new(),
            unreadable_bytes: 0,
            may_be_written: false,
        }
    }

    /// Whether another process has the file locked.
    pub(super) fn is_file_locked(&self) -> bool {
        self.non_damage_findings.items.iter().any(|it| it.kind == FILE_LOCKED_FINDING_KIND)
    }

    /// Returns the offset at which the next segment should start, if it is known.
    pub(crate) fn next_offset(&self) -> Option<u64> {
        self.last_offset.map_or(self.offset_in_name, |last| last.checked_add(1))
    }
}

/// A list that stores its first `CAPPED_LIST_ITEMS_MAX` items and only counts the rest.
#[derive(Debug)]
pub(crate) struct CappedList<T> {
    items: Vec<T>,
    omitted_count: u64,
}

impl<T> Default for CappedList<T> {
    fn default() -> Self {
        CappedList { items: Vec::new(), omitted_count: 0 }
    }
}

impl<T> CappedList<T> {
    /// Returns the stored items.
    pub(crate) fn items(&self) -> &[T] {
        &self.items
    }

    pub(crate) fn items_mut(&mut self) -> &mut [T] {
        &mut self.items
    }

    pub(super) fn is_empty(&self) -> bool {
        self.items.is_empty() && self.omitted_count == 0
    }

    /// Removes and returns the stored items that satisfy `predicate`.
    pub(super) fn extract_if(&mut self, predicate: impl Fn(&T) -> bool) -> Vec<T> {
        self.items.extract_if(.., |it| predicate(it)).collect()
    }

    /// Stores the item, or only counts it if the list is full.
    pub(crate) fn push(&mut self, item: T) {
        if self.items.len() < CAPPED_LIST_ITEMS_MAX {
            self.items.push(item);
        } else {
            self.omitted_count += 1;
        }
    }
}

/// A check or a byte range that the verdict does not cover.
#[derive(Debug)]
pub(crate) struct SkippedCheck {
    /// A stable identifier for JSON output.
    pub(crate) kind: &'static str,
    /// The start and end positions in the file, if a byte range was not checked.
    pub(crate) byte_range: Option<(u64, u64)>,
    /// A human-readable description.
    pub(crate) detail: String,
}

/// An anomaly that is not damage.
#[derive(Debug)]
pub(crate) struct NonDamageFinding {
    /// A stable identifier for JSON output.
    pub(crate) kind: &'static str,
    /// The file position and the offset, if the finding concerns one batch.
    pub(crate) position_and_offset: Option<(u64, u64)>,
    /// A human-readable description.
    pub(crate) detail: String,
}

/// Damage at one position in a file.
#[derive(Debug)]
pub(crate) struct SegmentFault {
    /// File position at which a readable batch should begin.
    pub(crate) position: u64,
    /// The offset that was expected at that position, if it is known.
    pub(crate) offset: Option<u64>,
    /// The field that breaks a rule.
    pub(crate) field: &'static str,
    /// The expected value of the field.
    pub(crate) expected: ExpectedOrFoundValue,
    /// The actual value of the field.
    pub(crate) found: ExpectedOrFoundValue,
    /// A human-readable description.
    pub(crate) detail: String,
    /// The file position and offset of the next valid batch. `None` if no batch follows, or if the
    /// fault is a missing file or a gap between segments.
    pub(crate) next_valid_position_and_offset: Option<(u64, u64)>,
}

/// The expected or the actual value in a fault.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(untagged)]
pub(crate) enum ExpectedOrFoundValue {
    /// No value applies.
    Nothing,
    Number(u64),
    /// A checksum, serialised as a decimal string as in all other output.
    Checksum(SerializeViaDisplay<u64>),
    /// A description, such as "a known code".
    Words(String),
}

impl SegmentFault {
    /// Creates the fault for a format error at file position `at`.
    pub(crate) fn from_format_error(
        at: u64,
        offset: Option<u64>,
        why: &FormatError,
    ) -> SegmentFault {
        let (expected, found) = expected_and_found(why.kind);
        let detail = why.to_string();
        let position = at;
        let field = why.field;
        SegmentFault {
            position,
            offset,
            field,
            expected,
            found,
            detail,
            next_valid_position_and_offset: None,
        }
    }
}

/// Returns the expected and the actual value for a format error.
fn expected_and_found(kind: FormatErrorKind) -> (ExpectedOrFoundValue, ExpectedOrFoundValue) {
    use FormatErrorKind as Kind;
    let text_value = |text: &str| ExpectedOrFoundValue::Words(text.to_string());
    match kind {
        Kind::Truncated { needed, have } => {
            (ExpectedOrFoundValue::Number(needed), ExpectedOrFoundValue::Number(have))
        }
        Kind::Trailing { extra } => {
            (ExpectedOrFoundValue::Number(0), ExpectedOrFoundValue::Number(extra))
        }
        Kind::OutOfRange { found, min, max } => (
            ExpectedOrFoundValue::Words(format!("{min}..={max}")),
            ExpectedOrFoundValue::Number(found),
        ),
        Kind::UnknownCode { found } => {
            (text_value("a known code"), ExpectedOrFoundValue::Number(found))
        }
        Kind::Mismatch { expected, found } => {
            (ExpectedOrFoundValue::Number(expected), ExpectedOrFoundValue::Number(found))
        }
        Kind::NotUtf8 => (text_value("UTF-8"), ExpectedOrFoundValue::Nothing),
        Kind::NotZero { found } => {
            (ExpectedOrFoundValue::Number(0), ExpectedOrFoundValue::Number(u64::from(found)))
        }
        Kind::Checksum { expected, found } => (
            ExpectedOrFoundValue::Checksum(SerializeViaDisplay(expected)),
            ExpectedOrFoundValue::Checksum(SerializeViaDisplay(found)),
        ),
        Kind::KeyWithoutValue => (text_value("a value"), ExpectedOrFoundValue::Nothing),
        Kind::DuplicateKey => (text_value("each key once"), ExpectedOrFoundValue::Nothing),
        Kind::KeyNotString { found } => {
            (ExpectedOrFoundValue::Number(2), ExpectedOrFoundValue::Number(u64::from(found)))
        }
        // An error kind that this match does not know. The fault's `detail` still describes it.
        _ => (ExpectedOrFoundValue::Nothing, ExpectedOrFoundValue::Nothing),
    }
}

impl Verdict {
    /// Returns the name of the verdict in text and JSON output.
    pub(crate) const fn as_str(self) -> &'static str {
        match self {
            Verdict::Clean => "clean",
            Verdict::TornTail => "torn_tail",
            Verdict::Corrupt => "corrupt",
        }
    }
}

/// The report as one element of the `files` array in the JSON output.
pub(crate) fn json(report: &SegmentReport) -> Value {
    let mut findings: Vec<_> = report.non_damage_findings.items.iter().map(finding_json).collect();
    for (kind, more) in [
        ("more_findings", report.non_damage_findings.omitted_count),
        ("more_faults", report.faults.omitted_count),
    ] {
        if more > 0 {
            let detail = format!("{more} more, not listed");
            findings.push(finding_json(&NonDamageFinding {
                kind,
                position_and_offset: None,
                detail,
            }));
        }
    }
    report.index.add_pending_flag_to_json(json!({
        "path": report.path.to_string_lossy(),
        "verdict": report.verdict.as_str(),
        "batches": report.batches,
        "messages": report.messages,
        "first_offset": report.first_offset,
        "last_offset": report.last_offset,
        "bytes": report.file_bytes,
        "zero_tail": report.trailing_zero_bytes,
        "index": report.index.with_pending_as_stale_or_missing().as_str(),
        "findings": findings,
        "faults": Value::from_iter(report.faults.items.iter().map(fault_json)),
        "level": report.level.as_str(),
        "not_checked": Value::from_iter(report.not_checked.iter().map(skipped_check_json)),
    }))
}

fn finding_json(
    NonDamageFinding { kind, position_and_offset: location, detail }: &NonDamageFinding,
) -> Value {
    match location {
        Some((position, offset)) => {
            json!({"finding": kind, "position": position, "offset": offset, "detail": detail})
        }
        None => json!({"finding": kind, "detail": detail}),
    }
}

fn fault_json(fault: &SegmentFault) -> Value {
    json!({
        "position": fault.position,
        "offset": fault.offset,
        "field": fault.field,
        "expected": fault.expected,
        "found": fault.found,
        "detail": fault.detail,
        "resumes_at": fault.next_valid_position_and_offset.map(|(position, _)| position),
        "resumes_with": fault.next_valid_position_and_offset.map(|(_, offset)| offset),
    })
}

fn skipped_check_json(SkippedCheck { kind, byte_range: range, detail }: &SkippedCheck) -> Value {
    match range {
        Some((at, end)) => json!({"what": kind, "position": at, "end": end, "detail": detail}),
        None => json!({"what": kind, "detail": detail}),
    }
}

/// The report as text: a summary line, and one line per fault and finding.
impl Display for SegmentReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let batches = PluralizedCount(self.batches, "batch");
        let messages = PluralizedCount(self.messages, "message");
        let mut details = format!("{batches}, {messages}");
        if let (Some(first), Some(last)) = (self.first_offset, self.last_offset) {
            details += &format!(", offsets {first} to {last}");
        }
        details += &format!(", {} bytes", self.file_bytes);
        if self.trailing_zero_bytes > 0 {
            details += &format!(" ({} trailing zeros)", self.trailing_zero_bytes);
        }
        details += &format!(", index {}", self.index.as_str());
        if self.is_file_locked() {
            details += ", in use";
        }
        let subject = format!("{:<9} {}", self.verdict.as_str(), EscapedPath(&self.path));
        writeln!(f, "{}", WrappedLine(subject, details))?;
        for fault in &self.faults.items {
            write!(f, "          damage at {}", fault.position)?;
            if let Some(offset) = fault.offset {
                write!(f, ", expected offset {offset}")?;
            }
            write!(f, ": {}", fault.detail)?;
            match fault.next_valid_position_and_offset {
                Some((at, offset)) => writeln!(f, "; resumes at {at} with offset {offset}")?,
                None => writeln!(f)?,
            }
        }
        if self.faults.omitted_count > 0 {
            writeln!(f, "          and damage at {} more positions", self.faults.omitted_count)?;
        }
        for finding in
            self.non_damage_findings.items.iter().filter(|it| it.kind != FILE_LOCKED_FINDING_KIND)
        {
            write!(f, "          finding: {}", finding.detail)?;
            match finding.position_and_offset {
                Some((position, offset)) => writeln!(f, " (at {position}, offset {offset})")?,
                None => writeln!(f)?,
            }
        }
        if self.non_damage_findings.omitted_count > 0 {
            writeln!(f, "          and {} more findings", self.non_damage_findings.omitted_count)?;
        }
        // Omit the skipped checks that are obvious. The summary line already shows a missing index,
        // and the partition id and first offset are unchecked only if the user verifies a file
        // outside its partition.
        let obvious = ["index", "partition_id", "first_offset"];
        let unchecked = self.not_checked.iter().filter(|one| !obvious.contains(&one.kind));
        for SkippedCheck { byte_range: range, detail, .. } in unchecked {
            match range {
                Some((at, end)) => writeln!(f, "          not checked: {at} to {end}: {detail}")?,
                None => writeln!(f, "          not checked: {detail}")?,
            }
        }
        Ok(())
    }
}
