//! Walks the log's end: from the last index entry at or below the mark, across segments.

use std::ops::Range;
use std::rc::Rc;

use corelog_format::{
    BATCH_HEADER_LEN, BatchHeader, Expect, FormatError, FormatErrorKind, IndexEntry, Mark,
};
use corelog_io::{BLOCK, File, IoError, Platform, align_down};

use super::altered::Alteration;
use super::resync::{self, Later, Reached, Search, Searched};
use super::{Survey, altered};
use crate::canary::{self, Canary};
use crate::config::LogConfig;
use crate::dir::manifest::empty_at;
use crate::dir::{DirReader, read_range};
use crate::recover::bypassed;
use crate::recover::plan::{Context, Space};
use crate::recover::table::{Behind, Facts, Position, Proof, Row, Stop, Verdict, decide};
use crate::resources::FileOf;
use crate::segment::index::SparseIndex;
use crate::segment::scanner::{Damage, ReadFault, Walker, expect_at};

/// Bytes read at once.
const READ_BYTES: usize = 1 << 20;

/// The facts about the log's end.
#[derive(Default)]
pub(crate) struct Walked {
    /// The end of the last batch that continues the log.
    pub(crate) end: Mark,
    pub(crate) stop: Stop,
    position: Position,
    proof: Proof,
    /// What is wrong at `end`; `None` at the end of the file and at unreadable bytes.
    pub(crate) why: Option<FormatError>,
    /// The index and the file length of the segment that holds `end`.
    pub(crate) index: SparseIndex,
    pub(crate) len: u64,
    /// The segments with a file, up to that one.
    pub(crate) kept: Vec<u64>,
    /// The batches that no sync is known to have covered, and how many were walked.
    pub(crate) above: Vec<Above>,
    pub(crate) batches: u64,
    /// What follows `end` in its file.
    pub(crate) rest: Searched,
    /// The later files, which do not continue the log.
    pub(crate) behind: Vec<Later>,
    /// How far the mark and the walk reach.
    pub(crate) known: Reached,
    /// How far later batches, file names and unreadable bytes may reach.
    pub(crate) found: Reached,
    pub(crate) bytes_read: u64,
    /// No crash explains the tail. This and the following are read only if the log continues at `end`.
    pub(crate) is_altered: bool,
    /// A backup shares the file by hard link.
    pub(crate) is_linked: bool,
    /// The bytes from the last block boundary to `end`.
    pub(crate) last_block: Vec<u8>,
}

/// Batches of one segment that no sync is known to have covered.
#[derive(Debug, Clone)]
pub(crate) struct Above {
    pub(crate) segment: u64,
    /// The offset of the first.
    pub(crate) next_offset: u64,
    /// Their positions.
    pub(crate) range: Range<u64>,
    /// The length of the file.
    pub(crate) len: u64,
}

/// Returns the facts, and the locked file in which the walk stopped.
pub(in crate::recover) async fn walk<P: Platform>(
    dir: &DirReader<'_, P>,
    &Context { config, journaled, is_replica, space, .. }: &Context<'_>,
    survey: &Survey,
) -> Result<(Walked, Option<Rc<FileOf<P>>>), IoError> {
    let (mut walked, mut file) = (Walked::at_origin(survey), None);
    for &segment in &survey.logs[walked.kept.len()..] {
        // Unlike an empty file from a roll, one from a truncation does not prove that its predecessor is durable.
        let is_placeholder = async || {
            let is_last = survey.has_intent
                && survey.bounds.is_some()
                && survey.logs.last() == Some(&segment);
            Ok::<_, IoError>(is_last && survey.is_empty(dir, segment).await?)
        };
        // Blank files that do not continue the log were created ahead of need.
        if walked.is_whole()
            && walked.behind.iter().all(Later::is_blank)
            && (file.is_none() || (segment == walked.end.next_offset && !is_placeholder().await?))
        {
            let locked = file.insert(Rc::new(match space {
                Space::ReadOnly => dir.lock_read_only(segment).await?,
                _ => dir.lock(segment, config.enforce_fsync).await?,
            }));
            walked.segment(dir, config, survey, (segment, locked)).await?;
        } else {
            let later = dir.open(&survey.file_name(segment)).await?;
            walked.behind.push(resync::later(later, dir.place.partition_id, segment).await?);
        }
    }
    if let Some(file) = &file {
        walked.search_rest(dir.place.partition_id, survey, file).await?;
    }
    walked.known = walked.known.and(Reached::at(walked.end));
    let reached = walked.behind.iter().map(Later::reached).chain(walked.rest.reached);
    walked.found = reached.fold(walked.found, Reached::and);
    walked.bytes_read += walked.remains().map(|file| file.searched.bytes_read).sum::<u64>();
    if walked.stop != Stop::Unreadable && bypassed::proves_sync(journaled, &walked) {
        walked.proof = Proof::Synced;
    } else if bypassed::is_replayable(journaled, &walked) {
        walked.proof = Proof::Journaled;
    }
    if walked.row().verdict != Verdict::NewSegment {
        let alteration =
            Box::pin(altered::find(dir.place, config, survey, &walked, file.as_deref())).await?;
        // A cluster or the journal refills a truncated log, and an interrupted truncation must be completed.
        let is_expendable = is_replica
            || journaled.iter().any(|it| it.end_offset() > walked.end.next_offset)
            || survey.has_intent;
        if alteration == Some(Alteration::Batch) && !is_expendable && walked.was_closed(survey) {
            walked.proof = Proof::Synced;
            return Ok((walked, file));
        }
        walked.is_altered = alteration.is_some();
        if let Some(file) = file.as_deref() {
            walked.is_linked = file.is_linked().await?;
            let block = align_down(walked.end.position)..walked.end.position;
            if !block.is_empty() {
                walked.last_block = read_range(file, block.clone()).await?;
            }
            assert_eq!(
                walked.last_block.len(),
                block.count(),
                "the walk has just read these bytes"
            );
        }
    }
    Ok((walked, file))
}

impl Walked {
    /// The walk begins at the mark. Without one, it begins with the last segment that may hold batches.
    fn at_origin(survey: &Survey) -> Walked {
        let published = survey.records.remote.as_ref().and_then(|remote| remote.segments.last());
        let last = survey.logs.last().copied().unwrap_or(0);
        let end = survey.mark().unwrap_or(match (published, &survey.logs[..]) {
            // Damage in a published segment is repaired, and must not end the active one.
            (Some(sealed), _) if sealed.end == last && !sealed.is_damaged => {
                empty_at(last, sealed.last_timestamp)
            }
            // The reference server leaves an empty segment after a full one, which has the last timestamp.
            (_, [.., previous, _]) => empty_at(*previous, 0),
            _ => empty_at(last, 0),
        });
        let is_missing = survey.logs.binary_search(&end.segment).is_err();
        Walked {
            end,
            stop: if is_missing { Stop::Missing } else { Stop::End },
            position: match survey.bounds {
                Some(_) if is_missing && end.position > 0 => Position::Below,
                Some(_) => Position::Above,
                None if survey.is_manifest_damaged => Position::ManifestLost,
                None => Position::NoManifest,
            },
            kept: survey.logs.iter().copied().take_while(|log| *log < end.segment).collect(),
            known: survey.mark().map(Reached::at).unwrap_or_default(),
            ..Walked::default()
        }
    }

    /// True if the walk stopped above the mark, in bytes that were synced.
    pub(crate) fn is_proven(&self) -> bool {
        self.position == Position::Above && self.proof == Proof::Synced
    }

    fn is_whole(&self) -> bool {
        self.stop == Stop::End && self.position != Position::Below
    }

    /// The rest of the last file that was walked, and the later files.
    pub(crate) fn remains(&self) -> impl Iterator<Item = Later> {
        [Later { segment: self.end.segment, searched: self.rest }]
            .into_iter()
            .chain(self.behind.iter().copied())
    }

    /// The sound batches after `end` that run without a break to the end of the last file.
    pub(crate) fn sound_tail(&self) -> Vec<Above> {
        let (mut tail, mut end) = (Vec::new(), None);
        for file in self.remains() {
            let Searched { last_run, sound_end, used, .. } = file.searched;
            let run = last_run.filter(|_| used <= sound_end);
            let continues =
                end == Some(file.segment) && (file.is_blank() || run == Some((0, file.segment)));
            if !continues {
                tail.clear();
            }
            if let Some((position, next_offset)) = run {
                let range = position..sound_end;
                tail.push(Above { segment: file.segment, next_offset, range, len: sound_end });
            }
            end = Some(file.reached().next_offset);
        }
        tail
    }

    /// True if there is a sound tail and the damaged segment was closed or sealed: it has neither padding nor reserved
    /// space, or it has a successor. The mark is then outdated.
    fn was_closed(&self, survey: &Survey) -> bool {
        let (tail, stop) = (self.sound_tail(), self.end);
        let Some(first) = tail.first() else { return false };
        let follows = (first.segment, first.range.start) > (stop.segment, stop.position)
            && first.next_offset > stop.next_offset;
        // An interrupted recovery may have padded the file, but only after it recorded the damage.
        let is_closed = first.segment > stop.segment
            || first.range.end == self.len
            || survey.records.damaged.contains(&stop.segment);
        // Polls may not find sound batches between two breaks, so quarantine must hold those.
        let hides = |file: Later| file.segment < first.segment && file.searched.reached.is_some();
        follows && is_closed && !self.remains().any(hides)
    }

    /// The row of the recovery table that applies.
    pub(crate) fn row(&self) -> &'static Row {
        let is_unreadable = self.remains().any(|file| file.searched.unreadable.is_some());
        let behind = match &self.behind[..] {
            later if self.rest.reached.is_some() || !later.iter().all(Later::is_blank) => {
                Behind::Bytes
            }
            [] => Behind::Nothing,
            _ => Behind::Blank,
        };
        let stop = if is_unreadable { Stop::Unreadable } else { self.stop };
        decide(Facts { stop, position: self.position, proof: self.proof, behind })
    }

    /// Walks one segment to its end, or to what does not continue the log.
    async fn segment<P: Platform>(
        &mut self,
        dir: &DirReader<'_, P>,
        config: &LogConfig,
        survey: &Survey,
        (segment, file): (u64, &Rc<FileOf<P>>),
    ) -> Result<(), IoError> {
        self.len = file.len().await?;
        self.index = dir.index(segment, config.index_step).await;
        let mark = survey.mark().filter(|mark| mark.segment == segment);
        let durable_to = mark.map_or(0, |mark| mark.position);
        // If the mark is lost, the last segment's sync may have failed. Nothing is known of another server's.
        let is_in_doubt = survey.bounds.is_some()
            || (survey.is_manifest_damaged && survey.logs.last() == Some(&segment));
        let trusted =
            if is_in_doubt && !canary::is(Canary::TrustedIndex) { durable_to } else { self.len };
        self.index.cut(trusted.saturating_add(1));
        let origin = empty_at(segment, if durable_to > 0 { 0 } else { self.end.last_timestamp });
        let mut distrusted = 1;
        let is_below = loop {
            let entry = self.index.at_position(trusted).filter(|entry| entry.position > 0);
            let from = entry.map_or(origin, |it| Mark {
                segment,
                position: it.position,
                next_offset: it.base_offset,
                last_timestamp: 0,
            });
            let expect = Expect {
                after_timestamp: (from.last_timestamp > 0).then_some(from.last_timestamp),
                // Adopted batches may be below the mark. `batches` checks those above it.
                time_may_go_back: survey.bounds.is_none() || from.last_timestamp == 0,
                ..expect_at(dir.place.partition_id, from.next_offset)
            };
            let mut walker = Walker::new(
                Rc::clone(file),
                from.position,
                self.len,
                durable_to,
                expect,
                READ_BYTES,
            );
            self.end = from;
            let is_below = self.batches(&mut walker, config, mark).await?;
            self.bytes_read += walker.bytes_read;
            if entry.is_none() || self.end.position > from.position {
                break is_below;
            }
            // The entry is wrong or its batch is damaged. Doubling bounds the cost of an index that is all wrong.
            self.index.forget_last(distrusted);
            distrusted *= 2;
        };
        if is_below && survey.bounds.is_some() {
            self.position = Position::Below;
        }
        if is_in_doubt && self.end.position > durable_to {
            let next_offset = mark.map_or(segment, |mark| mark.next_offset);
            self.above.push(Above {
                segment,
                next_offset,
                range: durable_to..self.end.position,
                len: self.len,
            });
        }
        self.kept.push(segment);
        Ok(())
    }

    /// Moves `end` over the walker's batches, and notes why they stop. True if they stop below the mark.
    async fn batches<F: File>(
        &mut self,
        walker: &mut Walker<F>,
        config: &LogConfig,
        mark: Option<Mark>,
    ) -> Result<bool, IoError> {
        let durable_to = mark.map_or(0, |mark| mark.position);
        (self.stop, self.why) = (Stop::End, None);
        let (why, is_below) = loop {
            let found = match walker.next().await {
                Ok(Some(found)) => found,
                Ok(None) => return Ok(false),
                Err(ReadFault::Io(error)) if error.is_unreadable() => {
                    self.stop = Stop::Unreadable;
                    return Ok(self.end.position < durable_to);
                }
                Err(ReadFault::Io(error)) => return Err(error),
                Err(ReadFault::Damage(Damage { why, below_mark, .. })) => break (why, below_mark),
            };
            let (position, BatchHeader { base_offset, base_timestamp, .. }) =
                (found.at, found.header);
            if mark.is_some() && position >= durable_to && found.findings.time_went_back {
                break (
                    mismatch(
                        position,
                        "base_timestamp",
                        self.end.last_timestamp.saturating_add(1),
                        base_timestamp,
                    ),
                    false,
                );
            }
            if position < durable_to && walker.position() > durable_to {
                break (mismatch(position, "batch_length", durable_to, position), true);
            }
            self.batches += u64::from(position >= durable_to);
            self.index
                .note(IndexEntry { base_offset, base_timestamp, position }, config.index_step);
            let next_offset =
                found.header.end_offset().expect("the scan checked the offset's range");
            self.end = Mark {
                position: walker.position(),
                next_offset,
                last_timestamp: base_timestamp,
                ..self.end
            };
        };
        self.why = Some(why);
        self.stop = match why.kind {
            // The file, or its last byte that is not zero, is below the mark.
            FormatErrorKind::Truncated { have: 0, .. }
                if is_below && why.field == "batch_header" =>
            {
                Stop::End
            }
            // A damaged length inside a batch gives the same error, but then the file has more bytes.
            FormatErrorKind::Truncated { have, .. }
                if have == self.len.saturating_sub(self.end.position) =>
            {
                Stop::Incomplete
            }
            _ => Stop::Damage,
        };
        Ok(is_below)
    }

    /// Finds which offsets the rest of `file` may hold.
    async fn search_rest<F: File>(
        &mut self,
        partition_id: u32,
        survey: &Survey,
        file: &Rc<F>,
    ) -> Result<(), IoError> {
        let Mark { segment, position, next_offset, .. } = self.end;
        // Otherwise the mark, or the name of a later file, shows what is missing.
        let is_end_lost = survey.is_manifest_damaged && self.behind.is_empty();
        if self.is_whole() {
            // Preallocation ends at a block boundary, so in a file of another length zeros have replaced batches.
            if is_end_lost && position < self.len && !self.len.is_multiple_of(BLOCK as u64) {
                (self.stop, self.why) =
                    (Stop::Damage, Some(mismatch(position, "segment_length", self.len, position)));
                self.rest.assume_full(self.end, self.len);
            }
            return Ok(());
        }
        let mark = survey.mark().filter(|mark| mark.segment == segment && mark.position > position);
        let search = Search::new(Rc::clone(file), partition_id, self.end, self.len);
        self.rest = search.run(mark.unwrap_or(self.end)).await?;
        if is_end_lost && self.stop == Stop::Damage && self.rest.reached.is_none() {
            // The damaged batch may have been acknowledged, so the offsets in its header stay taken.
            let bytes =
                match read_range(&**file, position..position + BATCH_HEADER_LEN as u64).await {
                    Err(error) if error.is_unreadable() => return Ok(()),
                    read => read?,
                };
            let fits = |it: &BatchHeader| {
                it.base_offset == next_offset && it.batch_length <= self.len - position
            };
            let end = BatchHeader::parse_any(&bytes)
                .ok()
                .filter(fits)
                .and_then(|header| header.end_offset());
            self.found = Reached::offset(end.unwrap_or(0));
        }
        Ok(())
    }
}

fn mismatch(at: u64, field: &'static str, expected: u64, found: u64) -> FormatError {
    FormatError::new(at, field, FormatErrorKind::Mismatch { expected, found })
}
