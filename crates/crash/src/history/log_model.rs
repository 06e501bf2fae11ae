//! The model of one partition: which batches may, must and must not be in its log.

use std::collections::{BTreeMap, HashMap};
use std::fmt;

use corelog::{Ack, Appended, PartitionId};

use super::LOST_ACK_REPORT_PHRASE;
use super::{Crash, Violation, effective_ack_level};
use crate::batch_generator::{BatchGenerator, BatchKey, IdentifiedBatch, Mismatch};
use crate::ledger::Event;

/// The known state of a submitted batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum BatchState {
    /// No response has arrived yet.
    Pending,
    /// The append failed, and the batch may or may not be stored.
    Failed,
    /// In the log, at this base offset.
    Stored(u64),
    /// Rejected, or lost in a crash. The batch must never be read.
    Absent,
}

#[derive(Debug, Clone)]
struct Submission {
    /// The batch's index in the order of submission.
    submission_index: u64,
    level: Ack,
    state: BatchState,
    /// An exclusive upper bound for the batch's offset. It is set to the log's end at the first
    /// recovery after the submission, because a batch that survived the crash must lie below that
    /// end. Until then it is `u64::MAX`.
    offset_limit: u64,
}

/// A batch that was acknowledged or read, and so is known to be in the log.
#[derive(Debug, Clone, Copy)]
struct LoggedBatch {
    key: BatchKey,
    /// The offset after the last message.
    end: u64,
    time: u64,
}

/// Everything that is known about one partition.
#[derive(Debug, Clone)]
pub(super) struct LogModel {
    id: PartitionId,
    generator: BatchGenerator,
    enforce_fsync: bool,
    submissions: HashMap<BatchKey, Submission>,
    submission_count: u64,
    /// The keys submitted in this run. `unverified_batches_of_earlier_runs` holds the keys of
    /// earlier runs whose data has not been verified since their crash.
    batches_submitted_in_current_run: Vec<BatchKey>,
    unverified_batches_of_earlier_runs: Vec<BatchKey>,
    /// The batches that were acknowledged or read, by base offset.
    batches_by_offset: BTreeMap<u64, LoggedBatch>,
    /// Everything below this offset must survive a kill. Everything below `durable_end` must
    /// survive a power cut.
    written_end: u64,
    durable_end: u64,
    /// The log's end at the last startup. `max_timestamp_at_open` is the highest timestamp assigned
    /// before that startup.
    end_offset_at_open: u64,
    max_timestamp_at_open: u64,
    max_timestamp: u64,
}

/// A violated guarantee, without the context that `into_violation` adds.
#[derive(Debug)]
pub(super) struct LogViolation {
    offset: Option<u64>,
    expected: String,
    found: String,
}

impl LogViolation {
    pub(super) fn new(expected: impl fmt::Display, found: impl fmt::Display) -> LogViolation {
        LogViolation { offset: None, expected: expected.to_string(), found: found.to_string() }
    }

    pub(super) fn at_offset(
        offset: u64,
        expected: impl fmt::Display,
        found: impl fmt::Display,
    ) -> LogViolation {
        LogViolation { offset: Some(offset), ..LogViolation::new(expected, found) }
    }

    pub(super) fn into_violation(self, id: PartitionId, context: Violation) -> Violation {
        let LogViolation { offset, expected, found } = self;
        Violation { partition: Some(id), offset, expected, found, ..context }
    }
}

impl LogModel {
    pub(super) fn new(id: PartitionId, generator: BatchGenerator, enforce_fsync: bool) -> LogModel {
        LogModel {
            id,
            generator,
            enforce_fsync,
            submissions: HashMap::new(),
            submission_count: 0,
            batches_submitted_in_current_run: Vec::new(),
            unverified_batches_of_earlier_runs: Vec::new(),
            batches_by_offset: BTreeMap::new(),
            written_end: 0,
            durable_end: 0,
            end_offset_at_open: 0,
            max_timestamp_at_open: 0,
            max_timestamp: 0,
        }
    }

    pub(super) fn known_end_offset(&self) -> u64 {
        self.batches_by_offset.last_key_value().map_or(0, |(_, known)| known.end)
    }

    pub(super) fn highest_sequence_number(&self, producer: u32) -> Option<u64> {
        let own = self.submissions.keys().filter(|key| key.producer == producer);
        own.map(|key| key.number).max()
    }

    /// Returns this partition's part of [`super::History::export_events`].
    pub(super) fn export_events(&self) -> Vec<Event> {
        let partition = self.id;
        let level = Ack::Durable;
        let mut exported: Vec<_> = self
            .submissions
            .iter()
            .filter(|(_, submission)| submission.state != BatchState::Absent)
            .collect();
        exported.sort_by_key(|(_, submission)| submission.submission_index);
        let submitted =
            exported.iter().map(|(key, _)| Event::AppendSubmitted { partition, key: **key, level });
        let acked = self.batches_by_offset.iter().map(|(base, known)| {
            let LoggedBatch { key, end, time } = *known;
            let message_count = (end - base) as u32;
            let appended = Appended { base_offset: *base, base_timestamp: time, message_count };
            Event::AppendAcked { partition, key, level, appended }
        });
        submitted.chain(acked).collect()
    }

    pub(super) fn record_submission(
        &mut self,
        key: BatchKey,
        level: Ack,
    ) -> Result<(), LogViolation> {
        let level = effective_ack_level(self.enforce_fsync, level);
        let submission = Submission {
            submission_index: self.submission_count,
            level,
            state: BatchState::Pending,
            offset_limit: u64::MAX,
        };
        match self.submissions.insert(key, submission) {
            None => self.batches_submitted_in_current_run.push(key),
            Some(Submission { state: BatchState::Absent, .. }) => {}
            Some(earlier) => {
                return Err(LogViolation::new(
                    "a harness that submits no batch twice",
                    format!("{earlier:?}"),
                ));
            }
        }
        self.submission_count += 1;
        Ok(())
    }

    pub(super) fn record_ack(
        &mut self,
        key: BatchKey,
        appended: Appended,
    ) -> Result<(), LogViolation> {
        let Appended { base_offset: base, base_timestamp: time, message_count } = appended;
        let Some(submission) = self.submissions.get_mut(&key) else {
            return Err(LogViolation::at_offset(
                base,
                "a response to a submitted batch",
                format!("{key:?}"),
            ));
        };
        if submission.state != BatchState::Pending {
            let found = format!("another one to {key:?}, which is {:?}", submission.state);
            return Err(LogViolation::at_offset(base, "one response per submitted batch", found));
        }
        submission.state = BatchState::Stored(base);
        let level = submission.level;
        let end = base + u64::from(message_count);
        if base < self.end_offset_at_open {
            let expected = format!("new offsets, from {} on", self.end_offset_at_open);
            return Err(LogViolation::at_offset(
                base,
                expected,
                format!("the response to {key:?}"),
            ));
        }
        if time <= self.max_timestamp_at_open {
            let expected =
                format!("a time after {}, which was assigned earlier", self.max_timestamp_at_open);
            return Err(LogViolation::at_offset(
                base,
                expected,
                format!("{time} in the response to {key:?}"),
            ));
        }
        self.insert_acked_batch(base, LoggedBatch { key, end, time })?;
        self.record_ack_level_reached(end, level);
        Ok(())
    }

    /// Adds an acknowledged batch, and checks its offsets and timestamp against its neighbours.
    /// Acknowledgements may be recorded in any order.
    fn insert_acked_batch(&mut self, base: u64, known: LoggedBatch) -> Result<(), LogViolation> {
        let before = self.batches_by_offset.range(..=base).next_back();
        let after = self.batches_by_offset.range(base + 1..).next();
        for (at, other) in before.into_iter().chain(after) {
            let apart = if *at < base { other.end <= base } else { *at >= known.end };
            let in_order = (*at < base) == (other.time < known.time);
            if !(apart && in_order) || *at == base {
                let found = format!("{known:?} there, beside {other:?} at {at}");
                return Err(LogViolation::at_offset(
                    base,
                    "unique offsets and ordered timestamps",
                    found,
                ));
            }
        }
        self.max_timestamp = self.max_timestamp.max(known.time);
        self.batches_by_offset.insert(base, known);
        Ok(())
    }

    pub(super) fn record_rejection(&mut self, key: BatchKey) -> Result<(), LogViolation> {
        self.set_pending_batch_state(key, BatchState::Absent)
    }

    pub(super) fn record_failure(&mut self, key: BatchKey) -> Result<(), LogViolation> {
        self.set_pending_batch_state(key, BatchState::Failed)
    }

    fn set_pending_batch_state(
        &mut self,
        key: BatchKey,
        state: BatchState,
    ) -> Result<(), LogViolation> {
        match self.submissions.get_mut(&key) {
            Some(submission) if submission.state == BatchState::Pending => {
                submission.state = state;
                Ok(())
            }
            other => Err(LogViolation::new(format!("{key:?} to be open"), format!("{other:?}"))),
        }
    }

    pub(super) fn record_ack_level_reached(&mut self, end: u64, level: Ack) {
        let level = effective_ack_level(self.enforce_fsync, level);
        if level >= Ack::Written {
            self.written_end = self.written_end.max(end);
        }
        if level == Ack::Durable {
            self.durable_end = self.durable_end.max(end);
        }
    }

    /// Polls of an `enforce_fsync` topic only return durable data, so everything served must
    /// survive a power cut.
    pub(super) fn record_polled_up_to(&mut self, end: u64) {
        if self.enforce_fsync {
            self.record_ack_level_reached(end, Ack::Durable);
        }
    }

    /// After a clean shutdown, everything is durable.
    pub(super) fn record_clean_shutdown(&mut self) {
        self.record_ack_level_reached(self.known_end_offset(), Ack::Durable);
    }

    pub(super) fn record_crash(&mut self, crash: Crash) {
        if crash == Crash::PowerCut {
            self.written_end = self.durable_end;
        }
    }

    /// Checks and records a batch that was read. It must start at `next`, where the previous batch
    /// ended.
    fn check_read_batch(
        &mut self,
        next: u64,
        stored: &IdentifiedBatch,
    ) -> Result<LoggedBatch, LogViolation> {
        let IdentifiedBatch { key, header } = *stored;
        let base = header.base_offset;
        if base != next {
            return Err(LogViolation::at_offset(
                next,
                "dense offsets",
                format!("{key:?} at offset {base}"),
            ));
        }
        let known = LoggedBatch {
            key,
            end: base + u64::from(header.message_count),
            time: header.base_timestamp,
        };
        for (at, acked) in self.batches_by_offset.range(base..known.end) {
            if (*at, acked.key, acked.end) != (base, key, known.end) {
                let expected = format!("{acked:?}, as acknowledged");
                return Err(LogViolation::at_offset(
                    *at,
                    expected,
                    format!("{known:?} at offset {base}"),
                ));
            }
            if acked.time != known.time {
                let expected = format!("{key:?} of time {}, as acknowledged", acked.time);
                return Err(LogViolation::at_offset(
                    base,
                    expected,
                    format!("time {}", known.time),
                ));
            }
        }
        let Some(submission) = self.submissions.get_mut(&key) else {
            return Err(LogViolation::at_offset(
                base,
                "a submitted batch",
                format!("{key:?}, which was never submitted"),
            ));
        };
        if base >= submission.offset_limit {
            let expected = format!("{key:?} below {} or nowhere", submission.offset_limit);
            return Err(LogViolation::at_offset(
                base,
                expected,
                "the batch, although it was lost in a crash",
            ));
        }
        match submission.state {
            BatchState::Pending | BatchState::Failed => submission.state = BatchState::Stored(base),
            BatchState::Stored(at) if at == base => {}
            BatchState::Stored(at) => {
                let found = format!("it at {base} as well");
                return Err(LogViolation::at_offset(
                    base,
                    format!("{key:?} at offset {at} only"),
                    found,
                ));
            }
            BatchState::Absent => {
                let found = format!("{key:?}, which was rejected, or missing after a crash");
                return Err(LogViolation::at_offset(
                    base,
                    "no batch that was rejected or lost",
                    found,
                ));
            }
        }
        self.max_timestamp = self.max_timestamp.max(known.time);
        self.batches_by_offset.insert(base, known);
        Ok(known)
    }

    /// Records that the log ends at `end` after recovery. Its contents are verified later.
    pub(super) fn record_recovery(&mut self, end: u64) -> Result<(), LogViolation> {
        self.set_recovered_end(end)?;
        for key in self.batches_submitted_in_current_run.drain(..) {
            self.submissions.get_mut(&key).expect("the batch was submitted").offset_limit = end;
            self.unverified_batches_of_earlier_runs.push(key);
        }
        Ok(())
    }

    /// Runs the final checks once the whole log has been read, up to `end`.
    fn finish_verification(&mut self, end: u64) -> Result<(), LogViolation> {
        self.check_no_gaps_in_producer_sequences(end)?;
        self.set_recovered_end(end)?;
        for key in self
            .batches_submitted_in_current_run
            .drain(..)
            .chain(self.unverified_batches_of_earlier_runs.drain(..))
        {
            let submission = self.submissions.get_mut(&key).expect("the batch was submitted");
            if let BatchState::Pending | BatchState::Failed = submission.state {
                submission.state = BatchState::Absent;
            }
        }
        Ok(())
    }

    /// Checks that a recovered log that ends at `end` has lost nothing guaranteed. Batches above
    /// `end` are lost for good, and the rest is durable from now on.
    fn set_recovered_end(&mut self, end: u64) -> Result<(), LogViolation> {
        if end < self.written_end {
            let kept = self.written_end;
            let lost = self.batches_by_offset.range(end..).find(|(_, known)| known.end <= kept);
            let lost = lost.map_or(String::new(), |(_, known)| format!(", {:?} first", known.key));
            let expected = format!("everything below {kept}, {LOST_ACK_REPORT_PHRASE}{lost}");
            return Err(LogViolation::at_offset(end, expected, format!("the log ends at {end}")));
        }
        for (_, known) in self.batches_by_offset.split_off(&end) {
            self.submissions.get_mut(&known.key).expect("the batch was submitted").state =
                BatchState::Absent;
        }
        self.written_end = end;
        self.durable_end = end;
        self.end_offset_at_open = end;
        self.max_timestamp_at_open = self.max_timestamp;
        Ok(())
    }

    /// Checks that each producer has lost only a suffix of its batches. The order of batches is
    /// fixed at submission. So if a batch is stored, each earlier batch of its producer must be
    /// stored too, unless that append was rejected or failed.
    fn check_no_gaps_in_producer_sequences(&self, end: u64) -> Result<(), LogViolation> {
        let mut last: HashMap<u32, (u64, u64)> = HashMap::new();
        for key in &self.batches_submitted_in_current_run {
            if let Submission { submission_index: order, state: BatchState::Stored(base), .. } =
                self.submissions[key]
                && base < end
            {
                let seen = last.entry(key.producer).or_insert((order, base));
                *seen = (*seen).max((order, base));
            }
        }
        for key in &self.batches_submitted_in_current_run {
            let Submission { submission_index: order, state, .. } = self.submissions[key];
            if let Some((later, base)) = last.get(&key.producer)
                && state == BatchState::Pending
                && order < *later
            {
                let expected = format!("{key:?} before it, which was submitted earlier");
                return Err(LogViolation::at_offset(
                    *base,
                    expected,
                    "a batch from the middle is missing",
                ));
            }
        }
        Ok(())
    }
}

/// Checks a partition's log against the history, batch by batch from the first offset to the end.
#[must_use = "`finish` says whether all is there"]
pub struct LogVerifier<'a> {
    log: &'a mut LogModel,
    violation_template: Violation,
    next_offset: u64,
    last_timestamp: u64,
    /// For each producer, the submission index of the batch that was read last.
    last_submission_index_by_producer: HashMap<u32, u64>,
    batches_checked: u64,
}

impl<'a> LogVerifier<'a> {
    pub(super) fn new(log: &'a mut LogModel, context: Violation) -> LogVerifier<'a> {
        LogVerifier {
            log,
            violation_template: context,
            next_offset: 0,
            last_timestamp: 0,
            last_submission_index_by_producer: HashMap::new(),
            batches_checked: 0,
        }
    }

    /// Returns the offset at which the next batch must begin.
    pub fn next_offset(&self) -> u64 {
        self.next_offset
    }

    /// Checks the next batch, given as its stored bytes.
    ///
    /// # Errors
    /// The history does not allow this batch at this offset.
    pub fn check_batch(&mut self, bytes: &[u8]) -> Result<IdentifiedBatch, Violation> {
        let id = self.log.id;
        self.check_batch_and_advance(bytes)
            .map_err(|fault| fault.into_violation(id, self.violation_template.clone()))
    }

    fn check_batch_and_advance(&mut self, bytes: &[u8]) -> Result<IdentifiedBatch, LogViolation> {
        let next = self.next_offset;
        let stored = self.log.generator.identify_and_verify(self.log.id, bytes);
        let stored = stored.map_err(|Mismatch { expected, found }| {
            LogViolation::at_offset(next, expected, found)
        })?;
        let known = self.log.check_read_batch(next, &stored)?;
        if known.time <= self.last_timestamp {
            let expected = format!("a time after {}, of the batch before", self.last_timestamp);
            return Err(LogViolation::at_offset(next, expected, known.time));
        }
        let order = self.log.submissions[&known.key].submission_index;
        if let Some(last) = self.last_submission_index_by_producer.insert(known.key.producer, order)
            && last >= order
        {
            let found = format!("{:?} after one that was submitted later", known.key);
            return Err(LogViolation::at_offset(next, "the order of each producer", found));
        }
        (self.next_offset, self.last_timestamp) = (known.end, known.time);
        self.batches_checked += 1;
        Ok(stored)
    }

    /// Ends the verification. `end` is the log's end according to the engine. From now on, every
    /// batch that was read must survive, and all others count as lost. Returns the number of
    /// batches.
    ///
    /// # Errors
    /// A guaranteed batch is missing.
    pub fn finish(self, end: u64) -> Result<u64, Violation> {
        let id = self.log.id;
        let fault = match self.next_offset == end {
            true => self.log.finish_verification(end).err(),
            false => Some(LogViolation::at_offset(
                self.next_offset,
                format!("more batches, up to {end}"),
                "none",
            )),
        };
        fault.map_or(Ok(self.batches_checked), |fault| {
            Err(fault.into_violation(id, self.violation_template))
        })
    }
}
