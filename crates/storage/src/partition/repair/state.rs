//! The decisions of repair: which segment is next, and which failures are reported. No I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::rc::Rc;

use crate::repair_source::RepairError;
use crate::repair_source::SourceError::{Behind, Unavailable};

/// The number of failed attempts (about 4 s) before a warning. Early failures are normal, because
/// other replicas may start, or learn of a commit, a little later than this one.
const FAILURES_BEFORE_WARNING: u32 = 4;
/// After this many consecutive attempts in which no replica had a batch, the batch counts as
/// unobtainable. A single miss may be due to a read that timed out.
const REFUSALS_MAX: u32 = 2;

#[derive(Default)]
pub(super) struct RepairState {
    /// The segments reported as damaged, by first offset. A segment extends to the next existing
    /// file, so it includes missing files.
    pub(super) reported: BTreeMap<u64, DamageReport>,
    /// The offsets that have a `.damaged` file.
    pub(super) recorded_damage: BTreeSet<u64>,
    pub(super) is_record_update_scheduled: bool,
    /// The damaged objects whose whole loss was accepted, by first offset.
    pub(super) accepted_objects: BTreeSet<u64>,
    /// Whether the repair task is running.
    pub(super) is_running: bool,
    /// Whether the scan of a replica's segments for holes has started, and whether it has finished.
    pub(super) is_hole_scan_started: bool,
    pub(super) is_hole_scan_done: bool,
    /// The segment that is being repaired, and the number of messages left to copy. This may stay
    /// set after the segment's report is removed.
    pub(super) copy_progress: Option<(u64, u64)>,
    /// How often no replica could supply batches for a damaged object, keyed by the object's first
    /// and end offsets.
    pub(super) object_refusals: BTreeMap<(u64, u64), u32>,
    /// A repair waits until the visible end reaches this offset.
    pub(super) awaited_visible_end: Option<u64>,
}

#[derive(Default)]
pub(super) struct DamageReport {
    /// Keeps the segment in the shard's count of damaged segments. `None` once the operator has
    /// accepted the loss, which ends the repair attempts.
    count_guard: Option<Rc<()>>,
    is_attempted: bool,
    /// Whether the last attempt was postponed, for example by a backup or an eviction.
    is_postponed: bool,
    /// The number of failed attempts, excluding those that failed at offsets above the visible end.
    failures: u32,
    /// Consecutive attempts in which every source responded, and none had the batches.
    refusals: u32,
    /// The messages that the last audit found missing.
    missing: Option<u64>,
}

impl DamageReport {
    /// Whether another copy may still supply the segment's batches.
    fn is_obtainable(&self) -> bool {
        self.count_guard.is_some() && self.refusals < REFUSALS_MAX
    }
}

impl RepairState {
    /// Records that the audit before the repair of `segment` found `missing` messages lost.
    pub(super) fn record_audit(&mut self, segment: u64, missing: u64) {
        if let Some(report) = self.reported.get_mut(&segment).filter(|it| it.is_obtainable()) {
            (report.missing, self.copy_progress) = (Some(missing), Some((segment, missing)));
        }
    }

    /// Records the progress of the running repair. The remaining count stays at 1 or more until the
    /// file is installed.
    pub(super) fn record_copied(&mut self, messages: u64) {
        if let Some((_, left @ 1..)) = &mut self.copy_progress {
            *left = left.saturating_sub(messages).max(1);
        }
    }

    /// Returns how many of the `messages` of `segment` are waiting for a repair. Returns 0 if the
    /// segment is being repaired now.
    pub(super) fn queued_missing_messages(&self, segment: u64, messages: u64) -> u64 {
        let is_running = self.copy_progress.is_some_and(|it| it.0 == segment);
        let waiting = self.reported.get(&segment).filter(|it| it.is_obtainable() && !is_running);
        waiting.map_or(0, |it| it.missing.unwrap_or(messages).min(messages))
    }

    /// Whether some segment's batches were found in no source, but not yet often enough to count as
    /// unobtainable.
    pub(super) fn has_unconfirmed_refusal(&self) -> bool {
        self.reported.values().any(|it| it.is_obtainable() && it.refusals > 0)
    }

    pub(super) fn is_object_obtainable(&self, offsets: &Range<u64>) -> bool {
        self.object_refusals.get(&(offsets.start, offsets.end)).is_none_or(|it| *it < REFUSALS_MAX)
    }

    /// Records `segment` as damaged. Returns whether it was not reported before.
    pub(super) fn report(&mut self, segment: u64, counted: Rc<()>) -> bool {
        let is_new = !self.reported.contains_key(&segment);
        let report = DamageReport { count_guard: Some(counted), ..DamageReport::default() };
        self.reported.entry(segment).or_insert(report);
        is_new
    }

    /// Returns whether the caller must start the repair task, and if so marks that task as running.
    pub(super) fn start(&mut self) -> bool {
        !self.reported.is_empty() && !std::mem::replace(&mut self.is_running, true)
    }

    /// The damaged segments whose loss was not accepted.
    pub(super) fn unresolved(&self) -> impl Iterator<Item = u64> {
        self.reported.iter().filter(|(_, it)| it.count_guard.is_some()).map(|(segment, _)| *segment)
    }

    /// Returns the next segment to repair in a pass that has reached the offset `from`. Segments
    /// that were never attempted come first.
    pub(super) fn next_segment(&self, from: u64) -> Option<u64> {
        let new = self.reported.iter().find(|(_, it)| !it.is_attempted);
        new.map(|(segment, _)| *segment).or_else(|| self.unresolved().find(|it| *it >= from))
    }

    /// Whether `segment` is still waiting for a repair attempt. If `ignores_postponed` is set, a
    /// postponed attempt does not count.
    pub(super) fn awaits_attempt(&self, segment: u64, is_final: bool) -> bool {
        let awaits = |it: &DamageReport| !it.is_attempted || (is_final && it.is_postponed);
        self.is_running && self.reported.get(&segment).is_some_and(awaits)
    }

    pub(super) fn expects_repair(&self, segment: u64) -> bool {
        let is_early =
            |it: &DamageReport| it.count_guard.is_some() && it.failures <= FAILURES_BEFORE_WARNING;
        self.is_running && self.reported.get(&segment).is_some_and(is_early)
    }

    /// Counts a failed attempt, and returns whether to warn about it. On a replica, `visible` is
    /// the end of the offsets that consumers may read.
    pub(super) fn record_failure(
        &mut self,
        segment: u64,
        error: &RepairError,
        is_accepted: bool,
        visible: Option<u64>,
    ) -> bool {
        let Some(report) = self.reported.get_mut(&segment) else { return false };
        report.is_attempted = true;
        report.is_postponed = matches!(error, RepairError::Postponed);
        report.count_guard.take_if(|_| is_accepted);
        let is_expected = match error {
            RepairError::Source { offsets, .. } if visible.is_some_and(|it| it < offsets.end) => {
                self.awaited_visible_end =
                    Some(offsets.end.min(self.awaited_visible_end.unwrap_or(u64::MAX)));
                return false;
            }
            RepairError::Source { why: Behind | Unavailable(_), .. } => {
                visible.is_some() && report.failures < FAILURES_BEFORE_WARNING
            }
            _ => report.is_postponed,
        };
        if report.is_obtainable() {
            let is_refused =
                matches!(error, RepairError::Source { why, .. } if !matches!(why, Unavailable(_)));
            report.refusals = if is_refused { report.refusals + 1 } else { 0 };
        }
        report.failures = report.failures.saturating_add(1);
        !is_expected && !is_accepted
    }
}
