//! Walks the log's tail, verifying batches from the last index entry at or below the durable mark,
//! across segments.

use std::ops::Range;
use std::rc::Rc;

use corelog_format::{
    BATCH_HEADER_LEN, BatchHeader, Expect, FormatError, FormatErrorKind, IndexEntry, Mark,
};
use corelog_io::task::boxed;
use corelog_io::{BLOCK, File, IoError, Platform, align_down};

use super::batch_search::{self, BatchSearch, BatchSearchResult, LaterSegmentFile, LogEndBound};
use super::non_crash_damage::NonCrashDamage;
use super::{DirSurvey, non_crash_damage};
use crate::canary::{self, Canary};
use crate::config::LogConfig;
use crate::dir::manifest::empty_segment_mark;
use crate::dir::{DirReader, read_range_double_checked};
use crate::recover::decision_table::{
    DataAfterStop, DurabilityProof, RecoveryAction, RecoveryRule, StopPosition, TailFacts,
    WalkStopReason, find_rule,
};
use crate::recover::journal_bypass;
use crate::recover::plan::{DiskWritability, RecoveryContext};
use crate::resources::FileOf;
use crate::segment::index::SparseIndex;
use crate::segment::scanner::{BatchWalker, Damage, ReadFault, scan_expectation_for_offset};

/// Bytes read at once.
const READ_CHUNK_BYTES: usize = 1 << 20;

/// Where a walk has stopped, relative to the durable mark.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum StopSide {
    BelowMark,
    AtOrAboveMark,
}

impl StopSide {
    fn below_if(is_below_mark: bool) -> Self {
        if is_below_mark { StopSide::BelowMark } else { StopSide::AtOrAboveMark }
    }
}

/// The findings of a walk over the log's tail.
#[derive(Default)]
pub(crate) struct TailWalkResult {
    /// The end of the last batch that continues the log.
    pub(crate) intact_end: Mark,
    pub(crate) stop_reason: WalkStopReason,
    stop_position: StopPosition,
    proof: DurabilityProof,
    /// The format error at `intact_end`. `None` if the walk stopped at the end of the file or at
    /// unreadable bytes.
    pub(crate) format_error: Option<FormatError>,
    /// The index and the file length of the segment that holds `end`.
    pub(crate) index: SparseIndex,
    pub(crate) file_len: u64,
    /// The segments that have a file, up to and including the one that holds `end`.
    pub(crate) kept_segments: Vec<u64>,
    /// The batches that are not known to be synced.
    pub(crate) unsynced: Vec<UnsyncedBatches>,
    /// The valid batches after `intact_end` that are not known to be synced.
    pub(crate) unsynced_after_stop: Vec<UnsyncedBatches>,
    pub(crate) batches_above_mark: u64,
    /// The result of searching the bytes after `end` in the same file.
    pub(crate) rest_of_file: BatchSearchResult,
    /// The later files, which do not continue the log.
    pub(crate) later_files: Vec<LaterSegmentFile>,
    /// The end according to the durable mark or the walk, whichever is later.
    pub(crate) lowest_possible_end: LogEndBound,
    /// The furthest end that later batches, file names and unreadable bytes could imply.
    pub(crate) highest_possible_end: LogEndBound,
    pub(crate) bytes_read: u64,
    /// Whether the tail has damage that a crash cannot have caused. This field and the following
    /// ones are set only if appends will continue at `end`, and not in a new segment.
    pub(crate) has_non_crash_damage: bool,
    /// Whether the file is hard-linked into a backup.
    pub(crate) is_hard_linked: bool,
    /// The bytes from the last block boundary to `end`.
    pub(crate) partial_last_block: Vec<u8>,
}

/// Consecutive batches of one segment that are not known to be synced.
#[derive(Debug, Clone)]
pub(crate) struct UnsyncedBatches {
    pub(crate) segment: u64,
    /// The offset of the first batch.
    pub(crate) first_offset: u64,
    /// The byte range of the batches in the file.
    pub(crate) positions: Range<u64>,
    pub(crate) file_len: u64,
}

/// Walks the log's tail. Returns the findings, and the locked file in which the walk stopped.
pub(in crate::recover) async fn walk_tail<P: Platform>(
    dir: &DirReader<'_, P>,
    &RecoveryContext { config, journaled, is_replica, disk_writability: space, .. }: &RecoveryContext<'_>,
    survey: &DirSurvey,
) -> Result<(TailWalkResult, Option<Rc<FileOf<P>>>), IoError> {
    let mut walked = TailWalkResult::new(survey);
    let mut file = None;
    for &segment in &survey.segment_first_offsets[walked.kept_segments.len()..] {
        // Walking into a segment implies that the previous one is durable. That holds for an empty
        // file created by a segment roll, but not for one left by an interrupted truncation.
        let is_placeholder = async || {
            let is_last = survey.has_truncate_or_copy_intent_file
                && survey.bounds.is_some()
                && survey.segment_first_offsets.last() == Some(&segment);
            Ok::<_, IoError>(is_last && survey.is_segment_empty(dir, segment).await?)
        };
        // Zero-filled files that do not continue the log were preallocated, and do not stop the
        // walk.
        if walked.is_intact()
            && walked.later_files.iter().all(LaterSegmentFile::is_zero_filled)
            && (file.is_none()
                || (segment == walked.intact_end.next_offset && !is_placeholder().await?))
        {
            let locked = file.insert(Rc::new(match space {
                DiskWritability::ReadOnly => dir.open_and_lock_segment_read_only(segment).await?,
                _ => dir.open_and_lock_segment(segment).await?,
            }));
            boxed(walked.walk_segment(dir, config, survey, segment, locked)).await?;
        } else {
            let later = dir.open(&survey.file_name(segment)).await?;
            let partition_id = dir.location.partition_id;
            let synced_len = survey.synced_len(segment).unwrap_or(u64::MAX);
            let (later, unsynced) =
                boxed(batch_search::search_later_file(later, partition_id, segment, synced_len))
                    .await?;
            walked.later_files.push(later);
            walked.unsynced_after_stop.extend(unsynced);
        }
    }
    // A replica's cluster knows where the log ends, and so does a journal with later batches.
    let is_end_known_elsewhere =
        is_replica || journaled.iter().any(|it| it.end_offset() > walked.intact_end.next_offset);
    if let Some(file) = &file {
        let partition_id = dir.location.partition_id;
        boxed(walked.search_rest_of_file(partition_id, survey, file, is_end_known_elsewhere))
            .await?;
    }
    walked.lowest_possible_end =
        walked.lowest_possible_end.max_with(LogEndBound::from_mark(walked.intact_end));
    let bounds = walked
        .later_files
        .iter()
        .map(LaterSegmentFile::end_bound)
        .chain(walked.rest_of_file.end_bound);
    walked.highest_possible_end = bounds.fold(walked.highest_possible_end, LogEndBound::max_with);
    walked.bytes_read +=
        walked.files_from_stop_position().map(|file| file.search_result.bytes_read).sum::<u64>();
    if walked.stop_reason != WalkStopReason::Unreadable
        && journal_bypass::journal_proves_tail_synced(journaled, &walked)
    {
        walked.proof = DurabilityProof::Synced;
    } else if journal_bypass::is_rest_of_tail_in_journal(journaled, &walked) {
        walked.proof = DurabilityProof::Journaled;
    }
    if walked.rule().action != RecoveryAction::ContinueInNewSegment {
        let alteration = boxed(non_crash_damage::find_non_crash_damage(
            dir.location,
            config,
            survey,
            &walked,
            file.as_deref(),
        ))
        .await?;
        // Truncation is acceptable if the cluster or the journal will refill the log, or if an
        // interrupted truncation must be completed.
        let may_truncate = is_end_known_elsewhere || survey.has_truncate_or_copy_intent_file;
        if alteration == Some(NonCrashDamage::CorruptBatch)
            && !may_truncate
            && walked.has_batches_after_stop()
        {
            walked.proof = DurabilityProof::Synced;
            return Ok((walked, file));
        }
        walked.has_non_crash_damage = alteration.is_some();
        if let Some(file) = file.as_deref() {
            walked.is_hard_linked = file.is_linked().await?;
            let block = align_down(walked.intact_end.position)..walked.intact_end.position;
            if !block.is_empty() {
                walked.partial_last_block =
                    boxed(read_range_double_checked(file, block.clone())).await?;
            }
            assert_eq!(
                walked.partial_last_block.len(),
                block.count(),
                "the walk has just read these bytes"
            );
        }
    }
    Ok((walked, file))
}

impl TailWalkResult {
    /// Starts a walk at the durable mark or, without a mark, at the last segment that may hold
    /// batches.
    fn new(survey: &DirSurvey) -> TailWalkResult {
        let published = survey
            .dir_metadata
            .bucket_manifest_copy
            .as_ref()
            .and_then(|remote| remote.segments.last());
        let last = survey.segment_first_offsets.last().copied().unwrap_or(0);
        let end =
            survey.durable_mark().unwrap_or(match (published, &survey.segment_first_offsets[..]) {
                // Start after the segments that are in the bucket. Damage in them can be repaired
                // from there, and must not make recovery abandon the active segment.
                (Some(sealed), _) if sealed.end == last && !sealed.is_damaged => {
                    empty_segment_mark(last, sealed.last_timestamp)
                }
                // The reference server (Iggy) leaves an empty segment after a full one, so the last
                // timestamp is in the previous segment.
                (_, [.., previous, _]) => empty_segment_mark(*previous, 0),
                _ => empty_segment_mark(last, 0),
            });
        let is_missing = survey.segment_first_offsets.binary_search(&end.segment).is_err();
        TailWalkResult {
            intact_end: end,
            stop_reason: if is_missing {
                WalkStopReason::MissingFile
            } else {
                WalkStopReason::EndOfBatches
            },
            stop_position: match survey.bounds {
                Some(_) if is_missing && end.position > 0 => StopPosition::BelowMark,
                Some(_) => StopPosition::AboveMark,
                None if survey.is_manifest_damaged => StopPosition::ManifestDamaged,
                None => StopPosition::NoManifest,
            },
            kept_segments: survey
                .segment_first_offsets
                .iter()
                .copied()
                .take_while(|log| *log < end.segment)
                .collect(),
            lowest_possible_end: survey
                .durable_mark()
                .map(LogEndBound::from_mark)
                .unwrap_or_default(),
            ..TailWalkResult::default()
        }
    }

    /// Whether the walk stopped above the mark, in bytes that are proven to have been synced.
    pub(crate) fn is_proven_synced(&self) -> bool {
        self.stop_position == StopPosition::AboveMark && self.proof == DurabilityProof::Synced
    }

    fn is_intact(&self) -> bool {
        self.stop_reason == WalkStopReason::EndOfBatches
            && self.stop_position != StopPosition::BelowMark
    }

    /// The rest of the last file that was walked, and the later files.
    pub(crate) fn files_from_stop_position(&self) -> impl Iterator<Item = LaterSegmentFile> {
        [LaterSegmentFile { segment: self.intact_end.segment, search_result: self.rest_of_file }]
            .into_iter()
            .chain(self.later_files.iter().copied())
    }

    /// Returns the first offset of the valid batches after `intact_end` that continue without a
    /// break to the end of the last file.
    pub(crate) fn first_offset_of_trailing_valid_batches(&self) -> Option<u64> {
        let mut first_offset = None;
        let mut end = None;
        for file in self.files_from_stop_position() {
            let found = file.search_result;
            let run = found
                .last_valid_run_start_position_and_offset
                .filter(|_| found.nonzero_data_end <= found.valid_batches_end);
            let continues = end == Some(file.segment)
                && (file.is_zero_filled() || run == Some((0, file.segment)));
            first_offset = first_offset.filter(|_| continues).or(run.map(|(_, offset)| offset));
            end = Some(file.end_bound().next_offset);
        }
        first_offset
    }

    /// Whether valid batches with higher offsets are stored after the bytes at which the walk stopped.
    fn has_batches_after_stop(&self) -> bool {
        let stop = self.intact_end;
        self.files_from_stop_position().any(|file| {
            let run = file.search_result.last_valid_run_start_position_and_offset;
            run.is_some_and(|(position, offset)| {
                (file.segment, position) > (stop.segment, stop.position)
                    && offset > stop.next_offset
            })
        })
    }

    /// Returns the rule of the recovery table that applies.
    pub(crate) fn rule(&self) -> &'static RecoveryRule {
        let is_unreadable = self
            .files_from_stop_position()
            .any(|file| file.search_result.first_unreadable_position.is_some());
        let following = match &self.later_files[..] {
            later
                if self.rest_of_file.end_bound.is_some()
                    || !later.iter().all(LaterSegmentFile::is_zero_filled) =>
            {
                DataAfterStop::PossibleBatches
            }
            [] => DataAfterStop::Nothing,
            _ => DataAfterStop::ZeroFilledFiles,
        };
        let stop = if is_unreadable { WalkStopReason::Unreadable } else { self.stop_reason };
        find_rule(TailFacts {
            stop_reason: stop,
            position: self.stop_position,
            proof: self.proof,
            data_after_stop: following,
        })
    }

    /// Walks one segment to its end, or to the first bytes that do not continue the log.
    async fn walk_segment<P: Platform>(
        &mut self,
        dir: &DirReader<'_, P>,
        config: &LogConfig,
        survey: &DirSurvey,
        segment: u64,
        file: &Rc<FileOf<P>>,
    ) -> Result<(), IoError> {
        self.file_len = file.len().await?;
        self.index = dir.load_index(segment, config.index_step).await;
        let mark = survey.durable_mark().filter(|mark| mark.segment == segment);
        let durable_to = mark.map_or(0, |mark| mark.position);
        let may_be_unsynced = survey.synced_len(segment).is_some();
        let trusted = if may_be_unsynced && !canary::is_active(Canary::TrustedIndex) {
            durable_to
        } else {
            self.file_len
        };
        self.index.truncate_at(trusted.saturating_add(1));
        let origin = empty_segment_mark(
            segment,
            if durable_to > 0 { 0 } else { self.intact_end.last_timestamp },
        );
        let mut entries_to_drop = 1;
        let side = loop {
            let entry =
                self.index.entry_at_or_below_position(trusted).filter(|entry| entry.position > 0);
            let from = entry.map_or(origin, |it| Mark {
                segment,
                position: it.position,
                next_offset: it.base_offset,
                last_timestamp: 0,
            });
            let expect = Expect {
                after_timestamp: (from.last_timestamp > 0).then_some(from.last_timestamp),
                // Batches adopted from another server may have decreasing timestamps, and can be
                // below the durable mark. `Self::walk_batches` checks the timestamps above it.
                time_may_go_back: survey.bounds.is_none() || from.last_timestamp == 0,
                ..scan_expectation_for_offset(dir.location.partition_id, from.next_offset)
            };
            let mut walker = BatchWalker::new(
                Rc::clone(file),
                from.position,
                self.file_len,
                durable_to,
                expect,
                READ_CHUNK_BYTES,
            );
            self.intact_end = from;
            let side = boxed(self.walk_batches(&mut walker, config, mark)).await?;
            self.bytes_read += walker.bytes_read;
            if entry.is_none() || self.intact_end.position > from.position {
                break side;
            }
            // The index entry is wrong or its batch is damaged, so retry from an earlier entry.
            // Doubling the step bounds the cost if the whole index is wrong.
            self.index.remove_last(entries_to_drop);
            entries_to_drop *= 2;
        };
        if side == StopSide::BelowMark && survey.bounds.is_some() {
            self.stop_position = StopPosition::BelowMark;
        }
        if may_be_unsynced && self.intact_end.position > durable_to {
            let first_offset = mark.map_or(segment, |mark| mark.next_offset);
            self.unsynced.push(UnsyncedBatches {
                segment,
                first_offset,
                positions: durable_to..self.intact_end.position,
                file_len: self.file_len,
            });
        }
        self.kept_segments.push(segment);
        Ok(())
    }

    /// Advances `end` over the walker's batches and records why the walk stops.
    async fn walk_batches<F: File>(
        &mut self,
        walker: &mut BatchWalker<F>,
        config: &LogConfig,
        mark: Option<Mark>,
    ) -> Result<StopSide, IoError> {
        let durable_to = mark.map_or(0, |mark| mark.position);
        (self.stop_reason, self.format_error) = (WalkStopReason::EndOfBatches, None);
        let (why, is_below_mark) = loop {
            let found = match walker.next().await {
                Ok(Some(found)) => found,
                Ok(None) => return Ok(StopSide::AtOrAboveMark),
                Err(ReadFault::Io(error)) if error.is_unreadable() => {
                    self.stop_reason = WalkStopReason::Unreadable;
                    return Ok(StopSide::below_if(self.intact_end.position < durable_to));
                }
                Err(ReadFault::Io(error)) => return Err(error),
                Err(ReadFault::Damage(Damage {
                    why, is_below_durable_mark: below_mark, ..
                })) => break (why, below_mark),
            };
            let position = found.position;
            let BatchHeader { base_offset, base_timestamp, .. } = found.header;
            if mark.is_some() && position >= durable_to && found.findings.time_went_back {
                break (
                    mismatch_error(
                        position,
                        "base_timestamp",
                        self.intact_end.last_timestamp.saturating_add(1),
                        base_timestamp,
                    ),
                    false,
                );
            }
            if position < durable_to && walker.position() > durable_to {
                break (mismatch_error(position, "batch_length", durable_to, position), true);
            }
            self.batches_above_mark += u64::from(position >= durable_to);
            self.index.record_batch(
                IndexEntry { base_offset, base_timestamp, position },
                config.index_step,
            );
            let next_offset =
                found.header.end_offset().expect("the scan checked the offset's range");
            self.intact_end = Mark {
                position: walker.position(),
                next_offset,
                last_timestamp: base_timestamp,
                ..self.intact_end
            };
        };
        self.format_error = Some(why);
        self.stop_reason = match why.kind {
            // The file, or its non-zero data, ends below the mark.
            FormatErrorKind::Truncated { have: 0, .. }
                if is_below_mark && why.field == "batch_header" =>
            {
                WalkStopReason::EndOfBatches
            }
            // A damaged length inside a batch gives the same error, but then the file has more bytes.
            FormatErrorKind::Truncated { have, .. }
                if have == self.file_len.saturating_sub(self.intact_end.position) =>
            {
                WalkStopReason::IncompleteBatch
            }
            _ => WalkStopReason::Damage,
        };
        Ok(StopSide::below_if(is_below_mark))
    }

    /// Searches the rest of `file` to find which offsets it may hold.
    async fn search_rest_of_file<F: File>(
        &mut self,
        partition_id: u32,
        survey: &DirSurvey,
        file: &Rc<F>,
        is_end_known_elsewhere: bool,
    ) -> Result<(), IoError> {
        let Mark { segment, position, .. } = self.intact_end;
        // With a usable manifest or a later file, the mark or that file's name shows which offsets
        // are missing.
        let is_end_lost = survey.is_manifest_damaged && self.later_files.is_empty();
        if self.is_intact() {
            // Preallocated space always ends at a block boundary. With any other file length, the
            // trailing zeros have overwritten batches.
            if is_end_lost
                && position < self.file_len
                && !self.file_len.is_multiple_of(BLOCK as u64)
            {
                (self.stop_reason, self.format_error) = (
                    WalkStopReason::Damage,
                    Some(mismatch_error(position, "segment_length", self.file_len, position)),
                );
                self.rest_of_file.assume_range_is_full_of_messages(self.intact_end, self.file_len);
            }
            return Ok(());
        }
        let mark = survey
            .durable_mark()
            .filter(|mark| mark.segment == segment && mark.position > position);
        let synced_len = survey.synced_len(segment).unwrap_or(u64::MAX);
        let search = BatchSearch::new(
            Rc::clone(file),
            partition_id,
            self.intact_end,
            self.file_len,
            synced_len,
        );
        let (rest_of_file, unsynced) = boxed(search.run(mark.unwrap_or(self.intact_end))).await?;
        self.rest_of_file = rest_of_file;
        self.unsynced_after_stop.splice(..0, unsynced);
        if is_end_lost && self.stop_reason == WalkStopReason::Damage {
            self.highest_possible_end =
                boxed(self.end_of_damaged_last_batch(&**file, is_end_known_elsewhere)).await?;
        }
        Ok(())
    }

    /// Bounds the offsets of the bytes after the last valid batch, which may have been acknowledged.
    /// A header counts only if the damage is in a message. Otherwise they hold as many messages as fit.
    async fn end_of_damaged_last_batch(
        &self,
        file: &impl File,
        is_end_known_elsewhere: bool,
    ) -> Result<LogEndBound, IoError> {
        let mut rest = self.rest_of_file;
        let mut from = self.intact_end;
        let mut stated_end = None;
        match rest.end_bound {
            // Bytes that could not be searched count as full of messages already.
            Some(bound) if rest.last_valid_run_start_position_and_offset.is_none() => {
                return Ok(bound);
            }
            Some(LogEndBound { next_offset, .. }) => {
                from = Mark { position: rest.valid_batches_end, next_offset, ..from };
            }
            None => stated_end = self.end_offset_in_header_at_stop(file).await?,
        }
        let is_in_message = |why: FormatError| {
            why.at >= from.position + BATCH_HEADER_LEN as u64
                && matches!(
                    why.kind,
                    FormatErrorKind::Checksum { .. } | FormatErrorKind::NotZero { .. }
                )
        };
        let is_header_intact = stated_end.is_some() && self.format_error.is_some_and(is_in_message);
        if is_header_intact || is_end_known_elsewhere {
            return Ok(LogEndBound::from_offset(stated_end.unwrap_or(0)));
        }
        rest.assume_range_is_full_of_messages(from, rest.nonzero_data_end);
        Ok(rest.end_bound.unwrap_or_default())
    }

    async fn end_offset_in_header_at_stop(&self, file: &impl File) -> Result<Option<u64>, IoError> {
        let Mark { position, next_offset, .. } = self.intact_end;
        let range = position..position + BATCH_HEADER_LEN as u64;
        let bytes = match boxed(read_range_double_checked(file, range)).await {
            Err(error) if error.is_unreadable() => return Ok(None),
            read => read?,
        };
        let fits = |it: &BatchHeader| {
            it.base_offset == next_offset && it.batch_length <= self.file_len - position
        };
        Ok(BatchHeader::parse_any(&bytes).ok().filter(fits).and_then(|it| it.end_offset()))
    }
}

fn mismatch_error(at: u64, field: &'static str, expected: u64, found: u64) -> FormatError {
    FormatError::new(at, field, FormatErrorKind::Mismatch { expected, found })
}
