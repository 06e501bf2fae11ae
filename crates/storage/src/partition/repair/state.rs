//! The decisions of repair: which segment is next, and which failures are reported. No I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use crate::repair_source::RepairError;
use crate::repair_source::SourceError::{Behind, Unavailable};

/// Other replicas start, and learn of a commit, a little later. They get this many attempts: about 4 s.
const QUIET_FAILURES: u32 = 4;

#[derive(Default)]
pub(super) struct State {
    /// By first offset. A segment extends to the next file, so it includes missing ones.
    pub(super) reported: BTreeMap<u64, Report>,
    /// The offsets that have a `.damaged` file, and whether a task is about to update those.
    pub(super) recorded: BTreeSet<u64>,
    pub(super) is_record_due: bool,
    /// The damaged objects whose whole loss was accepted, by first offset.
    pub(super) accepted_objects: BTreeSet<u64>,
    /// The task that repairs is running.
    pub(super) is_running: bool,
    /// A replica's segments were searched for holes.
    pub(super) is_surveyed: bool,
    /// A repair waits until the visible end reaches this offset.
    pub(super) awaited: Option<u64>,
}

#[derive(Default)]
pub(super) struct Report {
    /// In the shard's count. `None` if the operator has accepted the loss, which ends the attempts.
    counted: Option<Rc<()>>,
    is_attempted: bool,
    /// The last attempt has to wait, as for a backup or an eviction.
    is_postponed: bool,
    /// Failed attempts at visible offsets.
    failures: u32,
}

impl State {
    /// True if the report is new.
    pub(super) fn report(&mut self, segment: u64, counted: Rc<()>) -> bool {
        let is_new = !self.reported.contains_key(&segment);
        let report = Report { counted: Some(counted), ..Report::default() };
        self.reported.entry(segment).or_insert(report);
        is_new
    }

    /// True if the caller has to start the task that repairs.
    pub(super) fn start(&mut self) -> bool {
        !self.reported.is_empty() && !std::mem::replace(&mut self.is_running, true)
    }

    /// The damaged segments whose loss was not accepted.
    pub(super) fn unresolved(&self) -> impl Iterator<Item = u64> {
        self.reported.iter().filter(|(_, it)| it.counted.is_some()).map(|(segment, _)| *segment)
    }

    /// The segment to repair in a pass that has reached `from`. New reports go first.
    pub(super) fn next(&self, from: u64) -> Option<u64> {
        let new = self.reported.iter().find(|(_, it)| !it.is_attempted);
        new.map(|(segment, _)| *segment).or_else(|| self.unresolved().find(|it| *it >= from))
    }

    /// True until `segment` has had an attempt, and with `is_final` one that was not postponed.
    pub(super) fn awaits_attempt(&self, segment: u64, is_final: bool) -> bool {
        let awaits = |it: &Report| !it.is_attempted || (is_final && it.is_postponed);
        self.is_running && self.reported.get(&segment).is_some_and(awaits)
    }

    /// True during the first attempts to repair `segment`.
    pub(super) fn expects_repair(&self, segment: u64) -> bool {
        let is_early = |it: &Report| it.counted.is_some() && it.failures <= QUIET_FAILURES;
        self.is_running && self.reported.get(&segment).is_some_and(is_early)
    }

    /// Counts a failed attempt. True if it deserves a warning. `visible` is a replica's visible end.
    pub(super) fn failed(
        &mut self,
        segment: u64,
        error: &RepairError,
        is_accepted: bool,
        visible: Option<u64>,
    ) -> bool {
        let Some(report) = self.reported.get_mut(&segment) else { return false };
        report.is_attempted = true;
        report.is_postponed = matches!(error, RepairError::Postponed);
        report.counted.take_if(|_| is_accepted);
        let is_expected = match error {
            RepairError::Source { offsets, .. } if visible.is_some_and(|it| it < offsets.end) => {
                self.awaited = Some(offsets.end.min(self.awaited.unwrap_or(u64::MAX)));
                return false;
            }
            RepairError::Source { why: Behind | Unavailable(_), .. } => {
                visible.is_some() && report.failures < QUIET_FAILURES
            }
            _ => report.is_postponed,
        };
        report.failures = report.failures.saturating_add(1);
        !is_expected && !is_accepted
    }
}
