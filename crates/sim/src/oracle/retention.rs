//! The oracle's checks of the log's start offset.
//!
//! | guarantee | checked in |
//! | --- | --- |
//! | the start never moves back, even after a crash | [`Oracle::check_start_offset`] |
//! | the start moves only on request or by a retention rule, and only an exact trim moves it into a batch | [`Oracle::check_start_offset`] |
//! | retention and deletions stop at the lowest stored consumer offset | [`Oracle::raise_slowest_consumer_bound`] |
//! | retention deletes only data that has expired or exceeds the size limit | `check_retention_allows_trim` |

use std::ops::RangeInclusive;

use corelog_storage::Retention;

use super::{BatchState, Oracle, StoredBatch, Violation};

/// The log's start, and the requests and rules that allow it to advance.
#[derive(Debug, Default)]
pub(super) struct RetentionState {
    /// The highest start that the partition has reported.
    pub(super) start_offset: u64,
    /// The highest reported start that no exact trim explains. The segments below it are deleted.
    pub(super) segment_start_offset: u64,
    /// The highest offset up to which a trim was requested.
    highest_requested_trim_offset: u64,
    /// A deletion of segments by count was requested.
    was_segment_deletion_requested: bool,
    /// A trim or deletion failed to store the manifest since the last writable open. Its new start
    /// may be in the file, where a recovery finds it if the process crashes before the rollback.
    pub(super) has_failed_trim: bool,
    /// The rule that was in force, if any.
    rule: Option<Retention>,
    /// Retention and deletions must not remove messages after this offset, because the slowest
    /// consumer has not read them. The oracle does not know exactly when a deletion ran, so this is
    /// the highest offset that the slowest consumer may have had since
    /// `reset_slowest_consumer_bound`. `None`, meaning no limit, if at some point no consumer may
    /// have had an offset.
    slowest_consumer_offset_bound: Option<u64>,
}

impl Oracle {
    /// Records a request to trim up to this offset, which allows the start to advance from now on.
    pub(crate) fn record_trim_request(&mut self, up_to: u64) {
        self.retention.highest_requested_trim_offset =
            self.retention.highest_requested_trim_offset.max(up_to);
    }

    /// Records a request to delete segments by count.
    pub(crate) fn record_segment_deletion_request(&mut self) {
        self.retention.was_segment_deletion_requested = true;
    }

    pub(crate) fn record_failed_trim(&mut self) {
        self.retention.has_failed_trim = true;
    }

    pub(crate) fn set_retention_rule(&mut self, rule: Retention) {
        self.retention.rule = Some(rule);
    }

    /// Recomputes `slowest_consumer_offset_bound` from the current consumer offsets, discarding
    /// earlier ones. Call it only while no running operation can move the log's start.
    pub(crate) fn reset_slowest_consumer_bound(&mut self) {
        if self.retention.has_failed_trim {
            return;
        }
        self.retention.slowest_consumer_offset_bound =
            self.consumers.slowest_consumer_offset_upper_bound();
    }

    /// Raises `slowest_consumer_offset_bound` if the lowest stored offset may have increased.
    pub(super) fn raise_slowest_consumer_bound(&mut self) {
        self.retention.slowest_consumer_offset_bound = match (
            self.retention.slowest_consumer_offset_bound,
            self.consumers.slowest_consumer_offset_upper_bound(),
        ) {
            (Some(before), Some(now)) => Some(before.max(now)),
            _ => None,
        };
    }

    /// Records and checks the start of the oldest segment after a trim or deletion of whole segments.
    pub(crate) fn record_trim(&mut self, start: u64, latest_us: u64) -> Result<(), Violation> {
        self.check_start_offset(start, self.retention.segment_start_offset, latest_us)?;
        self.retention.segment_start_offset = start;
        Ok(())
    }

    /// The highest offset below which a request allows segments to be deleted.
    fn highest_requested_start(&self) -> u64 {
        let exact = self.exact_starts.last().copied().unwrap_or(0);
        self.retention.highest_requested_trim_offset.max(exact)
    }

    /// Whether the message at `offset` may have been trimmed: it is below the start, or an
    /// interrupted operation may have moved the start.
    pub(crate) fn may_have_been_trimmed(&self, offset: u64) -> bool {
        offset < self.start_offset().max(self.highest_requested_start())
            || self.retention.was_segment_deletion_requested
            || self.retention.rule.is_some()
    }

    /// Allows the start to move back to the oldest of `files`, given as first offset and length. Its
    /// removal may have failed, and only the lost manifest recorded that it was trimmed. The trimmed
    /// batches whose files were removed are then holes. Recovery may have reported one of them, at
    /// `missing`, which can be above the last reported start if a crash interrupted the trim.
    pub(crate) fn record_return_of_trimmed_files(
        &mut self,
        files: &[(u64, u64)],
        missing: Option<u64>,
    ) {
        let firsts = || files.iter().map(|(first, _)| *first);
        let mut holes = Vec::new();
        for (&(segment, len), next) in files.iter().zip(firsts().skip(1)) {
            let is_trimmed = next <= self.retention.segment_start_offset;
            if (is_trimmed && self.batch_at(segment, len).is_some()) || Some(next) <= missing {
                holes.push(self.first_offset_affected_by_damage_at(segment, len)..next);
            }
        }
        holes.extend(missing.map(|at| at..firsts().find(|first| *first > at).unwrap_or(at)));
        self.damage.holes_among_trimmed_files.extend(holes);
        for first in firsts().chain(missing) {
            self.retention.start_offset = self.retention.start_offset.min(first);
            self.retention.segment_start_offset = self.retention.segment_start_offset.min(first);
        }
    }

    /// Returns the log's start, as last reported.
    pub(crate) fn start_offset(&self) -> u64 {
        self.retention.start_offset
    }

    /// Whether a batch may begin at `start`: either a known batch, or an unacknowledged batch that
    /// no poll has returned yet.
    fn may_be_batch_boundary(&self, start: u64) -> bool {
        let before = self.batches_by_base_offset.range(..start).next_back();
        let is_gap = before.is_none_or(|(_, entry)| entry.end_offset <= start);
        let has_unacknowledged = self.sent.iter().any(|sent| sent.state == BatchState::Unknown);
        self.batches_by_base_offset.contains_key(&start) || is_gap && has_unacknowledged
    }

    /// Checks a reported `start`. `before` is the start when the request was issued, and
    /// `latest_us` is the highest time that the clock has shown.
    pub(super) fn check_start_offset(
        &mut self,
        start: u64,
        before: u64,
        latest_us: u64,
    ) -> Result<(), Violation> {
        let least = self.retention.start_offset;
        if start < before.min(least) {
            return Err(format!("the log begins at {start}, but it began at {before} before"));
        }
        if start <= least {
            return Ok(());
        }
        if self.is_exact_start(start) {
            self.retention.start_offset = start;
            return Ok(());
        }
        if start < self.known_end_offset()
            && !self.may_be_batch_boundary(start)
            && !self.damage.has_any()
        {
            return Err(format!("the log was trimmed to {start}, where no batch begins"));
        }
        if start > self.highest_requested_start() {
            let was_deletion_requested = self.retention.was_segment_deletion_requested;
            let rule = self.retention.rule;
            if !was_deletion_requested && rule.is_none() {
                return Err(format!("the log begins at {start}, and nobody asked for that"));
            }
            if let Some(consumer_barrier) = self.retention.slowest_consumer_offset_bound
                && start > consumer_barrier.saturating_add(1)
            {
                return Err(format!(
                    "the log begins at {start}, but somebody has read only up to {consumer_barrier}"
                ));
            }
            if let (Some(rule), false) = (rule, was_deletion_requested) {
                let from = self.retention.segment_start_offset;
                self.check_retention_allows_trim(rule, from, start, latest_us)?;
            }
        }
        (self.retention.start_offset, self.retention.segment_start_offset) = (start, start);
        Ok(())
    }

    /// Checks that the batches from `from` to `start` had expired or exceeded the size limit.
    fn check_retention_allows_trim(
        &self,
        rule: Retention,
        from: u64,
        start: u64,
        latest_us: u64,
    ) -> Result<(), Violation> {
        // Earlier batches may have been deleted by an explicit trim, so they need not have expired.
        let trimmed = from.max(self.highest_requested_start());
        let unexpired = rule.expiry.and_then(|expiry| {
            let expiry_us = expiry.as_micros() as u64;
            let mut gone = self.batches_by_base_offset.range(trimmed.min(start)..start);
            gone.find(|(_, entry)| entry.timestamp.saturating_add(expiry_us) > latest_us)
        });
        let is_old = rule.expiry.is_some() && unexpired.is_none();
        let bytes = |batch_number: usize| self.sent[batch_number].batch.bytes.len() as u64;
        let known: u64 = self
            .batches_by_base_offset
            .range(from..)
            .map(|(_, entry)| bytes(entry.batch_number))
            .sum();
        let unknown = (0..self.sent.len())
            .filter(|batch_number| self.sent[*batch_number].state == BatchState::Unknown);
        let max_bytes = known + unknown.map(bytes).sum::<u64>();
        let is_over_budget = rule.sealed_bytes.is_some_and(|budget| max_bytes > budget);
        if is_old || is_over_budget || self.damage.has_any() {
            return Ok(());
        }
        Err(format!(
            "the log was trimmed to {start} by {rule:?}, but {unexpired:?} is young, and there were \
             {max_bytes} bytes at most"
        ))
    }

    /// Whether a batch has reached the rule's maximum age at one of the times in `period_us`.
    pub(crate) fn has_batch_expired_in(&self, period_us: RangeInclusive<u64>) -> bool {
        let Some(expiry) = self.retention.rule.and_then(|rule| rule.expiry) else { return false };
        let expiry_us = |batch: &StoredBatch| batch.timestamp + expiry.as_micros() as u64;
        self.batches_by_base_offset.values().any(|batch| period_us.contains(&expiry_us(batch)))
    }

    /// Returns the first offset of the oldest sealed segment if retention should have deleted it by
    /// `now_us`. `segments` holds first offsets and lengths, with the active segment last. `now_us`
    /// must be earlier than the last retention pass.
    pub(crate) fn segment_overdue_for_deletion(
        &self,
        segments: &[(u64, u64)],
        now_us: u64,
    ) -> Option<u64> {
        let rule = self.retention.rule?;
        if self.damage.has_any() {
            return None;
        }
        let first = segments.first().filter(|_| segments.len() > 1)?.0;
        let end = segments[1].0;
        let lowest = self.consumers.slowest_consumer_offset_lower_bound();
        if lowest.is_some_and(|lowest| end > lowest + 1) {
            return None;
        }
        let last = self
            .batches_by_base_offset
            .range(first..end)
            .next_back()
            .filter(|(_, last)| last.end_offset == end);
        let is_old = rule.expiry.is_some_and(|expiry| {
            last.is_some_and(|(_, last)| last.timestamp + (expiry.as_micros() as u64) < now_us)
        });
        let sealed: u64 = segments[..segments.len() - 1].iter().map(|(_, len)| len).sum();
        let is_over_budget = rule.sealed_bytes.is_some_and(|budget| sealed > budget);
        (is_old || is_over_budget).then_some(first)
    }
}
