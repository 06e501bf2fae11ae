//! The report of `verify` on one file, as JSON and as text.

use std::fmt::{self, Display};
use std::path::{Path, PathBuf};

use corelog_format::{FormatError, FormatErrorKind};
use schemars::JsonSchema;
use serde::Serialize;

use crate::commands::verify::partition_report::OffsetRange;
use crate::failure::EscapedPath;
use crate::output::finding::{BatchPosition, Finding};
use crate::output::json::{self, Decimal, JsonName};
use crate::output::line_wrap::WrappedLine;
use crate::output::units::PluralizedCount;
use crate::scan::index_check::IndexStatus;
use crate::scan::walk::{Verdict, VerificationLevel};

/// The maximum number of faults, and of findings, that are stored per file. Further ones are only
/// counted, because a hostile file may have one every few hundred bytes.
const CAPPED_LIST_ITEMS_MAX: usize = 1_000;

/// The finding for a file that another process has locked, as a running engine does.
pub(super) const FILE_LOCKED_FINDING_KIND: &str = "held";

/// The report on one file.
#[derive(Debug, Default, Serialize, JsonSchema)]
pub(crate) struct SegmentReport {
    #[serde(serialize_with = "json::lossy_path")]
    pub(crate) path: PathBuf,
    /// The base offset in the file's name.
    #[serde(skip)]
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
    #[serde(rename = "bytes")]
    pub(crate) file_bytes: u64,
    /// The number of zero bytes after the last batch, if only zeros follow it.
    #[serde(rename = "zero_tail")]
    pub(crate) trailing_zero_bytes: u64,
    /// The state of the segment's index.
    #[serde(flatten)]
    pub(crate) index: IndexStatus,
    /// Anomalies that are not damage.
    pub(crate) findings: CappedList<Finding>,
    /// The damage that was found.
    pub(crate) faults: CappedList<SegmentFault>,
    /// The offsets lost to damage, as inferred from the surrounding batches. At most one range per
    /// fault.
    #[serde(skip)]
    pub(crate) lost_offsets: Vec<OffsetRange>,
    /// Which checksums were verified.
    pub(crate) level: VerificationLevel,
    /// The checks that were skipped, and the bytes that were not checked.
    pub(crate) not_checked: Vec<SkippedCheck>,
    /// The number of bytes that the device failed to read.
    #[serde(skip)]
    pub(crate) unreadable_bytes: u64,
    /// Whether a running engine may be writing the file, even if no lock on it is listed.
    #[serde(skip)]
    pub(super) may_be_written: bool,
}

impl SegmentReport {
    /// Creates an empty report for a file that has not been read yet.
    pub(crate) fn new(path: &Path, named_offset: Option<u64>) -> SegmentReport {
        SegmentReport {
            path: path.to_path_buf(),
            offset_in_name: named_offset,
            ..SegmentReport::default()
        }
    }

    /// Adds a finding for each list that is incomplete, as the JSON output needs it.
    pub(super) fn list_omitted_counts(&mut self) {
        for (kind, more) in [
            ("more_findings", self.findings.omitted_count),
            ("more_faults", self.faults.omitted_count),
        ] {
            if more > 0 {
                self.findings.items.push(Finding::new(kind, format!("{more} more, not listed")));
            }
        }
    }

    /// Whether another process has the file locked.
    pub(super) fn is_file_locked(&self) -> bool {
        self.findings.items.iter().any(|it| it.kind == FILE_LOCKED_FINDING_KIND)
    }

    /// Returns the offset at which the next segment should start, if it is known.
    pub(crate) fn next_offset(&self) -> Option<u64> {
        self.last_offset.map_or(self.offset_in_name, |last| last.checked_add(1))
    }
}

/// A list that stores only its first items, and counts the rest.
#[derive(Debug, Serialize, JsonSchema)]
#[serde(transparent)]
pub(crate) struct CappedList<T> {
    pub(crate) items: Vec<T>,
    #[serde(skip)]
    omitted_count: u64,
}

impl<T> Default for CappedList<T> {
    fn default() -> Self {
        CappedList { items: Vec::new(), omitted_count: 0 }
    }
}

impl<T> CappedList<T> {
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
#[derive(Debug, Serialize, JsonSchema)]
pub(crate) struct SkippedCheck {
    #[schemars(extend("enum" = ["checksums", "frame_checksums", "index", "partition_id", "first_offset", "bytes"]))]
    pub(crate) what: &'static str,
    #[serde(flatten)]
    pub(crate) byte_range: Option<UncheckedBytes>,
    /// A human-readable description.
    pub(crate) detail: String,
}

#[derive(Debug, Serialize, JsonSchema)]
pub(crate) struct UncheckedBytes {
    pub(crate) position: u64,
    pub(crate) end: u64,
}

/// Damage at one position in a file.
#[derive(Debug, Serialize, JsonSchema)]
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
    /// The file position of the next valid batch. Null if no batch follows, or if the fault is a
    /// missing file or a gap between segments.
    pub(crate) resumes_at: Option<u64>,
    /// The offset of that batch.
    pub(crate) resumes_with: Option<u64>,
}

/// The expected or the actual value in a fault.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(untagged)]
pub(crate) enum ExpectedOrFoundValue {
    /// No value applies.
    Nothing,
    Number(u64),
    /// A checksum, serialised as a decimal string as in all other output.
    Checksum(Decimal<u64>),
    /// A description, such as "a known code".
    Words(String),
}

impl SegmentFault {
    pub(crate) fn new(
        position: u64,
        offset: Option<u64>,
        field: &'static str,
        (expected, found): (ExpectedOrFoundValue, ExpectedOrFoundValue),
        detail: String,
    ) -> SegmentFault {
        SegmentFault {
            position,
            offset,
            field,
            expected,
            found,
            detail,
            resumes_at: None,
            resumes_with: None,
        }
    }

    /// Creates the fault for a format error at file position `at`.
    pub(crate) fn from_format_error(at: u64, offset: Option<u64>, why: &FormatError) -> Self {
        SegmentFault::new(at, offset, why.field, expected_and_found(why.kind), why.to_string())
    }
}

/// Returns the expected and the actual value for a format error.
fn expected_and_found(kind: FormatErrorKind) -> (ExpectedOrFoundValue, ExpectedOrFoundValue) {
    use ExpectedOrFoundValue::{Checksum, Nothing, Number, Words};
    use FormatErrorKind as Kind;
    match kind {
        Kind::Truncated { needed, have } => (Number(needed), Number(have)),
        Kind::Trailing { extra } => (Number(0), Number(extra)),
        Kind::OutOfRange { found, min, max } => (Words(format!("{min}..={max}")), Number(found)),
        Kind::UnknownCode { found } => (Words("a known code".into()), Number(found)),
        Kind::Mismatch { expected, found } => (Number(expected), Number(found)),
        Kind::NotUtf8 => (Words("UTF-8".into()), Nothing),
        Kind::NotZero { found } => (Number(0), Number(found.into())),
        Kind::Checksum { expected, found } => {
            (Checksum(Decimal(expected)), Checksum(Decimal(found)))
        }
        Kind::KeyWithoutValue => (Words("a value".into()), Nothing),
        Kind::DuplicateKey => (Words("each key once".into()), Nothing),
        Kind::KeyNotString { found } => (Number(2), Number(found.into())),
        // An error kind that this match does not know. The fault's `detail` still describes it.
        _ => (Nothing, Nothing),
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
        details += &format!(", index {}", self.index);
        if self.is_file_locked() {
            details += ", in use";
        }
        let subject = format!("{:<9} {}", JsonName(self.verdict), EscapedPath(&self.path));
        writeln!(f, "{}", WrappedLine(subject, details))?;
        for fault in &self.faults.items {
            write!(f, "          damage at {}", fault.position)?;
            if let Some(offset) = fault.offset {
                write!(f, ", expected offset {offset}")?;
            }
            write!(f, ": {}", fault.detail)?;
            match fault.resumes_at.zip(fault.resumes_with) {
                Some((at, offset)) => writeln!(f, "; resumes at {at} with offset {offset}")?,
                None => writeln!(f)?,
            }
        }
        if self.faults.omitted_count > 0 {
            writeln!(f, "          and damage at {} more positions", self.faults.omitted_count)?;
        }
        for finding in self.findings.items.iter().filter(|it| it.kind != FILE_LOCKED_FINDING_KIND) {
            write!(f, "          finding: {}", finding.detail)?;
            match finding.batch {
                Some(BatchPosition { position, offset }) => {
                    writeln!(f, " (at {position}, offset {offset})")?
                }
                None => writeln!(f)?,
            }
        }
        if self.findings.omitted_count > 0 {
            writeln!(f, "          and {} more findings", self.findings.omitted_count)?;
        }
        // Omit the skipped checks that are obvious. The summary line already shows a missing index,
        // and the partition id and first offset are unchecked only if the user verifies a file
        // outside its partition.
        let obvious = ["index", "partition_id", "first_offset"];
        let unchecked = self.not_checked.iter().filter(|one| !obvious.contains(&one.what));
        for SkippedCheck { byte_range: range, detail, .. } in unchecked {
            match range {
                Some(it) => {
                    writeln!(f, "          not checked: {} to {}: {detail}", it.position, it.end)?
                }
                None => writeln!(f, "          not checked: {detail}")?,
            }
        }
        Ok(())
    }
}
