//! The decisions of repair: which segment is next, and which failures are reported. No I/O.

use std::collections::BTreeSet;
use std::ops::Range;
use std::rc::Rc;

use corelog_io::sort::VecMap;

use crate::notice::Reporting;
use crate::repair_source::RepairError;
use crate::repair_source::SourceError::{Behind, Deleted, Unavailable};

/// The number of failed attempts (about 4 s) before a warning. Early failures are normal, because
/// other replicas may start, or learn of a commit, a little later than this one.
const FAILURES_BEFORE_WARNING: u32 = 4;
/// The same (about a minute) if another replica has deleted the messages. This replica is then about
/// to apply that deletion, and one that is catching up may take a while.
const FAILURES_BEFORE_WARNING_IF_DELETED: u32 = 9;
/// After this many consecutive attempts in which no replica had a batch, the batch counts as
/// unobtainable. A single miss may be due to a read that timed out.
const FETCH_MISSES_MAX: u32 = 2;

/// Whether a postponed repair counts as an attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PostponedAttempt {
    Counts,
    Ignored,
}

#[derive(Default)]
pub(super) struct RepairState {
    /// The segments reported as damaged, by first offset. A segment extends to the next existing
    /// file, so it includes missing files.
    pub(super) reports_by_segment: VecMap<u64, DamageReport>,
    /// The offsets that have a `.damaged` file.
    pub(super) damage_marker_offsets: BTreeSet<u64>,
    pub(super) is_marker_update_scheduled: bool,
    /// The damaged objects whose whole loss was accepted, by first offset.
    pub(super) objects_with_accepted_loss: BTreeSet<u64>,
    /// Whether the repair task is running.
    pub(super) is_repair_task_running: bool,
    /// Whether a replica's one-time scan for missing or incomplete segment files has started, and
    /// whether it has finished.
    pub(super) is_missing_segment_scan_started: bool,
    pub(super) is_missing_segment_scan_done: bool,
    /// The segment that is being repaired, and the number of messages left to copy. This may stay
    /// set after the segment's report is removed.
    pub(super) repairing_segment_and_messages_left: Option<(u64, u64)>,
    /// How often no replica could supply batches for a damaged object, keyed by the object's first
    /// and end offsets.
    pub(super) fetch_misses_by_object_range: VecMap<(u64, u64), u32>,
    /// A repair waits until the visible end reaches this offset.
    pub(super) retry_at_visible_end_offset: Option<u64>,
}

#[derive(Default)]
pub(super) struct DamageReport {
    /// Keeps the segment in the shard's count of damaged segments. `None` once the operator has
    /// accepted the loss, which ends the repair attempts.
    damaged_segment_count_guard: Option<Rc<()>>,
    was_repair_attempted: bool,
    /// Whether the last attempt was postponed, for example by a backup or an eviction.
    was_repair_postponed: bool,
    /// The number of failed attempts, excluding those that failed at offsets above the visible end.
    failed_attempts: u32,
    /// Consecutive attempts in which every source responded, and none had the batches.
    consecutive_fetch_misses: u32,
    /// The messages that the last audit found missing.
    missing_messages: Option<u64>,
}

impl DamageReport {
    /// Whether another copy may still supply the segment's batches.
    fn may_be_repairable(&self) -> bool {
        self.damaged_segment_count_guard.is_some()
            && self.consecutive_fetch_misses < FETCH_MISSES_MAX
    }
}

impl RepairState {
    /// Records that the audit before the repair of `segment` found `missing` messages lost.
    pub(super) fn record_audit(&mut self, segment: u64, missing: u64) {
        if let Some(report) =
            self.reports_by_segment.get_mut(&segment).filter(|it| it.may_be_repairable())
        {
            (report.missing_messages, self.repairing_segment_and_messages_left) =
                (Some(missing), Some((segment, missing)));
        }
    }

    /// Records the progress of the running repair. The remaining count stays at 1 or more until the
    /// file is installed.
    pub(super) fn record_copied(&mut self, messages: u64) {
        if let Some((_, left @ 1..)) = &mut self.repairing_segment_and_messages_left {
            *left = left.saturating_sub(messages).max(1);
        }
    }

    /// Returns how many of the `messages` of `segment` are waiting for a repair. Returns 0 if the
    /// segment is being repaired now.
    pub(super) fn messages_awaiting_repair(&self, segment: u64, messages: u64) -> u64 {
        let is_running = self.repairing_segment_and_messages_left.is_some_and(|it| it.0 == segment);
        let waiting = self
            .reports_by_segment
            .get(&segment)
            .filter(|it| it.may_be_repairable() && !is_running);
        waiting.map_or(0, |it| it.missing_messages.unwrap_or(messages).min(messages))
    }

    /// Whether some segment's batches were found in no source, but not yet often enough to count as
    /// unobtainable.
    pub(super) fn has_fetch_miss_to_retry(&self) -> bool {
        self.reports_by_segment
            .values()
            .any(|it| it.may_be_repairable() && it.consecutive_fetch_misses > 0)
    }

    pub(super) fn may_object_be_repairable(&self, offsets: &Range<u64>) -> bool {
        self.fetch_misses_by_object_range
            .get(&(offsets.start, offsets.end))
            .is_none_or(|it| *it < FETCH_MISSES_MAX)
    }

    /// Records `segment` as damaged. Returns whether it was not reported before.
    pub(super) fn add_damage_report_if_absent(&mut self, segment: u64, guard: Rc<()>) -> bool {
        let is_new = !self.reports_by_segment.contains_key(&segment);
        let report =
            DamageReport { damaged_segment_count_guard: Some(guard), ..DamageReport::default() };
        self.reports_by_segment.get_or_insert_with(segment, || report);
        is_new
    }

    /// Returns whether the caller must start the repair task, and if so marks that task as running.
    pub(super) fn try_mark_running(&mut self) -> bool {
        !self.reports_by_segment.is_empty()
            && !std::mem::replace(&mut self.is_repair_task_running, true)
    }

    /// The damaged segments whose loss was not accepted.
    pub(super) fn unresolved_segments(&self) -> impl Iterator<Item = u64> {
        self.reports_by_segment
            .iter()
            .filter(|(_, it)| it.damaged_segment_count_guard.is_some())
            .map(|(segment, _)| *segment)
    }

    /// Returns the next segment to repair in a pass that has reached the offset `from`. Segments
    /// that were never attempted come first.
    pub(super) fn next_segment_to_repair(&self, from: u64) -> Option<u64> {
        let new = self.reports_by_segment.iter().find(|(_, it)| !it.was_repair_attempted);
        new.map(|(segment, _)| *segment)
            .or_else(|| self.unresolved_segments().find(|it| *it >= from))
    }

    /// Whether `segment` is still waiting for a repair attempt.
    pub(super) fn awaits_attempt(&self, segment: u64, postponed: PostponedAttempt) -> bool {
        let awaits = |it: &DamageReport| {
            !it.was_repair_attempted
                || (postponed == PostponedAttempt::Ignored && it.was_repair_postponed)
        };
        self.is_repair_task_running && self.reports_by_segment.get(&segment).is_some_and(awaits)
    }

    pub(super) fn is_in_first_repair_attempts(&self, segment: u64) -> bool {
        let is_early = |it: &DamageReport| {
            it.damaged_segment_count_guard.is_some()
                && it.failed_attempts <= FAILURES_BEFORE_WARNING
        };
        self.is_repair_task_running && self.reports_by_segment.get(&segment).is_some_and(is_early)
    }

    /// Counts a failed attempt, and returns whether to warn about it. On a replica, `visible` is
    /// the end of the offsets that consumers may read.
    pub(super) fn record_failure(
        &mut self,
        segment: u64,
        error: &RepairError,
        is_accepted: bool,
        visible: Option<u64>,
    ) -> Reporting {
        let Some(report) = self.reports_by_segment.get_mut(&segment) else {
            return Reporting::NotDue;
        };
        report.was_repair_attempted = true;
        report.was_repair_postponed = matches!(error, RepairError::Postponed);
        report.damaged_segment_count_guard.take_if(|_| is_accepted);
        let is_expected = match error {
            RepairError::Source { offsets, .. } if visible.is_some_and(|it| it < offsets.end) => {
                self.retry_at_visible_end_offset =
                    Some(offsets.end.min(self.retry_at_visible_end_offset.unwrap_or(u64::MAX)));
                return Reporting::NotDue;
            }
            RepairError::Source { why: Behind | Unavailable(_), .. } => {
                visible.is_some() && report.failed_attempts < FAILURES_BEFORE_WARNING
            }
            RepairError::Source { why: Deleted, .. } => {
                visible.is_some() && report.failed_attempts < FAILURES_BEFORE_WARNING_IF_DELETED
            }
            _ => report.was_repair_postponed,
        };
        if report.may_be_repairable() {
            let is_refused =
                matches!(error, RepairError::Source { why, .. } if !matches!(why, Unavailable(_)));
            report.consecutive_fetch_misses =
                if is_refused { report.consecutive_fetch_misses + 1 } else { 0 };
        }
        report.failed_attempts = report.failed_attempts.saturating_add(1);
        if is_expected || is_accepted { Reporting::NotDue } else { Reporting::Due }
    }
}
