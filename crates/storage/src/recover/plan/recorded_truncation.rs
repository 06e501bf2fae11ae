//! Plans a truncation that takes effect at once, when the manifest records it.
//!
//! The manifest then has the bounds of the truncated log, and names the truncation as pending.
//! Recovery makes the files match before it looks at them, so the same steps run with and without
//! a crash, and each can be repeated. Nothing is appended until both slots say that they are done.

use std::collections::BTreeSet;

use corelog_format::names::{KEPT_MESSAGES_FILE, MARKER_TEMPORARY_SUFFIX};
use corelog_format::{
    Mark, PendingTruncation, SegmentNote, Truncation, gap_file_name, parse_file_name,
    segment_file_name,
};

use crate::canary::{self, Canary};
use crate::dir::manifest::ManifestBounds;
use crate::recover::step::{RecoveryStep, SEGMENT_COPY_INTENT_FILE, TRUNCATE_INTENT_FILE};
use crate::recover::survey::DirSurvey;

/// A truncation that is about to be recorded.
#[derive(Debug)]
pub(crate) struct RecordedTruncation {
    /// The end of the truncated log.
    pub(crate) end: Mark,
    pub(crate) keeps_messages: bool,
    pub(crate) record: Truncation,
}

impl RecordedTruncation {
    pub(super) fn apply_to(self, bounds: ManifestBounds) -> ManifestBounds {
        let bounds = match self.keeps_messages {
            true => bounds.ending_at(self.end),
            false => ManifestBounds::empty(self.end),
        };
        ManifestBounds { truncation: self.record, ..bounds }
    }
}

/// Returns the steps that carry out the manifest's pending truncation, if there is one. The
/// directory must be surveyed again afterwards.
pub(in crate::recover) fn plan_completion(survey: &DirSurvey) -> Option<Vec<RecoveryStep>> {
    let mut bounds = survey.bounds?;
    let pending = bounds.truncation.pending.take()?;
    let end = bounds.durable_mark;
    let segments = survey.segment_first_offsets.iter().copied();
    // A commit can fail and still be read back. The intent file makes the next recovery rewrite the
    // last commit below, as this one rewrites the first.
    let mut steps = vec![
        RecoveryStep::CreateEmptyFile(TRUNCATE_INTENT_FILE.to_owned()),
        RecoveryStep::RewriteManifest,
    ];
    let records = &survey.dir_metadata;
    let gaps = records.accepted_losses.iter().filter(|gap| gap.end > end.next_offset);
    steps.extend(gaps.map(gap_file_name).map(RecoveryStep::Remove));
    let damage = records.damage_marker_offsets.range(end.next_offset..);
    steps.extend(damage.map(|it| RecoveryStep::Remove(SegmentNote::Damaged.file_name(*it))));
    steps.extend(removal_steps(survey, end.next_offset));

    let mut has_last_segment = segments.clone().any(|segment| segment == end.segment);
    let mut must_replace_by_copy = survey.has_copy_intent_file;
    if let PendingTruncation::InsideBatch(position) = pending {
        if let Some(segment) = segments.clone().rfind(|it| position > 0 && *it < end.segment) {
            let end = Mark { segment, position, next_offset: end.segment, last_timestamp: 0 };
            steps.push(RecoveryStep::TruncateSegment { end, must_replace_by_copy });
        }
        if survey.temporary_files.iter().any(|name| name == KEPT_MESSAGES_FILE) {
            let name = segment_file_name(end.segment);
            steps.push(RecoveryStep::Rename(KEPT_MESSAGES_FILE.to_owned(), name));
            has_last_segment = true;
        } else {
            // An earlier attempt has renamed it, and its sync of the directory may have failed.
            must_replace_by_copy = true;
        }
    }
    if end.position == 0 {
        steps.push(RecoveryStep::CreateSegment(end.segment));
    } else if has_last_segment {
        steps.push(RecoveryStep::TruncateSegment { end, must_replace_by_copy });
    }
    if canary::is_active(Canary::ForgottenTruncation) {
        bounds.truncation = Truncation::default();
    }
    steps.extend([RecoveryStep::CloseActiveSegment, RecoveryStep::CommitManifest(bounds)]);
    steps.extend(
        [SEGMENT_COPY_INTENT_FILE, TRUNCATE_INTENT_FILE]
            .map(|name| RecoveryStep::Remove(name.to_owned())),
    );
    Some(steps)
}

/// Removes the segments from `first` on. After a failed sync, a file that looks removed can return in
/// a power cut. A marker therefore names each until its removal is durable, and makes a later attempt
/// create and remove it again.
fn removal_steps(survey: &DirSurvey, first: u64) -> impl Iterator<Item = RecoveryStep> {
    let marked = survey
        .temporary_files
        .iter()
        .filter_map(|name| Some(parse_file_name(name.strip_suffix(MARKER_TEMPORARY_SUFFIX)?)?.0));
    let segments = BTreeSet::from_iter(survey.segment_first_offsets.iter().copied().chain(marked));
    segments.into_iter().rev().take_while(move |segment| *segment >= first).flat_map(|segment| {
        let marker = segment_file_name(segment) + MARKER_TEMPORARY_SUFFIX;
        [
            RecoveryStep::CreateEmptyFile(marker.clone()),
            RecoveryStep::CreateEmptyFile(segment_file_name(segment)),
            RecoveryStep::RemoveSegment(segment),
            RecoveryStep::Remove(marker),
        ]
    })
}
