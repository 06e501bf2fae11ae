//! Plans the steps after the tail was walked: save evidence of damage, make the log durable, change
//! its files, and move the mark.

use corelog_format::{FormatError, Mark, names, segment_file_name};

use super::{DiskWritability, PlannedLogState, RecoveryContext, replay};
use crate::dir::manifest::{ManifestBounds, empty_segment_mark};
use crate::error::OpenError;
use crate::recover::decision_table::{
    DataAfterStop, DurabilityProof, RecoveryAction, StopPosition, TailFacts, WalkStopReason,
    find_rule,
};
use crate::recover::step::{EMPTY_SEGMENT_INTENT_FILE, RecoveryStep, TRUNCATE_INTENT_FILE};
use crate::recover::survey::DirSurvey;
use crate::recover::survey::batch_search::LaterSegmentFile;
use crate::recover::survey::torn::{BYTES_LEFT_BY_FIRST_TRUNCATION_STEP, SECTOR_BYTES};
use crate::recover::survey::walk::TailWalkResult;
use crate::recover::{OpenDamage, OpenReport, journal_bypass};
use crate::segment::set::log_path;

/// One day. If the timestamp of a batch found after damage exceeds both the clock and the log's
/// last timestamp by more than this, the batch is assumed to be embedded in a message payload.
const PLAUSIBLE_CLOCK_JUMP_MAX_US: u64 = 86_400_000_000;

/// Plans the creation of a log. The manifest stays empty until the directory entries of both files
/// are durable.
pub(in crate::recover) fn plan_log_creation(
    survey: &DirSurvey,
    report: &mut OpenReport,
) -> (Vec<RecoveryStep>, PlannedLogState) {
    assert!(
        survey.bounds.is_none() && survey.segment_first_offsets.len() <= 1,
        "a new log replaces nothing"
    );
    let stop = WalkStopReason::MissingFile;
    let position = StopPosition::NoManifest;
    let row = find_rule(TailFacts {
        stop_reason: stop,
        position,
        proof: DurabilityProof::None,
        data_after_stop: DataAfterStop::Nothing,
    });
    (report.row, report.why, report.created) = (row.name, row.reason, true);
    let bounds = ManifestBounds::empty(empty_segment_mark(0, 0));
    // Remove and recreate the file, because a directory sync does not cover entries from an earlier
    // attempt whose sync failed.
    let stale = RecoveryStep::Remove(segment_file_name(0));
    let steps = vec![
        RecoveryStep::CreateDirectory,
        stale,
        RecoveryStep::CreateManifest,
        RecoveryStep::CreateSegment(0),
        RecoveryStep::CommitManifest(bounds),
    ];
    (steps, PlannedLogState { segment_base_offsets: vec![0], bounds, ..PlannedLogState::default() })
}

/// Plans to restore damaged batches from the journal, if that preserves later batches. The tail
/// must then be walked again.
pub(in crate::recover) fn plan_restore_from_journal(
    context: &RecoveryContext<'_>,
    walked: &TailWalkResult,
) -> Option<Vec<RecoveryStep>> {
    let Mark { position, next_offset: offset, .. } = walked.intact_end;
    let len = walked.file_len;
    let is_possible = walked.rule().action == RecoveryAction::Truncate
        && !walked.is_hard_linked
        && find_segment_with_newer_format(walked).is_none();
    if !is_possible || context.progress.last_journal_restore_offset >= Some(offset) {
        return None;
    }
    let bytes = journal_bypass::journal_copies_of_damaged_batches(context.journaled, walked)?;
    let range = position..position + bytes.len() as u64;
    (range.end <= len).then(|| {
        vec![
            RecoveryStep::QuarantineNonCrashDamage { log_end_offset: offset, byte_range: range },
            RecoveryStep::RestoreFromJournal { position, bytes, file_len: len },
        ]
    })
}

/// Plans the action that the recovery table prescribes for the tail.
pub(in crate::recover) fn plan_tail_recovery(
    context: &RecoveryContext<'_>,
    survey: &DirSurvey,
    walked: &TailWalkResult,
    report: &mut OpenReport,
) -> Result<(Vec<RecoveryStep>, PlannedLogState), OpenError> {
    if let Some((segment, why)) = find_segment_with_newer_format(walked) {
        return Err(OpenError::NewerFormat { path: log_path(&context.location.dir, segment), why });
    }
    let row = walked.rule();
    if report.row.is_empty() {
        (report.row, report.why, report.recovered_batches) =
            (row.name, row.reason, walked.batches_above_mark);
    }
    let action = row.action;
    let has_space = context.disk_writability == DiskWritability::Writable;
    let mut plan = TailPlanner {
        context,
        survey,
        tail_walk: walked,
        action,
        has_disk_space: has_space,
        steps: Vec::new(),
    };
    let outcome = match action {
        RecoveryAction::ContinueInNewSegment => plan.plan_new_segment_after_damage(report)?,
        RecoveryAction::Keep | RecoveryAction::Truncate => plan.plan_log_end_at_walk_stop(),
        RecoveryAction::Create => unreachable!("a new log is not walked"),
    };
    if has_space {
        plan.enclose_name_changes_in_intent();
    }
    if walked.has_non_crash_damage && !has_space {
        // Without a quarantined copy, nothing else would show that acknowledged batches may be
        // missing from the log. The altered bytes stay in place, so they are reported as damage.
        report.add_damage(remaining_damage(walked));
    }
    let end = outcome.bounds.durable_mark;
    assert!(end.next_offset >= walked.intact_end.next_offset, "no walked offset is issued again");
    assert_eq!(
        outcome.segment_base_offsets.last(),
        Some(&end.segment),
        "the log ends in its last segment"
    );
    let is_destructive = |step: &RecoveryStep| {
        matches!(
            step,
            RecoveryStep::SetActiveSegmentLen(_)
                | RecoveryStep::QuarantineSegment { .. }
                | RecoveryStep::RecreateSegment(_)
        )
    };
    assert!(
        has_space || !plan.steps.iter().any(is_destructive),
        "nothing is removed without space to quarantine it"
    );
    Ok((plan.steps, outcome))
}

/// Returns the segment and the format error, if a batch of a newer format follows the point where
/// the walk stopped.
fn find_segment_with_newer_format(walked: &TailWalkResult) -> Option<(u64, FormatError)> {
    let at_stop = walked
        .format_error
        .filter(FormatError::is_newer_format)
        .map(|why| (walked.intact_end.segment, why));
    at_stop.or_else(|| {
        walked
            .files_from_stop_position()
            .find_map(|file| Some((file.segment, file.search_result.newer_format?)))
    })
}

struct TailPlanner<'a> {
    context: &'a RecoveryContext<'a>,
    survey: &'a DirSurvey,
    tail_walk: &'a TailWalkResult,
    action: RecoveryAction,
    has_disk_space: bool,
    steps: Vec<RecoveryStep>,
}

impl TailPlanner<'_> {
    /// Truncates the log where the walk stopped, and quarantines or removes the later files.
    fn plan_log_end_at_walk_stop(&mut self) -> PlannedLogState {
        let TailPlanner { context, survey, tail_walk: walked, .. } = *self;
        let end = walked.intact_end;
        let rest = walked.rest_of_file;
        let mark = survey.durable_mark();
        assert!(
            mark.is_none_or(|it| (it.segment, it.position) <= (end.segment, end.position)),
            "synced bytes are never truncated"
        );
        let mut outcome = self.planned_log(walked.kept_segments.clone(), end);
        if !self.has_disk_space {
            let unstored = mark.map(|mark| mark.next_offset..=end.next_offset);
            let synced = context
                .synced_end
                .filter(|it| unstored.is_some_and(|all| all.contains(&it.next_offset)));
            // The stored mark is not used for an `enforce_fsync` topic, because polls would end
            // there and hide acknowledged batches.
            let durable = synced.or(mark.filter(|_| !context.config.enforce_fsync));
            outcome.unsynced_from = durable
                .filter(|_| context.disk_writability >= DiskWritability::FullAndOverwritesFail);
            if outcome.unsynced_from.is_none() {
                self.plan_rewrites_and_syncs();
            } else if synced.is_none() && mark != Some(end) {
                // The tail is served. It cannot be rewritten, but after a kill a sync suffices.
                self.steps.push(RecoveryStep::SyncSegment(end.segment));
            }
            return outcome;
        }
        let range = end.position..rest.nonzero_data_end.max(end.position);
        self.steps.extend(walked.has_non_crash_damage.then(|| {
            RecoveryStep::QuarantineNonCrashDamage {
                log_end_offset: end.next_offset,
                byte_range: range.clone(),
            }
        }));
        if self.action == RecoveryAction::Truncate {
            let segment = end.segment;
            let stem = names::truncated_tail_stem(end.segment, end.position);
            self.steps.extend(
                (rest.end_bound.is_some() || rest.has_implausible_offsets).then_some(
                    RecoveryStep::QuarantineRange { segment, file_stem: stem, byte_range: range },
                ),
            );
            outcome.truncated_bytes = walked.file_len.saturating_sub(end.position);
        }
        self.steps
            .extend(walked.is_hard_linked.then_some(RecoveryStep::BreakHardLink(walked.file_len)));
        let len = self.plan_rewrites_and_syncs();
        self.steps.extend(walked.later_files.iter().map(quarantine_step));
        if walked.stop_reason == WalkStopReason::MissingFile {
            // The durable mark already points at the missing segment, so after a crash nothing
            // would show that the new file may not be durable. An intent file therefore marks the
            // creation as in progress.
            self.steps.extend([
                RecoveryStep::CreateEmptyFile(TRUNCATE_INTENT_FILE.to_owned()),
                RecoveryStep::CreateSegment(end.segment),
            ]);
            self.steps.extend(
                (!survey.has_truncate_or_copy_intent_file)
                    .then(|| RecoveryStep::Remove(TRUNCATE_INTENT_FILE.to_owned())),
            );
        } else if end.position == 0 && !survey.is_segment_name_durable(end.segment) {
            self.steps.push(RecoveryStep::RecreateSegment(end.segment));
        } else if len != end.position {
            self.plan_truncation(len);
        }
        match mark {
            Some(mark) if mark == end => {}
            // A mark inside a segment was stored after the segment's directory entry was synced, so
            // no directory sync is needed.
            Some(mark) if mark.segment == end.segment && mark.position > 0 => {
                self.steps.push(RecoveryStep::AdvanceDurableMark(end))
            }
            Some(_) => self
                .steps
                .extend([RecoveryStep::SyncDirectory, RecoveryStep::AdvanceDurableMark(end)]),
            None => self.plan_new_manifest(outcome.bounds),
        }
        outcome
    }

    /// Truncates the active file, which has `len` bytes.
    ///
    /// If the process were killed between the truncation and its sync, the next recovery would find
    /// nothing to truncate, and would not sync. A later power cut could then mix the old tail or
    /// length with new batches, which would look like damage that no crash can cause.
    ///
    /// So the file is truncated in two steps. One byte of the old tail stays until the rest is
    /// durably removed, and shows the next recovery that the truncation is unfinished. An
    /// `enforce_fsync` topic does not need this, because it syncs before its first write.
    fn plan_truncation(&mut self, len: u64) {
        let Mark { segment, position, .. } = self.tail_walk.intact_end;
        let is_preallocated =
            self.action == RecoveryAction::Keep && len.is_multiple_of(SECTOR_BYTES as u64);
        if !self.context.config.is_segment_length_evidence()
            && !is_preallocated
            && len > position + BYTES_LEFT_BY_FIRST_TRUNCATION_STEP
        {
            self.steps.push(RecoveryStep::SetActiveSegmentLen(
                position + BYTES_LEFT_BY_FIRST_TRUNCATION_STEP,
            ));
        } else if len == position + BYTES_LEFT_BY_FIRST_TRUNCATION_STEP {
            self.steps.push(RecoveryStep::SyncSegment(segment));
        }
        self.steps.push(RecoveryStep::SetActiveSegmentLen(position));
    }

    /// Leaves the damage in place, and starts a new segment after every offset that may have been
    /// issued.
    fn plan_new_segment_after_damage(
        &mut self,
        report: &mut OpenReport,
    ) -> Result<PlannedLogState, OpenError> {
        let TailPlanner { context, survey, tail_walk: walked, .. } = *self;
        let at = walked.lowest_possible_end.max_with(walked.highest_possible_end).next_offset;
        let damage = remaining_damage(walked);
        if context.disk_writability < DiskWritability::FullAndOverwritesFail {
            self.steps.extend(
                damage.iter().filter_map(OpenDamage::offset).map(RecoveryStep::RecordDamage),
            );
        }
        self.steps.extend(replay::quarantine_step(
            &replay::journaled_batches_in_damaged_range(context, walked, &damage)?,
            None,
        ));
        report.add_damage(damage);
        let (blank, kept): (Vec<LaterSegmentFile>, Vec<LaterSegmentFile>) = walked
            .later_files
            .iter()
            .filter(|it| it.segment != at)
            .partition(|it| it.is_zero_filled());
        // A file that already has the new segment's name holds no valid batch, but its bytes are
        // quarantined.
        let conflicting_file = walked
            .files_from_stop_position()
            .skip(usize::from(walked.stop_reason == WalkStopReason::MissingFile))
            .find(|it| it.segment == at);
        let used = conflicting_file
            .filter(|_| self.has_disk_space)
            .map_or(0, |file| file.search_result.nonzero_data_end);
        self.steps.extend((used > 0).then(|| RecoveryStep::QuarantineRange {
            segment: at,
            file_stem: segment_file_name(at),
            byte_range: 0..used,
        }));
        self.plan_rewrites_and_syncs();
        self.steps.push(RecoveryStep::CloseActiveSegment);
        let segments =
            walked.kept_segments.iter().copied().chain(kept.iter().map(|file| file.segment));
        let outcome = self
            .planned_log(segments.collect(), empty_segment_mark(at, self.timestamp_upper_bound()));
        if self.has_disk_space {
            self.steps.extend(blank.iter().map(quarantine_step));
            // In a sealed segment, preallocated space would count as damage.
            if let Some(&LaterSegmentFile { segment, search_result }) =
                kept.last().filter(|it| it.end_bound().next_offset == at)
                && search_result.valid_batches_end == search_result.nonzero_data_end
                && search_result.first_unreadable_position.is_none()
            {
                self.steps.push(RecoveryStep::ReleasePreallocatedSpace {
                    segment,
                    len: search_result.nonzero_data_end,
                });
            }
            self.steps.push(if conflicting_file.is_some() {
                RecoveryStep::RecreateSegment(at)
            } else {
                RecoveryStep::CreateSegment(at)
            });
        }
        match survey.bounds {
            // Commit even if the new segment file cannot be created. Polls report this end offset,
            // so no lower offset may be issued later.
            Some(_) if self.has_disk_space || (blank.is_empty() && conflicting_file.is_none()) => {
                self.steps.extend([
                    RecoveryStep::SyncDirectory,
                    RecoveryStep::CommitMarkPastDamage(outcome.bounds),
                ])
            }
            None if self.has_disk_space => self.plan_new_manifest(outcome.bounds),
            _ => {}
        }
        Ok(PlannedLogState { truncated_bytes: used, ..outcome })
    }

    /// An upper bound on the timestamps before a new segment. An unreadable batch may have any
    /// timestamp up to now.
    fn timestamp_upper_bound(&self) -> u64 {
        let context = self.context;
        let known = self.tail_walk.lowest_possible_end.last_timestamp;
        let plausible = known.max(context.now_us).saturating_add(PLAUSIBLE_CLOCK_JUMP_MAX_US);
        let found = Some(self.tail_walk.highest_possible_end.last_timestamp)
            .filter(|found| *found <= plausible)
            .unwrap_or(0);
        // A replica does not use the clock, because its next batch may have been timestamped by the
        // leader long ago.
        known.max(if context.is_replica {
            found
        } else {
            found.max(context.now_us).min(context.assigned_timestamp_upper_bound_us)
        })
    }

    /// Rewrites the batches that may not be durable, and syncs the other segments that the mark
    /// will move past. Returns the resulting length of the active file.
    fn plan_rewrites_and_syncs(&mut self) -> u64 {
        let walked = self.tail_walk;
        let mut active_len = self.tail_walk.file_len;
        for batches in &walked.unsynced {
            let is_active = batches.segment == walked.intact_end.segment;
            // Zeros after the last batch are truncated along with the rewrite. A damaged file keeps
            // its length, which is part of the evidence of the damage.
            let keeps_len = is_active
                && (self.action != RecoveryAction::Keep
                    || (walked.has_non_crash_damage && !self.has_disk_space));
            let len = if keeps_len { batches.file_len } else { batches.positions.end };
            active_len = if is_active { len } else { active_len };
            self.steps.push(RecoveryStep::RewriteInPlace(batches.clone(), len));
        }
        let is_skipped = self.action == RecoveryAction::ContinueInNewSegment;
        if is_skipped && self.context.disk_writability < DiskWritability::FullAndOverwritesFail {
            self.plan_rewrites_after_damage();
        }
        let is_unsynced = |segment: &u64| {
            self.survey.bounds.is_none() || (is_skipped && *segment >= walked.intact_end.segment)
        };
        let later = walked.later_files.iter().map(|file| file.segment).filter(|_| is_skipped);
        self.steps.extend(
            walked
                .kept_segments
                .iter()
                .copied()
                .chain(later)
                .filter(is_unsynced)
                .map(RecoveryStep::SyncSegment),
        );
        active_len
    }

    /// Rewrites the valid batches after the damage, because they will be served as durable too.
    fn plan_rewrites_after_damage(&mut self) {
        let walked = self.tail_walk;
        for batches in &walked.unsynced_after_stop {
            let mut files = walked
                .files_from_stop_position()
                .filter(|file| file.segment >= batches.segment && !file.is_zero_filled());
            let file = files.next().expect("the batches are in a searched file");
            // Trailing zeros may be a part of the damage, unless it is known that no batch is missing.
            let is_preallocated = file.search_result.nonzero_data_end <= batches.positions.end
                && files.next().map_or(walked.is_proven_synced(), |next| {
                    next.segment == file.end_bound().next_offset
                });
            let len = if is_preallocated { batches.positions.end } else { batches.file_len };
            self.steps.push(RecoveryStep::RewriteInPlace(batches.clone(), len));
        }
    }

    /// Keeps an intent file while the name of a segment changes that the mark may already point at.
    /// After an interruption, that mark would otherwise pass for proof that the name is durable.
    fn enclose_name_changes_in_intent(&mut self) {
        let has_intent = self.survey.has_empty_segment_intent_file;
        let needs_intent = |step: &RecoveryStep| match step {
            RecoveryStep::RecreateSegment(segment)
            | RecoveryStep::CreateSegment(segment)
            | RecoveryStep::QuarantineSegment { segment, .. } => {
                has_intent || self.survey.may_have_mark_in(*segment)
            }
            _ => false,
        };
        let name = || EMPTY_SEGMENT_INTENT_FILE.to_owned();
        let first = self.steps.iter().position(needs_intent);
        if let Some((first, last)) = first.zip(self.steps.iter().rposition(needs_intent)) {
            self.steps.insert(last + 1, RecoveryStep::Remove(name()));
            self.steps.insert(first, RecoveryStep::CreateEmptyFile(name()));
        } else if has_intent {
            let after_evidence = self.steps.partition_point(RecoveryStep::saves_damage_evidence);
            self.steps.insert(after_evidence, RecoveryStep::RemoveLeftovers(vec![name()]));
        }
    }

    /// Gives the log its first manifest, or replaces a damaged one in place.
    fn plan_new_manifest(&mut self, bounds: ManifestBounds) {
        self.steps
            .extend((!self.survey.is_manifest_damaged).then_some(RecoveryStep::CreateManifest));
        self.steps.extend([RecoveryStep::SyncDirectory, RecoveryStep::CommitManifest(bounds)]);
    }

    fn planned_log(&self, mut segments: Vec<u64>, mark: Mark) -> PlannedLogState {
        segments.retain(|segment| *segment != mark.segment);
        segments.push(mark.segment);
        // Without a manifest, the files determine where the log begins, and all existing batches
        // count as adopted from another server.
        let start = self
            .survey
            .dir_metadata
            .bucket_manifest_copy
            .as_ref()
            .map_or(u64::MAX, |remote| remote.start)
            .min(segments[0]);
        let adopted = ManifestBounds {
            start_offset: start,
            local_start_offset: segments[0],
            foreign_timestamps_end_offset: mark.next_offset,
            ..ManifestBounds::empty(mark)
        };
        let bounds = ManifestBounds { durable_mark: mark, ..self.survey.bounds.unwrap_or(adopted) };
        PlannedLogState { segment_base_offsets: segments, bounds, ..PlannedLogState::default() }
    }
}

fn quarantine_step(file: &LaterSegmentFile) -> RecoveryStep {
    RecoveryStep::QuarantineSegment {
        segment: file.segment,
        used_bytes: file.search_result.nonzero_data_end,
    }
}

/// Lists the damage that recovery leaves in the log.
fn remaining_damage(walked: &TailWalkResult) -> Vec<OpenDamage> {
    let Mark { segment, position, next_offset, .. } = walked.intact_end;
    let first = match (walked.stop_reason, walked.format_error) {
        (WalkStopReason::MissingFile, _) => OpenDamage::MissingSegment { offset: segment },
        (WalkStopReason::Unreadable, _) => OpenDamage::Unreadable { segment, position },
        (_, Some(why)) => OpenDamage::Corrupt { segment, position, why },
        (_, None) => OpenDamage::MissingSegment { offset: next_offset },
    };
    let unreadable = |LaterSegmentFile { segment, search_result }| {
        Some(OpenDamage::Unreadable { segment, position: search_result.first_unreadable_position? })
    };
    let others = walked
        .files_from_stop_position()
        .skip(usize::from(walked.stop_reason == WalkStopReason::Unreadable));
    [first].into_iter().chain(others.filter_map(unreadable)).collect()
}
