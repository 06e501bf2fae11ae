//! `ls`: one row per segment, or per topic. It reads only headers; `verify` checks the batches.

pub(crate) mod args;
mod disk_usage;
mod outside_topics;
pub(crate) mod summary;
mod summary_table;
mod table;

use std::borrow::Cow;
use std::path::PathBuf;
use std::sync::Arc;

use schemars::JsonSchema;
use serde::Serialize;

use self::args::LsArgs;
use self::summary::UsageSummary;
use self::table::SegmentTable;
use crate::commands::topic_args::report_discovery_problems;
use crate::failure::{EscapedPath, Failure};
use crate::output::json::{self, ListWriter};
use crate::output::topic_names::{self, TopicNames};
use crate::scan::durable_mark::DurableState;
use crate::scan::gap_detection::OffsetGapDetector;
use crate::scan::headers::{HeaderScanResult, for_each_header};
use crate::scan::index_check::{IndexChecker, IndexStatus};
use crate::scan::journal::backlog::{Backlog, RecordSummary};
use crate::scan::journal::directory::Journals;
use crate::scan::partition_watcher::{PartitionReadOutcome, PartitionSnapshot, PartitionWatcher};
use crate::scan::select::Selection;
use crate::scan::visit::Order;
use crate::session::Session;
use crate::source::Source;
use crate::source::discover::{AcceptedInputs, Partition, Segment, relist_partition};

/// The totals of one segment's batch headers. Batches that hold only deleted messages are left out.
#[derive(Debug, Default, Serialize, JsonSchema)]
pub(crate) struct SegmentSummary {
    #[serde(serialize_with = "json::lossy_path")]
    path: PathBuf,
    partition_id: Option<u64>,
    /// The offset of the first message or, if there is none, the offset in the file's name.
    base_offset: Option<u64>,
    last_offset: Option<u64>,
    first_timestamp: Option<u64>,
    last_timestamp: Option<u64>,
    /// The length of the file.
    bytes: u64,
    batches: u64,
    messages: u64,
    #[schemars(extend("enum" = ["sealed", "active"]))]
    state: &'static str,
    /// Whether a process has locked the file.
    held: bool,
    #[serde(flatten)]
    index: IndexStatus,
    /// The preallocated bytes after the last batch.
    zero_tail: u64,
    broken: Option<InvalidBatch>,
    /// The batches with their headers, up to any damage.
    message_bytes: u64,
    /// The messages below the visible start, which the offsets, timestamps and counts leave out.
    #[serde(skip_serializing_if = "json::is_zero")]
    #[schemars(range(min = 1))]
    deleted_messages: u64,
    #[serde(flatten, serialize_with = "topic_names::serialize_shared")]
    names: Option<Arc<TopicNames>>,
    #[serde(skip)]
    offset_in_name: Option<u64>,
}

#[derive(Debug, Serialize, JsonSchema)]
struct InvalidBatch {
    position: u64,
    field: &'static str,
    detail: String,
}

/// The batches of a partition that are only in a journal.
#[derive(Serialize, JsonSchema)]
pub(crate) struct BacklogJson<'a> {
    path: Cow<'a, str>,
    partition_id: Option<u64>,
    journal: String,
    journal_only: RecordSummary,
    #[serde(flatten)]
    names: Option<&'a TopicNames>,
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
    let mut list = ListWriter::begin(&mut session.out, args.json, "segments")?;
    let mut backlogs = Vec::new();
    let mut table = SegmentTable::new(&partitions, wide, session.style);
    if !args.json && !args.summary && partitions.iter().any(|it| !it.segments.is_empty()) {
        table.print_column_titles(&mut session.out)?;
    }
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
        let out = &mut session.out;
        let backlog = listing.backlog.journal_path_and_summary();
        if args.json {
            listing.segments.iter().try_for_each(|it| list.write_item(out, it))?;
            backlogs.extend(backlog.map(|(journal, journal_only)| BacklogJson {
                path: partition.dir.to_string_lossy(),
                partition_id: partition.id,
                journal: journal.to_string_lossy().into_owned(),
                journal_only,
                names: partition.names.as_deref(),
            }));
        } else if !args.summary {
            listing.segments.iter().try_for_each(|it| table.print_segment(out, partition, it))?;
            if let Some((journal, extent)) = backlog {
                table.print_backlog(out, partition, journal, extent)?;
            }
        }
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
    if !backlogs.is_empty() {
        list.write_next_list(&mut session.out, "backlogs", backlogs)?;
    }
    match summary {
        None => list.end(&mut session.out)?,
        Some(summary) if args.json => list.end_with_summary(&mut session.out, &summary)?,
        Some(summary) => summary.print(&mut session.out, session.style, wide)?,
    }
    Ok(())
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
    let durable = DurableState::read_or_unknown(&partition.dir);
    let mut segments = Vec::new();
    for (index, segment) in partition.segments.iter().enumerate() {
        let listed = read_segment(session, partition, segment, &durable, visible_start);
        let counted = listed.as_ref().ok().filter(|it| it.broken.is_none());
        coverage.record_segment(
            session,
            segment,
            counted.map(|it| it.deleted_messages + it.messages),
        )?;
        let next_base = partition.segments.get(index + 1).and_then(|it| it.offset_in_name);
        if let Ok(SegmentSummary { broken: Some(InvalidBatch { position, detail, .. }), .. }) =
            &listed
            && next_base.is_none_or(|end| visible_start == 0 || end > visible_start)
        {
            session.record_damage();
            session.print_diagnostic(format_args!(
                "{}: invalid batch at {position}: {detail}; run corelog-dump verify for details",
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
        let last = segments.iter().rev().find_map(|it| it.last_offset);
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
        path: segment.path.clone(),
        partition_id: partition.id,
        base_offset: segment.offset_in_name,
        state: if is_sealed(partition, segment) { "sealed" } else { "active" },
        held: source.is_locked(),
        names: partition.names.clone(),
        offset_in_name: segment.offset_in_name,
        ..SegmentSummary::default()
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
            if listed.batches == 0 {
                listed.base_offset = Some(header.base_offset + deleted);
                listed.first_timestamp = Some(header.base_timestamp);
            }
            listed.batches += 1;
            listed.messages += count - deleted;
            listed.message_bytes += header.batch_length;
            listed.last_offset = header.end_offset().map(|end| end - 1);
            listed.last_timestamp = Some(header.base_timestamp);
        })?;
    source.check_not_truncated()?;
    let (index, unreadable) = index.finish(end);
    listed.index = index;
    listed.bytes = source.len();
    listed.zero_tail = if format_error.is_some() { 0 } else { listed.bytes - end };
    listed.broken = format_error.map(|why| InvalidBatch {
        position: end,
        field: why.field,
        detail: why.to_string(),
    });
    Ok((listed, unreadable))
}

/// Whether the segment's directory has a later segment. If the user passed individual files,
/// `partition` holds only those, so the directory is listed to find the others.
fn is_sealed(partition: &Partition, segment: &Segment) -> bool {
    let Some(own) = segment.offset_in_name else { return false };
    let has_later = |it: &Partition| it.segments.iter().any(|it| it.offset_in_name > Some(own));
    has_later(partition)
        || !partition.has_all_segments
            && relist_partition(&partition.dir).is_some_and(|it| has_later(&it))
}
