//! What `verify` finds in one file: its batches and faults, what stands behind them, and what was
//! not looked at.

use corelog_format::{BatchHeader, Findings};

use crate::commands::verify::partition_report::Offsets;
use crate::commands::verify::report::{Fault, Finding, HELD, Report, Unchecked};
use crate::failure::Failure;
use crate::scan::durable::{Durable, known};
use crate::scan::index_check::{IndexCheck, IndexState};
use crate::scan::walk::{Event, Flow, Known, Level, Verdict, walk_at};
use crate::source::discover::{Partition, Segment};
use crate::source::{Access, Source, export};

/// Offsets that damage took and are listed of one file.
const LOST_MAX: usize = 1_000;

/// Walks one file.
pub(crate) fn segment_report(
    access: Access,
    partition: &Partition,
    segment: &Segment,
    durable: &Durable,
    level: Level,
) -> Result<Report, Failure> {
    // Before the log: then it is not ahead of it merely because both grow.
    let mut index = Some(IndexCheck::open(segment, durable, access));
    let mut source = segment.open_whole(access)?;
    let known = known(partition, segment, durable);
    source.again_if_cut(|source| {
        let again = || IndexCheck::open(segment, durable, access);
        report_of(source, segment, index.take().unwrap_or_else(again), known, level)
    })
}

fn report_of(
    source: &mut Source,
    segment: &Segment,
    mut index: IndexCheck<'_>,
    known: Known,
    level: Level,
) -> Result<Report, Failure> {
    let mut report = Report::new(&segment.path, segment.named_offset);
    report.level = level;
    let walked = walk_at(source, known, level, &mut |event| {
        match event {
            Event::Batch { at, batch, findings } => {
                index.batch(at, batch.header());
                report.batch(at, batch.header(), findings);
            }
            Event::Damage { at, offset, why } => {
                index.damage(at);
                report.faults.push(Fault::of_format(at, offset, &why));
            }
        }
        Ok(Flow::Continue)
    })?;
    let (state, unreadable) = index.finish(walked.end);
    report.bytes = source.len();
    report.index = state;
    report.verdict = walked.verdict;
    report.zero_tail = walked.zero_tail;
    report.last_lost();
    if known.is_export {
        report.note("export", export::NOTICE.to_owned());
    }
    if let Some(failure) = unreadable {
        report.note("index_unreadable", failure.to_string());
    }
    if let Some(from) = walked.unchecked_from {
        let detail =
            format!("search for valid batches stopped at {from}: too many false candidates");
        report.note("unchecked", detail);
    }
    if source.is_live() {
        let detail = "another process has this file locked and may be writing its tail";
        report.note(HELD, detail.to_string());
    }
    report.not_checked = unchecked(source, known, &report, walked.unchecked_from);
    report.unreadable(source);
    Ok(report)
}

/// What the verdict says nothing about.
fn unchecked(
    source: &Source,
    known: Known,
    report: &Report,
    gave_up_at: Option<u64>,
) -> Vec<Unchecked> {
    let mut list = Vec::new();
    let mut add = |what, range, detail: &str| {
        list.push(Unchecked { what, range, detail: detail.to_string() });
    };
    match report.level {
        Level::Layout => add("checksums", None, "all checksums (level layout)"),
        Level::Batch => add("frame_checksums", None, "frame checksums (level batch)"),
        Level::Full => {}
    }
    if report.index.of_file() == IndexState::Missing {
        add("index", None, "index: the file is missing");
    }
    if known.partition_id.is_none() {
        add("partition_id", None, "partition id: not given by the path");
    }
    if known.first_offset.is_none() {
        add("first_offset", None, "base offset: not given by the file name");
    }
    for lost in source.unreadable() {
        let end = lost.end.min(source.len());
        add("bytes", Some((lost.start, end)), "the device cannot read these bytes");
    }
    if let Some(from) = gave_up_at {
        let range = Some((from, source.len()));
        add("bytes", range, "search for valid batches stopped: too many false candidates");
    }
    list
}

impl Report {
    fn note(&mut self, what: &'static str, detail: String) {
        self.findings.push(Finding { what, place: None, detail });
    }

    fn batch(&mut self, at: u64, header: &BatchHeader, findings: Findings) {
        self.batches += 1;
        self.messages += u64::from(header.message_count);
        self.first_offset.get_or_insert(header.base_offset);
        self.last_offset = header.end_offset().map(|end| end - 1);
        self.resumes((at, header.base_offset));
        let Findings { deltas_not_index, time_went_back, user_headers_malformed } = findings;
        let odd = [
            (deltas_not_index, "deltas_not_index", "offset deltas are not 0, 1, 2, .."),
            (
                time_went_back,
                "time_went_back",
                "base timestamp is not later than the previous batch's",
            ),
            (user_headers_malformed, "user_headers_malformed", "malformed user headers"),
        ];
        for (_, what, detail) in odd.into_iter().filter(|(is, ..)| *is) {
            let place = Some((at, header.base_offset));
            self.findings.push(Finding { what, place, detail: detail.to_string() });
        }
    }

    /// A batch behind damage: the damage ends before it.
    fn resumes(&mut self, place: (u64, u64)) {
        let mut lost = None;
        if let Some(fault) = self.faults.kept_mut().last_mut().filter(|f| f.resumes.is_none()) {
            fault.resumes = Some(place);
            lost = fault.offset.filter(|from| *from < place.1);
        }
        if let Some(from) = lost.filter(|_| self.lost.len() < LOST_MAX) {
            self.lost.push(Offsets { from, to: Some(place.1) });
        }
    }

    /// Damage that no batch follows takes what its mark, if it has one, says was there: how much,
    /// nobody knows.
    fn last_lost(&mut self) {
        let last = self.faults.kept().last().filter(|fault| fault.resumes.is_none());
        if let (Some(from), Verdict::Corrupt) = (last.and_then(|f| f.offset), self.verdict) {
            self.lost.push(Offsets { from, to: None });
        }
    }

    /// What the device did not give back may be whole batches: that is no torn tail.
    fn unreadable(&mut self, source: &Source) {
        self.unreadable_bytes = source.unreadable().iter().map(|lost| lost.end - lost.start).sum();
        if self.unreadable_bytes > 0 {
            self.verdict = Verdict::Corrupt;
        }
    }
}
