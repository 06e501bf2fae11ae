//! Verifies one segment file and builds its report: its batches, its faults, its trailing bytes,
//! and the checks that were skipped.

use corelog_format::{BatchHeader, Findings};

use crate::commands::verify::partition_report::OffsetRange;
use crate::commands::verify::report::{
    FILE_LOCKED_FINDING_KIND, SegmentFault, SegmentReport, SkippedCheck, UncheckedBytes,
};
use crate::failure::Failure;
use crate::output::finding::{BatchPosition, Finding};
use crate::scan::durable_mark::{DurableState, segment_expectations};
use crate::scan::index_check::{IndexChecker, IndexState};
use crate::scan::walk::{Flow, SegmentExpectations, Verdict, VerificationLevel, WalkEvent, walk};
use crate::source::discover::{Partition, Segment};
use crate::source::{AccessOptions, Source, export};

/// The maximum number of lost offset ranges that are listed per file.
const LOST_RANGES_MAX: usize = 1_000;

/// Verifies one segment file.
pub(crate) fn segment_report(
    access: AccessOptions,
    partition: &Partition,
    segment: &Segment,
    durable: &DurableState,
    level: VerificationLevel,
) -> Result<SegmentReport, Failure> {
    // Open the index before the log, so that it does not appear to be ahead of a growing log.
    let mut index = Some(IndexChecker::open(segment, durable, access));
    let mut source = segment.open_for_full_scan(access)?;
    let expectations =
        SegmentExpectations { level, ..segment_expectations(partition, segment, durable) };
    source.retry_if_truncated(|source| {
        let reopen_index = || IndexChecker::open(segment, durable, access);
        build_report(source, segment, index.take().unwrap_or_else(reopen_index), expectations)
    })
}

fn build_report(
    source: &mut Source,
    segment: &Segment,
    mut index: IndexChecker<'_>,
    expectations: SegmentExpectations,
) -> Result<SegmentReport, Failure> {
    let mut report = SegmentReport::new(&segment.path, segment.offset_in_name);
    report.level = expectations.level;
    let walked = walk(source, expectations, &mut |event| {
        match event {
            WalkEvent::Batch { position: at, batch, findings } => {
                index.check_batch(at, batch.header());
                report.add_batch(at, batch.header(), findings);
            }
            WalkEvent::Damage { position: at, expected_offset: offset, why } => {
                index.record_damage(at);
                report.faults.push(SegmentFault::from_format_error(at, offset, &why));
            }
        }
        Ok(Flow::Continue)
    })?;
    let (state, unreadable) = index.finish(walked.valid_end_position);
    report.file_bytes = source.len();
    report.index = state;
    report.verdict = walked.verdict;
    report.trailing_zero_bytes = walked.trailing_zero_bytes;
    report.record_lost_tail();
    if expectations.is_export_file {
        report.findings.push(Finding::new("export", export::READ_AS_EXPORT_NOTICE));
    }
    if let Some(failure) = unreadable {
        report.findings.push(Finding::new("index_unreadable", failure.to_string()));
    }
    if let Some(from) = walked.first_unchecked_position {
        let detail =
            format!("search for valid batches stopped at {from}: too many false candidates");
        report.findings.push(Finding::new("unchecked", detail));
    }
    report.may_be_written = source.may_be_written();
    if source.is_locked() {
        let detail = "another process has this file locked and may be writing its tail";
        report.findings.push(Finding::new(FILE_LOCKED_FINDING_KIND, detail));
    }
    report.not_checked =
        skipped_checks(source, expectations, &report, walked.first_unchecked_position);
    report.record_unreadable_bytes(source);
    Ok(report)
}

/// Lists the checks and byte ranges that the verdict does not cover.
fn skipped_checks(
    source: &Source,
    expectations: SegmentExpectations,
    report: &SegmentReport,
    gave_up_at: Option<u64>,
) -> Vec<SkippedCheck> {
    let mut list = Vec::new();
    let mut add = |what, byte_range, detail: &str| {
        list.push(SkippedCheck { what, byte_range, detail: detail.to_string() });
    };
    match report.level {
        VerificationLevel::Layout => add("checksums", None, "all checksums (level layout)"),
        VerificationLevel::Batch => add("frame_checksums", None, "frame checksums (level batch)"),
        VerificationLevel::Full => {}
    }
    if report.index.state == IndexState::Missing {
        add("index", None, "index: the file is missing");
    }
    if expectations.partition_id.is_none() {
        add("partition_id", None, "partition id: not given by the path");
    }
    if expectations.first_offset.is_none() {
        add("first_offset", None, "base offset: not given by the file name");
    }
    for lost in source.unreadable_ranges() {
        let end = lost.end.min(source.len());
        add(
            "bytes",
            Some(UncheckedBytes { position: lost.start, end }),
            "the device cannot read these bytes",
        );
    }
    if let Some(from) = gave_up_at {
        let range = Some(UncheckedBytes { position: from, end: source.len() });
        add("bytes", range, "search for valid batches stopped: too many false candidates");
    }
    list
}

impl SegmentReport {
    fn add_batch(&mut self, at: u64, header: &BatchHeader, findings: Findings) {
        self.batches += 1;
        self.messages += u64::from(header.message_count);
        self.first_offset.get_or_insert(header.base_offset);
        self.last_offset = header.end_offset().map(|end| end - 1);
        self.record_first_batch_after_fault(at, header.base_offset);
        let Findings { deltas_not_index, time_went_back, user_headers_malformed } = findings;
        let anomalies = [
            (deltas_not_index, "deltas_not_index", "offset deltas are not 0, 1, 2, .."),
            (
                time_went_back,
                "time_went_back",
                "base timestamp is not later than the previous batch's",
            ),
            (user_headers_malformed, "user_headers_malformed", "malformed user headers"),
        ];
        for (_, kind, detail) in anomalies.into_iter().filter(|(is, ..)| *is) {
            let batch = Some(BatchPosition { position: at, offset: header.base_offset });
            self.findings.push(Finding { kind, batch, detail: detail.to_owned() });
        }
    }

    /// Records that valid batches resume at this file position and offset, if this is the first
    /// valid batch after the last fault.
    fn record_first_batch_after_fault(&mut self, position: u64, offset: u64) {
        let Some(fault) = self.faults.items.last_mut().filter(|it| it.resumes_at.is_none()) else {
            return;
        };
        fault.resumes_at = Some(position);
        fault.resumes_with = Some(offset);
        if let Some(from) = fault.offset.filter(|from| *from < offset)
            && self.lost_offsets.len() < LOST_RANGES_MAX
        {
            self.lost_offsets.push(OffsetRange { from, to: Some(offset) });
        }
    }

    /// Records an open-ended range of lost offsets if the file is corrupt and no batch follows its
    /// last fault.
    fn record_lost_tail(&mut self) {
        let last = self.faults.items.last().filter(|fault| fault.resumes_at.is_none());
        if let (Some(from), Verdict::Corrupt) = (last.and_then(|f| f.offset), self.verdict) {
            self.lost_offsets.push(OffsetRange { from, to: None });
        }
    }

    /// Marks the file as corrupt if the device failed to read parts of it. These may hold whole
    /// batches, so they are not a torn tail.
    fn record_unreadable_bytes(&mut self, source: &Source) {
        self.unreadable_bytes = source.unreadable_bytes();
        if self.unreadable_bytes > 0 {
            self.verdict = Verdict::Corrupt;
        }
    }
}
