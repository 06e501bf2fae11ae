//! Where the log begins: what may move that, and what must not.
//!
//! | the contract | here |
//! | --- | --- |
//! | the first retained offset never goes back, whatever crashes | [`Oracle::check_start`] |
//! | it moves to where a batch begins, and only where somebody asked for that | [`Oracle::check_start`] |
//! | retention and deletions stop at the lowest offset that anybody has stored | [`Oracle::barrier_may_rise`] |
//! | by age goes what is old, by size what is too much | `check_rule` |

use corelog_storage::Retention;

use super::{BatchState, Oracle, Violation};

/// Who may move the start, and how far.
#[derive(Debug, Default)]
pub(super) struct RetentionState {
    /// As it was told last.
    pub(super) start: u64,
    /// The highest offset below which a trim was asked to drop what it can.
    max_trim_offset: u64,
    /// Segments were to be deleted by count.
    was_deletion_requested: bool,
    /// The rule that was in force, if any.
    rule: Option<Retention>,
    /// The highest that the lowest stored offset may have been since nobody was about to move the
    /// start; `None` where perhaps nobody had stored one.
    consumer_barrier: Option<u64>,
}

impl Oracle {
    /// A trim up to this offset is asked for: from now on the log may begin later.
    pub(crate) fn record_trim_request(&mut self, up_to: u64) {
        self.retention.max_trim_offset = self.retention.max_trim_offset.max(up_to);
    }

    /// Segments are to be deleted by count.
    pub(crate) fn record_deletion_request(&mut self) {
        self.retention.was_deletion_requested = true;
    }

    /// This rule is in force from now on.
    pub(crate) fn set_retention_rule(&mut self, rule: Retention) {
        self.retention.rule = Some(rule);
    }

    /// Nobody is about to move the start: what consumers had stored before does not matter.
    pub(crate) fn reset_consumer_barrier(&mut self) {
        self.retention.consumer_barrier = self.consumers.lowest_offset_upper_bound();
    }

    /// The lowest stored offset may have become another one.
    pub(super) fn update_consumer_barrier(&mut self) {
        self.retention.consumer_barrier =
            match (self.retention.consumer_barrier, self.consumers.lowest_offset_upper_bound()) {
                (Some(before), Some(now)) => Some(before.max(now)),
                _ => None,
            };
    }

    /// A trim or a deletion has ended: the start is durable.
    pub(crate) fn record_trim(&mut self, start: u64, latest_us: u64) -> Result<(), Violation> {
        self.check_start(start, self.start(), latest_us)
    }

    /// Whether the message at `offset` may have been let go: it lies below the start, or a step that
    /// moves that may have been cut short.
    pub(crate) fn may_be_trimmed(&self, offset: u64) -> bool {
        let RetentionState { start, max_trim_offset, was_deletion_requested, rule, .. } =
            self.retention;
        offset < start.max(max_trim_offset) || was_deletion_requested || rule.is_some()
    }

    /// The manifest is lost, and files of segments that were dropped are there again: the log may seem
    /// to begin at any of them, with a hole at `offset`.
    pub(crate) fn record_lost_start(&mut self, offset: u64) {
        self.retention.start = 0;
        // Whatever stands before it may be missing in part.
        for segment in self.damage.segments_up_to(offset) {
            self.record_damage(segment, 0..u64::MAX);
        }
    }

    /// The manifest is lost, and the oldest file, which perhaps could not be removed, begins at `first`:
    /// nothing says any more that it was dropped.
    pub(crate) fn allow_start_at(&mut self, first: u64) {
        self.retention.start = self.retention.start.min(first);
    }

    /// Where it begins, as it was told last.
    pub(crate) fn start(&self) -> u64 {
        self.retention.start
    }

    /// Whether a batch may begin at `start`: one that is known to, or one of an earlier life whose append
    /// was never answered, and that nobody has read since.
    fn may_be_batch_boundary(&self, start: u64) -> bool {
        let before = self.log.range(..start).next_back();
        let is_gap = before.is_none_or(|(_, entry)| entry.end <= start);
        let is_open = self.sent.iter().any(|sent| sent.state == BatchState::Unknown);
        self.log.contains_key(&start) || is_gap && is_open
    }

    /// The log is reported to begin at `start`, and began at `before` when the request was issued.
    /// No clock was ever beyond `latest_us`.
    pub(super) fn check_start(
        &mut self,
        start: u64,
        before: u64,
        latest_us: u64,
    ) -> Result<(), Violation> {
        let least = self.retention.start;
        if start < before.min(least) {
            return Err(format!("the log begins at {start}, but it began at {before} before"));
        }
        if start <= least {
            return Ok(());
        }
        if start < self.known_end() && !self.may_be_batch_boundary(start) && !self.damage.has_any()
        {
            return Err(format!("the log was trimmed to {start}, where no batch begins"));
        }
        if start > self.retention.max_trim_offset {
            let RetentionState { was_deletion_requested, rule, consumer_barrier, .. } =
                self.retention;
            if !was_deletion_requested && rule.is_none() {
                return Err(format!("the log begins at {start}, and nobody asked for that"));
            }
            if let Some(consumer_barrier) = consumer_barrier
                && start > consumer_barrier.saturating_add(1)
            {
                return Err(format!(
                    "the log begins at {start}, but somebody has read only up to {consumer_barrier}"
                ));
            }
            if let (Some(rule), false) = (rule, was_deletion_requested) {
                self.check_rule(rule, least, start, latest_us)?;
            }
        }
        self.retention.start = start;
        Ok(())
    }

    /// What stood from `from` to `start` was old, or too much.
    fn check_rule(
        &self,
        rule: Retention,
        from: u64,
        start: u64,
        latest_us: u64,
    ) -> Result<(), Violation> {
        // What lay below was asked to go, whatever its age.
        let trimmed = from.max(self.retention.max_trim_offset);
        let young = rule.expiry.and_then(|expiry| {
            let expiry_us = expiry.as_micros() as u64;
            let mut gone = self.log.range(trimmed.min(start)..start);
            gone.find(|(_, entry)| entry.time.saturating_add(expiry_us) > latest_us)
        });
        let is_old = rule.expiry.is_some() && young.is_none();
        let bytes = |call: usize| self.sent[call].batch.bytes.len() as u64;
        let known: u64 = self.log.range(from..).map(|(_, entry)| bytes(entry.call)).sum();
        let unknown =
            (0..self.sent.len()).filter(|call| self.sent[*call].state == BatchState::Unknown);
        let most = known + unknown.map(bytes).sum::<u64>();
        let is_over_budget = rule.sealed_bytes.is_some_and(|budget| most > budget);
        if is_old || is_over_budget || self.damage.has_any() {
            return Ok(());
        }
        Err(format!(
            "the log was trimmed to {start} by {rule:?}, but {young:?} is young, and there were \
             {most} bytes at most"
        ))
    }

    /// Sealed segments that must be gone by now, of these, which are their first offsets and
    /// lengths with the active one last: `now_us` is well behind the last pass.
    pub(crate) fn overdue_segment(&self, segments: &[(u64, u64)], now_us: u64) -> Option<u64> {
        let rule = self.retention.rule?;
        if self.damage.has_any() {
            return None;
        }
        let first = segments.first().filter(|_| segments.len() > 1)?.0;
        let end = segments[1].0;
        let lowest = self.consumers.lowest_offset_lower_bound();
        if lowest.is_some_and(|lowest| end > lowest + 1) {
            return None;
        }
        let last = self.log.range(first..end).next_back().filter(|(_, last)| last.end == end);
        let is_old = rule.expiry.is_some_and(|expiry| {
            last.is_some_and(|(_, last)| last.time + (expiry.as_micros() as u64) < now_us)
        });
        let sealed: u64 = segments[..segments.len() - 1].iter().map(|(_, len)| len).sum();
        let is_over_budget = rule.sealed_bytes.is_some_and(|budget| sealed > budget);
        (is_old || is_over_budget).then_some(first)
    }
}
