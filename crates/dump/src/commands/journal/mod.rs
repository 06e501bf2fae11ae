//! `journal`: lists and verifies the records of journals, or prints their messages.

pub(crate) mod args;
mod listing;
pub(crate) mod report;

use std::io::Write;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use corelog_format::JOURNAL_DIR;

use self::args::JournalArgs;
use self::listing::{Directories, Listing};
use crate::failure::{Failure, Shown};
use crate::output::json::{self, List};
use crate::output::rows::{self, Payload, Shape};
use crate::scan::journal::file::Journal;
use crate::scan::journal::set::{Journals, home_of};
use crate::scan::records;
use crate::scan::walk::Verdict;
use crate::session::Session;
use crate::source::Links;
use crate::source::discover::{self, Segment};
use crate::source::input::{self, Input};
use crate::source::kind::{self, Kind};

/// The journals behind one path, and the data directory whose partitions they belong to.
type Named = (Vec<Rc<Journal>>, Option<PathBuf>);

/// Reports on the journals behind each path.
pub(crate) fn run(session: &mut Session, args: &JournalArgs) -> Result<(), Failure> {
    let name = if args.prints_messages() { "messages" } else { "journals" };
    let mut list = args.json.then(|| List::begin(&mut session.out, name)).transpose()?;
    for path in &args.paths {
        let named = match !input::is_stdin(path) && path.is_dir() {
            true => in_directory(session, path),
            false => in_file(session, path),
        };
        let (journals, home) = match named {
            Ok(named) => named,
            Err(failure) => {
                session.fail(failure)?;
                continue;
            }
        };
        let has_records = journals.iter().any(|journal| !journal.ring.records.is_empty());
        let home = home.filter(|_| has_records);
        let directories = home.map(|home| Directories::read(session, &home)).transpose()?;
        for journal in &journals {
            report::tell_unreadable(session, journal)?;
            if journal.verdict() != Verdict::Clean {
                session.damage();
            }
            let listing = Listing::new(session, journal, directories.as_ref(), args)?;
            if args.prints_messages() {
                messages(session, &listing, args, &mut list)?;
            } else if let Some(list) = &mut list {
                list.before_item(&mut session.out)?;
                json::write(&mut session.out, &listing.json())?;
            } else {
                write!(session.out, "{listing}")?;
            }
        }
    }
    Ok(list.map_or(Ok(()), |list| list.end(&mut session.out))?)
}

fn in_directory(session: &mut Session, path: &Path) -> Result<Named, Failure> {
    let (dir, home) = match discover::is_data_dir(path) {
        true => (path.join(JOURNAL_DIR), Some(path.to_path_buf())),
        false => (path.to_path_buf(), home_of(path)),
    };
    let found = Journals::in_dir(session, &dir)?;
    let expected = home.as_deref().and_then(records::home).map_or(0, |home| home.catalog.journals);
    let journals = found.expecting(expected);
    let is_empty = journals.is_empty() && !found.has_failed;
    if is_empty && home.is_none() {
        let why = "no journal files (a shard number plus .journal) found; pass a data directory, \
                   its journal directory or a journal file";
        return Err(Failure::not_ours(path, why));
    }
    for line in &found.ignored {
        session.say(line)?;
    }
    if is_empty {
        session.say(format_args!("{}: no journals; all batches are in segments", Shown(path)))?;
    }
    Ok((journals, home))
}

fn in_file(session: &mut Session, path: &Path) -> Result<Named, Failure> {
    let Input { kind, spool, cut_short } = input::open(path, false)?;
    let refusal = match kind {
        Kind::Journal => None,
        Kind::Segment => Some("it is a segment or holds no data; use show or verify"),
        Kind::Index => Some("it is an index; use index show"),
        Kind::Gzip => Some(kind::COMPRESSED_TWICE),
        Kind::Other(kind::NO_HEADER) => Some("no journal head found"),
        Kind::Other(what) => Some(what),
    };
    if let Some(why) = refusal {
        return Err(Failure::not_ours(path, format!("not a journal: {why}")));
    }
    if let Some(failure) = cut_short {
        session.fail(failure)?;
    }
    let dir = std::path::absolute(path).ok().filter(|_| !input::is_stdin(path));
    let home = dir.and_then(|path| home_of(path.parent()?));
    let file = Segment { spool, ..Segment::unnamed(path.to_path_buf(), Links::Follow) };
    Ok((vec![Rc::new(Journal::read(&file, session.access)?)], home))
}

/// Prints the messages of the intact records; damage goes to standard error.
fn messages(
    session: &mut Session,
    listing: &Listing<'_>,
    args: &JournalArgs,
    list: &mut Option<List>,
) -> Result<(), Failure> {
    let (journal, style) = (listing.journal, session.style);
    let path = Shown(&journal.file.path);
    for fault in report::faults(journal).take(report::LISTED_MAX) {
        session.say(format_args!("{path}: {fault}"))?;
    }
    let mut reused = 0;
    for part in &listing.parts {
        let shape = Shape {
            messages: true,
            partition: listing.parts.len() > 1,
            ndjson: args.json || args.ndjson,
            in_list: args.json,
            payload: args.payload.unwrap_or(Payload::None),
            journal: Some(part.incarnation()),
            names: part.partition.and_then(|partition| partition.names.as_deref()),
        };
        if !shape.ndjson {
            writeln!(session.out, "{}", part.summary(""))?;
        }
        for record in part.records.iter().filter(|record| record.is_intact) {
            let printed = journal.with_batch(record, session.access, |at, batch| {
                for frame in batch.frames() {
                    if let Some(list) = list {
                        list.before_item(&mut session.out)?;
                    }
                    let row =
                        rows::message(&mut session.out, at, batch.header(), &frame, shape, style)?;
                    session.note_row(row)?;
                }
                Ok(())
            })?;
            reused += u64::from(printed.is_none());
        }
    }
    if reused > 0 {
        session.say(format_args!(
            "{path}: {reused} batches are left out because the engine has moved them to their \
             segments meanwhile; use corelog-dump show"
        ))?;
    }
    Ok(())
}
