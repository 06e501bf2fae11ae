//! The logs that a replica may have, given its requests and responses. The model does not include
//! files.
//!
//! Requests take effect in order. One with an unknown outcome forks the set of possible logs;
//! reading the whole log after recovery reduces the set to one again.

use std::collections::{BTreeSet, VecDeque};
use std::fmt;
use std::ops::Range;
use std::rc::Rc;

use corelog_storage::{Ack, Cut, From, LogBounds};

use super::CheckResult;
use super::calls::SuccessReply;
use super::requests::{Batch, Request};
use crate::batches::message_id;

/// The offsets and content that a read returned.
pub(super) struct ReadResult {
    pub(super) offsets: Range<u64>,
    pub(super) content: ReadContent,
}

pub(super) enum ReadContent {
    /// Whole batches, as stored.
    Batches(Vec<u8>),
    /// The ids of the messages that a poll returned.
    MessageIds(Vec<u128>),
    /// The last batches of a backup whose earlier ones may be evicted or missing.
    LastBatchesOfBackup(Vec<u8>),
    MissingOffsets,
}

impl fmt::Debug for ReadResult {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "offsets {:?}", self.offsets)
    }
}

/// One possible log.
#[derive(Debug, Clone, Default)]
pub(super) struct LogModel {
    /// The batches from `initial_start` to `end`. Trimmed batches are kept, because a read that was
    /// sent after a trim may run before it and still return them.
    pub(super) batches: Vec<Rc<Batch>>,
    /// The start after the last recovery or reset.
    pub(super) initial_start: u64,
    /// The highest start that was acknowledged.
    pub(super) start: u64,
    /// The highest offset up to which a trim was requested.
    trim_to: u64,
    pub(super) visible: u64,
    pub(super) end: u64,
    /// Recovery must find the batches below this offset, unless the power is cut.
    written: u64,
    /// Recovery must always find the batches below this offset.
    durable: u64,
    /// An interrupted truncation or reset may have removed the written batches in this range.
    interrupted_truncation: Range<u64>,
    /// Offsets that may be unreadable. `expect_offsets` added them to the log without their
    /// batches, which must still be fetched from a peer.
    pub(super) holes: BTreeSet<u64>,
}

impl LogModel {
    /// The log after `request`, or `None` if the request must be refused.
    pub(super) fn after_request(&self, request: &Request) -> Option<LogModel> {
        let mut log = self.clone();
        match *request {
            Request::Append(ref batch, _) if batch.offsets.start != self.end => return None,
            Request::Append(ref batch, _) => {
                log.end = batch.offsets.end;
                log.batches.push(Rc::clone(batch));
            }
            Request::TruncateOrReset(Cut::Truncate(to) | Cut::Reset(to))
                if to < self.visible.min(self.end).max(self.start) =>
            {
                return None;
            }
            Request::TruncateOrReset(Cut::Truncate(end)) if !self.is_batch_boundary(end) => {
                return None;
            }
            Request::TruncateOrReset(Cut::Truncate(end)) => {
                log.batches.retain(|batch| batch.offsets.end <= end);
                log.holes.retain(|offset| *offset < end);
                log = LogModel { end, written: end, durable: end, ..log };
            }
            Request::TruncateOrReset(Cut::Reset(at)) => {
                log = LogModel::new_fully_durable(at..at, Vec::new(), self.visible)
            }
            Request::ExpectOffsets { start, ref missing } => {
                log.batches.extend_from_slice(missing);
                log.end = missing.last().map_or(self.end, |last| last.offsets.end);
                log.holes.extend((start..self.start).chain(self.end..log.end));
                if start < self.start {
                    (log.start, log.trim_to) = (start, 0);
                }
                if (log.start, log.end) != (self.start, self.end) {
                    (log.written, log.durable) = (log.end, log.end);
                }
            }
            Request::SetVisible(end) => log.visible = log.visible.max(end),
            Request::Trim(up_to) => log.trim_to = log.trim_to.max(up_to),
            Request::Poll(_) | Request::ReadBatches(_) | Request::Snapshot => {}
        }
        Some(log)
    }

    fn new_fully_durable(
        Range { start, end }: Range<u64>,
        batches: Vec<Rc<Batch>>,
        visible: u64,
    ) -> LogModel {
        let initial_start = start;
        let written = end;
        let durable = end;
        LogModel {
            batches,
            initial_start,
            start,
            visible,
            end,
            written,
            durable,
            ..LogModel::default()
        }
    }

    /// The logs that `request` may leave if its outcome is unknown.
    fn possible_states_after(mut self, request: &Request) -> Vec<LogModel> {
        let Some(after) = self.after_request(request) else { return vec![self] };
        let kept = match *request {
            Request::Append(..) | Request::ExpectOffsets { .. } => return vec![self, after],
            Request::TruncateOrReset(Cut::Truncate(end)) => end,
            Request::TruncateOrReset(Cut::Reset(_)) => self.initial_start,
            _ => return vec![after],
        };
        self.interrupted_truncation = kept..self.written;
        (self.written, self.durable) = (self.written.min(kept), self.durable.min(kept));
        vec![self, after]
    }

    /// True if `request` truncates inside a batch that the replica may never have seen.
    pub(super) fn truncates_inside_missing_batch(&self, request: &Request) -> bool {
        matches!(request, Request::TruncateOrReset(Cut::Truncate(end)) if self.holes.contains(end) && !self.is_batch_boundary(*end))
    }

    fn is_batch_boundary(&self, offset: u64) -> bool {
        offset == self.end || self.batches.iter().any(|batch| batch.offsets.start == offset)
    }

    /// Returns the highest offset to which a trim may move the start.
    fn highest_allowed_start(&self) -> u64 {
        self.trim_to.min(self.visible).max(self.initial_start)
    }

    fn overlapping_batches(&self, offsets: &Range<u64>) -> impl Iterator<Item = &Rc<Batch>> {
        let overlaps = |it: &Range<u64>| it.start < offsets.end && offsets.start < it.end;
        self.batches.iter().filter(move |batch| overlaps(&batch.offsets))
    }

    /// Whether the read's result matches a part of this log that the reader is allowed to see.
    fn matches_read_result(&self, ReadResult { offsets, content }: &ReadResult) -> bool {
        let mut batches = self.overlapping_batches(offsets);
        match content {
            ReadContent::MissingOffsets => {
                offsets.clone().all(|offset| self.holes.contains(&offset))
            }
            ReadContent::Batches(bytes) | ReadContent::LastBatchesOfBackup(bytes) => {
                let rest =
                    batches.try_fold(&bytes[..], |rest, it| rest.strip_prefix(&it.bytes[..]));
                self.is_batch_boundary(offsets.start)
                    && self.is_batch_boundary(offsets.end)
                    && rest.is_some_and(<[u8]>::is_empty)
            }
            ReadContent::MessageIds(ids) => {
                let expected = batches.flat_map(|batch| {
                    let wanted = batch.offsets.clone().enumerate();
                    let wanted = wanted.filter(|(_, offset)| offsets.contains(offset));
                    wanted.map(|(index, _)| message_id(batch.id, index))
                });
                offsets.end <= self.visible
                    && ids.len() as u64 == offsets.end - offsets.start
                    && expected.eq(ids.iter().copied())
            }
        }
    }

    /// Whether `request` may return `read` from this log.
    fn is_valid_read_result_for(&self, request: &Request, read: &ReadResult) -> bool {
        let (from, limit) = match *request {
            Request::Poll(query) => (query.from, self.visible),
            Request::ReadBatches(query) => (query.from, u64::MAX),
            _ => (From::First, u64::MAX),
        };
        let latest = match from {
            _ if matches!(
                read.content,
                ReadContent::LastBatchesOfBackup(_) | ReadContent::MissingOffsets
            ) =>
            {
                u64::MAX
            }
            From::Offset(offset) => offset.max(self.highest_allowed_start()),
            From::First => self.highest_allowed_start(),
            _ => u64::MAX,
        };
        match (read.offsets.is_empty(), from) {
            (true, _) => latest >= self.durable.min(limit),
            (false, From::Offset(offset)) if read.offsets.end <= offset => false,
            (false, _) => read.offsets.start <= latest && self.matches_read_result(read),
        }
    }
}

/// A trim can take effect before an earlier append of its group is readable. A read then finds nothing,
/// at a new start that was also the end of the log.
fn is_empty_because_trim_preceded_append(states: &[LogModel], read: &ReadResult) -> bool {
    let position = read.offsets.start;
    let mut from_that_end = states.iter().skip_while(|log| log.durable != position);
    read.offsets.is_empty()
        && from_that_end.next().is_some_and(|log| log.start < position)
        && from_that_end.any(|log| log.start == position)
}

#[derive(Default)]
pub(super) struct Oracle {
    enforce_fsync: bool,
    possible_logs: Vec<LogModel>,
    /// Requests without a response, oldest first.
    pending: VecDeque<Request>,
    /// Every state that the log may have had while the current group of pipelined requests ran:
    /// those before the first request, followed by those after each response.
    log_states_during_pipelined_requests: Vec<LogModel>,
    /// The reads among the current pipelined requests, each with an index into
    /// `log_states_during_pipelined_requests`. A read's result must match the state at that index
    /// or a later one.
    unchecked_reads_with_state_index: Vec<(usize, Request, ReadResult)>,
}

impl Oracle {
    pub(super) fn new(enforce_fsync: bool) -> Self {
        Oracle { enforce_fsync, possible_logs: vec![LogModel::default()], ..Oracle::default() }
    }

    /// Returns the only possible log. Valid only if no request has an unknown outcome.
    pub(super) fn only_possible_log(&self) -> &LogModel {
        &self.possible_logs[0]
    }

    /// Returns the highest offset below which any possible log has made its messages visible to
    /// polls.
    pub(super) fn highest_visible_end(&self) -> u64 {
        self.possible_logs.iter().map(|log| log.visible).max().unwrap_or(0)
    }

    /// The offset from which no possible log has a hole.
    pub(super) fn end_of_missing_offsets(&self) -> u64 {
        self.possible_logs
            .iter()
            .filter_map(|log| log.holes.last())
            .max()
            .map_or(0, |last| last + 1)
    }

    /// True if `offset` is visible and retained, and no pending request deletes anything.
    pub(super) fn must_retain_offset(&self, offset: u64) -> bool {
        (self.only_possible_log().start..self.only_possible_log().visible).contains(&offset)
            && !self
                .pending
                .iter()
                .any(|it| matches!(it, Request::TruncateOrReset(_) | Request::Trim(_)))
    }

    /// Records that all holes are filled, so every offset must be readable from now on.
    pub(super) fn record_missing_offsets_repaired(&mut self) {
        self.possible_logs.iter_mut().for_each(|log| log.holes.clear());
    }

    pub(super) fn oldest_pending(&self) -> Option<&Request> {
        self.pending.front()
    }

    pub(super) fn record_request(&mut self, request: Request) {
        if self.pending.is_empty() {
            self.log_states_during_pipelined_requests.clone_from(&self.possible_logs);
        }
        self.pending.push_back(request);
    }

    /// Maps each possible log to its successors under the oldest pending request.
    fn apply_oldest_pending_request<I: IntoIterator<Item = LogModel>>(
        &mut self,
        next: impl Fn(LogModel, &Request) -> I,
    ) -> CheckResult {
        let request = self.pending.pop_front().expect("a response has a request");
        let logs = self.possible_logs.iter().flat_map(|log| next(log.clone(), &request));
        let logs: Vec<LogModel> = logs.collect();
        if logs.is_empty() {
            return Err(format!(
                "the response to {request:?} is wrong for {:?}",
                self.possible_logs
            ));
        }
        self.log_states_during_pipelined_requests.extend_from_slice(&logs);
        self.possible_logs = logs;
        Ok(())
    }

    /// Records that the oldest pending request succeeded.
    pub(super) fn record_success(&mut self, reply: SuccessReply) -> CheckResult {
        let enforce_fsync = self.enforce_fsync;
        let index = self.log_states_during_pipelined_requests.len();
        let request = self.pending[0].clone();
        self.apply_oldest_pending_request(|log, request| {
            let mut log = log.after_request(request)?;
            match (request, &reply) {
                (Request::Append(_, ack), _) if enforce_fsync || *ack == Ack::Durable => {
                    (log.written, log.durable) = (log.end, log.end);
                }
                (Request::Append(_, Ack::Written), _) => log.written = log.end,
                (
                    Request::TruncateOrReset(_) | Request::ExpectOffsets { .. },
                    SuccessReply::Bounds(bounds),
                ) if bounds.end != log.end => {
                    return None;
                }
                (Request::ExpectOffsets { .. }, SuccessReply::Bounds(bounds))
                    if bounds.start != log.start =>
                {
                    return None;
                }
                (Request::Snapshot, SuccessReply::Read(read)) => {
                    log.durable = log.durable.max(read.offsets.end.min(log.end));
                    log.written = log.written.max(log.durable);
                }
                (_, SuccessReply::Trimmed { start, .. }) => log.start = log.start.max(*start),
                _ => {}
            }
            Some(log)
        })?;
        if let SuccessReply::Read(read) = reply {
            // An empty result may match any state since the first pipelined request (index 0),
            // because earlier appends may still have been in flight when the read began.
            self.unchecked_reads_with_state_index.push((
                if read.offsets.is_empty() { 0 } else { index },
                request,
                read,
            ));
        }
        Ok(())
    }

    /// Records that the oldest pending request was refused as invalid.
    pub(super) fn record_refusal_as_invalid(&mut self) -> CheckResult {
        self.apply_oldest_pending_request(|log, request| {
            log.after_request(request).is_none().then_some(log)
        })
    }

    /// Records that the oldest pending request failed and changed nothing.
    pub(super) fn record_failure_without_effect(&mut self) -> CheckResult {
        self.apply_oldest_pending_request(|log, _| Some(log))
    }

    /// Records that the oldest pending request may or may not have taken effect.
    pub(super) fn record_unknown_outcome(&mut self) -> CheckResult {
        self.apply_oldest_pending_request(LogModel::possible_states_after)
    }

    /// Checks the reads and trims of a group of pipelined requests. A request that has no response
    /// yet counts as having an unknown outcome.
    pub(super) fn check_pipelined_reads_and_trims(&mut self) -> CheckResult {
        while !self.pending.is_empty() {
            self.record_unknown_outcome()?;
        }
        for (index, request, read) in self.unchecked_reads_with_state_index.drain(..) {
            let logs = &self.log_states_during_pipelined_requests[index..];
            if !logs.iter().any(|log| log.is_valid_read_result_for(&request, &read))
                && !is_empty_because_trim_preceded_append(logs, &read)
            {
                return Err(format!("{request:?} returned {read:?}, which is wrong for {logs:?}"));
            }
        }
        match self.possible_logs.iter().any(|log| log.start <= log.highest_allowed_start()) {
            true => Ok(()),
            false => Err(format!("a trim removed too much of {:?}", self.possible_logs)),
        }
    }

    pub(super) fn record_crash(&mut self, is_power_cut: bool) -> CheckResult {
        self.check_pipelined_reads_and_trims()?;
        for log in self.possible_logs.iter_mut().filter(|_| is_power_cut) {
            log.written = log.durable;
        }
        Ok(())
    }

    /// Checks the batches that recovery found, which are durable from now on. The visible end
    /// survives only if the partition was reopened in place. Returns true if a truncation or reset
    /// stopped halfway.
    pub(super) fn recover_and_detect_partial_truncation(
        &mut self,
        bounds: LogBounds,
        read: &[ReadResult],
        is_in_place: bool,
    ) -> CheckResult<bool> {
        let LogBounds { start, end, .. } = bounds;
        let fits = |log: &&LogModel| {
            (log.start..=log.highest_allowed_start()).contains(&start)
                && end >= log.written
                && log.is_batch_boundary(start)
                && log.is_batch_boundary(end)
                && read.iter().all(|part| log.matches_read_result(part))
        };
        let Some(log) = self.possible_logs.iter().find(fits) else {
            return Err(format!(
                "recovery found {start}..{end} as {read:?}, which is none of {:?}",
                self.possible_logs
            ));
        };
        let visible = if is_in_place { log.visible } else { 0 };
        if bounds.visible != visible.clamp(start, end) {
            return Err(format!("recovery has {bounds:?}, but the visible end is {visible}"));
        }
        let is_halfway =
            log.interrupted_truncation.start < end && end < log.interrupted_truncation.end;
        let batches = log.overlapping_batches(&(start..end)).cloned().collect();
        let holes = log.holes.range(start..end).copied().collect();
        self.possible_logs =
            vec![LogModel { holes, ..LogModel::new_fully_durable(start..end, batches, visible) }];
        Ok(is_halfway)
    }
}
