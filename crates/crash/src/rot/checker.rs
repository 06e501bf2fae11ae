//! Opens a damaged data directory, and checks the served data against the stored data.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::path::Path;

use corelog::error::{AppendError, PollError, storage};
use corelog::internal::{ControlError, FailureReason, OpenReport, Unavailable};
use corelog::stats::OpenDamage;
use corelog::{Ack, Client, Engine, EngineBuilder, PartitionId, Poll};
use corelog_format::{BATCH_HEADER_LEN, BatchHeader};
use corelog_io::sim::Rng;

use super::dump_tool::DumpVerdict;
use super::expected_damage::ExpectedDamage;
use super::reference_dir::{ReferencePartition, StoredBatch, generate_batch};

/// The maximum number of bytes requested per poll.
const MAX_POLL_BYTES: usize = 1 << 20;
/// The number of random batches per partition that are looked up by timestamp, in addition to those
/// near the damage.
const RANDOM_TIMESTAMP_LOOKUPS: usize = 4;

/// Returns a builder for a small engine. One shard is enough, because partitions are checked one at
/// a time.
pub(super) fn single_shard_engine_builder(dir: &Path) -> EngineBuilder {
    let builder = Engine::builder(dir).runtime(crate::runtime::chosen());
    builder.shards(1).pin(false).limits(crate::checker::small_limits())
}

/// Checks one partition across all engine runs of a case.
pub(super) struct PartitionChecker<'a> {
    partition: &'a ReferencePartition,
    allowed_damage: &'a ExpectedDamage,
    /// The verdict of `corelog-dump` on the partition's files before the first run.
    dump_tool_verdict: DumpVerdict,
    /// The batches that the log must hold: the original ones (with their index) that recovery has
    /// not truncated, and those appended since.
    expected_batches: Vec<(Option<usize>, StoredBatch)>,
    /// Offsets below this one must not be assigned again.
    first_unassigned_offset: u64,
    /// The highest timestamp assigned so far.
    max_timestamp: u64,
    batches_appended: u64,
    is_first_run: bool,
    /// Whether the journal may have lost batches of this partition, and the operator has not yet
    /// accepted the loss.
    must_be_read_only: bool,
}

/// The result of opening a partition.
pub(super) enum PartitionOpenResult<'a> {
    Clean,
    /// The partition is opened on first use, so there is no report.
    DeferredUntilFirstUse,
    NotClean(&'a OpenReport),
    Failed(&'a ControlError),
}

/// The result of reading a partition to its end.
#[derive(Default)]
struct ReadResult {
    /// The base offsets of the batches that were served.
    served_base_offsets: BTreeSet<u64>,
    /// The offset ranges that polls reported as damaged.
    corrupt_offset_ranges: Vec<Range<u64>>,
    end_offset: u64,
}

type Violation = String;

impl<'a> PartitionChecker<'a> {
    pub(super) fn new(
        partition: &'a ReferencePartition,
        allowed_damage: &'a ExpectedDamage,
        dump_verdict: DumpVerdict,
    ) -> PartitionChecker<'a> {
        let expected = partition.batches.iter().cloned().enumerate();
        PartitionChecker {
            partition,
            allowed_damage,
            dump_tool_verdict: dump_verdict,
            expected_batches: expected.map(|(number, stored)| (Some(number), stored)).collect(),
            first_unassigned_offset: partition.end_offset(),
            max_timestamp: partition.batches.last().map_or(0, |last| last.base_timestamp),
            batches_appended: 0,
            is_first_run: true,
            must_be_read_only: allowed_damage.must_be_read_only,
        }
    }

    pub(super) fn id(&self) -> PartitionId {
        self.partition.id
    }

    /// Whether the partition must be read-only because the operator has not yet accepted a loss of
    /// data in its journal.
    pub(super) fn must_be_read_only(&self) -> bool {
        self.must_be_read_only
    }

    /// Records that the operator has accepted the loss in the journal.
    pub(super) fn mark_journal_loss_accepted(&mut self) {
        self.must_be_read_only = false;
    }

    /// Checks the partition in one engine run: reads everything, then appends a batch and reads it
    /// back. `dir` is the data directory, and `rng` picks the timestamps to look up.
    pub(super) fn check_after_startup(
        &mut self,
        client: &Client,
        dir: &Path,
        open_result: &PartitionOpenResult<'_>,
        rng: &mut Rng,
    ) -> Result<(), Violation> {
        let is_expected_journal_loss =
            |damage: &OpenDamage| self.must_be_read_only && *damage == OpenDamage::Journal;
        match open_result {
            PartitionOpenResult::Failed(error) => return self.check_open_failure(client, error),
            PartitionOpenResult::NotClean(report) if report.created => {
                return Err(format!("it restarted empty: {report:?}"));
            }
            PartitionOpenResult::NotClean(report)
                if self.allowed_damage.leaves_log_intact()
                    && !report.damage.iter().all(is_expected_journal_loss) =>
            {
                return Err(format!("its log is intact but was reported as corrupt: {report:?}"));
            }
            PartitionOpenResult::Clean | PartitionOpenResult::NotClean(_) => {
                self.check_journal_loss_is_reported(report_of(open_result))?
            }
            PartitionOpenResult::DeferredUntilFirstUse => {}
        }
        let read = self.read_to_end(client, 0)?;
        if self.is_first_run {
            self.check_agrees_with_dump_tool(open_result, &read)?;
        }
        self.check_missing_batches(dir, open_result, &read)?;
        for number in self.pick_batches_for_time_lookup(rng) {
            self.check_lookup_by_time(client, number, &read)?;
        }
        match self.must_be_read_only {
            true => self.check_read_only(client)?,
            false => self.check_append(client, &read)?,
        }
        self.is_first_run = false;
        Ok(())
    }

    /// Checks that the startup's report names the journal's losses.
    fn check_journal_loss_is_reported(&self, report: Option<&OpenReport>) -> Result<(), Violation> {
        let damage = report.map_or(&[][..], |report| &report.damage);
        let is_gap = |damage: &OpenDamage| matches!(damage, OpenDamage::JournaledBatches { .. });
        if self.is_first_run
            && self.allowed_damage.must_report_lost_journal_batches
            && !damage.iter().any(is_gap)
        {
            return Err(format!("lost journaled batches were not reported: {report:?}"));
        }
        let is_reported = damage.contains(&OpenDamage::Journal);
        match is_reported == self.must_be_read_only {
            true => Ok(()),
            false => {
                Err(format!("a doubt is due: {}; reported: {report:?}", self.must_be_read_only))
            }
        }
    }

    /// Checks that appends fail, because they might reuse the offsets of lost batches. The error
    /// must name the command that resolves this, and must persist after reopening the partition.
    fn check_read_only(&self, client: &Client) -> Result<(), Violation> {
        let id = self.partition.id;
        let is_refused = || match client.append(id, generate_batch(id, 0), Ack::Durable).wait() {
            Err(AppendError::Storage(error @ storage::AppendError::Poisoned(_)))
                if error.to_string().contains("corelog-broker losses") =>
            {
                Ok(())
            }
            other => Err(format!("batches may be lost, but an append returned {other:?}")),
        };
        is_refused()?;
        let _ = client.reopen_partition(id).wait();
        is_refused()
    }

    /// Checks the engine against `corelog-dump`. If the tool finds the partition clean, the engine
    /// must serve it completely. If the tool finds damage, the engine must report it too.
    fn check_agrees_with_dump_tool(
        &self,
        open_result: &PartitionOpenResult<'_>,
        read: &ReadResult,
    ) -> Result<(), Violation> {
        let missing = self
            .expected_batches
            .iter()
            .filter(|(_, stored)| !read.served_base_offsets.contains(&stored.base_offset));
        let missing = missing.count();
        let reported_corrupt = !read.corrupt_offset_ranges.is_empty();
        let reported = match open_result {
            PartitionOpenResult::Clean | PartitionOpenResult::DeferredUntilFirstUse => false,
            PartitionOpenResult::Failed(_) => true,
            PartitionOpenResult::NotClean(report) => {
                let has_skipped_files =
                    !(report.ignored.is_empty() && report.quarantined.is_empty());
                report.cut_bytes > 0 || !report.damage.is_empty() || has_skipped_files
            }
        };
        match &self.dump_tool_verdict {
            // A silent loss leaves no trace in the files, so `corelog-dump` cannot notice it.
            DumpVerdict::Clean if missing > 0 && !self.allowed_damage.may_lose_batches_silently => {
                Err(format!("corelog-dump reports it clean, but {missing} batches are not served"))
            }
            DumpVerdict::Clean if reported_corrupt => Err(format!(
                "corelog-dump reports it clean, but {:?} are reported as corrupt",
                read.corrupt_offset_ranges
            )),
            DumpVerdict::Damaged(what) if missing == 0 && !reported_corrupt && !reported => {
                Err(format!(
                    "corelog-dump reports that {what}, but the engine reports nothing: {:?}",
                    report_of(open_result)
                ))
            }
            _ => Ok(()),
        }
    }

    fn check_open_failure(&self, client: &Client, error: &ControlError) -> Result<(), Violation> {
        if let ControlError::Unavailable(Unavailable::PartitionFailed(failure)) = error
            && let FailureReason::Panicked(why) = &failure.reason
        {
            return Err(format!("it panicked: {why}"));
        }
        if !self.allowed_damage.may_fail_to_open {
            return Err(format!("it was not opened: {error}"));
        }
        match client.poll(self.partition.id, Poll::first()).wait() {
            Err(PollError::PartitionFailed(_)) => Ok(()),
            other => Err(format!("not opened, but a poll returned {other:?}")),
        }
    }

    fn expected_by_offset(&self) -> BTreeMap<u64, &StoredBatch> {
        self.expected_batches.iter().map(|(_, stored)| (stored.base_offset, stored)).collect()
    }

    /// Checks that every expected batch was served, or that its loss is allowed and was reported.
    /// Truncated batches are no longer expected afterwards.
    fn check_missing_batches(
        &mut self,
        dir: &Path,
        open_result: &PartitionOpenResult<'_>,
        read: &ReadResult,
    ) -> Result<(), Violation> {
        let reported_corrupt = &read.corrupt_offset_ranges;
        let served = &read.served_base_offsets;
        if self.allowed_damage.leaves_log_intact() && !reported_corrupt.is_empty() {
            return Err(format!(
                "its log is intact, but {reported_corrupt:?} were reported as corrupt"
            ));
        }
        let report = report_of(open_result);
        let mut truncated = BTreeSet::new();
        for (number, stored) in &self.expected_batches {
            let base = stored.base_offset;
            if served.contains(&base) {
                continue;
            }
            let is_damaged = number
                .is_some_and(|number| self.allowed_damage.damaged_batch_indexes.contains(&number));
            if reported_corrupt.iter().any(|gap| gap.start <= base && stored.end_offset <= gap.end)
            {
                match is_damaged {
                    true => continue,
                    false => return Err(format!("offset {base} is intact but was skipped")),
                }
            }
            let may_truncate = number
                .zip(self.allowed_damage.may_truncate_from_batch)
                .is_some_and(|(it, from)| it >= from);
            if !may_truncate || !self.is_first_run {
                return Err(format!("offset {base} is missing without a reported gap"));
            }
            if is_damaged && self.allowed_damage.may_lose_batches_silently {
                truncated.insert(base);
                continue;
            }
            let Some(report) = report.filter(|r| r.cut_bytes > 0 || !r.damage.is_empty()) else {
                return Err(format!("offset {base} was truncated without a report"));
            };
            if !is_damaged && !is_in_quarantine(dir, self.partition, stored) {
                return Err(format!(
                    "offset {base} was truncated without a copy in quarantine: {report:?}"
                ));
            }
            truncated.insert(base);
        }
        self.expected_batches.retain(|(_, stored)| !truncated.contains(&stored.base_offset));
        if !truncated.is_empty() {
            self.first_unassigned_offset = read.end_offset;
        }
        Ok(())
    }

    /// Returns the indices in `expected_batches` to look up by timestamp: those
    /// near the damage, the first, the last and some random ones.
    fn pick_batches_for_time_lookup(&self, rng: &mut Rng) -> BTreeSet<usize> {
        let Some(last) = self.expected_batches.len().checked_sub(1) else { return BTreeSet::new() };
        let damaged = self.allowed_damage.damaged_batch_indexes.iter().next().copied();
        let near = damaged.map_or(0..0, |damaged| damaged.saturating_sub(1)..damaged + 3);
        let drawn = (0..RANDOM_TIMESTAMP_LOOKUPS).map(|_| rng.below(last as u64 + 1) as usize);
        near.chain(drawn).chain([0, last]).map(|number| number.min(last)).collect()
    }

    /// Checks that a poll at a batch's exact timestamp finds the batch, or reports damage that may
    /// hide it.
    fn check_lookup_by_time(
        &self,
        client: &Client,
        batch_index: usize,
        read: &ReadResult,
    ) -> Result<(), Violation> {
        let stored = &self.expected_batches[batch_index].1;
        let poll = Poll::timestamp(stored.base_timestamp).max_bytes(1);
        match client.poll(self.partition.id, poll).wait() {
            Ok(records) if records.first_offset() == Some(stored.base_offset) => Ok(()),
            Err(PollError::Storage(storage::PollError::Corrupt { resume_offset, .. }))
                if !read.corrupt_offset_ranges.is_empty() =>
            {
                match resume_offset.is_none_or(|resume| resume > 0) {
                    true => Ok(()),
                    false => Err("a lookup by time resumes at 0".to_owned()),
                }
            }
            Err(PollError::Storage(storage::PollError::Io(_)))
                if self.allowed_damage.may_report_errors =>
            {
                Ok(())
            }
            other => {
                let time = stored.base_timestamp;
                let base = stored.base_offset;
                Err(format!("looked up by time {time}, offset {base}: {other:?}"))
            }
        }
    }

    fn check_append(&mut self, client: &Client, read: &ReadResult) -> Result<(), Violation> {
        let id = self.partition.id;
        let number = self.partition.batches.len() as u64 + self.batches_appended;
        let bytes = generate_batch(id, number);
        let appended = client.append(id, bytes.clone(), Ack::Durable).wait();
        let appended = appended.map_err(|error| format!("an append: {error}"))?;
        if appended.base_offset < self.first_unassigned_offset {
            let given = appended.base_offset;
            let end = self.first_unassigned_offset;
            return Err(format!("offset {given} was assigned twice, {end} is the end"));
        }
        if appended.base_timestamp <= self.max_timestamp {
            return Err(format!("time went back to {}", appended.base_timestamp));
        }
        self.batches_appended += 1;
        self.max_timestamp = appended.base_timestamp;
        self.first_unassigned_offset = appended.base_offset + u64::from(appended.message_count);
        self.expected_batches.push((
            None,
            StoredBatch {
                segment_base_offset: 0,
                position: 0,
                base_offset: appended.base_offset,
                end_offset: self.first_unassigned_offset,
                base_timestamp: appended.base_timestamp,
                bytes,
            },
        ));
        let again = self.read_to_end(client, read.end_offset)?;
        match again.served_base_offsets.contains(&appended.base_offset) {
            true => Ok(()),
            false => Err(format!("offset {} was appended, and not served", appended.base_offset)),
        }
    }

    /// Polls from `offset` to the end, and compares each batch with the one expected at its offset.
    fn read_to_end(&self, client: &Client, offset: u64) -> Result<ReadResult, Violation> {
        let id = self.partition.id;
        let expected = self.expected_by_offset();
        let mut reading = ReadResult { end_offset: offset, ..ReadResult::default() };
        loop {
            let at = reading.end_offset;
            let to = match client.poll(id, Poll::offset(at).max_bytes(MAX_POLL_BYTES)).wait() {
                Ok(records) if records.is_empty() => return Ok(reading),
                Ok(records) => {
                    let mut next = at;
                    for batch in records.batches() {
                        let batch = batch.map_err(|why| format!("served from {at} on: {why}"))?;
                        let base = batch.header().base_offset;
                        if base != next {
                            return Err(format!("{base} follows {next} without a reported gap"));
                        }
                        check_same_bytes(expected.get(&base).copied(), batch.bytes(), base)?;
                        next = base + u64::from(batch.header().message_count);
                        reading.served_base_offsets.insert(base);
                    }
                    reading.end_offset = records.next_offset();
                    continue;
                }
                Err(PollError::Storage(storage::PollError::Corrupt { resume_offset, .. })) => {
                    resume_offset
                }
                // The segment is unreadable and there is no resume offset, so skip to the next
                // known segment.
                Err(PollError::Storage(storage::PollError::Io(_)))
                    if self.allowed_damage.may_report_errors =>
                {
                    let next = expected
                        .values()
                        .find(|b| b.base_offset > at && b.segment_base_offset > at);
                    next.map(|batch| batch.segment_base_offset.min(batch.base_offset))
                }
                Err(error) => return Err(format!("a poll at {at}: {error}")),
            };
            if to.is_some_and(|to| to <= at) {
                return Err(format!("damage at {at} has the invalid resume offset {to:?}"));
            }
            reading.corrupt_offset_ranges.push(at..to.unwrap_or(u64::MAX));
            let Some(to) = to else { return Ok(reading) };
            reading.end_offset = to;
        }
    }
}

fn report_of<'a>(open_result: &PartitionOpenResult<'a>) -> Option<&'a OpenReport> {
    match open_result {
        PartitionOpenResult::NotClean(report) => Some(report),
        _ => None,
    }
}

/// Checks that a served batch equals the expected one. The header is skipped for batches that the
/// checker appended, because the engine has stamped it since.
fn check_same_bytes(
    expected: Option<&StoredBatch>,
    bytes: &[u8],
    base: u64,
) -> Result<(), Violation> {
    let Some(expected) = expected else {
        return Err(format!("a batch at offset {base} is served unexpectedly"));
    };
    let is_same = match BatchHeader::parse(&expected.bytes).map(|header| header.base_timestamp) {
        Ok(time) if time == expected.base_timestamp => expected.bytes == bytes,
        _ => expected.bytes[BATCH_HEADER_LEN..] == bytes[BATCH_HEADER_LEN..],
    };
    match is_same {
        true => Ok(()),
        false => Err(format!("the batch at offset {base} is served with different bytes")),
    }
}

/// Whether a file in quarantine holds the batch at its original position.
fn is_in_quarantine(dir: &Path, partition: &ReferencePartition, stored: &StoredBatch) -> bool {
    let dir = dir.join(&partition.dir).join("quarantine");
    let log = corelog_format::segment_file_name(stored.segment_base_offset);
    std::fs::read_dir(dir).into_iter().flatten().flatten().any(|entry| {
        let name = entry.file_name().into_string().unwrap_or_default();
        let Some(rest) = name.strip_prefix(&log) else { return false };
        let from =
            rest.strip_prefix(".from-").and_then(|rest| rest.split('.').next()?.parse().ok());
        let at = stored.position.checked_sub(from.unwrap_or(0));
        let bytes = std::fs::read(entry.path()).unwrap_or_default();
        let held = at.and_then(|at| bytes.get(at as usize..)?.get(..stored.bytes.len()));
        held == Some(&stored.bytes[..])
    })
}
