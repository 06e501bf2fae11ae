//! `journal`: lists and verifies the records of journals, or prints their messages.

pub(crate) mod args;
pub(crate) mod listing;
pub(crate) mod report;

use std::io::Write;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use corelog_format::JOURNAL_DIR;

use self::args::JournalArgs;
use self::listing::{JournalListing, PartitionsByIncarnation};
use crate::failure::{EscapedPath, Failure};
use crate::output::json::ListWriter;
use crate::output::rows::{self, RowFormat};
use crate::scan::journal::directory::{Journals, data_dir_of_journals};
use crate::scan::journal::file::Journal;
use crate::scan::metadata_files;
use crate::scan::visit::BatchLocation;
use crate::scan::walk::Verdict;
use crate::session::Session;
use crate::source::SymlinkPolicy;
use crate::source::discover::{self, Segment};
use crate::source::input::{self, Input};
use crate::source::kind::{self, ContentKind};

/// The journals under one path, and the data directory that they belong to.
type JournalsAndDataDir = (Vec<Rc<Journal>>, Option<PathBuf>);

/// Reports on the journals under each path.
pub(crate) fn run(session: &mut Session, args: &JournalArgs) -> Result<(), Failure> {
    let name = if args.prints_messages() { "messages" } else { "journals" };
    let mut list = ListWriter::begin(&mut session.out, args.json, name)?;
    for path in &args.paths {
        let named = match !input::is_stdin(path) && path.is_dir() {
            true => read_directory(session, path),
            false => read_file(session, path),
        };
        let (journals, data_dir) = match named {
            Ok(named) => named,
            Err(failure) => {
                session.report_failure(failure)?;
                continue;
            }
        };
        let has_records = journals.iter().any(|journal| !journal.ring.records.is_empty());
        let data_dir = data_dir.filter(|_| has_records);
        let directories = data_dir
            .map(|data_dir| PartitionsByIncarnation::read(session, &data_dir))
            .transpose()?;
        for journal in &journals {
            report::report_unreadable(session, journal)?;
            if journal.verdict() != Verdict::Clean {
                session.record_damage();
            }
            let listing = JournalListing::new(session, journal, directories.as_ref(), args)?;
            if args.prints_messages() {
                print_messages(session, &listing, args, &mut list)?;
            } else if args.json {
                list.write_item(&mut session.out, &listing.json())?;
            } else {
                write!(session.out, "{listing}")?;
            }
        }
    }
    Ok(list.end(&mut session.out)?)
}

fn read_directory(session: &mut Session, path: &Path) -> Result<JournalsAndDataDir, Failure> {
    let (dir, data_dir) = match discover::is_data_dir(path) {
        true => (path.join(JOURNAL_DIR), Some(path.to_path_buf())),
        false => (path.to_path_buf(), data_dir_of_journals(path)),
    };
    let found = Journals::in_dir(session, &dir)?;
    let expected = data_dir
        .as_deref()
        .and_then(metadata_files::read_data_dir_files)
        .map_or(0, |data_dir| data_dir.catalog.journal_count);
    let journals = found.all_with_placeholders_for_missing(expected);
    let is_empty = journals.is_empty() && !found.has_read_error;
    if is_empty && data_dir.is_none() {
        let why = "no journal files (a shard number plus .journal) found; pass a data directory, \
                   its journal directory or a journal file";
        return Err(Failure::unusable_path(path, why));
    }
    for line in &found.ignored_entry_messages {
        session.print_diagnostic(line)?;
    }
    if is_empty {
        session.print_diagnostic(format_args!(
            "{}: no journals; all batches are in segments",
            EscapedPath(path)
        ))?;
    }
    Ok((journals, data_dir))
}

fn read_file(session: &mut Session, path: &Path) -> Result<JournalsAndDataDir, Failure> {
    let Input { kind, temporary_copy: spool, read_error } = input::open(path, false)?;
    let refusal = match kind {
        ContentKind::Journal => None,
        ContentKind::Segment => Some("it is a segment or holds no data; use show or verify"),
        ContentKind::Index => Some("it is an index; use index show"),
        ContentKind::Gzip => Some(kind::COMPRESSED_TWICE_MESSAGE),
        ContentKind::Other(kind::NO_HEADER_MESSAGE) => Some("no journal head found"),
        ContentKind::Other(what) => Some(what),
    };
    if let Some(why) = refusal {
        return Err(Failure::unusable_path(path, format!("not a journal: {why}")));
    }
    if let Some(failure) = read_error {
        session.report_failure(failure)?;
    }
    let dir = std::path::absolute(path).ok().filter(|_| !input::is_stdin(path));
    let data_dir = dir.and_then(|path| data_dir_of_journals(path.parent()?));
    let file = Segment {
        temporary_copy: spool,
        ..Segment::without_offset_in_name(path.to_path_buf(), SymlinkPolicy::Follow)
    };
    Ok((vec![Rc::new(Journal::read(&file, session.file_access)?)], data_dir))
}

/// Prints the messages of the intact records; damage goes to standard error.
fn print_messages(
    session: &mut Session,
    listing: &JournalListing<'_>,
    args: &JournalArgs,
    list: &mut ListWriter,
) -> Result<(), Failure> {
    let journal = listing.journal;
    let style = session.style;
    let path = EscapedPath(&journal.file.path);
    for fault in report::faults(journal).take(report::LISTED_FAULTS_MAX) {
        session.print_diagnostic(format_args!("{path}: {fault}"))?;
    }
    let mut reused = 0;
    let format = RowFormat {
        show_partition: listing.partitions.len() > 1,
        ndjson: args.json || args.ndjson,
        is_in_json_array: args.json,
        payload_encoding: args.payload.unwrap_or_default(),
        excerpt_pattern: None,
    };
    for part in &listing.partitions {
        if !format.ndjson {
            writeln!(session.out, "{}", part.summary(""))?;
        }
        for record in part.records.iter().filter(|record| record.is_intact) {
            let printed = journal.with_batch(record, session.file_access, |position, batch| {
                let at = BatchLocation {
                    journal_record_incarnation: Some(part.incarnation()),
                    names: part.partition.and_then(|partition| partition.names.as_deref()),
                    ..BatchLocation::in_segment(&journal.file, position)
                };
                for frame in batch.frames() {
                    list.write_item_separator(&mut session.out)?;
                    let out = &mut session.out;
                    let row =
                        rows::write_message_row(out, at, batch.header(), &frame, format, style)?;
                    session.warn_if_payload_is_not_utf8(row)?;
                }
                Ok(())
            })?;
            reused += u64::from(printed.is_none());
        }
    }
    if reused > 0 {
        session.print_diagnostic(format_args!(
            "{path}: {reused} batches are left out because the engine has moved them to their \
             segments meanwhile; use corelog-dump show"
        ))?;
    }
    Ok(())
}
