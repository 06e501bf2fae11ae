//! `hex`: prints the bytes of one batch, valid or damaged, with the names of its fields.

pub(crate) mod args;
pub(crate) mod print;
#[cfg(test)]
mod tests;

use std::path::Path;

use corelog_format::layout::{batch_header, index_entry, manifest};
use corelog_format::names::MANIFEST_FILE;
use corelog_format::{BATCH_BYTES_MAX, BatchHeader, FormatError};

use self::args::HexArgs;
use crate::commands::topic_args::report_discovery_problems;
use crate::failure::{EscapedPath, Failure};
use crate::output::annotate::{self, BATCH_BYTES_MIN};
use crate::scan::durable_mark;
use crate::scan::journal::backlog::Backlog;
use crate::scan::seek::Index;
use crate::scan::select::Selection;
use crate::scan::visit::selected_segments;
use crate::scan::walk::{BatchBoundary, Flow, SegmentExpectations, WalkEvent, walk_from};
use crate::session::Session;
use crate::source::discover::{self, Segment};
use crate::source::{AccessOptions, Source, SymlinkPolicy, input, kind};

use print::{FrameSelection, HexPrinter};

/// The message or byte to look for.
#[derive(Debug, Clone, Copy)]
pub(crate) enum SearchTarget {
    /// The message with this offset.
    Offset(u64),
    /// The batch that holds this byte of the file.
    Position(u64),
}

/// Prints the requested record, or the requested batch from the first partition that has it.
pub(crate) fn run(session: &mut Session, args: &HexArgs) -> Result<(), Failure> {
    let target = match args.at {
        Some(at) if kind::has_index_name(&args.path) || args.path.ends_with(MANIFEST_FILE) => {
            return show_index_or_manifest_record(session, &args.path, at, args);
        }
        Some(at) => SearchTarget::Position(at),
        None => SearchTarget::Offset(args.offset.expect("--at or --offset is required")),
    };
    let found = discover::discover(std::slice::from_ref(&args.path));
    let partitions = &report_discovery_problems(session, found)?;
    let Some(first) = partitions.first() else { return Ok(()) };
    for partition in partitions {
        Backlog::read(session, partition)?.report_omitted_by_command(session, partition, "hex")?;
    }
    let selection = match target {
        SearchTarget::Offset(offset) => {
            Selection { offsets: offset..offset.saturating_add(1), ..Selection::everything() }
        }
        SearchTarget::Position(_) => Selection::everything(),
    };
    for partition in partitions {
        let durable = durable_mark::read_manifest_and_report_problems(session, &partition.dir)?;
        let segments = selected_segments(partition, &selection);
        if let (SearchTarget::Position(_), [_, _, ..]) = (target, &segments[..]) {
            let why = "contains several segments; --at needs a single segment file";
            return Err(Failure::unusable_path(&partition.dir, why));
        }
        for segment in segments {
            let mut source = match segment.open(session.file_access) {
                Ok(source) => source,
                Err(failure) if segment.has_vanished(&failure) => {
                    session.report_segment_failure(segment, failure)?;
                    continue;
                }
                Err(failure) => return Err(failure),
            };
            let expectations = durable_mark::segment_expectations(partition, segment, &durable);
            let finder = BatchFinder { access: session.file_access, segment, target };
            let found = source
                .retry_if_truncated(|source| finder.find(source, expectations, &selection))?;
            if let Some(found) = found {
                return found.show(session, &segment.path, target, args);
            }
        }
    }
    let why = match target {
        SearchTarget::Offset(offset) => format!(
            "no batch contains offset {offset}; run corelog-dump ls to see the offset ranges"
        ),
        SearchTarget::Position(at) => format!("byte {at} is after the last batch"),
    };
    Err(Failure::unusable_path(&first.dir, why))
}

/// Shows the record of an index or a manifest that holds byte `at`.
fn show_index_or_manifest_record(
    session: &mut Session,
    path: &Path,
    at: u64,
    args: &HexArgs,
) -> Result<(), Failure> {
    let is_index = kind::has_index_name(path);
    let len = if is_index { index_entry::LEN } else { manifest::LEN };
    let access = AccessOptions { use_mmap: false, ..session.file_access };
    let input = input::open(path, false)?;
    if let Some(failure) = input.read_error {
        session.report_failure(failure)?;
    }
    let mut source = match input.temporary_copy {
        Some(spool) => spool.open(path, access)?,
        None => Source::open(path, SymlinkPolicy::Follow, access)?,
    };
    if at >= source.len() {
        let why = format!("byte {at} is past the end of the file ({} bytes)", source.len());
        return Err(Failure::unusable_path(path, why));
    }
    let record_start = at - at % len as u64;
    let window = source.read_window(record_start, len as u64)?;
    let bytes = &window[..window.len().min(len)];
    let fields = if is_index { index_entry::FIELDS.to_vec() } else { manifest::fields_of(bytes) };
    let mut printer = HexPrinter::new(session, path, record_start, None, args, None)?;
    annotate::annotate_fixed_size_records(bytes, &fields, len, &mut |span| {
        printer.add_span(bytes, span)
    });
    printer.finish()
}

/// Searches one segment for the batch that contains a target.
struct BatchFinder<'a> {
    access: AccessOptions,
    segment: &'a Segment,
    target: SearchTarget,
}

/// The batch that contains the target. The bytes are copied, because the file may be truncated
/// while they are printed.
struct FoundBatch {
    position: u64,
    bytes: Vec<u8>,
    /// The base offset of a valid batch, or the damage that the batch is part of.
    validity: Result<u64, DamagedRange>,
}

/// A range of bytes that should hold a batch but does not verify.
struct DamagedRange {
    start_position: u64,
    first_offset: Option<u64>,
    why: FormatError,
    /// The position of the next valid batch, or the end of the file if there is none.
    end_position: u64,
}

impl BatchFinder<'_> {
    /// Returns the batch that contains the target, if it is in this segment.
    fn find(
        &self,
        source: &mut Source,
        expectations: SegmentExpectations,
        selection: &Selection,
    ) -> Result<Option<FoundBatch>, Failure> {
        let start = self.find_scan_start(source, expectations, selection)?;
        let len = source.len();
        let mut found = None;
        let mut damaged = None;
        walk_from(source, expectations, start, &mut |event| match event {
            WalkEvent::Damage { position: at, expected_offset: offset, why } => {
                damaged = Some(DamagedRange {
                    start_position: at,
                    first_offset: offset,
                    why,
                    end_position: len,
                });
                Ok(Flow::Continue)
            }
            WalkEvent::Batch { position: at, batch, .. } => {
                let header = batch.header();
                let is_past_target = match self.target {
                    SearchTarget::Offset(offset) => {
                        !expectations.is_export_file && header.base_offset > offset
                    }
                    SearchTarget::Position(position) => at > position,
                };
                if is_past_target {
                    if let Some(damaged) = &mut damaged {
                        damaged.end_position = at;
                    }
                    return Ok(Flow::Stop);
                }
                damaged = None;
                let holds_target = match self.target {
                    SearchTarget::Offset(offset) => {
                        header.base_offset <= offset
                            && header.end_offset().is_none_or(|end| offset < end)
                    }
                    SearchTarget::Position(position) => position < at + header.batch_length,
                };
                if holds_target {
                    let bytes = batch.bytes().to_vec();
                    found =
                        Some(FoundBatch { position: at, bytes, validity: Ok(header.base_offset) });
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

    fn find_scan_start(
        &self,
        source: &mut Source,
        expectations: SegmentExpectations,
        selection: &Selection,
    ) -> Result<BatchBoundary, Failure> {
        let index = Index::open(self.segment, self.access);
        let start = match (index, self.target) {
            (None, _) => None,
            (Some(mut index), SearchTarget::Offset(_)) => {
                index.seek_to_selection(source, expectations, selection, false)?
            }
            (Some(mut index), SearchTarget::Position(at)) => {
                index.seek_at_or_before(source, expectations, at, u64::MAX)?
            }
        };
        Ok(start.unwrap_or(BatchBoundary::segment_start(expectations)))
    }

    fn may_contain_target(&self, damaged: &DamagedRange) -> bool {
        match self.target {
            SearchTarget::Offset(offset) => {
                damaged.first_offset.is_none_or(|first| first <= offset)
            }
            SearchTarget::Position(position) => {
                damaged.start_position <= position && position < damaged.end_position
            }
        }
    }
}

impl DamagedRange {
    /// Copies the damaged batch that contains the target. If the range holds several batches,
    /// follows their length fields for as long as these are plausible.
    fn read_target_batch(
        self,
        source: &mut Source,
        target: SearchTarget,
    ) -> Result<FoundBatch, Failure> {
        let mut at = self.start_position;
        while let Some(next) = self.next_batch_start(source, at, target)? {
            at = next;
        }
        let available = (self.end_position - at).min(BATCH_BYTES_MAX);
        let length = self.batch_length_from_header(source, at)?.unwrap_or(available);
        let window = source.read_window(at, length)?;
        let bytes = window[..window.len().min(length as usize)].to_vec();
        Ok(FoundBatch { position: at, bytes, validity: Err(self) })
    }

    /// Returns the start of the next batch, if the target is after the batch at `at`.
    fn next_batch_start(
        &self,
        source: &mut Source,
        at: u64,
        target: SearchTarget,
    ) -> Result<Option<u64>, Failure> {
        let Some(length) = self.batch_length_from_header(source, at)? else { return Ok(None) };
        let header = BatchHeader::parse(source.read_window(at, batch_header::LEN as u64)?).ok();
        let is_target_after = match target {
            SearchTarget::Position(position) => position >= at + length,
            SearchTarget::Offset(offset) => {
                header.and_then(|header| header.end_offset()).is_some_and(|end| end <= offset)
            }
        };
        Ok(Some(at + length).filter(|next| is_target_after && *next < self.end_position))
    }

    /// Returns the length field of the batch header at `at`, or `None` if that length is too small
    /// for a batch or does not fit into the damaged range.
    fn batch_length_from_header(
        &self,
        source: &mut Source,
        at: u64,
    ) -> Result<Option<u64>, Failure> {
        let field = batch_header::BATCH_LENGTH;
        let header = source.read_window(at, batch_header::LEN as u64)?;
        let bytes = header.get(field.at..).and_then(<[u8]>::first_chunk);
        let length = bytes.map_or(0, |bytes| u64::from_le_bytes(*bytes));
        let longest = (self.end_position - at).min(BATCH_BYTES_MAX);
        Ok(Some(length).filter(|length| (BATCH_BYTES_MIN as u64..=longest).contains(length)))
    }
}

impl FoundBatch {
    fn show(
        &self,
        session: &mut Session,
        path: &Path,
        target: SearchTarget,
        args: &HexArgs,
    ) -> Result<(), Failure> {
        let FoundBatch { position: at, bytes, validity: state } = self;
        let wanted = match (target, state) {
            (SearchTarget::Position(position), _) => FrameSelection::ContainingByte(position - at),
            (SearchTarget::Offset(offset), Ok(base)) => {
                FrameSelection::WithOffsetDelta(offset - base)
            }
            (SearchTarget::Offset(_), Err(_)) => FrameSelection::Nothing,
        };
        let why = state.as_ref().err().map(|damaged| damaged.why);
        if let Err(DamagedRange { start_position: from, why, .. }) = state {
            session.record_damage();
            session
                .print_diagnostic(format_args!("{}: damage at {from}: {why}", EscapedPath(path)))?;
        }
        let mut printer = HexPrinter::new(session, path, *at, Some(wanted), args, why)?;
        annotate::annotate_batch(bytes, &mut |span| printer.add_span(bytes, span));
        printer.finish()
    }
}
