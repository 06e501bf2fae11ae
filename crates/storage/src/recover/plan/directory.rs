//! Plans the steps before the tail is walked. They make the directory's state durable and complete
//! interrupted operations.

use std::mem::take;

use corelog_format::tier::{Fork, MANIFEST_COPY_FILE};
use corelog_format::{SegmentNote, segment_file_name};

use super::{DiskWritability, RecoveryContext};
use crate::dir::manifest::{ManifestBounds, empty_segment_mark};
use crate::recover::step::{EMPTY_SEGMENT_INTENT_FILE, RecoveryStep};
use crate::recover::survey::DirSurvey;
use crate::recover::{OpenDamage, OpenReport};

/// Returns the preparatory steps, and updates `survey` to the state that they will produce.
pub(in crate::recover) fn plan_directory_preparation(
    context: &RecoveryContext<'_>,
    survey: &mut DirSurvey,
    report: &mut OpenReport,
) -> Vec<RecoveryStep> {
    // The process that left these files may have been killed before it synced them. A power cut
    // must not undo anything that this recovery relies on.
    let mut steps =
        Vec::from_iter(survey.has_quarantine_dir.then_some(RecoveryStep::SyncQuarantine));
    steps.extend(
        (survey.has_quarantine_dir
            || survey.has_truncate_or_copy_intent_file
            || survey.manifest_may_be_unsynced)
            .then_some(RecoveryStep::SyncDirectory),
    );
    let has_leftovers = !survey.temporary_files.is_empty() || !survey.trimmed_files.is_empty();
    // A commit writes both slots of the manifest, and the cache can show them as equal even though
    // the second write failed. So if the directory shows any sign of a recent commit, the manifest
    // may not be durable.
    let may_follow_commit = survey.bounds.is_some_and(
        |ManifestBounds { local_start_offset: local_start, durable_mark: mark, .. }| {
            survey.has_truncate_or_copy_intent_file
                || has_leftovers
                || !survey.dir_metadata.evicted_segments_with_local_file.is_empty()
                || (mark.position == 0 && mark.segment > local_start)
        },
    );
    let mut may_be_unsynced = survey.manifest_may_be_unsynced || may_follow_commit;
    if may_be_unsynced && context.disk_writability == DiskWritability::Writable {
        steps.push(RecoveryStep::RewriteManifest);
        (survey.manifest_may_be_unsynced, may_be_unsynced) = (false, false);
    }
    steps.extend(steps_for_interrupted_repairs(survey));
    survey.repaired_segments_with_original_exists_flag.clear();
    // If the manifest is not durable, a power cut may restore the old start offset, which needs the
    // trimmed segments. Temporary files are not needed for that.
    let mut removable = if survey.manifest_may_be_unsynced {
        Vec::new()
    } else {
        take(&mut survey.temporary_files)
    };
    if !may_be_unsynced {
        removable.append(&mut survey.trimmed_files);
    }
    if has_leftovers {
        let needed = survey.temporary_files.iter().chain(&survey.trimmed_files);
        report.left = needed.map(|name| context.location.dir.join(name)).collect();
    }
    steps.extend((!removable.is_empty()).then_some(RecoveryStep::RemoveLeftovers(removable)));
    // On a full disk, an earlier recovery may have moved the mark past damage without recording the
    // damage or creating the new segment.
    if let (Some(mark), Some(&last)) = (survey.durable_mark(), survey.segment_first_offsets.last())
        && (mark.position == 0 && last < mark.segment && !survey.has_truncate_or_copy_intent_file)
        && context.disk_writability == DiskWritability::Writable
        && survey.dir_metadata.damage_marker_offsets.insert(last)
    {
        steps.insert(0, RecoveryStep::RecordDamage(last));
    }
    let records = &mut survey.dir_metadata;
    match survey.fetched_bucket_manifest.take() {
        Some(Some(remote)) => {
            steps.extend([
                RecoveryStep::ReplaceFile(MANIFEST_COPY_FILE, remote.encode()),
                RecoveryStep::SyncDirectory,
            ]);
            (records.bucket_manifest_copy, survey.has_bucket_manifest_copy) =
                (Some(Box::new(remote)), true);
        }
        Some(None) if survey.is_new_partition && records.forks.is_empty() => {
            records.forks.push(Fork { offset: 0, epoch: context.now_us });
            steps.push(RecoveryStep::CreateMarker(records.forks[0].file_name()));
        }
        _ => {}
    }
    report.ignored.clone_from(&survey.unrecognised_entries);
    if survey.is_new_partition {
        if survey.has_bucket_manifest_copy
            && (records.bucket_manifest_copy.is_none() || context.is_replica)
        {
            steps.push(RecoveryStep::Remove(MANIFEST_COPY_FILE.to_owned()));
            records.bucket_manifest_copy = None;
        }
        return steps;
    }
    // Only a directory written by the reference server (Iggy) may have segments but no manifest.
    let should_have_manifest = survey.is_manifest_damaged
        || survey.has_bucket_manifest_copy
        || (context.is_tiered && !records.consumer_offset_files.has_iggy_dir);
    report.adopted |= survey.bounds.is_none();
    report.add_damage(
        (survey.bounds.is_none() && should_have_manifest).then_some(OpenDamage::Manifest),
    );
    report.add_damage(
        (survey.has_bucket_manifest_copy && records.bucket_manifest_copy.is_none())
            .then_some(OpenDamage::RemoteManifestCopy),
    );
    if let Some(bounds) =
        bounds_with_mark_after_uploaded_segments(survey).filter(|_| !context.is_replica)
    {
        if let Some(last) = survey.empty_last_segment {
            if survey.may_have_mark_in(last) {
                // The plan for the tail removes it.
                steps.push(RecoveryStep::CreateEmptyFile(EMPTY_SEGMENT_INTENT_FILE.to_owned()));
                survey.has_empty_segment_intent_file = true;
            }
            steps.push(RecoveryStep::RecreateSegment(last));
        }
        steps.extend([
            RecoveryStep::CloseActiveSegment,
            RecoveryStep::SyncDirectory,
            RecoveryStep::CommitManifest(bounds),
        ]);
        survey.bounds = Some(bounds);
    }
    steps
}

/// Returns the steps that resolve interrupted repairs. The repaired copy is installed if the
/// original was already moved away, and is removed otherwise.
pub(super) fn steps_for_interrupted_repairs(
    survey: &DirSurvey,
) -> impl Iterator<Item = RecoveryStep> {
    survey.repaired_segments_with_original_exists_flag.iter().flat_map(
        |&(segment, has_original)| {
            let name = SegmentNote::Repaired.file_name(segment);
            [
                if has_original {
                    RecoveryStep::Remove(name)
                } else {
                    RecoveryStep::Rename(name, segment_file_name(segment))
                },
                RecoveryStep::SyncDirectory,
            ]
        },
    )
}

/// If the mark is outdated, returns the bounds with the mark moved after the published segments.
/// Starting from an outdated mark, the walk would stop at an evicted segment and discard the files
/// after it.
fn bounds_with_mark_after_uploaded_segments(survey: &DirSurvey) -> Option<ManifestBounds> {
    let bounds = survey.bounds?;
    let remote = survey.dir_metadata.bucket_manifest_copy.as_ref()?;
    let later = *survey.segment_first_offsets.iter().find(|segment| **segment >= remote.end())?;
    let mut needed = remote
        .from(bounds.durable_mark.segment)
        .iter()
        .map(|it| it.base)
        .chain([bounds.durable_mark.segment, remote.end()]);
    let is_outdated = bounds.durable_mark.segment < remote.end()
        && bounds.durable_mark.next_offset <= later
        && needed.any(|segment| survey.segment_first_offsets.binary_search(&segment).is_err());
    let last = remote.segments.last().filter(|last| !last.is_damaged && !last.time_goes_back);
    is_outdated.then_some(ManifestBounds {
        durable_mark: empty_segment_mark(later, last.map_or(0, |last| last.last_timestamp)),
        ..bounds
    })
}
