//! Plans the steps after the tail was walked: save evidence of damage, make the log durable, change
//! its files, and move the mark.

use corelog_format::{FormatError, Mark, segment_file_name};

use super::{DiskSpace, PlannedLog, RecoveryContext, replay};
use crate::dir::manifest::{ManifestBounds, empty_segment_mark};
use crate::error::OpenError;
use crate::recover::step::{Step, TRUNCATE_INTENT};
use crate::recover::survey::DirSurvey;
use crate::recover::survey::batch_search::LaterFile;
use crate::recover::survey::torn::{SECTOR, STUB_BYTES};
use crate::recover::survey::walk::TailWalk;
use crate::recover::decision_table::{
    DurabilityProof, FollowingData, RecoveryAction, StopPosition, TailFacts, WalkStopReason,
    find_rule,
};
use crate::recover::{OpenDamage, OpenReport, journal_bypass};
use crate::segment::set::log_path;

/// One day. If the timestamp of a batch found after damage exceeds both the clock and the log's
/// last timestamp by more than this, the batch is assumed to be embedded in a message payload.
const CLOCK_STEP_MAX_US: u64 = 86_400_000_000;

/// Plans the creation of a log. The manifest stays empty until the directory entries of both files
/// are durable.
pub(in crate::recover) fn plan_creation(
    survey: &DirSurvey,
    report: &mut OpenReport,
) -> (Vec<Step>, PlannedLog) {
    assert!(survey.bounds.is_none() && survey.segments.len() <= 1, "a new log replaces nothing");
    let (stop, position) = (WalkStopReason::Missing, StopPosition::NoManifest);
    let row = find_rule(TailFacts {
        stop,
        position,
        proof: DurabilityProof::None,
        following: FollowingData::Nothing,
    });
    (report.row, report.why, report.created) = (row.name, row.why, true);
    let bounds = ManifestBounds::empty(empty_segment_mark(0, 0));
    // Remove and recreate the file, because a directory sync does not cover entries from an earlier
    // attempt whose sync failed.
    let stale = Step::Remove(segment_file_name(0));
    let steps = vec![
        Step::CreateDirectory,
        stale,
        Step::CreateManifest,
        Step::CreateSegment(0),
        Step::CommitManifest(bounds),
    ];
    (steps, PlannedLog { segments: vec![0], bounds, ..PlannedLog::default() })
}

/// Plans to restore damaged batches from the journal, if that preserves later batches. The tail
/// must then be walked again.
pub(in crate::recover) fn plan_restore_from_journal(
    context: &RecoveryContext<'_>,
    walked: &TailWalk,
) -> Option<Vec<Step>> {
    let (Mark { position, next_offset: offset, .. }, len) = (walked.end, walked.file_len);
    let is_possible = walked.rule().action == RecoveryAction::Truncate
        && !walked.is_linked
        && find_newer_format(walked).is_none();
    if !is_possible || context.progress.restored_at >= Some(offset) {
        return None;
    }
    let bytes = journal_bypass::journal_copies(context.journaled, walked)?;
    let range = position..position + bytes.len() as u64;
    (range.end <= len).then(|| {
        vec![Step::QuarantineAltered { offset, range }, Step::Restore { position, bytes, len }]
    })
}

/// Plans the action that the recovery table prescribes for the tail.
pub(in crate::recover) fn plan_tail_recovery(
    context: &RecoveryContext<'_>,
    survey: &DirSurvey,
    walked: &TailWalk,
    report: &mut OpenReport,
) -> Result<(Vec<Step>, PlannedLog), OpenError> {
    if let Some((segment, why)) = find_newer_format(walked) {
        return Err(OpenError::NewerFormat { path: log_path(&context.location.dir, segment), why });
    }
    let row = walked.rule();
    if report.row.is_empty() {
        (report.row, report.why, report.recovered_batches) = (row.name, row.why, walked.batches);
    }
    let (action, has_space) = (row.action, context.space == DiskSpace::Available);
    let mut plan = TailPlanner { context, survey, walked, action, has_space, steps: Vec::new() };
    let outcome = match action {
        RecoveryAction::NewSegment => plan.continue_after_damage(report)?,
        RecoveryAction::Keep | RecoveryAction::Truncate => plan.continue_at_stop(),
        RecoveryAction::Create => unreachable!("a new log is not walked"),
    };
    if walked.is_altered && context.space == DiskSpace::ReadOnly {
        // A read-only file system cannot hold a quarantined copy, so report the alteration as
        // damage.
        report.add_damage(remaining_damage(walked));
    }
    let end = outcome.bounds.mark;
    assert!(end.next_offset >= walked.end.next_offset, "no walked offset is issued again");
    assert_eq!(outcome.segments.last(), Some(&end.segment), "the log ends in its last segment");
    let is_destructive = |step: &Step| {
        matches!(step, Step::SetLen(_) | Step::QuarantineSegment { .. } | Step::RecreateSegment(_))
    };
    assert!(
        has_space || !plan.steps.iter().any(is_destructive),
        "nothing is removed without its evidence"
    );
    Ok((plan.steps, outcome))
}

/// Returns the segment and the format error, if a batch of a newer format follows the point where
/// the walk stopped.
fn find_newer_format(walked: &TailWalk) -> Option<(u64, FormatError)> {
    let at_stop = walked
        .format_error
        .filter(FormatError::is_newer_format)
        .map(|why| (walked.end.segment, why));
    at_stop.or_else(|| {
        walked
            .remaining_files()
            .find_map(|file| Some((file.segment, file.search_result.newer_format?)))
    })
}

struct TailPlanner<'a> {
    context: &'a RecoveryContext<'a>,
    survey: &'a DirSurvey,
    walked: &'a TailWalk,
    action: RecoveryAction,
    has_space: bool,
    steps: Vec<Step>,
}

impl TailPlanner<'_> {
    /// Truncates the log where the walk stopped, and quarantines or removes the later files.
    fn continue_at_stop(&mut self) -> PlannedLog {
        let TailPlanner { context, survey, walked, .. } = *self;
        let (end, rest, mark) = (walked.end, walked.rest_of_file, survey.mark());
        assert!(
            mark.is_none_or(|it| (it.segment, it.position) <= (end.segment, end.position)),
            "synced bytes stay"
        );
        let mut outcome = self.planned_log(walked.kept_segments.clone(), end);
        if !self.has_space {
            let unstored = mark.map(|mark| mark.next_offset..=end.next_offset);
            let synced = context
                .synced_end
                .filter(|it| unstored.is_some_and(|all| all.contains(&it.next_offset)));
            // The stored mark is not used for an `enforce_fsync` topic, because polls would end
            // there and hide acknowledged batches.
            let durable = synced.or(mark.filter(|_| !context.config.enforce_fsync));
            outcome.unsynced_from = durable.filter(|_| context.space >= DiskSpace::NoWrites);
            if outcome.unsynced_from.is_none() {
                self.make_durable();
            }
            return outcome;
        }
        let range = end.position..rest.used_end.max(end.position);
        self.steps.extend(
            walked
                .is_altered
                .then(|| Step::QuarantineAltered { offset: end.next_offset, range: range.clone() }),
        );
        if self.action == RecoveryAction::Truncate {
            let (segment, stem) =
                (end.segment, format!("{}.from-{}", segment_file_name(end.segment), end.position));
            self.steps.extend(
                (rest.end_bound.is_some() || rest.has_implausible_batches)
                    .then_some(Step::QuarantineRange { segment, stem, range }),
            );
            outcome.truncated_bytes = walked.file_len.saturating_sub(end.position);
        }
        self.steps.extend(walked.is_linked.then_some(Step::BreakHardLink(walked.file_len)));
        let len = self.make_durable();
        self.steps.extend(walked.later_files.iter().map(quarantine_step));
        if walked.stop == WalkStopReason::Missing {
            // The durable mark already points at the missing segment, so after a crash nothing
            // would show that the new file may not be durable. An intent file therefore marks the
            // creation as in progress.
            self.steps.extend([
                Step::Touch(TRUNCATE_INTENT.to_owned()),
                Step::CreateSegment(end.segment),
            ]);
            self.steps
                .extend((!survey.has_intent).then(|| Step::Remove(TRUNCATE_INTENT.to_owned())));
        } else if end.position == 0 && mark.is_none_or(|mark| mark.segment < end.segment) {
            self.steps.push(Step::RecreateSegment(end.segment));
        } else if len != end.position {
            self.truncate(len);
        }
        match mark {
            Some(mark) if mark == end => {}
            // A mark inside a segment was stored after the segment's directory entry was synced, so
            // no directory sync is needed.
            Some(mark) if mark.segment == end.segment && mark.position > 0 => {
                self.steps.push(Step::AdvanceMark(end))
            }
            Some(_) => self.steps.extend([Step::SyncDirectory, Step::AdvanceMark(end)]),
            None => self.write_new_manifest(outcome.bounds),
        }
        outcome
    }

    /// Truncates the active file, which has `len` bytes.
    ///
    /// If the process were killed between the truncation and its sync, the next recovery would find
    /// nothing to truncate, and would not sync. A later power cut could then mix the old tail or
    /// length with new batches, which would look like damage that no crash can cause.
    ///
    /// So the file is truncated in two steps. The first leaves one byte of the old tail, which
    /// shows the next recovery that the truncation is unfinished. An `enforce_fsync` topic does not
    /// need this, because it syncs before its first write.
    fn truncate(&mut self, len: u64) {
        let Mark { segment, position, .. } = self.walked.end;
        let is_preallocated =
            self.action == RecoveryAction::Keep && len.is_multiple_of(SECTOR as u64);
        if !self.context.config.enforce_fsync && !is_preallocated && len > position + STUB_BYTES {
            self.steps.push(Step::SetLen(position + STUB_BYTES));
        } else if len == position + STUB_BYTES {
            self.steps.push(Step::SyncSegment(segment));
        }
        self.steps.push(Step::SetLen(position));
    }

    /// Leaves the damage in place, and starts a new segment after every offset that may have been
    /// issued.
    fn continue_after_damage(&mut self, report: &mut OpenReport) -> Result<PlannedLog, OpenError> {
        let TailPlanner { context, survey, walked, .. } = *self;
        let (at, damage) =
            (walked.known_end.max_with(walked.possible_end).next_offset, remaining_damage(walked));
        if context.space < DiskSpace::NoWrites {
            self.steps.extend(damage.iter().filter_map(OpenDamage::offset).map(Step::RecordDamage));
        }
        self.steps.extend(replay::quarantine_step(
            &replay::skipped_batches(context, walked, &damage)?,
            None,
        ));
        report.add_damage(damage);
        let (blank, kept): (Vec<LaterFile>, Vec<LaterFile>) =
            walked.later_files.iter().filter(|it| it.segment != at).partition(|it| it.is_blank());
        // A file that already has the new segment's name holds no valid batch, but its bytes are
        // quarantined.
        let conflicting_file = walked
            .remaining_files()
            .skip(usize::from(walked.stop == WalkStopReason::Missing))
            .find(|it| it.segment == at);
        let used = conflicting_file
            .filter(|_| self.has_space)
            .map_or(0, |file| file.search_result.used_end);
        self.steps.extend((used > 0).then(|| Step::QuarantineRange {
            segment: at,
            stem: segment_file_name(at),
            range: 0..used,
        }));
        self.make_durable();
        self.steps.push(Step::CloseActive);
        let segments =
            walked.kept_segments.iter().copied().chain(kept.iter().map(|file| file.segment));
        let outcome = self
            .planned_log(segments.collect(), empty_segment_mark(at, self.timestamp_upper_bound()));
        if self.has_space {
            self.steps.extend(blank.iter().map(quarantine_step));
            // In a sealed segment, preallocated space would count as damage.
            if let Some(&LaterFile { segment, search_result }) =
                kept.last().filter(|it| it.end_bound().next_offset == at)
                && search_result.valid_end == search_result.used_end
                && search_result.first_unreadable.is_none()
            {
                self.steps.push(Step::ReleaseSpace { segment, len: search_result.used_end });
            }
            self.steps.push(if conflicting_file.is_some() {
                Step::RecreateSegment(at)
            } else {
                Step::CreateSegment(at)
            });
        }
        match survey.bounds {
            // Commit even if the new segment file cannot be created. Polls report this end offset,
            // so no lower offset may be issued later.
            Some(_) if self.has_space || (blank.is_empty() && conflicting_file.is_none()) => {
                self.steps.extend([Step::SyncDirectory, Step::CommitAfterDamage(outcome.bounds)])
            }
            None if self.has_space => self.write_new_manifest(outcome.bounds),
            _ => {}
        }
        Ok(PlannedLog { truncated_bytes: used, ..outcome })
    }

    /// An upper bound on the timestamps before a new segment. An unreadable batch may have any
    /// timestamp up to now.
    fn timestamp_upper_bound(&self) -> u64 {
        let (context, known) = (self.context, self.walked.known_end.last_timestamp);
        let plausible = known.max(context.now_us).saturating_add(CLOCK_STEP_MAX_US);
        let found = Some(self.walked.possible_end.last_timestamp)
            .filter(|found| *found <= plausible)
            .unwrap_or(0);
        // A replica does not use the clock, because its next batch may have been timestamped by the
        // leader long ago.
        known.max(if context.is_replica {
            found
        } else {
            found.max(context.now_us).min(context.timestamp_limit_us)
        })
    }

    /// Rewrites the batches that may not be durable, and syncs the other segments that the mark
    /// will move past. Returns the resulting length of the active file.
    fn make_durable(&mut self) -> u64 {
        let (walked, mut active_len) = (self.walked, self.walked.file_len);
        let tail = if walked.is_proven_synced() { walked.valid_tail() } else { Vec::new() };
        for batches in walked.unsynced.iter().chain(&tail) {
            let is_active = batches.segment == walked.end.segment;
            // Zeros after the last batch are truncated along with the rewrite. A damaged file keeps
            // its length, which is part of the evidence of the damage.
            let keeps_len = is_active
                && (self.action != RecoveryAction::Keep || (walked.is_altered && !self.has_space));
            let len = if keeps_len { batches.file_len } else { batches.range.end };
            active_len = if is_active { len } else { active_len };
            self.steps.push(Step::Rewrite(batches.clone(), len));
        }
        let is_skipped = self.action == RecoveryAction::NewSegment;
        let is_unsynced = |segment: &u64| {
            self.survey.bounds.is_none() || (is_skipped && *segment >= walked.end.segment)
        };
        let later = walked.later_files.iter().map(|file| file.segment).filter(|_| is_skipped);
        self.steps.extend(
            walked
                .kept_segments
                .iter()
                .copied()
                .chain(later)
                .filter(is_unsynced)
                .map(Step::SyncSegment),
        );
        active_len
    }

    /// Gives the log its first manifest, or replaces a damaged one in place.
    fn write_new_manifest(&mut self, bounds: ManifestBounds) {
        self.steps.extend((!self.survey.is_manifest_damaged).then_some(Step::CreateManifest));
        self.steps.extend([Step::SyncDirectory, Step::CommitManifest(bounds)]);
    }

    fn planned_log(&self, mut segments: Vec<u64>, mark: Mark) -> PlannedLog {
        segments.retain(|segment| *segment != mark.segment);
        segments.push(mark.segment);
        // Without a manifest, the files determine where the log begins, and all existing batches
        // count as adopted from another server.
        let start = self
            .survey
            .records
            .remote
            .as_ref()
            .map_or(u64::MAX, |remote| remote.start)
            .min(segments[0]);
        let adopted =
            ManifestBounds { start, local_start: segments[0], adopted_end: mark.next_offset, mark };
        let bounds = ManifestBounds { mark, ..self.survey.bounds.unwrap_or(adopted) };
        PlannedLog { segments, bounds, ..PlannedLog::default() }
    }
}

fn quarantine_step(file: &LaterFile) -> Step {
    Step::QuarantineSegment { segment: file.segment, used: file.search_result.used_end }
}

/// Lists the damage that recovery leaves in the log.
fn remaining_damage(walked: &TailWalk) -> Vec<OpenDamage> {
    let Mark { segment, position, next_offset, .. } = walked.end;
    let first = match (walked.stop, walked.format_error) {
        (WalkStopReason::Missing, _) => OpenDamage::MissingSegment { offset: segment },
        (WalkStopReason::Unreadable, _) => OpenDamage::Unreadable { segment, position },
        (_, Some(why)) => OpenDamage::Corrupt { segment, position, why },
        (_, None) => OpenDamage::MissingSegment { offset: next_offset },
    };
    let unreadable = |LaterFile { segment, search_result }| {
        Some(OpenDamage::Unreadable { segment, position: search_result.first_unreadable? })
    };
    let others =
        walked.remaining_files().skip(usize::from(walked.stop == WalkStopReason::Unreadable));
    [first].into_iter().chain(others.filter_map(unreadable)).collect()
}
