//! `hex`: prints the bytes of one batch, valid or damaged, with the names of its fields.

pub(crate) mod args;
mod print;
#[cfg(test)]
mod tests;

use std::path::Path;

use corelog_format::layout::{Field, batch_header, index_entry, manifest};
use corelog_format::{BATCH_BYTES_MAX, BatchHeader, FormatError};

use crate::failure::{EscapedPath, Failure};
use crate::output::annotate::{self, BATCH_BYTES_MIN};
use crate::scan::durable_mark;
use crate::scan::seek::Index;
use crate::scan::select::Selection;
use crate::scan::visit::selected_segments;
use crate::scan::walk::{BatchBoundary, Flow, SegmentFacts, WalkEvent, walk_from};
use crate::session::Session;
use crate::source::discover::{Partition, Segment};
use crate::source::{AccessOptions, Source, SymlinkPolicy, input, kind};

use print::{FrameSelection, Printer};

/// The message or byte to look for.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Target {
    /// The message with this offset.
    Offset(u64),
    /// The batch that holds this byte of the file.
    Position(u64),
}

/// The output options of `hex`.
#[derive(Debug, Clone, Copy)]
pub(crate) struct HexOptions {
    /// Whether to show every frame and complete payloads.
    pub(crate) all: bool,
    /// Whether to print one JSON document instead of text.
    pub(crate) json: bool,
}

/// Prints the batch that contains `target`, from the first partition that has it.
pub(crate) fn run(
    session: &mut Session,
    partitions: &[Partition],
    target: Target,
    options: HexOptions,
) -> Result<(), Failure> {
    let selection = match target {
        Target::Offset(offset) => {
            Selection { offsets: offset..offset.saturating_add(1), ..Selection::everything() }
        }
        Target::Position(_) => Selection::everything(),
    };
    for partition in partitions {
        let durable = durable_mark::load(session, &partition.dir)?;
        let segments = selected_segments(partition, &selection);
        if let (Target::Position(_), [_, _, ..]) = (target, &segments[..]) {
            let why = "contains several segments; --at needs a single segment file";
            return Err(Failure::unusable_path(&partition.dir, why));
        }
        for segment in segments {
            let mut source = match segment.open(session.access) {
                Ok(source) => source,
                Err(failure) if segment.has_vanished(&failure) => {
                    session.fail_segment(segment, failure)?;
                    continue;
                }
                Err(failure) => return Err(failure),
            };
            let facts = durable_mark::segment_facts(partition, segment, &durable);
            let finder = BatchFinder { access: session.access, segment, target };
            let found =
                source.retry_if_truncated(|source| finder.find(source, facts, &selection))?;
            if let Some(found) = found {
                return found.show(session, &segment.path, target, options);
            }
        }
    }
    let path = partitions.first().map_or(Path::new(""), |first| &first.dir);
    Err(Failure::unusable_path(
        path,
        match target {
            Target::Offset(offset) => {
                format!(
                    "no batch contains offset {offset}; run corelog-dump ls to see the offset \
                     ranges"
                )
            }
            Target::Position(at) => format!("byte {at} is after the last batch"),
        },
    ))
}

/// Shows the record of an index or a manifest that holds byte `at`.
pub(crate) fn show_record(
    session: &mut Session,
    path: &Path,
    at: u64,
    options: HexOptions,
) -> Result<(), Failure> {
    let is_index = kind::has_index_name(path);
    let (fields, len): (&[Field], usize) = match is_index {
        true => (&index_entry::FIELDS, index_entry::LEN),
        false => (&manifest::FIELDS, manifest::LEN),
    };
    let access = AccessOptions { map: false, ..session.access };
    let input = input::open(path, false)?;
    if let Some(failure) = input.read_error {
        session.fail(failure)?;
    }
    let mut source = match input.spool {
        Some(spool) => spool.open(path, access)?,
        None => Source::open(path, SymlinkPolicy::Follow, access)?,
    };
    if at >= source.len() {
        let why = format!("byte {at} is past the end of the file ({} bytes)", source.len());
        return Err(Failure::unusable_path(path, why));
    }
    let record_start = at - at % len as u64;
    let window = source.window(record_start, len as u64)?;
    let bytes = &window[..window.len().min(len)];
    let mut printer = Printer::new(session, path, record_start, None, options, None)?;
    annotate::annotate_records(bytes, fields, len, &mut |piece| printer.add_piece(bytes, piece));
    printer.end()
}

/// Searches one segment for the batch that contains a target.
struct BatchFinder<'a> {
    access: AccessOptions,
    segment: &'a Segment,
    target: Target,
}

/// The batch that contains the target. The bytes are copied, because the file may be truncated
/// while they are printed.
struct FoundBatch {
    at: u64,
    bytes: Vec<u8>,
    state: BatchState,
}

/// Whether the found bytes are a valid batch or damage.
enum BatchState {
    Batch {
        base_offset: u64,
    },
    Damage {
        from: u64,
        why: FormatError,
    },
}

/// A range of bytes that should hold a batch but does not verify.
struct DamagedRange {
    at: u64,
    offset: Option<u64>,
    why: FormatError,
    /// The position of the next valid batch, or the end of the file if there is none.
    end: u64,
}

impl BatchFinder<'_> {
    /// Returns the batch that contains the target, if it is in this segment.
    fn find(
        &self,
        source: &mut Source,
        facts: SegmentFacts,
        selection: &Selection,
    ) -> Result<Option<FoundBatch>, Failure> {
        let start = self.scan_start(source, facts, selection)?;
        let len = source.len();
        let (mut found, mut damaged) = (None, None);
        walk_from(source, facts, start, &mut |event| match event {
            WalkEvent::Damage { at, offset, why } => {
                damaged = Some(DamagedRange { at, offset, why, end: len });
                Ok(Flow::Continue)
            }
            WalkEvent::Batch { at, batch, .. } => {
                let header = batch.header();
                let is_past_target = match self.target {
                    Target::Offset(offset) => !facts.is_export && header.base_offset > offset,
                    Target::Position(position) => at > position,
                };
                if is_past_target {
                    if let Some(damaged) = &mut damaged {
                        damaged.end = at;
                    }
                    return Ok(Flow::Stop);
                }
                damaged = None;
                if self.is_target_in(
                    at,
                    header.base_offset,
                    header.end_offset(),
                    header.batch_length,
                ) {
                    let state = BatchState::Batch { base_offset: header.base_offset };
                    found = Some(FoundBatch { at, bytes: batch.bytes().to_vec(), state });
                    return Ok(Flow::Stop);
                }
                Ok(Flow::Continue)
            }
        })?;
        if let Some(damaged) = damaged.filter(|damaged| self.may_contain_target(damaged)) {
            found = Some(damaged.read_target_batch(source, self.target)?);
        }
        // The copied bytes are valid only if the file has not shrunk meanwhile.
        source.check_not_truncated()?;
        Ok(found)
    }

    fn scan_start(
        &self,
        source: &mut Source,
        facts: SegmentFacts,
        selection: &Selection,
    ) -> Result<BatchBoundary, Failure> {
        let index = Index::open(&self.segment.path, self.segment.links, self.access);
        let start = match (index, self.target) {
            (None, _) => None,
            (Some(mut index), Target::Offset(_)) => {
                index.seek_to_selection(source, facts, selection, false)?
            }
            (Some(mut index), Target::Position(at)) => {
                index.seek_at_or_before(source, facts, at, u64::MAX)?
            }
        };
        Ok(start.unwrap_or(BatchBoundary::segment_start(facts)))
    }

    fn is_target_in(&self, at: u64, base: u64, end: Option<u64>, len: u64) -> bool {
        match self.target {
            Target::Offset(offset) => base <= offset && end.is_none_or(|end| offset < end),
            Target::Position(position) => at <= position && position < at + len,
        }
    }

    fn may_contain_target(&self, damaged: &DamagedRange) -> bool {
        match self.target {
            Target::Offset(offset) => damaged.offset.is_none_or(|first| first <= offset),
            Target::Position(position) => damaged.at <= position && position < damaged.end,
        }
    }
}

impl DamagedRange {
    /// Copies the damaged batch that contains the target. If the range holds several batches,
    /// follows their length fields for as long as these are plausible.
    fn read_target_batch(self, source: &mut Source, target: Target) -> Result<FoundBatch, Failure> {
        let mut at = self.at;
        while let Some(next) = self.next_batch_start(source, at, target)? {
            at = next;
        }
        let available = (self.end - at).min(BATCH_BYTES_MAX);
        let length = self.stated_length(source, at)?.unwrap_or(available);
        let window = source.window(at, length)?;
        let bytes = window[..window.len().min(length as usize)].to_vec();
        Ok(FoundBatch { at, bytes, state: BatchState::Damage { from: self.at, why: self.why } })
    }

    /// Returns the start of the next batch, if the target is after the batch at `at`.
    fn next_batch_start(
        &self,
        source: &mut Source,
        at: u64,
        target: Target,
    ) -> Result<Option<u64>, Failure> {
        let Some(length) = self.stated_length(source, at)? else { return Ok(None) };
        let header = BatchHeader::parse(source.window(at, batch_header::LEN as u64)?).ok();
        let is_target_after = match target {
            Target::Position(position) => position >= at + length,
            Target::Offset(offset) => {
                header.and_then(|header| header.end_offset()).is_some_and(|end| end <= offset)
            }
        };
        Ok(Some(at + length).filter(|next| is_target_after && *next < self.end))
    }

    /// Returns the length field of the batch header at `at`, or `None` if that length is too small
    /// for a batch or does not fit into the damaged range.
    fn stated_length(&self, source: &mut Source, at: u64) -> Result<Option<u64>, Failure> {
        let field = batch_header::BATCH_LENGTH;
        let header = source.window(at, batch_header::LEN as u64)?;
        let length = header.get(field.at..field.end()).map_or(0, |bytes| {
            bytes.iter().rev().fold(0u64, |number, byte| number << 8 | u64::from(*byte))
        });
        let longest = (self.end - at).min(BATCH_BYTES_MAX);
        Ok(Some(length).filter(|length| (BATCH_BYTES_MIN as u64..=longest).contains(length)))
    }
}

impl FoundBatch {
    fn show(
        &self,
        session: &mut Session,
        path: &Path,
        target: Target,
        options: HexOptions,
    ) -> Result<(), Failure> {
        let FoundBatch { at, bytes, state } = self;
        let (wanted, why) = match (target, state) {
            (Target::Offset(offset), BatchState::Batch { base_offset }) => {
                (FrameSelection::Delta(offset - base_offset), None)
            }
            (Target::Position(position), BatchState::Batch { .. }) => {
                (FrameSelection::Byte(position - at), None)
            }
            (Target::Offset(_), BatchState::Damage { why, .. }) => {
                (FrameSelection::Nothing, Some(*why))
            }
            (Target::Position(position), BatchState::Damage { why, .. }) => {
                (FrameSelection::Byte(position - at), Some(*why))
            }
        };
        if let BatchState::Damage { from, why } = state {
            session.damage_found();
            session.report(format_args!("{}: damage at {from}: {why}", EscapedPath(path)))?;
        }
        let mut printer = Printer::new(session, path, *at, Some(wanted), options, why)?;
        annotate::annotate_batch(bytes, &mut |piece| printer.add_piece(bytes, piece));
        printer.end()
    }
}
