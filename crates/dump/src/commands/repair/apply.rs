//! Applies a repair plan in an order that is safe to interrupt at any point.
//!
//! The salvaged parts of a file are written to temporary files and verified, and the original is
//! linked into quarantine. Segments with new names are installed before the one that replaces the
//! original, each index after its log, and the manifest last. Running the repair again completes an
//! interrupted one.

use std::path::{Path, PathBuf};

use corelog_format::names;
use corelog_format::{
    FileKind, Manifest, PartitionManifest, gap_file_name, index_file_name, segment_file_name,
};

use super::files::PartitionDir;
use super::plan::{ContiguousBatchRun, FileReplacement, RepairPlan};
use crate::failure::Failure;
use crate::scan::index_build;
use crate::scan::metadata_files::split_slots;
use crate::scan::walk::{Flow, SegmentExpectations, Verdict, walk};
use crate::source::discover::Partition;
use crate::source::{AccessOptions, Source, SymlinkPolicy};

/// A hook that is called after each step. Tests return an error from it to simulate a crash at that
/// point.
pub(crate) type AfterStepHook<'a> = &'a mut dyn FnMut(&str) -> Result<(), Failure>;

/// Applies the plan, and returns the paths of the quarantined files.
pub(crate) fn apply_and_list_quarantined(
    partition: &Partition,
    plan: &RepairPlan,
    step: AfterStepHook<'_>,
) -> Result<Vec<PathBuf>, Failure> {
    let dir = PartitionDir::prepare_for_repair(&partition.dir)?;
    step("the quarantine is there")?;
    let mut quarantined = Vec::new();
    for replaced in &plan.replacements {
        replace_segment(&dir, partition, replaced, &mut quarantined, step)?;
    }
    let runs = plan.replacements.iter().flat_map(|replacement| &replacement.salvaged_runs);
    for log in runs.map(|run| run.offsets.start).chain(plan.segments_to_reindex.iter().copied()) {
        quarantined.extend(rebuild_index(&dir, partition, log)?);
        step("an index is there")?;
    }
    if let Some(begin) = plan.new_empty_segment_offset {
        let name = segment_file_name(begin);
        let empty = dir.write_temp(&name, &[])?;
        quarantined.extend(dir.save_in_quarantine(&name)?);
        dir.rename_into_place(&empty, &name)?;
        step("the empty segment is there")?;
    }
    for name in plan.gap_files_to_create.iter().map(gap_file_name) {
        dir.rename_into_place(&dir.write_temp(&name, &[])?, &name)?;
        step("a gap is recorded")?;
    }
    if let Some(manifest) = &plan.new_manifest {
        write_manifest(&dir, manifest)?;
        step("the mark has moved")?;
    }
    Ok(quarantined)
}

fn replace_segment(
    dir: &PartitionDir,
    partition: &Partition,
    replaced: &FileReplacement,
    quarantined: &mut Vec<PathBuf>,
    step: AfterStepHook<'_>,
) -> Result<(), Failure> {
    let original = segment_file_name(replaced.offset_in_name);
    let mut copies: Vec<(String, PathBuf)> = Vec::new();
    for run in &replaced.salvaged_runs {
        let name = segment_file_name(run.offsets.start);
        let copy = dir.copy_to_temp(&name, &replaced.path, &run.byte_range)?;
        verify_salvaged_segment(&copy, partition, run)?;
        copies.push((name, copy));
        step("a copy of what is kept is there")?;
    }
    quarantined.extend(dir.save_in_quarantine(&original)?);
    step("the original is in quarantine")?;
    // Install the copy that overwrites the original file last. If the repair is interrupted before
    // that, the original still holds all salvaged data, so the repair can be run again.
    copies.sort_by_key(|(name, _)| *name == original);
    for (name, copy) in &copies {
        if *name != original {
            quarantined.extend(dir.save_in_quarantine(name)?);
        }
        dir.rename_into_place(copy, name)?;
        step("a segment is in its place")?;
    }
    if copies.last().is_none_or(|(name, _)| *name != original) {
        // Remove the index first. Once the log is gone, a second repair would overlook the index,
        // and a later segment of the same name would inherit it.
        let index = index_file_name(replaced.offset_in_name);
        quarantined.extend(dir.save_in_quarantine(&index)?);
        dir.remove(&index)?;
        step("the original's index is gone")?;
        dir.remove(&original)?;
        step("the original is gone from its place")?;
    }
    Ok(())
}

/// Verifies that the copy is clean and has the number of batches that the plan expects.
fn verify_salvaged_segment(
    copy: &Path,
    partition: &Partition,
    run: &ContiguousBatchRun,
) -> Result<(), Failure> {
    let mut source =
        Source::open_for_full_scan(copy, SymlinkPolicy::Refuse, AccessOptions::default())?;
    let expectations = SegmentExpectations::new(partition.id, Some(run.offsets.start));
    let mut batches = 0;
    let walked = walk(&mut source, expectations, &mut |_| {
        batches += 1;
        Ok(Flow::Continue)
    })?;
    if walked.verdict == Verdict::Clean && batches == run.batches {
        return Ok(());
    }
    let why = "the copy differs from the data just read; nothing was changed, try again";
    Err(Failure::unusable_path(copy, why))
}

/// Rebuilds the index of the segment with base offset `log`. Returns the old index's path in
/// quarantine, if there was one.
pub(crate) fn rebuild_index(
    dir: &PartitionDir,
    partition: &Partition,
    log: u64,
) -> Result<Option<PathBuf>, Failure> {
    let path = dir.path(&segment_file_name(log));
    let index =
        index_build::build_for_log(&path, SegmentExpectations::new(partition.id, Some(log)))?;
    let name = index_file_name(log);
    debug_assert!(matches!(corelog_format::parse_file_name(&name), Some((_, FileKind::Index))));
    let written = dir.write_temp(&name, &index)?;
    let quarantined = dir.save_in_quarantine(&name)?;
    dir.rename_into_place(&written, &name)?;
    Ok(quarantined)
}

/// Writes the manifest to both slots, the older first, so that a torn write leaves the other
/// intact. Neither slot may keep the old durable mark: if recovery fell back to that slot, it could
/// mistake the segments after a gap for a torn tail.
fn write_manifest(dir: &PartitionDir, local: &Manifest) -> Result<(), Failure> {
    let path = dir.path(names::MANIFEST_FILE);
    let bytes = std::fs::read(&path).map_err(Failure::io(&path, "read"))?;
    let [a, b] = split_slots(&bytes);
    // The stored manifest holds the log start of a tiered partition. Guessing that value could drop
    // evicted segments, so fail instead.
    let Ok(Some((mut manifest, newer))) = PartitionManifest::pick(a, b) else {
        return Err(Failure::unusable_path(&path, "it became unreadable; run the repair again"));
    };
    let slot = newer.other();
    // The visible start stays, even above the end: a missing journal may hold the messages between.
    manifest.tiered.local = *local;
    dir.overwrite(names::MANIFEST_FILE, slot.position(), &manifest.encode())?;
    dir.overwrite(names::MANIFEST_FILE, slot.other().position(), &manifest.encode())
}
