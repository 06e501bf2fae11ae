//! `ls`: one row per segment, or per topic. It reads only headers; `verify` checks the batches.

pub(crate) mod args;
mod disk_usage;
mod outside_topics;
mod summary;
mod summary_table;
mod table;

use std::io::{self, Write};
use std::path::Path;

use corelog_format::{BatchHeader, FileKind, FormatError, parse_file_name};
use serde_json::{Value, json};

use self::args::LsArgs;
use self::summary::UsageSummary;
use self::table::SegmentTable;
use crate::commands::topic_args::report_discovery_problems;
use crate::failure::{EscapedPath, Failure};
use crate::output::json::{self, DynWriter};
use crate::scan::durable_mark::DurableState;
use crate::scan::gap_detection::OffsetGapDetector;
use crate::scan::headers::{HeaderScanResult, for_each_header};
use crate::scan::index_check::{IndexChecker, IndexState};
use crate::scan::journal::backlog::Backlog;
use crate::scan::journal::directory::Journals;
use crate::scan::partition_watcher::{PartitionReadOutcome, PartitionSnapshot, PartitionWatcher};
use crate::scan::select::Selection;
use crate::scan::visit::Order;
use crate::session::Session;
use crate::source::Source;
use crate::source::discover::{AcceptedInputs, Partition, Segment};

const JSON_SCHEMA_VERSION: u64 = 1;

/// The totals of one segment's batch headers. Batches that hold only deleted messages are left out.
#[derive(Debug)]
struct SegmentSummary {
    segment: Segment,
    sealed: bool,
    is_file_locked: bool,
    file_bytes: u64,
    batches: u64,
    messages: u64,
    message_bytes: u64,
    /// The messages below the visible start, which `messages` does not include.
    deleted_messages: u64,
    first_offset: Option<u64>,
    first_batch_header: Option<BatchHeader>,
    last_batch_header: Option<BatchHeader>,
    index: IndexState,
    /// The file position after the last valid batch.
    valid_end_position: u64,
    format_error: Option<FormatError>,
}

/// The segments and the journal backlog of one partition.
#[derive(Default)]
struct PartitionListing {
    segments: Vec<SegmentSummary>,
    backlog: Backlog,
    visible_start: u64,
}

/// Lists the selected partitions.
pub(crate) fn run(session: &mut Session, args: &LsArgs, wide: bool) -> Result<(), Failure> {
    let found = args.topics.discover_partitions(&args.paths, AcceptedInputs::SegmentsFromAnySource);
    let data_dirs = found.data_dirs.clone();
    let partitions = report_discovery_problems(session, found)?;
    let mut watcher = PartitionWatcher::new(&partitions);
    let mut summary = args.summary.then(UsageSummary::default);
    let mut output = match args.json {
        true => ListingPrinter::Json { is_first_segment: true, backlogs: Vec::new() },
        false if args.summary => ListingPrinter::SummaryOnly,
        false => ListingPrinter::Table(SegmentTable::new(&partitions, wide, session.style)),
    };
    output.begin(&mut session.out, &partitions)?;
    for partition in &partitions {
        Journals::for_partition(session, partition)?.report_losses(session)?;
        let outcome =
            watcher.read_unless_replaced(session, [Some(partition)], |session, [snapshot]| {
                snapshot.map_or(Ok(PartitionListing::default()), |it| read_partition(session, it))
            })?;
        let PartitionReadOutcome::Completed(listing) = outcome else {
            let dir = EscapedPath(&partition.dir);
            session.print_diagnostic(format_args!(
                "{dir}: not listed; it was just created, purged or deleted"
            ))?;
            continue;
        };
        output.print_partition(&mut session.out, partition, &listing)?;
        if let Some(summary) = &mut summary {
            summary.add(session, partition, &listing)?;
        }
    }
    if let Some(summary) = &mut summary {
        for partition in args.topics.never_used_partitions(&args.paths, &partitions) {
            summary.add(session, &partition, &PartitionListing::default())?;
        }
        summary.finish(session, &data_dirs)?;
    }
    Ok(output.end(session, summary, wide)?)
}

/// The output format for the segment rows.
enum ListingPrinter {
    Table(SegmentTable),
    Json { is_first_segment: bool, backlogs: Vec<Value> },
    SummaryOnly,
}

impl ListingPrinter {
    fn begin(&self, out: DynWriter<'_>, partitions: &[Partition]) -> io::Result<()> {
        match self {
            ListingPrinter::Json { .. } => {
                write!(out, "{{\"schema\":{JSON_SCHEMA_VERSION},\"segments\":[")
            }
            ListingPrinter::Table(table) if partitions.iter().any(|it| !it.segments.is_empty()) => {
                table.print_column_titles(out)
            }
            _ => Ok(()),
        }
    }

    fn print_partition(
        &mut self,
        out: DynWriter<'_>,
        partition: &Partition,
        listing: &PartitionListing,
    ) -> io::Result<()> {
        match self {
            ListingPrinter::Table(table) => {
                listing
                    .segments
                    .iter()
                    .try_for_each(|it| table.print_segment(out, partition, it))?;
                if let Some((journal, extent)) = listing.backlog.journal_path_and_summary() {
                    table.print_backlog(out, partition, journal, extent)?;
                }
            }
            ListingPrinter::Json { is_first_segment: is_empty, backlogs } => {
                for listed in &listing.segments {
                    write!(out, "{}", if std::mem::take(is_empty) { "\n" } else { ",\n" })?;
                    json::write(
                        out,
                        &with_stream_and_topic_names(listed.json(partition), partition),
                    )?;
                }
                backlogs.extend(listing.backlog.journal_path_and_summary().map(
                    |(journal, extent)| {
                        let element = json!({
                            "path": partition.dir.to_string_lossy(),
                            "partition_id": partition.id,
                            "journal": journal.to_string_lossy(),
                            "journal_only": extent,
                        });
                        with_stream_and_topic_names(element, partition)
                    },
                ));
            }
            ListingPrinter::SummaryOnly => {}
        }
        Ok(())
    }

    fn end(
        self,
        session: &mut Session,
        summary: Option<UsageSummary>,
        wide: bool,
    ) -> io::Result<()> {
        let out = &mut session.out;
        let ListingPrinter::Json { backlogs, .. } = self else {
            return summary.map_or(Ok(()), |it| it.print(out, session.style, wide));
        };
        for (index, backlog) in backlogs.iter().enumerate() {
            write!(out, "{}", if index == 0 { "\n],\"backlogs\":[\n" } else { ",\n" })?;
            json::write(out, backlog)?;
        }
        write!(out, "\n]")?;
        if let Some(summary) = summary {
            write!(out, ",\"summary\":")?;
            json::write(out, &summary)?;
        }
        writeln!(out, "}}")
    }
}

fn with_stream_and_topic_names(mut object: Value, partition: &Partition) -> Value {
    if let Some(names) = &partition.names {
        object["stream_name"] = json!(names.stream_name);
        object["topic_name"] = json!(names.topic_name);
    }
    object
}

/// Reads the headers of all segments, and reports the offsets that are missing.
fn read_partition(
    session: &mut Session,
    snapshot: &PartitionSnapshot,
) -> Result<PartitionListing, Failure> {
    let partition = &snapshot.partition;
    let selection = &Selection::everything().for_partition(partition);
    let visible_start = selection.visible_start();
    let mut backlog = Backlog::read_and_report_damage(session, partition, selection)?;
    let mut coverage = OffsetGapDetector::new(partition, &backlog, selection, Order::Forwards);
    let durable = DurableState::read(&partition.dir).map_or(DurableState::unknown(), |(it, _)| it);
    let mut segments = Vec::new();
    for (index, segment) in partition.segments.iter().enumerate() {
        let listed = read_segment(session, partition, segment, &durable, visible_start);
        let counted = listed.as_ref().ok().filter(|it| it.format_error.is_none());
        coverage.record_segment(
            session,
            segment,
            counted.map(|it| it.deleted_messages + it.messages),
        )?;
        let next_base = partition.segments.get(index + 1).and_then(|it| it.offset_in_name);
        if let Ok(SegmentSummary { format_error: Some(why), valid_end_position: end, .. }) = &listed
            && next_base.is_none_or(|end| visible_start == 0 || end > visible_start)
        {
            session.record_damage();
            session.print_diagnostic(format_args!(
                "{}: invalid batch at {end}: {why}; run corelog-dump verify for details",
                EscapedPath(&segment.path)
            ))?;
        }
        match listed {
            Ok(listed) => segments.push(listed),
            Err(failure) => session.report_segment_failure(segment, failure)?,
        }
    }
    coverage.finish(session)?;
    // A running engine may have drained batches from the journal to a segment during the listing.
    // Count them only in the segment.
    if backlog.is_journal_in_use {
        let last = segments.iter().rev().find_map(SegmentSummary::last_offset);
        backlog.records.retain(|(_, record)| Some(record.base_offset) > last);
    }
    Ok(PartitionListing { segments, backlog, visible_start })
}

/// Reads the headers of one segment.
fn read_segment(
    session: &mut Session,
    partition: &Partition,
    segment: &Segment,
    durable: &DurableState,
    visible_start: u64,
) -> Result<SegmentSummary, Failure> {
    let access = session.file_access;
    // Open the index before the log. Otherwise a running engine could add index entries for batches
    // beyond the log length that is read here.
    let mut index = Some(IndexChecker::open(segment, durable, access));
    let mut source = segment.open(access)?;
    let (listed, unreadable) = source.retry_if_truncated(|source| {
        let reopen_index = || IndexChecker::open(segment, durable, access);
        let index = index.take().unwrap_or_else(reopen_index);
        summarise_headers(source, partition, segment, index, visible_start)
    })?;
    if let Some(failure) = unreadable {
        session.print_diagnostic(failure)?;
    }
    Ok(listed)
}

/// Sums up the headers of a segment. Also returns the error if its index is unreadable.
fn summarise_headers(
    source: &mut Source,
    partition: &Partition,
    segment: &Segment,
    mut index: IndexChecker<'_>,
    visible_start: u64,
) -> Result<(SegmentSummary, Option<Failure>), Failure> {
    let mut listed = SegmentSummary {
        segment: segment.clone(),
        sealed: is_sealed(partition, segment),
        is_file_locked: source.is_locked(),
        file_bytes: 0,
        batches: 0,
        messages: 0,
        message_bytes: 0,
        deleted_messages: 0,
        first_offset: None,
        first_batch_header: None,
        last_batch_header: None,
        index: IndexState::Missing,
        valid_end_position: 0,
        format_error: None,
    };
    let HeaderScanResult { end_position: end, format_error } =
        for_each_header(source, |at, header| {
            index.check_batch(at, header);
            let count = u64::from(header.message_count);
            let deleted = visible_start.saturating_sub(header.base_offset).min(count);
            listed.deleted_messages += deleted;
            if deleted == count {
                return;
            }
            listed.batches += 1;
            listed.messages += count - deleted;
            listed.message_bytes += header.batch_length;
            listed.first_offset.get_or_insert(header.base_offset + deleted);
            listed.first_batch_header.get_or_insert(*header);
            listed.last_batch_header = Some(*header);
        })?;
    source.check_not_truncated()?;
    let (index, unreadable) = index.finish(end);
    listed.file_bytes = source.len();
    (listed.index, listed.valid_end_position, listed.format_error) = (index, end, format_error);
    Ok((listed, unreadable))
}

/// Whether the segment's directory has a later segment. If the user passed individual files,
/// `partition` holds only those, so the directory is listed to find the others.
fn is_sealed(partition: &Partition, segment: &Segment) -> bool {
    let Some(own) = segment.offset_in_name else { return false };
    let later = |offset: Option<u64>| offset.is_some_and(|offset| offset > own);
    if partition.segments.iter().any(|other| later(other.offset_in_name)) {
        return true;
    }
    !partition.has_all_segments
        && segment_base_offsets(&partition.dir).any(|name| later(Some(name)))
}

/// Returns the base offsets in the names of the segment files in `dir`.
fn segment_base_offsets(dir: &Path) -> impl Iterator<Item = u64> {
    std::fs::read_dir(dir).into_iter().flatten().flatten().filter_map(|entry| {
        match entry.file_name().to_str().and_then(parse_file_name) {
            Some((offset, FileKind::Log)) => Some(offset),
            _ => None,
        }
    })
}

impl SegmentSummary {
    /// Returns the offset of the first message or, if there is none, the offset in the file's name.
    fn base_offset(&self) -> Option<u64> {
        self.first_offset.or(self.segment.offset_in_name)
    }

    fn last_offset(&self) -> Option<u64> {
        self.last_batch_header.and_then(|header| header.end_offset()).map(|end| end - 1)
    }

    /// Returns the number of zero bytes after the last batch.
    fn preallocated_bytes(&self) -> u64 {
        if self.format_error.is_some() { 0 } else { self.file_bytes - self.valid_end_position }
    }

    fn state_name(&self) -> &'static str {
        if self.sealed { "sealed" } else { "active" }
    }

    fn json(&self, partition: &Partition) -> Value {
        let broken = self.format_error.map(
            |why| json!({"position": self.valid_end_position, "field": why.field, "detail": why.to_string()}),
        );
        let mut object = self.index.add_pending_flag_to_json(json!({
            "path": self.segment.path.to_string_lossy(),
            "partition_id": partition.id,
            "base_offset": self.base_offset(),
            "last_offset": self.last_offset(),
            "first_timestamp": self.first_batch_header.map(|header| header.base_timestamp),
            "last_timestamp": self.last_batch_header.map(|header| header.base_timestamp),
            "bytes": self.file_bytes,
            "batches": self.batches,
            "messages": self.messages,
            "state": self.state_name(),
            "held": self.is_file_locked,
            "index": self.index.with_pending_as_stale_or_missing().as_str(),
            "zero_tail": self.preallocated_bytes(),
            "broken": broken,
            "message_bytes": self.message_bytes,
        }));
        if self.deleted_messages > 0 {
            object["deleted_messages"] = json!(self.deleted_messages);
        }
        object
    }
}
