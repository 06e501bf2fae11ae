//! Reads the durable mark from a partition's manifest. Damage below the mark is never a torn tail.

use std::cmp::Ordering;
use std::path::Path;

use corelog_format::names;
use corelog_format::{Manifest, Mark, PartitionManifest, SLOT_LEN, SlotError, Truncation};

use crate::failure::{EscapedPath, Failure};
use crate::scan::metadata_files::split_slots;
use crate::scan::walk::SegmentExpectations;
use crate::session::Session;
use crate::source::discover::{Partition, Segment};
use crate::source::{AccessOptions, Source, SymlinkPolicy};

/// A partition's manifest with its durable mark, if the manifest is readable.
#[derive(Debug)]
pub(crate) struct DurableState {
    manifest: Option<Manifest>,
    truncation: Truncation,
}

/// Why an existing manifest provides no durable mark.
#[derive(Debug)]
pub(crate) enum ManifestProblem {
    /// Both slots are damaged. Recovery treats the partition as having no manifest.
    Damaged(String),
    /// The segments cannot be interpreted: the manifest has an unknown version, or names a truncation
    /// that has yet to be carried out.
    Unusable(String),
}

impl DurableState {
    /// Returns the state without a manifest, in which nothing is known to be durable.
    pub(crate) const fn unknown() -> DurableState {
        DurableState { manifest: None, truncation: Truncation { timestamp: 0, pending: None } }
    }

    pub(crate) fn truncation(&self) -> Truncation {
        self.truncation
    }

    pub(crate) fn has_manifest(&self) -> bool {
        self.manifest.is_some()
    }

    /// Reads `{dir}/manifest`. Call this before reading the segments. Otherwise a running engine
    /// could advance the durable mark past the data that was read, and the segments would seem
    /// truncated.
    pub(crate) fn read(dir: &Path) -> Result<(DurableState, Option<ManifestProblem>), Failure> {
        let none = DurableState::unknown();
        // The default options do not use mmap, which matters because an engine rewrites the
        // manifest in place.
        let access = AccessOptions::default();
        let mut source =
            match Source::open(&dir.join(names::MANIFEST_FILE), SymlinkPolicy::Refuse, access) {
                Ok(source) => source,
                Err(failure) if failure.is_not_found() => return Ok((none, None)),
                Err(failure) => return Err(failure),
            };
        let [slot_a, slot_b] = split_slots(source.read_window(0, 2 * SLOT_LEN as u64)?);
        Ok(match PartitionManifest::pick(slot_a, slot_b) {
            Ok(Some((manifest, _))) if manifest.truncation.pending.is_some() => {
                let why = format!(
                    "the truncation to offset {} is incomplete, so the files still hold deleted \
                     messages; let an engine open the directory, and run the command again",
                    manifest.tiered.local.mark.next_offset
                );
                (none, Some(ManifestProblem::Unusable(why)))
            }
            Ok(Some((PartitionManifest { tiered, truncation, .. }, _))) => {
                (DurableState { manifest: Some(tiered.local), truncation }, None)
            }
            Ok(None) => (none, None),
            Err(why @ SlotError::UnknownVersion { .. }) => {
                (none, Some(ManifestProblem::Unusable(why.to_string())))
            }
            Err(why) => (none, Some(ManifestProblem::Damaged(why.to_string()))),
        })
    }

    /// Like [`DurableState::read`], for a caller that reports no problem with the manifest.
    pub(crate) fn read_or_unknown(dir: &Path) -> DurableState {
        DurableState::read(dir).map_or(DurableState::unknown(), |(durable, _)| durable)
    }

    /// Returns the file position below which `segment` was synced: `u64::MAX` for segments before
    /// the mark's segment, and 0 for segments after it.
    pub(crate) fn durable_len(&self, segment: &Segment) -> u64 {
        match self.compare_with_mark(segment) {
            Some((Ordering::Less, _)) => u64::MAX,
            Some((Ordering::Equal, mark)) => mark.position,
            Some((Ordering::Greater, _)) | None => 0,
        }
    }

    /// Returns the file position from which `segment` is known to have been written by a Corelog
    /// engine, and not imported from an Iggy server. `u64::MAX` if there is no such position.
    pub(crate) fn first_position_written_by_corelog(&self, segment: &Segment) -> u64 {
        match self.compare_with_mark(segment) {
            Some((Ordering::Greater, _)) => 0,
            Some((Ordering::Equal, mark)) => mark.position,
            Some((Ordering::Less, _)) | None => u64::MAX,
        }
    }

    /// Whether a Corelog engine assigned the timestamp of every batch in `segment`, so that the
    /// timestamps increase. Timestamps in data imported from Iggy may go backwards. False without a
    /// manifest.
    pub(crate) fn has_increasing_timestamps(&self, segment: &Segment) -> bool {
        let adopted_end = self.manifest.as_ref().map(|manifest| manifest.adopted_end);
        adopted_end.is_some_and(|end| segment.offset_in_name.is_some_and(|first| first >= end))
    }

    /// Compares `segment` with the segment that contains the mark, and also returns the mark.
    fn compare_with_mark(&self, segment: &Segment) -> Option<(Ordering, Mark)> {
        let mark = self.manifest?.mark;
        Some((segment.offset_in_name?.cmp(&mark.segment), mark))
    }

    pub(crate) fn manifest(&self) -> Option<&Manifest> {
        self.manifest.as_ref()
    }

    /// Returns the durable mark, if there is a readable manifest.
    pub(crate) fn mark(&self) -> Option<Mark> {
        self.manifest.as_ref().map(|manifest| manifest.mark)
    }

    /// Returns the base offset of the segment that contains the mark, if that segment has durable
    /// bytes.
    pub(crate) fn durable_mark_segment_offset(&self) -> Option<u64> {
        self.manifest.as_ref().filter(|m| m.mark.position > 0).map(|m| m.mark.segment)
    }

    /// Returns the first offset that is retained in local files. Segments that end below it are
    /// left over from a trim or an eviction.
    pub(crate) fn first_local_offset(&self) -> Option<u64> {
        self.manifest.as_ref().map(|m| m.first_offset)
    }
}

/// Returns what is known about a segment from its name, its directory and the manifest.
pub(crate) fn segment_expectations(
    partition: &Partition,
    segment: &Segment,
    durable: &DurableState,
) -> SegmentExpectations {
    SegmentExpectations {
        durable_len: durable.durable_len(segment),
        monotonic_time_from_position: durable.first_position_written_by_corelog(segment),
        is_export_file: segment.is_export,
        ..SegmentExpectations::new(partition.id, segment.offset_in_name)
    }
}

/// Reads the partition's manifest and reports any problem with it. A missing manifest is not an
/// error, because an Iggy server writes none.
pub(crate) fn read_manifest_and_report_problems(
    session: &mut Session,
    dir: &Path,
) -> Result<DurableState, Failure> {
    let path = dir.join(names::MANIFEST_FILE);
    match DurableState::read(dir) {
        Ok((durable, problem)) => {
            if let Some(problem) = problem {
                report_manifest_problem(session, &path, &problem)?;
            }
            Ok(durable)
        }
        Err(failure) => {
            session.report_failure(failure)?;
            Ok(DurableState::unknown())
        }
    }
}

/// Reports why the manifest at `path` has no usable mark.
pub(crate) fn report_manifest_problem(
    session: &mut Session,
    path: &Path,
    problem: &ManifestProblem,
) -> Result<(), Failure> {
    match problem {
        ManifestProblem::Damaged(why) => {
            let path = EscapedPath(path);
            session.print_diagnostic(format_args!(
                "{path}: {why}; without a durable mark, damage at the end of a file is reported \
                 as a torn tail"
            ))
        }
        ManifestProblem::Unusable(why) => {
            session.report_failure(Failure::unusable_path(path, why.clone()))
        }
    }
}
