//! Reads the contents of a partition's directory for recovery. Nothing in this module changes a
//! file.

pub(super) mod batch_search;
pub(super) mod bucket;
mod non_crash_damage;
mod superseded_batches;
pub(super) mod torn;
pub(super) mod walk;

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::ops::Range;

use corelog_format::names::PartitionDirEntry;
use corelog_format::tier::{Fork, PublishedManifest};
use corelog_format::{
    JournalTear, Mark, QUARANTINE_DIR, SegmentNote, gap_file_name, index_file_name,
    segment_file_name,
};
use corelog_io::task::boxed;
use corelog_io::{File, IoError, Platform, found, sort};

use super::plan::DiskWritability;
use crate::config::Location;
use crate::consumers::OffsetFilePresence;
use crate::dir::DirReader;
use crate::dir::manifest::{LoadedManifest, ManifestBounds, ManifestState};
use crate::error::OpenError;
use crate::segment::audit::{SegmentAudit, SegmentExtent};

/// The information in a partition's directory, other than the log itself, that the running
/// partition needs.
#[derive(Default)]
pub(crate) struct PartitionDirMetadata {
    pub(crate) consumer_offset_files: OffsetFilePresence,
    /// Offsets whose loss an operator has accepted.
    pub(crate) accepted_losses: Vec<Range<u64>>,
    pub(crate) forks: Vec<Fork>,
    /// The torn journal writes at which earlier replays stopped. Read only if there are batches to
    /// replay.
    pub(crate) tears: Vec<JournalTear>,
    /// The number of batches at the start of the journal that precede a truncation.
    pub(crate) voided_journal_batch_count: usize,
    /// The number of batches at the end of the journal whose offsets the log has since issued
    /// again.
    pub(crate) superseded_journal_batch_count: usize,
    /// One offset for each segment that is recorded as damaged.
    pub(crate) damage_marker_offsets: BTreeSet<u64>,
    /// Evicted segments that have a local file, because an eviction was interrupted or an operator
    /// has put the file back.
    pub(crate) evicted_segments_with_local_file: BTreeSet<u64>,
    /// The local copy of the bucket's manifest, if it is valid.
    pub(crate) bucket_manifest_copy: Option<Box<PublishedManifest>>,
}

#[derive(Default)]
pub(super) struct DirSurvey {
    /// `None` if the manifest is absent or damaged.
    pub(super) bounds: Option<ManifestBounds>,
    pub(super) is_manifest_damaged: bool,
    /// The manifest's content, as it was read, may not be durable.
    pub(super) manifest_may_be_unsynced: bool,
    /// First offsets of the local segments, ascending.
    pub(super) segment_first_offsets: Vec<u64>,
    /// Segments with a complete repaired copy, and for each whether the original is still in place.
    pub(super) repaired_segments_with_original_exists_flag: Vec<(u64, bool)>,
    /// The names of incomplete temporary files. `trimmed_files` lists the leftover files of trimmed
    /// segments.
    pub(super) temporary_files: Vec<String>,
    pub(super) trimmed_files: Vec<String>,
    /// Whether a trim has deleted every message, and was interrupted before it created the next file.
    pub(super) has_only_trimmed_files: bool,
    pub(super) unrecognised_entries: Vec<OsString>,
    pub(super) dir_metadata: PartitionDirMetadata,
    /// Whether the local copy of the bucket's manifest exists, even if it is damaged.
    pub(super) has_bucket_manifest_copy: bool,
    /// The bucket's manifest, fetched only if [`DirSurvey::needs_log_end_from_bucket`].
    /// `Some(None)` if the bucket holds nothing.
    pub(super) fetched_bucket_manifest: Option<Option<PublishedManifest>>,
    /// The last segment, if it is empty and the mark's segment is before the end of the published
    /// segments.
    pub(super) empty_last_segment: Option<u64>,
    pub(super) has_quarantine_dir: bool,
    /// Whether a truncation or a copy of the last segment was interrupted. `has_copy_intent_file`
    /// is set only for a copy.
    pub(super) has_truncate_or_copy_intent_file: bool,
    pub(super) has_copy_intent_file: bool,
    /// Whether a recovery was interrupted while it created, replaced or removed a segment.
    pub(super) has_empty_segment_intent_file: bool,
    /// Whether nothing was ever stored in this directory. Also true after an interrupted creation.
    pub(super) is_new_partition: bool,
}

impl DirSurvey {
    /// Lists the directory and reads the manifests. At most two segments are opened. Unless the disk
    /// is `Writable`, the manifest will not be rewritten, so an incomplete trim does not apply.
    pub(super) async fn read<P: Platform>(
        dir: &DirReader<'_, P>,
        disk_writability: DiskWritability,
    ) -> Result<(DirSurvey, Option<ManifestState>), OpenError> {
        let location = dir.location;
        let mut survey = DirSurvey::default();
        let Some(names) = found(dir.list(&location.dir).await)? else {
            if location.dir == location.root {
                return Err(OpenError::Missing { dir: location.dir.clone() });
            }
            return Ok((DirSurvey { is_new_partition: true, ..survey }, None));
        };
        let mut indexes = Vec::new();
        for (name, is_no_file) in names {
            if !name.to_str().is_some_and(|name| {
                survey.record_entry_if_recognised(name, !is_no_file, &mut indexes)
            }) {
                survey.unrecognised_entries.push(name);
            }
        }
        for (segment, has_original) in &mut survey.repaired_segments_with_original_exists_flag {
            *has_original = survey.segment_first_offsets.contains(segment);
            survey.segment_first_offsets.extend((!*has_original).then_some(*segment));
        }
        sort::ascending(&mut survey.segment_first_offsets);
        sort::ascending(&mut survey.unrecognised_entries);
        if survey.has_bucket_manifest_copy {
            survey.dir_metadata.bucket_manifest_copy =
                dir.load_bucket_manifest_copy().await?.map(Box::new);
        }
        match boxed(dir.load_manifest()).await? {
            LoadedManifest::Valid(mut manifest) => {
                if disk_writability != DiskWritability::Writable {
                    manifest
                        .revert_incomplete_trim(|it| survey.segment_first_offsets.contains(&it));
                }
                (survey.bounds, survey.manifest_may_be_unsynced) =
                    (Some(manifest.bounds()), !manifest.are_slots_consistent());
                let first = boxed(survey.first_local_offset(dir, manifest.bounds())).await?;
                survey.separate_trimmed_and_evicted_files(
                    manifest.bounds().start_offset,
                    first,
                    indexes,
                );
                survey.has_only_trimmed_files =
                    survey.segment_first_offsets.is_empty() && !survey.trimmed_files.is_empty();
                if let (Some(remote), Some(&last)) =
                    (&survey.dir_metadata.bucket_manifest_copy, survey.segment_first_offsets.last())
                    && manifest.bounds().durable_mark.segment < remote.end()
                {
                    survey.empty_last_segment =
                        survey.is_segment_empty(dir, last).await?.then_some(last);
                }
                return Ok((survey, Some(manifest)));
            }
            LoadedManifest::Damaged => survey.is_manifest_damaged = true,
            // An empty segment that does not start at offset 0 shows that the partition once had
            // messages.
            LoadedManifest::Missing => {
                survey.is_new_partition = survey.segment_first_offsets.is_empty()
                    || (survey.segment_first_offsets == [0]
                        && survey.is_segment_empty(dir, 0).await?)
            }
        }
        Ok((survey, None))
    }

    pub(super) async fn read_recorded_journal_tears<P: Platform>(
        &mut self,
        dir: &DirReader<'_, P>,
    ) -> Result<(), IoError> {
        let names = dir.list(&dir.location.dir.join(QUARANTINE_DIR)).await?;
        self.dir_metadata.tears =
            names.iter().filter_map(|(name, _)| JournalTear::parse(name.to_str()?)).collect();
        Ok(())
    }

    /// Records one directory entry in the survey. Returns false if the name is not recognised.
    fn record_entry_if_recognised(
        &mut self,
        name: &str,
        is_file: bool,
        indexes: &mut Vec<u64>,
    ) -> bool {
        let records = &mut self.dir_metadata;
        let offset_files = &mut records.consumer_offset_files;
        match PartitionDirEntry::classify(name) {
            PartitionDirEntry::Offsets => {
                // If it is not a regular file, that is reported when the offsets are read.
                offset_files.has_offsets_file = true;
                return is_file;
            }
            PartitionDirEntry::Quarantine | PartitionDirEntry::IggyOffsets if is_file => {
                return false;
            }
            PartitionDirEntry::Quarantine => self.has_quarantine_dir = true,
            PartitionDirEntry::IggyOffsets => offset_files.has_iggy_dir = true,
            PartitionDirEntry::Fork(fork) => records.forks.push(fork),
            PartitionDirEntry::Gap(gap) => records.accepted_losses.push(gap),
            _ if !is_file => return false,
            PartitionDirEntry::Segment(segment) => self.segment_first_offsets.push(segment),
            PartitionDirEntry::Index(segment) => indexes.push(segment),
            PartitionDirEntry::Repaired(segment) => {
                self.repaired_segments_with_original_exists_flag.push((segment, false))
            }
            PartitionDirEntry::Damaged(offset) => records.damage_marker_offsets.extend([offset]),
            PartitionDirEntry::Generation(_)
            | PartitionDirEntry::Manifest
            | PartitionDirEntry::ManifestCopyTemporary => {}
            PartitionDirEntry::ManifestCopy => self.has_bucket_manifest_copy = true,
            PartitionDirEntry::OffsetsPartial => offset_files.has_incomplete_offsets_marker = true,
            PartitionDirEntry::OffsetsLowering => offset_files.has_lowering_marker = true,
            PartitionDirEntry::OffsetsTemporary => offset_files.has_temporary_file = true,
            PartitionDirEntry::TruncateIntent => self.has_truncate_or_copy_intent_file = true,
            PartitionDirEntry::SegmentCopyIntent => {
                (self.has_truncate_or_copy_intent_file, self.has_copy_intent_file) = (true, true)
            }
            PartitionDirEntry::EmptySegmentIntent => self.has_empty_segment_intent_file = true,
            PartitionDirEntry::Temporary => self.temporary_files.push(name.to_owned()),
            PartitionDirEntry::AcceptLoss
            | PartitionDirEntry::IggyMetadata
            | PartitionDirEntry::Unknown => return false,
        }
        true
    }

    /// Returns the offset below which no file holds batches of the local log.
    async fn first_local_offset<P: Platform>(
        &self,
        dir: &DirReader<'_, P>,
        bounds: ManifestBounds,
    ) -> Result<u64, IoError> {
        let start = bounds.local_start_offset;
        if bounds.truncation.pending.is_some() && bounds.durable_mark.segment == start {
            return Ok(start);
        }
        let segment = self
            .segment_first_offsets
            .iter()
            .copied()
            .rfind(|segment| *segment <= start)
            .unwrap_or(start);
        if segment == start || bounds.durable_mark.segment <= segment {
            return Ok(segment);
        }
        // `segment` begins below `start`. Either it contains `start`, or it is a leftover of a trim
        // and the first retained segment is lost. A leftover is deleted, so it must be proven to be
        // one: bytes after its last valid batch may hold retained messages.
        let file = dir.open(&self.file_name(segment)).await?;
        let extent = SegmentExtent { offsets: segment..u64::MAX, bytes: file.len().await? };
        let audit =
            SegmentAudit::of_file(&file, dir.location.partition_id, extent, Vec::new(), &|_| {
                boxed(async { Ok(()) })
            });
        let SegmentAudit { runs, segment_len, .. } = boxed(audit).await?;
        file.close().await?;
        let is_leftover = runs.last().map_or(segment_len == 0, |run| {
            run.positions.end == segment_len && run.offsets.end <= start
        });
        Ok(if is_leftover { start } else { segment })
    }

    /// Removes the files below `first` from the segment list. Files below `start` were trimmed. The
    /// others were only evicted, and may be the last remaining copy.
    fn separate_trimmed_and_evicted_files(
        &mut self,
        start: u64,
        first: u64,
        mut indexes: Vec<u64>,
    ) {
        let (evicted, trimmed): (BTreeSet<u64>, _) = self
            .segment_first_offsets
            .extract_if(.., |segment| *segment < first)
            .partition(|segment| *segment >= start);
        indexes.retain(|index| *index < first && !evicted.contains(index));
        self.trimmed_files.extend(indexes.into_iter().map(index_file_name));
        self.trimmed_files.extend(trimmed.into_iter().map(segment_file_name));
        self.trimmed_files.extend(
            self.dir_metadata
                .accepted_losses
                .extract_if(.., |gap| gap.end <= start)
                .map(|gap| gap_file_name(&gap)),
        );
        self.dir_metadata.evicted_segments_with_local_file = evicted;
    }

    /// The name of the file that holds `segment`. After an interrupted repair, that is the repaired
    /// copy.
    fn file_name(&self, segment: u64) -> String {
        match self.repaired_segments_with_original_exists_flag.contains(&(segment, false)) {
            true => SegmentNote::Repaired.file_name(segment),
            false => segment_file_name(segment),
        }
    }

    async fn is_segment_empty<P: Platform>(
        &self,
        dir: &DirReader<'_, P>,
        segment: u64,
    ) -> Result<bool, IoError> {
        let file = dir.open(&self.file_name(segment)).await?;
        let len = file.len().await?;
        file.close().await.map(|()| len == 0)
    }

    pub(super) fn durable_mark(&self) -> Option<Mark> {
        self.bounds.map(|bounds| bounds.durable_mark)
    }

    /// Whether a later recovery may find the mark in `segment`. A slot that could not be read this
    /// time may hold any mark.
    pub(super) fn may_have_mark_in(&self, segment: u64) -> bool {
        self.is_manifest_damaged
            || self.manifest_may_be_unsynced
            || self.durable_mark().is_some_and(|mark| mark.segment == segment)
    }

    /// Whether the directory entry of the empty last `segment` is proven to be durable.
    pub(super) fn is_segment_name_durable(&self, segment: u64) -> bool {
        self.durable_mark().is_some_and(|mark| mark.segment >= segment)
            && !self.has_empty_segment_intent_file
    }

    /// The number of bytes that are known to be synced in a segment at or after the mark, or `None`
    /// if all are. If the manifest is damaged, the last segment's sync may have failed. Segments
    /// adopted from another server are assumed to be synced.
    fn synced_len(&self, segment: u64) -> Option<u64> {
        match self.durable_mark() {
            Some(mark) => Some(if mark.segment == segment { mark.position } else { 0 }),
            None => (self.is_manifest_damaged
                && self.segment_first_offsets.last() == Some(&segment))
            .then_some(0),
        }
    }

    /// Whether local files are lost, so that only the bucket can show which offsets were issued.
    pub(super) fn needs_log_end_from_bucket(&self, location: &Location) -> bool {
        self.dir_metadata.bucket_manifest_copy.is_none()
            && match self.durable_mark() {
                Some(mark) => {
                    mark.position == 0 && !self.segment_first_offsets.contains(&mark.segment)
                }
                None if self.is_new_partition => {
                    location.dir == location.root || self.has_bucket_manifest_copy
                }
                None => self.segment_first_offsets.is_empty(),
            }
    }
}
