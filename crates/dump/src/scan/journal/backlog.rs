//! A partition's backlog: the batches that are in a journal and not yet in its segments.
//!
//! The journal is read before the segments, so a batch that an engine moves meanwhile is seen in at
//! least one of them.

use std::fmt::{self, Display};
use std::ops::Range;
use std::path::Path;
use std::rc::Rc;

use corelog_format::{JournalRecord, JournalTear, QUARANTINE_DIR, Truncation};
use schemars::JsonSchema;
use serde::Serialize;

use super::directory::Journals;
use super::file::Journal;
use super::reassigned_offsets::first_reassigned_offset;
use crate::commands::verify::partition_report::OffsetRange;
use crate::failure::{EscapedPath, Failure, is_missing};
use crate::scan::durable_mark::{self, DurableState};
use crate::scan::select::Selection;
use crate::scan::walk::{BatchBoundary, Flow, WalkEvent, walk_from};
use crate::session::Session;
use crate::source::AccessOptions;
use crate::source::discover::{self, Partition};

/// Where the batch of a journal record is stored, or why it will not be replayed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub(crate) enum RecordState {
    InSegment,
    /// The batch is only in the journal. The next startup replays it.
    JournalOnly,
    /// The batch was synced, is damaged, and is in no segment.
    Lost,
    /// The batch is torn, follows a torn batch of its partition, precedes a truncation, or has offsets
    /// that were reassigned after a restore or an accepted loss.
    #[serde(rename = "not_replayed")]
    SkippedByReplay,
    /// No manifest has the record's incarnation: the partition was deleted or purged, or its
    /// manifest is lost.
    #[serde(rename = "no_partition")]
    NoMatchingPartition,
    /// The state cannot be determined, because the journal file is not part of a data directory.
    Unknown,
}

/// Simulates the replay of one partition's journal records.
#[derive(Debug)]
pub(crate) struct ReplaySimulation {
    segments_end_offset: u64,
    next_offset: u64,
    /// Offsets that remain assigned but are readable in neither the journal nor a segment.
    lost_offsets: Vec<Range<u64>>,
    /// The torn journal writes at which earlier replays stopped, as recorded in the quarantine's
    /// file names.
    earlier_torn_writes: Vec<JournalTear>,
    /// Records that end above this offset are obsolete, because the log has reassigned their
    /// offsets.
    first_reassigned_offset: Option<u64>,
    truncation: Truncation,
}

impl ReplaySimulation {
    /// Starts a replay for the partition in `dir`. The segments are scanned for their end only if
    /// some of the `records` are above the durable mark.
    pub(crate) fn begin(
        session: &mut Session,
        dir: &Path,
        durable: &DurableState,
        records: &[JournalRecord],
    ) -> Result<ReplaySimulation, Failure> {
        let truncation = durable.truncation();
        let voided =
            records.partition_point(|it| truncation.voids_journaled_batch(it.base_timestamp));
        let records = &records[voided..];
        let mut end = durable.mark().map_or(0, |mark| mark.next_offset);
        let access = session.file_access;
        if records.iter().any(|record| end < end_offset(record)) {
            match find_log_end_after_durable_mark(dir, durable, access, &mut end) {
                Err(failure) if !failure.is_not_found() => session.report_failure(failure)?,
                _ => {}
            }
        }
        let quarantine = dir.join(QUARANTINE_DIR);
        let mut kept = Vec::new();
        match quarantine.read_dir().and_then(Iterator::collect) {
            Ok(files) => kept = files,
            Err(error) if is_missing(&error) => {}
            Err(error) => session.report_failure(Failure::io(&quarantine, "list")(error))?,
        }
        let tears: Vec<_> =
            kept.iter().filter_map(|file| JournalTear::parse(file.file_name().to_str()?)).collect();
        let superseded_from =
            match first_reassigned_offset(dir, durable, access, records, !tears.is_empty()) {
                Ok(offset) => offset,
                Err(failure) if failure.is_not_found() => None,
                Err(failure) => session.report_failure(failure).map(|()| None)?,
            };
        Ok(ReplaySimulation {
            segments_end_offset: end,
            next_offset: end,
            lost_offsets: Vec::new(),
            earlier_torn_writes: tears,
            first_reassigned_offset: superseded_from,
            truncation,
        })
    }

    /// Classifies the partition's next record and advances the replay.
    pub(crate) fn classify_next(
        &mut self,
        journal: &Journal,
        record: &JournalRecord,
    ) -> RecordState {
        let base = record.base_offset;
        let end = end_offset(record);
        if self.first_reassigned_offset.is_some_and(|offset| end > offset)
            || self.truncation.voids_journaled_batch(record.base_timestamp)
        {
            return RecordState::SkippedByReplay;
        }
        if end <= self.segments_end_offset {
            return RecordState::InSegment;
        }
        let torn_at = journal
            .valid_file_header()
            .and_then(|head| JournalTear::first(&self.earlier_torn_writes, head.salt));
        let hidden_tear = torn_at.filter(|offset| *offset < end && !journal.may_be_torn(record));
        self.mark_offsets_lost_below(hidden_tear.unwrap_or(0));
        let may_be_torn = hidden_tear.is_some() || journal.may_be_torn(record);
        let continues = record.is_intact && base == self.next_offset;
        if base < self.next_offset || may_be_torn && !continues {
            return RecordState::SkippedByReplay;
        }
        self.mark_offsets_lost_below(if record.is_intact { base } else { end });
        self.next_offset = end;
        if record.is_intact { RecordState::JournalOnly } else { RecordState::Lost }
    }

    fn mark_offsets_lost_below(&mut self, offset: u64) {
        match self.lost_offsets.last_mut() {
            _ if offset <= self.next_offset => return,
            Some(last) if last.end == self.next_offset => last.end = offset,
            _ => self.lost_offsets.push(self.next_offset..offset),
        }
        self.next_offset = offset;
    }
}

/// Returns the offset after the batch of `record`. The journal scan has checked that it does not
/// overflow.
pub(crate) fn end_offset(record: &JournalRecord) -> u64 {
    record.base_offset + u64::from(record.message_count)
}

/// Advances the offset `end` past the consecutive batches that the segments hold above the durable
/// mark.
fn find_log_end_after_durable_mark(
    dir: &Path,
    durable: &DurableState,
    access: AccessOptions,
    end: &mut u64,
) -> Result<(), Failure> {
    let (Some(mark), Some(partition)) = (durable.mark(), discover::relist_partition(dir)) else {
        return Ok(());
    };
    for segment in &partition.segments {
        let at = match segment.offset_in_name {
            Some(first) if first == mark.segment => mark.position,
            Some(first) if first > mark.segment && first == *end => 0,
            _ => continue,
        };
        let expectations = durable_mark::segment_expectations(&partition, segment, durable);
        let start = BatchBoundary {
            position: at,
            next_offset: Some(*end),
            ..BatchBoundary::segment_start(expectations)
        };
        segment.open(access)?.retry_if_truncated(|source| {
            if at >= source.len() {
                return Ok(());
            }
            let walked = walk_from(source, expectations, start, &mut |event| {
                let WalkEvent::Batch { batch, .. } = event else { return Ok(Flow::Continue) };
                // Stop at a gap: the walk resumes after damage, but recovery does not.
                if batch.header().base_offset != *end {
                    return Ok(Flow::Stop);
                }
                *end = batch.header().end_offset().unwrap_or(u64::MAX);
                Ok(Flow::Continue)
            });
            walked.map(drop)
        })?;
    }
    Ok(())
}

/// The totals and the offset and timestamp ranges of some records of one partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, JsonSchema)]
pub(crate) struct RecordSummary {
    pub(crate) batches: u64,
    pub(crate) messages: u64,
    pub(crate) bytes: u64,
    pub(crate) first_offset: u64,
    pub(crate) last_offset: u64,
    pub(crate) first_timestamp: u64,
    pub(crate) last_timestamp: u64,
}

impl RecordSummary {
    /// Summarises `records`. Returns `None` if there are none.
    pub(crate) fn of<'a>(
        records: impl Iterator<Item = &'a JournalRecord>,
    ) -> Option<RecordSummary> {
        let each = records.map(|record| RecordSummary {
            batches: 1,
            messages: record.message_count.into(),
            bytes: record.batch.len() as u64,
            first_offset: record.base_offset,
            last_offset: end_offset(record).saturating_sub(1),
            first_timestamp: record.base_timestamp,
            last_timestamp: record.base_timestamp,
        });
        each.reduce(|sum, next| RecordSummary {
            batches: sum.batches + 1,
            messages: sum.messages + next.messages,
            bytes: sum.bytes + next.bytes,
            first_offset: sum.first_offset,
            first_timestamp: sum.first_timestamp,
            ..next
        })
    }
}

impl Display for RecordSummary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let RecordSummary { batches, messages, first_offset: first, last_offset: last, .. } = self;
        write!(f, "{batches} batches, {messages} messages, offsets {first} to {last}")
    }
}

/// The batches of one partition that are only in the journal.
#[derive(Default)]
pub(crate) struct Backlog {
    /// The intact records, in order of offset.
    pub(crate) records: Vec<(Rc<Journal>, JournalRecord)>,
    /// Offsets that were synced to the journal but are readable neither there nor in a segment.
    pub(crate) lost_offsets: Vec<Range<u64>>,
    /// Whether an engine is using the journals.
    pub(crate) is_journal_in_use: bool,
    /// The messages of the first record below this offset are deleted, and are not counted.
    visible_start: u64,
}

impl Backlog {
    /// The backlog of `partition`; empty unless it is a whole partition in a data directory.
    pub(crate) fn read(session: &mut Session, partition: &Partition) -> Result<Backlog, Failure> {
        let journals = Journals::for_partition(session, partition)?;
        let is_live = journals.all.iter().any(|journal| journal.is_in_use);
        let mut backlog = Backlog { is_journal_in_use: is_live, ..Backlog::default() };
        if !journals.has_records() {
            return Ok(backlog);
        }
        let durable = DurableState::read_or_unknown(&partition.dir);
        let Some(incarnation) = durable.manifest().map(|manifest| manifest.incarnation) else {
            if !partition.segments.is_empty() {
                session.print_diagnostic(format_args!(
                    "{}: without a valid manifest its batches in the journal cannot be identified; \
                     run corelog-dump journal to list them",
                    EscapedPath(&partition.dir)
                ))?;
            }
            return Ok(backlog);
        };
        let Some(journal) = journals.journal_with_newest_record(incarnation) else {
            return Ok(backlog);
        };
        let records = journal.records_of(incarnation);
        let mut replay = ReplaySimulation::begin(session, &partition.dir, &durable, records)?;
        for record in records {
            if replay.classify_next(journal, record) == RecordState::JournalOnly {
                backlog.records.push((Rc::clone(journal), record.clone()));
            }
        }
        // While an engine runs, offsets that are missing between the segments and the journal
        // records may have just been removed by retention or a purge, so they do not count as lost.
        if !is_live {
            backlog.lost_offsets = replay.lost_offsets;
        }
        Ok(backlog)
    }

    /// Like [`Backlog::read`], but without deleted messages. Reports the damage that affects the
    /// offsets of `selection`.
    pub(crate) fn read_and_report_damage(
        session: &mut Session,
        partition: &Partition,
        selection: &Selection,
    ) -> Result<Backlog, Failure> {
        Journals::for_partition(session, partition)?.report_losses(session)?;
        let offsets = &selection.offsets;
        let visible_start = selection.visible_start();
        let mut backlog = Backlog { visible_start, ..Backlog::read(session, partition)? };
        backlog.records.retain(|(_, record)| end_offset(record) > visible_start);
        for lost in &backlog.lost_offsets {
            if lost.start < offsets.end && offsets.start < lost.end {
                session.record_damage();
                session.print_diagnostic(format_args!(
                    "{}: {} are readable neither in the journal nor in a segment; run \
                     corelog-dump journal for details",
                    EscapedPath(&partition.dir),
                    OffsetRange::from(lost)
                ))?;
            }
        }
        Ok(backlog)
    }

    /// Returns the path of the backlog's journal and its totals, or `None` if the backlog is empty.
    pub(crate) fn journal_path_and_summary(&self) -> Option<(&Path, RecordSummary)> {
        let mut extent = RecordSummary::of(self.records.iter().map(|(_, record)| record))?;
        let deleted = self.visible_start.saturating_sub(extent.first_offset);
        extent.first_offset += deleted;
        extent.messages -= deleted;
        Some((&self.records[0].0.file.path, extent))
    }

    /// Reports that `command` omits the backlog because it reads only segments.
    pub(crate) fn report_omitted_by_command(
        &self,
        session: &mut Session,
        partition: &Partition,
        command: &str,
    ) -> Result<(), Failure> {
        let Some((_, extent)) = self.journal_path_and_summary() else { return Ok(()) };
        session.print_diagnostic(format_args!(
            "{}: {command} reads only segments and leaves out what is only in the journal \
             ({extent}); corelog-dump show and extract include it",
            EscapedPath(&partition.dir)
        ))
    }
}
