//! A journal's records by partition, each compared with the partition's segments.

use std::borrow::Cow;
use std::collections::HashMap;
use std::fmt::{self, Display};
use std::path::Path;

use corelog_format::JournalRecord;
use schemars::JsonSchema;
use serde::Serialize;

use super::args::JournalArgs;
use super::report::JournalReport;
use crate::commands::topic_args::add_names_from_catalogs;
use crate::failure::{EscapedPath, Failure};
use crate::output::json::{JsonName, LazyJsonArray};
use crate::output::line_wrap::WrappedLine;
use crate::output::time::UtcTimestamp;
use crate::scan::durable_mark::{self, DurableState};
use crate::scan::journal::backlog::{RecordState, RecordSummary, ReplaySimulation, end_offset};
use crate::scan::journal::file::Journal;
use crate::session::Session;
use crate::source::discover::{self, Partition};

/// The partitions of a data directory, by the incarnation in their manifests.
pub(super) struct PartitionsByIncarnation(HashMap<u64, (Partition, DurableState)>);

impl PartitionsByIncarnation {
    pub(super) fn read(
        session: &mut Session,
        data_dir: &Path,
    ) -> Result<PartitionsByIncarnation, Failure> {
        let mut found = discover::discover(&[data_dir.to_path_buf()]);
        add_names_from_catalogs(&mut found);
        // A running engine may delete a partition during the listing.
        for failure in found.failures.into_iter().filter(|failure| !failure.is_not_found()) {
            session.report_failure(failure)?;
        }
        let mut directories = HashMap::new();
        for partition in found.partitions {
            let durable = durable_mark::read_manifest_and_report_problems(session, &partition.dir)?;
            if let Some(incarnation) = durable.manifest().map(|manifest| manifest.incarnation) {
                directories.insert(incarnation, (partition, durable));
            }
        }
        Ok(PartitionsByIncarnation(directories))
    }
}

/// The records of one partition.
pub(super) struct PartitionRecords<'a> {
    /// Never empty.
    pub(super) records: &'a [JournalRecord],
    /// The state of each record, in the same order.
    states: Vec<RecordState>,
    pub(super) partition: Option<&'a Partition>,
}

/// One journal and its partitions.
pub(super) struct JournalListing<'a> {
    pub(super) journal: &'a Journal,
    /// The records of each partition, sorted by incarnation.
    pub(super) partitions: Vec<PartitionRecords<'a>>,
    lists_each_record: bool,
}

/// A journal with its lists, which are generic so that they can be produced while they are written.
#[derive(Serialize, JsonSchema)]
#[schemars(description = "")]
pub(crate) struct JournalJson<Partitions, Records> {
    #[serde(flatten)]
    report: JournalReport,
    partitions: Partitions,
    /// With `--records`.
    #[serde(skip_serializing_if = "Option::is_none")]
    records: Option<Records>,
}

/// The records of one partition in each state, or null if there are none.
#[derive(Serialize, JsonSchema)]
pub(crate) struct PartitionRecordsJson<'a> {
    incarnation: u64,
    /// Null if no directory is known.
    path: Option<Cow<'a, str>>,
    all: Option<RecordSummary>,
    in_segment: Option<RecordSummary>,
    journal_only: Option<RecordSummary>,
    lost: Option<RecordSummary>,
    not_replayed: Option<RecordSummary>,
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct RecordJson {
    position: u64,
    /// The file position of the record's header.
    byte: u64,
    incarnation: u64,
    base_offset: u64,
    base_timestamp: u64,
    message_count: u32,
    batch_length: usize,
    intact: bool,
    synced: bool,
    state: RecordState,
}

impl<'a> JournalListing<'a> {
    pub(super) fn new(
        session: &mut Session,
        journal: &'a Journal,
        directories: Option<&'a PartitionsByIncarnation>,
        args: &JournalArgs,
    ) -> Result<JournalListing<'a>, Failure> {
        let wanted = args.incarnation.map_or(&journal.ring.records[..], |n| journal.records_of(n));
        let mut partitions = Vec::new();
        for records in wanted.chunk_by(|a, b| a.incarnation == b.incarnation) {
            let directory = directories.map(|all| all.0.get(&records[0].incarnation));
            let states = match directory {
                None => vec![RecordState::Unknown; records.len()],
                Some(None) => vec![RecordState::NoMatchingPartition; records.len()],
                Some(Some((Partition { dir, .. }, durable))) => {
                    let mut replay = ReplaySimulation::begin(session, dir, durable, records)?;
                    records.iter().map(|record| replay.classify_next(journal, record)).collect()
                }
            };
            partitions.push(PartitionRecords {
                records,
                states,
                partition: directory.flatten().map(|(partition, _)| partition),
            });
        }
        Ok(JournalListing { journal, partitions, lists_each_record: args.records })
    }

    /// The records in the order in which they were written.
    fn records(&self) -> Vec<(&JournalRecord, RecordState)> {
        let mut records: Vec<_> =
            self.partitions.iter().flat_map(PartitionRecords::records_with_states).collect();
        records.sort_unstable_by_key(|(record, _)| record.position);
        records
    }

    /// The listing as one element of the `journals` array in the JSON output.
    pub(super) fn json(&self) -> impl Serialize {
        let record = move |(record, state): (&JournalRecord, RecordState)| RecordJson {
            position: record.position,
            byte: self.journal.file_position_of(record.position),
            incarnation: record.incarnation,
            base_offset: record.base_offset,
            base_timestamp: record.base_timestamp,
            message_count: record.message_count,
            batch_length: record.batch.len(),
            intact: record.is_intact,
            synced: record.position < self.journal.ring.synced_position,
            state,
        };
        JournalJson {
            report: JournalReport::new(self.journal),
            partitions: LazyJsonArray(move || self.partitions.iter().map(PartitionRecords::json)),
            records: self
                .lists_each_record
                .then_some(LazyJsonArray(move || self.records().into_iter().map(record))),
        }
    }
}

impl Display for JournalListing<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let journal = self.journal;
        let ring = &self.journal.ring;
        write!(f, "{}", JournalReport::new(journal))?;
        if let Some(head) = journal.valid_file_header() {
            let details = format!(
                "sequence {}, shards {}, start {}, synced {}; ring: synced {}, end {}",
                head.sequence,
                head.shards,
                head.start,
                head.synced,
                ring.synced_position,
                ring.end_position
            );
            writeln!(f, "{}", WrappedLine("          head".to_owned(), details))?;
        }
        for part in &self.partitions {
            writeln!(f, "{}", part.summary("          "))?;
        }
        if self.lists_each_record && !self.partitions.is_empty() {
            writeln!(
                f,
                "{:<10} {:>12} {:>16} {:>22} {:<27} {:>6} STATE",
                "BYTE", "POSITION", "INCARNATION", "OFFSETS", "TIME", "BYTES"
            )?;
        }
        for (record, state) in if self.lists_each_record { self.records() } else { Vec::new() } {
            let condition = match (record.is_intact, journal.may_be_torn(record)) {
                (true, _) => "intact",
                (false, true) => "torn",
                (false, false) => "damaged",
            };
            let offsets = format!("{}..{}", record.base_offset, end_offset(record));
            writeln!(
                f,
                "@{:<9} {:>12} {:>16} {offsets:>22} {} {:>6} {condition} {}",
                journal.file_position_of(record.position),
                record.position,
                record.incarnation,
                UtcTimestamp(record.base_timestamp),
                record.batch.len(),
                JsonName(state),
            )?;
        }
        Ok(())
    }
}

impl PartitionRecords<'_> {
    pub(super) fn incarnation(&self) -> u64 {
        self.records[0].incarnation
    }

    fn records_with_states(&self) -> impl Iterator<Item = (&JournalRecord, RecordState)> {
        self.records.iter().zip(self.states.iter().copied())
    }

    fn summarize_records_in_state(&self, wanted: RecordState) -> Option<RecordSummary> {
        RecordSummary::of(
            self.records_with_states()
                .filter(|(_, state)| *state == wanted)
                .map(|(record, _)| record),
        )
    }

    fn json(&self) -> PartitionRecordsJson<'_> {
        PartitionRecordsJson {
            incarnation: self.incarnation(),
            path: self.partition.map(|partition| partition.dir.to_string_lossy()),
            all: RecordSummary::of(self.records.iter()),
            in_segment: self.summarize_records_in_state(RecordState::InSegment),
            journal_only: self.summarize_records_in_state(RecordState::JournalOnly),
            lost: self.summarize_records_in_state(RecordState::Lost),
            not_replayed: self.summarize_records_in_state(RecordState::SkippedByReplay),
        }
    }

    /// Describes the partition and how many of its records are in each state.
    pub(super) fn summary(&self, indent: &str) -> WrappedLine {
        let dir = self.partition.map(|it| format!(" {}", EscapedPath(&it.dir))).unwrap_or_default();
        let mut details = Vec::new();
        for (state, label) in [
            (RecordState::InSegment, " also in the segment"),
            (RecordState::JournalOnly, " only in the journal"),
            (RecordState::Lost, " lost"),
            (RecordState::SkippedByReplay, " torn, after a torn batch, or superseded"),
            (
                RecordState::NoMatchingPartition,
                " of a partition that is deleted, purged or without a manifest",
            ),
            (RecordState::Unknown, ""),
        ] {
            details.extend(
                self.summarize_records_in_state(state).map(|extent| format!("{extent}{label}")),
            );
        }
        WrappedLine(format!("{indent}incarnation {}{dir}", self.incarnation()), details.join("; "))
    }
}
