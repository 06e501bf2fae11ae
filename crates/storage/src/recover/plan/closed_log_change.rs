//! Plans the steps that move the end of a recovered log.
//!
//! | step of a truncation | state after a crash at this point |
//! | --- | --- |
//! | the mark is lowered to the truncation point | the whole log, with the suffix above the mark |
//! | later segments are removed, newest first | a prefix that reaches at least to the truncation point |
//! | the last remaining segment loses its index and is shortened | the truncated log |
//!
//! The other changes create empty segments, which recovery would remove, and take effect when the
//! manifest is committed.

use std::ops::Range;

use corelog_format::tier::Fork;
use corelog_format::{Mark, gap_file_name, index_file_name, segment_file_name};

use super::recorded_truncation::RecordedTruncation;
use super::{PlannedLogState, RecoveryContext, directory};
use crate::canary::{self, Canary};
use crate::dir::manifest::{ManifestBounds, empty_segment_mark};
use crate::recover::step::{RecoveryStep, SEGMENT_COPY_INTENT_FILE, TRUNCATE_INTENT_FILE};
use crate::recover::survey::DirSurvey;
use crate::recover::{OpenDamage, OpenReport};

/// A change to a closed log.
#[derive(Debug)]
pub(crate) enum ClosedLogChange {
    Truncate(Mark),
    /// Truncates the damaged segment at `intact_end`, if it has a file, and continues the log in a
    /// new segment at `new_segment_offset`.
    TruncateDamaged {
        intact_end: Option<Mark>,
        new_segment_offset: u64,
    },
    /// Extends the log so that it spans at least the given offsets. The mark is the log's current
    /// end.
    ExtendToCoverOffsets(Mark, Range<u64>),
    /// The log becomes empty, and continues at this offset.
    ResetToOffset(u64),
    /// The log continues in this empty segment. Polls report the offsets before it as damaged.
    SkipToNewSegment(Mark),
    /// Records a pending truncation, which the next recovery carries out.
    RecordTruncation(RecordedTruncation),
}

impl ClosedLogChange {
    pub(in crate::recover) fn plan(
        self,
        survey: &DirSurvey,
        mut bounds: ManifestBounds,
        is_tiered: bool,
    ) -> Vec<RecoveryStep> {
        let mut steps = Vec::from_iter(directory::steps_for_interrupted_repairs(survey));
        let begin = RecoveryStep::CreateEmptyFile(TRUNCATE_INTENT_FILE.to_owned());
        let finish = RecoveryStep::Remove(TRUNCATE_INTENT_FILE.to_owned());
        let truncate = |bounds: ManifestBounds, end| {
            truncation_steps(survey, &survey.segment_first_offsets, bounds.ending_at(end))
        };
        match self {
            ClosedLogChange::Truncate(end) => steps.extend(truncate(bounds, end)),
            ClosedLogChange::TruncateDamaged { intact_end: kept, new_segment_offset: end } => {
                // Truncate the damaged segment before the durable mark moves past it. After a
                // crash, recovery would not remove batches from a segment before the mark.
                steps.extend(
                    kept.map(|end| RecoveryStep::TruncateSegment {
                        end,
                        must_replace_by_copy: false,
                    }),
                );
                steps.extend(truncate(
                    bounds,
                    empty_segment_mark(end, kept.map_or(0, |kept| kept.last_timestamp)),
                ));
            }
            ClosedLogChange::ExtendToCoverOffsets(mut end, Range { start, end: end_offset }) => {
                steps.push(begin);
                if end_offset > end.next_offset {
                    end = empty_segment_mark(end_offset, end.last_timestamp);
                    steps.push(RecoveryStep::CreateSegment(end_offset));
                }
                if start < bounds.start_offset {
                    let leftovers = survey.temporary_files.iter().chain(&survey.trimmed_files);
                    steps.extend(leftovers.cloned().map(RecoveryStep::Remove));
                    // With tiering, the added offsets count as evicted, because their data is
                    // restored in the bucket and not on disk.
                    if !is_tiered && bounds.start_offset == bounds.local_start_offset {
                        // Retention works by deleting segment files, so the missing range needs an
                        // empty one.
                        steps.extend(
                            survey
                                .segment_first_offsets
                                .first()
                                .is_none_or(|segment| *segment > start)
                                .then_some(RecoveryStep::CreateSegment(start)),
                        );
                        bounds.local_start_offset = start;
                    }
                    bounds.start_offset = start;
                }
                steps.extend([RecoveryStep::CommitManifest(bounds.ending_at(end)), finish]);
            }
            ClosedLogChange::ResetToOffset(offset) => {
                if survey.segment_first_offsets.last().is_some_and(|last| *last >= offset) {
                    steps
                        .extend(truncate(bounds, empty_segment_mark(bounds.local_start_offset, 0)));
                }
                steps.extend([
                    begin,
                    RecoveryStep::CreateSegment(offset),
                    RecoveryStep::CommitManifest(ManifestBounds {
                        truncation: bounds.truncation,
                        ..ManifestBounds::empty(empty_segment_mark(offset, 0))
                    }),
                ]);
                let segments = survey
                    .segment_first_offsets
                    .iter()
                    .chain([&bounds.local_start_offset])
                    .filter(|segment| **segment < offset);
                let names = segments
                    .flat_map(|segment| [index_file_name(*segment), segment_file_name(*segment)]);
                steps.extend(
                    names
                        .chain(survey.dir_metadata.accepted_losses.iter().map(gap_file_name))
                        .map(RecoveryStep::Remove),
                );
                steps.extend([RecoveryStep::SyncDirectory, finish]);
            }
            ClosedLogChange::RecordTruncation(truncation) => {
                steps.extend([begin, RecoveryStep::CommitManifest(truncation.apply_to(bounds))]);
            }
            ClosedLogChange::SkipToNewSegment(end) => {
                let lost = bounds.durable_mark.next_offset;
                steps.splice(
                    ..0,
                    (lost < end.next_offset).then_some(RecoveryStep::RecordDamage(lost)),
                );
                steps.extend([
                    RecoveryStep::CreateSegment(end.segment),
                    RecoveryStep::CommitManifest(bounds.ending_at(end)),
                ]);
            }
        }
        steps.push(RecoveryStep::CloseActiveSegment);
        steps
    }
}

/// Returns the steps that truncate `segments` at the mark in `bounds`.
fn truncation_steps(
    survey: &DirSurvey,
    segments: &[u64],
    bounds: ManifestBounds,
) -> Vec<RecoveryStep> {
    let end = bounds.durable_mark;
    // The intent is durable first, because only it explains a hole above the lowered mark.
    let mut steps = vec![RecoveryStep::CreateMarker(TRUNCATE_INTENT_FILE.to_owned())];
    steps.extend(
        (!canary::is_active(Canary::HighMark)).then_some(RecoveryStep::CommitManifest(bounds)),
    );
    steps.extend(
        segments
            .iter()
            .copied()
            .rev()
            .take_while(|segment| *segment >= end.next_offset)
            .map(RecoveryStep::RemoveSegment),
    );
    let gaps = survey.dir_metadata.accepted_losses.iter().filter(|gap| gap.end > end.next_offset);
    steps.extend(gaps.map(gap_file_name).map(RecoveryStep::Remove));
    steps.push(match end.position {
        0 => RecoveryStep::CreateSegment(end.segment),
        _ => {
            RecoveryStep::TruncateSegment { end, must_replace_by_copy: survey.has_copy_intent_file }
        }
    });
    steps.extend(
        [SEGMENT_COPY_INTENT_FILE, TRUNCATE_INTENT_FILE]
            .map(|name| RecoveryStep::Remove(name.to_owned())),
    );
    steps
}

/// Returns the steps that complete an interrupted truncation or align the log with its bucket, if
/// any are needed. The directory must be surveyed again afterwards.
pub(in crate::recover) fn plan_pending_truncation_or_bucket_reconciliation(
    context: &mut RecoveryContext<'_>,
    survey: &DirSurvey,
    outcome: &PlannedLogState,
    report: &mut OpenReport,
) -> Option<Vec<RecoveryStep>> {
    let mut bounds = outcome.bounds;
    let end = outcome.bounds.durable_mark;
    if survey.has_truncate_or_copy_intent_file
        && !std::mem::replace(&mut context.progress.has_truncated, true)
    {
        // A truncation was interrupted. Truncating again at the log's current end repeats every
        // change that may not be durable. One such change is the removal of the next segment, so
        // that file is created and removed again.
        let mut steps = vec![
            RecoveryStep::CloseActiveSegment,
            RecoveryStep::CreateEmptyFile(segment_file_name(end.next_offset)),
        ];
        steps.extend(truncation_steps(survey, &[end.next_offset], bounds.ending_at(end)));
        return Some(steps);
    }
    // Offsets that are published in the bucket must never be issued again. Replicas are exempt,
    // because the leader decides where their log ends.
    let remote =
        survey.dir_metadata.bucket_manifest_copy.as_ref().filter(|_| !context.is_replica)?;
    let is_behind = end.next_offset < remote.end();
    let mut steps = Vec::new();
    if !(is_behind || bounds.start_offset < remote.start)
        || std::mem::replace(&mut context.progress.has_reconciled_with_bucket, true)
    {
        return None;
    }
    if is_behind {
        report.add_damage([OpenDamage::MissingSegment { offset: end.next_offset }]);
        bounds.durable_mark =
            empty_segment_mark(remote.end(), end.last_timestamp.max(remote.last_timestamp));
        if end.next_offset == bounds.local_start_offset {
            bounds.local_start_offset = remote.end();
        } else {
            steps.push(RecoveryStep::RecordDamage(end.next_offset));
        }
        let fork = Fork {
            offset: remote.end(),
            epoch: bounds.durable_mark.last_timestamp.saturating_add(1),
        };
        steps.extend([
            RecoveryStep::CreateMarker(fork.file_name()),
            RecoveryStep::CreateSegment(remote.end()),
        ]);
    }
    bounds = bounds.with_start_offset(bounds.start_offset.max(remote.start));
    steps.push(RecoveryStep::CommitManifest(bounds));
    if is_behind && end.next_offset <= bounds.local_start_offset {
        // The old segments are now before the local start, or hold no batch.
        steps.extend(outcome.segment_base_offsets.iter().copied().map(RecoveryStep::RemoveSegment));
    }
    Some(steps)
}
